//! Scrub: reads and verifies every record, repairs damage from the backup, quarantines the chunks
//! that remain damaged, and recovers damaged metadata from the index.
//!
//! The scrub walks the log, and then checks that the index points only to records that the walk has
//! reached. The log alone cannot show that a segment was cut off or deleted.

use super::access::{Maintenance, Throttle};
use crate::log::backup_format::ensure_segment_header;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{HEADER_BYTES, Header, RecordKind};
use crate::log::record_reader::{CheckedRecord, RecordReader};
use crate::log::repair::repair_segment;
use crate::log::slot::{self, QUARANTINED, RecordLocation, Slot};
use crate::log::stats::ScrubStats;
use larder_core::{ChunkId, Error, ErrorKind, Result, existing, stop};
use std::collections::BTreeMap;
use std::ops::Range;

/// Where a scrub starts, so that an interrupted scrub can be resumed.
#[derive(Clone, Copy)]
pub struct ScrubStart<'a> {
    /// The first segment to read, or 0 for all. Earlier segments count as checked.
    pub segment: u32,
    /// Called with a new value for `segment`, whenever all segments before it are free of damage.
    pub on_progress: &'a dyn Fn(u32),
}

impl ScrubStart<'static> {
    /// Starts at the beginning of the log, and does not report progress.
    pub const BEGINNING: Self = Self {
        segment: 0,
        on_progress: &|_| (),
    };
}

/// A scrub in progress.
struct Scrub {
    stats: ScrubStats,
    /// The end of the log when the scrub began.
    end: LogPosition,
    /// The length on disk of each segment that has been walked or skipped.
    lengths: BTreeMap<u32, u32>,
    /// The ranges that lack a readable header, or hold damaged metadata.
    damaged_ranges: Vec<Range<LogPosition>>,
}

/// What a scrub has found in place of a record.
#[derive(Clone, Copy)]
enum Verdict {
    Intact,
    Repaired,
    Offloaded,
    Damaged,
    /// The record could not be read, for a reason that says nothing about the data.
    Unknown,
}

/// Reads and verifies every record in the log. This can take hours, so between records it yields to
/// other maintenance, such as a garbage collection that writers on a full disk are waiting for.
/// Records that are compacted in the meantime are verified as they are moved.
///
/// # Errors
/// Index errors; `Unavailable` if this thread's work is canceled. Disk read errors are counted as
/// damage instead.
pub(crate) fn scrub(
    log: &mut Maintenance<'_>,
    start: ScrubStart<'_>,
    throttle: Throttle<'_>,
) -> Result<ScrubStats> {
    log.check_in_place()?;
    log.skipped_segments.lock().clear();

    // The backup may have been out of reach when the index was built.
    let accept_loss = false;
    if log.index_gaps().is_some()
        && let Err(error) = log.rebuild(accept_loss)
    {
        tracing::warn!(%error, "the index still has gaps");
    }

    let mut scrub = Scrub {
        stats: ScrubStats::default(),
        end: log.end(),
        lengths: BTreeMap::new(),
        damaged_ranges: Vec::new(),
    };
    scrub.recheck_all_quarantined(log)?;

    for number in log.segments.numbers() {
        if number > scrub.end.segment() || !log.segments.contains(number) {
            continue;
        }
        if number < start.segment {
            scrub.skip_segment(log, number)?;
            continue;
        }

        scrub.check_segment(log, number, throttle)?;
        if scrub.damaged_ranges.is_empty() && scrub.stats.unreadable == 0 {
            // The current segment may have grown by the time that the scrub resumes.
            (start.on_progress)(scrub.end.segment().min(number + 1));
        }
    }

    let has_unreached_entries = scrub.check_unreached_entries(log, throttle)?;
    scrub.finish(log, has_unreached_entries)
}

impl Scrub {
    /// Restores quarantined chunks that have become readable, for example after a bad cable or
    /// memory module was replaced. The rest are reported as damaged.
    fn recheck_all_quarantined(&mut self, log: &Maintenance<'_>) -> Result<()> {
        log.for_each_chunk(QUARANTINED, |(id, ..)| {
            if let Some(location) = log.quarantined_at(&id)? {
                log.recheck_quarantined(&id, location)?;
            }
            let is_restored = log.slot(&slot::chunk_key(&id))?.is_some();
            if !is_restored {
                self.stats.damaged.push(id);
            }
            Ok(())
        })
    }

    fn count(&mut self, verdict: Verdict, bytes: u64) {
        let stats = &mut self.stats;
        match verdict {
            Verdict::Intact => stats.checked_bytes += bytes,
            Verdict::Repaired => stats.repaired_bytes += bytes,
            Verdict::Offloaded => stats.offloaded_bytes += bytes,
            Verdict::Damaged => stats.damaged_bytes += bytes,
            Verdict::Unknown => stats.unreadable += 1,
        }
    }

    /// Accounts for a segment that was checked before the scrub was interrupted.
    fn skip_segment(&mut self, log: &Maintenance<'_>, number: u32) -> Result<()> {
        let len = log.segments.length(number, self.end)?;
        let mut offloaded_bytes = 0;
        if let Some(backup) = log.segments.backup()
            && backup.may_be_offloaded(number)
        {
            offloaded_bytes = len.saturating_sub(log.segments.occupied_bytes(number));
        }

        self.stats.log_bytes += len;
        self.count(Verdict::Offloaded, offloaded_bytes);
        self.count(Verdict::Intact, len - offloaded_bytes);
        self.lengths.insert(number, len as u32);
        Ok(())
    }

    fn check_segment(
        &mut self,
        log: &mut Maintenance<'_>,
        number: u32,
        throttle: Throttle<'_>,
    ) -> Result<()> {
        let segments = log.segments;
        if number < self.end.segment() {
            segments.restore_if_deleted(number)?;
        }
        // If the file was deleted, the index shows what is lost.
        let Some(file) = existing(segments.file(number))? else {
            segments.record_disk_error();
            return Ok(());
        };
        // What the page cache holds proves nothing about the disk.
        file.drop_cached();

        let mut expected_len = segments.length(number, self.end)?;
        if number < self.end.segment() {
            expected_len = expected_len.max(segments.expected_len(number).unwrap_or(0).into());
        }
        self.stats.log_bytes += expected_len;

        if segments.is_meta_missing(number) {
            // `larder backup verify` checks the data that exists only in the backup.
            if file.has_holes()? {
                self.count(Verdict::Offloaded, expected_len);
                self.lengths.insert(number, expected_len as u32);
                return Ok(());
            }
            // Reads that fill an offloaded segment leave out only its header.
            let first_record = file.read_at(HEADER_BYTES as u64, HEADER_BYTES)?;
            if first_record == [0; HEADER_BYTES] {
                segments.record_disk_error();
            }
        }

        let has_header = || matches!(segments.predecessor_bytes(number), Ok(Some(_)));
        let mut records = match RecordReader::open(segments, LogPosition::new(number, 0)..self.end)
        {
            Ok(records) => records,
            Err(error) => {
                tracing::warn!(segment = number, %error, "cannot check the segment");
                self.stats.unreadable += 1;
                self.lengths.insert(number, expected_len as u32);
                return Ok(());
            }
        };

        // One repair covers the whole segment.
        let mut repaired_bytes = None;
        if !has_header() || file.len()? < expected_len {
            repaired_bytes = Some(repair_segment(segments, number, self.end));
            if !has_header() {
                segments.record_disk_error();
                ensure_segment_header(segments.format(), number, &file)?;
            }
            records.reload(self.end)?;
        }
        self.count(Verdict::Intact, HEADER_BYTES as u64);

        while !records.at_end() {
            stop::check()?;
            let at = records.position();
            let record = records.check_next(|header| header.kind == RecordKind::Meta);
            let verdict = match (&record, record.damage()) {
                (CheckedRecord::Intact(header), _) if header.kind == RecordKind::Chunk => {
                    self.check_chunk_record(log, header)?
                }
                (_, None) => Verdict::Intact,
                (_, Some(_)) if repaired_bytes.is_none() => {
                    repaired_bytes = Some(repair_segment(segments, number, self.end));
                    records.move_to(at);
                    records.reload(self.end)?;
                    continue;
                }
                (_, Some(range)) => {
                    self.damaged_ranges.push(range);
                    Verdict::Damaged
                }
            };

            let bytes = records.position().0 - at.0;
            self.count(verdict, bytes);
            throttle(bytes);

            log.yield_lock();
            if !segments.contains(number) {
                // The segment was compacted meanwhile. Returning closes its file, which frees the
                // space.
                self.stats.log_bytes += u64::from(records.position().offset());
                self.stats.log_bytes -= expected_len;
                return Ok(());
            }
        }

        let reached = records.position();
        self.lengths.insert(number, reached.offset());
        if u64::from(reached.offset()) < expected_len {
            self.count(Verdict::Damaged, expected_len - u64::from(reached.offset()));
            // This is the range that a replay reports for a segment that is cut short.
            self.damaged_ranges
                .push(reached..LogPosition::first_in(number + 1));
        } else {
            // A repair has made the segment longer than anything said it should be.
            self.stats.log_bytes += u64::from(reached.offset()) - expected_len;
        }

        // The repaired bytes have been read again since, and were counted as checked.
        let repaired_bytes = repaired_bytes.unwrap_or(0).min(self.stats.checked_bytes);
        self.stats.checked_bytes -= repaired_bytes;
        self.stats.repaired_bytes += repaired_bytes;
        if self.stats.repaired_bytes > 0 {
            file.sync()?;
        }
        Ok(())
    }

    fn check_chunk_record(&mut self, log: &Maintenance<'_>, header: &Header) -> Result<Verdict> {
        let location = RecordLocation::from_header(header);
        let is_offloaded = || {
            log.segments
                .is_offloaded(location.position, location.stored_len)
        };
        if is_offloaded() {
            return Ok(Verdict::Offloaded);
        }

        let is_current = log.is_current(header)?;
        let Err(error) = log.check_on_disk(&header.id, location) else {
            if is_current {
                self.stats.chunks += 1;
            }
            return Ok(Verdict::Intact);
        };
        // The chunk may have been offloaded just now.
        if is_offloaded() {
            return Ok(Verdict::Offloaded);
        }

        if !is_current {
            // Nothing needs the record, but a repair reveals that the disk is failing.
            return Ok(match log.read_chunk(&header.id, location) {
                Ok(_) => Verdict::Repaired,
                Err(_) => Verdict::Damaged,
            });
        }
        if !is_data_error(&error) {
            tracing::warn!(chunk = %header.id, %error, "cannot check chunk");
            return Ok(Verdict::Unknown);
        }

        log.segments.record_disk_error();
        let verdict = self.recover_chunk(log, &header.id, location)?;
        // A disk may be unable to overwrite a bad block.
        if matches!(verdict, Verdict::Repaired) && log.check_on_disk(&header.id, location).is_err()
        {
            log.rewrite_chunk(&header.id, location)?;
        }
        Ok(verdict)
    }

    /// Reads a chunk with the help of the backup, and quarantines the chunk if it is damaged.
    fn recover_chunk(
        &mut self,
        log: &Maintenance<'_>,
        id: &ChunkId,
        location: RecordLocation,
    ) -> Result<Verdict> {
        match log.read_chunk(id, location) {
            Ok(_) => {
                self.stats.chunks += 1;
                Ok(Verdict::Repaired)
            }
            Err(error) if is_data_error(&error) => {
                if log.quarantine(id, location, &error)? {
                    self.stats.damaged.push(*id);
                }
                Ok(Verdict::Damaged)
            }
            Err(error) => {
                tracing::warn!(chunk = %id, %error, "cannot check chunk");
                Ok(Verdict::Unknown)
            }
        }
    }

    /// Checks the chunks that the index places where the walk has found no valid record. Unreadable
    /// chunks are quarantined, and the rest are stored again. Returns true if the index has any such
    /// entry.
    fn check_unreached_entries(
        &mut self,
        log: &Maintenance<'_>,
        throttle: Throttle<'_>,
    ) -> Result<bool> {
        let mut has_unreached = false;
        log.for_each_slot(|key, slot| {
            stop::check()?;
            let slot = Slot::decode(&slot)?;
            let (Slot::Chunk(location) | Slot::Pointer(location)) = slot else {
                return Ok(());
            };
            if self.has_reached(location.position) {
                return Ok(());
            }

            has_unreached = true;
            if slot.chunk().is_some() {
                let id = slot::parse_chunk_key(&key)?;
                match self.recover_chunk(log, &id, location)? {
                    Verdict::Repaired => log.rewrite_chunk(&id, location)?,
                    Verdict::Unknown => self.stats.unreadable += 1,
                    _ => {}
                }
                throttle(location.stored_len.into());
            }
            Ok(())
        })?;
        Ok(has_unreached)
    }

    /// Returns true if the record at `position` was checked, or was written during the scrub.
    fn has_reached(&self, position: LogPosition) -> bool {
        if position >= self.end {
            return true;
        }
        let is_in_segment = self
            .lengths
            .get(&position.segment())
            .is_some_and(|len| position.offset() < *len);

        // The ranges are in the order of the log.
        let ranges = &self.damaged_ranges;
        let next = ranges.partition_point(|range| range.end <= position);
        let is_damaged = ranges
            .get(next)
            .is_some_and(|range| range.start <= position);
        is_in_segment && !is_damaged
    }

    /// Recovers the metadata of damaged records and missing segments from the index.
    fn finish(self, log: &Maintenance<'_>, has_unreached_entries: bool) -> Result<ScrubStats> {
        let Self {
            mut stats,
            damaged_ranges,
            ..
        } = self;
        stats.damaged_records = damaged_ranges.len() as u64;
        stats.index_gaps = log.index_gaps();

        // A damaged range stays in the log, so only the first scrub blames the disk for it.
        let mut is_new_damage = has_unreached_entries;
        for range in &damaged_ranges {
            is_new_damage |= !log.is_known_hole(range)?;
        }
        if is_new_damage {
            log.segments.record_disk_error();
        }

        let missing = log.segments.missing();
        let damaged = stats.damaged_records + missing.len() as u64;
        if (is_new_damage || !missing.is_empty())
            && let Err(error) = log.reappend_lost(&mut stats)
        {
            tracing::error!(%error, "cannot recover damaged log records");
            stats.lost = stats.lost.max(damaged).max(1);
        }

        if stats.is_complete() && stats.damaged.is_empty() && !missing.is_empty() {
            // Nothing needs the missing segments, so forget them. This can happen in a copied data
            // directory, where the segment list may be older than the segments.
            log.segments.forget_missing()?;
        }
        stats.missing_segments = log.segments.describe_missing();
        Ok(stats)
    }
}

/// Returns true if a read failed because of the data on disk. Running out of file descriptors or
/// memory says nothing about the chunk.
pub(crate) fn is_data_error(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound)
        || error.errno() == Some(libc::EIO)
}
