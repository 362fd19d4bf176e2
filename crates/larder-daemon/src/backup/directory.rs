//! Checks and prepares a directory as the location of a backup. This happens only when a data
//! directory uses the location for the first time, so later starts work without the disk.

use crate::drive::mount_table;
use larder_backends::directory::Directory;
use larder_core::{Error, Result};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A folder that every backup has.
const MANIFEST_FOLDER: &str = "state";

/// Returns the marker of the backup in `path`. If there is no backup and `may_create` is true,
/// prepares the directory for one. `mount_point` is where the server is about to mount its drive.
///
/// # Errors
/// - `Invalid` if the directory is inside the data directory or a Larder mount.
/// - `Unavailable` if its disk does not seem to be mounted.
/// - `Denied` if this user may not use it.
pub(super) fn attach(
    path: &Path,
    data: &Path,
    mount_point: Option<&Path>,
    may_create: bool,
) -> Result<String> {
    check_placement(path, data, mount_point)?;
    if let Some(marker) = Directory::find_marker(path)? {
        return Ok(marker);
    }

    // A backup that was copied from a bucket has no marker yet.
    if !path.join(MANIFEST_FOLDER).is_dir() {
        if !may_create {
            return Err(
                Error::unavailable(format!("no backup found in {}", path.display())).with_hint(
                    "check the path, and that its disk is mounted; to move a drive's backup to \
                         a new disk, run `larder backup restart DESTINATION`",
                ),
            );
        }
        check_mounted(path)?;
    }

    let marker = Directory::create(path, larder_system::random::array())?;
    // The data directory may not exist yet, so use its nearest ancestor that does.
    let data_device = data.ancestors().find_map(device);
    if device(path) == data_device {
        tracing::warn!(path = %path.display(), "the backup is on the same disk as the drive");
    }
    Ok(marker)
}

/// Rejects a location where the backup would be lost with the drive, or would be backed up itself.
fn check_placement(path: &Path, data: &Path, mount_point: Option<&Path>) -> Result<()> {
    let resolved = resolve(path);
    let is_in_mount = mount_point.is_some_and(|dir| resolved.starts_with(resolve(dir)))
        || mount_table::all()?
            .iter()
            .any(|mount| resolved.starts_with(&mount.dir));
    let container = if resolved.starts_with(resolve(data)) {
        "the data directory"
    } else if is_in_mount {
        "a Larder mount"
    } else {
        return Ok(());
    };
    Err(Error::invalid(format!(
        "the backup directory {} is inside {container}",
        path.display()
    ))
    .with_hint("choose a directory on another disk"))
}

/// Refuses to create `path` if its parent is missing or looks like a mount point without its disk:
/// empty, and on the same file system as the folder above it.
fn check_mounted(path: &Path) -> Result<()> {
    let Some(parent) = path.parent() else {
        return Ok(());
    };
    if path.exists() {
        return Ok(());
    }

    let is_empty = std::fs::read_dir(parent).is_ok_and(|mut entries| entries.next().is_none());
    let is_unused_mount_point = is_empty && device(parent) == device(&parent.join(".."));
    if !parent.exists() || is_unused_mount_point {
        let message = format!("no disk is mounted at {}", parent.display());
        let hint = format!(
            "mount the disk or, if the path is right, create {}",
            path.display()
        );
        return Err(Error::unavailable(message).with_hint(hint));
    }
    Ok(())
}

/// Resolves the symlinks in the part of `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    for ancestor in path.ancestors() {
        if let (Ok(resolved), Ok(rest)) = (ancestor.canonicalize(), path.strip_prefix(ancestor)) {
            return resolved.join(rest);
        }
    }
    path.to_owned()
}

fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use std::fs;

    #[test]
    fn unsafe_locations_are_rejected_and_left_untouched() {
        let scratch = tempfile::tempdir().expect("the folder is created");
        let [data, usb, mount] = ["data", "usb", "Larder"].map(|name| scratch.path().join(name));
        fs::create_dir(&data)
            .and_then(|()| fs::create_dir(&usb))
            .expect("the folders are created");
        std::os::unix::fs::symlink(&data, scratch.path().join("link"))
            .expect("the link is created");
        for (name, may_create, expected) in [
            ("data", true, ErrorKind::Invalid),
            ("link/backup", true, ErrorKind::Invalid),
            ("usb/../data/backup", true, ErrorKind::Invalid),
            ("Larder/backup", true, ErrorKind::Invalid),
            ("usb/larder", true, ErrorKind::Unavailable),
            ("usb/backups/larder", true, ErrorKind::Unavailable),
            ("usb", false, ErrorKind::Unavailable),
        ] {
            let error = attach(&scratch.path().join(name), &data, Some(&mount), may_create)
                .expect_err(name);
            assert_eq!(error.kind(), expected, "{name}: {error}");
        }
        fs::remove_dir(&data)
            .and_then(|()| fs::remove_dir(&usb))
            .expect("the folders are still empty");
    }

    #[test]
    fn backup_without_a_marker_can_be_restored() {
        let scratch = tempfile::tempdir().expect("the folder is created");
        let [data, path] = ["data", "backup"].map(|name| scratch.path().join(name));
        fs::create_dir_all(path.join(MANIFEST_FOLDER)).expect("the folder is created");
        let marker = attach(&path, &data, None, false).expect("the backup is found");
        assert_eq!(
            attach(&path, &data, None, false).expect("the marker is found"),
            marker
        );
    }
}
