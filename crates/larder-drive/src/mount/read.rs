//! Unpublished changes, as programs see them. Reads an open file: from its changes, from chunks on this
//! device, and from the server.

use super::data::OpenFileData;
use super::data::layer::{BackingStore, Fragment};
use super::file::{OpenFileGuard, WorkingFile};
use super::{Handle, Mount};
use crate::drive::content::ChunkUse;
use crate::drive::content::ZEROS;
use crate::fetch::{Bodies, Chunks, MissingChunks, PAGE_BYTES, ReadContext};
use bytes::Bytes;
use larder_core::{Error, NodeId, Result};
use larder_store::Lease;
use std::ops::Range;
use std::sync::Arc;

/// The result of [`Mount::start_read`].
pub enum StartedRead {
    /// The bytes, in parts. Fewer than requested only at the end of the file.
    Done(Vec<Bytes>),
    /// Chunks are missing on this device.
    Partial(PartialRead),
    /// Only [`Mount::read_in`] can carry out the read, on a thread that may wait for a server.
    Blocked,
}

/// A read that lacks chunks which are at the server.
pub struct PartialRead {
    file: Arc<WorkingFile>,
    /// The node under which the server has the chunks.
    of: NodeId,
    parts: Vec<ReadPart>,
    missing: Chunks,
    soon: Chunks,
    /// Protects chunks that no commit refers to yet.
    _lease: Option<Arc<Lease>>,
}

enum ReadPart {
    Bytes(Bytes),
    /// A part of a chunk that is not on this device.
    Missing(Fragment),
}

impl Mount {
    /// Reads up to `len` bytes from `offset` on, in parts. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// `Invalid` for an unknown handle; `Corrupt`; errors of the store.
    pub fn read(&self, handle: Handle, offset: u64, len: usize) -> Result<Vec<Bytes>> {
        self.read_in(handle, offset, len, ReadContext::default())
    }

    /// Does the same as [`Mount::read`] for a reader that `context` describes.
    ///
    /// # Errors
    /// Same as [`Mount::read`]; `Denied` for an indexer, if bytes are at the server.
    pub fn read_in(
        &self,
        handle: Handle,
        offset: u64,
        len: usize,
        context: ReadContext,
    ) -> Result<Vec<Bytes>> {
        self.table.handle(handle)?.file.read(range_of(offset, len), context)
    }

    /// Starts the same read, but waits for nothing except the local disk.
    ///
    /// # Errors
    /// Same as [`Mount::read`].
    pub fn start_read(
        &self,
        handle: Handle,
        offset: u64,
        len: usize,
        context: ReadContext,
    ) -> Result<StartedRead> {
        self.table.handle(handle)?.file.start_read(range_of(offset, len), context)
    }
}

fn range_of(offset: u64, len: usize) -> Range<u64> {
    offset..offset.saturating_add(len as u64)
}

impl PartialRead {
    /// Fetches the missing chunks, and then calls `answer` on the thread that received the last one. `answer`
    /// must not read from a mount itself.
    ///
    /// # Errors
    /// `answer` gets `Unavailable` if the server does not respond in time, `Denied` for an indexer, and
    /// `Corrupt`.
    pub fn fetch(mut self, context: ReadContext, answer: impl FnOnce(Result<Vec<Bytes>>) + Send + 'static) {
        let drive = self.file.shared.drive.clone();
        let chunks = std::mem::take(&mut self.missing);
        let soon = std::mem::take(&mut self.soon);
        let wanted = MissingChunks { of: self.of, chunks, soon, context };
        let finish = move |bodies: Result<Bodies>| answer(bodies.and_then(|bodies| self.finish(&bodies)));
        let fetch = drive.contents().fetch().expect("a drive that fetches nothing lacks nothing");
        fetch.request(wanted, Box::new(finish));
    }

    /// Returns the bytes. `bodies` are the chunks that were missing.
    fn finish(self, bodies: &Bodies) -> Result<Vec<Bytes>> {
        let drive = &self.file.shared.drive;
        let bytes_of = |part| match part {
            ReadPart::Bytes(bytes) => Ok(bytes),
            ReadPart::Missing(fragment) => {
                let id = fragment.chunk().expect("only chunks are missing");
                let body = bodies.get(&id).expect("a read gets all of its chunks");
                if let Some(fetch) = drive.contents().fetch() {
                    fetch.arrived(&id, fragment.len as usize);
                }
                part_of(body, &fragment)
            }
        };
        self.parts.into_iter().map(bytes_of).collect()
    }
}

impl WorkingFile {
    fn read(self: &Arc<Self>, range: Range<u64>, context: ReadContext) -> Result<Vec<Bytes>> {
        let data = self.ready_in(&range, context)?;
        let mut read = self.gather(data, range)?;
        let chunks = std::mem::take(&mut read.missing);
        let Some(fetch) = self.shared.drive.contents().fetch().filter(|_| !chunks.is_empty()) else {
            return self.complete(read, context);
        };
        let wanted = |of| MissingChunks { of, chunks: chunks.clone(), soon: read.soon.clone(), context };
        let bodies = self.held(|of| fetch.wait_for(wanted(of)))?;
        read.finish(&bodies)
    }

    fn start_read(self: &Arc<Self>, range: Range<u64>, context: ReadContext) -> Result<StartedRead> {
        let Some(data) = self.try_ready_for(&range)? else { return Ok(StartedRead::Blocked) };
        let read = self.gather(data, range)?;
        if read.missing.is_empty() {
            return self.complete(read, context).map(StartedRead::Done);
        }
        // The content of a replaced file may be at one of two nodes, which have to be tried in turn.
        let is_at_one = self.copy.lock().is_none();
        Ok(if is_at_one { StartedRead::Partial(read) } else { StartedRead::Blocked })
    }

    /// Completes a read that lacks nothing.
    fn complete(&self, mut read: PartialRead, context: ReadContext) -> Result<Vec<Bytes>> {
        let soon = std::mem::take(&mut read.soon);
        if !soon.is_empty() {
            self.shared.drive.contents().read_ahead(read.of, soon, context);
        }
        read.finish(&Bodies::new())
    }

    /// Collects the local parts of a range whose part of the manifest is known. Looks for each chunk once.
    fn gather(self: &Arc<Self>, data: OpenFileGuard<'_>, range: Range<u64>) -> Result<PartialRead> {
        let offset = range.start;
        let end = data.size.min(range.end);
        let mut fragments = Vec::new();
        data.each(offset..end, |fragment| fragments.push(fragment));
        let mut staged = Vec::new();
        for fragment in fragments.iter().filter(|fragment| fragment.backing == BackingStore::Staged) {
            staged.push(data.staging.part(fragment.at, fragment.len)?);
        }
        let tail = match &data.stream {
            Some(stream) if offset < end && end > stream.start() => {
                stream.slices(offset.max(stream.start()), end).map(Bytes::copy_from_slice)
            }
            _ => Default::default(),
        };
        let has_soon = offset < end && self.shared.drive.contents().fetch().is_some();
        let soon = if has_soon { self.soon(&data, offset..end) } else { Chunks::new() };
        let file = self.clone();
        let lease = data.lease.clone();
        drop(data);
        let parts = Vec::with_capacity(fragments.len() + 2);
        let mut read =
            PartialRead { file, of: self.holder(), parts, missing: Chunks::new(), soon, _lease: lease };
        let mut staged = staged.into_iter();
        for fragment in fragments {
            match fragment.backing {
                BackingStore::Staged => {
                    let part = staged.next().expect("every staged fragment has its bytes");
                    read.parts.push(ReadPart::Bytes(part.bytes()?));
                }
                BackingStore::Hole | BackingStore::Unwritten => {
                    read.parts.extend(zeros(fragment.len).map(ReadPart::Bytes))
                }
                BackingStore::Chunk { .. } => read.add(fragment)?,
            }
        }
        read.parts.extend(tail.into_iter().filter(|bytes| !bytes.is_empty()).map(ReadPart::Bytes));
        Ok(read)
    }

    /// Returns the chunks that a reader of `range` will probably read next, or the manifest pages that list
    /// them.
    fn soon(&self, data: &OpenFileData, range: Range<u64>) -> Chunks {
        let mut chunks = Chunks::new();
        if let Some(ahead) = self.ahead.lock().read(&range, data.size) {
            data.each(ahead, |fragment| add(&mut chunks, &fragment));
        }
        chunks
    }

    /// Appends the bytes of a hole or a chunk to `out`.
    pub fn fetch(&self, fragment: Fragment, out: &mut Vec<Bytes>) -> Result<()> {
        match fragment.chunk() {
            None => out.extend(zeros(fragment.len)),
            Some(id) => {
                let body = self.held(|of| self.shared.drive.contents().chunk(of, &id))?;
                out.push(part_of(&body, &fragment)?);
            }
        }
        Ok(())
    }
}

impl PartialRead {
    /// Adds a part of a chunk, if the chunk is on this device.
    fn add(&mut self, fragment: Fragment) -> Result<()> {
        let Some(id) = fragment.chunk() else { return Ok(()) };
        let usage = ChunkUse { bytes: fragment.len as usize, keeps: !fragment.is_whole_chunk() };
        match self.file.shared.drive.contents().chunk_here(self.of, &id, usage)? {
            Some(body) => self.parts.push(ReadPart::Bytes(part_of(&body, &fragment)?)),
            None => {
                add(&mut self.missing, &fragment);
                self.parts.push(ReadPart::Missing(fragment));
            }
        }
        Ok(())
    }
}

/// Adds the chunk or page of a fragment, with its length, if it is not in the list.
fn add(chunks: &mut Chunks, fragment: &Fragment) {
    let BackingStore::Chunk { id, whole, .. } = fragment.backing else { return };
    if chunks.iter().all(|(other, _)| *other != id) {
        // Fragments of unread pages do not know the length of the page.
        chunks.push((id, if whole == u32::MAX { PAGE_BYTES } else { whole }));
    }
}

/// Returns the part of a chunk that `fragment` stands for.
///
/// # Errors
/// `Corrupt` if the chunk has another length than the manifest says.
fn part_of(body: &Bytes, fragment: &Fragment) -> Result<Bytes> {
    let BackingStore::Chunk { id, skip, whole } = fragment.backing else { return Ok(Bytes::new()) };
    if body.len() != whole as usize {
        return Err(Error::corrupt(format!("chunk {id} differs in length from its extent")));
    }
    Ok(body.slice(skip as usize..skip as usize + fragment.len as usize))
}

/// Returns `len` zeros, in parts.
fn zeros(len: u64) -> impl Iterator<Item = Bytes> {
    let starts = (0..len).step_by(ZEROS.len());
    starts.map(move |at| ZEROS.slice(..(len - at).min(ZEROS.len() as u64) as usize))
}
