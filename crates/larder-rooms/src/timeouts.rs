//! Transfer timeouts, which are all derived from the server's `--client-timeout`.

use std::time::Duration;

/// How long a room waits for a participant that has stalled or disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomTimeouts {
    /// A transfer is canceled after this time without activity, if both sides are connected and
    /// neither has paused. The default is 30 s.
    pub stall: Duration,
}

impl Default for RoomTimeouts {
    fn default() -> Self {
        Self {
            stall: Duration::from_secs(30),
        }
    }
}

impl RoomTimeouts {
    /// Returns the time after which a silent socket is closed.
    ///
    /// A machine that goes to sleep does not close its sockets. This time is shorter than the stall
    /// timeout, so that such a machine counts as disconnected and its transfers wait for it.
    pub fn socket_silence(self) -> Duration {
        self.stall * 4 / 5
    }

    /// Returns the time after which a transfer is canceled if its sender stays disconnected.
    pub(crate) fn sender_disconnect(self) -> Duration {
        self.stall * 4
    }

    /// Returns how long one transfer may hold up the other transfers that share its sender's
    /// socket.
    pub(crate) fn starvation(self) -> Duration {
        self.stall / 6
    }

    /// Returns the time after which missing parts are requested again, in case a request was lost.
    pub(crate) fn request_retry(self) -> Duration {
        self.stall / 3
    }
}
