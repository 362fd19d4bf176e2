//! Stores the bytes of each sync in a [`TailStore`], too, so that the next owner of the drive has them.

use crate::log::copied::{self, CopiedLog, TailRow, TailStore};
use crate::log::format::position::LogPosition;
use crate::log::segments::Segments;
use larder_core::Result;
use parking_lot::Mutex;
use std::sync::Arc;

/// The most bytes of the log in a row.
const ROW_BYTES: u32 = 4 << 20;

/// The tail of the log in another place.
pub(crate) struct Replica {
    store: Arc<dyn TailStore>,
    copied: Arc<CopiedLog>,
    /// The position at which the last row stops.
    stop: Mutex<LogPosition>,
}

impl Replica {
    /// Continues a tail that stops at `stop`.
    pub(crate) fn new(store: Arc<dyn TailStore>, copied: Arc<CopiedLog>, stop: LogPosition) -> Self {
        Self { store, copied, stop: Mutex::new(stop) }
    }

    /// Stores the log up to `end`. Calls `meanwhile` once, while the last row is on its way, unless an
    /// earlier one fails.
    pub(super) fn store(
        &self,
        segments: &Segments,
        end: LogPosition,
        meanwhile: impl FnOnce(),
    ) -> Result<()> {
        let mut stop = self.stop.lock();
        let mut stored = None;
        for (number, range) in segments.ranges(*stop..end)? {
            for part in copied::split(range, ROW_BYTES) {
                let bytes = segments.exact(LogPosition::new(number, part.start), part.len())?;
                let next = LogPosition::new(number, part.end);
                let body = self.copied.objects.seal(&copied::row_name(next.0), &bytes);
                stored.take().map_or(Ok(()), |wait: copied::StoredRow<'_>| wait())?;
                stored = Some(self.store.append(TailRow { start: stop.0, stop: next.0, body }));
                *stop = next;
            }
        }
        meanwhile();
        stored.map_or(Ok(()), |wait| wait())
    }
}
