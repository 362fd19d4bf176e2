//! Replicates the bytes of each sync to a [`TailStore`], so that the next primary has them. Bytes
//! that are already in the backup are skipped.

use crate::log::backup_format::{self, RemoteLog, TailRow, TailStore};
use crate::log::format::position::LogPosition;
use crate::log::segments::Segments;
use larder_core::{Error, Result};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of log bytes per row.
const MAX_ROW_BYTES: u32 = 4 << 20;
/// When a row skips bytes because the backup has them, it still includes this many of the last
/// ones. A failover compares them to check that the row continues the backup.
const OVERLAP_BYTES: u32 = 4 << 10;

/// The remote replica of the WAL tail.
pub(crate) struct Replica {
    store: Arc<dyn TailStore>,
    remote: Arc<RemoteLog>,
    /// A sync of more bytes than this also requests an upload to the backup. If the upload finishes
    /// first, the remaining rows are skipped.
    large_bytes: u64,
    /// The log position at which the last row ends.
    replicated_end: Mutex<LogPosition>,
}

impl Replica {
    /// Resumes a WAL tail that ends at `replicated_end`.
    pub(crate) fn new(
        store: Arc<dyn TailStore>,
        remote: Arc<RemoteLog>,
        large_bytes: u64,
        replicated_end: LogPosition,
    ) -> Self {
        Self {
            store,
            remote,
            large_bytes,
            replicated_end: Mutex::new(replicated_end),
        }
    }

    /// Replicates the log up to `end`. Calls `while_waiting` once while the last row is in flight,
    /// unless an earlier row fails.
    ///
    /// A row is stored even if the backup has all of the bytes, because only the tail rejects the
    /// writes of a replaced primary. If the row is accepted, no failover has happened yet, so the
    /// next primary will find the bytes in the backup.
    pub(super) fn store(
        &self,
        segments: &Segments,
        end: LogPosition,
        while_waiting: impl FnOnce(),
    ) -> Result<()> {
        let mut replicated_end = self.replicated_end.lock();
        let uploads = &self.remote.uploads;
        let only_on_disk = uploads.stored_end().max(*replicated_end)..end;
        if segments.bytes_in(only_on_disk) > self.large_bytes {
            uploads.request(end);
        }

        let mut pending: Option<backup_format::PendingRow<'_>> = None;
        while *replicated_end < end {
            let stored_end = uploads.stored_end();
            // Skip ahead to just before the end of the backup. Never skip to offset 0, because a
            // failover assumes that a row at offset 0 directly follows the previous segment.
            let overlap_offset = stored_end.offset().saturating_sub(OVERLAP_BYTES).max(1);
            let start = LogPosition::new(stored_end.segment(), overlap_offset).max(*replicated_end);
            let read = read_row(segments, start..end.max(stored_end));
            // If the backup advanced during the read, the bytes may have been offloaded before we
            // read them. Discard the result and start over.
            if uploads.stored_end() != stored_end {
                continue;
            }

            let (next, bytes) = read?;
            let body = self
                .remote
                .objects
                .encrypt(&backup_format::row_name(next.0), &bytes);
            if let Some(wait_for_row) = pending.take() {
                wait_for_row()?;
            }
            pending = Some(self.store.append(TailRow {
                start: replicated_end.0,
                end: next.0,
                body,
            }));
            *replicated_end = next;
        }

        while_waiting();
        if let Some(wait_for_row) = pending {
            wait_for_row()?;
        }
        Ok(())
    }
}

/// Reads as much of the start of `span` as fits in a row. Returns the end position and the bytes.
fn read_row(segments: &Segments, span: Range<LogPosition>) -> Result<(LogPosition, Vec<u8>)> {
    let first = segments.ranges(span)?.into_iter().next();
    let (number, range) = first.ok_or_else(|| Error::corrupt("the end of the log is missing"))?;
    let len = (range.end - range.start).min(MAX_ROW_BYTES);
    let bytes = segments.read_exact(LogPosition::new(number, range.start), len as usize)?;
    Ok((LogPosition::new(number, range.start + len), bytes))
}
