//! Ends a login, and removes its cached files from this machine.
//!
//! A cache can hold the last copy of a file: an unsent change, a project that is gone, or a file
//! that the server has lost. It is therefore removed only right after the server has confirmed
//! every project in it.

use crate::config::StoreSettings;
use crate::control::client;
use larder_core::{Error, ErrorKind, Result};
use larder_device::credentials::RegisteredServer;
use larder_device::desktop_thumbnails::{self, MOUNT_POINTS_FILE};
use larder_device::device::{Device, DeviceProject, PEERS_FOLDER};
use larder_device::folders::FOLDERS_FILE;
use larder_device::known_projects::{KnownProjects, MIRRORS_FILE};
use larder_device::login::remove_device;
use larder_device::paused_paths::PAUSED_FILE;
use larder_device::project_url::device_directory;
use larder_device::sent_marker;
use larder_sync::folder::IGNORE_MEMORY_DIR;
use larder_system::data_directory::ORIGIN_FILE;
use larder_system::directory_format::FORMAT_FILE;
use larder_system::paths;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// How long a project gets to send its last changes.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// What a device stores in its data directory. The origin file comes last, so that the remains of
/// an interrupted removal still have an owner.
const CACHE_ENTRIES: [&str; 20] = [
    "segments",
    "index",
    "staging",
    "reserve",
    "segment-list",
    "superblock",
    PEERS_FOLDER,
    "peer-cert.pem",
    "peer-key.pem",
    "peer-port.json",
    "larder.log",
    MIRRORS_FILE,
    PAUSED_FILE,
    FOLDERS_FILE,
    IGNORE_MEMORY_DIR,
    MOUNT_POINTS_FILE,
    sent_marker::FILE_NAME,
    FORMAT_FILE,
    "lock",
    ORIGIN_FILE,
];

/// What a logout has done.
#[derive(Debug, Default, Serialize)]
pub struct LogoutReport {
    /// Why the device could not be removed from the server.
    pub error: Option<String>,
    /// The data directories whose cached files were removed.
    pub removed: Vec<String>,
    /// The data directories that stay.
    pub kept: Vec<KeptDirectory>,
    /// The desktop's thumbnail cache, if it could not be cleaned.
    pub kept_thumbnails: Option<KeptDirectory>,
}

/// A directory that still holds files of the account.
#[derive(Debug, Serialize)]
pub struct KeptDirectory {
    /// The directory's path.
    pub path: String,
    /// Why the files stay, in English.
    pub reason: String,
}

impl KeptDirectory {
    fn new(path: &Path, reason: &Error) -> Self {
        Self {
            path: path.display().to_string(),
            reason: reason.to_string(),
        }
    }
}

/// Removes those `caches` of `login` that the server can replace, and revokes the device. The token
/// is deleted even if the server is unreachable.
///
/// # Errors
/// Disk errors from deleting the login.
pub fn log_out(login: &RegisteredServer, caches: &[StoreSettings]) -> Result<LogoutReport> {
    let mut report = LogoutReport::default();
    for cache in caches {
        // Thumbnails are never the last copy, so they go in any case.
        if let Some(thumbnails) = paths::desktop_thumbnails()
            && let Err(error) = desktop_thumbnails::remove_all(&cache.data, &thumbnails)
        {
            report.kept_thumbnails = Some(KeptDirectory::new(&thumbnails, &error));
        }

        match remove_cache(login, cache) {
            Ok(()) => report.removed.push(cache.data.display().to_string()),
            Err(error) => report.kept.push(KeptDirectory::new(&cache.data, &error)),
        }
    }

    let revoked = login.connection().and_then(|client| remove_device(&client));
    report.error = revoked.err().map(|error| match error.kind() {
        // The usual advice, to log in again, would be wrong here.
        ErrorKind::Denied => format!(
            "{} no longer accepts this device, or is another server",
            login.address()
        ),
        _ => error.to_string(),
    });
    login.delete_login()?;
    Ok(report)
}

/// Removes a cache, or returns why it has to stay.
fn remove_cache(login: &RegisteredServer, cache: &StoreSettings) -> Result<()> {
    let data = &cache.data;
    // A device that has only synced folders caches nothing.
    let is_empty = KnownProjects::read(data).is_ok_and(|known| known.projects.is_empty());
    if !is_empty && login.check().is_err() {
        return Err(Error::unavailable(if sent_marker::exists(data) {
            "all changes were sent, but the server has not confirmed that it still has them"
        } else {
            "it may have unsent changes"
        }));
    }

    let opened = client::open(&StoreSettings {
        fetch_pinned: false,
        ..cache.clone()
    })?;
    let device = opened
        .device()
        .ok_or_else(|| Error::invalid("it is not a cache"));
    let checked = device.and_then(send_and_verify);
    checked.and(opened.close())?;
    drop(opened);

    // Closing has written the marker, and a mount that has started since then has removed it.
    let _lock = lock(data)?;
    if !sent_marker::exists(data) {
        return Err(Error::conflict("it has unsent changes"));
    }

    let is_default = device_directory(login).as_ref() == Some(data);
    let io_error = |e| Error::io(data.display().to_string(), e);
    for name in CACHE_ENTRIES {
        remove_entry(&data.join(name)).map_err(io_error)?;
    }
    // A directory that the user has chosen may also hold other files.
    if is_default {
        remove_entry(data).map_err(io_error)?;
    }
    Ok(())
}

/// Gives unsent changes a last chance, and checks that the server has lost nothing.
fn send_and_verify(device: &Device) -> Result<()> {
    for DeviceProject { known, session } in device.projects() {
        let failure = |state: &str| Error::conflict(format!("project {} {state}", known.name));
        let session = session.map_err(|error| failure(&format!("cannot be opened: {error}")))?;

        match session.was_server_restored() {
            Ok(false) => {}
            Ok(true) => return Err(failure("may have files that the restored server has lost")),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(failure("is no longer available on the server"));
            }
            Err(error) => return Err(failure(&format!("cannot be checked: {error}"))),
        }
        session.pusher.flush(SEND_TIMEOUT)?;

        if session.has_unsent_trash() {
            return Err(failure(
                "has unsent files in the trash, which an export omits",
            ));
        }
        if let Some(name) = session.find_last_copy()? {
            return Err(failure(&format!(
                "has content that the server lacks, such as {name}"
            )));
        }
    }
    Ok(())
}

fn remove_entry(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Takes the lock that the process with an open data directory holds.
fn lock(data: &Path) -> Result<fs::File> {
    let path = data.join("lock");
    let lock = fs::File::options().create(true).append(true).open(&path);
    let lock = lock.map_err(|e| Error::io(path.display().to_string(), e))?;
    if lock.try_lock().is_err() {
        return Err(Error::conflict("another larder process has it open"));
    }
    Ok(lock)
}
