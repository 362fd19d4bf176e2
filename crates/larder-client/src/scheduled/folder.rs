//! The folders that a schedule syncs, and the schedules that the user has allowed on this device.
//!
//! Schedules are stored on the server, where others may change them. A device therefore only runs
//! schedules that its own user has allowed locally. Otherwise anyone with a stolen password could
//! read and replace any file on the device.
//!
//! | file | content |
//! |---|---|
//! | `~/.config/larder/schedules.json` | the allowed schedules |

use crate::state_file::save_json;
use larder_core::{Error, Result};
use larder_rest_proto::{Resolution, ScheduleEntry};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::PathBuf;

/// The file with the allowed schedules.
const ALLOWED_FILE: &str = "schedules.json";

/// The folders on this device that one server's schedules may sync.
#[derive(Clone, Debug, Default)]
pub struct DeviceFolders {
    /// The URL of the server.
    pub server: String,
    /// The user's configuration directory.
    pub config_dir: PathBuf,
    /// The home directory of the user, if there is one.
    pub home: Option<PathBuf>,
}

/// A pair of folders and their sync options, as in a [`ScheduleEntry`].
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct ScheduledFolders {
    local_path: Option<String>,
    remote_path: Option<String>,
    sync_deletions: bool,
    resolve_conflicts: Option<Resolution>,
}

/// Permission for one of a server's schedules to sync these folders.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct AllowedFolders {
    server: String,
    schedule: String,
    folders: ScheduledFolders,
}

impl DeviceFolders {
    /// Returns the folder that a schedule syncs on this device.
    ///
    /// # Errors
    /// `Invalid` if the schedule is a task that runs on the server, or if this user has no home
    /// directory.
    pub fn local_path(&self, schedule: &ScheduleEntry) -> Result<PathBuf> {
        let path = schedule.local_path.as_deref();
        let path =
            path.ok_or_else(|| Error::invalid("this schedule does not sync a folder on a device"))?;
        let home = self
            .home
            .as_ref()
            .ok_or_else(|| Error::invalid("this user has no home directory"))?;
        // If `path` is absolute, `join` discards the home directory.
        Ok(home.join(path.strip_prefix("~/").unwrap_or(path)))
    }

    /// Returns the trailing arguments of `larder sync` for a schedule.
    pub(super) fn arguments(&self, schedule: &ScheduleEntry) -> Result<Vec<OsString>> {
        let mut arguments: Vec<OsString> = vec!["--selective".into()];
        if !schedule.sync_deletions {
            arguments.push("--keep-deleted".into());
        }
        if let Some(resolution) = schedule.resolve_conflicts {
            arguments.push("--resolve".into());
            arguments.push(resolution.name().into());
        }
        // The following arguments are not options, even if they begin with a hyphen.
        arguments.push("--".into());
        arguments.push(self.local_path(schedule)?.into());
        arguments.push(schedule.remote_path.as_deref().unwrap_or_default().into());
        Ok(arguments)
    }

    /// Allows a schedule on this device, or revokes that permission.
    pub fn set_allowed(&self, schedule: &ScheduleEntry, is_allowed: bool) -> Result<()> {
        let entry = self.entry(schedule);
        let mut allowed_list = self.all_allowed()?;
        if allowed_list.contains(&entry) == is_allowed {
            return Ok(());
        }

        allowed_list.retain(|allowed| *allowed != entry);
        if is_allowed {
            allowed_list.push(entry);
        }

        std::fs::create_dir_all(&self.config_dir)
            .map_err(|e| Error::io(self.config_dir.display().to_string(), e))?;
        save_json(
            &Disk::new(self.config_dir.clone(), None),
            ALLOWED_FILE,
            &allowed_list,
        )
    }

    /// Returns true if a schedule is allowed on this device.
    pub(super) fn is_allowed(&self, schedule: &ScheduleEntry) -> Result<bool> {
        Ok(self.all_allowed()?.contains(&self.entry(schedule)))
    }

    /// Returns the entry that allows a schedule.
    fn entry(&self, schedule: &ScheduleEntry) -> AllowedFolders {
        let folders = ScheduledFolders {
            local_path: schedule.local_path.clone(),
            remote_path: schedule.remote_path.clone(),
            sync_deletions: schedule.sync_deletions,
            resolve_conflicts: schedule.resolve_conflicts,
        };
        AllowedFolders {
            server: self.server.clone(),
            schedule: schedule.schedule_id.clone(),
            folders,
        }
    }

    fn all_allowed(&self) -> Result<Vec<AllowedFolders>> {
        let path = self.config_dir.join(ALLOWED_FILE);
        let io_error = |e| Error::io(path.display().to_string(), e);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| io_error(e.into())),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(e) => Err(io_error(e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_paths_cannot_inject_options() {
        let schedule = ScheduleEntry {
            local_path: Some("/tmp/--watch".to_owned()),
            remote_path: Some("--max-delete=100".to_owned()),
            sync_deletions: false,
            resolve_conflicts: Some(Resolution::KeepBoth),
            ..ScheduleEntry::default()
        };
        let folders = DeviceFolders {
            home: Some("/home/ann".into()),
            ..DeviceFolders::default()
        };
        let expected = [
            "--selective",
            "--keep-deleted",
            "--resolve",
            "keep_both",
            "--",
            "/tmp/--watch",
            "--max-delete=100",
        ];
        assert_eq!(
            folders
                .arguments(&schedule)
                .expect("there is a home directory"),
            expected
        );
    }
}
