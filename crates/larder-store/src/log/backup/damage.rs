//! Finds damage in the part of the log that is about to be uploaded.
//!
//! The backup has to go on, because one bad block must not cost all later changes. It must also not
//! rely on the damaged records, so their chunks are quarantined, and the next backup manifest
//! includes an index that has their metadata.

use crate::log::engine::Engine;
use crate::log::format::position::LogPosition;
use crate::log::format::record::{HEADER_BYTES, RecordKind};
use crate::log::maintenance::access::Maintenance;
use crate::log::maintenance::scrub::is_data_error;
use crate::log::record_reader::{CheckedRecord, RecordReader};
use crate::log::segments::Segments;
use crate::log::slot::{CHUNK, Slot};
use larder_core::{Error, Result, stop};
use std::collections::BTreeSet;
use std::ops::Range;

/// The damage in a span of the log.
#[derive(Default)]
pub(super) struct Damage {
    /// The damaged ranges, in order.
    ranges: Vec<Range<LogPosition>>,
    /// True if a range may hold something that the drive needs and has not recovered yet.
    pub is_new: bool,
    /// The first error from the disk, if a range cannot be read at all.
    pub read_error: Option<Error>,
}

impl Damage {
    /// Checks the records in `span` against their checksums, except in the `skipped` segments.
    pub(super) fn find(
        engine: &Engine,
        span: Range<LogPosition>,
        skipped: &BTreeSet<u32>,
    ) -> Result<Self> {
        let segments = &engine.segments;
        let log = Maintenance::for_quarantine(engine);
        let mut damage = Self::default();

        for (number, offsets) in segments.ranges(span.clone())? {
            if skipped.contains(&number) {
                continue;
            }

            let start = LogPosition::new(number, offsets.start);
            if offsets.start == 0 && segments.read_exact(start, HEADER_BYTES).is_err() {
                damage.add(segments, start..LogPosition::first_in(number))?;
            }

            let mut records = RecordReader::open(segments, start..span.end)?;
            while !records.at_end() {
                stop::check()?;
                let record = records.check_next(|_| true);
                let Some(range) = record.damage() else {
                    continue;
                };
                damage.is_new |= match record {
                    CheckedRecord::BadPayload(header) if header.kind == RecordKind::Chunk => {
                        log.is_current(&header)?
                    }
                    _ => !log.is_known_hole(&range)?,
                };
                damage.add(segments, range)?;
            }

            let reached = records.position();
            let mut expected_end = span.end;
            if number < span.end.segment() {
                expected_end = LogPosition::new(number, segments.expected_len(number).unwrap_or(0));
            }
            if reached < expected_end {
                let hole = reached..LogPosition::first_in(number + 1);
                damage.is_new |= !log.is_known_hole(&hole)?;
                damage.ranges.push(reached..expected_end);
            }
        }

        for number in segments.missing() {
            if (span.start.segment()..span.end.segment()).contains(&number) {
                let whole = LogPosition::new(number, 0)..LogPosition::new(number, u32::MAX);
                damage.ranges.push(whole);
                damage.is_new = true;
            }
        }
        damage.ranges.sort_by_key(|range| range.start);
        Ok(damage)
    }

    fn add(&mut self, segments: &Segments, range: Range<LogPosition>) -> Result<()> {
        if self.read_error.is_none() {
            let len = (range.end.0 - range.start.0) as usize;
            match segments.read_exact(range.start, len) {
                Err(error) if error.errno() == Some(libc::EIO) => self.read_error = Some(error),
                Err(error) if !is_data_error(&error) => return Err(error),
                _ => {}
            }
        }
        self.ranges.push(range);
        Ok(())
    }

    /// Makes sure that the index places no chunk in a damaged range. Chunks that can be read after
    /// all are stored again, and the others are quarantined.
    pub(super) fn evacuate_chunks(&self, engine: &Engine) -> Result<()> {
        let log = Maintenance::for_quarantine(engine);
        log.for_each_chunk(CHUNK, |(id, _, slot)| {
            let Slot::Chunk(location) = Slot::decode(&slot)? else {
                return Ok(());
            };
            let position = location.position;
            let next = self.ranges.partition_point(|range| range.end <= position);
            if self
                .ranges
                .get(next)
                .is_none_or(|range| range.start > position)
            {
                return Ok(());
            }

            match log.read_chunk(&id, location) {
                Ok(_) => log.rewrite_chunk(&id, location),
                Err(error) if is_data_error(&error) => {
                    log.quarantine(&id, location, &error).map(drop)
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Reads `span`, which lies within one segment. Whatever cannot be read in a damaged range is
    /// replaced with zeros, whereas an error anywhere else is returned.
    pub(super) fn read(&self, segments: &Segments, span: Range<LogPosition>) -> Result<Vec<u8>> {
        let distance = |from: LogPosition, to: LogPosition| (to.0 - from.0) as usize;
        let mut bytes = Vec::new();
        let mut position = span.start;

        for range in &self.ranges {
            let overlap = range.start.max(position)..range.end.min(span.end);
            if overlap.is_empty() {
                continue;
            }
            bytes.extend(segments.read_exact(position, distance(position, overlap.start))?);
            let file = segments.file(position.segment())?;
            let len = distance(overlap.start, overlap.end);
            bytes.extend(file.read_around_bad_blocks(overlap.start.offset().into(), len)?);
            bytes.resize(distance(span.start, overlap.end), 0);
            position = overlap.end;
        }

        let rest = segments.read_exact(position, distance(position, span.end))?;
        if bytes.is_empty() {
            return Ok(rest);
        }
        bytes.extend(rest);
        Ok(bytes)
    }
}
