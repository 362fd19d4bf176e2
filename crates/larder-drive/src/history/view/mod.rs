//! Opens a past instant of a project as a read-only drive, which every frontend can serve like any
//! other.
//!
//! `catalog` answers lookups from the history, and holds that history so that the purge leaves it
//! alone.
//!
//! See `docs/decisions/0620-the-past-is-a-read-only-catalog.md`.

mod catalog;

use crate::Drive;
use crate::drive::holds::expired_history_error;
use crate::removed_names::RemovedNames;
use catalog::PastCatalog;
use larder_core::{Error, Result, Timestamp};
use std::sync::{Arc, Weak};

impl Drive {
    /// Returns a read-only drive with the files that this project had at `time`. As long as that
    /// drive exists, the purge keeps the history that it needs, for up to 7 days beyond the
    /// retention period. After that, reading it fails. Files that are deleted permanently disappear
    /// from it immediately.
    ///
    /// # Errors
    /// `Invalid` if `time` is not in the past, or if the history does not reach back that far;
    /// `Unavailable` while a commit from before `time` is still in progress; `Unsupported` on a
    /// device or another view.
    pub fn at(self: &Arc<Self>, time: Timestamp) -> Result<Arc<Drive>> {
        let has_device_rules = self.placements().is_some();
        if has_device_rules || self.past_time().is_some() {
            return Err(Error::unsupported(
                "only a server can open the past of a project",
            ));
        }

        let holds = self.retention().holds();
        holds.check_complete(time)?;
        let mut open = self.past_views().lock();
        if let Some(view) = open.views.get(&time).and_then(Weak::upgrade) {
            return Ok(view);
        }

        if time >= self.now() {
            return Err(
                Error::invalid("that time is in the future").with_hint("choose an earlier time")
            );
        }
        if time < self.retention().history_start()? {
            return Err(expired_history_error());
        }
        if self.commits().has_pending_until(time) {
            return Err(Error::unavailable(
                "a change from that time is still being saved",
            ));
        }

        let hold = holds.hold(time)?;
        let removed_names = open.removed_names.upgrade().unwrap_or_else(|| {
            RemovedNames::new(
                self.shared_catalog(),
                self.clock().clone(),
                self.removed_names_memory(),
            )
        });
        open.removed_names = Arc::downgrade(&removed_names);

        let catalog = PastCatalog::new(self.clone(), hold, removed_names);
        let view = self.past_view(Arc::new(catalog), time);
        open.views.retain(|_, view| view.strong_count() > 0);
        open.views.insert(time, Arc::downgrade(&view));
        Ok(view)
    }
}
