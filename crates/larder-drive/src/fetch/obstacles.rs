//! Tracks what holds up all requested files of a project at once: a full disk, or a server that
//! reports its changes but fails to send content.

use larder_core::{Error, ErrorKind};
use larder_policy::{Tick, retry};
use std::sync::Arc;
use std::time::Duration;

/// How long a reachable server may fail with transient errors before the user is told.
pub const TRANSIENT_PATIENCE: Duration = Duration::from_secs(30);

/// The reason why a file cannot be fetched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchFailure {
    /// The kind of the error.
    pub kind: ErrorKind,
    /// The message of the error.
    pub reason: Arc<str>,
}

impl From<&Error> for FetchFailure {
    fn from(error: &Error) -> Self {
        Self {
            kind: error.kind(),
            reason: error.to_string().into(),
        }
    }
}

#[derive(Default)]
pub(super) struct Obstacles {
    /// While the disk is full, the error and the time of the next check for space.
    full_disk: Option<(FetchFailure, Tick)>,
    /// How often the disk was found full since a chunk was last stored.
    full_disk_count: u32,
    server: ServerState,
}

#[derive(Default)]
enum ServerState {
    #[default]
    Working,
    /// The change feed fails too. The device reports that itself, so files simply wait.
    Disconnected,
    FailingSince(Tick),
    /// Requests have failed for [`TRANSIENT_PATIENCE`].
    Stalled(FetchFailure),
}

impl Obstacles {
    /// Returns the reason why no file can proceed, if the user should know it.
    pub(super) fn failure(&self) -> Option<&FetchFailure> {
        match (&self.full_disk, &self.server) {
            (Some((failure, _)), _) | (None, ServerState::Stalled(failure)) => Some(failure),
            _ => None,
        }
    }

    /// Returns when to check for space again, or `None` if the disk is not full.
    pub(super) fn next_space_check(&self) -> Option<Tick> {
        self.full_disk.as_ref().map(|(_, at)| *at)
    }

    pub(super) fn record_full_disk(&mut self, failure: FetchFailure, now: Tick) {
        self.full_disk_count = self.full_disk_count.saturating_add(1);
        let delay = retry::delay(self.full_disk_count, retry::MAX_DELAY, u32::MAX);

        // Keep the first message, because each new one would be reported as a new problem.
        let (_, check_at) = self.full_disk.get_or_insert((failure, now));
        *check_at = now.after(delay);
    }

    pub(super) fn record_space(&mut self) {
        self.full_disk = None;
    }

    pub(super) fn skip_backoff(&mut self, now: Tick) {
        if let Some((_, check_at)) = &mut self.full_disk {
            *check_at = now;
        }
    }

    /// Records a failed call that the planner will repeat.
    pub(super) fn record_transient(&mut self, error: &Error, now: Tick) {
        match self.server {
            ServerState::Working => self.server = ServerState::FailingSince(now),
            ServerState::FailingSince(since) if now.since(since) >= TRANSIENT_PATIENCE => {
                self.server = ServerState::Stalled(error.into());
            }
            _ => {}
        }
    }

    pub(super) fn record_progress(&mut self) {
        self.full_disk_count = 0;
        if self.is_connected() {
            self.server = ServerState::Working;
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        !matches!(self.server, ServerState::Disconnected)
    }

    pub(super) fn set_connected(&mut self, is_connected: bool) {
        self.server = if is_connected {
            ServerState::Working
        } else {
            ServerState::Disconnected
        };
    }

    /// Forgets all failures, because no file is left.
    pub(super) fn clear(&mut self) {
        self.record_space();
        self.record_progress();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_errors_of_a_reachable_server_are_a_failure() {
        let error = Error::unavailable("502");
        for is_connected in [true, false] {
            let mut obstacles = Obstacles::default();
            obstacles.set_connected(is_connected);
            obstacles.record_transient(&error, Tick(0));
            assert_eq!(obstacles.failure(), None);

            obstacles.record_transient(&error, Tick(0).after(TRANSIENT_PATIENCE));
            assert_eq!(obstacles.failure().is_some(), is_connected);
            obstacles.record_progress();
            assert_eq!(obstacles.failure(), None);
        }
    }
}
