//! Garbage collection: deletes unreferenced chunks and compacts sparse segments.
//!
//! Each collection marks the live chunks from the catalog. It does not use reference counts, which could
//! become wrong. A chunk stays if a lease protects it or protected it at any time since the sweep began.

use crate::kv::WriteBatch;
use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::slot::{self, CHUNK, QUARANTINED, Slot};
use larder_core::{ChunkId, Result, chunker};
use std::collections::BTreeMap;

/// The number of index entries that are deleted in one step.
const DROPPED: usize = 1024;
/// The number of chunks that are deleted under one lock, which takes about 50 µs.
const DROPS_PER_BATCH: usize = 64;
/// The minimum number of marks before duplicates are removed. They take 8 MiB.
const MARKED_MIN: usize = 1 << 20;
/// A segment is compacted if less than this share of it is live.
pub(crate) const COMPACT_BELOW_PERCENT: u64 = 60;
/// The same on a full disk, until a chunk fits again: then space matters more than the writes that free it.
const COMPACT_IF_FULL_PERCENT: u64 = 90;
/// On a full disk, maintenance ends the current segment early, because only earlier ones can be compacted.
/// The segment must have at least its maximum length divided by this, so that there are not too many.
const EARLY_END_SHARE: u32 = 16;

/// The result of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GcStats {
    /// Number of deleted chunks.
    pub chunks: u64,
    /// Bytes that they occupied.
    pub chunk_bytes: u64,
    /// Number of segments that were compacted and deleted.
    pub segments: u64,
    /// Bytes that these segments occupied.
    pub segment_bytes: u64,
    /// Bytes of live records that were moved out of them.
    pub moved_bytes: u64,
    /// Number of manifest pages that could not be read. If there are any, no chunk is deleted, because such a
    /// page may list it.
    pub unread_pages: u64,
    /// Number of bytes that have to become free before more can be compacted; 0 if nothing waits for that.
    /// Only a garbage collection determines it, not an eviction.
    pub lacking_bytes: u64,
}

impl GcStats {
    /// Returns the number of bytes by which compaction shortened the log.
    pub fn freed_bytes(&self) -> u64 {
        self.segment_bytes.saturating_sub(self.moved_bytes)
    }
}

/// Limits the speed of maintenance. It is called with the number of bytes that were just read, and returns
/// when more may be read.
pub type Pace<'a> = &'a mut dyn FnMut(u64);

/// Marks a chunk as live.
pub type Mark<'a> = &'a mut dyn FnMut(&ChunkId);

/// The marked chunks, identified by the first eight bytes of their ids. Duplicates are removed whenever the
/// list has doubled, so that it takes at most twice the memory of the distinct marks.
#[derive(Default)]
pub(crate) struct MarkedChunks {
    prefixes: Vec<u64>,
    distinct: usize,
}

impl MarkedChunks {
    /// Marks a chunk.
    pub(crate) fn add(&mut self, id: &ChunkId) {
        if self.prefixes.len() >= MARKED_MIN.max(2 * self.distinct) {
            self.dedup();
        }
        self.prefixes.push(id.prefix());
    }

    fn dedup(&mut self) {
        self.prefixes.sort_unstable();
        self.prefixes.dedup();
        self.distinct = self.prefixes.len();
    }

    /// Returns the distinct marks in ascending order.
    pub(crate) fn sorted(mut self) -> Vec<u64> {
        self.dedup();
        self.prefixes
    }
}

/// A chunk to be deleted, with its index key and slot.
pub(crate) type Dead = (ChunkId, Vec<u8>, Vec<u8>);

/// Returns true if a chunk must stay after all. Called under the lock that deletes it.
pub(crate) type Spares<'a> = &'a dyn Fn(&ChunkId) -> bool;

/// Ends the sweep when it is dropped, also after an error.
pub(crate) struct Sweep<'a>(pub &'a Engine);

impl Drop for Sweep<'_> {
    fn drop(&mut self) {
        self.0.leases.end_sweep();
    }
}

impl Engine {
    /// Deletes every chunk that `mark` does not report and no lease protects, and then compacts. If `mark`
    /// returns that manifest pages could not be read, deletes no chunk.
    ///
    /// # Errors
    /// `Corrupt` if the index is incomplete, and errors of `mark`; then nothing was deleted. After an error
    /// of the disk, the work done so far remains.
    pub(crate) fn collect(
        &self,
        mark: impl FnOnce(Mark<'_>) -> Result<u64>,
        pace: Pace<'_>,
    ) -> Result<GcStats> {
        let _maintenance_guard = self.maintenance_guard();
        self.check_complete()?;
        let mut collected = GcStats::default();
        let _collection = self.leases.shortage().begin_collection();
        self.end_segment_if_full()?;
        let used = {
            self.leases.begin_sweep();
            let _sweep = Sweep(self);
            let mut alive = MarkedChunks::default();
            collected.unread_pages = mark(&mut |id| alive.add(id))?;
            let alive = alive.sorted();
            let alive = (collected.unread_pages == 0).then_some(alive.as_slice());
            self.sweep(QUARANTINED, alive, &mut GcStats::default())?;
            self.sweep(CHUNK, alive, &mut collected)?
        };
        self.compact_emptied(&used, &mut collected, pace, &|| true)?;
        collected.lacking_bytes = self.lacking_for_compaction(&used)?;
        Ok(collected)
    }

    /// Ends the current segment if the disk is full, so that it can be compacted, too. A very short one is
    /// continued.
    ///
    /// # Errors
    /// `Unavailable` if the store refuses writes; errors of the disk, except `NoSpace`.
    pub(crate) fn end_segment_if_full(&self) -> Result<()> {
        if self.reserve.lacking_bytes(chunker::MAX_BYTES as u64)? == 0 {
            return Ok(());
        }
        let mut log = self.appender.lock()?;
        if log.end().offset() < self.settings.segment_bytes / EARLY_END_SHARE {
            return Ok(());
        }
        match self.reserve.with_reserve(|| log.roll()) {
            // Compacting the earlier segments may still free space.
            Err(error) if error.kind().is_full() => Ok(()),
            ended => ended,
        }
    }

    /// Compacts sparse segments until `go_on` returns false. `used` has the bytes of the live chunks in each
    /// segment. On a full disk, goes on with less sparse ones until a chunk of the maximum size fits.
    ///
    /// # Errors
    /// Returns errors of the disk. The work done so far remains.
    pub(crate) fn compact_emptied(
        &self,
        used: &BTreeMap<u32, u64>,
        collected: &mut GcStats,
        pace: Pace<'_>,
        go_on: &dyn Fn() -> bool,
    ) -> Result<()> {
        // Later segments contain the records that are moved from now on.
        let end = self.appender.end().segment();
        // Counted and not measured again, because some file systems free the space of a deleted file later.
        let enough_bytes = collected.freed_bytes() + self.reserve.lacking_bytes(chunker::MAX_BYTES as u64)?;
        for below_percent in [COMPACT_BELOW_PERCENT, COMPACT_IF_FULL_PERCENT] {
            for number in self.sparse_segments(end, used, below_percent)? {
                let is_usual = below_percent == COMPACT_BELOW_PERCENT;
                if !go_on() || (!is_usual && collected.freed_bytes() >= enough_bytes) {
                    return Ok(());
                }
                let free_bytes = self.reserve.bytes_for_moves()?;
                if used.get(&number).is_some_and(|bytes| *bytes > free_bytes) {
                    // It does not fit, so reading the segment would be useless.
                    continue;
                }
                match self.compact(number, below_percent, collected, pace) {
                    // It stays. Another one may need less space, or no checkpoint.
                    Err(error) if error.kind().is_full() => {
                        tracing::debug!(%error, segment = number, "segment not compacted");
                    }
                    compacted => compacted?,
                }
            }
        }
        Ok(())
    }

    /// Returns how many more bytes have to be free before the emptiest segment that stayed can be compacted,
    /// or 0 if none stayed for lack of space. `used` is the same as for [`Engine::compact_emptied`].
    fn lacking_for_compaction(&self, used: &BTreeMap<u32, u64>) -> Result<u64> {
        let free_bytes = self.reserve.bytes_for_moves()?;
        let end = self.appender.end().segment();
        for number in self.sparse_segments(end, used, COMPACT_BELOW_PERCENT)? {
            if used.get(&number).is_some_and(|bytes| *bytes > free_bytes) {
                // The length of the whole segment is enough, regardless of the metadata in it.
                return Ok(self.segments.file(number)?.len()?.saturating_sub(free_bytes));
            }
        }
        Ok(0)
    }

    /// Returns the segments before `end` of which live chunks take less than `below_percent`. The emptiest
    /// come first: they free the most space for the least writing, which matters on a full disk.
    fn sparse_segments(&self, end: u32, used: &BTreeMap<u32, u64>, below_percent: u64) -> Result<Vec<u32>> {
        let mut found = Vec::new();
        for number in self.segments.numbers().into_iter().filter(|number| *number < end) {
            let size = self.segments.file(number)?.len()?;
            let share = used.get(&number).copied().unwrap_or(0) * 100 / size.max(1);
            if share < below_percent {
                found.push((share, number));
            }
        }
        found.sort_unstable();
        Ok(found.into_iter().map(|(_, number)| number).collect())
    }

    /// Deletes the index entries of `kind` that are not in `alive`, or none if `alive` is unknown. Returns
    /// the live bytes of each segment.
    fn sweep(&self, kind: u8, alive: Option<&[u64]>, collected: &mut GcStats) -> Result<BTreeMap<u32, u64>> {
        let is_dead = |id: &ChunkId| {
            alive.is_some_and(|alive| alive.binary_search(&id.prefix()).is_err()) && !self.leases.holds(id)
        };
        let mut used = BTreeMap::new();
        let mut dead = Vec::new();
        self.each_slot(&[kind], |key, slot| {
            let id = slot::chunk_of(&key)?;
            if !is_dead(&id) {
                if let Slot::Chunk(location) = Slot::decode(&slot)? {
                    *used.entry(location.position.segment()).or_default() += location.record_bytes();
                }
                return Ok(());
            }
            dead.push((id, key, slot));
            if dead.len() >= DROPPED {
                self.delete_all(&dead, &|_| false, collected)?;
                dead.clear();
            }
            Ok(())
        })?;
        self.delete_all(&dead, &|_| false, collected)?;
        Ok(used)
    }

    /// Deletes the chunks in `dead`, unless a lease or `spares` protects them by now.
    pub(crate) fn delete_all(
        &self,
        dead: &[Dead],
        spares: Spares<'_>,
        collected: &mut GcStats,
    ) -> Result<()> {
        dead.chunks(DROPS_PER_BATCH).try_for_each(|batch| self.delete_batch(batch, spares, collected))
    }

    fn delete_batch(&self, dead: &[Dead], spares: Spares<'_>, collected: &mut GcStats) -> Result<()> {
        self.wait_for_memtable()?;
        let mut log = self.appender.lock()?;
        // A writer first protects a chunk and then looks it up. Under this lock, either its lease is visible
        // here, or the writer will find that the chunk is missing.
        let mut tables = self.tables.write();
        let free = dead.iter().filter(|(id, ..)| !self.leases.holds(id) && !spares(id));
        let mut edits = Vec::with_capacity(dead.len());
        let mut bytes = 0;
        for (_, key, slot) in free {
            edits.push((key.clone(), None));
            if let Slot::Chunk(location) = Slot::decode(slot)? {
                bytes += location.record_bytes();
            }
        }
        if !edits.is_empty() {
            self.append_batch(
                &mut log,
                &self.payloads(&WriteBatch { edits: edits.clone(), changes: Vec::new() })?,
            )?;
        }
        collected.chunks += edits.len() as u64;
        collected.chunk_bytes += bytes;
        for (key, _) in edits {
            tables.active.set(key, None);
        }
        let full = tables.active.bytes() >= self.settings.memtable_bytes;
        drop(tables);
        self.appended(log, full);
        Ok(())
    }

    /// Makes sure that a start replays nothing of segment `number`, which is not the current one.
    fn checkpoint_after(&self, number: u32) -> Result<()> {
        // The first checkpoint may only finish one that failed, and then reflects an earlier end of the log.
        while self.superblock.lock().checkpoint <= LogPosition::new(number, u32::MAX) {
            self.checkpoint()?;
        }
        Ok(())
    }

    /// Moves the live records out of segment `number` and deletes it, if less than `below_percent` of it is
    /// live and the disk has space for the move.
    fn compact(
        &self,
        number: u32,
        below_percent: u64,
        collected: &mut GcStats,
        pace: Pace<'_>,
    ) -> Result<()> {
        if self.kept.lock().contains(&number) {
            return Ok(());
        }
        let size = self.segments.file(number)?.len()?;
        // A missing segment may be older, and may come back.
        let oldest = self.segments.numbers().first() == Some(&number) && self.segments.missing().is_empty();
        let moved = match self.live_bytes(number, oldest, pace)? {
            Some(used) => {
                if used * 100 / size.max(1) >= below_percent {
                    return Ok(());
                }
                self.checkpoint_after(number)?;
                // A move that does not fit would only take the last space of the disk.
                if used > self.reserve.bytes_for_moves()? {
                    return Ok(());
                }
                self.move_live(number, oldest, pace)?.or_else(|| {
                    // Otherwise each collection would move the live records again.
                    self.kept.lock().insert(number);
                    None
                })
            }
            None => None,
        };
        let Some(moved) = moved else {
            tracing::warn!(segment = number, "damaged segment not compacted");
            return Ok(());
        };
        self.appender.wait_durable(self.appender.end())?;
        // Another store may have a segment with this number at this path.
        self.appender.check_in_place()?;
        self.segments.remove(number)?;
        // Before the next segment is deleted: its tombstones may have been dropped because this segment is
        // gone.
        self.segments.sync_names()?;
        self.reserve.renew();
        collected.segments += 1;
        collected.segment_bytes += size;
        collected.moved_bytes += moved;
        Ok(())
    }
}
