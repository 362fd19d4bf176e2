//! Opens a past instant of a project as a read-only drive, which every frontend can serve like any other.
//!
//! `catalog` answers lookups from the history, and `removed_names` finds the names that a node used to have.
//! This module keeps track of the open views, so that the purge leaves their history alone.
//!
//! See `docs/decisions/0620-the-past-is-a-read-only-catalog.md`.

mod catalog;
mod removed_names;

pub(crate) use removed_names::RemovedNamesMemory;

use crate::Drive;
use catalog::PastCatalog;
use larder_core::{DAY_NS, Error, Result, Timestamp};
use parking_lot::Mutex;
use removed_names::RemovedNames;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// How long an open view keeps history that has expired. Without a limit, one forgotten mount would stop the
/// purge until the disk is full.
const MAX_PURGE_DELAY_NS: i64 = 7 * DAY_NS;

/// The open views of a project's past.
#[derive(Default)]
pub(crate) struct PastViews(Mutex<ViewTable>);

#[derive(Default)]
struct ViewTable {
    views: BTreeMap<Timestamp, Weak<Drive>>,
    /// Shared by all views, and freed with the last one.
    removed_names: Weak<RemovedNames>,
    /// The latest cutoff of a purge since the drive was opened.
    purge_cutoff: Option<Timestamp>,
}

impl PastViews {
    /// Returns the cutoff for a purge of the history that ended before `wanted`, which is earlier if a view
    /// needs that history. From now on, views of times before the cutoff fail.
    pub(crate) fn begin_purge(&self, wanted: Timestamp) -> Timestamp {
        let mut table = self.0.lock();
        table.views.retain(|_, view| view.strong_count() > 0);
        let oldest_protected = Timestamp(wanted.0.saturating_sub(MAX_PURGE_DELAY_NS));
        let cutoff = table.views.range(oldest_protected..wanted).next().map_or(wanted, |(time, _)| *time);
        table.purge_cutoff = table.purge_cutoff.max(Some(cutoff));
        cutoff
    }

    /// Checks that no purge has begun to remove history that a view of `time` needs.
    fn check_complete(&self, time: Timestamp) -> Result<()> {
        if Some(time) < self.0.lock().purge_cutoff { Err(expired_error()) } else { Ok(()) }
    }
}

impl Drive {
    /// Returns a read-only drive with the files that this project had at `time`. As long as that drive
    /// exists, the purge keeps the history that it needs, for up to 7 days beyond the retention period. After
    /// that, reading it fails. Files that are deleted permanently disappear from it immediately.
    ///
    /// # Errors
    /// `Invalid` if `time` is not in the past, or if the history does not reach back that far; `Unavailable`
    /// while a commit from before `time` is still in progress; `Unsupported` on a device or another view.
    pub fn at(self: &Arc<Self>, time: Timestamp) -> Result<Arc<Drive>> {
        if self.placements().is_some() || self.past_time().is_some() {
            return Err(Error::unsupported("only a server can open the past of a project"));
        }
        let views = self.retention().views();
        views.check_complete(time)?;
        // The lock orders this against the start of a purge, which either sees the new view, or has a cutoff
        // that the check below respects.
        let mut table = views.0.lock();
        if let Some(view) = table.views.get(&time).and_then(Weak::upgrade) {
            return Ok(view);
        }
        if time >= self.now() {
            return Err(Error::invalid("that time is in the future").with_hint("choose an earlier time"));
        }
        if time < self.retention().history_start()? || Some(time) < table.purge_cutoff {
            return Err(expired_error());
        }
        if self.commits().has_pending_until(time) {
            return Err(Error::unavailable("a change from that time is still being saved"));
        }
        let removed_names = table.removed_names.upgrade().unwrap_or_else(|| {
            RemovedNames::new(self.shared_catalog(), self.clock().clone(), self.removed_names_memory())
        });
        table.removed_names = Arc::downgrade(&removed_names);
        let view = self.past_view(Arc::new(PastCatalog::new(self.clone(), time, removed_names)), time);
        table.views.retain(|_, view| view.strong_count() > 0);
        table.views.insert(time, Arc::downgrade(&view));
        Ok(view)
    }
}

/// Returns the error for a time whose history has expired. It must not be `NotFound`, which callers would
/// take to mean that a file did not exist.
fn expired_error() -> Error {
    Error::invalid("the history does not reach back to that time").with_hint("choose a later time")
}
