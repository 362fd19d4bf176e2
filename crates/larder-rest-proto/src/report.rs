//! Status reports that a device sends, and the commands it receives in response. Both sides use
//! these types, so any newly added field needs a default.

use crate::ChangeAuthor;
use crate::device_folders::{DeviceFolder, MAX_REPORTED_FOLDERS};
use crate::{DeviceTransfer, PausedPath, TransferList, TransferTarget};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The maximum length of each list in a report. Uploads and downloads count separately.
pub const MAX_REPORTED_FILES: usize = 10;
/// The maximum length of a string in a report, in bytes. Files with longer paths are counted but
/// not listed.
pub const MAX_REPORTED_TEXT_BYTES: usize = 512;

/// A device's response to a request for its state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceReport {
    /// The number from the event that requested this report.
    pub number: u64,
    #[serde(flatten)]
    pub state: DeviceState,
}

/// The state of a device, across all its projects and folders.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceState {
    /// The operating system, such as `Debian GNU/Linux 13 (trixie)`.
    pub system: String,
    /// The size of the device's cache, which all projects share, in bytes.
    pub kept_bytes: u64,
    /// The free disk space on the device, in bytes.
    pub free_bytes: u64,
    /// Up to 10 transfers in each direction, and the totals of all.
    pub transfers: TransferList,
    /// The number of files that were changed both on this device and elsewhere.
    pub conflicts: u64,
    /// Up to 10 of the conflicting files.
    pub conflict_files: Vec<ReportedConflict>,
    /// Up to 20 synced and published folders.
    #[serde(default)]
    pub folders: Vec<DeviceFolder>,
    /// The 10 most urgent problems of the whole device.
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
    /// The ID of the project.
    pub project: String,
    /// The ID of the conflict copy, for use in commands.
    pub id: String,
    /// What happened.
    pub over: ConflictCause,
    /// The path of the item that has kept its name, or the previous path of a recovered item.
    pub path: String,
    /// Who wrote the version at `path`.
    pub by: ChangeAuthor,
    /// The path of the conflict copy or the recovered item. Null for a conflict with a deletion.
    pub copy: Option<String>,
    /// Who wrote the version at `copy`.
    pub copy_by: ChangeAuthor,
}

/// What led to a conflict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConflictCause {
    /// Both sides wrote to one path, and both versions were kept.
    #[default]
    Content,
    /// An item was kept although one side had deleted or moved it.
    Deleted,
    /// An item could not be saved in its place, and is in a recovery folder.
    Recovered,
}

/// An action that a user can trigger on a device. `pause`, `resume` and `cancel` apply to
/// transfers. `free` frees the space used by content that does not have to stay on the device.
/// `keep_local`, `keep_server` and `keep_both` resolve a conflict.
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
    /// Equivalent to `larder conflicts --keep original`.
    KeepServer,
    /// Equivalent to `larder conflicts --keep both`.
    KeepBoth,
}

/// A command for a device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceCommand {
    /// The action to perform.
    pub action: DeviceAction,
    /// A file or folder from the device's state. Without it, `pause`, `resume` and `free` apply to
    /// the whole device.
    pub target: Option<TransferTarget>,
    /// Applies the action to the folder that is this many levels above the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub levels_up: Option<u8>,
}

/// The response to a report. If it contains commands, the device executes them and then reports
/// again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeviceCommands {
    /// The commands, oldest first. Each command is delivered only once.
    #[serde(deserialize_with = "known_commands")]
    pub commands: Vec<DeviceCommand>,
    /// By project ID, up to 100 files that the device should fetch, most urgent first. Every
    /// response lists them again.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub wanted: BTreeMap<String, Vec<WantedFile>>,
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

fn fits(text: &str) -> bool {
    text.len() <= MAX_REPORTED_TEXT_BYTES
}

impl TransferTarget {
    /// Returns true if the target is short enough for a report or a command.
    pub fn is_within_limits(&self) -> bool {
        match self {
            Self::Node { project, node } => fits(project) && fits(node),
            Self::Local { path } => fits(path),
        }
    }
}

impl DeviceTransfer {
    /// Returns true if the strings are short enough for a report.
    pub fn is_within_limits(&self) -> bool {
        self.target.is_within_limits()
            && fits(&self.path)
            && self.reader.as_deref().is_none_or(fits)
    }
}

impl PausedPath {
    /// Returns true if the strings are short enough for a report.
    pub fn is_within_limits(&self) -> bool {
        self.target.is_within_limits() && fits(&self.path)
    }
}

impl DeviceState {
    /// Adds the state of a second data directory that uses the same login.
    pub fn add(&mut self, other: Self) {
        self.kept_bytes = self.kept_bytes.saturating_add(other.kept_bytes);
        self.free_bytes = self.free_bytes.min(other.free_bytes);
        self.transfers.add(other.transfers);
        self.conflicts = self.conflicts.saturating_add(other.conflicts);
        self.conflict_files.extend(other.conflict_files);
        self.folders.extend(other.folders);
        self.problems.extend(other.problems);
    }

    /// Returns true if all lists and strings in the report are within their size limits.
    pub fn is_within_limits(&self) -> bool {
        let conflicts = self.conflict_files.iter().flat_map(|file| {
            let (by, copy_by) = (&file.by, &file.copy_by);
            [
                &file.copy,
                &by.user,
                &by.device,
                &copy_by.user,
                &copy_by.device,
            ]
            .into_iter()
            .flatten()
            .chain([&file.project, &file.id, &file.path])
        });
        let problems = self
            .problems
            .iter()
            .flat_map(|problem| [&problem.code, &problem.summary, &problem.next_step]);
        let folders = self.folders.iter().flat_map(|folder| {
            let optional = [&folder.schedule_id, &folder.reason, &folder.next_step];
            optional
                .into_iter()
                .flatten()
                .chain([&folder.local_path, &folder.remote_path])
        });
        let mut texts = conflicts
            .chain(problems)
            .chain(folders)
            .chain([&self.system]);

        let TransferList {
            transfers, paused, ..
        } = &self.transfers;
        let lengths = [
            self.conflict_files.len(),
            transfers.len().div_ceil(2),
            paused.len(),
            self.problems.len(),
        ];
        lengths.iter().all(|len| *len <= MAX_REPORTED_FILES)
            && self.folders.len() <= MAX_REPORTED_FOLDERS
            && texts.all(|text| fits(text))
            && transfers.iter().all(|row| row.transfer.is_within_limits())
            && paused.iter().all(PausedPath::is_within_limits)
    }
}
