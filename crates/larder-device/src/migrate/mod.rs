//! Brings what earlier releases stored on a device into today's formats. See
//! `docs/design/migrations.md`.
//!
//! - `logins` converts the saved logins.
//! - `directory` converts the files of a device's data directory.
//! - `stores` merges the stores that each project once had into the device's store, and `published`
//!   does the same for published folders. `earlier_store` reads such a store, and `copy` writes its
//!   copy. `limits` combines their bandwidth limits.
//! - `synced` hands the state of synced folders over to their logins, and `schedules` converts the
//!   approvals of schedules.
//! - `mount_point` clears the folder in which each project had a mount of its own.
//! - `chunks` keeps the cached content of published files readable.
//! - `trash` keeps the entries of trash folders in the desktop's trash.
//!
//! No step needs the server, and each one can be repeated after a crash.

pub(crate) mod chunks;
mod copy;
mod directory;
mod earlier_store;
mod limits;
mod logins;
mod mount_point;
mod published;
mod schedules;
mod stores;
pub(crate) mod synced;
pub(crate) mod trash;

pub use directory::device_directory;
pub use earlier_store::unmerged_stores;
pub use mount_point::{clear_projects_folder, is_left_over, is_projects_folder};
pub(crate) use published::EarlierPublication;
pub use published::{WaitingPublication, check_publishing_has_ended, waiting_publications};
pub(crate) use schedules::waiting_schedules;
pub use stores::merge_stores;
pub(crate) use stores::{KeptStore, kept_stores};

use larder_core::{Error, Result};
use larder_system::paths;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Migrates this user's logins, device directories and folders. `data` is a data directory that a
/// command names, and `sync_state` holds the state of its synced folders.
///
/// Returns what could not be migrated yet. Such state stays as it is, and is refused wherever it is
/// needed, so that a command which does not need it still works.
pub fn user_state(data: Option<&Path>, sync_state: Option<&Path>) -> Vec<Error> {
    let Some(config) = paths::config_directory().filter(|dir| is_own(dir)) else {
        return Vec::new();
    };
    // A user's mounts and folders often start at the same moment.
    let _lock = match wait_for_lock(&config) {
        Ok(lock) => lock,
        Err(error) => return vec![error],
    };
    // Everything else belongs to a login.
    if let Err(error) = logins::migrate() {
        return vec![error];
    }

    let mut dirs = paths::devices_data().map_or_else(Vec::new, |parent| entries(&parent));
    dirs.extend(data.map(Path::to_owned));
    let mut errors = Vec::new();
    for dir in dirs.iter().filter(|dir| is_own(dir)) {
        errors.extend(device_directory(dir).err());
    }

    if let Some(state_root) = sync_state {
        errors.extend(schedules::migrate(state_root).err());
        if is_own(state_root) {
            errors.extend(synced::migrate(state_root).err());
        }
    }
    errors
}

/// Returns true if `dir` exists and belongs to this user. Root must not leave its own files in the
/// directories of a user who has run `sudo -E`.
fn is_own(dir: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    fs::metadata(dir).is_ok_and(|found| found.is_dir() && found.uid() == user)
}

/// Waits until no other process is migrating `dir`.
fn wait_for_lock(dir: &Path) -> Result<File> {
    let locked = File::open(dir).and_then(|folder| folder.lock().map(|()| folder));
    locked.map_err(io_error(dir))
}

/// Takes the lock that the process with an open data directory holds.
///
/// # Errors
/// `Conflict` if a process has the directory open.
fn lock(dir: &Path) -> Result<File> {
    let path = dir.join("lock");
    let lock = File::options().create(true).append(true).open(&path);
    let lock = lock.map_err(io_error(&path))?;
    if lock.try_lock().is_err() {
        let message = format!("an earlier version of Larder has {} open", dir.display());
        return Err(Error::conflict(message)
            .with_hint("unmount its folders, stop its commands, and try again"));
    }
    Ok(lock)
}

/// Returns the paths in the folder `dir`, sorted. A missing folder has none.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Makes the names in the folder `dir` durable.
fn sync_folder(dir: &Path) -> Result<()> {
    let synced = File::open(dir).and_then(|folder| folder.sync_all());
    synced.map_err(io_error(dir))
}

fn io_error(path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::io(path.display().to_string(), error)
}

/// Accepts that a full disk keeps a format from being recorded. The migration then runs again, and
/// finds nothing to do.
fn unless_full(recorded: Result<()>) -> Result<()> {
    match recorded {
        Err(error) if error.kind().is_full() => Ok(()),
        recorded => recorded,
    }
}
