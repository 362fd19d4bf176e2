//! Opens the past of a project for names such as `home@yesterday`, and keeps recently used views
//! open.
//!
//! WebDAV and the REST API have no notion of an open view. Keeping a view between requests is what
//! protects its history from the purge while someone is copying files out of it.

use jiff::tz::TimeZone;
use larder_core::{Error, Result};
use larder_drive::{Clock, Drive};
use larder_policy::point_in_time;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of views that are kept open for one user. Opening another closes the least
/// recently used.
const MAX_VIEWS_PER_USER: usize = 16;
/// How long an unused view is kept open. A mount makes a request at least every five minutes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The views of the past that are kept open for users.
pub(crate) struct RecentViews {
    clock: Clock,
    zone: TimeZone,
    /// Each user's views, least recently used first.
    by_user: Mutex<HashMap<String, VecDeque<OpenView>>>,
}

struct OpenView {
    drive: Arc<Drive>,
    /// The monotonic time of the last request.
    used_at: Duration,
}

impl RecentViews {
    pub(crate) fn new(clock: Clock, zone: TimeZone) -> Self {
        Self {
            clock,
            zone,
            by_user: Mutex::default(),
        }
    }

    /// Opens the project `present` as of `time` for `user`, who must have read access.
    ///
    /// # Errors
    /// `Invalid` for a duration such as `2h`; errors from [`Drive::at`].
    pub(super) fn open(&self, user: &str, present: &Arc<Drive>, time: &str) -> Result<Arc<Drive>> {
        if point_in_time::duration_ns(time).is_some() {
            // A listing and the download that follows it would not agree.
            let message = format!("{time} ago is a different time in every request");
            return Err(Error::invalid(message)
                .with_hint("use a date, such as 2026-11-20T18:00 or yesterday"));
        }
        let drive = present.at(point_in_time::parse(time, self.clock.now(), &self.zone)?)?;
        let mut by_user = self.by_user.lock();
        let views = by_user.entry(user.to_owned()).or_default();
        views.retain(|view| !Arc::ptr_eq(&view.drive, &drive));
        views.push_back(OpenView {
            drive: drive.clone(),
            used_at: self.clock.monotonic(),
        });
        if views.len() > MAX_VIEWS_PER_USER {
            views.pop_front();
        }
        Ok(drive)
    }

    /// Closes the views that have not been used for an hour.
    pub(crate) fn close_idle(&self) {
        let now = self.clock.monotonic();
        self.by_user.lock().retain(|_, views| {
            views.retain(|view| now.saturating_sub(view.used_at) < IDLE_TIMEOUT);
            !views.is_empty()
        });
    }
}
