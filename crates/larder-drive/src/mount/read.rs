//! Reads an open file, combining its unpublished changes, local chunks and chunks fetched from the
//! server.

use super::data::OpenFileData;
use super::data::layer::{BackingStore, Fragment};
use super::working_file::{OpenFileGuard, WorkingFile};
use super::{Handle, Mount};
use crate::drive::content::ChunkUse;
use crate::drive::content::ZEROS;
use crate::fetch::{ChunkBodies, ChunkPart, Chunks, MissingChunks, PAGE_BYTES, ReadContext};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_policy::documents::MAX_DOCUMENT_BYTES;
use larder_store::Lease;
use std::ops::Range;
use std::sync::Arc;

/// The result of [`Mount::start_read`].
pub enum StartedRead {
    /// The bytes that were read, as a list of slices. They are fewer than requested only at the end
    /// of the file.
    Done(Vec<Bytes>),
    /// Chunks are missing on this device.
    Partial(PartialRead),
    /// The read must be done with [`Mount::read_with_context`], on a thread that may block on the
    /// server.
    Blocked,
}

/// A read that still needs chunks from the server.
pub struct PartialRead {
    file: Arc<WorkingFile>,
    /// The node whose id must be used to request the chunks from the server.
    node: NodeId,
    context: ReadContext,
    file_bytes: u64,
    parts: Vec<ReadPart>,
    missing: Chunks,
    /// True if the read needs the server, or uses data that was fetched on a guess or in slices.
    is_remote: bool,
    /// True if slices should be fetched instead of the `missing` chunks.
    wants_slices: bool,
    upcoming: Chunks,
    /// Protects chunks that no commit refers to yet.
    _lease: Option<Arc<Lease>>,
}

enum ReadPart {
    Bytes(Bytes),
    /// A part of a chunk that is not on this device.
    Missing(Fragment),
}

impl Mount {
    /// Reads up to `len` bytes at `offset`, and returns them as a list of slices. Returns fewer
    /// bytes only at the end of the file.
    ///
    /// # Errors
    /// `Invalid` for an unknown handle; `Corrupt`; store errors.
    pub fn read(&self, handle: Handle, offset: u64, len: usize) -> Result<Vec<Bytes>> {
        self.read_with_context(handle, offset, len, ReadContext::default())
    }

    /// Like [`Mount::read`], on behalf of the reader in `context`.
    ///
    /// # Errors
    /// Same as [`Mount::read`]; `Denied` if data must be fetched and the reader is a file indexer,
    /// which may not trigger downloads.
    pub fn read_with_context(
        &self,
        handle: Handle,
        offset: u64,
        len: usize,
        context: ReadContext,
    ) -> Result<Vec<Bytes>> {
        let open = self.table.handle(handle)?;
        let context = context.open_since(open.opened_at);
        open.file.read(to_range(offset, len), context)
    }

    /// Starts a read like [`Mount::read_with_context`], but blocks only on the local disk.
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
        let open = self.table.handle(handle)?;
        let context = context.open_since(open.opened_at);
        open.file.start_read(to_range(offset, len), context)
    }

    /// Records that the reader in `context` has opened `handle`. The mount may never see its reads,
    /// if the kernel has cached them for an earlier reader.
    pub fn record_open(&self, handle: Handle, context: ReadContext) {
        if let Some(fetcher) = self.drive.fetcher()
            && let Ok(open) = self.table.handle(handle)
            && open.flags.read
            && fetcher.was_read(open.file.id)
            && let Ok(node) = self.drive.catalog().node(open.file.id)
            && node.size_bytes() <= MAX_DOCUMENT_BYTES
            && let Ok((_, ..100)) = self.drive.local_state(&node)
        {
            fetcher.record_use(&mut open.file.usage.lock(), node.id, context);
        }
    }

    /// Returns a read of no bytes that ends with the pause, if the reader in `context` has to wait
    /// for one. A blocking read fails during a pause, and can be repeated after this read.
    pub fn wait_for_resume(&self, handle: Handle, context: ReadContext) -> Option<PartialRead> {
        let open = self.table.handle(handle).ok()?;
        let context = context.open_since(open.opened_at);
        let node = open.file.source_node();
        let fetcher = open.file.shared.drive.contents().fetcher()?;
        fetcher.holds_reads(node, context).then(|| PartialRead {
            file: open.file.clone(),
            node,
            context,
            file_bytes: 0,
            parts: Vec::new(),
            missing: Chunks::new(),
            is_remote: true,
            wants_slices: false,
            upcoming: Chunks::new(),
            _lease: None,
        })
    }
}

fn to_range(offset: u64, len: usize) -> Range<u64> {
    offset..offset.saturating_add(len as u64)
}

impl PartialRead {
    /// Fetches the missing chunks, and then calls `callback` on the thread that received the last
    /// one. `callback` must not read from a mount itself.
    ///
    /// # Errors
    /// `callback` gets `Unavailable` if the server does not respond in time, `Denied` if the reader
    /// is a file indexer, or `Corrupt`.
    pub fn fetch_missing(mut self, callback: impl FnOnce(Result<Vec<Bytes>>) + Send + 'static) {
        let drive = self.file.shared.drive.clone();
        let chunks = std::mem::take(&mut self.missing);
        let upcoming = std::mem::take(&mut self.upcoming);
        let missing_chunks = MissingChunks {
            file: self.node,
            file_bytes: Some(self.file_bytes),
            chunks,
            parts: self.parts_to_slice(),
            upcoming,
            context: self.context,
        };
        let finish = move |bodies: Result<ChunkBodies>| {
            callback(bodies.and_then(|bodies| self.finish(&bodies)))
        };
        let fetch = drive
            .contents()
            .fetcher()
            .expect("chunks can be missing only if the drive has a fetcher");
        fetch.request(missing_chunks, Box::new(finish));
    }

    fn parts_to_slice(&self) -> Vec<ChunkPart> {
        let parts = self.parts.iter().filter_map(|part| match part {
            ReadPart::Missing(fragment) if self.wants_slices => chunk_part(fragment),
            _ => None,
        });
        parts.collect()
    }

    /// Returns the bytes. `bodies` are the chunks that were missing, or their slices.
    fn finish(self, bodies: &ChunkBodies) -> Result<Vec<Bytes>> {
        let mut pieces = Vec::with_capacity(self.parts.len());
        for part in self.parts {
            let fragment = match part {
                ReadPart::Missing(fragment) => fragment,
                ReadPart::Bytes(bytes) => {
                    pieces.push(bytes);
                    continue;
                }
            };

            let part = chunk_part(&fragment).expect("only chunks are missing");
            let Some(body) = bodies.get(&part.chunk) else {
                let slices = part.assemble(|key| bodies.get(key).cloned());
                pieces.extend(slices.expect("a read gets each chunk or its slices"));
                continue;
            };
            if let Some(fetcher) = self.file.shared.drive.contents().fetcher() {
                // Mark the bytes as read, so that the fetch buffer can release the chunk.
                fetcher.take_fetched(&part.chunk, part.range.len());
            }
            pieces.push(slice_chunk(body, &fragment)?);
        }
        Ok(pieces)
    }
}

impl WorkingFile {
    fn read(self: &Arc<Self>, range: Range<u64>, context: ReadContext) -> Result<Vec<Bytes>> {
        let data = self.lock_range_with_context(&range, context)?;
        let mut read = self.gather(data, range, context)?;
        let chunks = std::mem::take(&mut read.missing);
        let fetcher = match self.shared.drive.contents().fetcher() {
            Some(fetcher) if !chunks.is_empty() => fetcher,
            _ => return self.complete(read, context),
        };

        let missing_chunks = |node| MissingChunks {
            file: node,
            file_bytes: Some(read.file_bytes),
            chunks: chunks.clone(),
            parts: read.parts_to_slice(),
            upcoming: read.upcoming.clone(),
            context,
        };
        let bodies = self.with_source_node(|node| fetcher.wait_for(missing_chunks(node)))?;
        read.finish(&bodies)
    }

    fn start_read(
        self: &Arc<Self>,
        range: Range<u64>,
        context: ReadContext,
    ) -> Result<StartedRead> {
        let Some(data) = self.try_lock_range(&range)? else {
            return Ok(StartedRead::Blocked);
        };
        let read = self.gather(data, range, context)?;
        if read.missing.is_empty() {
            return self.complete(read, context).map(StartedRead::Done);
        }
        // If changes went to a separate file, the server may have the chunks under either file's
        // id. Only a blocking read tries both.
        let has_single_source = self.separate_file.lock().is_none();
        Ok(if has_single_source {
            StartedRead::Partial(read)
        } else {
            StartedRead::Blocked
        })
    }

    /// Completes a read that has no missing chunks, and starts read-ahead.
    fn complete(&self, mut read: PartialRead, context: ReadContext) -> Result<Vec<Bytes>> {
        let upcoming = std::mem::take(&mut read.upcoming);
        if !upcoming.is_empty() {
            self.shared
                .drive
                .contents()
                .read_ahead(read.node, upcoming, context);
        }
        read.finish(&ChunkBodies::new())
    }

    /// Collects the locally available parts of a range whose manifest pages are loaded. Each chunk
    /// is looked up only once.
    fn gather(
        self: &Arc<Self>,
        data: OpenFileGuard<'_>,
        range: Range<u64>,
        context: ReadContext,
    ) -> Result<PartialRead> {
        let offset = range.start;
        let end = data.size.min(range.end);
        let mut fragments = Vec::new();
        data.for_each_fragment(offset..end, |fragment| fragments.push(fragment));

        let mut staged = Vec::new();
        for fragment in &fragments {
            if fragment.backing == BackingStore::Staged {
                staged.push(data.staging.slice(fragment.offset, fragment.len)?);
            }
        }
        let tail = match &data.stream {
            Some(stream) if offset < end && end > stream.start() => stream
                .slices(offset.max(stream.start()), end)
                .map(Bytes::copy_from_slice),
            _ => Default::default(),
        };

        let upcoming = if offset < end {
            self.upcoming(&data, offset..end)
        } else {
            Chunks::new()
        };
        let lease = data.lease.clone();
        let file_bytes = data.size;
        drop(data);

        let mut read = PartialRead {
            file: self.clone(),
            node: self.source_node(),
            context,
            file_bytes,
            parts: Vec::with_capacity(fragments.len() + tail.len()),
            missing: Chunks::new(),
            is_remote: false,
            wants_slices: false,
            upcoming,
            _lease: lease,
        };

        // Check this first, because a chunk no longer counts as prefetched once it has been read.
        let fetcher = self.shared.drive.contents().fetcher();
        read.is_remote = fetcher.is_some_and(|fetcher| {
            fragments
                .iter()
                .filter_map(|fragment| fragment.chunk())
                .any(|id| fetcher.is_prefetched(&id))
        });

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
                BackingStore::Chunk { .. } => read.add_fragment(fragment)?,
            }
        }
        read.parts.extend(
            tail.into_iter()
                .filter(|bytes| !bytes.is_empty())
                .map(ReadPart::Bytes),
        );

        if let Some(fetcher) = fetcher {
            let range = offset..end;
            let mut slicing = self.slicing.lock();
            read.wants_slices = slicing.read(&range, file_bytes, &read.missing);
            read.wants_slices |= context.is_type_detection(&range);
            read.upcoming
                .extend(slicing.take_chunks_to_complete(file_bytes));
            drop(slicing);

            let remote = read.is_remote.then_some((read.node, context));
            fetcher.record_read(&mut self.reads.lock(), &range, file_bytes, remote);

            let reader = read.is_remote.then_some(context);
            let mut usage = self.usage.lock();
            fetcher.record_document_read(&mut usage, read.node, &range, file_bytes, reader);
        }
        Ok(read)
    }

    /// Returns the chunks that a reader of `range` will probably read next, or the manifest pages
    /// that list them.
    fn upcoming(&self, data: &OpenFileData, range: Range<u64>) -> Chunks {
        let mut chunks = Chunks::new();
        if let Some(ahead) = self.read_ahead.lock().read(&range, data.size) {
            data.for_each_fragment(ahead, |fragment| add_chunk(&mut chunks, &fragment));
        }
        chunks
    }

    /// Appends the bytes of a hole or a chunk to `out`.
    pub fn read_fragment(&self, fragment: Fragment, out: &mut Vec<Bytes>) -> Result<()> {
        match fragment.chunk() {
            None => out.extend(zeros(fragment.len)),
            Some(id) => out.push(slice_chunk(&self.read_chunk(&id)?, &fragment)?),
        }
        Ok(())
    }

    /// Returns a chunk of this file, and fetches it if necessary.
    pub fn read_chunk(&self, id: &ChunkId) -> Result<Bytes> {
        let contents = self.shared.drive.contents();
        self.with_source_node(|node| contents.chunk_from(self.chunks(), node, id))
    }
}

impl PartialRead {
    /// Adds a fragment's bytes if they are local, and otherwise records the chunk as missing.
    fn add_fragment(&mut self, fragment: Fragment) -> Result<()> {
        let Some(part) = chunk_part(&fragment) else {
            return Ok(());
        };
        let usage = ChunkUse {
            bytes: fragment.len as usize,
            should_cache: !fragment.is_whole_chunk(),
        };
        let contents = self.file.shared.drive.contents();
        let body = match contents.fetcher() {
            Some(fetcher) if self.file.chunks().is_withheld(&part.chunk)? => {
                fetcher.take_fetched(&part.chunk, usage.bytes)
            }
            _ => contents.local_chunk(self.node, &part.chunk, usage)?,
        };
        if let Some(body) = body {
            self.parts
                .push(ReadPart::Bytes(slice_chunk(&body, &fragment)?));
            return Ok(());
        }

        self.is_remote = true;
        match part.assemble(|key| contents.fetcher()?.take_fetched(key, 0)) {
            Some(slices) => self.parts.extend(slices.into_iter().map(ReadPart::Bytes)),
            None => {
                add_chunk(&mut self.missing, &fragment);
                self.parts.push(ReadPart::Missing(fragment));
            }
        }
        Ok(())
    }
}

/// Returns the part of a chunk that `fragment` refers to, if any.
fn chunk_part(fragment: &Fragment) -> Option<ChunkPart> {
    let BackingStore::Chunk {
        id,
        skip,
        chunk_len,
    } = fragment.backing
    else {
        return None;
    };
    Some(ChunkPart {
        chunk: id,
        chunk_bytes: chunk_len,
        range: skip as usize..skip as usize + fragment.len as usize,
    })
}

/// Adds the chunk or page of a fragment, with its length, if it is not in the list.
fn add_chunk(chunks: &mut Chunks, fragment: &Fragment) {
    let BackingStore::Chunk { id, chunk_len, .. } = fragment.backing else {
        return;
    };
    if chunks.iter().all(|(other, _)| *other != id) {
        // A fragment that stands for an unloaded manifest page does not have the length of the
        // page, so assume the maximum.
        let is_page = chunk_len == u32::MAX;
        chunks.push((id, if is_page { PAGE_BYTES } else { chunk_len }));
    }
}

/// Returns the slice of a chunk that `fragment` refers to.
///
/// # Errors
/// `Corrupt` if the chunk's length differs from the length in the manifest.
fn slice_chunk(body: &Bytes, fragment: &Fragment) -> Result<Bytes> {
    let Some(part) = chunk_part(fragment) else {
        return Ok(Bytes::new());
    };
    if body.len() != part.chunk_bytes as usize {
        let message = format!(
            "the length of chunk {} does not match its extent",
            part.chunk
        );
        return Err(Error::corrupt(message));
    }
    Ok(body.slice(part.range))
}

/// Returns `len` zeros, in parts.
fn zeros(len: u64) -> impl Iterator<Item = Bytes> {
    let starts = (0..len).step_by(ZEROS.len());
    starts.map(move |at| ZEROS.slice(..(len - at).min(ZEROS.len() as u64) as usize))
}
