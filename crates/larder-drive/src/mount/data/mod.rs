//! The content of an open file: the committed base version, layers of changes on top of it, and an
//! append stream at the end.

pub(super) mod layer;

use super::staging::Staging;
use super::stream::{AppendStream, Block, ChunkList};
use crate::WriteGuard;
use crate::drive::temp_file::StagingDir;
use larder_core::{
    Error, ErrorKind, LazyManifest, MINUTE_NS, ManifestEntry, ManifestRoot, MemoryBudget,
    Reservation, Result, Timestamp, chunker,
};
use larder_store::Lease;
use layer::{BackingStore, Fragment, Layer};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

/// A stored version of the file. Bytes at or after the offset `limit` have since been cut off by
/// truncation.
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
        let mut offset = range.start;
        let to = range.end;
        let base_end = to.min(self.limit);
        if offset < base_end {
            for entry in self.manifest.locate(offset) {
                // No valid chunk exceeds `u32::MAX` bytes. Reading such an extent reports a length
                // mismatch.
                let clamp_u32 = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
                let (located, chunk_len) = match entry {
                    ManifestEntry::Extent(located) => {
                        (located, clamp_u32(located.extent.len_bytes))
                    }
                    // An unloaded manifest page is treated as a chunk of impossible length. Readers
                    // load pages first, while read-ahead requests them like chunks.
                    ManifestEntry::Page(located) => (located, u32::MAX),
                };

                let end = (located.start + located.extent.len_bytes).min(base_end);
                let backing = BackingStore::from_chunk(
                    located.extent.id,
                    clamp_u32(offset - located.start),
                    chunk_len,
                );
                visit(Fragment {
                    offset,
                    len: end - offset,
                    backing,
                })?;
                offset = end;
                if offset >= base_end {
                    break;
                }
            }
        }

        if offset < to {
            visit(Fragment {
                offset,
                len: to - offset,
                backing: BackingStore::Hole,
            })
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Visits the fragments of `range`. The topmost of `layers` that covers a part decides where its
/// bytes are.
pub(super) fn walk<B>(
    layers: &[&Layer],
    base: &Base,
    range: Range<u64>,
    visit: &mut dyn FnMut(Fragment) -> ControlFlow<B>,
) -> ControlFlow<B> {
    let Some((top, below)) = layers.split_first() else {
        return base.walk(range, visit);
    };
    if top.is_empty() {
        return walk(below, base, range, visit);
    }
    top.walk(
        range.start,
        range.end,
        &mut |from, to, backing| match backing {
            Some(backing) => visit(Fragment {
                offset: from,
                len: to - from,
                backing,
            }),
            None => walk(below, base, from..to, visit),
        },
    )
}

/// If the version published by one fsync is replaced by the next fsync within this time, it is an
/// interim version and is not kept in the history. Otherwise a database that commits every second
/// would add 26 GB a day.
const INTERIM_WINDOW_NS: i64 = MINUTE_NS;

/// The content of an open file. A read takes each byte from the first of these that has it:
/// `stream`, `live`, `frozen`, and finally the base version.
pub(super) struct OpenFileData {
    pub size: u64,
    /// The bytes in holes, for st_blocks.
    pub hole_bytes: u64,
    /// The committed manifest root that `manifest` is based on.
    pub root: ManifestRoot,
    /// The manifest; `None` until it is needed.
    pub manifest: Option<Arc<LazyManifest>>,
    /// The memory that is reserved for `manifest`.
    pub manifest_memory: Reservation,
    /// Number of operations that have temporarily released the lock and still need `manifest`.
    pub manifest_users: usize,
    /// The offset from which the base version has been cut off by truncation.
    pub limit: u64,
    /// Changes that a commit is storing.
    pub frozen: Option<Arc<Layer>>,
    /// Changes that are newer than those in `frozen`.
    pub live: Layer,
    pub stream: Option<AppendStream>,
    pub staging: Staging,
    /// The number of bytes staged since the staged bytes in `live` were last counted.
    pub staged_since_recount: u64,
    /// The number of staged bytes that autosaves have stored, but could not free because the file
    /// was being written.
    pub obsolete_staged_bytes: u64,
    /// The estimated size in bytes of the chunks that the staged writes will become.
    pub staged_cost: u64,
    /// The part of `staged_cost` that the running commit has already stored.
    pub stored_cost: u64,
    /// Protects chunks that neither a commit nor an autosave refers to yet.
    pub lease: Option<Arc<Lease>>,
    /// Increases with every change.
    pub generation: u64,
    /// The generation that is committed.
    pub committed_generation: u64,
    /// The lowest offset of an uncommitted change, or `u64::MAX`.
    pub changed_from: u64,
    /// Like `changed_from`, for the changes since `frozen` was last set.
    pub live_changed_from: u64,
    /// Lists the file as having unpublished changes.
    pub unpublished: Option<WriteGuard>,
    /// The monotonic time of the oldest change that a crash would lose.
    pub changed_at: Option<Duration>,
    /// How long the last autosave took.
    pub autosave_duration: Duration,
    /// The time at which an fsync published the committed version; `None` if a writer has closed
    /// the file since.
    pub interim_since: Option<Timestamp>,
    /// The smallest size since `frozen` was set.
    pub min_size: u64,
    pub budget: MemoryBudget,
}

impl OpenFileData {
    pub fn new(
        root: ManifestRoot,
        staging_dir: StagingDir,
        budget: MemoryBudget,
        manifest_memory: Reservation,
    ) -> Self {
        let staging = Staging::new(staging_dir, budget.clone());
        Self {
            size: root.size_bytes,
            hole_bytes: root.size_bytes.saturating_sub(root.allocated_bytes),
            limit: root.size_bytes,
            // An empty file has no manifest to load.
            manifest: (root.size_bytes == 0).then(Arc::default),
            manifest_memory,
            manifest_users: 0,
            root,
            frozen: None,
            live: Layer::default(),
            stream: None,
            staging,
            staged_since_recount: 0,
            obsolete_staged_bytes: 0,
            staged_cost: 0,
            stored_cost: 0,
            lease: None,
            generation: 0,
            committed_generation: 0,
            changed_from: u64::MAX,
            live_changed_from: u64::MAX,
            unpublished: None,
            changed_at: None,
            autosave_duration: Duration::ZERO,
            interim_since: None,
            min_size: 0,
            budget,
        }
    }

    pub fn is_clean(&self) -> bool {
        self.generation == self.committed_generation && self.frozen.is_none()
    }

    /// Returns by how many allocated bytes the file exceeds its committed version, if `added_bytes`
    /// more are allocated.
    pub fn growth_bytes(&self, added_bytes: u64) -> u64 {
        (self.size - self.hole_bytes + added_bytes).saturating_sub(self.root.allocated_bytes)
    }

    /// Returns the number of bytes from `from` to `to` that are in holes or past the end.
    pub fn unallocated_in(&self, from: u64, to: u64) -> u64 {
        self.holes_in(from, to) + to.saturating_sub(from.max(self.size))
    }

    /// Returns the base version. Its manifest contains only the pages that have already been
    /// loaded.
    pub fn base(&self) -> Base {
        let manifest = self.manifest.clone().unwrap_or_default();
        Base {
            limit: self.limit.min(manifest.size_bytes()),
            manifest,
        }
    }

    /// Returns the start of the stream, or the end of the file if there is no stream.
    pub fn stream_start(&self) -> u64 {
        self.stream.as_ref().map_or(self.size, AppendStream::start)
    }

    /// Visits the fragments of `range` that lie before the start of the stream, until `visit`
    /// breaks with a value.
    pub fn walk<B>(
        &self,
        range: Range<u64>,
        mut visit: impl FnMut(Fragment) -> ControlFlow<B>,
    ) -> Option<B> {
        let range = range.start..range.end.min(self.stream_start());
        if range.is_empty() {
            return None;
        }
        match &self.frozen {
            Some(frozen) => {
                walk(&[&self.live, frozen], &self.base(), range, &mut visit).break_value()
            }
            None => walk(&[&self.live], &self.base(), range, &mut visit).break_value(),
        }
    }

    /// Visits all fragments of `range` that lie before the start of the stream.
    pub fn for_each_fragment(&self, range: Range<u64>, mut visit: impl FnMut(Fragment)) {
        self.walk::<()>(range, |fragment| {
            visit(fragment);
            ControlFlow::Continue(())
        });
    }

    /// Returns the number of bytes in holes from `from` to `to`. Unwritten ranges do not count.
    pub fn holes_in(&self, from: u64, to: u64) -> u64 {
        let mut bytes = 0;
        self.for_each_fragment(from..to, |fragment| {
            if fragment.backing == BackingStore::Hole {
                bytes += fragment.len;
            }
        });
        bytes
    }

    /// Lays `fragment` over the existing content, and updates the size and the number of hole
    /// bytes. The fragment must not overlap the stream.
    pub fn overlay(&mut self, fragment: Fragment) {
        if self.hole_bytes > 0 {
            self.hole_bytes -= self.holes_in(fragment.offset, fragment.end().min(self.size));
        }
        if fragment.backing == BackingStore::Hole {
            self.hole_bytes += fragment.len;
        }
        self.live.insert(fragment);
        self.size = self.size.max(fragment.end());
    }

    /// Writes `bytes` to the staging area at offset `offset`, which may be past the end of the
    /// file. The range must not overlap the stream.
    ///
    /// # Errors
    /// Staging errors, in which case nothing has changed.
    pub fn stage(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.staging.write(offset, bytes)?;
        self.staged_since_recount += bytes.len() as u64;
        let range_count = self.live.len();
        if offset > self.size {
            self.overlay(Fragment {
                offset: self.size,
                len: offset - self.size,
                backing: BackingStore::Hole,
            });
        }
        self.overlay(Fragment {
            offset,
            len: bytes.len() as u64,
            backing: BackingStore::Staged,
        });

        self.staged_cost += bytes.len() as u64;
        if self.live.len() > range_count {
            // Even one changed byte replaces a whole chunk, and is more likely to hit a large one.
            self.staged_cost += 2 * chunker::AVG_BYTES as u64;
        }
        Ok(())
    }

    /// Estimates how many bytes of chunks the next commit will store.
    pub fn commit_cost(&self) -> u64 {
        let buffered_bytes = match &self.stream {
            Some(stream) if stream.dirty => stream.end() - stream.start(),
            _ => 0,
        };
        let cost = (self.staged_cost + buffered_bytes).min(self.size - self.hole_bytes);
        cost.saturating_sub(self.stored_cost)
    }

    /// Writes bytes that end in or after the stream, without blocking. Returns false if the memory
    /// budget is exhausted.
    ///
    /// # Errors
    /// Staging errors for any bytes before the start of the stream, in which case nothing has
    /// changed.
    pub fn write_to_stream(&mut self, at: u64, bytes: &[u8]) -> Result<bool> {
        let Some(stream) = &mut self.stream else {
            return Ok(false);
        };

        let start = stream.start();
        let end = stream.end();
        let split = |boundary: u64| boundary.saturating_sub(at).min(bytes.len() as u64) as usize;
        let before_stream = &bytes[..split(start)];
        let within_stream = &bytes[split(start)..split(end)];
        let after_stream = &bytes[split(end)..];

        if !after_stream.is_empty() {
            let has_memory = stream.append(after_stream);
            if !has_memory {
                return Ok(false);
            }
        }

        let staged = if before_stream.is_empty() {
            Ok(())
        } else {
            self.stage(at, before_stream)
        };
        // Borrow the stream again, because `stage` needed all of `self`.
        let Some(stream) = &mut self.stream else {
            return Ok(false);
        };
        if let Err(error) = staged {
            // Undo the append above.
            stream.truncate(end);
            return Err(error);
        }

        if !within_stream.is_empty() {
            stream.overwrite(at.max(start), within_stream);
        }
        self.size = self.size.max(stream.end());
        Ok(true)
    }

    /// Returns true if more than `max` bytes are staged. To amortize the cost, recounts only after
    /// another `max` bytes have been staged.
    pub fn exceeds_staged_limit(&mut self, max: u64) -> bool {
        if self.obsolete_staged_bytes > max {
            return true;
        }
        if self.staged_since_recount <= max {
            return false;
        }
        self.staged_since_recount = 0;
        self.live.staged_bytes() > max
    }

    /// Closes the stream, moving its unstored bytes to the staging area. No block may be in the
    /// middle of chunking.
    ///
    /// # Errors
    /// Staging errors, in which case nothing has changed.
    pub fn close_stream(&mut self) -> Result<()> {
        let Some(stream) = &self.stream else {
            return Ok(());
        };
        let start = stream.start();
        let end = stream.end();
        if stream.dirty && end > start {
            let mut at = start;
            for bytes in stream
                .slices(start, end)
                .into_iter()
                .filter(|bytes| !bytes.is_empty())
            {
                self.staging.write(at, bytes)?;
                at += bytes.len() as u64;
            }
            self.staged_cost += end - start;
            self.live.insert(Fragment {
                offset: start,
                len: end - start,
                backing: BackingStore::Staged,
            });
        }
        self.stream = None;
        Ok(())
    }

    /// Returns the chunk at the end of the file, if a new append stream can begin at the start of
    /// that chunk and extend it.
    pub fn last_chunk(&self) -> Option<Fragment> {
        let last_byte = self.walk(self.size.checked_sub(1)?..self.size, ControlFlow::Break)?;
        let BackingStore::Chunk {
            skip, chunk_len, ..
        } = last_byte.backing
        else {
            return None;
        };
        let start = last_byte.offset.checked_sub(u64::from(skip))?;
        let ends_with_chunk = u64::from(skip) + 1 == u64::from(chunk_len);
        let can_grow = (chunk_len as usize) < chunker::MAX_BYTES;
        if !ends_with_chunk || !can_grow {
            return None;
        }

        // No part of the chunk may have been overwritten.
        let first = self.walk(start..self.size, ControlFlow::Break)?;
        (first.is_whole_chunk() && first.end() == self.size).then_some(first)
    }

    /// Applies the result of chunking a block.
    pub fn finish_chunking(&mut self, block: Arc<Block>, result: Result<ChunkList>) -> Result<()> {
        let Some(stream) = &mut self.stream else {
            return Ok(());
        };
        match result {
            Err(error) => {
                stream.fail_chunking();
                Err(error)
            }
            Ok(chunks) => {
                let start = stream.start();
                stream.finish_chunking(block, chunks.iter().map(|(_, len)| len).sum());
                self.insert_chunks(start, chunks);
                Ok(())
            }
        }
    }

    /// Records the chunks produced from the start of the stream, beginning at offset `offset`.
    pub fn insert_chunks(&mut self, mut offset: u64, chunks: ChunkList) {
        for (id, len) in chunks {
            let backing = BackingStore::Chunk {
                id,
                skip: 0,
                chunk_len: len as u32,
            };
            self.live.insert(Fragment {
                offset,
                len: len as u64,
                backing,
            });
            offset += len as u64;
        }
    }

    /// Sets the size of the file. No block may be in the middle of chunking.
    ///
    /// # Errors
    /// Staging errors if the file grows and the stream has to be closed, in which case nothing has
    /// changed.
    pub fn resize(&mut self, size: u64) -> Result<()> {
        if size > self.size {
            self.close_stream()?;
            self.overlay(Fragment {
                offset: self.size,
                len: size - self.size,
                backing: BackingStore::Hole,
            });
            return Ok(());
        }

        if size == 0 {
            self.hole_bytes = 0;
            self.manifest = Some(Arc::default());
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

    /// Returns the committed version if it is only an interim version that the commit at `now`
    /// supersedes.
    pub fn interim(&self, now: Timestamp) -> Option<ManifestRoot> {
        let age_ns = now.0.saturating_sub(self.interim_since?.0);
        (0..INTERIM_WINDOW_NS)
            .contains(&age_ns)
            .then(|| self.root.clone())
    }

    /// Switches to a version that another frontend published.
    pub fn rebase(&mut self, root: ManifestRoot) {
        *self = OpenFileData {
            generation: self.generation,
            committed_generation: self.committed_generation,
            manifest_users: self.manifest_users,
            ..OpenFileData::new(
                root,
                self.staging.dir(),
                self.budget.clone(),
                self.manifest_memory.new_empty(),
            )
        };
    }
}

/// Returns true if `error` may mean that existing content is unreadable. The content may be
/// damaged, or only on a server that is unreachable, denies access or has purged it.
pub(super) fn is_unreadable_content(error: &Error) -> bool {
    let is_unavailable = matches!(
        error.kind(),
        ErrorKind::Unavailable | ErrorKind::OutOfMemory
    );
    let is_rejected = matches!(
        error.kind(),
        ErrorKind::Denied | ErrorKind::Conflict | ErrorKind::NotFound
    );
    is_unavailable || is_rejected || error.kind() == ErrorKind::Corrupt
}
