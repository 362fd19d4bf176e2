//! The stored list of a device's folders. Only the process that has the data directory open
//! changes it.

use crate::state_file::read_json;
use larder_client::save_json;
use larder_core::{Error, KeepHosted, Result};
use larder_rest_proto::{Resolution, ScheduleEntry, ScheduleType};
use larder_store::log::Disk;
use larder_system::json_path;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The list's name in the data directory.
pub const FOLDERS_FILE: &str = "folders.json";

/// A local folder, and what the user wants the device to do with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Folder {
    /// The absolute path, without symlinks.
    #[serde(with = "json_path")]
    pub local: PathBuf,
    /// The project's ID, so that another project cannot receive the files by taking its name.
    pub project: String,
    /// The project's name when the folder was added.
    pub project_name: String,
    /// The folder in the project, starting with a slash. For a synced folder, it follows moves.
    pub remote: String,
    /// Larder's own files according to the command that added the folder, which may have other
    /// settings than the device's process.
    pub own_files: Vec<StoredPath>,
    /// What happens to the files.
    pub mode: FolderMode,
    /// The schedule that triggers the runs. Without one, every change does.
    pub schedule: Option<Approval>,
}

/// A path that need not be UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPath(#[serde(with = "json_path")] pub PathBuf);

/// What happens to the files of a folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FolderMode {
    /// Each side receives the changes of the other.
    Sync(SyncOptions),
    /// The project lists the files, and their content stays here until someone reads it.
    Publish(PublishOptions),
}

/// The options of a published folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublishOptions {
    /// How much of the content the server keeps after others have read it.
    pub keep: KeepHosted,
    /// Whether to also publish new items that only their owner may read.
    #[serde(default)]
    pub with_owner_only: bool,
    /// The percentage of files that may be missing from an empty or replaced folder. The next scan
    /// clears it, so that a disk that is missing later is not taken for a deletion.
    pub max_delete: Option<u8>,
}

/// The options that apply to every run of a synced folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncOptions {
    /// The directory that holds the journals of synced folders.
    #[serde(with = "json_path")]
    pub state_root: PathBuf,
    /// How to resolve files that changed on both sides. The default is to keep both.
    pub resolve: Option<Resolution>,
    /// Whether a deletion stays on its own side.
    pub keep_deleted: bool,
    /// The percentage of files above which deletions are held back.
    pub max_delete: Option<u8>,
    /// Whether to skip what the device's rules exclude.
    pub is_selective: bool,
    /// Whether to sync extended attributes.
    pub with_xattrs: bool,
}

/// A schedule as the user has approved it. If the server changes any of these fields, the schedule
/// needs approval again. Otherwise, anyone with a stolen password could read and replace any file
/// on the device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The schedule's ID.
    pub id: String,
    /// The device that the schedule belongs to, which a new login may replace.
    pub(crate) device_id: Option<String>,
    pub(crate) local_path: Option<String>,
    pub(crate) remote_path: Option<String>,
    pub(crate) sync_deletions: bool,
    pub(crate) resolve_conflicts: Option<Resolution>,
    /// Whether every change triggers a run. A migrated approval covers neither this nor the device,
    /// and names its project instead of binding it, until the device has seen the schedule.
    pub(crate) is_watched: Option<bool>,
}

impl From<&ScheduleEntry> for Approval {
    fn from(schedule: &ScheduleEntry) -> Self {
        Self {
            id: schedule.schedule_id.clone(),
            device_id: schedule.device_id.clone(),
            local_path: schedule.local_path.clone(),
            remote_path: schedule.remote_path.clone(),
            sync_deletions: schedule.sync_deletions,
            resolve_conflicts: schedule.resolve_conflicts,
            is_watched: Some(schedule.schedule_type == ScheduleType::OnChange),
        }
    }
}

impl Folder {
    /// Returns the project's name and the folder in it, such as `home/docs`.
    pub fn remote_path(&self) -> String {
        format!("{}{}", self.project_name, self.remote.trim_end_matches('/'))
    }

    /// Returns true if the folder is published rather than synced.
    pub fn is_published(&self) -> bool {
        matches!(self.mode, FolderMode::Publish(_))
    }

    /// Returns the ID of the folder's schedule.
    pub fn schedule_id(&self) -> Option<&str> {
        self.schedule.as_ref().map(|approval| approval.id.as_str())
    }

    /// Returns true if the user has approved exactly `schedule` for this folder.
    pub(crate) fn approves(&self, schedule: &ScheduleEntry) -> bool {
        let Some(approval) = &self.schedule else {
            return false;
        };
        let mut wanted = Approval::from(schedule);
        if self.has_partial_approval() {
            wanted.is_watched = None;
            wanted.device_id.clone_from(&approval.device_id);
        }
        *approval == wanted
    }

    /// Returns true if the folder has a migrated approval, whose schedule the device has yet to see.
    pub(super) fn has_partial_approval(&self) -> bool {
        self.schedule
            .as_ref()
            .is_some_and(|approval| approval.is_watched.is_none())
    }

    /// Returns true if every change triggers a run.
    pub(crate) fn is_watched(&self) -> bool {
        self.schedule
            .as_ref()
            .is_none_or(|approval| approval.is_watched == Some(true))
    }

    /// Returns true if the two folders cannot run at the same time.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        // A folder can be published in several places, but has only one sync marker.
        let is_same_place = self.project == other.project && self.remote == other.remote;
        self.local == other.local
            && self.is_published() == other.is_published()
            && (is_same_place || !self.is_published())
    }

    /// Returns true if the two folders differ at most in their options and triggers.
    pub(super) fn is_same_pair(&self, other: &Self) -> bool {
        self.overlaps(other) && self.project == other.project && self.remote == other.remote
    }
}

/// Why a folder needs the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub reason: String,
    pub hint: Option<String>,
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        Self {
            reason: error.to_string(),
            hint: error.hint().map(str::to_owned),
        }
    }
}

/// An entry of the list. It has no times, so that an ordinary run does not rewrite the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    pub folder: Folder,
    pub state: EntryState,
    pub has_run: bool,
    /// Why the last run failed, for a folder that is not watched.
    pub failure: Option<Failure>,
}

/// Whether a stored folder runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EntryState {
    Enabled,
    /// The user has disabled the folder's schedule.
    Disabled,
    /// The folder's schedule ended when this machine logged in as a new device.
    Orphaned,
}

/// Returns the folders in the data directory `data`, whether or not a process is running them.
///
/// # Errors
/// `Corrupt` if the list cannot be decoded, and I/O errors.
pub fn stored(data: &Path) -> Result<Vec<Folder>> {
    Ok(read(data)?.into_iter().map(|entry| entry.folder).collect())
}

pub(crate) fn read(data: &Path) -> Result<Vec<Entry>> {
    let hint = "move that file elsewhere, run `larder stop`, and add the folders again";
    let entries = read_json(data, FOLDERS_FILE).map_err(|error| error.with_hint(hint))?;
    Ok(entries.unwrap_or_default())
}

pub(crate) fn save(data: &Path, entries: &[Entry]) -> Result<()> {
    save_json(&Disk::new(data.to_owned(), None), FOLDERS_FILE, &entries)
}
