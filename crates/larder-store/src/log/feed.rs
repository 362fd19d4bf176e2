//! The change feeds of the projects, read directly from the log. A cursor is a position in the log; the bytes
//! of later cursors compare greater.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 8 | position of a record, big endian |
//! | 8 | 4 | number of entries of that record that were already read, big endian |

use super::engine::Engine;
use super::format::edits;
use super::format::position::LogPosition;
use super::format::record::RecordKind;
use super::record_reader::RecordReader;
use crate::catalog::{CatalogChange, Cursor};
use larder_core::{Error, ErrorKind, ProjectNumber, Result};

/// The most segments that a reader walks through: with 256 MiB each, they have some 250,000 chunks, and each
/// takes a disk access. Clients give up long before the end of a longer way, and would begin again each time.
/// To list everything takes less time.
const WALKED_MAX: u32 = 256;
/// The most of them whose heads are fetched from the copy for that. A head may be a whole segment.
const FETCHED_MAX: usize = 16;

/// The state of one read of the feed.
struct Reader {
    project: ProjectNumber,
    at: LogPosition,
    /// Number of entries of the record at `at` that were read before.
    skip: usize,
    changes: Vec<CatalogChange>,
    limit: usize,
}

impl Engine {
    /// Returns the cursor after the newest entry.
    pub(crate) fn now(&self) -> Cursor {
        cursor(self.appender.shown_end().unwrap_or_else(|| self.appender.end()), 0)
    }

    /// Returns up to `limit` entries of `project` after the cursor `after`, and the cursor after the last of
    /// them.
    ///
    /// # Errors
    /// `Conflict` if a part of the log after the cursor no longer exists and may have had some, or if it
    /// would take too long to find them; `Invalid` if `after` is not a cursor.
    pub(crate) fn changes_of(
        &self,
        project: ProjectNumber,
        after: &Cursor,
        limit: usize,
    ) -> Result<(Vec<CatalogChange>, Cursor)> {
        let shown = self.appender.shown_end();
        // This also waits until the last batch is in `feeds`.
        let end = self.appender.end();
        let (at, skip) = parse(&after.0)?;
        if at > end {
            return Err(unknown_cursor());
        }
        shown.map_or(Ok(()), |shown| self.appender.wait_durable(shown))?;
        let end = shown.unwrap_or(end);
        let mut reader = Reader { project, at, skip, changes: Vec::new(), limit };
        while reader.changes.len() < limit && reader.at < end {
            let next = self.next_changes(&reader, end);
            if let Some(next) = next.filter(|next| *next != reader.at) {
                reader.at = next;
                reader.skip = 0;
                continue;
            }
            if next.is_none() && !self.can_walk(reader.at, end) {
                return Err(unknown_cursor());
            }
            let records = RecordReader::open(&self.segments, reader.at..end);
            let mut records =
                records.map_err(|e| if e.kind() == ErrorKind::NotFound { unknown_cursor() } else { e })?;
            self.read_feed(&mut records, &mut reader, end)?;
        }
        Ok((reader.changes, cursor(reader.at, reader.skip)))
    }

    /// Returns true if the log can be walked from `at` to where the positions of changes are known, or to
    /// `end`. The feed entries of a segment are gone after its compaction.
    fn can_walk(&self, at: LogPosition, end: LogPosition) -> bool {
        let from = at.segment();
        let to = self.feeds.since().min(end).segment();
        to.saturating_sub(from) <= WALKED_MAX
            && self.segments.reaches(from, to)
            && (from..=to).filter(|number| self.segments.lacks_head(*number)).count() <= FETCHED_MAX
    }

    /// Returns where the next record with entries for `reader` is, or `end` if there is none. Returns `None`
    /// if that is not known, so that the log has to be walked.
    fn next_changes(&self, reader: &Reader, end: LogPosition) -> Option<LogPosition> {
        self.feeds.next(reader.project, reader.at).map(|next| next.min(end))
    }

    fn read_feed(&self, records: &mut RecordReader, reader: &mut Reader, end: LogPosition) -> Result<()> {
        while reader.changes.len() < reader.limit && reader.at < end {
            if records.at_end() {
                reader.at = LogPosition::first_in(reader.at.segment() + 1);
                return Ok(());
            }
            let header = records.header()?.ok_or_else(unknown_cursor)?;
            if header.kind == RecordKind::Meta {
                let payload = records.payload(&header)?.ok_or_else(unknown_cursor)?;
                let plain = self.codec.decode_meta(header.flags, header.raw_len, payload)?;
                let found = edits::decode(&plain)?.changes_of(reader.project)?;
                let entries = found.len();
                let left = reader.limit - reader.changes.len();
                reader.changes.extend(found.into_iter().skip(reader.skip).take(left));
                if entries.saturating_sub(reader.skip) > left {
                    reader.skip += left;
                    return Ok(());
                }
            }
            reader.skip = 0;
            records.skip(&header);
            reader.at = records.position();
            // After the last entry, the cursor must not depend on what others have written meanwhile.
            if reader.changes.len() < reader.limit
                && let Some(next) = self.next_changes(reader, end)
            {
                if next.segment() != reader.at.segment() {
                    return Ok(());
                }
                records.move_to(next);
                reader.at = next;
            }
        }
        Ok(())
    }
}

fn unknown_cursor() -> Error {
    Error::conflict("the change feed does not contain the cursor")
}

fn cursor(position: LogPosition, skip: usize) -> Cursor {
    let mut bytes = position.0.to_be_bytes().to_vec();
    bytes.extend_from_slice(&(skip as u32).to_be_bytes());
    Cursor(bytes)
}

fn parse(bytes: &[u8]) -> Result<(LogPosition, usize)> {
    if bytes.is_empty() {
        // The beginning of the log. It may no longer exist.
        return Ok((LogPosition::first_in(1), 0));
    }
    let malformed = |_| Error::invalid("malformed cursor of the change feed");
    let bytes: &[u8; 12] = bytes.try_into().map_err(malformed)?;
    let position = u64::from_be_bytes(bytes[..8].try_into().expect("8 of 12 bytes"));
    let skip = u32::from_be_bytes(bytes[8..].try_into().expect("4 of 12 bytes"));
    let at = LogPosition(position);
    // A position within the segment header stands for the first record.
    Ok((at.max(LogPosition::first_in(at.segment())), skip as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_golden() {
        let here = cursor(LogPosition::new(2, 0x0103), 5);
        assert_eq!(here.0, [0, 0, 0, 2, 0, 0, 1, 3, 0, 0, 0, 5]);
        assert_eq!(parse(&here.0).expect("cursor is valid"), (LogPosition::new(2, 0x0103), 5));
    }
}
