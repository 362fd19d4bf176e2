//! Limits how much offloaded data the visitors of a link can make the server download from the
//! backup.
//!
//! The budget is kept only in memory. A restart resets it, which is harmless because visitors
//! cannot restart the server. See `docs/design/users.md`.

use larder_core::{Error, ErrorCode, ErrorKind, Node};
use larder_drive::{Drive, FetchMeter, FolderSize};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The time after which a budget starts over.
const PERIOD: Duration = Duration::from_secs(30 * 24 * 3600);
/// The bytes that any link may fetch per period.
const BASE_BYTES: u64 = 100 << 30;
/// How many times the size of its files a link may fetch in addition.
const SIZE_FACTOR: u64 = 5;
/// How often a link that is over its budget is measured again, because files may have been added.
const MEASURE_INTERVAL: Duration = Duration::from_secs(3600);
/// The maximum number of entries that are read to measure a shared folder.
const MAX_MEASURED_ENTRIES: usize = 1_000_000;

/// What a link has fetched in the current period. Times are read from the monotonic clock.
#[derive(Default)]
pub(super) struct FetchBudget {
    period_end: Duration,
    spent_bytes: u64,
    /// The size of the shared files. It is only measured once [`BASE_BYTES`] are spent.
    shared_bytes: u64,
    next_measurement: Duration,
}

impl FetchBudget {
    fn has_room(&self, bytes: u64) -> bool {
        let limit = self
            .shared_bytes
            .saturating_mul(SIZE_FACTOR)
            .saturating_add(BASE_BYTES);
        bytes <= limit.saturating_sub(self.spent_bytes)
    }
}

/// Returns a meter that charges each fetch to a link's budget, and fails with `RateLimited` if the
/// fetch does not fit. `target` is the file or folder that the link shares.
pub(super) fn meter(
    budget: Arc<Mutex<FetchBudget>>,
    link_id: String,
    drive: Arc<Drive>,
    target: Node,
) -> FetchMeter {
    Box::new(move |bytes| {
        let mut budget = budget.lock();
        let now = drive.clock().monotonic();
        if now >= budget.period_end {
            *budget = FetchBudget {
                period_end: now + PERIOD,
                ..FetchBudget::default()
            };
        }

        if !budget.has_room(bytes) && now >= budget.next_measurement {
            budget.shared_bytes = if target.is_folder() {
                FolderSize::measure(&drive, target.id, MAX_MEASURED_ENTRIES)?.bytes
            } else {
                target.size_bytes()
            };
            budget.next_measurement = now + MEASURE_INTERVAL;
            if !budget.has_room(bytes) {
                tracing::warn!(
                    link = link_id,
                    "share link has used up its budget for offloaded files"
                );
            }
        }

        if !budget.has_room(bytes) {
            let message = "this link has reached its traffic limit: ask its sender for a new link";
            return Err(
                Error::new(ErrorKind::RateLimited, message).with_code(ErrorCode::LinkTrafficLimit)
            );
        }
        budget.spent_bytes += bytes;
        Ok(())
    })
}
