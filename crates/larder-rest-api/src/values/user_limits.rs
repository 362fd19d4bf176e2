//! The bandwidth limits of users and their devices, as the program above this API keeps and enforces them.

use larder_core::Result;
use larder_policy::Timetable;
use larder_team::Caller;
use std::fmt;
use std::sync::Arc;

/// The limits of a user, for all devices, connections and doors together, or those of one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserLimits {
    /// The upload limit of the user's devices.
    pub up: Timetable,
    /// Their download limit.
    pub down: Timetable,
}

/// Returns the limits of a caller's user, or of the device with an id, after replacing them by new ones if
/// there are some. Blocks.
type LimitUser = dyn Fn(&Caller, Option<&str>, Option<UserLimits>) -> Result<UserLimits> + Send + Sync;

/// Removes the limits of users who no longer exist. Blocks.
type ForgetUsers = dyn Fn() -> Result<()> + Send + Sync;

/// Shows and changes the limits of users.
#[derive(Clone)]
pub struct UserLimiter {
    limit: Arc<LimitUser>,
    forget_gone: Arc<ForgetUsers>,
}

impl UserLimiter {
    /// Creates a limiter. `limit` returns the limits of the caller's user, or of the device whose id it gets.
    /// If it gets new ones, it stores them first. `forget_gone` removes the limits of users who no longer
    /// exist. Both may block.
    pub fn new<L>(limit: L, forget_gone: impl Fn() -> Result<()> + Send + Sync + 'static) -> Self
    where
        L: Fn(&Caller, Option<&str>, Option<UserLimits>) -> Result<UserLimits> + Send + Sync + 'static,
    {
        Self { limit: Arc::new(limit), forget_gone: Arc::new(forget_gone) }
    }

    /// Returns the limits of the caller's user, or of the device with the id `device`, after replacing them
    /// by `new` if there are some.
    ///
    /// # Errors
    /// `Denied` if an admin has set them; errors from saving the limits.
    pub(crate) fn limits(
        &self,
        by: &Caller,
        device: Option<&str>,
        new: Option<UserLimits>,
    ) -> Result<UserLimits> {
        (self.limit)(by, device, new)
    }

    /// Removes the limits of users who no longer exist, because a later user may have the same name.
    pub(crate) fn forget_gone(&self) -> Result<()> {
        (self.forget_gone)()
    }
}

impl fmt::Debug for UserLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserLimiter").finish_non_exhaustive()
    }
}
