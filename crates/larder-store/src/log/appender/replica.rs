//! Replicates the bytes of each sync to a [`TailStore`], so that the next primary has them.

use crate::log::backup_format::{self, RemoteLog, TailRow, TailStore};
use crate::log::format::position::LogPosition;
use crate::log::segments::Segments;
use larder_core::Result;
use parking_lot::Mutex;
use std::sync::Arc;

/// The maximum number of log bytes per row.
const MAX_ROW_BYTES: u32 = 4 << 20;

/// The remote replica of the WAL tail.
pub(crate) struct Replica {
    store: Arc<dyn TailStore>,
    remote: Arc<RemoteLog>,
    /// The log position at which the last row ends.
    replicated_end: Mutex<LogPosition>,
}

impl Replica {
    /// Resumes a WAL tail that ends at `replicated_end`.
    pub(crate) fn new(
        store: Arc<dyn TailStore>,
        remote: Arc<RemoteLog>,
        replicated_end: LogPosition,
    ) -> Self {
        Self { store, remote, replicated_end: Mutex::new(replicated_end) }
    }

    /// Replicates the log up to `end`. Calls `while_waiting` once while the last row is in flight, unless an
    /// earlier row fails.
    pub(super) fn store(
        &self,
        segments: &Segments,
        end: LogPosition,
        while_waiting: impl FnOnce(),
    ) -> Result<()> {
        let mut replicated_end = self.replicated_end.lock();
        let mut pending = None;
        for (number, range) in segments.ranges(*replicated_end..end)? {
            for part in backup_format::split(range, MAX_ROW_BYTES) {
                let bytes = segments.read_exact(LogPosition::new(number, part.start), part.len())?;
                let next = LogPosition::new(number, part.end);
                let body = self.remote.objects.encrypt(&backup_format::row_name(next.0), &bytes);
                pending.take().map_or(Ok(()), |wait: backup_format::PendingRow<'_>| wait())?;
                pending = Some(self.store.append(TailRow { start: replicated_end.0, end: next.0, body }));
                *replicated_end = next;
            }
        }
        while_waiting();
        pending.map_or(Ok(()), |wait| wait())
    }
}
