//! What a device reports about a project that it has mounted or published, and the orders that it gets in
//! return. Both ends use these types, so a field that is added later needs a default.

use larder_policy::TransferState;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The most conflicts, and the most fetches, that a report lists.
pub const REPORTED_MAX: usize = 10;
/// The longest text in a report, in bytes. Files with longer paths are only counted.
pub const REPORTED_TEXT_MAX_BYTES: usize = 512;

/// The state of a device in one project.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceReport {
    /// The number in the event that asked for the report.
    pub number: u64,
    /// The operating system, such as `Debian GNU/Linux 13 (trixie)`.
    pub system: String,
    /// What the device stores of the project, in bytes.
    pub kept_bytes: u64,
    /// The free space of its disk, in bytes.
    pub free_bytes: u64,
    /// The number of changes that it has not sent yet.
    pub unsent: u64,
    /// True if it pauses what it sends, what it fetches, or both.
    pub paused: bool,
    /// The number of files that were changed both there and elsewhere.
    pub conflicts: u64,
    /// Up to 10 of them.
    pub conflict_files: Vec<ReportedConflict>,
    /// The number of files that it is fetching.
    pub fetches: u64,
    /// Up to 10 of them.
    pub fetch_files: Vec<ReportedFetch>,
}

/// A file that was changed both on a device and elsewhere.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReportedConflict {
    /// The id of the copy, for orders.
    pub id: String,
    /// The path of the file with the content of the server.
    pub path: String,
    /// The path of the copy with the content of the device.
    pub copy: String,
}

/// A file that a device is fetching.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReportedFetch {
    /// The id of the file, for orders.
    pub id: String,
    /// The path in the project.
    pub path: String,
    /// The state, in the words of transfers: `in_progress`, `pending` or `paused`.
    #[schema(value_type = String)]
    pub status: TransferState,
    /// True if the device fetches it because a rule keeps it there.
    pub pinned: bool,
    /// The part of the file that the device has, in bytes.
    pub bytes_transferred: u64,
    /// The size of the file.
    pub total_bytes: u64,
    /// The mean speed over the last ten seconds.
    pub speed_bytes_per_sec: u64,
}

/// What a user lets a device do: `pause` or `resume` everything or the fetch of a file, `cancel` that fetch,
/// `free` the space of what need not stay, or settle a conflict with `keep_local`, `keep_server` or
/// `keep_both`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeviceAction {
    /// As `larder pause`.
    Pause,
    /// As `larder resume`.
    Resume,
    /// As `larder admin cancel`.
    Cancel,
    /// As `larder free`.
    Free,
    /// As `larder conflicts --keep local`.
    KeepLocal,
    /// As `larder conflicts --keep server`.
    KeepServer,
    /// As `larder conflicts --keep both`.
    KeepBoth,
}

/// An order for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceOrder {
    /// What to do.
    pub action: DeviceAction,
    /// The id of the file; null for the whole project.
    pub file: Option<u64>,
}

/// The answer to a report. A device that gets orders carries them out, and reports again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceOrders {
    /// The orders, oldest first. Each is in one answer only.
    #[serde(deserialize_with = "known_orders")]
    pub orders: Vec<DeviceOrder>,
}

/// Reads orders, without those that only later releases know.
fn known_orders<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<DeviceOrder>, D::Error> {
    let all = Vec::<Value>::deserialize(from)?;
    Ok(all.into_iter().filter_map(|order| serde_json::from_value(order).ok()).collect())
}

impl DeviceReport {
    /// Returns true if its lists and texts are within their limits.
    pub fn is_short(&self) -> bool {
        let conflicts = self.conflict_files.iter().flat_map(|file| [&file.id, &file.path, &file.copy]);
        let fetches = self.fetch_files.iter().flat_map(|file| [&file.id, &file.path]);
        let mut texts = conflicts.chain(fetches).chain([&self.system]);
        self.conflict_files.len().max(self.fetch_files.len()) <= REPORTED_MAX
            && texts.all(|text| text.len() <= REPORTED_TEXT_MAX_BYTES)
    }
}
