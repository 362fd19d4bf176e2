//! Further mount points of a drive that is mounted already.
//!
//! They are bind mounts of the first one. So the kernel has one file system for all of them: one page cache,
//! one set of locks, one connection. With a connection for each, programs would undo one another's writes.
//!
//! See `docs/decisions/0425-a-drive-is-mounted-once.md`.

use crate::FuseOptions;
use crate::mount::mountinfo::{Entry, KIND};
use crate::mount::point::Point;
use crate::mount::{attach, mount_stack};
use larder_core::{Error, Result};
use std::path::Path;

/// Mounts the drive that is mounted at `first` also at `dir`. The two can differ in `ro`, `noexec`, `suid`
/// and `dev`. Does nothing if `dir` is such a mount already.
///
/// # Errors
/// `Exists` if this user may not do that, if a mount cannot have these options beside the first one, and if
/// another live mount is at `dir`; `NotEmpty` if the mount would hide files; `Conflict` if the first mount is
/// gone; errors of mount(2).
pub fn mount_also(first: &Path, dir: &Path, options: &FuseOptions) -> Result<()> {
    let failed = |e| Error::io(format!("mount at {}", dir.display()), e);
    let point = Point::for_mount(dir)?;
    let original = Point::open(first).map_err(failed)?;
    let mount = original.mount().map_err(failed)?.filter(|mount| mount.kind == KIND);
    let mount = mount.ok_or_else(|| Error::conflict(format!("{} was unmounted", first.display())))?;
    let there = point.mount().map_err(failed)?;
    if there.is_some_and(|there| there.device == mount.device && has_flags(&there, options)) {
        return Ok(());
    }
    check_shared(&mount, point.path(), options)?;
    mount_stack::prepare(&point, options)?;
    rustix::mount::mount_bind(original.held(), point.held()).map_err(|errno| failed(errno.into()))?;
    let options = FuseOptions { source: mount.source.display().to_string(), ..options.clone() };
    let changed = attach::remount(point.path(), &options);
    if changed.is_err() {
        let _ = attach::unmount(point.path(), true);
    }
    changed
}

fn has_flags(mount: &Entry, options: &FuseOptions) -> bool {
    let wanted = [
        ("ro", options.read_only),
        ("noexec", !options.exec),
        ("nosuid", !options.suid),
        ("nodev", !options.dev),
    ];
    wanted.iter().all(|(word, wanted)| mount.flags.iter().any(|flag| flag == word) == *wanted)
}

/// Checks that this user can mount `first` at `dir` as well, with the options that all mount points share.
fn check_shared(first: &Entry, dir: &Path, options: &FuseOptions) -> Result<()> {
    let place = first.mountpoint.display();
    let dir = dir.display();
    let what = format!("{} is already mounted at {place}", first.source.display());
    if !attach::may_mount() {
        let fix = format!("use it there, or make a link: `rmdir {dir} && ln -s {place} {dir}`");
        return Err(Error::exists(what).advise(fix));
    }
    let has = |word: &str| first.options.iter().any(|option| option == word);
    let fix = if options.allow_other && !has("allow_other") {
        "for one user only: unmount it there first"
    } else if options.sync && !has("sync") {
        "without sync: leave that out here, or unmount it there first"
    } else {
        return Ok(());
    };
    Err(Error::exists(format!("{what} {fix}")))
}
