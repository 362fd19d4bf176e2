//! Garbage collection: deletes unreferenced chunks and compacts sparse segments.
//!
//! Each collection marks the live chunks from the catalog. It does not use reference counts, which
//! could become wrong. A chunk stays if a lease protects it or protected it at any time since the
//! sweep began.

use super::access::{KeepCheck, Maintenance, Throttle};
use super::compaction::{compact_sparse, compaction_shortfall, evacuate_unsent};
use crate::chunks::Leases;
use crate::log::slot::{CHUNK, QUARANTINED, RecordLocation, Slot};
use crate::log::stats::GcStats;
use larder_core::{ChunkId, Result};
use std::collections::BTreeMap;

/// The number of index entries that are deleted in one step.
const DELETE_BATCH_SIZE: usize = 1024;
/// The minimum number of marks (8 MiB) that are collected before duplicates are removed.
const MIN_MARKS_BEFORE_DEDUP: usize = 1 << 20;
/// Marks a chunk as live.
pub type MarkFn<'a> = &'a mut dyn FnMut(&ChunkId);

/// The result of the mark phase. Until this is dropped, chunks stay protected even if their lease
/// is released.
pub(crate) struct Sweep<'a> {
    leases: &'a Leases,
    /// The first eight bytes of the ids of the marked chunks, in ascending order.
    marked: Vec<u64>,
    /// The number of unreadable manifest pages. If it is not zero, all chunks are kept.
    pub unreadable_pages: u64,
}

impl Drop for Sweep<'_> {
    fn drop(&mut self) {
        self.leases.end_sweep();
    }
}

impl<'a> Sweep<'a> {
    /// Begins a sweep, and calls `mark`, which must report all live chunks.
    pub(crate) fn begin(
        leases: &'a Leases,
        mark: impl FnOnce(MarkFn<'_>) -> Result<u64>,
    ) -> Result<Self> {
        leases.begin_sweep();
        let mut sweep = Self {
            leases,
            marked: Vec::new(),
            unreadable_pages: 0,
        };
        let mut distinct = 0;
        sweep.unreadable_pages = mark(&mut |id| {
            // Deduplicate periodically, so that the list stays within twice the number of distinct
            // marks.
            if sweep.marked.len() >= MIN_MARKS_BEFORE_DEDUP.max(2 * distinct) {
                distinct = sweep.dedup();
            }
            sweep.marked.push(id.prefix());
        })?;
        sweep.dedup();
        Ok(sweep)
    }

    /// Sorts and deduplicates the marks, and returns how many remain.
    fn dedup(&mut self) -> usize {
        self.marked.sort_unstable();
        self.marked.dedup();
        self.marked.len()
    }

    /// Returns true if a chunk must be kept: it is marked or leased, or there are unreadable
    /// manifest pages, which might list it.
    pub(crate) fn is_live(&self, id: &ChunkId) -> bool {
        self.unreadable_pages > 0
            || self.marked.binary_search(&id.prefix()).is_ok()
            || self.leases.protects(id)
    }
}

/// Deletes every chunk that is neither reported by `mark` nor leased, then compacts. If `mark`
/// reports unreadable manifest pages, no chunks are deleted.
///
/// # Errors
/// Any error from `mark`, in which case nothing was deleted. After a disk error, the work done so
/// far is kept.
pub(crate) fn collect(
    log: &Maintenance<'_>,
    mark: impl FnOnce(MarkFn<'_>) -> Result<u64>,
    throttle: Throttle<'_>,
) -> Result<GcStats> {
    let _collection = log.leases.shortage().begin_collection();
    log.roll_if_disk_full()?;

    let sweep = Sweep::begin(log.leases, mark)?;
    let mut stats = GcStats {
        unreadable_pages: sweep.unreadable_pages,
        ..GcStats::default()
    };

    let is_dead = |id: &ChunkId, _| !sweep.is_live(id);
    let keep_none = |_: &ChunkId| false;
    let mut ignored_stats = GcStats::default();
    delete_where(log, QUARANTINED, is_dead, &keep_none, &mut ignored_stats)?;
    let live_chunk_bytes = delete_where(log, CHUNK, is_dead, &keep_none, &mut stats)?;
    drop(sweep);

    let never_stop = || true;
    let blocked = compact_sparse(log, &live_chunk_bytes, &mut stats, throttle, &never_stop)?;
    evacuate_unsent(log, &live_chunk_bytes, &mut stats, throttle)?;
    if let Some(number) = blocked.first() {
        stats.shortfall_bytes = compaction_shortfall(log, *number)?;
    }
    Ok(stats)
}

/// Deletes the index entries of `kind` for which `is_dead` returns true. For a quarantined chunk,
/// `is_dead` receives no location. Returns the size of the remaining chunks in each segment.
pub(crate) fn delete_where(
    log: &Maintenance<'_>,
    kind: u8,
    is_dead: impl Fn(&ChunkId, Option<RecordLocation>) -> bool,
    must_keep: KeepCheck<'_>,
    stats: &mut GcStats,
) -> Result<BTreeMap<u32, u64>> {
    let mut live_chunk_bytes = BTreeMap::new();
    let mut dead = Vec::new();
    log.for_each_chunk(kind, |(id, key, slot)| {
        let location = Slot::decode(&slot)?.chunk();
        if is_dead(&id, location) {
            dead.push((id, key, slot));
        } else if let Some(location) = location {
            *live_chunk_bytes
                .entry(location.position.segment())
                .or_default() += location.record_bytes();
        }

        if dead.len() >= DELETE_BATCH_SIZE {
            log.delete_all(&dead, must_keep, stats)?;
            dead.clear();
        }
        Ok(())
    })?;

    log.delete_all(&dead, must_keep, stats)?;
    Ok(live_chunk_bytes)
}
