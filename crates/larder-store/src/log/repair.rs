//! Repairs damaged ranges of the log from the backup. Startup, a rebuild and a scrub all do this
//! before they conclude that a record is lost.
//!
//! Only bytes that fail their checksum are replaced. The backup may itself lack a range that the
//! disk could not read during the upload, and that must not overwrite intact records.

use super::backup_format::{Deltas, RemoteLog};
use super::disk::BLOCK_BYTES;
use super::format::position::LogPosition;
use super::format::record::{HEADER_BYTES, Header, RecordKind, UNKNOWN_PREDECESSOR};
use super::record_reader::{CheckedRecord, RecordReader};
use super::segments::Segments;
use larder_core::{ErrorKind, Result, stop};
use std::ops::Range;

/// The maximum number of bytes that one request fetches.
const MAX_FETCH_BYTES: u32 = 4 << 20;
/// The smallest unit that a disk can lose.
const SECTOR_BYTES: usize = 512;

/// Repairs segment `number` of a log that ends at `log_end`, and returns the number of bytes that
/// have changed. The payloads of chunks in finished segments are left to reads, because those
/// payloads may be offloaded.
///
/// Failures are only logged, because every caller has to handle damage that remains.
pub(crate) fn repair_segment(segments: &Segments, number: u32, log_end: LogPosition) -> u64 {
    let Some(backup) = segments.backup() else {
        return 0;
    };
    let mut repair = Repair {
        segments,
        backup,
        number,
        changed_bytes: 0,
    };
    if let Err(error) = repair.run(log_end) {
        tracing::warn!(segment = number, %error, "cannot repair the segment from the backup");
    }

    let bytes = repair.changed_bytes;
    if bytes > 0 {
        tracing::warn!(segment = number, bytes, "segment repaired from the backup");
        segments.record_disk_error();
    }
    bytes
}

/// Restores the segment in which the backup ends, if its file is gone.
pub(crate) fn recreate_last_segment(segments: &Segments) -> Result<()> {
    let Some(backup) = segments.backup() else {
        return Ok(());
    };
    let local = backup.local();
    let number = local.manifest.end.position.segment();
    if segments.contains(number) || !local.manifest.segments.contains_key(&number) {
        return Ok(());
    }
    // Create nothing unless the backup can supply the content, because an empty segment would hide
    // that the segment is missing.
    if !matches!(
        backup.read(LogPosition::new(number, 0), HEADER_BYTES as u32),
        Ok(Some(_))
    ) {
        return Ok(());
    }

    segments.create(number, 0)?.truncate(0)?;
    repair_segment(segments, number, LogPosition::MAX);
    segments.sync_dir()
}

struct Repair<'a> {
    segments: &'a Segments,
    backup: &'a RemoteLog,
    number: u32,
    changed_bytes: u64,
}

impl Repair<'_> {
    fn run(&mut self, log_end: LogPosition) -> Result<()> {
        let local = self.backup.local();
        let Some(segment) = local.manifest.segments.get(&self.number) else {
            return Ok(());
        };
        let part_ends: Vec<u32> = segment.parts.iter().map(|part| part.end).collect();
        let mut end = self.position(segment.len());
        if !segment.is_finished
            && let Some(deltas) = self.deltas()?
            && deltas.start.segment() == self.number
        {
            end = end.max(deltas.end());
        }
        let end = end.min(log_end);

        for range in self.damaged_ranges(end, segment.is_finished)? {
            // Fetch each part separately, so that a lost part does not keep the rest from being
            // repaired. The deltas begin after the last part.
            let mut start = range.start;
            while start < range.end {
                let part_end = part_ends.iter().copied().find(|end| *end > start);
                let fetch_end = (start - start % BLOCK_BYTES)
                    .saturating_add(MAX_FETCH_BYTES)
                    .min(part_end.unwrap_or(u32::MAX))
                    .min(range.end);
                self.replace(start..fetch_end)?;
                start = fetch_end;
            }
        }
        self.segments.file(self.number)?.sync()
    }

    fn position(&self, offset: u32) -> LogPosition {
        LogPosition::new(self.number, offset)
    }

    /// Returns the deltas that continue the local log. Until the uploader has compared the log with
    /// the backup, the data directory may be an old copy that has since taken another course.
    fn deltas(&self) -> Result<Option<Deltas>> {
        if let Some(deltas) = self.backup.deltas() {
            return Ok(Some(deltas));
        }
        let Some(deltas) = self.backup.download_deltas()? else {
            return Ok(None);
        };

        if self.has_diverged_from(&deltas)? {
            return Ok(None);
        }
        self.backup.set_deltas(deltas.clone());
        Ok(Some(deltas))
    }

    /// Returns true if something other than `deltas` was written to their part of the local log.
    fn has_diverged_from(&self, deltas: &Deltas) -> Result<bool> {
        // A segment that was finished before the end of the deltas has not been cut off.
        if let Ok(Some(len)) = self.segments.predecessor_bytes(deltas.start.segment() + 1)
            && len != UNKNOWN_PREDECESSOR
            && len < deltas.end().offset()
        {
            return Ok(true);
        }

        // Read beyond the deltas, or a local record that extends past their end would look damaged.
        let mut records = RecordReader::open(self.segments, deltas.start..LogPosition::MAX)?;
        while !records.at_end() && records.position() < deltas.end() {
            if let CheckedRecord::Intact(header) = records.check_next(|_| true) {
                let own = self.segments.read_exact(header.position, HEADER_BYTES)?;
                if deltas.get(header.position, HEADER_BYTES as u32) != Some(&own) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the offsets of everything before `end` that is damaged or cut off.
    fn damaged_ranges(&self, end: LogPosition, is_finished: bool) -> Result<Vec<Range<u32>>> {
        let mut ranges: Vec<Range<u32>> = Vec::new();
        let mut add = |range: Range<u32>| match ranges.last_mut() {
            // Join neighbors, because a disk replaces a bad block only if it is written in full.
            Some(last) if last.end == range.start => last.end = range.end,
            _ => ranges.push(range),
        };

        let mut records = RecordReader::open(self.segments, self.position(0)..end)?;
        if !matches!(self.segments.predecessor_bytes(self.number), Ok(Some(_))) {
            add(0..HEADER_BYTES as u32);
        }
        let needs_payload = |header: &Header| header.kind == RecordKind::Meta || !is_finished;
        let mut intact_end = HEADER_BYTES as u32;
        while !records.at_end() {
            stop::check()?;
            if let Some(damage) = records.check_next(needs_payload).damage() {
                add(damage.start.offset()..damage.end.offset());
            }
            intact_end = records.position().offset();
        }
        if intact_end < end.offset() {
            add(intact_end..end.offset());
        }

        // A bad block may begin in a payload that was not checked.
        let file = self.segments.file(self.number)?;
        for range in &mut ranges {
            let block_start = range.start - range.start % BLOCK_BYTES;
            if file.read_at(block_start.into(), 1).is_err() {
                range.start = block_start;
            }
        }
        Ok(ranges)
    }

    /// Replaces the bytes in `range` with those from the backup, unless the backup has lost them.
    fn replace(&mut self, range: Range<u32>) -> Result<()> {
        let start = self.position(range.start);
        match self.backup.read(start, range.len() as u32) {
            Ok(Some(bytes)) => return self.write(start, &bytes),
            Ok(None) => return Ok(()),
            Err(error) if error.kind() != ErrorKind::Corrupt => return Err(error),
            Err(_) => {}
        }

        // The segment metadata has a second copy of everything except large payloads.
        for (offset, bytes) in self.backup.read_meta(self.number)?.unwrap_or_default() {
            let overlap = range.start.max(offset)..range.end.min(offset + bytes.len() as u32);
            if !overlap.is_empty() {
                let skipped = (overlap.start - offset) as usize;
                let start = self.position(overlap.start);
                self.write(start, &bytes[skipped..skipped + overlap.len()])?;
            }
        }
        Ok(())
    }

    fn write(&mut self, start: LogPosition, bytes: &[u8]) -> Result<()> {
        // The range may have been damaged already when it was uploaded.
        let own = self.segments.read_exact(start, bytes.len());
        let has_nothing_better = match own {
            Ok(own) => own == bytes,
            // Zeros stand for a block that was unreadable then, and may yet be rescued.
            Err(error) if error.errno() == Some(libc::EIO) => {
                bytes.as_chunks().0.contains(&[0; SECTOR_BYTES])
            }
            Err(_) => false,
        };
        if has_nothing_better {
            return Ok(());
        }

        let file = self.segments.file(self.number)?;
        self.backup.write_back(&file, start, bytes)?;
        self.changed_bytes += bytes.len() as u64;
        Ok(())
    }
}
