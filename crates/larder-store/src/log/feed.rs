//! The change feeds of the projects, read directly from the log. A cursor is a position in the log;
//! the bytes of later cursors compare greater.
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

/// The maximum number of segments that a reader scans. At 256 MiB each, that many segments hold
/// about 250,000 chunks, and skipping each chunk costs a disk access. Clients would time out on a
/// longer scan and restart it every time, and a full listing is faster anyway.
const MAX_SCANNED_SEGMENTS: u32 = 256;
/// The maximum number of segments whose metadata is fetched from the backup for a scan. The
/// metadata can be as large as the whole segment.
const MAX_FETCHED_SEGMENTS: usize = 16;

/// The state of one read of the feed.
struct FeedReader {
    project: ProjectNumber,
    position: LogPosition,
    /// The number of feed entries in the record at `position` that have already been read.
    skip: usize,
    changes: Vec<CatalogChange>,
    limit: usize,
}

impl Engine {
    /// Returns the cursor after the newest entry.
    pub(crate) fn latest_cursor(&self) -> Cursor {
        let visible_end = self.appender.committed_end();
        let end = visible_end.unwrap_or_else(|| self.appender.end());
        let skip = 0;
        encode_cursor(end, skip)
    }

    /// Returns up to `limit` feed entries of `project` after the cursor `after`, and the cursor
    /// following the last one.
    ///
    /// # Errors
    /// `Conflict` if part of the log after the cursor is gone and may have contained entries, or if
    /// finding the entries would take too long; `Invalid` if `after` is malformed.
    pub(crate) fn changes_for(
        &self,
        project: ProjectNumber,
        after: &Cursor,
        limit: usize,
    ) -> Result<(Vec<CatalogChange>, Cursor)> {
        let visible_end = self.appender.committed_end();
        // `end` takes the log lock, so this also waits until the last batch has been added to
        // `feeds`.
        let end = self.appender.end();
        let (position, skip) = decode_cursor(&after.0)?;
        if position > end {
            return Err(unknown_cursor());
        }

        // With a replica, clients must not see changes that a failover could lose.
        if let Some(visible_end) = visible_end {
            self.appender.wait_durable(visible_end)?;
        }
        let end = visible_end.unwrap_or(end);

        let mut reader = FeedReader {
            project,
            position,
            skip,
            changes: Vec::new(),
            limit,
        };
        while reader.changes.len() < limit && reader.position < end {
            // Jump to the next record with entries if the feed index knows it. Otherwise scan.
            let next = self.next_record_with_changes(&reader, end);
            if let Some(next) = next
                && next != reader.position
            {
                reader.position = next;
                reader.skip = 0;
                continue;
            }
            if next.is_none() && !self.can_scan(reader.position, end) {
                return Err(unknown_cursor());
            }

            let mut records = match RecordReader::open(&self.segments, reader.position..end) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Err(unknown_cursor()),
                opened => opened?,
            };
            self.read_feed(&mut records, &mut reader, end)?;
        }
        Ok((reader.changes, encode_cursor(reader.position, reader.skip)))
    }

    /// Returns true if the log can be scanned from `at` up to `end` or the start of the feed index,
    /// whichever comes first. The range must not be too long, and all its segments must still
    /// exist, because compacting a segment discards its feed entries.
    fn can_scan(&self, at: LogPosition, end: LogPosition) -> bool {
        let from = at.segment();
        let to = self.feeds.complete_from().min(end).segment();
        let is_too_long = to.saturating_sub(from) > MAX_SCANNED_SEGMENTS;
        if is_too_long || !self.segments.contains_range(from, to) {
            return false;
        }

        let to_fetch = (from..=to).filter(|number| self.segments.is_meta_missing(*number));
        to_fetch.count() <= MAX_FETCHED_SEGMENTS
    }

    /// Returns the position of the next record with entries for `reader`, or `end` if there is
    /// none. Returns `None` if the feed index does not know, in which case the log must be scanned.
    fn next_record_with_changes(
        &self,
        reader: &FeedReader,
        end: LogPosition,
    ) -> Option<LogPosition> {
        self.feeds
            .next(reader.project, reader.position)
            .map(|next| next.min(end))
    }

    /// Adds the entries from one segment to `reader`, and advances its position. Returns at the
    /// reader's limit, at `end`, or when the next entry is in another segment.
    fn read_feed(
        &self,
        records: &mut RecordReader,
        reader: &mut FeedReader,
        end: LogPosition,
    ) -> Result<()> {
        while reader.changes.len() < reader.limit && reader.position < end {
            if records.at_end() {
                reader.position = LogPosition::first_in(reader.position.segment() + 1);
                return Ok(());
            }

            let header = records.header()?.ok_or_else(unknown_cursor)?;
            if header.kind == RecordKind::Meta {
                let payload = records.payload(&header)?.ok_or_else(unknown_cursor)?;
                let plain = self
                    .codec
                    .decode_meta(header.flags, header.raw_len, payload)?;
                let found = edits::decode(&plain)?.changes_for(reader.project)?;

                let entry_count = found.len();
                let remaining = reader.limit - reader.changes.len();
                reader
                    .changes
                    .extend(found.into_iter().skip(reader.skip).take(remaining));
                if entry_count.saturating_sub(reader.skip) > remaining {
                    reader.skip += remaining;
                    return Ok(());
                }
            }

            reader.skip = 0;
            records.skip(&header);
            reader.position = records.position();

            // Skip ahead to the next record with entries, but only below the limit. At the limit,
            // the position becomes the returned cursor, which must not depend on concurrent writes.
            if reader.changes.len() < reader.limit
                && let Some(next) = self.next_record_with_changes(reader, end)
            {
                if next.segment() != reader.position.segment() {
                    return Ok(());
                }
                records.move_to(next);
                reader.position = next;
            }
        }
        Ok(())
    }
}

fn unknown_cursor() -> Error {
    Error::conflict("the change feed does not contain the cursor")
}

fn encode_cursor(position: LogPosition, skip: usize) -> Cursor {
    let mut bytes = position.0.to_be_bytes().to_vec();
    bytes.extend_from_slice(&(skip as u32).to_be_bytes());
    Cursor(bytes)
}

fn decode_cursor(bytes: &[u8]) -> Result<(LogPosition, usize)> {
    if bytes.is_empty() {
        // An empty cursor stands for the beginning of the log, which may no longer exist.
        return Ok((LogPosition::first_in(1), 0));
    }
    let malformed = |_| Error::invalid("malformed change feed cursor");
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
    fn cursor_encoding_is_stable() {
        let encoded = encode_cursor(LogPosition::new(2, 0x0103), 5);
        assert_eq!(encoded.0, [0, 0, 0, 2, 0, 0, 1, 3, 0, 0, 0, 5]);
        assert_eq!(
            decode_cursor(&encoded.0).expect("cursor is valid"),
            (LogPosition::new(2, 0x0103), 5)
        );
    }
}
