//! The network mode, with which a user restricts a device's network usage.

use larder_core::Error;
use serde::{Deserialize, Serialize};

/// How a device may use the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkMode {
    /// No restrictions.
    #[default]
    Online,
    /// Only requests that an application is waiting for are sent. Everything else is deferred.
    Metered,
    /// No content moves in either direction. Names stay up to date, so that the device can still be
    /// resumed from the web app.
    #[serde(alias = "offline")]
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

    /// Returns an error if this mode forbids transferring content. `can_wait` is true if no
    /// application is waiting for it.
    pub fn rejection(self, can_wait: bool) -> Option<Error> {
        match self {
            NetworkMode::Paused => Some(Error::unavailable(
                "this device is paused: run `larder resume`",
            )),
            NetworkMode::Metered if can_wait => {
                let message =
                    "the network is metered: changes are sent after `larder limit --online`";
                Some(Error::unavailable(message))
            }
            NetworkMode::Online | NetworkMode::Metered => None,
        }
    }
}
