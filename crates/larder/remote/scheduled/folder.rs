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

use crate::config::data_directory::save_json;
use crate::config::paths::{config_directory, home};
use larder_core::{Error, Result};
use larder_rest::messages::{ScheduleEntry, ScheduleType};
use larder_store::log::Disk;
use larder_team::Resolution;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::path::PathBuf;

/// The file with the allowed schedules.
const ALLOWED: &str = "schedules.json";

/// A schedule of a folder.
#[derive(Clone, Debug, Default)]
pub struct ScheduledFolder {
    pub schedule_id: String,
    /// True if the device watches the folder, and synchronises each change.
    pub is_watched: bool,
    /// The folders that it synchronises.
    pub folders: ScheduledFolders,
}

/// Two folders, and how they are synchronised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduledFolders {
    /// The folder on the device.
    pub local_path: Option<String>,
    /// The project, and the folder in it.
    pub remote_path: Option<String>,
    /// Deletions are synchronised, too.
    pub sync_deletions: bool,
    /// The policy for files that were changed on both sides.
    pub resolve_conflicts: Option<Resolution>,
}

/// Folders that a schedule of a server may synchronise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AllowedFolders {
    server: String,
    schedule: String,
    folders: ScheduledFolders,
}

impl From<ScheduleEntry> for ScheduledFolder {
    fn from(entry: ScheduleEntry) -> Self {
        let ScheduleEntry { local_path, remote_path, sync_deletions, resolve_conflicts, .. } = entry;
        Self {
            schedule_id: entry.schedule_id,
            is_watched: entry.schedule_type == ScheduleType::OnChange,
            folders: ScheduledFolders { local_path, remote_path, sync_deletions, resolve_conflicts },
        }
    }
}

impl ScheduledFolder {
    /// Returns the path on this device.
    ///
    /// # Errors
    /// `Invalid` for a task of the server, and if this user has no home directory.
    pub fn local_path(&self) -> Result<PathBuf> {
        let path = self.folders.local_path.as_deref();
        let path = path.ok_or_else(|| Error::invalid("this schedule is about no folder of a device"))?;
        let home = home().ok_or_else(|| Error::invalid("this user has no home directory"))?;
        // An absolute path replaces that of the home directory.
        Ok(home.join(path.strip_prefix("~/").unwrap_or(path)))
    }

    /// Returns the last arguments of `larder sync`.
    ///
    /// # Errors
    /// Errors from [`ScheduledFolder::local_path`].
    pub fn arguments(&self) -> Result<Vec<OsString>> {
        let ScheduledFolders { remote_path, sync_deletions, resolve_conflicts, .. } = &self.folders;
        let mut arguments: Vec<OsString> = Vec::new();
        if !sync_deletions {
            arguments.push("--keep-deleted".into());
        }
        if let Some(resolution) = resolve_conflicts {
            arguments.push("--resolve".into());
            arguments.push(resolution.name().into());
        }
        // The following arguments are not options, even if they begin with a hyphen.
        arguments.push("--".into());
        arguments.push(self.local_path()?.into());
        arguments.push(remote_path.as_deref().unwrap_or_default().into());
        Ok(arguments)
    }

    /// Returns the entry that allows it, as a schedule of `server`.
    fn to_allowed(&self, server: &str) -> AllowedFolders {
        let Self { schedule_id, folders, .. } = self;
        AllowedFolders { server: server.to_owned(), schedule: schedule_id.clone(), folders: folders.clone() }
    }
}

/// Allows a schedule of `server` on this device.
///
/// # Errors
/// `Invalid` if this user has no home directory; errors of the disk.
pub fn allow(server: &str, schedule: &ScheduledFolder) -> Result<()> {
    change(server, schedule, true)
}

/// Takes back what [`allow`] has done.
///
/// # Errors
/// Errors of [`allow`].
pub fn forbid(server: &str, schedule: &ScheduledFolder) -> Result<()> {
    change(server, schedule, false)
}

fn change(server: &str, schedule: &ScheduledFolder, is_allowed: bool) -> Result<()> {
    let new = schedule.to_allowed(server);
    let mut all = all_allowed()?;
    if all.contains(&new) == is_allowed {
        return Ok(());
    }
    all.retain(|allowed| *allowed != new);
    all.extend(is_allowed.then_some(new));
    let folder = directory()?;
    std::fs::create_dir_all(&folder).map_err(|e| Error::io(folder.display().to_string(), e))?;
    save_json(&Disk::new(folder, None), ALLOWED, &all)
}

/// Returns true if a schedule of `server` is allowed on this device.
///
/// # Errors
/// Errors of [`allow`].
pub fn is_allowed(server: &str, schedule: &ScheduledFolder) -> Result<bool> {
    Ok(all_allowed()?.contains(&schedule.to_allowed(server)))
}

fn all_allowed() -> Result<Vec<AllowedFolders>> {
    let path = directory()?.join(ALLOWED);
    let failed = |e| Error::io(path.display().to_string(), e);
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|e| failed(e.into())),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(failed(e)),
    }
}

fn directory() -> Result<PathBuf> {
    config_directory().ok_or_else(|| Error::invalid("this user has no home directory"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_adds_no_option_to_the_command() {
        let folders = ScheduledFolders {
            local_path: Some("/tmp/--watch".to_owned()),
            remote_path: Some("--max-delete=100".to_owned()),
            sync_deletions: false,
            resolve_conflicts: Some(Resolution::KeepBoth),
        };
        let schedule = ScheduledFolder { folders, ..ScheduledFolder::default() };
        let expected = ["--keep-deleted", "--resolve", "keep_both", "--", "/tmp/--watch", "--max-delete=100"];
        assert_eq!(schedule.arguments().expect("there is a home directory"), expected);
    }
}
