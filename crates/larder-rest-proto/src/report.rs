//! Status reports that a device sends for a project it has mounted or published, and the commands
//! it receives in response. Both sides use these types, so any newly added field needs a default.

use larder_policy::TransferState;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The maximum length of each list (conflicts, fetches and problems) in a report.
pub const MAX_REPORTED_FILES: usize = 10;
/// The maximum length of a string in a report, in bytes. Files with longer paths are counted but
/// not listed.
pub const MAX_REPORTED_TEXT_BYTES: usize = 512;

/// The status of a device in one project.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceReport {
    /// The number from the event that requested this report.
    pub number: u64,
    /// The operating system, such as `Debian GNU/Linux 13 (trixie)`.
    pub system: String,
    /// The size of the device's cache, which all projects share, in bytes.
    pub kept_bytes: u64,
    /// The free disk space on the device, in bytes.
    pub free_bytes: u64,
    /// The number of local changes that have not been uploaded yet, including files that are still
    /// being written.
    pub unsent: u64,
    /// True if the device's transfers are paused.
    pub paused: bool,
    /// The number of files that were changed both on this device and elsewhere.
    pub conflicts: u64,
    /// Up to 10 of the conflicting files.
    pub conflict_files: Vec<ReportedConflict>,
    /// The number of files being downloaded.
    pub fetches: u64,
    /// Up to 10 of the files being downloaded.
    pub fetch_files: Vec<ReportedFetch>,
    /// The 10 most urgent problems of the whole device.
    #[serde(default)]
    pub problems: Vec<ReportedProblem>,
}

/// Something on a device that needs its user's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportedProblem {
    /// The kind of problem, such as `conflict`, `quota_full` or `project_gone`.
    pub code: String,
    /// What is wrong, in English.
    pub summary: String,
    /// What to do on the device, in English. Commands are enclosed in backticks.
    pub next_step: String,
}

/// A file that was changed both on a device and elsewhere.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReportedConflict {
    /// The ID of the conflict copy, for use in commands.
    pub id: String,
    /// The path of the file that holds the server's content.
    pub path: String,
    /// The path of the conflict copy, which holds the device's content.
    pub copy: String,
}

/// A file that a device is downloading.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReportedFetch {
    /// The file ID, for use in commands.
    pub id: String,
    /// The path in the project.
    pub path: String,
    /// The download status, with the same values as for transfers: `in_progress`, `pending` or
    /// `paused`.
    #[schema(value_type = String)]
    pub status: TransferState,
    /// True if the device is downloading the file because a sync rule pins it.
    pub pinned: bool,
    /// How many bytes of the file the device has.
    pub bytes_transferred: u64,
    /// The file size in bytes.
    pub total_bytes: u64,
    /// The average speed over the last ten seconds.
    pub speed_bytes_per_sec: u64,
}

/// An action that a user can trigger on a device. `pause` and `resume` apply to everything or to
/// the download of one file, and `cancel` cancels such a download. `free` frees the space used by
/// content that does not have to stay on the device. `keep_local`, `keep_server` and `keep_both`
/// resolve a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeviceAction {
    /// Equivalent to `larder pause`.
    Pause,
    /// Equivalent to `larder resume`.
    Resume,
    /// Equivalent to `larder admin cancel`.
    Cancel,
    /// Equivalent to `larder free`.
    Free,
    /// Equivalent to `larder conflicts --keep copy`.
    KeepLocal,
    /// Equivalent to `larder conflicts --keep file`.
    KeepServer,
    /// Equivalent to `larder conflicts --keep both`.
    KeepBoth,
}

/// A command for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceCommand {
    /// The action to perform.
    pub action: DeviceAction,
    /// The file ID, or null for the whole project.
    pub file: Option<u64>,
}

/// The response to a report. If it contains commands, the device executes them and then reports
/// again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceCommands {
    /// The commands, oldest first. Each command is delivered only once.
    #[serde(deserialize_with = "known_commands")]
    pub commands: Vec<DeviceCommand>,
    /// Up to 100 files that the device should fetch, most urgent first. Every response lists them
    /// again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wanted: Vec<WantedFile>,
}

/// An unfinished transfer that was requested for a device with a priority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WantedFile {
    /// The transfer to which the device reports its progress.
    pub transfer_id: String,
    /// The file ID.
    pub file: u64,
    /// The path that the file had when it was requested.
    pub path: String,
    /// From 1 to 10, where 10 is the most urgent.
    pub priority: u8,
    pub paused: bool,
}

/// Deserializes a list of commands, skipping any that this release does not understand.
fn known_commands<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<DeviceCommand>, D::Error> {
    let all = Vec::<Value>::deserialize(deserializer)?;
    Ok(all
        .into_iter()
        .filter_map(|command| serde_json::from_value(command).ok())
        .collect())
}

impl DeviceReport {
    /// Returns true if all lists and strings in the report are within their size limits.
    pub fn is_within_limits(&self) -> bool {
        let conflicts = self
            .conflict_files
            .iter()
            .flat_map(|file| [&file.id, &file.path, &file.copy]);
        let fetches = self
            .fetch_files
            .iter()
            .flat_map(|file| [&file.id, &file.path]);
        let problems = self
            .problems
            .iter()
            .flat_map(|problem| [&problem.code, &problem.summary, &problem.next_step]);
        let mut texts = conflicts
            .chain(fetches)
            .chain(problems)
            .chain([&self.system]);

        let lengths = [
            self.conflict_files.len(),
            self.fetch_files.len(),
            self.problems.len(),
        ];
        lengths.iter().all(|len| *len <= MAX_REPORTED_FILES)
            && texts.all(|text| text.len() <= MAX_REPORTED_TEXT_BYTES)
    }
}
