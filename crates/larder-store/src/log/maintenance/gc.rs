//! Garbage collection: deletes unreferenced chunks and compacts sparse segments.
//!
//! Each collection marks the live chunks from the catalog. It does not use reference counts, which could
//! become wrong. A chunk stays if a lease protects it or protected it at any time since the sweep began.

use super::access::{Maintenance, Pace, Spares};
use super::compaction::{compact_emptied, lacking_for_compaction};
use crate::chunks::Leases;
use crate::log::slot::{CHUNK, QUARANTINED, RecordLocation, Slot};
use crate::log::stats::GcStats;
use larder_core::{ChunkId, Result};
use std::collections::BTreeMap;

/// The number of index entries that are deleted in one step.
const DROPPED: usize = 1024;
/// The minimum number of marks before duplicates are removed. They take 8 MiB.
const MARKED_MIN: usize = 1 << 20;
/// Marks a chunk as live.
pub type Mark<'a> = &'a mut dyn FnMut(&ChunkId);

/// The chunks that must stay. Until this is dropped, a chunk whose lease ends stays protected.
pub(crate) struct Sweep<'a> {
    leases: &'a Leases,
    /// The first eight bytes of the ids of the marked chunks, in ascending order.
    marked: Vec<u64>,
    /// The number of manifest pages that could not be read. If there are any, all chunks stay.
    pub unread_pages: u64,
}

impl Drop for Sweep<'_> {
    fn drop(&mut self) {
        self.leases.end_sweep();
    }
}

impl<'a> Sweep<'a> {
    /// Begins a sweep, and calls `mark` for the live chunks.
    pub(crate) fn begin(leases: &'a Leases, mark: impl FnOnce(Mark<'_>) -> Result<u64>) -> Result<Self> {
        leases.begin_sweep();
        let mut sweep = Self { leases, marked: Vec::new(), unread_pages: 0 };
        let mut distinct = 0;
        sweep.unread_pages = mark(&mut |id| {
            // So the list takes at most twice the memory of the distinct marks.
            if sweep.marked.len() >= MARKED_MIN.max(2 * distinct) {
                distinct = sweep.dedup();
            }
            sweep.marked.push(id.prefix());
        })?;
        sweep.dedup();
        Ok(sweep)
    }

    /// Sorts the marks and removes duplicates. Returns the number of the others.
    fn dedup(&mut self) -> usize {
        self.marked.sort_unstable();
        self.marked.dedup();
        self.marked.len()
    }

    /// Returns true if a chunk is marked, may be listed in a page that was not read, or has a lease.
    pub(crate) fn stays(&self, id: &ChunkId) -> bool {
        self.unread_pages > 0 || self.marked.binary_search(&id.prefix()).is_ok() || self.leases.holds(id)
    }
}

/// Deletes every chunk that `mark` does not report and no lease protects, and then compacts. If `mark`
/// returns that manifest pages could not be read, deletes no chunk.
///
/// # Errors
/// Errors of `mark`; then nothing was deleted. After an error of the disk, the work done so far remains.
pub(crate) fn collect(
    log: &Maintenance<'_>,
    mark: impl FnOnce(Mark<'_>) -> Result<u64>,
    pace: Pace<'_>,
) -> Result<GcStats> {
    let _collection = log.leases.shortage().begin_collection();
    log.end_segment_if_full()?;
    let sweep = Sweep::begin(log.leases, mark)?;
    let mut collected = GcStats { unread_pages: sweep.unread_pages, ..GcStats::default() };
    let is_dead = |id: &ChunkId, _| !sweep.stays(id);
    delete_where(log, QUARANTINED, is_dead, &|_| false, &mut GcStats::default())?;
    let used = delete_where(log, CHUNK, is_dead, &|_| false, &mut collected)?;
    drop(sweep);
    compact_emptied(log, &used, &mut collected, pace, &|| true)?;
    collected.lacking_bytes = lacking_for_compaction(log, &used)?;
    Ok(collected)
}

/// Deletes the index entries of `kind` for which `is_dead` returns true. It gets no location for a
/// quarantined chunk. Returns the bytes of the remaining chunks in each segment.
pub(crate) fn delete_where(
    log: &Maintenance<'_>,
    kind: u8,
    is_dead: impl Fn(&ChunkId, Option<RecordLocation>) -> bool,
    spares: Spares<'_>,
    collected: &mut GcStats,
) -> Result<BTreeMap<u32, u64>> {
    let mut used = BTreeMap::new();
    let mut dead = Vec::new();
    log.each_chunk(kind, |(id, key, slot)| {
        let location = Slot::decode(&slot)?.chunk();
        if is_dead(&id, location) {
            dead.push((id, key, slot));
        } else if let Some(location) = location {
            *used.entry(location.position.segment()).or_default() += location.record_bytes();
        }
        if dead.len() >= DROPPED {
            log.delete_all(&dead, spares, collected)?;
            dead.clear();
        }
        Ok(())
    })?;
    log.delete_all(&dead, spares, collected)?;
    Ok(used)
}
