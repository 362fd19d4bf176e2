//! Reads the records of a segment in order. Used by recovery, rebuild, compaction, scrub and the change feed.

use super::disk::DiskFile;
use super::format::position::LogPosition;
use super::format::record::{Format, HEADER_BYTES, Header, RecordKind};
use super::segments::Segments;
use larder_core::Result;
use std::ops::Range;
use std::sync::Arc;

/// The maximum read-ahead when records are read one after the other.
const WINDOW_MAX_BYTES: usize = 256 << 10;
/// The read-ahead after a chunk body was skipped, because another body is likely to follow.
const WINDOW_MIN_BYTES: usize = 4 << 10;
/// Disks lose whole blocks. After an unreadable block the next one is tried.
const BLOCK_BYTES: usize = 4 << 10;
/// The maximum length of an unreadable range. If more cannot be read, the whole disk is failing.
const UNREADABLE_MAX_BYTES: usize = 256 << 10;

/// A reader of the records of one segment.
pub(crate) struct RecordReader {
    file: Arc<DiskFile>,
    format: Format,
    at: LogPosition,
    len: u64,
    window_at: u64,
    window: Vec<u8>,
    window_bytes: usize,
}

impl RecordReader {
    /// Starts at `span.start`, which must be the position of a record or lie in the segment header. Ends with
    /// the segment, or at `span.end`, the end of the log, behind which the current segment may have zeros.
    ///
    /// # Errors
    /// `NotFound` if the segment does not exist, and other errors of the disk.
    pub(crate) fn open(segments: &Segments, span: Range<LogPosition>) -> Result<Self> {
        let number = span.start.segment();
        let file = segments.file_with_head(number)?;
        let mut len = file.len()?;
        if span.end.segment() == number {
            len = len.min(span.end.offset().into());
        }
        let at = span.start.max(LogPosition::first_in(number));
        let window_bytes = WINDOW_MIN_BYTES;
        Ok(Self { file, format: segments.format(), at, len, window_at: 0, window: Vec::new(), window_bytes })
    }

    /// Returns the position where the next record should start.
    pub(crate) fn position(&self) -> LogPosition {
        self.at
    }

    /// Returns true at the end of the segment.
    pub(crate) fn at_end(&self) -> bool {
        u64::from(self.at.offset()) >= self.len
    }

    /// Returns true if the segment has only zeros from `from` on, or ends there. Returns false if that cannot
    /// be read.
    pub(crate) fn only_zeros_follow(&mut self, from: LogPosition) -> bool {
        let mut at = u64::from(from.offset());
        // Usually, another record begins there.
        let mut len = HEADER_BYTES;
        while let Ok(bytes) = self.bytes(at, len) {
            if bytes.is_empty() {
                return true;
            }
            if bytes.iter().any(|byte| *byte != 0) {
                return false;
            }
            at += bytes.len() as u64;
            len = WINDOW_MAX_BYTES;
        }
        false
    }

    /// Returns the header at the current position, or `None` if it is not valid or its payload is cut off.
    pub(crate) fn header(&mut self) -> Result<Option<Header>> {
        let at = self.at;
        let format = self.format;
        let bytes = self.bytes(at.offset().into(), HEADER_BYTES)?;
        let header = bytes.as_array().and_then(|bytes| format.decode(bytes, at));
        Ok(header.filter(|header| u64::from(header.end().offset()) <= self.len))
    }

    /// Returns the stored payload of `header`, or `None` if its checksum does not match.
    pub(crate) fn payload(&mut self, header: &Header) -> Result<Option<Vec<u8>>> {
        let at = u64::from(header.position.offset()) + HEADER_BYTES as u64;
        let bytes = self.bytes(at, header.stored_len as usize)?.to_vec();
        Ok(is_whole(header, &bytes).then_some(bytes))
    }

    /// Returns true if all further records have valid headers, and those that `needs_payload` selects have
    /// their payloads. What cannot be read is not intact. With `end_offset`, the records must reach that far,
    /// and later ones do not count.
    pub(crate) fn is_intact(
        &mut self,
        end_offset: Option<u32>,
        needs_payload: impl Fn(&Header) -> bool,
    ) -> bool {
        let end = end_offset.map_or(self.len, u64::from);
        while u64::from(self.at.offset()) < end {
            let Ok(Some(header)) = self.header() else { return false };
            if needs_payload(&header) && !self.payload(&header).is_ok_and(|found| found.is_some()) {
                return false;
            }
            self.skip(&header);
        }
        true
    }

    /// Moves to the position after the record of `header`.
    pub(crate) fn skip(&mut self, header: &Header) {
        if header.kind == RecordKind::Chunk && header.stored_len as usize > WINDOW_MIN_BYTES {
            self.window_bytes = WINDOW_MIN_BYTES;
        }
        self.at = header.end();
    }

    /// Moves to `at`, the position of a later record of the same segment, or its end.
    pub(crate) fn move_to(&mut self, at: LogPosition) {
        self.at = at;
    }

    /// Moves to the next valid header, or to the end of the segment. Skips blocks that cannot be read.
    /// Returns true if everything could be read.
    ///
    /// # Errors
    /// Returns the error of the disk if a long range cannot be read.
    pub(crate) fn resync(&mut self) -> Result<bool> {
        let mut ahead = WINDOW_MAX_BYTES;
        let mut unreadable = 0;
        let mut all_read = true;
        while !self.at_end() {
            self.at.0 += 1;
            let at = self.at.offset();
            let block = BLOCK_BYTES - at as usize % BLOCK_BYTES;
            self.window_bytes = ahead.max(block);
            match self.bytes(at.into(), ahead.max(block)) {
                Ok(bytes) => {
                    let skipped = bytes.iter().position(|byte| *byte == b'L');
                    self.at.0 += skipped.unwrap_or(bytes.len().max(1) - 1) as u64;
                    (ahead, unreadable) = ((ahead * 4).clamp(BLOCK_BYTES, WINDOW_MAX_BYTES), 0);
                }
                Err(_) if ahead > 0 => {
                    // Try again without read-ahead, up to the end of the block.
                    self.at.0 -= 1;
                    ahead = 0;
                    continue;
                }
                Err(error) if unreadable > UNREADABLE_MAX_BYTES => return Err(error),
                Err(_) => {
                    self.at.0 += block as u64 - 1;
                    unreadable += block;
                    all_read = false;
                    continue;
                }
            }
            match self.header() {
                Ok(Some(_)) => break,
                found => all_read &= found.is_ok(),
            }
        }
        self.at.0 = self.at.0.min(LogPosition::new(self.at.segment(), self.len as u32).0);
        Ok(all_read)
    }

    /// Moves to the end of the segment.
    pub(crate) fn give_up(&mut self) {
        self.at = LogPosition::new(self.at.segment(), self.len as u32);
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the segment.
    fn bytes(&mut self, offset: u64, len: usize) -> Result<&[u8]> {
        let have = self.window_at..self.window_at + self.window.len() as u64;
        let wanted = offset..(offset + len as u64).min(self.len);
        if wanted.is_empty() {
            return Ok(&[]);
        }
        if !(have.start <= wanted.start && wanted.end <= have.end) {
            // Sequential reading increases the read-ahead.
            let next = have.contains(&offset) || have.end == offset;
            self.window_bytes =
                if next { (self.window_bytes * 4).min(WINDOW_MAX_BYTES) } else { self.window_bytes };
            let read = self.file.read_at(offset, len.max(self.window_bytes));
            self.window = match read {
                // Perhaps only the read-ahead failed.
                Err(_) if self.window_bytes > len => self.file.read_at(offset, len)?,
                outcome => outcome?,
            };
            self.window_at = offset;
        }
        let from = (offset - self.window_at) as usize;
        let to = (from + len).min(self.window.len());
        Ok(&self.window[from..to])
    }
}

/// Returns true if `payload` has the length and checksum in `header`. A COMMIT has no payload; its checksum
/// covers the checksums of its META records.
pub(crate) fn is_whole(header: &Header, payload: &[u8]) -> bool {
    let right = || header.kind == RecordKind::Commit || crc32c::crc32c(payload) == header.payload_crc;
    payload.len() == header.stored_len as usize && right()
}
