//! Creates and checks data directories, before the drive in them is opened, and saves small files.
//! `drive::open_drive` calls the checks. `keep_owner` must come before `keep_private`, so that root changes
//! nothing in the drive of another user.

pub use super::paths::holds_drive;
use super::paths::{DRIVE, SERVICE_DATA};
use crate::actor::name_of;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// File in a data directory that names the mirrored project.
pub const ORIGIN: &str = "origin.json";
/// Files that may exist in a data directory before a drive is created: entries in the top folder of a new
/// file system, the file that names the mirrored project, and the lock of a process that creates the drive.
const BEFORE_DRIVE: [&str; 3] = ["lost+found", ORIGIN, "lock"];

/// Creates a data directory that only this user can read, because it holds the files of all users.
pub fn make_private(data: &Path) -> Result<()> {
    Disk::new(data.to_owned(), None).make_root().map_err(|error| error.about(data.display()))
}

/// Makes an existing data directory private: removes the access of other users if it is empty or holds a
/// drive.
///
/// # Errors
/// `Denied` if other users have access to it and it holds other files, or if its permissions cannot be
/// changed.
pub fn keep_private(data: &Path) -> Result<()> {
    let shown = data.display();
    let failed = |e| Error::io(format!("data directory {shown}"), e);
    let mode = std::fs::metadata(data).map_err(failed)?.permissions().mode() & 0o7777;
    if mode & 0o077 == 0 {
        return Ok(());
    }
    if holds_others(data).map_err(failed)? {
        return Err(Error::denied(format!(
            "data directory {shown} holds other files and has mode {mode:04o}, so other users could read \
             password hashes and file names in it: choose an empty directory"
        )));
    }
    let closed = std::fs::set_permissions(data, Permissions::from_mode(0o700));
    closed.map_err(|e| {
        let what = format!("data directory {shown} has mode {mode:04o}: run `chmod 700` on it as its owner");
        Error::denied(what).with_source(e)
    })?;
    tracing::warn!(path = %shown, old_mode = %format_args!("{mode:04o}"), "data directory made private");
    Ok(())
}

/// Prevents root from creating files in a drive of another user, whose server could not open them afterwards.
///
/// # Errors
/// `Denied`, with the command to run as the owner.
pub fn keep_owner(data: &Path) -> Result<()> {
    let mut parts = DRIVE.iter().filter_map(|name| std::fs::metadata(data.join(name)).ok());
    let owner = parts.next().map_or(0, |part| part.uid());
    if owner == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let shown = data.display();
    let name = name_of(owner);
    let what = format!("the drive in {shown} belongs to the user {name}, and no server has it open");
    let start =
        if data == Path::new(SERVICE_DATA) { "start it with `systemctl start larder`" } else { "start it" };
    Err(Error::denied(what).advise(format!("{start}, or run the command with `sudo -u {name}`")))
}

/// Returns true if `data` holds files, but no drive.
pub fn holds_others(data: &Path) -> std::io::Result<bool> {
    let is_other = |entry: std::fs::DirEntry| !BEFORE_DRIVE.iter().any(|name| entry.file_name() == *name);
    let has_others = std::fs::read_dir(data)?.any(|entry| entry.is_ok_and(is_other));
    // Looked at last: another process may create the drive meanwhile.
    Ok(has_others && !holds_drive(data))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    fn mode(data: &Path) -> u32 {
        std::fs::metadata(data).expect("the directory exists").permissions().mode() & 0o777
    }

    #[test]
    fn an_open_data_directory_is_closed_or_refused() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let open = |data: &Path| {
            std::fs::set_permissions(data, Permissions::from_mode(0o755)).expect("the mode is changed")
        };
        open(dir.path());
        std::fs::create_dir(dir.path().join(BEFORE_DRIVE[0])).expect("the file is created");
        keep_private(dir.path()).expect("a directory with only lost+found is accepted");
        assert_eq!(mode(dir.path()), 0o700);
        open(dir.path());
        std::fs::write(dir.path().join("letter.txt"), "x").expect("the file is created");
        assert_eq!(keep_private(dir.path()).map_err(|error| error.kind()), Err(ErrorKind::Denied));
        assert_eq!(mode(dir.path()), 0o755, "a directory with other files is not changed");
        std::fs::write(dir.path().join("superblock"), "x").expect("the file is created");
        keep_private(dir.path()).expect("a directory with a drive is accepted");
        assert_eq!(mode(dir.path()), 0o700);
    }
}
