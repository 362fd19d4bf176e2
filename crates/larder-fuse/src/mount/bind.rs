//! Additional mount points for a drive that is already mounted.
//!
//! These are bind mounts of the first mount, so they share one page cache, one set of locks and one
//! connection. With separate connections, applications would overwrite each other's writes.

use crate::mount::mount_point::MountPoint;
use crate::mount::mountinfo::{FS_TYPE, MountEntry};
use crate::mount::{attach, mount_stack};
use crate::{FuseOptions, LocalUsers};
use larder_core::{Error, Result};
use std::path::Path;

/// Bind mounts the drive at `first` onto `dir`. The two mounts can differ in `ro`, `noexec`, `suid`
/// and `dev`. Does nothing if `dir` is already such a mount.
///
/// # Errors
/// `Exists` if this user may not create bind mounts, if the options are incompatible with the first
/// mount, or if another live mount is at `dir`; `NotEmpty` if the mount would hide files;
/// `Conflict` if the first mount is gone; errors from mount(2).
pub fn bind_mount(first: &Path, dir: &Path, options: &FuseOptions) -> Result<()> {
    let to_error = |e| Error::io(format!("mount at {}", dir.display()), e);
    let point = MountPoint::for_mount(dir)?;
    let original = MountPoint::open(first).map_err(to_error)?;
    let mount = original
        .mount()
        .map_err(to_error)?
        .filter(|mount| mount.fs_type == FS_TYPE)
        .ok_or_else(|| Error::conflict(format!("{} was unmounted", first.display())))?;

    if let Some(existing) = point.mount().map_err(to_error)?
        && existing.device == mount.device
        && has_flags(&existing, options)
    {
        return Ok(());
    }

    check_compatible(&mount, point.path(), options)?;
    mount_stack::prepare(&point, options)?;
    rustix::mount::mount_bind(original.fd_path(), point.fd_path())
        .map_err(|errno| to_error(errno.into()))?;

    // A bind mount starts with the flags of the original, so set its own flags separately.
    let options = FuseOptions {
        source: mount.source.display().to_string(),
        ..options.clone()
    };
    let remount_result = attach::remount(point.path(), &options);
    if remount_result.is_err() {
        let _ = attach::unmount_lazily(point.path());
    }
    remount_result
}

fn has_flags(mount: &MountEntry, options: &FuseOptions) -> bool {
    let wanted = [
        ("ro", options.read_only),
        ("noexec", !options.exec),
        ("nosuid", !options.suid),
        ("nodev", !options.dev),
    ];
    let has_flag = |name: &str| mount.flags.iter().any(|flag| flag == name);
    wanted
        .into_iter()
        .all(|(name, is_wanted)| has_flag(name) == is_wanted)
}

/// Checks that this user can create a bind mount of `first` at `dir`, and that the options shared
/// by all mount points are compatible.
fn check_compatible(first: &MountEntry, dir: &Path, options: &FuseOptions) -> Result<()> {
    let mountpoint = first.mountpoint.display();
    let dir = dir.display();
    let message = format!(
        "{} is already mounted at {mountpoint}",
        first.source.display()
    );
    if !attach::may_mount() {
        let hint =
            format!("use it there, or create a symlink: `rmdir {dir} && ln -s {mountpoint} {dir}`");
        return Err(Error::exists(message).with_hint(hint));
    }
    let has_option = |name: &str| first.options.iter().any(|option| option == name);
    let hint = match (LocalUsers::of_mount(&first.options), options.users) {
        (LocalUsers::Mounter, LocalUsers::Group(_) | LocalUsers::All) => {
            "for one user only: unmount it there first"
        }
        (LocalUsers::Group(_), LocalUsers::All) => {
            "for one group only: omit allow_other here, or unmount it there first"
        }
        (LocalUsers::All, LocalUsers::Mounter | LocalUsers::Group(_)) => {
            "for all local users: add allow_other here, or unmount it there first"
        }
        _ if options.sync && !has_option("sync") => {
            "without sync: omit that option here, or unmount it there first"
        }
        _ => return Ok(()),
    };
    Err(Error::exists(format!("{message} {hint}")))
}
