//! Reads all objects of a copy: to verify them, or to have the whole log on the disk again.

use super::evictor::Evictor;
use super::parts::CopyRole;
use super::sender::{Sender, SenderParts, Urgency};
use super::upload::encoded_head;
use crate::log::copied::state::{self, CopiedSegment, CopyState};
use crate::log::copied::{in_parallel, owners};
use crate::log::format::position::LogPosition;
use crate::log::maintenance::access::{Maintenance, Pace};
use crate::log::maintenance::scrub::scrub_unread;
use crate::log::record_reader::RecordReader;
use crate::log::stats::ScrubStats;
use larder_core::{ErrorKind, Result, chunker, existing};
use parking_lot::Mutex;
use std::ops::Range;

/// The number of objects that are read between two calls of the pace.
const TOGETHER: usize = 8;

/// The result of [`super::LogCopy::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Number of objects that were read.
    pub objects: u64,
    /// Their length in bytes.
    pub bytes: u64,
    /// The names of those that are missing or damaged, and that the disk cannot replace.
    pub damaged: Vec<String>,
    /// Number of missing or damaged objects that were sent again.
    pub repaired: u64,
}

pub(super) fn verify(
    parts: &SenderParts,
    sender: &Mutex<Sender>,
    evictor: &Evictor,
    pace: Pace<'_>,
) -> Result<Verified> {
    let copied = &parts.copied;
    if !matches!(parts.role(), CopyRole::Replaced { .. }) {
        sender.lock().send(Urgency::Now)?;
    }
    let is_owner = parts.role() == CopyRole::Owner;
    let local = copied.local();
    let mut verified = Verified::default();
    let objects: Vec<(String, u64)> = local.state.objects().collect();
    for part in objects.chunks(TOGETHER) {
        let intact = in_parallel(part, |(name, len)| match copied.objects.get(name) {
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(false),
            found => Ok(found?.len() as u64 == *len),
        })?;
        for ((name, len), is_intact) in part.iter().zip(intact) {
            verified.objects += 1;
            verified.bytes += len;
            verified.damaged.extend((!is_intact).then(|| name.clone()));
            pace(*len);
        }
    }
    if !is_owner {
        return Ok(verified);
    }
    let mut repaired = sender.lock().send_again(&verified.damaged);
    for (number, segment) in &local.state.segments {
        if segment.objects(*number).any(|(name, _)| verified.damaged.contains(&name)) {
            let _pause = evictor.pause();
            repaired
                .extend(existing(repair(parts, *number, segment, &verified.damaged))?.unwrap_or_default());
        }
    }
    quarantine_lost(parts, &local.state, |name| verified.damaged.contains(name) && !repaired.contains(name))?;
    // A restore has to find its way to the newest state, too. A new state makes a new way.
    let newest = owners::newest_state(&copied.objects, local.state.entries.generation, None);
    let is_found = match newest {
        Err(error) if error.kind() == ErrorKind::Corrupt => false,
        found => found?.is_some_and(|found| found.end.position >= parts.progress.lock().end),
    };
    if !is_found {
        sender.lock().request_state();
    }
    sender.lock().send(Urgency::WhenDue)?;
    verified.damaged.retain(|name| !repaired.contains(name));
    verified.repaired = repaired.len() as u64 + u64::from(!is_found);
    Ok(verified)
}

/// Quarantines the chunks that only lost pieces had. Otherwise they would count as stored, and neither an
/// upload nor a device could bring them back.
fn quarantine_lost(parts: &SenderParts, state: &CopyState, is_lost: impl Fn(&String) -> bool) -> Result<()> {
    let mut ranges = Vec::new();
    for (number, segment) in &state.segments {
        for (_, piece) in segment.named_pieces(*number).filter(|(name, _)| is_lost(name)) {
            // A chunk may begin in the piece before.
            let start = piece.start.saturating_sub(2 * chunker::MAX_BYTES as u32);
            ranges.push(LogPosition::new(*number, start)..LogPosition::new(*number, piece.end));
        }
    }
    if ranges.is_empty() {
        return Ok(());
    }
    scrub_unread(&Maintenance::begin(&parts.engine), &ranges, &mut ScrubStats::default(), &mut |_| ())
}

/// Sends the objects of a segment that are in `damaged` again, if the disk has them. Returns their names.
fn repair(
    parts: &SenderParts,
    number: u32,
    segment: &CopiedSegment,
    damaged: &[String],
) -> Result<Vec<String>> {
    let SenderParts { engine, copied, .. } = parts;
    let segments = &engine.segments;
    let mut repaired = Vec::new();
    for (name, range) in segment.named_pieces(number).filter(|(name, _)| damaged.contains(name)) {
        if is_intact(parts, number, &range)? {
            copied
                .objects
                .put(&name, &segments.exact(LogPosition::new(number, range.start), range.len())?)?;
            repaired.push(name);
        }
    }
    let head = segment.head.map(|(generation, _)| state::head_name(generation, number));
    if let Some(name) = head.filter(|name| damaged.contains(name))
        && let Some(head) = encoded_head(segments, number).ok().flatten()
    {
        copied.objects.put(&name, &head)?;
        repaired.push(name);
    }
    Ok(repaired)
}

/// Fetches every piece that the disk does not have intact, and makes it durable.
pub(super) fn fetch_all(parts: &SenderParts, pace: Pace<'_>) -> Result<()> {
    let SenderParts { engine, copied, .. } = parts;
    let local = copied.local();
    for (number, segment) in local.state.segments.iter().filter(|_| local.has_holes) {
        let Some(file) = existing(engine.segments.file(*number))? else { continue };
        copied.fetch_head(*number, &file)?;
        let pieces: Vec<_> = segment.named_pieces(*number).collect();
        in_parallel(&pieces, |(name, range)| {
            if is_intact(parts, *number, range)? {
                return Ok(());
            }
            engine.reserve.check(range.len() as u64)?;
            copied.write_back(&file, LogPosition::new(*number, range.start), &copied.objects.get(name)?)
        })?;
        file.sync()?;
        pace(segment.len().into());
    }
    Ok(())
}

/// Returns true if the disk has all records of segment `number` that touch `range`.
fn is_intact(parts: &SenderParts, number: u32, range: &Range<u32>) -> Result<bool> {
    let span = LogPosition::first_in(number)..parts.engine.appender.end();
    match RecordReader::open(&parts.engine.segments, span) {
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(false),
        opened => Ok(opened?.is_intact(Some(range.end), |header| header.end().offset() > range.start)),
    }
}
