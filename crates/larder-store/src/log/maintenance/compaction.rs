//! Compaction: appends the live records of sparse segments to the log again, and deletes the segments.
//!
//! A chunk record is live if the index points to it. An edit is live if its key still has the value that it
//! set. A deletion (tombstone) is live as long as an older segment may contain a value for the key.

use super::access::{MOVE_BATCH_BYTES, Maintenance, OwnedEdit, Pace};
use crate::log::format::edits;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Header, RecordKind};
use crate::log::record_reader::RecordReader;
use crate::log::slot::RecordLocation;
use crate::log::stats::GcStats;
use larder_core::{ErrorKind, Result, chunker};
use std::collections::BTreeMap;

/// A segment is compacted if less than this share of it is live.
pub(crate) const COMPACT_BELOW_PERCENT: u64 = 60;
/// The same for a log with a copy: each moved byte is sent again, and may have to be fetched first.
const COMPACT_COPIED_PERCENT: u64 = 30;
/// The same on a full disk, until a chunk fits again: then space matters more than the writes that free it.
const COMPACT_IF_FULL_PERCENT: u64 = 90;
/// The number of bytes that an edit takes in a record besides its key and value.
const EDIT_BYTES: usize = 6;

/// Compacts sparse segments until `go_on` returns false. `used` has the bytes of the live chunks in each
/// segment. On a full disk, goes on with less sparse ones until a chunk of the maximum size fits.
///
/// # Errors
/// Returns errors of the disk. The work done so far remains.
pub(crate) fn compact_emptied(
    log: &Maintenance<'_>,
    used: &BTreeMap<u32, u64>,
    collected: &mut GcStats,
    pace: Pace<'_>,
    go_on: &dyn Fn() -> bool,
) -> Result<()> {
    // Later segments contain the records that are moved from now on.
    let (end, usual_percent) = candidates(log);
    // Counted and not measured again, because some file systems free the space of a deleted file later.
    let enough_bytes = collected.freed_bytes() + log.reserve.lacking_bytes(chunker::MAX_BYTES as u64)?;
    for below_percent in [usual_percent, COMPACT_IF_FULL_PERCENT] {
        for number in sparse_segments(log, end, used, below_percent)? {
            let is_usual = below_percent == usual_percent;
            if !go_on() || (!is_usual && collected.freed_bytes() >= enough_bytes) {
                return Ok(());
            }
            let free_bytes = log.reserve.bytes_for_moves()?;
            if used.get(&number).is_some_and(|bytes| *bytes > free_bytes) {
                // It does not fit, so reading the segment would be useless.
                continue;
            }
            match compact(log, number, below_percent, collected, pace) {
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
/// or 0 if none stayed for lack of space. `used` is the same as for [`compact_emptied`].
pub(crate) fn lacking_for_compaction(log: &Maintenance<'_>, used: &BTreeMap<u32, u64>) -> Result<u64> {
    let free_bytes = log.reserve.bytes_for_moves()?;
    let (end, usual_percent) = candidates(log);
    for number in sparse_segments(log, end, used, usual_percent)? {
        if used.get(&number).is_some_and(|bytes| *bytes > free_bytes) {
            // The length of the whole segment is enough, regardless of the metadata in it.
            return Ok(log.segments.file(number)?.len()?.saturating_sub(free_bytes));
        }
    }
    Ok(0)
}

/// Returns the first segment that must stay, and the live share below which an earlier one is compacted.
fn candidates(log: &Maintenance<'_>) -> (u32, u64) {
    match log.segments.removable_before() {
        Some(before) => (before, COMPACT_COPIED_PERCENT),
        None => (log.end().segment(), COMPACT_BELOW_PERCENT),
    }
}

/// Returns the segments before `end` of which live chunks take less than `below_percent`. The emptiest
/// come first: they free the most space for the least writing, which matters on a full disk.
fn sparse_segments(
    log: &Maintenance<'_>,
    end: u32,
    used: &BTreeMap<u32, u64>,
    below_percent: u64,
) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    for number in log.segments.numbers().into_iter().filter(|number| *number < end) {
        let size = log.segments.file(number)?.len()?;
        let share = used.get(&number).copied().unwrap_or(0) * 100 / size.max(1);
        if share < below_percent {
            found.push((share, number));
        }
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, number)| number).collect())
}

/// Moves the live records out of segment `number` and deletes it, if less than `below_percent` of it is
/// live and the disk has space for the move.
fn compact(
    log: &Maintenance<'_>,
    number: u32,
    below_percent: u64,
    collected: &mut GcStats,
    pace: Pace<'_>,
) -> Result<()> {
    if log.kept.lock().contains(&number) {
        return Ok(());
    }
    let size = log.segments.file(number)?.len()?;
    // A missing segment may be older, and may come back.
    let oldest = log.segments.numbers().first() == Some(&number) && log.segments.missing().is_empty();
    let moved = match live_bytes(log, number, oldest, pace)? {
        Some(used) => {
            if used * 100 / size.max(1) >= below_percent {
                return Ok(());
            }
            log.checkpoint_after(number)?;
            // A move that does not fit would only take the last space of the disk.
            if used > room_for_move(log, number, size)? {
                return Ok(());
            }
            move_live(log, number, oldest, pace)?.or_else(|| {
                // Otherwise each collection would move the live records again.
                log.kept.lock().insert(number);
                None
            })
        }
        None => None,
    };
    let Some(moved) = moved else {
        tracing::warn!(segment = number, "damaged segment not compacted");
        return Ok(());
    };
    log.remove_segment(number)?;
    collected.segments += 1;
    collected.segment_bytes += size;
    collected.moved_bytes += moved;
    Ok(())
}

/// Returns the bytes that a move out of segment `number` may take. One that is evicted gives back little, so
/// it must leave the reserve alone.
fn room_for_move(log: &Maintenance<'_>, number: u32, size: u64) -> Result<u64> {
    let is_evicted =
        log.segments.removable_before().is_some() && log.segments.occupied_bytes(number) < size / 2;
    if is_evicted { log.reserve.available_bytes() } else { log.reserve.bytes_for_moves() }
}

/// Returns the approximate number of live bytes in segment `number`, or `None` if it is damaged or cannot
/// be read. `oldest` is true for the first segment of the log.
fn live_bytes(log: &Maintenance<'_>, number: u32, oldest: bool, pace: Pace<'_>) -> Result<Option<u64>> {
    let mut used = 0;
    let whole = each_record(log, number, pace, |header, payload| {
        used += match header.kind {
            RecordKind::Chunk if log.is_current(header)? => u64::from(header.record_bytes()),
            RecordKind::Chunk | RecordKind::Commit => 0,
            // Live edits shrink like the rest of their record, also when they are moved.
            RecordKind::Meta => {
                let (_, plain_bytes) = live_edits(log, header, payload, oldest)?;
                plain_bytes as u64 * u64::from(header.stored_len) / u64::from(header.raw_len.max(1))
            }
        };
        Ok(true)
    })?;
    Ok(whole.then_some(used))
}

/// Appends the live records of segment `number` to the log again. Returns their size in bytes, or `None`
/// if the segment is damaged or cannot be read and must not be deleted.
fn move_live(log: &Maintenance<'_>, number: u32, oldest: bool, pace: Pace<'_>) -> Result<Option<u64>> {
    let mut moved = 0;
    let mut waiting = Vec::new();
    let mut waiting_bytes = 0;
    let whole = each_record(log, number, pace, |header, payload| {
        match header.kind {
            RecordKind::Chunk if log.is_current(header)? => {
                match log.segments.checked_payload(header.position, header.stored_len) {
                    Ok(payload) => moved += log.move_chunk(header, &payload)?,
                    // The copy may answer later.
                    Err(error) if error.kind() == ErrorKind::Unavailable && error.errno().is_none() => {
                        return Err(error);
                    }
                    Err(_) => return Ok(false),
                }
            }
            RecordKind::Chunk if log.quarantined_at(&header.id)?.is_some() => {
                return log.recheck_quarantined(&header.id, RecordLocation::from_header(header));
            }
            RecordKind::Chunk | RecordKind::Commit => {}
            RecordKind::Meta => {
                let (edits, bytes) = live_edits(log, header, payload, oldest)?;
                waiting.extend(edits.into_iter().map(|edit| (RecordLocation::from_header(header), edit)));
                waiting_bytes += bytes;
            }
        }
        if waiting_bytes >= MOVE_BATCH_BYTES {
            moved += log.move_edits(std::mem::take(&mut waiting))?;
            waiting_bytes = 0;
        }
        Ok(true)
    })?;
    moved += log.move_edits(waiting)?;
    Ok(whole.then_some(moved))
}

/// Calls `visit` for each record until it returns false, with the plain payload of META records. Returns
/// true if the segment is intact and was read to its end. A segment that cannot be read now may still be
/// intact.
fn each_record(
    log: &Maintenance<'_>,
    number: u32,
    pace: Pace<'_>,
    mut visit: impl FnMut(&Header, &[u8]) -> Result<bool>,
) -> Result<bool> {
    let begin = LogPosition::first_in(number);
    let mut records = RecordReader::open(log.segments, begin..LogPosition::MAX)?;
    while !records.at_end() {
        let Ok(Some(header)) = records.header() else { return Ok(false) };
        let mut plain = Vec::new();
        if header.kind == RecordKind::Meta {
            let Ok(Some(payload)) = records.payload(&header) else { return Ok(false) };
            plain = log.codec.decode_meta(header.flags, header.raw_len, payload)?;
        }
        if !visit(&header, &plain)? {
            return Ok(false);
        }
        pace(header.record_bytes().into());
        records.skip(&header);
    }
    Ok(true)
}

fn live_edits(
    log: &Maintenance<'_>,
    header: &Header,
    plain: &[u8],
    oldest: bool,
) -> Result<(Vec<OwnedEdit>, usize)> {
    let mut used = Vec::new();
    let mut bytes = 0;
    for edit in edits::decode(plain)?.edits {
        let current = log.slot(edit.0)?;
        if (edit.1.is_some() || !oldest)
            && log.is_live(edit, current.as_deref(), RecordLocation::from_header(header))?
        {
            bytes += edit.0.len() + edit.1.map_or(0, <[u8]>::len) + EDIT_BYTES;
            used.push((edit.0.to_vec(), edit.1.map(<[u8]>::to_vec)));
        }
    }
    Ok((used, bytes))
}
