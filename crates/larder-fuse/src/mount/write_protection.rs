//! Keeps applications from writing into a mount point while nothing is mounted there.
//!
//! The protection is the folder's mode, so it also holds after an eject, a crash or a reboot. See
//! `docs/decisions/0051-keep-dead-mounts.md`.

use crate::mount::mount_point::MountPoint;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// The mode of a protected mount point.
const PROTECTED: u32 = 0o500;
/// The mode of a mount point whose protection is lifted.
const WRITABLE: u32 = 0o700;

/// Makes the empty folder `dir` read-only, if it belongs to this user and nothing is mounted there.
/// A folder with entries loses its protection instead, so that the user can move them away.
///
/// # Errors
/// Errors from reading the folder and from chmod(2).
pub fn protect_mount_point(dir: &Path) -> io::Result<()> {
    let point = MountPoint::open(dir)?;
    let Some(mode) = own_mode(&point) else {
        return Ok(());
    };

    let is_empty = fs::read_dir(point.fd_path())?.next().is_none();
    if is_empty {
        set_mode(&point, PROTECTED)?;
    } else if mode == PROTECTED {
        set_mode(&point, WRITABLE)?;
    }
    Ok(())
}

/// Lifts the protection of `dir`, if it has any, while `mount` runs. `fusermount3` mounts only on a
/// folder that the user can write to.
pub(crate) fn while_lifted<T>(dir: &Path, mount: impl FnOnce() -> T) -> T {
    let point = match MountPoint::open(dir) {
        Ok(point) if own_mode(&point) == Some(PROTECTED) => point,
        _ => return mount(),
    };

    // If this fails, `mount` reports that the folder is not writable.
    let _ = set_mode(&point, WRITABLE);
    let result = mount();
    // The open folder is the one underneath the new mount.
    if let Err(error) = set_mode(&point, PROTECTED) {
        tracing::warn!(%error, "failed to protect the mount point");
    }
    result
}

/// Returns the mode of a folder that belongs to this user, and is not the root of a mount. Returns
/// `None` for root, whom no mode keeps from writing.
fn own_mode(point: &MountPoint) -> Option<u32> {
    let user = rustix::process::geteuid();
    if user.is_root() || point.mount().ok()?.is_some() {
        return None;
    }

    let metadata = fs::metadata(point.fd_path()).ok()?;
    (metadata.uid() == user.as_raw()).then_some(metadata.mode() & 0o777)
}

fn set_mode(point: &MountPoint, mode: u32) -> io::Result<()> {
    fs::set_permissions(point.fd_path(), Permissions::from_mode(mode))
}
