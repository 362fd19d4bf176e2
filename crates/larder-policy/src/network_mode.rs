//! The network mode, with which a user restricts a device's network usage, and the gate that
//! decides which content may move.

use crate::Direction;
use larder_core::{Error, Timestamp};
use serde::{Deserialize, Serialize};

/// How a device may use the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkMode {
    /// No restrictions.
    #[default]
    Online,
    /// Only reads and explicit commands transfer content. Everything else is deferred.
    Metered,
    /// No content moves in either direction. Names stay up to date, so that the device can still be
    /// resumed from the web app.
    Paused,
}

impl NetworkMode {
    /// Returns the name of the mode as shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            NetworkMode::Online => "online",
            NetworkMode::Metered => "metered",
            NetworkMode::Paused => "paused",
        }
    }
}

/// Decides whether a device's content may move. Every source of transfers asks the same gate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The device's network mode.
    pub mode: NetworkMode,
    /// The end of the current time window, if the upload limit is 0 in that window.
    pub uploads_resume_at: Option<Timestamp>,
}

/// Why content has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The user has paused the device.
    Paused,
    /// The network is metered.
    Metered,
    /// The upload limit is 0 at this time of day.
    OutsideWindow,
}

impl Gate {
    /// Returns why content may not move in `direction`, or `None` if it may. `is_explicit` is true
    /// for an application's read, and for a command that the user is waiting for.
    pub fn hold(self, direction: Direction, is_explicit: bool) -> Option<Hold> {
        let is_outside_window = direction == Direction::Up && self.uploads_resume_at.is_some();
        match self.mode {
            NetworkMode::Paused => Some(Hold::Paused),
            NetworkMode::Metered if !is_explicit => Some(Hold::Metered),
            _ if is_outside_window => Some(Hold::OutsideWindow),
            NetworkMode::Online | NetworkMode::Metered => None,
        }
    }
}

impl Hold {
    /// Returns the error for a transfer that is held, which says how to lift the hold.
    pub fn error(self) -> Error {
        let message = match self {
            Hold::Paused => "this device is paused: run `larder resume`",
            Hold::Metered => {
                "the network is metered: changes are sent after `larder limit --online`"
            }
            Hold::OutsideWindow => {
                "uploads are paused at this time, as `larder limit` shows: `larder limit --up \
                 auto` removes the pause"
            }
        };
        Error::unavailable(message).held()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_requests_pass_a_metered_network_but_not_a_pause_or_a_window() {
        let holds = |mode, direction| {
            let uploads_resume_at = Some(Timestamp(1));
            let gate = Gate {
                mode,
                uploads_resume_at,
            };
            [false, true].map(|is_explicit| gate.hold(direction, is_explicit))
        };
        let [paused, metered, window] =
            [Hold::Paused, Hold::Metered, Hold::OutsideWindow].map(Some);

        assert_eq!(holds(NetworkMode::Online, Direction::Down), [None; 2]);
        assert_eq!(holds(NetworkMode::Online, Direction::Up), [window; 2]);
        assert_eq!(
            holds(NetworkMode::Metered, Direction::Down),
            [metered, None]
        );
        assert_eq!(
            holds(NetworkMode::Metered, Direction::Up),
            [metered, window]
        );
        assert_eq!(holds(NetworkMode::Paused, Direction::Down), [paused; 2]);
    }
}
