//! Scrub: reads and verifies every record, quarantines damaged chunks, and recovers damaged metadata from the
//! index.

use super::access::{Maintenance, Pace};
use crate::log::format::position::LogPosition;
use crate::log::format::record::RecordKind;
use crate::log::record_reader::RecordReader;
use crate::log::slot::{self, CHUNK, QUARANTINED, RecordLocation, Slot};
use crate::log::stats::ScrubStats;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use std::ops::Range;

/// A scrub in progress.
#[derive(Default)]
struct Progress {
    scrubbed: ScrubStats,
    /// Ranges without a readable header.
    unread: Vec<Range<LogPosition>>,
}

/// Reads and verifies every record of the log. This may take hours, so other maintenance may run between
/// two records: on a full disk, writers wait for it. Records that are compacted meanwhile are verified
/// when they are moved.
///
/// # Errors
/// Returns errors of the index. Read errors of the disk count as damage. `Unavailable` if the work of
/// this thread is cancelled.
pub(crate) fn scrub(log: &mut Maintenance<'_>, pace: Pace<'_>) -> Result<ScrubStats> {
    log.kept.lock().clear();
    let mut progress = Progress::default();
    recheck_all_quarantined(log, &mut progress.scrubbed)?;
    let end = log.end();
    for number in log.segments.numbers().into_iter().filter(|number| *number <= end.segment()) {
        // `larder copy verify` reads what only the copy has.
        if log.segments.reaches(number, number) && !log.segments.lacks_head(number) {
            if log.segments.removable_before().is_some() && !has_intact_head(log, number, end)? {
                tracing::warn!(segment = number, "damaged segment read from the copy");
                log.segments.repair(number)?;
            }
            scrub_segment(log, number, end, &mut progress, pace)?;
        }
    }
    let Progress { mut scrubbed, mut unread } = progress;
    let missing = log.segments.missing();
    unread.extend(
        missing.iter().map(|number| LogPosition::new(*number, 0)..LogPosition::new(*number, u32::MAX)),
    );
    if !unread.is_empty() {
        scrub_unread(log, &unread, &mut scrubbed, pace)?;
    }
    let damaged = scrubbed.damaged_records + missing.len() as u64;
    if damaged > 0
        && let Err(error) = log.reappend_lost(&mut scrubbed)
    {
        tracing::error!(%error, "cannot append damaged log records again");
        scrubbed.lost = scrubbed.lost.max(damaged);
    }
    let is_whole = scrubbed.damaged.is_empty() && scrubbed.unreadable == 0 && scrubbed.lost == 0;
    if is_whole && !missing.is_empty() {
        // Nothing needs them. In a copy, the list may be older than the segments.
        log.segments.give_up_missing()?;
    }
    scrubbed.missing_segments = log.segments.describe_missing();
    Ok(scrubbed)
}

/// Stores quarantined chunks again that are readable now, for instance after a bad cable or memory module
/// was replaced. The others are still damaged.
fn recheck_all_quarantined(log: &Maintenance<'_>, scrubbed: &mut ScrubStats) -> Result<()> {
    log.each_chunk(QUARANTINED, |(id, ..)| {
        if let Some(location) = log.quarantined_at(&id)? {
            log.recheck_quarantined(&id, location)?;
        }
        if log.slot(&slot::chunk_key(&id))?.is_none() {
            scrubbed.damaged.push(id);
        }
        Ok(())
    })
}

/// Returns true if the headers and the META records of segment `number` are intact.
fn has_intact_head(log: &Maintenance<'_>, number: u32, end: LogPosition) -> Result<bool> {
    let mut records = RecordReader::open(log.segments, LogPosition::first_in(number)..end)?;
    Ok(records.is_intact(None, |header| header.kind == RecordKind::Meta))
}

fn scrub_segment(
    log: &mut Maintenance<'_>,
    number: u32,
    end: LogPosition,
    progress: &mut Progress,
    pace: Pace<'_>,
) -> Result<()> {
    let Progress { scrubbed, unread } = progress;
    let begin = LogPosition::first_in(number);
    let mut records = RecordReader::open(log.segments, begin..end)?;
    while !records.at_end() && records.position() < end {
        larder_core::stop::check()?;
        let at = records.position();
        // An unreadable block counts as damaged.
        let Some(header) = records.header().unwrap_or(None) else {
            if records.resync().is_err() {
                records.give_up();
            }
            scrubbed.damaged_records += 1;
            unread.push(at..records.position());
            continue;
        };
        match header.kind {
            RecordKind::Chunk if log.segments.is_evicted(at, header.stored_len) => {
                records.skip(&header);
                continue;
            }
            RecordKind::Chunk if log.is_current(&header)? => {
                check_chunk(log, &header.id, RecordLocation::from_header(&header), scrubbed)?;
            }
            RecordKind::Meta => {
                let whole = records.payload(&header).is_ok_and(|payload| payload.is_some());
                scrubbed.damaged_records += u64::from(!whole);
            }
            RecordKind::Chunk | RecordKind::Commit => {}
        }
        scrubbed.bytes += u64::from(header.record_bytes());
        pace(header.record_bytes().into());
        log.let_others_run();
        if !log.segments.reaches(number, number) {
            // The segment was compacted meanwhile. Returning closes its file, which frees the space.
            return Ok(());
        }
        records.skip(&header);
    }
    Ok(())
}

/// Checks the chunks that the index locates in ranges that are damaged: quarantines those that cannot be
/// read, and stores the others again.
pub(crate) fn scrub_unread(
    log: &Maintenance<'_>,
    unread: &[Range<LogPosition>],
    scrubbed: &mut ScrubStats,
    pace: Pace<'_>,
) -> Result<()> {
    log.each_chunk(CHUNK, |(id, _, slot)| {
        let Slot::Chunk(location) = Slot::decode(&slot)? else { return Ok(()) };
        if unread.iter().any(|range| range.contains(&location.position)) {
            if check_chunk(log, &id, location, scrubbed)? {
                log.store_again(&id, location)?;
            }
            pace(location.stored_len.into());
        }
        Ok(())
    })
}

/// Returns true if the chunk at `location` is intact. Quarantines it if it is damaged.
fn check_chunk(
    log: &Maintenance<'_>,
    id: &ChunkId,
    location: RecordLocation,
    scrubbed: &mut ScrubStats,
) -> Result<bool> {
    match log.read_chunk(id, location) {
        Ok(_) => {
            scrubbed.chunks += 1;
            return Ok(true);
        }
        Err(error) if is_of_the_disk(&error) => {
            if log.quarantine(id, location, &error)? {
                scrubbed.damaged.push(*id);
            }
        }
        Err(error) => {
            tracing::warn!(chunk = %id, %error, "cannot check chunk");
            scrubbed.unreadable += 1;
        }
    }
    Ok(false)
}

/// Returns true if reading failed because of the data on the disk. A lack of file descriptors or memory
/// proves nothing about the chunk.
fn is_of_the_disk(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound) || error.errno() == Some(libc::EIO)
}
