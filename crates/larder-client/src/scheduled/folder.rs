//! The folders that a schedule synchronises, and the schedules that the user has allowed on this device.
//!
//! The server has all schedules, and others may change them there. So a device runs only schedules that its
//! own user has allowed on it. Otherwise a thief of a password could read and replace any file.
//!
//! | file | content |
//! |---|---|
//! | `~/.config/larder/schedules.json` | what the user has allowed |
//!
//! See `docs/decisions/0302-devices-run-only-what-was-allowed-on-them.md`.

use crate::saved::save_json;
use larder_core::{Error, Result};
use larder_messages::{Resolution, ScheduleEntry};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::PathBuf;

/// The file with the allowed schedules.
const ALLOWED: &str = "schedules.json";

/// The folders of this device that the schedules of one server may synchronise.
#[derive(Clone, Debug, Default)]
pub struct DeviceFolders {
    /// The URL of the server.
    pub server: String,
    /// The folder with the settings of the user.
    pub config: PathBuf,
    /// The home directory of the user, if there is one.
    pub home: Option<PathBuf>,
}

/// Two folders, and how they are synchronised, as in a [`ScheduleEntry`].
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct ScheduledFolders {
    local_path: Option<String>,
    remote_path: Option<String>,
    sync_deletions: bool,
    resolve_conflicts: Option<Resolution>,
}

/// Folders that a schedule of a server may synchronise.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct AllowedFolders {
    server: String,
    schedule: String,
    folders: ScheduledFolders,
}

impl DeviceFolders {
    /// Returns the folder of a schedule on this device.
    ///
    /// # Errors
    /// `Invalid` for a task of the server, and if this user has no home directory.
    pub fn local_path(&self, schedule: &ScheduleEntry) -> Result<PathBuf> {
        let path = schedule.local_path.as_deref();
        let path = path.ok_or_else(|| Error::invalid("this schedule is about no folder of a device"))?;
        let home = self.home.as_ref().ok_or_else(|| Error::invalid("this user has no home directory"))?;
        // An absolute path replaces that of the home directory.
        Ok(home.join(path.strip_prefix("~/").unwrap_or(path)))
    }

    /// Returns the last arguments of `larder sync` for a schedule.
    pub(super) fn arguments(&self, schedule: &ScheduleEntry) -> Result<Vec<OsString>> {
        let mut arguments: Vec<OsString> = Vec::new();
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

    /// Allows a schedule on this device, or takes that back.
    pub fn set_allowed(&self, schedule: &ScheduleEntry, is_allowed: bool) -> Result<()> {
        let new = self.entry(schedule);
        let mut all = self.all_allowed()?;
        if all.contains(&new) == is_allowed {
            return Ok(());
        }
        all.retain(|allowed| *allowed != new);
        all.extend(is_allowed.then_some(new));
        std::fs::create_dir_all(&self.config).map_err(|e| Error::io(self.config.display().to_string(), e))?;
        save_json(&Disk::new(self.config.clone(), None), ALLOWED, &all)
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
        AllowedFolders { server: self.server.clone(), schedule: schedule.schedule_id.clone(), folders }
    }

    fn all_allowed(&self) -> Result<Vec<AllowedFolders>> {
        let path = self.config.join(ALLOWED);
        let failed = |e| Error::io(path.display().to_string(), e);
        match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| failed(e.into())),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(e) => Err(failed(e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_adds_no_option_to_the_command() {
        let schedule = ScheduleEntry {
            local_path: Some("/tmp/--watch".to_owned()),
            remote_path: Some("--max-delete=100".to_owned()),
            sync_deletions: false,
            resolve_conflicts: Some(Resolution::KeepBoth),
            ..ScheduleEntry::default()
        };
        let folders = DeviceFolders { home: Some("/home/ann".into()), ..DeviceFolders::default() };
        let expected = ["--keep-deleted", "--resolve", "keep_both", "--", "/tmp/--watch", "--max-delete=100"];
        assert_eq!(folders.arguments(&schedule).expect("there is a home directory"), expected);
    }
}
