//! Creates and checks a data directory before its drive is opened.
//!
//! `drive::open_drive` runs the checks. `check_owner` must be called before `ensure_private`, so
//! that root never modifies another user's drive.

use crate::actor::user_name;
use crate::directory_format::FORMAT_FILE;
use crate::paths::{DRIVE_ENTRIES, SERVICE_DATA};
pub use crate::paths::{EARLIER_FOLDER, contains_drive};
use larder_core::{Error, Result};
use larder_store::log::Disk;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// Name of the file in a device's data directory that identifies its server.
pub const ORIGIN_FILE: &str = "origin.json";
/// Name of the file that keeps a restored server closed to its clients.
pub const RESTORED_FILE: &str = "restored.json";

/// Entries that may exist in a data directory before its drive is created: `lost+found` at the root
/// of a new file system, Larder's own small files, the lock file of the process that is creating the
/// drive, and the state and list of folders that an earlier release has synced without a drive.
const IGNORED_ENTRIES: [&str; 7] = [
    "lost+found",
    ORIGIN_FILE,
    RESTORED_FILE,
    FORMAT_FILE,
    "lock",
    ".larder-sync",
    "folders.json",
];

/// Returns true if `data` is the data directory of a device, which mirrors a server's projects.
pub fn is_device(data: &Path) -> bool {
    data.join(ORIGIN_FILE).exists()
}

/// Creates a data directory that only the current user can read, because it will hold every user's
/// files.
pub fn create_private(data: &Path) -> Result<()> {
    Disk::new(data.to_owned(), None)
        .create_root()
        .map_err(|error| error.context(data.display()))
}

/// Removes group and other permissions from an existing data directory, provided that it is empty
/// or contains a drive.
///
/// # Errors
/// `Denied` if the directory is accessible to other users and contains unrelated files, or if its
/// permissions cannot be changed.
pub fn ensure_private(data: &Path) -> Result<()> {
    let shown = data.display();
    let failed = |e| Error::io(format!("data directory {shown}"), e);
    let metadata = std::fs::metadata(data).map_err(failed)?;
    let mode = metadata.permissions().mode() & 0o7777;
    let is_private = mode & 0o077 == 0;
    if is_private {
        return Ok(());
    }

    if has_unrelated_files(data).map_err(failed)? {
        return Err(Error::denied(format!(
            "data directory {shown} contains other files and has mode {mode:04o}, so other users \
             could read password hashes and file names in it: choose an empty directory"
        )));
    }

    std::fs::set_permissions(data, Permissions::from_mode(0o700)).map_err(|e| {
        let message = format!(
            "data directory {shown} has mode {mode:04o}: run `chmod 700` on it as its owner"
        );
        Error::denied(message).with_source(e)
    })?;
    tracing::warn!(
        path = %shown,
        old_mode = %format_args!("{mode:04o}"),
        "data directory made private"
    );
    Ok(())
}

/// Stops root from creating files in another user's drive, because that user's server could not
/// open them afterwards. A command only opens the drive itself if no server has it open.
///
/// # Errors
/// `Denied`, with advice on how to run the command as the owner.
pub fn check_owner(data: &Path) -> Result<()> {
    let drive_entry = DRIVE_ENTRIES
        .iter()
        .find_map(|name| std::fs::metadata(data.join(name)).ok());
    let Some(owner) = drive_entry.map(|entry| entry.uid()) else {
        return Ok(());
    };
    let belongs_to_root = owner == 0;
    if belongs_to_root || !rustix::process::geteuid().is_root() {
        return Ok(());
    }

    let shown = data.display();
    let name = user_name(owner);
    let message =
        format!("the drive in {shown} belongs to the user {name}, and no server has it open");
    let start_hint = if data == Path::new(SERVICE_DATA) {
        "start it with `systemctl start larder`"
    } else {
        "start it"
    };
    Err(Error::denied(message).with_hint(format!(
        "{start_hint}, or run the command with `sudo -u {name}`"
    )))
}

/// Returns true if `data` contains unrelated files and no drive.
pub fn has_unrelated_files(data: &Path) -> std::io::Result<bool> {
    let is_unrelated = |entry: std::fs::DirEntry| {
        !IGNORED_ENTRIES
            .iter()
            .any(|name| entry.file_name() == *name)
    };
    let has_unrelated = std::fs::read_dir(data)?.any(|entry| entry.is_ok_and(is_unrelated));
    // Check for a drive last, because another process may be creating it concurrently.
    Ok(has_unrelated && !contains_drive(data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    fn mode(data: &Path) -> u32 {
        std::fs::metadata(data)
            .expect("the directory exists")
            .permissions()
            .mode()
            & 0o777
    }

    #[test]
    fn world_readable_directory_is_made_private_or_rejected() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let make_world_readable = |data: &Path| {
            std::fs::set_permissions(data, Permissions::from_mode(0o755))
                .expect("the mode is changed")
        };
        make_world_readable(dir.path());
        std::fs::create_dir(dir.path().join(IGNORED_ENTRIES[0])).expect("the folder is created");
        ensure_private(dir.path()).expect("a directory with only lost+found is accepted");
        assert_eq!(mode(dir.path()), 0o700);
        make_world_readable(dir.path());
        std::fs::write(dir.path().join("letter.txt"), "x").expect("the file is created");
        assert_eq!(
            ensure_private(dir.path()).map_err(|error| error.kind()),
            Err(ErrorKind::Denied)
        );
        assert_eq!(
            mode(dir.path()),
            0o755,
            "a directory with other files is not changed"
        );
        std::fs::write(dir.path().join("superblock"), "x").expect("the file is created");
        ensure_private(dir.path()).expect("a directory with a drive is accepted");
        assert_eq!(mode(dir.path()), 0o700);
    }
}
