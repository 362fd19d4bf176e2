//! Keeps the purge away from history that an open view of the past needs.

use larder_core::{DAY_NS, Error, Result, Timestamp};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// How long a hold keeps history that has expired. Without a limit, one forgotten mount would stop
/// the purge until the disk is full.
const MAX_PURGE_DELAY_NS: i64 = 7 * DAY_NS;

/// Keeps a project's history complete from `time` on, until it is dropped.
pub(crate) struct HistoryHold {
    pub(crate) time: Timestamp,
}

/// The holds on a project's history.
#[derive(Default)]
pub(crate) struct HistoryHolds(Mutex<HoldTable>);

#[derive(Default)]
struct HoldTable {
    holds: BTreeMap<Timestamp, Weak<HistoryHold>>,
    /// The latest cutoff of a purge since the drive was opened.
    purge_cutoff: Option<Timestamp>,
}

impl HoldTable {
    fn is_purged(&self, time: Timestamp) -> bool {
        self.purge_cutoff.is_some_and(|cutoff| time < cutoff)
    }
}

impl HistoryHolds {
    /// Holds the history from `time` on. A concurrent purge either sees the hold, or makes this
    /// call fail.
    ///
    /// # Errors
    /// `Invalid` if a purge has begun to remove that history.
    pub(crate) fn hold(&self, time: Timestamp) -> Result<Arc<HistoryHold>> {
        let mut table = self.0.lock();
        if table.is_purged(time) {
            return Err(expired_history_error());
        }
        table.holds.retain(|_, hold| hold.strong_count() > 0);
        let existing = table.holds.get(&time).and_then(Weak::upgrade);
        let hold = existing.unwrap_or_else(|| Arc::new(HistoryHold { time }));
        table.holds.insert(time, Arc::downgrade(&hold));
        Ok(hold)
    }

    /// Returns the times that open views show.
    pub(crate) fn times(&self) -> Vec<Timestamp> {
        let mut table = self.0.lock();
        table.holds.retain(|_, hold| hold.strong_count() > 0);
        table.holds.keys().copied().collect()
    }

    /// Returns the time up to which a purge may remove history: `wanted`, or the oldest hold in the
    /// [`MAX_PURGE_DELAY_NS`] before `wanted`. From now on, views of times before that cutoff fail.
    pub(super) fn begin_purge(&self, wanted: Timestamp) -> Timestamp {
        let mut table = self.0.lock();
        table.holds.retain(|_, hold| hold.strong_count() > 0);
        let oldest_protected = Timestamp(wanted.0.saturating_sub(MAX_PURGE_DELAY_NS));
        let cutoff = table
            .holds
            .range(oldest_protected..wanted)
            .next()
            .map_or(wanted, |(time, _)| *time);
        table.purge_cutoff = table.purge_cutoff.max(Some(cutoff));
        cutoff
    }

    /// Checks that no purge has begun to remove history that a view of `time` needs.
    pub(crate) fn check_complete(&self, time: Timestamp) -> Result<()> {
        if self.0.lock().is_purged(time) {
            Err(expired_history_error())
        } else {
            Ok(())
        }
    }
}

/// Returns the error for a time whose history has expired. It must not be `NotFound`, which callers
/// would take to mean that a file did not exist.
pub(crate) fn expired_history_error() -> Error {
    Error::invalid("the history does not reach back to that time").with_hint("choose a later time")
}
