//! Eviction: deletes the least recently used chunks that a server has too, until the log is short enough.
//!
//! As in garbage collection, the chunks that must stay are marked from the catalog each time. While it
//! selects chunks, the eviction predicts which segments will be compacted, so that it counts only space that
//! is really freed.

use super::access::Maintenance;
use super::collect::{Mark, Sweep, delete_where};
use super::compaction::{COMPACT_BELOW_PERCENT, compact_emptied};
use crate::log::format::position::LogPosition;
use crate::log::slot::{CHUNK, RecordLocation, Slot};
use crate::log::stats::GcStats;
use crate::lru_clock::LruClock;
use larder_core::{ChunkId, Result};
use std::collections::{BTreeMap, HashSet};

/// Maximum number of further passes while a full disk still lacks space. Each deletes at least the target
/// length of the log divided by this.
const PASSES_MAX: u64 = 8;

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
    /// Bytes of new chunks that have to fit on the disk. Chunks are deleted for them even if the log is short
    /// enough.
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
    recent: &'a LruClock,
    /// If set, only these chunks may be deleted.
    only: Option<&'a HashSet<ChunkId>>,
    /// Chunks are deleted until the log is predicted to have at most this many bytes.
    log_bytes: u64,
    /// Bytes that a full disk still lacks after the last pass. At least as many are deleted, regardless of
    /// the prediction, or none if all together are too few.
    missing_bytes: u64,
}

impl Plan<'_> {
    /// Returns the age of a chunk, or `None` if it must stay.
    fn age(&self, id: &ChunkId, location: &RecordLocation) -> Option<Age> {
        let stays = self.only.is_some_and(|only| !only.contains(id)) || self.sweep.stays(id);
        (!stays).then(|| Age { last_use: self.recent.last_use(id), position: location.position })
    }
}

/// The result of an eviction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evicted {
    /// The deleted chunks and the compacted segments.
    pub collected: GcStats,
    /// Approximate length of the log after the eviction in bytes, without concurrent writes. It exceeds the
    /// target if too many chunks must stay.
    pub left_bytes: u64,
}

/// The predicted state of a segment while chunks are selected.
#[derive(Default)]
struct Forecast {
    bytes: u64,
    used: u64,
    /// True for the current segment, which is never compacted.
    is_current: bool,
}

impl Forecast {
    /// Returns the length in bytes that remains after a compaction.
    fn left(&self) -> u64 {
        let goes = !self.is_current && self.used * 100 / self.bytes.max(1) < COMPACT_BELOW_PERCENT;
        if goes { self.used } else { self.bytes }
    }
}

/// Deletes the chunks in `selection` that `mark` does not report and no lease protects, and compacts.
/// Stops between two segments if `go_on` returns false. If `mark` returns that manifest pages could not
/// be read, deletes nothing.
///
/// # Errors
/// Returns the same errors as [`super::collect::collect`].
pub(crate) fn evict(
    log: &Maintenance<'_>,
    selection: EvictionScope<'_>,
    recent: &LruClock,
    mark: impl FnOnce(Mark<'_>) -> Result<u64>,
    go_on: &dyn Fn() -> bool,
) -> Result<Evicted> {
    let (target, only) = match selection {
        EvictionScope::Oldest(target) => (target, None),
        EvictionScope::Only(chunks) => (EvictionTarget::default(), Some(chunks)),
    };
    log.end_segment_if_full()?;
    let lacking_bytes = match target.available_bytes {
        0 => 0,
        bytes => log.reserve.lacking_bytes(bytes)?,
    };
    let mut evicted = Evicted::default();
    let sweep = Sweep::begin(log.leases, mark)?;
    evicted.collected.unread_pages = sweep.unread_pages;
    if evicted.collected.unread_pages > 0 {
        return Ok(evicted);
    }
    let mut plan = Plan { sweep, recent, only, log_bytes: target.log_bytes, missing_bytes: 0 };
    for pass in 0..=PASSES_MAX {
        let (chosen, left_bytes) = choose(log, &plan)?;
        if pass > 0 && chosen.is_none() {
            break;
        }
        let last_use = chosen.map_or(0, |chosen| chosen.last_use);
        let used = delete_where(
            log,
            CHUNK,
            |id, location| {
                chosen.is_some_and(|chosen| {
                    location.and_then(|at| plan.age(id, &at)).is_some_and(|age| age <= chosen)
                })
            },
            // A chunk that was used after it was selected is spared.
            &|id| recent.last_use(id) > last_use,
            &mut evicted.collected,
        )?;
        compact_emptied(log, &used, &mut evicted.collected, &mut |_| (), go_on)?;
        evicted.left_bytes = left_bytes;
        // Less may be free than predicted, because segments also contain metadata.
        plan.missing_bytes = lacking_bytes.saturating_sub(evicted.collected.freed_bytes());
        if plan.missing_bytes == 0 || !go_on() {
            break;
        }
    }
    Ok(evicted)
}

/// Returns the age of the youngest chunk to delete, if any, and the predicted length of the log in bytes.
fn choose(log: &Maintenance<'_>, plan: &Plan<'_>) -> Result<(Option<Age>, u64)> {
    let end = log.end();
    let mut segments: BTreeMap<u32, Forecast> = BTreeMap::new();
    for number in log.segments.numbers() {
        let bytes = log.segments.length(number, end)?;
        segments.insert(number, Forecast { bytes, used: 0, is_current: number >= end.segment() });
    }
    let mut may_go = Vec::new();
    log.each_chunk(CHUNK, |(id, _, slot)| {
        let Slot::Chunk(location) = Slot::decode(&slot)? else { return Ok(()) };
        let bytes = location.record_bytes();
        segments.entry(location.position.segment()).or_default().used += bytes;
        may_go.extend(plan.age(&id, &location).map(|age| (age, bytes)));
        Ok(())
    })?;
    may_go.sort_unstable();
    let least_bytes = match plan.missing_bytes {
        0 => 0,
        missing => missing.max(plan.log_bytes / PASSES_MAX),
    };
    let mut left: u64 = segments.values().map(Forecast::left).sum();
    if may_go.iter().map(|(_, bytes)| bytes).sum::<u64>() < plan.missing_bytes {
        return Ok((None, left));
    }
    let mut chosen = None;
    let mut chosen_bytes = 0;
    for (age, bytes) in may_go {
        if left <= plan.log_bytes && chosen_bytes >= least_bytes {
            break;
        }
        let segment = segments.entry(age.position.segment()).or_default();
        left -= segment.left();
        segment.used -= bytes;
        left += segment.left();
        chosen = Some(age);
        chosen_bytes += bytes;
    }
    Ok((chosen, left))
}
