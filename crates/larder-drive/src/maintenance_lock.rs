//! Coordinates maintenance jobs, such as garbage collection and scrub: one at a time, and paced so that the
//! drive stays usable.

use larder_core::Stop;
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;

/// Lock and stop signal of maintenance jobs.
#[derive(Default)]
pub struct MaintenanceLock {
    lock: Mutex<()>,
    ending: Stop,
}

impl MaintenanceLock {
    /// Lets a paced job finish without further pauses, because the process is about to exit.
    pub fn hurry(&self) {
        self.ending.set();
    }

    /// Waits until no other job runs, and blocks other jobs while the guard lives.
    pub fn acquire(&self) -> MutexGuard<'_, ()> {
        self.lock.lock()
    }

    /// Does the same as [`MaintenanceLock::acquire`], but returns `None` if another job still runs after
    /// `wait`.
    pub fn acquire_within(&self, wait: Duration) -> Option<MutexGuard<'_, ()>> {
        self.lock.try_lock_for(wait)
    }

    /// Waits for `pause`, or until the process is about to exit.
    pub(crate) fn pause(&self, pause: Duration) {
        self.ending.pause(pause);
    }
}
