//! Clears the folder in which releases up to aadf18b5 mounted each project by itself.
//!
//! Such a folder has a marker file and a subfolder for each project, which stay behind unless the
//! mount ends cleanly. Removing the marker also ends the process that made the mounts.

use super::{entries, io_error};
use larder_core::Result;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

const MARKER_FILE: &str = ".larder-projects";

/// Returns true if an earlier release has mounted projects in subfolders of `dir`.
pub fn is_projects_folder(dir: &Path) -> bool {
    // Looking inside a mount could block, for example if this process is its automount.
    let flags = AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    let is_plain_folder = statx(CWD, dir, flags, StatxFlags::TYPE)
        .is_ok_and(|found| !found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    is_plain_folder && dir.join(MARKER_FILE).exists()
}

/// Returns true if the mount at `dir` is one of those mounts, and its store has left `data`. That
/// store was not open, so the mount is dead, and there is no drive behind it.
pub fn is_left_over(dir: &Path, data: &Path) -> bool {
    !data.exists() && dir.parent().is_some_and(is_projects_folder)
}

/// Removes the marker, the dead mounts and the empty subfolders from such a folder. The marker stays
/// while a project is still mounted. Any other folder is left alone.
///
/// # Errors
/// Errors from unmounting, and from removing the marker.
pub fn clear_projects_folder(dir: &Path) -> Result<()> {
    if !is_projects_folder(dir) {
        return Ok(());
    }

    let marker = dir.join(MARKER_FILE);
    let mut is_in_use = false;
    for path in entries(dir).iter().filter(|path| **path != marker) {
        if matches!(larder_fuse::is_abandoned(path), Ok(true)) {
            larder_fuse::unmount(path)?;
        }
        // The user's own files stay, and keep a new mount from hiding them.
        let removed = fs::remove_dir(path);
        is_in_use |= removed.is_err_and(|e| e.kind() == ErrorKind::ResourceBusy);
    }

    if is_in_use {
        return Ok(());
    }
    fs::remove_file(&marker).map_err(io_error(&marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_an_earlier_mount_has_left_is_removed() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let [home, own] = ["home", "own"].map(|name| dir.path().join(name));
        for folder in [&home, &own] {
            fs::create_dir(folder).expect("the folder is created");
        }
        fs::write(own.join("letter"), "text").expect("the file is written");

        clear_projects_folder(dir.path()).expect("nothing is done");
        assert_eq!(entries(dir.path()), [home, own.clone()]);

        fs::write(dir.path().join(MARKER_FILE), "https://host").expect("the file is written");
        clear_projects_folder(dir.path()).expect("the folder is cleared");
        assert_eq!(entries(dir.path()), [own]);
    }
}
