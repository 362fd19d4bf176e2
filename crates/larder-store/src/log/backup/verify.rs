//! Reads every object of a backup, either to verify it or to bring the whole log back to local disk.

use super::deps::BackupRole;
use super::draft::encode_segment_meta;
use super::offloader::Offloader;
use super::uploader::{BackupContext, Uploader, Urgency};
use crate::log::backup_format::manifest::{self, BackedUpSegment, BackupManifest};
use crate::log::backup_format::{in_parallel, primaries};
use crate::log::format::position::LogPosition;
use crate::log::maintenance::access::{Maintenance, Throttle};
use crate::log::maintenance::scrub::scrub_damaged_ranges;
use crate::log::record_reader::RecordReader;
use crate::log::stats::ScrubStats;
use larder_core::{ErrorKind, Result, chunker, existing};
use parking_lot::Mutex;
use std::ops::Range;

/// The number of objects read per batch. The throttle callback runs between batches.
const BATCH_SIZE: usize = 8;

/// The result of [`super::LogBackup::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Number of objects that were read.
    pub objects: u64,
    /// The total size of those objects in bytes.
    pub bytes: u64,
    /// The names of the missing or damaged objects that could not be repaired from local data.
    pub damaged: Vec<String>,
    /// The number of missing or damaged objects that were uploaded again.
    pub repaired: u64,
}

pub(super) fn verify(
    context: &BackupContext,
    uploader: &Mutex<Uploader>,
    offloader: &Offloader,
    throttle: Throttle<'_>,
) -> Result<VerifyReport> {
    let remote = &context.remote;
    if !matches!(context.role(), BackupRole::Replaced { .. }) {
        uploader.lock().upload_next(Urgency::Now)?;
    }
    let is_primary = context.role() == BackupRole::Primary;
    let local = remote.local();
    let mut report = VerifyReport::default();
    let objects: Vec<(String, u64)> = local.manifest.objects().collect();
    for batch in objects.chunks(BATCH_SIZE) {
        let intact = in_parallel(batch, |(name, len)| match remote.objects.get(name) {
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(false),
            found => Ok(found?.len() as u64 == *len),
        })?;
        for ((name, len), is_intact) in batch.iter().zip(intact) {
            report.objects += 1;
            report.bytes += len;
            report.damaged.extend((!is_intact).then(|| name.clone()));
            throttle(*len);
        }
    }
    if !is_primary {
        return Ok(report);
    }
    let mut repaired = uploader.lock().schedule_reupload(&report.damaged);
    for (number, segment) in &local.manifest.segments {
        if segment.objects(*number).any(|(name, _)| report.damaged.contains(&name)) {
            let _pause = offloader.pause();
            repaired
                .extend(existing(repair(context, *number, segment, &report.damaged))?.unwrap_or_default());
        }
    }
    quarantine_lost(context, &local.manifest, |name| {
        report.damaged.contains(name) && !repaired.contains(name)
    })?;
    // A restore must also be able to find the newest manifest. If the chain of entries that leads to it is
    // broken, storing a new full manifest repairs the chain.
    let newest = primaries::newest_manifest(&remote.objects, local.manifest.entries.epoch, None);
    let is_found = match newest {
        Err(error) if error.kind() == ErrorKind::Corrupt => false,
        found => found?.is_some_and(|found| found.end.position >= context.progress.lock().end),
    };
    if !is_found {
        uploader.lock().request_full_manifest();
    }
    uploader.lock().upload_next(Urgency::WhenDue)?;
    report.damaged.retain(|name| !repaired.contains(name));
    report.repaired = repaired.len() as u64 + u64::from(!is_found);
    Ok(report)
}

/// Quarantines the chunks that existed only in lost segment parts. Otherwise they would still count as
/// stored, and neither an upload nor a device could bring them back.
fn quarantine_lost(
    context: &BackupContext,
    current: &BackupManifest,
    is_lost: impl Fn(&String) -> bool,
) -> Result<()> {
    let mut ranges = Vec::new();
    for (number, segment) in &current.segments {
        for (_, range) in segment.named_parts(*number).filter(|(name, _)| is_lost(name)) {
            // A chunk may begin in the preceding part.
            let start = range.start.saturating_sub(2 * chunker::MAX_BYTES as u32);
            ranges.push(LogPosition::new(*number, start)..LogPosition::new(*number, range.end));
        }
    }
    if ranges.is_empty() {
        return Ok(());
    }
    scrub_damaged_ranges(
        &Maintenance::begin(&context.engine),
        &ranges,
        &mut ScrubStats::default(),
        &mut |_| (),
    )
}

/// Uploads a segment's `damaged` objects again, if their data is intact on disk. Returns the names of the
/// repaired objects.
fn repair(
    context: &BackupContext,
    number: u32,
    segment: &BackedUpSegment,
    damaged: &[String],
) -> Result<Vec<String>> {
    let BackupContext { engine, remote, .. } = context;
    let segments = &engine.segments;
    let mut repaired = Vec::new();
    for (name, range) in segment.named_parts(number).filter(|(name, _)| damaged.contains(name)) {
        if is_intact(context, number, &range)? {
            remote
                .objects
                .put(&name, &segments.read_exact(LogPosition::new(number, range.start), range.len())?)?;
            repaired.push(name);
        }
    }
    let meta = segment.meta.map(|(epoch, _)| manifest::meta_name(epoch, number));
    if let Some(name) = meta.filter(|name| damaged.contains(name))
        && let Some(meta) = encode_segment_meta(segments, number).ok().flatten()
    {
        remote.objects.put(&name, &meta)?;
        repaired.push(name);
    }
    Ok(repaired)
}

/// Fetches every segment part that is not intact on disk, and makes it durable.
pub(super) fn fetch_all(context: &BackupContext, throttle: Throttle<'_>) -> Result<()> {
    let BackupContext { engine, remote, .. } = context;
    let local = remote.local();
    for (number, segment) in local.manifest.segments.iter().filter(|_| local.has_holes) {
        let Some(file) = existing(engine.segments.file(*number))? else { continue };
        remote.fetch_meta(*number, &file)?;
        let parts: Vec<_> = segment.named_parts(*number).collect();
        in_parallel(&parts, |(name, range)| {
            if is_intact(context, *number, range)? {
                return Ok(());
            }
            engine.reserve.check(range.len() as u64)?;
            remote.write_back(&file, LogPosition::new(*number, range.start), &remote.objects.get(name)?)
        })?;
        file.sync()?;
        throttle(segment.len().into());
    }
    Ok(())
}

/// Returns true if all records of segment `number` that overlap `range` are intact on disk.
fn is_intact(context: &BackupContext, number: u32, range: &Range<u32>) -> Result<bool> {
    let span = LogPosition::first_in(number)..context.engine.appender.end();
    match RecordReader::open(&context.engine.segments, span) {
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(false),
        opened => Ok(opened?.is_intact(Some(range.end), |header| header.end().offset() > range.start)),
    }
}
