//! The thread that lets the store send, evict and delete. It logs when the copy begins to fail and when it
//! works again, not each attempt. A bucket that is away must not keep the process from ending.

use larder_core::{Result, Stop};
use larder_drive::{Stoppable, Worker};
use larder_policy::retry;
use larder_store::log::LogStore;
use larder_store::log::copy::{CopyRole, LogCopy};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the store does what is due.
const PERIOD: Duration = Duration::from_secs(1);
/// Maximum time at the end of the process for sending the rest.
const LAST_WAIT: Duration = Duration::from_secs(10);

/// Keeps the copy of a store up to date, until it is dropped.
pub struct CopySender {
    state: Arc<SenderState>,
    worker: Worker<SenderState>,
}

struct SenderState {
    store: Arc<LogStore>,
    /// Cancels what is being sent.
    stop: Stop,
    /// Ends the pauses, so that the thread sends the rest.
    finishing: Stop,
    /// Set by the thread when it is done.
    ended: Stop,
}

impl CopySender {
    /// Starts the thread.
    pub fn start(store: Arc<LogStore>) -> Result<Self> {
        let state =
            Arc::new(SenderState { store, stop: Stop::new(), finishing: Stop::new(), ended: Stop::new() });
        Ok(Self { worker: Worker::spawn("larder-copy", &state, SenderState::run)?, state })
    }

    /// Sends the rest for at most [`LAST_WAIT`], and logs what is left.
    pub fn finish(self) {
        let state = &self.state;
        state.finishing.set();
        state.ended.pause(LAST_WAIT);
        self.worker.end();
        if let Some(status) = state.store.copy().map(LogCopy::status)
            && status.unsent_bytes > 0
            && !matches!(status.role, CopyRole::Detached)
        {
            let bytes = status.unsent_bytes;
            tracing::warn!(bytes, "not in the copy yet; the next start or `larder copy send` sends it");
        }
    }
}

impl Stoppable for SenderState {
    fn stop(&self) {
        self.stop.set();
        self.finishing.set();
    }
}

impl SenderState {
    fn run(&self) {
        let Some(copy) = self.store.copy() else { return };
        self.stop.during(|| {
            self.tend(copy);
            if !self.stop.is_set()
                && let Err(error) = copy.flush()
            {
                tracing::debug!(%error, "copy not sent");
            }
        });
        self.ended.set();
    }

    fn tend(&self, copy: &LogCopy) {
        let mut failures = 0;
        loop {
            let outcome = copy.tend();
            match &outcome {
                Err(error) if failures == 0 && !self.stop.is_set() => {
                    tracing::warn!(%error, hint = error.hint(), "copy not updated");
                }
                Ok(()) if failures > 0 => tracing::info!(failures, "copy updated again"),
                _ => {}
            }
            failures = if outcome.is_ok() { 0 } else { failures + 1 };
            let pause = PERIOD.max(retry::delay(failures, retry::SYNC_CEILING, crate::random::jitter()));
            if !self.finishing.pause(pause) {
                return;
            }
        }
    }
}
