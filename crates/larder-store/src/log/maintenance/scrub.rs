//! Scrub: reads and verifies every record, quarantines damaged chunks, and recovers damaged
//! metadata from the index.

use super::access::{Maintenance, Throttle};
use crate::log::format::position::LogPosition;
use crate::log::format::record::RecordKind;
use crate::log::record_reader::RecordReader;
use crate::log::slot::{self, CHUNK, QUARANTINED, RecordLocation, Slot};
use crate::log::stats::ScrubStats;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use std::ops::Range;

/// A scrub in progress.
#[derive(Default)]
struct ScrubProgress {
    stats: ScrubStats,
    /// Ranges without a readable header.
    damaged_ranges: Vec<Range<LogPosition>>,
}

/// Reads and verifies every record in the log. This can take hours, so between records it yields to
/// other maintenance, such as a garbage collection that writers on a full disk are waiting for.
/// Records that are compacted in the meantime are verified as they are moved.
///
/// # Errors
/// Index errors; `Unavailable` if this thread's work is canceled. Disk read errors are counted as
/// damage instead.
pub(crate) fn scrub(log: &mut Maintenance<'_>, throttle: Throttle<'_>) -> Result<ScrubStats> {
    log.skipped_segments.lock().clear();
    let mut progress = ScrubProgress::default();
    recheck_all_quarantined(log, &mut progress.stats)?;

    let end = log.end();
    for number in log.segments.numbers() {
        if number > end.segment() || !log.segments.contains(number) {
            continue;
        }
        // Skip fully offloaded segments. `larder backup verify` checks the data that exists only in
        // the backup.
        if log.segments.is_meta_missing(number) {
            continue;
        }

        let has_backup = log.segments.removable_before().is_some();
        if has_backup && !is_meta_intact(log, number, end)? {
            tracing::warn!(segment = number, "damaged segment read from the backup");
            log.segments.repair(number)?;
        }
        scrub_segment(log, number, end, &mut progress, throttle)?;
    }

    let ScrubProgress {
        mut stats,
        mut damaged_ranges,
    } = progress;
    let missing = log.segments.missing();
    for number in &missing {
        damaged_ranges.push(LogPosition::new(*number, 0)..LogPosition::new(*number, u32::MAX));
    }
    if !damaged_ranges.is_empty() {
        scrub_damaged_ranges(log, &damaged_ranges, &mut stats, throttle)?;
    }

    let damaged = stats.damaged_records + missing.len() as u64;
    if damaged > 0
        && let Err(error) = log.reappend_lost(&mut stats)
    {
        tracing::error!(%error, "cannot recover damaged log records");
        stats.lost = stats.lost.max(damaged);
    }

    let is_intact = stats.damaged.is_empty() && stats.unreadable == 0 && stats.lost == 0;
    if is_intact && !missing.is_empty() {
        // Nothing needs the missing segments, so forget them. This can happen in a copied data
        // directory, where the segment list may be older than the segments.
        log.segments.forget_missing()?;
    }
    stats.missing_segments = log.segments.describe_missing();
    Ok(stats)
}

/// Restores quarantined chunks that have become readable, for example after a bad cable or memory
/// module was replaced. The rest are reported as damaged.
fn recheck_all_quarantined(log: &Maintenance<'_>, stats: &mut ScrubStats) -> Result<()> {
    log.for_each_chunk(QUARANTINED, |(id, ..)| {
        if let Some(location) = log.quarantined_at(&id)? {
            log.recheck_quarantined(&id, location)?;
        }
        let is_restored = log.slot(&slot::chunk_key(&id))?.is_some();
        if !is_restored {
            stats.damaged.push(id);
        }
        Ok(())
    })
}

/// Returns true if the headers and the META records of segment `number` are intact.
fn is_meta_intact(log: &Maintenance<'_>, number: u32, end: LogPosition) -> Result<bool> {
    let mut records = RecordReader::open(log.segments, LogPosition::first_in(number)..end)?;
    Ok(records.is_intact(None, |header| header.kind == RecordKind::Meta))
}

fn scrub_segment(
    log: &mut Maintenance<'_>,
    number: u32,
    end: LogPosition,
    progress: &mut ScrubProgress,
    throttle: Throttle<'_>,
) -> Result<()> {
    let ScrubProgress {
        stats,
        damaged_ranges,
    } = progress;
    let begin = LogPosition::first_in(number);
    let mut records = RecordReader::open(log.segments, begin..end)?;
    while !records.at_end() && records.position() < end {
        larder_core::stop::check()?;
        let at = records.position();

        // An unreadable block counts as damaged.
        let Ok(Some(header)) = records.header() else {
            if records.resync().is_err() {
                records.skip_to_end();
            }
            stats.damaged_records += 1;
            damaged_ranges.push(at..records.position());
            continue;
        };

        match header.kind {
            RecordKind::Chunk if log.segments.is_offloaded(at, header.stored_len) => {
                records.skip(&header);
                continue;
            }
            RecordKind::Chunk if log.is_current(&header)? => {
                check_chunk(log, &header.id, RecordLocation::from_header(&header), stats)?;
            }
            RecordKind::Meta => {
                let is_intact = matches!(records.payload(&header), Ok(Some(_)));
                if !is_intact {
                    stats.damaged_records += 1;
                }
            }
            RecordKind::Chunk | RecordKind::Commit => {}
        }

        stats.bytes += u64::from(header.record_bytes());
        throttle(header.record_bytes().into());

        log.yield_lock();
        if !log.segments.contains(number) {
            // The segment was compacted meanwhile. Returning closes its file, which frees the
            // space.
            return Ok(());
        }
        records.skip(&header);
    }
    Ok(())
}

/// Checks the chunks that the index places in damaged ranges. Unreadable chunks are quarantined,
/// and the rest are stored again.
fn scrub_damaged_ranges(
    log: &Maintenance<'_>,
    damaged_ranges: &[Range<LogPosition>],
    stats: &mut ScrubStats,
    throttle: Throttle<'_>,
) -> Result<()> {
    log.for_each_chunk(CHUNK, |(id, _, slot)| {
        let Slot::Chunk(location) = Slot::decode(&slot)? else {
            return Ok(());
        };
        if damaged_ranges
            .iter()
            .any(|range| range.contains(&location.position))
        {
            if check_chunk(log, &id, location, stats)? {
                log.rewrite_chunk(&id, location)?;
            }
            throttle(location.stored_len.into());
        }
        Ok(())
    })
}

/// Returns true if the chunk at `location` is intact. Quarantines it if it is damaged.
fn check_chunk(
    log: &Maintenance<'_>,
    id: &ChunkId,
    location: RecordLocation,
    stats: &mut ScrubStats,
) -> Result<bool> {
    match log.read_chunk(id, location) {
        Ok(_) => {
            stats.chunks += 1;
            return Ok(true);
        }
        Err(error) if is_data_error(&error) => {
            if log.quarantine(id, location, &error)? {
                stats.damaged.push(*id);
            }
        }
        Err(error) => {
            tracing::warn!(chunk = %id, %error, "cannot check chunk");
            stats.unreadable += 1;
        }
    }
    Ok(false)
}

/// Returns true if a read failed because of the data on disk. Running out of file descriptors or
/// memory says nothing about the chunk.
fn is_data_error(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound)
        || error.errno() == Some(libc::EIO)
}
