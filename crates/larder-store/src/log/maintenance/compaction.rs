//! Compaction: appends the live records of sparse segments to the log again, and deletes the
//! segments.
//!
//! A chunk record is live if the index points to it. An edit is live if its key still has the value
//! that it set. A deletion (tombstone) is live as long as an older segment may contain a value for
//! the key.

use super::access::{MOVE_BATCH_BYTES, Maintenance, OwnedEdit, Throttle};
use crate::log::format::edits;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Header, RecordKind};
use crate::log::record_reader::{CheckedRecord, RecordReader};
use crate::log::slot::RecordLocation;
use crate::log::stats::GcStats;
use larder_core::{Error, ErrorKind, Result, chunker};
use parking_lot::MutexGuard;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A segment is compacted if less than this share of it is live.
pub(crate) const COMPACT_BELOW_PERCENT: u64 = 60;
/// The threshold for a log with a backup. It is lower because every moved byte is uploaded again,
/// and may have to be downloaded first.
const COMPACT_BACKED_UP_PERCENT: u64 = 30;
/// The threshold on a full disk, which applies until there is room for a chunk again. Free space
/// then matters more than write amplification.
const COMPACT_IF_FULL_PERCENT: u64 = 90;
/// [`compact_thoroughly`] leaves a current segment of less than this many bytes as it is.
const MIN_ROLLED_BYTES: u64 = 256 << 10;
/// [`compact_thoroughly`] rewrites the oldest segment even if it is all live, unless it is this many
/// times as large as the other sparse segments together.
const MAX_OLDEST_FACTOR: u64 = 4;
/// The backup skips unsent segments only if their live chunks fit in this many segments. It cannot
/// store its progress before it has uploaded all of these chunks.
const MAX_EVACUATED_SEGMENTS: u64 = 2;
/// A segment is worth skipping if its unsent part is at least a full segment divided by this.
const MIN_SKIPPED_DIVISOR: u64 = 256;
/// How long compaction waits for an attempt of a failing backup to end.
const FAILING_UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of bytes that an edit takes in a record besides its key and value.
const EDIT_OVERHEAD_BYTES: usize = 6;

/// Compacts sparse segments until `should_continue` returns false. `live_chunk_bytes` maps each
/// segment to the size of its live chunks. On a full disk, continues with less sparse segments
/// until a maximum-size chunk fits.
///
/// Returns the sparse segments that remain for lack of space, the emptiest first.
///
/// # Errors
/// Disk errors. The work done so far is kept.
pub(crate) fn compact_sparse(
    log: &Maintenance<'_>,
    live_chunk_bytes: &BTreeMap<u32, u64>,
    stats: &mut GcStats,
    throttle: Throttle<'_>,
    should_continue: &dyn Fn() -> bool,
) -> Result<Vec<u32>> {
    // Determine the bounds once, up front, because the segments from `end` on will receive the
    // moved records.
    let (end, normal_percent) = compaction_bounds(log);
    let last_sent_segment = lock_for_discarding(log)?;
    let unsent = match &last_sent_segment {
        Some(last) => last.saturating_add(1)..log.end().segment(),
        None => 0..0,
    };
    let is_removable = |number| number < end || unsent.contains(&number);
    // Count freed bytes instead of measuring free space again, because some file systems release a
    // deleted file's space asynchronously.
    let target_bytes = stats.freed_bytes() + log.reserve.shortfall(chunker::MAX_BYTES as u64)?;

    let mut blocked = Vec::new();
    for below_percent in [normal_percent, COMPACT_IF_FULL_PERCENT] {
        for number in sparse_segments(log, is_removable, live_chunk_bytes, below_percent)? {
            let is_full_disk_pass = below_percent != normal_percent;
            let has_freed_enough = is_full_disk_pass && stats.freed_bytes() >= target_bytes;
            if !should_continue() || has_freed_enough {
                return Ok(blocked);
            }

            // Reading the segment would be useless if its live chunks alone do not fit on the disk.
            let chunk_bytes = live_chunk_bytes.get(&number).copied().unwrap_or(0);
            let compacted = if chunk_bytes > log.reserve.bytes_for_moves()? {
                Err(no_space_for_move())
            } else {
                compact(log, number, below_percent, stats, throttle)
            };

            match compacted {
                Ok(()) => blocked.retain(|other| *other != number),
                // Skip this segment. Another one may need less space, or no checkpoint.
                Err(error) if error.kind().is_full() => {
                    tracing::debug!(%error, segment = number, "segment not compacted");
                    if !is_full_disk_pass {
                        blocked.push(number);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(blocked)
}

/// Compacts as if the disk were full, and includes the current segment. `live_chunk_bytes` is as
/// for [`compact_sparse`].
///
/// # Errors
/// `NoSpace` if a segment had to be skipped; other disk errors. The work done so far is kept.
pub(crate) fn compact_thoroughly(
    log: &Maintenance<'_>,
    live_chunk_bytes: &BTreeMap<u32, u64>,
    stats: &mut GcStats,
    should_continue: &dyn Fn() -> bool,
) -> Result<()> {
    let mut outcome = Ok(());
    let end = log.end();
    let size = u64::from(end.offset());
    let live_size = live_chunk_bytes.get(&end.segment()).copied().unwrap_or(0);
    if size >= MIN_ROLLED_BYTES && live_size * 100 / size < COMPACT_IF_FULL_PERCENT {
        match log.roll() {
            Err(error) if error.kind().is_full() => outcome = Err(error),
            rolled => rolled?,
        }
    }

    let (end, _) = compaction_bounds(log);
    let is_removable = |number| number < end;
    let mut sparse = Vec::new();
    for number in sparse_segments(log, is_removable, live_chunk_bytes, COMPACT_IF_FULL_PERCENT)? {
        sparse.push((number, log.segments.file(number)?.len()?));
    }

    let mut remaining_bytes: u64 = sparse.iter().map(|(_, size)| size).sum();
    for (number, size) in sparse {
        if !should_continue() {
            break;
        }

        // The tombstones of a segment stay live until all older segments are gone.
        remaining_bytes -= size;
        let is_oldest = log.segments.numbers().first() == Some(&number);
        let below_percent = if is_oldest && size < remaining_bytes * MAX_OLDEST_FACTOR {
            u64::MAX
        } else {
            COMPACT_IF_FULL_PERCENT
        };
        match compact(log, number, below_percent, stats, &mut |_| ()) {
            Err(error) if error.kind().is_full() => outcome = Err(error),
            compacted => compacted?,
        }
    }

    // Rolling releases the blocks that were preallocated for further moves.
    if outcome.is_ok() && stats.moved_bytes >= MIN_ROLLED_BYTES {
        log.roll()?;
    }
    outcome
}

/// Lets a backup that is out of room skip garbage: appends the live records of sparse, unsent
/// segments to the log again. A later collection deletes those segments, once the backup has moved
/// past them. `live_chunk_bytes` is as for [`compact_sparse`].
///
/// # Errors
/// Disk errors. The work done so far is kept.
pub(crate) fn evacuate_unsent(
    log: &Maintenance<'_>,
    live_chunk_bytes: &BTreeMap<u32, u64>,
    stats: &mut GcStats,
    throttle: Throttle<'_>,
) -> Result<()> {
    let Some(backup) = log.segments.backup() else {
        return Ok(());
    };
    if !backup.lacks_room.load(Ordering::Relaxed) {
        return Ok(());
    }

    let start = backup.local().manifest.end.position;
    let segment_bytes = u64::from(log.segment_bytes());
    let unsent_segments = live_chunk_bytes.range(start.segment()..);
    let total_live_bytes: u64 = unsent_segments.map(|(_, bytes)| bytes).sum();
    if total_live_bytes > MAX_EVACUATED_SEGMENTS * segment_bytes {
        return Ok(());
    }

    for (number, unsent) in log.segments.ranges(start..log.end())? {
        // The live records are uploaded in place of the unsent part, even those that were sent.
        let unsent_bytes = unsent.len() as u64;
        let max_live_bytes = unsent_bytes * COMPACT_BELOW_PERCENT / 100;
        let is_candidate = unsent_bytes >= segment_bytes / MIN_SKIPPED_DIVISOR
            && live_chunk_bytes.get(&number).copied().unwrap_or(0) < max_live_bytes
            && !backup.evacuated.lock().contains(&number);
        if !is_candidate {
            continue;
        }

        if number == log.end().segment() {
            log.roll()?;
        }

        // The segment stays for now, so its move keeps all tombstones and must not use the reserve.
        let is_oldest = false;
        let limit_bytes = max_live_bytes.min(log.reserve.available_bytes()?);
        if live_bytes(log, number, is_oldest, throttle)?.is_none_or(|bytes| bytes >= limit_bytes) {
            continue;
        }
        if let Some(moved) = move_live(log, number, is_oldest, throttle)? {
            stats.moved_bytes += moved;
            backup.evacuated.lock().insert(number);
        }
    }
    Ok(())
}

/// Returns how many more bytes must be free to compact segment `number`.
pub(crate) fn compaction_shortfall(log: &Maintenance<'_>, number: u32) -> Result<u64> {
    // Space for the whole segment is always enough, however much live metadata it contains.
    let size = log.segments.file(number)?.len()?;
    let for_move = size.saturating_sub(log.reserve.bytes_for_moves()?);

    // The move may have to wait for a checkpoint, which also refills the reserve.
    let for_checkpoint = log.reserve.shortfall(0)?;
    Ok(for_move.max(for_checkpoint))
}

/// Returns the first segment that must be kept, and the live percentage below which earlier
/// segments are compacted.
fn compaction_bounds(log: &Maintenance<'_>) -> (u32, u64) {
    match log.segments.removable_before() {
        Some(before) => (before, COMPACT_BACKED_UP_PERCENT),
        None => (log.end().segment(), COMPACT_BELOW_PERCENT),
    }
}

/// Locks [`RemoteLog::last_sent_segment`] if the segments after it may be compacted: the backup is
/// failing, and the drive would soon reject writes if it kept its garbage for the backup.
///
/// [`RemoteLog::last_sent_segment`]: crate::log::backup_format::RemoteLog::last_sent_segment
fn lock_for_discarding<'a>(log: &Maintenance<'a>) -> Result<Option<MutexGuard<'a, u32>>> {
    let Some(backup) = log.segments.backup() else {
        return Ok(None);
    };
    let percent = backup.discard_below_percent.load(Ordering::Relaxed);
    if log.reserve.available_bytes()? >= backup.disk.size_bytes()? / 100 * percent {
        return Ok(None);
    }

    // An upload that takes longer than this is making progress.
    let last_sent_segment = backup
        .last_sent_segment
        .try_lock_for(FAILING_UPLOAD_TIMEOUT);
    // The backup may have recovered, or may have been suspended, during that wait.
    let is_failing = backup.discard_below_percent.load(Ordering::Relaxed) > 0;
    Ok(last_sent_segment.filter(|_| is_failing))
}

/// Returns the removable segments in which live chunks make up less than `below_percent` of the
/// size. The emptiest come first: they free the most space for the least writing, which matters on
/// a full disk.
fn sparse_segments(
    log: &Maintenance<'_>,
    is_removable: impl Fn(u32) -> bool,
    live_chunk_bytes: &BTreeMap<u32, u64>,
    below_percent: u64,
) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    for number in log
        .segments
        .numbers()
        .into_iter()
        .filter(|number| is_removable(*number))
    {
        let size = log.segments.file(number)?.len()?;
        let live_percent = live_chunk_bytes.get(&number).copied().unwrap_or(0) * 100 / size.max(1);
        if live_percent < below_percent {
            found.push((live_percent, number));
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, number)| number).collect())
}

/// Moves the live records out of segment `number` and deletes it, if less than `below_percent` of
/// it is live.
///
/// # Errors
/// `NoSpace` if the move or the checkpoint before it does not fit; other disk errors.
fn compact(
    log: &Maintenance<'_>,
    number: u32,
    below_percent: u64,
    stats: &mut GcStats,
    throttle: Throttle<'_>,
) -> Result<()> {
    if log.skipped_segments.lock().contains(&number) {
        return Ok(());
    }

    let size = log.segments.file(number)?.len()?;
    // Tombstones can be dropped only from the oldest segment. If any segment is missing, this one
    // may not be the oldest, because the missing one may be older and may reappear.
    let is_oldest =
        log.segments.numbers().first() == Some(&number) && log.segments.missing().is_empty();
    let Some(live_size) = live_bytes(log, number, is_oldest, throttle)? else {
        tracing::warn!(segment = number, "damaged segment not compacted");
        return Ok(());
    };
    if live_size * 100 / size.max(1) >= below_percent {
        return Ok(());
    }

    log.checkpoint_after(number)?;
    // Skip a move that does not fit, because it would use up the remaining disk space without
    // freeing any.
    if live_size > space_for_move(log, number, size)? {
        return Err(no_space_for_move());
    }

    let Some(moved) = move_live(log, number, is_oldest, throttle)? else {
        // The segment is damaged and cannot be deleted. Skip it from now on, or each collection
        // would try to move its records again.
        log.skipped_segments.lock().insert(number);
        tracing::warn!(segment = number, "damaged segment not compacted");
        return Ok(());
    };

    record_if_unsent(log, number)?;
    log.remove_segment(number)?;
    stats.segments += 1;
    stats.segment_bytes += size;
    stats.moved_bytes += moved;
    Ok(())
}

/// Records that the backup has to skip segment `number`, unless the backup has that segment.
fn record_if_unsent(log: &Maintenance<'_>, number: u32) -> Result<()> {
    let first_unsent = log.segments.removable_before();
    let is_unsent = first_unsent.is_some_and(|first| number >= first);
    match log.segments.backup() {
        Some(backup) if is_unsent => log.reserve.with_reserve(|| {
            backup.update(|local| {
                local.catch_up.discarded.insert(number);
            })
        }),
        _ => Ok(()),
    }
}

fn no_space_for_move() -> Error {
    Error::new(ErrorKind::NoSpace, "no space for the live records")
}

/// Returns the space available for moving records out of segment `number`. Deleting an offloaded
/// segment frees little disk space, so its move must not use the reserve.
fn space_for_move(log: &Maintenance<'_>, number: u32, size: u64) -> Result<u64> {
    let has_backup = log.segments.removable_before().is_some();
    let is_offloaded = has_backup && log.segments.occupied_bytes(number) < size / 2;
    if is_offloaded {
        log.reserve.available_bytes()
    } else {
        log.reserve.bytes_for_moves()
    }
}

/// Returns the approximate number of live bytes in segment `number`, or `None` if it is damaged or
/// cannot be read. `is_oldest` is true for the first segment of the log.
fn live_bytes(
    log: &Maintenance<'_>,
    number: u32,
    is_oldest: bool,
    throttle: Throttle<'_>,
) -> Result<Option<u64>> {
    let mut total = 0;
    let is_intact = for_each_record(log, number, throttle, |header, payload| {
        total += match header.kind {
            RecordKind::Chunk if log.is_current(header)? => u64::from(header.record_bytes()),
            RecordKind::Chunk | RecordKind::Commit => 0,
            // Assume that the live edits compress as well as the rest of their record, including
            // after the move.
            RecordKind::Meta => {
                let (_, plain_bytes) = live_edits(log, header, payload, is_oldest)?;
                plain_bytes as u64 * u64::from(header.stored_len) / u64::from(header.raw_len.max(1))
            }
        };
        Ok(true)
    })?;
    Ok(is_intact.then_some(total))
}

/// Appends the live records of segment `number` to the log again. Returns their size in bytes, or
/// `None` if the segment is damaged or cannot be read and must not be deleted.
fn move_live(
    log: &Maintenance<'_>,
    number: u32,
    is_oldest: bool,
    throttle: Throttle<'_>,
) -> Result<Option<u64>> {
    let mut moved = 0;
    let mut pending = Vec::new();
    let mut pending_bytes = 0;
    let is_intact = for_each_record(log, number, throttle, |header, payload| {
        let location = RecordLocation::from_header(header);
        match header.kind {
            RecordKind::Chunk if log.is_current(header)? => {
                let read = log
                    .segments
                    .checked_payload(header.position, header.stored_len);
                let stored = match read {
                    Ok(stored) => stored,
                    // Without an errno, `Unavailable` comes from the backup and not from the disk.
                    // An unreachable backup does not mean that the segment is damaged.
                    Err(error)
                        if error.kind() == ErrorKind::Unavailable && error.errno().is_none() =>
                    {
                        return Err(error);
                    }
                    Err(_) => return Ok(false),
                };
                let chunk_bytes = log.move_chunk(header, &stored)?;
                moved += chunk_bytes;
            }
            RecordKind::Chunk if log.quarantined_at(&header.id)?.is_some() => {
                // This returns false, which keeps the segment, if the record may still be needed.
                return log.recheck_quarantined(&header.id, location);
            }
            RecordKind::Chunk | RecordKind::Commit => {}
            RecordKind::Meta => {
                let (edits, bytes) = live_edits(log, header, payload, is_oldest)?;
                pending.extend(edits.into_iter().map(|edit| (location, edit)));
                pending_bytes += bytes;
            }
        }

        if pending_bytes >= MOVE_BATCH_BYTES {
            let batch_bytes = log.move_edits(std::mem::take(&mut pending))?;
            moved += batch_bytes;
            pending_bytes = 0;
        }
        Ok(true)
    })?;

    let last_batch_bytes = log.move_edits(pending)?;
    Ok(is_intact.then_some(moved + last_batch_bytes))
}

/// Calls `visit` for each record until it returns false, with the plain payload of META records.
/// Returns true if the segment was read to its end, and has no damaged range that is still needed. A
/// segment that cannot be read now may still be intact.
fn for_each_record(
    log: &Maintenance<'_>,
    number: u32,
    throttle: Throttle<'_>,
    mut visit: impl FnMut(&Header, &[u8]) -> Result<bool>,
) -> Result<bool> {
    let begin = LogPosition::first_in(number);
    let mut records = match RecordReader::open(log.segments, begin..LogPosition::MAX) {
        // The backup has lost the offloaded metadata.
        Err(error) if error.kind() == ErrorKind::Corrupt => return Ok(false),
        opened => opened?,
    };

    while !records.at_end() {
        let record = records.check_next(|header| header.kind == RecordKind::Meta);
        let header = match (&record, record.damage()) {
            (CheckedRecord::Intact(header), _) => *header,
            (_, Some(hole)) if log.is_disposable(&hole)? => continue,
            _ => return Ok(false),
        };
        let mut plain = Vec::new();
        if header.kind == RecordKind::Meta {
            let Ok(Some(payload)) = records.payload(&header) else {
                return Ok(false);
            };
            plain = log
                .codec
                .decode_meta(header.flags, header.raw_len, payload)?;
        }

        if !visit(&header, &plain)? {
            return Ok(false);
        }
        throttle(header.record_bytes().into());
    }

    // The index may point to records that a truncation has removed without a trace.
    let reached = records.position();
    match log.segments.expected_len(number) {
        Some(len) if len > reached.offset() => {
            log.is_disposable(&(reached..LogPosition::first_in(number + 1)))
        }
        _ => Ok(true),
    }
}

/// Returns the live edits of a META record, and their uncompressed size in bytes.
fn live_edits(
    log: &Maintenance<'_>,
    header: &Header,
    plain: &[u8],
    is_oldest: bool,
) -> Result<(Vec<OwnedEdit>, usize)> {
    let mut live = Vec::new();
    let mut bytes = 0;
    let location = RecordLocation::from_header(header);
    for (key, value) in edits::decode(plain)?.edits {
        let current = log.slot(key)?;
        let is_obsolete_tombstone = value.is_none() && is_oldest;
        if !is_obsolete_tombstone && log.is_live((key, value), current.as_deref(), location)? {
            bytes += key.len() + value.map_or(0, <[u8]>::len) + EDIT_OVERHEAD_BYTES;
            live.push((key.to_vec(), value.map(<[u8]>::to_vec)));
        }
    }
    Ok((live, bytes))
}
