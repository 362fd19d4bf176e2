//! Unpublished changes. The bytes of an open file: the committed version, the changes on top of it, and the
//! growing end.

pub(super) mod layer;

use super::budget::{Budget, Reservation};
use super::staging::Staging;
use super::stream::{AppendStream, Block, Cut};
use crate::drive::unnamed_file::StagingDir;
use larder_core::{Error, ErrorKind, Head, LazyManifest, MINUTE_NS, ManifestEntry, Result, Timestamp};
use larder_store::Lease;
use layer::{BackingStore, Fragment, Layer};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// A stored version of the file. Its bytes from `limit` on were truncated.
#[derive(Clone)]
pub(super) struct Base {
    pub manifest: Arc<LazyManifest>,
    pub limit: u64,
}

impl Base {
    fn walk<B>(
        &self,
        range: Range<u64>,
        visit: &mut dyn FnMut(Fragment) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let Range { start: mut at, end: to } = range;
        let known = to.min(self.limit);
        if at < known {
            for listed in self.manifest.locate(at) {
                // A length that does not fit cannot be that of a chunk. Reading it reports the wrong length.
                let number = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
                let (located, whole) = match listed {
                    ManifestEntry::Extent(located) => (located, number(located.extent.len_bytes)),
                    // The same for a manifest page. Readers load the pages first; readahead requests them
                    // like chunks.
                    ManifestEntry::Page(located) => (located, u32::MAX),
                };
                let end = (located.start + located.extent.len_bytes).min(known);
                let backing = BackingStore::from_chunk(located.extent.id, number(at - located.start), whole);
                visit(Fragment { at, len: end - at, backing })?;
                at = end;
                if at >= known {
                    break;
                }
            }
        }
        if at < to {
            visit(Fragment { at, len: to - at, backing: BackingStore::Hole })
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Visits the fragments of `range`. The topmost of `layers` that covers a part decides where its bytes are.
pub(super) fn walk<B>(
    layers: &[&Layer],
    base: &Base,
    range: Range<u64>,
    visit: &mut dyn FnMut(Fragment) -> ControlFlow<B>,
) -> ControlFlow<B> {
    let Some((top, below)) = layers.split_first() else { return base.walk(range, visit) };
    if top.is_empty() {
        return walk(below, base, range, visit);
    }
    top.walk(range.start, range.end, &mut |from, to, backing| match backing {
        Some(backing) => visit(Fragment { at: from, len: to - from, backing }),
        None => walk(below, base, from..to, visit),
    })
}

/// A version that one fsync publishes and the next replaces within this time is an intermediate one, which
/// the history does not keep. Otherwise a database that commits each second would add 26 GB a day.
const INTERIM_MAX_NS: i64 = MINUTE_NS;

/// The content of an open file. From the top down: `stream`, `live`, `frozen`, `base`.
pub(super) struct OpenFileData {
    pub size: u64,
    /// The bytes in holes, for st_blocks.
    pub hole_bytes: u64,
    /// The committed head that `manifest` belongs to.
    pub head: Head,
    /// The manifest; `None` until it is needed.
    pub manifest: Option<Arc<LazyManifest>>,
    /// The memory that is reserved for `manifest`.
    pub listed: Reservation,
    /// The number of operations that released the lock for a moment and still need `manifest`.
    pub in_use: usize,
    pub limit: u64,
    /// Changes that a commit is storing.
    pub frozen: Option<Arc<Layer>>,
    /// Newer changes.
    pub live: Layer,
    pub stream: Option<AppendStream>,
    pub staging: Staging,
    /// The bytes staged since `live` was last searched for staged ranges.
    pub staged_since: u64,
    /// Protects chunks that no commit refers to yet.
    pub lease: Option<Arc<Lease>>,
    /// Increases with every change.
    pub generation: u64,
    /// The generation that is committed.
    pub committed: u64,
    /// The time at which an fsync published the committed version; `None` if a writer has closed the file
    /// since.
    pub interim_since: Option<Timestamp>,
    /// The smallest size since `frozen` was set.
    pub min_size: u64,
    pub budget: Arc<Budget>,
}

impl OpenFileData {
    pub fn new(head: Head, place: StagingDir, budget: Arc<Budget>, listed: Reservation) -> Self {
        let staging = Staging::new(place, budget.clone());
        Self {
            size: head.size_bytes,
            hole_bytes: head.size_bytes.saturating_sub(head.allocated_bytes),
            limit: head.size_bytes,
            manifest: (head.size_bytes == 0).then(Arc::default),
            listed,
            in_use: 0,
            head,
            frozen: None,
            live: Layer::default(),
            stream: None,
            staging,
            staged_since: 0,
            lease: None,
            generation: 0,
            committed: 0,
            interim_since: None,
            min_size: 0,
            budget,
        }
    }

    pub fn is_clean(&self) -> bool {
        self.generation == self.committed && self.frozen.is_none()
    }

    /// Returns the base. Only pages that were loaded before are in its manifest.
    pub fn base(&self) -> Base {
        let manifest = self.manifest.clone().unwrap_or_default();
        Base { limit: self.limit.min(manifest.size_bytes()), manifest }
    }

    /// Returns the start of the stream, or the end of the file if there is no stream.
    pub fn settled_end(&self) -> u64 {
        self.stream.as_ref().map_or(self.size, AppendStream::start)
    }

    /// Visits the fragments of `range` that lie below the stream, until `visit` breaks with a value.
    pub fn walk<B>(&self, range: Range<u64>, mut visit: impl FnMut(Fragment) -> ControlFlow<B>) -> Option<B> {
        let range = range.start..range.end.min(self.settled_end());
        if range.is_empty() {
            return None;
        }
        match &self.frozen {
            Some(frozen) => walk(&[&self.live, frozen], &self.base(), range, &mut visit).break_value(),
            None => walk(&[&self.live], &self.base(), range, &mut visit).break_value(),
        }
    }

    /// Visits all fragments of `range` that lie below the stream.
    pub fn each(&self, range: Range<u64>, mut visit: impl FnMut(Fragment)) {
        self.walk::<()>(range, |fragment| {
            visit(fragment);
            ControlFlow::Continue(())
        });
    }

    /// Returns the number of bytes in holes from `from` to `to`. Unwritten ranges do not count.
    pub fn holes_in(&self, from: u64, to: u64) -> u64 {
        let mut bytes = 0;
        self.each(from..to, |part| bytes += if part.backing == BackingStore::Hole { part.len } else { 0 });
        bytes
    }

    /// Puts `fragment` on top of the content there, and updates size and hole bytes. Not for ranges of the
    /// stream.
    pub fn cover(&mut self, fragment: Fragment) {
        if self.hole_bytes > 0 {
            self.hole_bytes -= self.holes_in(fragment.at, fragment.end().min(self.size));
        }
        if fragment.backing == BackingStore::Hole {
            self.hole_bytes += fragment.len;
        }
        self.live.insert(fragment);
        self.size = self.size.max(fragment.end());
    }

    /// Stages `bytes` at `at`, which may be after the end of the file. Not for ranges of the stream.
    ///
    /// # Errors
    /// Returns errors of the staging area. Nothing has changed then.
    pub fn stage(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        self.staging.write(at, bytes)?;
        self.staged_since += bytes.len() as u64;
        if at > self.size {
            self.cover(Fragment { at: self.size, len: at - self.size, backing: BackingStore::Hole });
        }
        self.cover(Fragment { at, len: bytes.len() as u64, backing: BackingStore::Staged });
        Ok(())
    }

    /// Writes bytes that end in the stream or after it, without waiting. Returns false if there is no memory
    /// for them.
    ///
    /// # Errors
    /// Returns errors of the staging area, for bytes that begin before the stream. Nothing has changed then.
    pub fn write_to_stream(&mut self, at: u64, bytes: &[u8]) -> Result<bool> {
        let Some(stream) = &mut self.stream else { return Ok(false) };
        let start = stream.start();
        let end = stream.end();
        let split = |border: u64| border.saturating_sub(at).min(bytes.len() as u64) as usize;
        let below = &bytes[..split(start)];
        let inside = &bytes[split(start)..split(end)];
        let behind = &bytes[split(end)..];
        if !behind.is_empty() && !stream.append(behind) {
            return Ok(false);
        }
        let staged = if below.is_empty() { Ok(()) } else { self.stage(at, below) };
        let Some(stream) = &mut self.stream else { return Ok(false) };
        if let Err(error) = staged {
            stream.truncate(end);
            return Err(error);
        }
        if !inside.is_empty() {
            stream.overwrite(at.max(start), inside);
        }
        self.size = self.size.max(stream.end());
        Ok(true)
    }

    /// Returns true if more than `max` bytes are staged. Counts them only once in `max` staged bytes.
    pub fn has_staged(&mut self, max: u64) -> bool {
        if self.staged_since <= max {
            return false;
        }
        self.staged_since = 0;
        self.live.staged_bytes() > max
    }

    /// Ends the stream. Bytes that only the stream has move to the staging area. No block may be in the
    /// process of being cut.
    ///
    /// # Errors
    /// Returns errors of the staging area. Nothing has changed then.
    pub fn end_stream(&mut self) -> Result<()> {
        let Some(stream) = &self.stream else { return Ok(()) };
        let start = stream.start();
        let end = stream.end();
        if stream.dirty && end > start {
            let mut at = start;
            for bytes in stream.slices(start, end).into_iter().filter(|bytes| !bytes.is_empty()) {
                self.staging.write(at, bytes)?;
                at += bytes.len() as u64;
            }
            self.live.insert(Fragment { at: start, len: end - start, backing: BackingStore::Staged });
        }
        self.stream = None;
        Ok(())
    }

    /// Returns the chunk at the end of the file, if a stream can continue from its start.
    pub fn last_chunk(&self) -> Option<Fragment> {
        let last = self.walk(self.size.checked_sub(1)?..self.size, ControlFlow::Break)?;
        let BackingStore::Chunk { skip, whole, .. } = last.backing else { return None };
        let start = last.at.checked_sub(u64::from(skip))?;
        if u64::from(skip) + 1 != u64::from(whole) || whole as usize >= larder_core::chunker::MAX_BYTES {
            return None;
        }
        let first = self.walk(start..self.size, ControlFlow::Break)?;
        (first.is_whole_chunk() && first.end() == self.size).then_some(first)
    }

    /// Registers the result of cutting a block.
    pub fn cut_done(&mut self, block: Arc<Block>, cut: Result<Cut>) -> Result<()> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        match cut {
            Err(error) => {
                stream.in_flight = false;
                Err(error)
            }
            Ok(chunks) => {
                let start = stream.start();
                stream.cut_done(block, chunks.iter().map(|(_, len)| len).sum());
                self.chunks_at(start, chunks);
                Ok(())
            }
        }
    }

    /// Registers chunks that were cut from the start of the stream, from `at` on.
    pub fn chunks_at(&mut self, mut at: u64, chunks: Cut) {
        for (id, len) in chunks {
            let backing = BackingStore::Chunk { id, skip: 0, whole: len as u32 };
            self.live.insert(Fragment { at, len: len as u64, backing });
            at += len as u64;
        }
    }

    /// Sets the size of the file. No block may be in the process of being cut.
    ///
    /// # Errors
    /// Returns errors of the staging area, if the file grows and the stream has to end. Nothing has changed
    /// then.
    pub fn resize(&mut self, size: u64) -> Result<()> {
        if size > self.size {
            self.end_stream()?;
            self.cover(Fragment { at: self.size, len: size - self.size, backing: BackingStore::Hole });
            return Ok(());
        }
        if size == 0 {
            (self.hole_bytes, self.manifest) = (0, Some(Arc::default()));
        } else if self.hole_bytes > 0 {
            self.hole_bytes -= self.holes_in(size, self.size);
        }
        match &mut self.stream {
            Some(stream) if size > stream.start() => stream.truncate(size),
            _ => self.stream = None,
        }
        self.live.remove(size, u64::MAX);
        if let Some(frozen) = &mut self.frozen {
            Arc::make_mut(frozen).remove(size, u64::MAX);
        }
        self.limit = self.limit.min(size);
        self.min_size = self.min_size.min(size);
        self.size = size;
        Ok(())
    }

    /// Returns the committed version if it is only an intermediate one before the version that is published
    /// `now`.
    pub fn interim(&self, now: Timestamp) -> Option<Head> {
        let age_ns = now.0.saturating_sub(self.interim_since?.0);
        (0..INTERIM_MAX_NS).contains(&age_ns).then(|| self.head.clone())
    }

    /// Adopts a version that another door published.
    pub fn rebase(&mut self, head: Head) {
        *self = OpenFileData {
            generation: self.generation,
            committed: self.committed,
            in_use: self.in_use,
            ..OpenFileData::new(head, self.staging.place(), self.budget.clone(), self.listed.another())
        };
    }
}

/// Returns true if a call may have failed because it could not read former content: only a server has it,
/// which does not respond, refuses it or has purged it, or it is damaged.
pub(super) fn lacks_content(error: &Error) -> bool {
    let is_elsewhere = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::OutOfMemory);
    let is_refused = matches!(error.kind(), ErrorKind::Denied | ErrorKind::Conflict | ErrorKind::NotFound);
    is_elsewhere || is_refused || error.kind() == ErrorKind::Corrupt
}
