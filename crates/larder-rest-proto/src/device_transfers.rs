//! A device's list of transfers. The command line, the desktop and the web app all show this list.

use larder_policy::NetworkMode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A file whose content is moving to or from a device, or is waiting to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceTransfer {
    pub direction: TransferDirection,
    pub cause: TransferCause,
    /// Identifies the file in commands.
    pub target: TransferTarget,
    /// The path to show: an absolute path on the device, or `PROJECT/PATH`.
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

/// What a device is transferring, in both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferList {
    /// How the device may use the network: `online`, `metered` or `paused`.
    #[schema(value_type = String)]
    pub mode: NetworkMode,
    /// The first transfers of each direction, starting with the active ones.
    pub transfers: Vec<ListedTransfer>,
    pub up: TransferTotals,
    pub down: TransferTotals,
    /// The files and folders that the user has paused, even if nothing is waiting there.
    pub paused: Vec<PausedPath>,
    /// The number of changes that the server lacks, including renames and files that are still
    /// being written.
    pub unsent_changes: u64,
    /// Whether the pinned files are on the device. `none` in the list for a part of a project.
    #[serde(default)]
    pub pins: PinState,
}

/// Whether everything that is pinned is on a device. If several states apply, the last one counts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum PinState {
    /// Nothing is pinned.
    #[default]
    None,
    /// Every pinned file that the device knows of can be read offline.
    Complete,
    /// The device has yet to look at some folders or changes.
    Checking,
    /// Pinned files are being downloaded, or are waiting for the reason in their transfers.
    Fetching,
    /// An error holds up a pinned file, and the device's problems say why. The device keeps trying.
    Blocked,
}

impl PinState {
    /// Returns true if no pinned file is missing.
    pub fn is_settled(self) -> bool {
        matches!(self, Self::None | Self::Complete)
    }
}

/// A transfer with its estimated end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedTransfer {
    #[serde(flatten)]
    pub transfer: DeviceTransfer,
    /// The seconds left at the current speed. Null unless content is moving.
    pub left_s: Option<u64>,
}

/// The sum of all unfinished transfers in one direction, including those that are not listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferTotals {
    pub files: u64,
    pub done_bytes: u64,
    pub total_bytes: u64,
    pub speed_bytes_per_s: u64,
    /// The seconds until all files are done. Null if that is unknown, for example because one of
    /// them is paused.
    pub left_s: Option<u64>,
    /// `active` if content is moving, and otherwise the state of the first transfer, if any.
    pub state: Option<TransferActivity>,
    /// True if more pinned files may follow, which have not been counted yet.
    pub is_counting: bool,
}

/// A file or folder that the user has paused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PausedPath {
    pub target: TransferTarget,
    /// The path to show, as for a transfer.
    pub path: String,
}

impl TransferList {
    /// Adds the list of another device process.
    pub fn add(&mut self, other: Self) {
        if other.mode == NetworkMode::Paused {
            self.mode = other.mode;
        }
        self.transfers.extend(other.transfers);
        self.up.add(other.up);
        self.down.add(other.down);
        self.paused.extend(other.paused);
        self.unsent_changes = self.unsent_changes.saturating_add(other.unsent_changes);
        self.pins = self.pins.max(other.pins);
    }
}

impl TransferTotals {
    /// Adds the totals of another device process.
    pub fn add(&mut self, other: Self) {
        self.left_s = match (self.files, other.files) {
            (0, _) => other.left_s,
            (_, 0) => self.left_s,
            _ => self.left_s.zip(other.left_s).map(|(a, b)| a.max(b)),
        };
        self.files = self.files.saturating_add(other.files);
        self.done_bytes = self.done_bytes.saturating_add(other.done_bytes);
        self.total_bytes = self.total_bytes.saturating_add(other.total_bytes);
        self.speed_bytes_per_s = self
            .speed_bytes_per_s
            .saturating_add(other.speed_bytes_per_s);
        self.state = self.state.into_iter().chain(other.state).min();
        self.is_counting |= other.is_counting;
    }
}

impl DeviceTransfer {
    /// Returns true for the upload of a file outside the mounts that its receiver still lacks.
    /// Content that is served to a reader on request does not count.
    pub fn is_unsent_local_file(&self) -> bool {
        use TransferCause::{Copy, Send, Sync};
        self.direction == TransferDirection::Up && matches!(self.cause, Sync | Copy | Send)
    }
}

impl TransferActivity {
    /// Returns true if the transfer is active, or only waits for its turn.
    pub fn is_running(self) -> bool {
        matches!(self, Self::Active | Self::Queued)
    }
}
