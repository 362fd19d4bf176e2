//! Turns the approvals of schedules into entries of their device's list of folders.
//!
//! Up to 6d78432d, `schedules.json` in the configuration directory held the approvals for all
//! servers, and the unit `larder-schedules.service` ran them. Such an approval names neither the
//! project's ID nor the type of the schedule, and may have outlived its schedule. The entry therefore
//! does nothing until the device has found its schedule on the server.

use super::{io_error, lock, sync_folder};
use crate::credentials::RegisteredServer;
use crate::folders::list::{self, Entry, EntryState};
use crate::folders::pair::{PairRecord, SyncPair, default_state_root};
use crate::folders::{Approval, Folder, FolderMode, StoredPath, SyncOptions, device_unit};
use crate::project_url::{device_directory, is_device_of, prepare_all};
use crate::state_file::read_json;
use larder_client::save_json;
use larder_core::{DrivePath, Result};
use larder_rest_proto::{DeviceFolder, FolderState, Resolution};
use larder_store::log::Disk;
use larder_sync::folder::{MARKER_DIR, has_journal};
use larder_system::data_directory::{contains_drive, is_device};
use larder_system::paths;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind::{AlreadyExists, NotFound};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The file with the approvals, in the configuration directory.
const APPROVALS_FILE: &str = "schedules.json";
/// The unit that ran the schedules.
const OLD_UNIT: &str = "larder-schedules.service";
/// Where `systemctl --user enable` links a unit, relative to the home directory.
const ENABLED_UNITS_DIR: &str = ".config/systemd/user/default.target.wants";
/// The maximum number of symlinks in a path. Source: path_resolution(7).
const MAX_SYMLINKS: u32 = 40;

/// An entry of [`APPROVALS_FILE`].
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct OldApproval {
    /// The server's URL.
    server: String,
    /// The schedule's ID.
    schedule: String,
    folders: ApprovedFolders,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ApprovedFolders {
    local_path: Option<String>,
    remote_path: Option<String>,
    sync_deletions: bool,
    resolve_conflicts: Option<Resolution>,
}

/// The user's directories.
struct Directories {
    home: PathBuf,
    config: PathBuf,
    /// The places that may have a folder's journal, starting with the default.
    state_roots: [PathBuf; 2],
}

impl Directories {
    /// Returns the directories, unless the user has no approvals.
    fn with_approvals(state_root: PathBuf) -> Option<Self> {
        let config = paths::config_directory().filter(|dir| dir.join(APPROVALS_FILE).exists())?;
        Some(Self {
            home: paths::home()?,
            config,
            state_roots: [default_state_root()?, state_root],
        })
    }
}

impl OldApproval {
    fn belongs_to(&self, login: &RegisteredServer) -> bool {
        self.server == login.url || login.later_urls.contains(&self.server)
    }
}

/// Migrates the approvals for the servers that this machine is logged in to. `state_root` is where
/// the current command keeps sync state.
///
/// # Errors
/// `Conflict` if a process has a device open, `Corrupt` if a list cannot be read, and disk errors.
/// The approvals for that device then stay where they are.
pub(super) fn migrate(state_root: &Path) -> Result<()> {
    let state_root = std::path::absolute(state_root).map_err(io_error(state_root))?;
    let Some(dirs) = Directories::with_approvals(state_root) else {
        return Ok(());
    };

    let create_device = |login: &RegisteredServer| {
        let data = chosen_device(&dirs, login).or_else(|| device_directory(login));
        prepare_all(&login.url, data.clone())?;
        data.ok_or_else(paths::no_home_error)
    };
    migrate_with(
        &dirs,
        &RegisteredServer::all(),
        &create_device,
        &switch_units,
    )
}

/// Returns the command's data directory if the user syncs the folders of `login` with that
/// directory, and it can be their device.
fn chosen_device(dirs: &Directories, login: &RegisteredServer) -> Option<PathBuf> {
    let [default_root, chosen_root] = &dirs.state_roots;
    if chosen_root == default_root {
        return None;
    }

    let data = chosen_root.parent()?;
    let is_unused = !contains_drive(data) && !is_device(data);
    let is_own = |pair: &SyncPair| pair.belongs_to(&login.url) || pair.belongs_to(login.id());
    let has_folders = SyncPair::all(chosen_root).iter().any(is_own);
    (has_folders && (is_unused || is_device_of(data, login))).then(|| data.to_owned())
}

/// Each step can be repeated, and the last one removes the approvals. `create_device` returns a
/// login's data directory, and `on_enabled` gets the name of each unit that replaces the old one.
fn migrate_with(
    dirs: &Directories,
    logins: &[RegisteredServer],
    create_device: &dyn Fn(&RegisteredServer) -> Result<PathBuf>,
    on_enabled: &dyn Fn(&str),
) -> Result<()> {
    let all: Vec<OldApproval> = read_json(&dirs.config, APPROVALS_FILE)?.unwrap_or_default();
    let mut remaining = all.clone();
    let mut units = Vec::new();
    let mut is_any_waiting = false;
    let mut result = Ok(());
    for login in logins {
        let (approvals, waiting): (Vec<_>, Vec<_>) = all
            .iter()
            .filter(|approval| approval.belongs_to(login))
            .partition(|approval| without_journal(dirs, login, approval).is_none());
        is_any_waiting |= !waiting.is_empty();
        if approvals.is_empty() {
            continue;
        }

        match create_device(login).and_then(|data| adopt(dirs, login, &data, &approvals)) {
            Ok(unit) => {
                units.extend(unit);
                remaining.retain(|approval| !approvals.contains(&approval));
            }
            Err(error) => result = Err(error),
        }
    }

    // The old unit's link shows that the remaining devices have to be started too.
    if result.is_ok() && !is_any_waiting {
        remove(&dirs.home.join(ENABLED_UNITS_DIR).join(OLD_UNIT))?;
    }
    if remaining.is_empty() {
        remove(&dirs.config.join(APPROVALS_FILE))?;
    } else if remaining.len() < all.len() {
        save_json(
            &Disk::new(dirs.config.clone(), None),
            APPROVALS_FILE,
            &remaining,
        )?;
    }

    for unit in units {
        on_enabled(&unit);
    }
    result
}

/// Returns the approved folder if it may have been synced, but its journal is in no known place. An
/// approval does not say with which `--data` its schedule ran, so it has to wait for a command that
/// names that directory. Without its journal, the folder could only start over.
fn without_journal(
    dirs: &Directories,
    login: &RegisteredServer,
    approval: &OldApproval,
) -> Option<Folder> {
    let Entry {
        folder, has_run, ..
    } = entry_for(dirs, login, approval)?;
    // The marker is a file only until a later release syncs the folder.
    let may_have_run = folder.local.join(MARKER_DIR).is_file() || may_be_unplugged(&folder.local);
    (!has_run && may_have_run).then_some(folder)
}

/// Returns true if the folder is missing or empty, like a mount point without its disk.
fn may_be_unplugged(local: &Path) -> bool {
    !std::fs::read_dir(local).is_ok_and(|mut entries| entries.next().is_some())
}

/// Describes the scheduled folders of `login` that wait for their journals.
pub(crate) fn waiting_schedules(login: &RegisteredServer) -> Vec<DeviceFolder> {
    let Some(dirs) = default_state_root().and_then(Directories::with_approvals) else {
        return Vec::new();
    };
    let all: Option<Vec<OldApproval>> = read_json(&dirs.config, APPROVALS_FILE).unwrap_or_default();
    all.iter()
        .flatten()
        .filter(|approval| approval.belongs_to(login))
        .filter_map(|approval| without_journal(&dirs, login, approval))
        .map(|folder| describe_waiting(&folder, &dirs.config.join(APPROVALS_FILE)))
        .collect()
}

fn describe_waiting(folder: &Folder, approvals: &Path) -> DeviceFolder {
    let (reason, step) = if may_be_unplugged(&folder.local) {
        (
            "the folder is missing or empty, and its sync state was not found",
            "Run `larder folders start` with the --data that its schedule had. If the schedule has \
             never run, put a file into the folder first.",
        )
    } else {
        (
            "its sync state is in another data directory",
            "Run `larder folders start` with the --data that its schedule had.",
        )
    };
    DeviceFolder {
        local_path: folder.local.display().to_string(),
        remote_path: folder.remote_path(),
        schedule_id: folder.schedule_id().map(str::to_owned),
        state: FolderState::Failed,
        reason: Some(reason.to_owned()),
        next_step: Some(format!(
            "{step} If you no longer need the schedule, remove it from {}.",
            approvals.display()
        )),
    }
}

/// Hands `approvals` over to the device in `data`. Returns the device's unit if it was enabled.
fn adopt(
    dirs: &Directories,
    login: &RegisteredServer,
    data: &Path,
    approvals: &[&OldApproval],
) -> Result<Option<String>> {
    let _lock = lock(data)?;
    let stored = list::read(data)?;

    let mut entries = stored.clone();
    for approval in approvals {
        // The user may have set the folder up again with 0.1.0.
        if let Some(entry) = entry_for(dirs, login, approval)
            && !stored
                .iter()
                .any(|other| other.folder.overlaps(&entry.folder))
        {
            entries.push(entry);
        }
    }
    if entries != stored {
        list::save(data, &entries)?;
    }

    let is_listed = |approval: &&OldApproval| {
        entries
            .iter()
            .any(|entry| entry.folder.schedule_id() == Some(&approval.schedule))
    };
    if approvals.iter().any(is_listed) {
        enable_unit(&dirs.home, data)
    } else {
        Ok(None)
    }
}

/// Returns the entry for an approval, or `None` if it never allowed a run.
fn entry_for(dirs: &Directories, login: &RegisteredServer, old: &OldApproval) -> Option<Entry> {
    let ApprovedFolders {
        local_path,
        remote_path,
        sync_deletions,
        resolve_conflicts,
    } = old.folders.clone();

    // If the path is absolute, `join` discards the home directory.
    let local = local_path.as_deref()?;
    let local = dirs.home.join(local.strip_prefix("~/").unwrap_or(local));
    let local = real_path(&local, MAX_SYMLINKS);
    let remote = remote_path.as_deref()?;
    let (project, path) = remote.split_once('/').unwrap_or((remote, ""));
    let path = DrivePath::parse(path).ok()?;
    let names: Vec<_> = path
        .names()
        .iter()
        .map(|name| name.to_string_lossy())
        .collect();

    let is_own = |pair: &SyncPair| {
        let is_same_login = pair.belongs_to(&old.server) || pair.belongs_to(login.id());
        is_same_login && pair.local == local && has_journal(&pair.data)
    };
    let mut pairs = dirs.state_roots.iter().flat_map(|root| SyncPair::all(root));
    let pair = pairs.find(is_own);
    let state_root = pair.as_ref().and_then(|pair| pair.data.parent());
    let state_root = state_root.unwrap_or(&dirs.state_roots[0]).to_owned();
    // If another device has synced the folder, the schedule may have ended with that device.
    let last_device = pair.as_ref().and_then(|pair| PairRecord::read(&pair.data));
    let last_device = last_device.map(|record| record.device_id);

    let folder = Folder {
        local,
        project: project.to_owned(),
        project_name: project.to_owned(),
        remote: format!("/{}", names.join("/")),
        own_files: vec![StoredPath(state_root.clone())],
        mode: FolderMode::Sync(SyncOptions {
            state_root,
            resolve: resolve_conflicts,
            keep_deleted: !sync_deletions,
            is_selective: true,
            ..SyncOptions::default()
        }),
        schedule: Some(Approval {
            id: old.schedule.clone(),
            device_id: last_device.filter(|id| *id != login.device_id),
            local_path,
            remote_path,
            sync_deletions,
            resolve_conflicts,
            is_watched: None,
        }),
    };
    Some(Entry {
        folder,
        state: EntryState::Enabled,
        has_run: pair.is_some(),
        failure: None,
    })
}

/// Resolves the symlinks in `path`, including those that lead to a disk that is not mounted.
fn real_path(path: &Path, max_symlinks: u32) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.to_owned();
    };
    match path.read_link() {
        Ok(target) if max_symlinks > 0 => real_path(&parent.join(target), max_symlinks - 1),
        _ => real_path(parent, max_symlinks).join(name),
    }
}

/// Enables the unit of the device in `data` if the old unit is enabled, and returns its name. This
/// writes the files that `systemctl` would, because the user's systemd may not be running.
fn enable_unit(home: &Path, data: &Path) -> Result<Option<String>> {
    let links = home.join(ENABLED_UNITS_DIR);
    let Ok(old_unit_file) = links.join(OLD_UNIT).read_link() else {
        return Ok(None);
    };

    let (unit, settings) = device_unit(home, data);
    if !settings.exists() {
        let value = data
            .to_string_lossy()
            .replace('\\', "\\\\")
            .replace('"', "\\\"");
        let folder = settings.parent().expect("a joined path has a parent");
        let name = settings.file_name().unwrap_or_default().to_string_lossy();
        let disk = Disk::new(folder.to_owned(), None);
        disk.create_root()?;
        disk.replace(&name, format!("LARDER_DATA=\"{value}\"\n").as_bytes())?;
    }

    let link = links.join(format!("{unit}.service"));
    let unit_file = old_unit_file.with_file_name("larder-device@.service");
    match std::os::unix::fs::symlink(unit_file, &link) {
        Err(e) if e.kind() != AlreadyExists => return Err(io_error(&link)(e)),
        _ => {}
    }
    sync_folder(&links)?;
    Ok(Some(unit))
}

/// Asks systemd to run `unit` instead of the old unit. If that fails, `unit` starts when the user
/// next logs in, and the stopped folders are listed as problems until then.
fn switch_units(unit: &str) {
    // The new unit's process waits for this migration, so nothing here may wait for the unit.
    for arguments in [
        &["stop", "--no-block", OLD_UNIT][..],
        &["daemon-reload"],
        &["start", "--no-block", unit],
    ] {
        let mut command = Command::new("systemctl");
        command.arg("--user").args(arguments).stdin(Stdio::null());
        match command.output() {
            Ok(output) if output.status.success() => {}
            failure => tracing::debug!(?arguments, ?failure, "systemctl has failed"),
        }
    }
}

fn remove(file: &Path) -> Result<()> {
    match std::fs::remove_file(file) {
        Err(e) if e.kind() != NotFound => Err(io_error(file)(e)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
