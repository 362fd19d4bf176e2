//! A device's list of transfers. The command line, the desktop and the web app all show this list.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A file whose content is moving to or from a device, or is waiting to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceTransfer {
    pub direction: TransferDirection,
    pub cause: TransferCause,
    /// Identifies the file in commands.
    pub target: TransferTarget,
    /// The path to show: `PROJECT/PATH` for a file in a mount, and otherwise an absolute path.
    pub path: String,
    /// The program that is reading the file, or the peer that is receiving it.
    pub reader: Option<String>,
    /// The bytes that the receiver has, including those that it had before.
    pub done_bytes: u64,
    /// The size of the file.
    pub total_bytes: u64,
    /// The average speed over the last ten seconds.
    pub speed_bytes_per_s: u64,
    pub state: TransferActivity,
}

/// `up` if content leaves the device, and `down` if it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransferDirection {
    Up,
    Down,
}

/// Why a device transfers a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransferCause {
    /// The file was saved in a mount.
    Save,
    /// A program is reading the file in a mount.
    Read,
    /// The user requested the file with `larder fetch`.
    Fetch,
    /// A rule keeps the file on the device.
    Pin,
    /// The file is in a synced folder.
    Sync,
    /// The file is in a published folder.
    Publish,
    /// Another device on the same network requested the file.
    Peer,
    /// `larder copy`.
    Copy,
    /// `larder send`.
    Send,
    /// `larder receive`.
    Receive,
}

/// A file or folder whose transfers can be paused, resumed and canceled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum TransferTarget {
    /// A file or folder in a project that the device mirrors, by their IDs.
    Node { project: String, node: String },
    /// An absolute path outside the mounts, with `%XX` for `%` and for bytes that are not UTF-8.
    Local { path: String },
}

/// What a transfer is doing, or why it is waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TransferActivity {
    /// Content is moving.
    Active,
    /// Other transfers go first.
    Queued,
    /// The user has paused the file, a folder above it, or the device.
    Paused,
    /// The server is unreachable.
    Offline,
    /// The network is metered.
    Metered,
    /// The upload limit is 0 at this time of day.
    OutsideWindow,
    /// The transfer cannot continue, and the device's problems say why.
    Blocked,
}
