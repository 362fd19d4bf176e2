//! Reads the records of a segment in order. Used by recovery, rebuild, compaction, scrub and the
//! change feed.

use super::disk::{self, DiskFile};
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES, Header, RecordKind};
use super::segments::Segments;
use larder_core::Result;
use std::ops::Range;
use std::sync::Arc;

/// The maximum read-ahead when records are read one after the other.
const MAX_WINDOW_BYTES: usize = 256 << 10;
/// The read-ahead after a chunk body was skipped, because another body is likely to follow.
const MIN_WINDOW_BYTES: usize = 4 << 10;
/// After an unreadable block, reading resumes at the next one.
const BLOCK_BYTES: usize = disk::BLOCK_BYTES as usize;
/// The maximum length of an unreadable range. If more cannot be read, the whole disk is failing.
const MAX_UNREADABLE_BYTES: usize = 256 << 10;

/// A reader of the records of one segment.
pub(crate) struct RecordReader {
    file: Arc<DiskFile>,
    format: Format,
    position: LogPosition,
    len: u64,
    window_offset: u64,
    window: Vec<u8>,
    read_ahead_bytes: usize,
}

/// The result of [`RecordReader::check_next`]. Unreadable data counts as damaged.
pub(crate) enum CheckedRecord {
    Intact(Header),
    BadPayload(Header),
    NoHeader(Range<LogPosition>),
}

impl CheckedRecord {
    /// Returns the damaged range of the log, if any.
    pub(crate) fn damage(&self) -> Option<Range<LogPosition>> {
        match self {
            Self::Intact(_) => None,
            Self::BadPayload(header) => Some(header.position..header.end()),
            Self::NoHeader(range) => Some(range.clone()),
        }
    }
}

impl RecordReader {
    /// Opens a reader at `span.start`, which must be the position of a record or lie in the segment
    /// header. Reading stops at the end of the segment or at `span.end`, the end of the log, after
    /// which the current segment may have zero padding.
    ///
    /// # Errors
    /// `NotFound` if the segment does not exist; other disk errors.
    pub(crate) fn open(segments: &Segments, span: Range<LogPosition>) -> Result<Self> {
        let number = span.start.segment();
        let file = segments.file_with_meta(number)?;
        let mut len = file.len()?;
        if span.end.segment() == number {
            len = len.min(span.end.offset().into());
        }
        let position = span.start.max(LogPosition::first_in(number));
        let read_ahead_bytes = MIN_WINDOW_BYTES;
        Ok(Self {
            file,
            format: segments.format(),
            position,
            len,
            window_offset: 0,
            window: Vec::new(),
            read_ahead_bytes,
        })
    }

    /// Returns the position where the next record should start.
    pub(crate) fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns true at the end of the segment.
    pub(crate) fn at_end(&self) -> bool {
        u64::from(self.position.offset()) >= self.len
    }

    /// Returns true if there are only zeros from `from` to the end of the segment. Returns false on
    /// a read error.
    pub(crate) fn only_zeros_follow(&mut self, from: LogPosition) -> bool {
        let mut position = u64::from(from.offset());
        // Start with a small read, because there is usually a record header at `from`.
        let mut len = HEADER_BYTES;
        while let Ok(bytes) = self.bytes(position, len) {
            if bytes.is_empty() {
                return true;
            }
            if bytes.iter().any(|byte| *byte != 0) {
                return false;
            }
            position += bytes.len() as u64;
            len = MAX_WINDOW_BYTES;
        }
        false
    }

    /// Returns the header at the current position, or `None` if it is not valid or its payload is
    /// cut off.
    pub(crate) fn header(&mut self) -> Result<Option<Header>> {
        let position = self.position;
        let format = self.format;
        let bytes = self.bytes(position.offset().into(), HEADER_BYTES)?;
        let header = bytes
            .as_array()
            .and_then(|bytes| format.decode(bytes, position));
        Ok(header.filter(|header| u64::from(header.end().offset()) <= self.len))
    }

    /// Returns the stored payload of `header`, or `None` if its checksum does not match.
    pub(crate) fn payload(&mut self, header: &Header) -> Result<Option<Vec<u8>>> {
        let position = u64::from(header.position.offset()) + HEADER_BYTES as u64;
        let bytes = self.bytes(position, header.stored_len as usize)?.to_vec();
        Ok(is_payload_valid(header, &bytes).then_some(bytes))
    }

    /// Returns true if all remaining records have valid headers, and the records selected by
    /// `needs_payload` also have valid payloads. Unreadable data counts as damaged.
    pub(crate) fn is_intact(&mut self, needs_payload: impl Fn(&Header) -> bool) -> bool {
        while !self.at_end() {
            if self.check_next(&needs_payload).damage().is_some() {
                return false;
            }
        }
        true
    }

    /// Moves past the current record if it is intact, and returns its header. Otherwise moves to the
    /// next valid header, and returns the range in between. The payload is checked only if
    /// `needs_payload` returns true.
    pub(crate) fn check_next(&mut self, needs_payload: impl Fn(&Header) -> bool) -> CheckedRecord {
        let start = self.position;
        let Ok(Some(header)) = self.header() else {
            if self.resync().is_err() {
                self.skip_to_end();
            }
            return CheckedRecord::NoHeader(start..self.position);
        };

        let is_intact = !needs_payload(&header) || matches!(self.payload(&header), Ok(Some(_)));
        self.skip(&header);
        if is_intact {
            CheckedRecord::Intact(header)
        } else {
            CheckedRecord::BadPayload(header)
        }
    }

    /// Forgets the buffered bytes and reads the length of the segment again, after a repair. `end`
    /// is the end of the log.
    pub(crate) fn reload(&mut self, end: LogPosition) -> Result<()> {
        self.window.clear();
        self.len = self.file.len()?;
        if end.segment() == self.position.segment() {
            self.len = self.len.min(end.offset().into());
        }
        Ok(())
    }

    /// Moves to the position after the record of `header`.
    pub(crate) fn skip(&mut self, header: &Header) {
        if header.kind == RecordKind::Chunk && header.stored_len as usize > MIN_WINDOW_BYTES {
            self.read_ahead_bytes = MIN_WINDOW_BYTES;
        }
        self.position = header.end();
    }

    /// Moves to `position`, the position of a later record of the same segment, or its end.
    pub(crate) fn move_to(&mut self, position: LogPosition) {
        self.position = position;
    }

    /// Moves to the next valid header, or to the end of the segment. Skips blocks that cannot be
    /// read. Returns true if everything could be read.
    ///
    /// # Errors
    /// Returns the error of the disk if a long range cannot be read.
    pub(crate) fn resync(&mut self) -> Result<bool> {
        let mut read_ahead = MAX_WINDOW_BYTES;
        let mut unreadable = 0;
        let mut all_read = true;

        while !self.at_end() {
            // The byte at the current position has been ruled out.
            self.position.0 += 1;
            let position = self.position.offset();
            let bytes_to_block_end = BLOCK_BYTES - position as usize % BLOCK_BYTES;
            self.read_ahead_bytes = read_ahead.max(bytes_to_block_end);
            match self.bytes(position.into(), read_ahead.max(bytes_to_block_end)) {
                Ok(bytes) => {
                    // Skip to the next byte that could begin a header's magic number.
                    let skipped = bytes.iter().position(|byte| *byte == b'L');
                    let last_index = bytes.len().saturating_sub(1);
                    self.position.0 += skipped.unwrap_or(last_index) as u64;
                    read_ahead = (read_ahead * 4).clamp(BLOCK_BYTES, MAX_WINDOW_BYTES);
                    unreadable = 0;
                }
                Err(_) if read_ahead > 0 => {
                    // The bad block may be further ahead. Undo the step above, and retry with a
                    // read that stops at the end of this block.
                    self.position.0 -= 1;
                    read_ahead = 0;
                    continue;
                }
                Err(error) if unreadable > MAX_UNREADABLE_BYTES => return Err(error),
                Err(_) => {
                    // Move to the last byte of the unreadable block, which the next round skips.
                    self.position.0 += bytes_to_block_end as u64 - 1;
                    unreadable += bytes_to_block_end;
                    all_read = false;
                    continue;
                }
            }

            match self.header() {
                Ok(Some(_)) => break,
                Ok(None) => {}
                Err(_) => all_read = false,
            }
        }

        let segment_end = LogPosition::new(self.position.segment(), self.len as u32);
        self.position = self.position.min(segment_end);
        Ok(all_read)
    }

    /// Moves to the end of the segment.
    fn skip_to_end(&mut self) {
        self.position = LogPosition::new(self.position.segment(), self.len as u32);
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the segment.
    fn bytes(&mut self, offset: u64, len: usize) -> Result<&[u8]> {
        let buffered = self.window_offset..self.window_offset + self.window.len() as u64;
        let wanted = offset..(offset + len as u64).min(self.len);
        if wanted.is_empty() {
            return Ok(&[]);
        }

        let is_buffered = buffered.start <= wanted.start && wanted.end <= buffered.end;
        if !is_buffered {
            // Sequential reading increases the read-ahead.
            let is_sequential = buffered.contains(&offset) || buffered.end == offset;
            if is_sequential {
                self.read_ahead_bytes = (self.read_ahead_bytes * 4).min(MAX_WINDOW_BYTES);
            }
            let read = self.file.read_at(offset, len.max(self.read_ahead_bytes));
            self.window = match read {
                // Retry without read-ahead, in case the unreadable part lies beyond the wanted
                // bytes.
                Err(_) if self.read_ahead_bytes > len => self.file.read_at(offset, len)?,
                outcome => outcome?,
            };
            self.window_offset = offset;
        }

        let from = (offset - self.window_offset) as usize;
        let to = (from + len).min(self.window.len());
        Ok(&self.window[from..to])
    }
}

/// Returns true if `payload` has the length and checksum in `header`. A COMMIT has no payload; its
/// checksum covers the checksums of its META records.
pub(crate) fn is_payload_valid(header: &Header, payload: &[u8]) -> bool {
    let crc_matches =
        || header.kind == RecordKind::Commit || crc32c::crc32c(payload) == header.payload_crc;
    payload.len() == header.stored_len as usize && crc_matches()
}
