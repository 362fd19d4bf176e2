//! Finds the objects that a backup has lost, uploads them again from the disk, and quarantines the
//! chunks that neither has. Also brings the whole log back to local disk.

use super::deps::BackupRole;
use super::draft::encode_segment_meta;
use super::offloader::Offloader;
use super::uploader::{BackupContext, Uploader};
use crate::log::backup_format::manifest::{self, BackedUpSegment};
use crate::log::backup_format::{
    CheckDepth, Loss, ensure_segment_header, finish_salvage, in_parallel, primaries,
};
use crate::log::format::position::LogPosition;
use crate::log::format::record::{Header, RecordKind};
use crate::log::maintenance::access::{Maintenance, Throttle};
use crate::log::maintenance::scrub::is_data_error;
use crate::log::record_reader::RecordReader;
use crate::log::slot::{CHUNK, RecordLocation, Slot};
use crate::log::stats::ScrubStats;
use larder_core::{ChunkId, ErrorKind, Result, existing};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The result of [`super::LogBackup::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Number of objects that were checked.
    pub objects: u64,
    /// The total size of those objects in bytes.
    pub bytes: u64,
    /// The names of the missing or damaged objects that could not be repaired from local data.
    pub damaged: Vec<String>,
    /// The number of missing or damaged objects that were uploaded again.
    pub repaired: u64,
    /// The number of objects of earlier restore points that a copy lacks, and that the backup has
    /// pruned.
    pub expired: u64,
}

/// A check of all objects. It advances one segment at a time, so that uploads can continue in
/// between.
pub(super) struct Check {
    depth: CheckDepth,
    /// The objects that were already known to be lost. They are read in full.
    suspects: BTreeSet<String>,
    /// The segments that have yet to be checked.
    remaining: Vec<u32>,
    lost_parts: Vec<LostPart>,
    report: VerifyReport,
}

/// A segment part that neither the backup nor the disk has in full.
struct LostPart {
    name: String,
    span: Range<LogPosition>,
    loss: Loss,
}

impl LostPart {
    fn new(number: u32, (name, range): (String, Range<u32>), loss: Loss) -> Self {
        Self {
            name,
            span: LogPosition::new(number, range.start)..LogPosition::new(number, range.end),
            loss,
        }
    }
}

impl Check {
    /// Starts a check by repairing the epoch markers and the current entries.
    pub(super) fn begin(
        context: &BackupContext,
        uploader: &Mutex<Uploader>,
        depth: CheckDepth,
    ) -> Result<Self> {
        let mut report = VerifyReport::default();
        if context.role() == BackupRole::Primary {
            report.repaired = uploader.lock().repair_entries()?;
        }

        let remaining = context
            .remote
            .local()
            .manifest
            .segments
            .keys()
            .copied()
            .collect();

        let mut progress = context.progress.lock();
        progress.is_check_wanted = false;
        let suspects = progress.status.lost_objects.clone();
        Ok(Self {
            depth,
            suspects,
            remaining,
            lost_parts: Vec::new(),
            report,
        })
    }

    /// Checks and repairs the next segment. Returns its size in bytes, or `None` if no segments are
    /// left.
    pub(super) fn step(
        &mut self,
        context: &BackupContext,
        offloader: &Offloader,
    ) -> Result<Option<u64>> {
        let Some(number) = self.remaining.last().copied() else {
            return Ok(None);
        };
        let segment = context
            .remote
            .local()
            .manifest
            .segments
            .get(&number)
            .cloned()
            .unwrap_or_default();

        let lost = self.find_lost(context, segment.objects(number).collect())?;
        if !lost.is_empty() {
            let _pause = offloader.pause();
            // Compaction may have deleted the segment.
            let repaired = existing(repair(context, number, &segment, &lost))?.unwrap_or_default();
            for part in segment.named_parts(number) {
                let (name, _) = &part;
                if let Some(loss) = lost.get(name)
                    && !repaired.contains(name)
                {
                    self.lost_parts.push(LostPart::new(number, part, *loss));
                }
            }
            context.update_losses(|known| known.retain(|name| !repaired.contains(name)));
            self.report.repaired += repaired.len() as u64;
            self.report
                .damaged
                .extend(lost.into_keys().filter(|name| !repaired.contains(name)));
        }

        self.remaining.pop();
        Ok(Some(segment.len().into()))
    }

    /// Checks and repairs the files, quarantines the chunks of lost parts, and updates the status.
    pub(super) fn finish(
        &mut self,
        context: &BackupContext,
        uploader: &Mutex<Uploader>,
    ) -> Result<VerifyReport> {
        let remote = &context.remote;
        let is_primary = context.role() == BackupRole::Primary;
        quarantine(context, &self.lost_parts)?;
        if is_primary {
            self.recover_metadata(context)?;
        }

        let files = remote
            .local()
            .manifest
            .all_files()
            .map(|file| (file.object.clone(), file.bytes))
            .collect();
        let lost_files = self.find_lost(context, files)?;
        let mut report = self.report.clone();
        report.damaged.extend(lost_files.into_keys());

        if is_primary && !report.damaged.is_empty() {
            uploader.lock().replace_objects(&report.damaged)?;
            let needed: BTreeSet<String> = remote
                .local()
                .manifest
                .objects()
                .map(|(name, _)| name)
                .collect();
            let damaged_count = report.damaged.len();
            report.damaged.retain(|name| needed.contains(name));
            report.repaired += (damaged_count - report.damaged.len()) as u64;
        }

        report.damaged.sort();
        context.update_losses(|lost| {
            lost.retain(|name| !self.suspects.contains(name));
            lost.extend(report.damaged.iter().cloned());
        });

        if is_primary && report.damaged.is_empty() {
            context.record_check()?;
        }
        Ok(report)
    }

    /// Appends the metadata that only the lost parts had to the log again, from the index. Then
    /// replaces the parts that nothing needs any longer.
    fn recover_metadata(&mut self, context: &BackupContext) -> Result<()> {
        let engine = &context.engine;
        let mut is_metadata_lost = false;
        for part in &self.lost_parts {
            is_metadata_lost |= existing(has_unknown_hole(context, &part.span))? == Some(true);
        }
        if !is_metadata_lost {
            return Ok(());
        }

        let recovered = Maintenance::begin(engine).reappend_lost(&mut ScrubStats::default());
        if let Err(error) = recovered {
            tracing::warn!(%error, "cannot recover the metadata of lost objects");
            return Ok(());
        }

        for LostPart { name, span, .. } in &self.lost_parts {
            let number = span.start.segment();
            let range = span.start.offset()..span.end.offset();
            if existing(upload_if_intact(context, number, name, &range))? == Some(true) {
                self.report.damaged.retain(|damaged| damaged != name);
                self.report.repaired += 1;
            }
        }
        Ok(())
    }

    /// Returns the lost ones among `objects`, which are given by name and length.
    fn find_lost(
        &mut self,
        context: &BackupContext,
        objects: Vec<(String, u64)>,
    ) -> Result<BTreeMap<String, Loss>> {
        let losses = in_parallel(&objects, |(name, len)| {
            let depth = if self.suspects.contains(name) {
                CheckDepth::Full
            } else {
                self.depth
            };
            context.remote.objects.check(name, *len, depth)
        })?;

        let mut lost = BTreeMap::new();
        for ((name, len), loss) in objects.into_iter().zip(losses) {
            self.report.objects += 1;
            self.report.bytes += len;
            if let Some(loss) = loss {
                self.suspects.insert(name.clone());
                lost.insert(name, loss);
            }
        }
        if !lost.is_empty() {
            context.update_losses(|known| known.extend(lost.keys().cloned()));
        }
        Ok(lost)
    }
}

/// If chunk `id` is unreadable because the backup has lost an object, quarantines all chunks that
/// were lost with that object.
pub(super) fn quarantine_lost_with(context: &BackupContext, id: &ChunkId) -> Result<()> {
    let BackupContext { engine, remote, .. } = context;
    let Some(location) = engine.location(id)? else {
        return Ok(());
    };
    let start = location.position;
    let len = location.record_bytes() as u32;

    // Rule out other causes with a small request, before reading whole objects.
    match remote.read(start, len) {
        Err(error) if error.kind() == ErrorKind::Corrupt => {}
        Err(error) => return Err(error),
        Ok(_) => return Ok(()),
    }

    let number = start.segment();
    let segment = remote
        .local()
        .manifest
        .segments
        .get(&number)
        .cloned()
        .unwrap_or_default();

    let mut lost = Vec::new();
    for (name, range) in segment.named_parts(number) {
        let overlaps_chunk = range.start < start.offset() + len && start.offset() < range.end;
        if !overlaps_chunk {
            continue;
        }
        let part_len = range.len() as u64;
        if let Some(loss) = remote.objects.check(&name, part_len, CheckDepth::Full)? {
            context.report_loss(std::slice::from_ref(&name));
            lost.push(LostPart::new(number, (name, range), loss));
        }
    }
    quarantine(context, &lost)
}

/// Quarantines the chunks that existed only in the `lost` parts. Otherwise they would still count
/// as stored, and neither an upload nor a device could bring them back.
fn quarantine(context: &BackupContext, lost: &[LostPart]) -> Result<()> {
    let BackupContext { engine, remote, .. } = context;
    if lost.is_empty() {
        return Ok(());
    }

    let numbers: BTreeSet<u32> = lost.iter().map(|part| part.span.start.segment()).collect();
    for number in numbers {
        if let Some(file) = existing(engine.segments.file(number))? {
            existing(remote.salvage_meta(number, &file))?;
        }
    }

    let by_start: BTreeMap<LogPosition, &LostPart> =
        lost.iter().map(|part| (part.span.start, part)).collect();
    let log = Maintenance::for_quarantine(engine);
    log.for_each_chunk(CHUNK, |(id, _, slot)| {
        let Slot::Chunk(location) = Slot::decode(&slot)? else {
            return Ok(());
        };
        let end = LogPosition(location.position.0 + location.record_bytes());
        let part = match by_start.range(..end).next_back() {
            Some((_, part)) if part.span.end > location.position => part,
            _ => return Ok(()),
        };

        // An offloaded chunk that lies entirely in a missing object is certainly gone. Skip the
        // read, because an emptied bucket would otherwise cost one request per chunk.
        let is_gone = part.loss == Loss::Missing
            && part.span.start <= location.position
            && end <= part.span.end
            && engine
                .segments
                .is_offloaded(location.position, location.stored_len);
        let read = if is_gone {
            Err(primaries::lost_error(std::slice::from_ref(&part.name)))
        } else {
            log.read_chunk(&id, location)
        };
        match read {
            Err(error) if error.kind() == ErrorKind::Corrupt => {
                log.quarantine(&id, location, &error).map(drop)
            }
            // Compaction may have moved the chunk.
            read => existing(read).map(drop),
        }
    })
}

/// Uploads a segment's `lost` objects again, if the disk has everything in them that the drive
/// still needs. Returns the names of the repaired objects.
fn repair(
    context: &BackupContext,
    number: u32,
    segment: &BackedUpSegment,
    lost: &BTreeMap<String, Loss>,
) -> Result<Vec<String>> {
    let BackupContext { engine, remote, .. } = context;
    let segments = &engine.segments;
    let file = segments.file(number)?;
    let mut repaired = Vec::new();
    if context.role() != BackupRole::Primary {
        return Ok(repaired);
    }
    let has_meta = remote.salvage_meta(number, &file)?;
    if !has_meta {
        if !remote.has_space(segment.len().into()) {
            return Ok(repaired);
        }
        // Keep whatever is left. The rest becomes a damaged range, like any other on the disk.
        for part in segment.named_parts(number) {
            remote.salvage_part(number, &file, &part)?;
        }
        finish_salvage(segments.format(), number, &file)?;
    }

    for part in segment.named_parts(number) {
        let (name, range) = &part;
        let Some(loss) = lost.get(name) else {
            continue;
        };

        // Before overwriting a damaged object, copy its readable bytes to the disk. They may be the
        // only copy of offloaded chunks, including chunks that only older restore points need.
        if *loss == Loss::Damaged && segment.is_finished && remote.local().has_holes {
            if !remote.has_space(range.len() as u64) {
                continue;
            }
            remote.salvage_part(number, &file, &part)?;
        }

        if upload_if_intact(context, number, name, range)? {
            repaired.push(name.clone());
        }
    }

    let meta_name = segment
        .meta
        .map(|(epoch, _)| manifest::meta_name(epoch, number));
    if let Some(name) = meta_name
        && lost.contains_key(&name)
        && let Ok(Some(meta)) = encode_segment_meta(segments, number)
    {
        remote.objects.put(&name, &meta)?;
        repaired.push(name);
    }
    Ok(repaired)
}

/// Uploads `range` of segment `number` as the object `name`, if the disk has everything in it that
/// the drive still needs. Returns true if it did.
fn upload_if_intact(
    context: &BackupContext,
    number: u32,
    name: &str,
    range: &Range<u32>,
) -> Result<bool> {
    if !is_intact(context, number, range)? {
        return Ok(false);
    }
    let segments = &context.engine.segments;
    ensure_segment_header(segments.format(), number, &*segments.file(number)?)?;

    let start = LogPosition::new(number, range.start);
    let bytes = match segments.read_exact(start, range.len()) {
        Ok(bytes) => bytes,
        // The unreadable or missing bytes are among those that nothing needs.
        Err(error) if is_data_error(&error) => {
            let file = segments.file(number)?;
            let mut bytes = file.read_around_bad_blocks(range.start.into(), range.len())?;
            bytes.resize(range.len(), 0);
            bytes
        }
        Err(error) => return Err(error),
    };
    context.remote.objects.put(name, &bytes)?;
    Ok(true)
}

/// Fetches every segment part that is not intact on disk, and makes it durable. Returns the lost
/// parts that the drive still needs, whose chunks are quarantined.
pub(super) fn fetch_all(context: &BackupContext, throttle: Throttle<'_>) -> Result<Vec<String>> {
    fetch_while(context, throttle, |_| Ok(true))
}

/// Like [`fetch_all`], but stops at the first segment for which `is_wanted` returns false. The
/// newest segments come first, because they are the most likely to be read.
pub(super) fn fetch_while(
    context: &BackupContext,
    throttle: Throttle<'_>,
    is_wanted: impl Fn(u32) -> Result<bool>,
) -> Result<Vec<String>> {
    let BackupContext { engine, remote, .. } = context;
    let local = remote.local();
    if !local.has_holes {
        return Ok(Vec::new());
    }

    let mut lost = Vec::new();
    for (number, segment) in local.manifest.segments.iter().rev() {
        if !is_wanted(*number)? {
            break;
        }
        let Some(file) = existing(engine.segments.file(*number))? else {
            continue;
        };
        let has_meta = remote.salvage_meta(*number, &file)?;

        let parts: Vec<_> = segment.named_parts(*number).collect();
        let losses = in_parallel(&parts, |part| {
            let (_, range) = part;
            if has_meta && is_intact(context, *number, range)? {
                return Ok(None);
            }
            engine.reserve.check(range.len() as u64)?;
            remote.salvage_part(*number, &file, part)
        })?;
        finish_salvage(engine.segments.format(), *number, &file)?;

        for (part, loss) in parts.into_iter().zip(losses) {
            let (_, range) = &part;
            if let Some(loss) = loss
                && !is_intact(context, *number, range)?
            {
                lost.push(LostPart::new(*number, part, loss));
            }
        }
        throttle(segment.len().into());
    }

    quarantine(context, &lost)?;
    let mut names: Vec<String> = lost.into_iter().map(|part| part.name).collect();
    names.sort();
    Ok(names)
}

/// Returns true if the records of segment `number` that overlap `range` are intact on disk, apart
/// from those that nothing needs: chunks that have been deleted or stored again, and metadata that
/// has been recovered.
fn is_intact(context: &BackupContext, number: u32, range: &Range<u32>) -> Result<bool> {
    let engine = &context.engine;
    let is_needed = |header: &Header| {
        if header.kind != RecordKind::Chunk || engine.check_complete().is_err() {
            return true;
        }
        match existing(engine.require_location(&header.id)) {
            Ok(location) => location == Some(RecordLocation::from_header(header)),
            // When in doubt, the chunk counts as needed.
            Err(_) => true,
        }
    };

    let span = LogPosition::new(number, range.start)..LogPosition::new(number, range.end);
    for hole in damaged_ranges(context, &span, is_needed)? {
        if !engine.is_disposable(&hole)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns true if `span` has damaged metadata that has not been recovered yet.
fn has_unknown_hole(context: &BackupContext, span: &Range<LogPosition>) -> Result<bool> {
    if context
        .engine
        .segments
        .is_meta_missing(span.start.segment())
    {
        return Ok(false);
    }
    for hole in damaged_ranges(context, span, |header| header.kind == RecordKind::Meta)? {
        if !context.engine.is_known_hole(&hole)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the damaged ranges on the disk that overlap `span`, which lies within one segment. A
/// payload is checked only if `needs_payload` returns true.
fn damaged_ranges(
    context: &BackupContext,
    span: &Range<LogPosition>,
    needs_payload: impl Fn(&Header) -> bool,
) -> Result<Vec<Range<LogPosition>>> {
    let engine = &context.engine;
    let number = span.start.segment();
    let mut records = RecordReader::open(
        &engine.segments,
        LogPosition::first_in(number)..engine.appender.end(),
    )?;

    let mut ranges = Vec::new();
    while records.position() < span.end {
        if records.at_end() {
            ranges.push(records.position()..LogPosition::first_in(number + 1));
            break;
        }
        let record =
            records.check_next(|header| header.end() > span.start && needs_payload(header));
        ranges.extend(record.damage().filter(|range| range.end > span.start));
    }
    Ok(ranges)
}
