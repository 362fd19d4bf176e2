//! The bandwidth limits of users and their devices. The daemon stores and enforces them.

use larder_core::Result;
use larder_policy::Timetable;
use larder_services::Caller;
use std::fmt;
use std::sync::Arc;

/// The limits of one device, or of one user across all devices, connections and frontends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserLimits {
    /// The upload limit.
    pub up: Timetable,
    /// The download limit.
    pub down: Timetable,
}

/// Returns the limits of the calling user, or of the device with the given ID. If new limits are
/// given, stores them first. Blocks.
type LimitsFn =
    dyn Fn(&Caller, Option<&str>, Option<UserLimits>) -> Result<UserLimits> + Send + Sync;

/// Removes the limits of users who no longer exist. Blocks.
type PruneFn = dyn Fn() -> Result<()> + Send + Sync;

/// A handle for reading and changing per-user limits.
#[derive(Clone)]
pub struct UserLimitsHandle {
    get_or_set: Arc<LimitsFn>,
    prune_removed_users: Arc<PruneFn>,
}

impl UserLimitsHandle {
    /// Creates a handle from two callbacks, both of which may block.
    ///
    /// The first returns the limits of the calling user, or of the device whose ID it is given. If
    /// it is also given new limits, it stores them first. `prune_removed_users` removes the limits
    /// of users who no longer exist.
    pub fn new<L>(
        get_or_set: L,
        prune_removed_users: impl Fn() -> Result<()> + Send + Sync + 'static,
    ) -> Self
    where
        L: Fn(&Caller, Option<&str>, Option<UserLimits>) -> Result<UserLimits>
            + Send
            + Sync
            + 'static,
    {
        Self {
            get_or_set: Arc::new(get_or_set),
            prune_removed_users: Arc::new(prune_removed_users),
        }
    }

    /// Returns the limits of the calling user, or of the device with the ID `device`. If new limits
    /// are given, stores them first.
    ///
    /// # Errors
    /// `Denied` if an admin has set the limits, and errors from saving them.
    pub(crate) fn limits(
        &self,
        caller: &Caller,
        device: Option<&str>,
        new_limits: Option<UserLimits>,
    ) -> Result<UserLimits> {
        (self.get_or_set)(caller, device, new_limits)
    }

    /// Removes the limits of users who no longer exist, because a future user could have the same
    /// name.
    pub(crate) fn prune_removed_users(&self) -> Result<()> {
        (self.prune_removed_users)()
    }
}

impl fmt::Debug for UserLimitsHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserLimitsHandle").finish_non_exhaustive()
    }
}
