//! Lets writers ask the backup's thread for an upload, and wait for the result.

use crate::log::format::position::LogPosition;
use crate::workers::{self, WaitQueue};
use parking_lot::Mutex;
use std::time::Duration;

/// How far the log is in the backup, and how far writers want it to be.
#[derive(Default)]
pub(crate) struct UploadSignal {
    state: Mutex<State>,
    changed: WaitQueue,
}

#[derive(Default)]
struct State {
    stored_end: LogPosition,
    requested_end: LogPosition,
    should_wake: bool,
}

impl UploadSignal {
    /// Returns the end of the log in the last backup entry that this process has stored.
    pub(crate) fn stored_end(&self) -> LogPosition {
        self.state.lock().stored_end
    }

    /// Returns the furthest position that was passed to [`UploadSignal::request`].
    pub(crate) fn requested_end(&self) -> LogPosition {
        self.state.lock().requested_end
    }

    /// Records that a durable backup entry covers the log up to `end`.
    pub(crate) fn report_stored(&self, end: LogPosition) {
        self.state.lock().stored_end = end;
        self.changed.notify_all();
    }

    /// Makes an upload of the log up to `end` due at once.
    pub(crate) fn request(&self, end: LogPosition) {
        let mut state = self.state.lock();
        state.requested_end = state.requested_end.max(end);
        drop(state);
        self.wake();
    }

    /// Waits until the backup extends beyond `position`. Returns false after `timeout`.
    pub(crate) fn wait_stored_beyond(&self, position: LogPosition, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        workers::busy(|| {
            self.changed
                .wait_while_for(&mut state, |state| state.stored_end <= position, timeout);
        });
        state.stored_end > position
    }

    /// Ends the current or next [`UploadSignal::sleep`].
    pub(crate) fn wake(&self) {
        self.state.lock().should_wake = true;
        self.changed.notify_all();
    }

    /// Waits for a request or a wakeup, for at most `timeout`.
    pub(crate) fn sleep(&self, timeout: Duration) {
        let mut state = self.state.lock();
        self.changed
            .wait_while_for(&mut state, |state| !state.should_wake, timeout);
        state.should_wake = false;
    }
}
