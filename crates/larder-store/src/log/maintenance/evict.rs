//! Cache eviction: deletes the least recently used chunks that the server also has, until the log
//! is small enough.
//!
//! As in garbage collection, the chunks to keep are marked from the catalog on every run. While
//! selecting chunks, eviction predicts which segments will be compacted, so that it counts only
//! space that will really be freed.

use super::access::Maintenance;
use super::compaction::{COMPACT_BELOW_PERCENT, compact_sparse, compact_thoroughly};
use super::gc::{MarkFn, Sweep, delete_where};
use crate::log::format::position::LogPosition;
use crate::log::slot::{CHUNK, RecordLocation, Slot};
use crate::log::stats::GcStats;
use crate::lru_clock::LruClock;
use larder_core::{ChunkId, Result};
use std::collections::{BTreeMap, HashSet};

/// The maximum number of additional passes while a full disk is still short of space. Each such
/// pass deletes at least `1 / MAX_EXTRA_PASSES` of the target log size.
const MAX_EXTRA_PASSES: u64 = 8;

/// The LRU order of chunks: by last use, and by position in the log if the last use is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Age {
    last_use: u64,
    position: LogPosition,
}

/// The target of an eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionTarget {
    /// Maximum length of the log in bytes.
    pub log_bytes: u64,
    /// The number of bytes of new chunks that must fit on the disk. Chunks are evicted to make room
    /// for them even if the log is within its limit.
    pub available_bytes: u64,
}

/// The chunks that an eviction may delete.
#[derive(Clone, Copy)]
pub(crate) enum EvictionScope<'a> {
    /// The least recently used chunks, until the target is reached.
    Oldest(EvictionTarget),
    /// All of these chunks, and no others.
    Only(&'a HashSet<ChunkId>),
}

/// The criteria of an eviction.
struct Plan<'a> {
    sweep: Sweep<'a>,
    lru: &'a LruClock,
    /// If set, only these chunks may be deleted.
    only: Option<&'a HashSet<ChunkId>>,
    /// Chunks are deleted until the log is predicted to have at most this many bytes.
    target_log_bytes: u64,
    /// The space that a full disk still lacks after the previous pass. The next pass deletes at
    /// least this much, regardless of the prediction. If all candidates together are smaller than
    /// this, it deletes nothing.
    missing_bytes: u64,
}

impl Plan<'_> {
    /// Returns the age of a chunk, or `None` if it must stay.
    fn age(&self, id: &ChunkId, location: &RecordLocation) -> Option<Age> {
        let must_keep = self.only.is_some_and(|only| !only.contains(id)) || self.sweep.is_live(id);
        if must_keep {
            return None;
        }
        Some(Age {
            last_use: self.lru.last_use(id),
            position: location.position,
        })
    }
}

/// The result of an eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionStats {
    /// The deleted chunks and the compacted segments.
    pub gc: GcStats,
    /// The approximate log size in bytes after the eviction, excluding concurrent writes. It
    /// exceeds the target if too many chunks must be kept.
    pub remaining_bytes: u64,
}

/// The predicted state of a segment while chunks are selected.
#[derive(Default)]
struct Forecast {
    bytes: u64,
    live_bytes: u64,
    /// True for the current segment, which is never compacted.
    is_current: bool,
}

impl Forecast {
    /// Returns the length in bytes that remains after a compaction.
    fn remaining_bytes(&self) -> u64 {
        let is_compacted =
            !self.is_current && self.live_bytes * 100 / self.bytes.max(1) < COMPACT_BELOW_PERCENT;
        if is_compacted {
            self.live_bytes
        } else {
            self.bytes
        }
    }
}

/// Deletes the chunks in `scope` that are neither reported by `mark` nor leased, then compacts.
/// Stops between segments if `should_continue` returns false. If `mark` reports unreadable manifest
/// pages, nothing is deleted.
///
/// # Errors
/// Same as [`super::gc::collect`].
pub(crate) fn evict(
    log: &Maintenance<'_>,
    scope: EvictionScope<'_>,
    lru: &LruClock,
    mark: impl FnOnce(MarkFn<'_>) -> Result<u64>,
    should_continue: &dyn Fn() -> bool,
) -> Result<EvictionStats> {
    let (target, only) = match scope {
        EvictionScope::Oldest(target) => (target, None),
        EvictionScope::Only(chunks) => (EvictionTarget::default(), Some(chunks)),
    };
    log.roll_if_disk_full()?;
    let shortfall_bytes = match target.available_bytes {
        0 => 0,
        bytes => log.reserve.shortfall(bytes)?,
    };

    let mut stats = EvictionStats::default();
    let sweep = Sweep::begin(log.leases, mark)?;
    stats.gc.unreadable_pages = sweep.unreadable_pages;
    if stats.gc.unreadable_pages > 0 {
        return Ok(stats);
    }

    let mut plan = Plan {
        sweep,
        lru,
        only,
        target_log_bytes: target.log_bytes,
        missing_bytes: 0,
    };
    for pass in 0..=MAX_EXTRA_PASSES {
        let (cutoff, remaining_bytes) = select_cutoff(log, &plan)?;
        // Stop if there is nothing to delete, except in the first pass, which still compacts.
        if pass > 0 && cutoff.is_none() {
            break;
        }

        let last_use = cutoff.map_or(0, |cutoff| cutoff.last_use);
        let live_chunk_bytes = delete_where(
            log,
            CHUNK,
            |id, location| match (cutoff, location) {
                (Some(cutoff), Some(at)) => plan.age(id, &at).is_some_and(|age| age <= cutoff),
                _ => false,
            },
            // A chunk that was used after it was selected is spared.
            &|id| lru.last_use(id) > last_use,
            &mut stats.gc,
        )?;
        let mut unthrottled = |_: u64| ();
        compact_sparse(
            log,
            &live_chunk_bytes,
            &mut stats.gc,
            &mut unthrottled,
            should_continue,
        )?;
        stats.remaining_bytes = remaining_bytes;

        // Less space may have been freed than predicted, because segments also contain metadata.
        plan.missing_bytes = shortfall_bytes.saturating_sub(stats.gc.freed_bytes());
        if plan.missing_bytes == 0 || !should_continue() {
            break;
        }
    }

    if stats.gc.segments > 0 {
        log.reserve.await_freed_space(target.available_bytes)?;
    }
    Ok(stats)
}

/// Returns the space of deleted chunks and keys to the file system.
pub(crate) fn shrink(log: &Maintenance<'_>, should_continue: &dyn Fn() -> bool) -> Result<()> {
    let mut live_chunk_bytes = BTreeMap::new();
    log.for_each_chunk(CHUNK, |(_, _, slot)| {
        if let Slot::Chunk(location) = Slot::decode(&slot)? {
            let segment = location.position.segment();
            *live_chunk_bytes.entry(segment).or_default() += location.record_bytes();
        }
        Ok(())
    })?;
    compact_thoroughly(
        log,
        &live_chunk_bytes,
        &mut GcStats::default(),
        should_continue,
    )
}

/// Returns the age of the youngest chunk to delete, if any, and the predicted length of the log in
/// bytes.
fn select_cutoff(log: &Maintenance<'_>, plan: &Plan<'_>) -> Result<(Option<Age>, u64)> {
    let end = log.end();
    let mut segments: BTreeMap<u32, Forecast> = BTreeMap::new();
    for number in log.segments.numbers() {
        let bytes = log.segments.length(number, end)?;
        segments.insert(
            number,
            Forecast {
                bytes,
                live_bytes: 0,
                is_current: number >= end.segment(),
            },
        );
    }

    let mut candidates = Vec::new();
    log.for_each_chunk(CHUNK, |(id, _, slot)| {
        let Slot::Chunk(location) = Slot::decode(&slot)? else {
            return Ok(());
        };
        let bytes = location.record_bytes();
        segments
            .entry(location.position.segment())
            .or_default()
            .live_bytes += bytes;
        if let Some(age) = plan.age(&id, &location) {
            candidates.push((age, bytes));
        }
        Ok(())
    })?;
    candidates.sort_unstable();

    let min_bytes = match plan.missing_bytes {
        0 => 0,
        missing => missing.max(plan.target_log_bytes / MAX_EXTRA_PASSES),
    };
    let mut remaining: u64 = segments.values().map(Forecast::remaining_bytes).sum();
    if candidates.iter().map(|(_, bytes)| bytes).sum::<u64>() < plan.missing_bytes {
        return Ok((None, remaining));
    }

    let mut cutoff = None;
    let mut selected_bytes = 0;
    for (age, bytes) in candidates {
        if remaining <= plan.target_log_bytes && selected_bytes >= min_bytes {
            break;
        }
        let segment = segments.entry(age.position.segment()).or_default();
        remaining -= segment.remaining_bytes();
        segment.live_bytes -= bytes;
        remaining += segment.remaining_bytes();
        cutoff = Some(age);
        selected_bytes += bytes;
    }
    Ok((cutoff, remaining))
}
