//! The ordinary local folders of a device, as the command line and the web app show them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The maximum number of folders in a device's report.
pub const MAX_REPORTED_FOLDERS: usize = 20;

/// A local folder that a device syncs or publishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceFolder {
    /// The folder on the device.
    pub local_path: String,
    /// The project and the folder in it.
    pub remote_path: String,
    /// The schedule that the folder belongs to, if any.
    pub schedule_id: Option<String>,
    pub state: FolderState,
    /// Why the folder has failed or is waiting, in English.
    pub reason: Option<String>,
    /// What to do on the device if the state is a problem, in English. Commands are enclosed in
    /// backticks.
    pub next_step: Option<String>,
}

/// What a device is doing about a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FolderState {
    /// The folder is stuck, or its last run has failed.
    Failed,
    /// The folder's schedule has to be approved on the device.
    Unapproved,
    /// The device's process is not running.
    Stopped,
    /// No run has finished yet, and none is in progress.
    NeverRan,
    /// Changes wait for the server, or for files that are in use.
    Waiting,
    /// Changes wait because of a pause, a metered network or a time window.
    Paused,
    /// A run is in progress.
    Syncing,
    /// The folder's schedule is disabled.
    Disabled,
    /// The last run succeeded. Later changes wait for the next scheduled run.
    Scheduled,
    /// The folder is watched, and has no changes left.
    UpToDate,
}

impl FolderState {
    /// Returns true if the device has done everything that is due.
    pub fn is_settled(self) -> bool {
        matches!(self, Self::Disabled | Self::Scheduled | Self::UpToDate)
    }
}

impl std::fmt::Display for FolderState {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Failed => "not in sync",
            Self::Unapproved => "not approved",
            Self::Stopped => "stopped",
            Self::NeverRan => "not synced yet",
            Self::Waiting => "waiting",
            Self::Paused => "paused",
            Self::Syncing => "syncing",
            Self::Disabled => "disabled",
            Self::Scheduled => "waiting for its next scheduled run",
            Self::UpToDate => "up to date",
        })
    }
}

impl DeviceFolder {
    /// Returns the state and its reason, in English.
    pub fn state_text(&self) -> String {
        match &self.reason {
            Some(reason) => format!("{}: {reason}", self.state),
            None => self.state.to_string(),
        }
    }
}
