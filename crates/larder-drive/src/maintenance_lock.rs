//! Coordinates maintenance jobs, such as garbage collection and scrub. Jobs run one at a time, and
//! are rate limited (paced) so that the drive stays usable.

use larder_core::Stop;
use parking_lot::{Mutex, MutexGuard};
use std::time::Duration;

/// The lock that maintenance jobs take, and the signal that ends their pacing.
#[derive(Default)]
pub struct MaintenanceLock {
    lock: Mutex<()>,
    shutdown: Stop,
}

impl MaintenanceLock {
    /// Lets a paced job finish without further pauses, because the process is about to exit.
    pub fn stop_pacing(&self) {
        self.shutdown.set();
    }

    /// Waits until no other job runs, and blocks other jobs while the guard lives.
    pub fn acquire(&self) -> MutexGuard<'_, ()> {
        self.lock.lock()
    }

    /// Like [`MaintenanceLock::acquire`], but returns `None` if the lock is still held after
    /// `timeout`.
    pub fn acquire_timeout(&self, timeout: Duration) -> Option<MutexGuard<'_, ()>> {
        self.lock.try_lock_for(timeout)
    }

    /// Waits for `pause`, or until the process is about to exit.
    pub(crate) fn pause(&self, pause: Duration) {
        self.shutdown.pause(pause);
    }
}
