//! Examines a mount point: finds a plain folder, a live mount, or a dead mount whose server has died, and the
//! files that the mount hides.
//!
//! A dead mount stays in place until a new mount covers it or a user unmounts it; programs get errors in the
//! meantime. If it were unmounted first, programs would write into the folder below, and the next mount would
//! hide those files.
//!
//! See `docs/decisions/0051-dead-mounts-stay-until-covered.md`.

use crate::FuseOptions;
use crate::mount::mountinfo::KIND;
use crate::mount::point::Point;
use crate::mount::{attach, mountinfo};
use larder_core::{Error, ErrorKind, Result};
use rustix::fs::{CWD, Dir, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{MountFlags, OpenTreeFlags};
use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time after which a mount point that does not respond counts as hung.
const RESPONSE_WAIT: Duration = Duration::from_secs(2);
/// The most dead mounts that are removed from one mount point at once. Each death of a server leaves at most
/// one.
const LAYERS_MAX: usize = 1000;
/// The most hidden entries that are counted.
pub const HIDDEN_MAX: usize = 1000;
/// The most hidden entries that a message names.
const NAMED_MAX: usize = 3;
/// As [`NAMED_MAX`], for entries that may have been written while nothing was mounted: no other message
/// reports them.
const LOST_NAMED_MAX: usize = 100;

/// The file system type of a folder in memory.
const COVER_KIND: &str = "tmpfs";

/// The state of a mount point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MountpointState {
    /// Nothing is mounted there, or a mount that is not FUSE.
    Free,
    /// An autofs trigger. Looking into it would wait for the very mount that is being made.
    Trigger,
    /// A FUSE mount whose server is gone.
    Dead,
}

/// A new connection to the kernel, and the folder that the mount hides.
pub(crate) struct Attached {
    pub(crate) connection: OwnedFd,
    /// `None` if the mount covers a dead mount or an autofs trigger, or is in a folder of [`cover`].
    pub(crate) bare: Option<OwnedFd>,
}

/// Checks that a mount can be made at `point`. Returns what is there, and the folder that the mount will
/// hide. That is `None` below a dead mount and an autofs trigger.
pub(crate) fn prepare(point: &Point, options: &FuseOptions) -> Result<(MountpointState, Option<OwnedFd>)> {
    let mountpoint = point.path();
    let state = state_of(mountpoint)?;
    if options.again {
        let is_own = point.is_own_mount(&options.source);
        if state != MountpointState::Dead || !is_own.map_err(|e| Error::io("read /proc/self/mountinfo", e))? {
            let what = format!("{} has no dead mount of {}", mountpoint.display(), options.source);
            return Err(Error::denied(what));
        }
    }
    let bare = match state {
        MountpointState::Free => Some(open_bare(mountpoint, options.nonempty)?),
        MountpointState::Trigger | MountpointState::Dead => None,
    };
    Ok((state, bare))
}

/// Mounts at `point`. A dead mount there is covered and not unmounted first, so that no program writes into
/// the folder below in between.
pub(crate) fn mount(point: &Point, options: &FuseOptions) -> Result<Attached> {
    attach::is_available()?;
    let mountpoint = point.path();
    let (state, bare) = prepare(point, options)?;
    if attach::may_mount() {
        // An open folder would keep the mount around it busy.
        let bare = bare.filter(|_| !mountpoint.parent().is_some_and(is_cover));
        return Ok(Attached { connection: attach::mount_directly(point, options)?, bare });
    }
    if state != MountpointState::Dead {
        return Ok(Attached { connection: attach::mount_by_program(mountpoint, options)?, bare });
    }
    // fusermount3 looks into its mount point, so it cannot cover the dead mount. Until the new mount is made,
    // programs may write into the folder below.
    attach::unmount(mountpoint, true)?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let bare = rustix::fs::open(mountpoint, flags, Mode::empty()).ok();
    let connection = attach::mount_by_program(mountpoint, options)?;
    let hidden = bare.as_ref().and_then(|bare| entries(bare).ok()).unwrap_or_default();
    if !hidden.is_empty() {
        let mountpoint = mountpoint.display();
        let hidden = listed(&hidden, LOST_NAMED_MAX);
        tracing::warn!(%mountpoint, %hidden, "mount hides new files: unmount it and move them elsewhere");
    }
    Ok(Attached { connection, bare })
}

/// Returns the path of a future mount point, without symbolic links.
///
/// # Errors
/// `NotFound`, with advice; errors of open(2).
pub fn mount_point(path: &Path) -> Result<PathBuf> {
    Ok(Point::for_mount(path)?.path().to_path_buf())
}

/// Covers the folder `mountpoint`, a path without symbolic links, with an empty one in memory, in which
/// drives can be mounted. `url` is the source that `/proc/mounts` shows. Requires [`crate::may_mount`]. Only
/// one small file fits into the folder, so that nothing is stored there by mistake.
///
/// # Errors
/// `NotEmpty` if the folder has entries, unless `may_hide` is true; `Exists` if a live mount is there;
/// `Unsupported` for an autofs trigger; errors of mount(2).
pub fn cover(mountpoint: &Path, url: &str, may_hide: bool) -> Result<()> {
    let failed = |e| Error::io(format!("mount at {}", mountpoint.display()), e);
    let point = Point::open(mountpoint).map_err(failed)?;
    match state_of(mountpoint)? {
        MountpointState::Free => drop(open_bare(mountpoint, may_hide)?),
        MountpointState::Dead => {}
        // Each mount in the folder would wait until this one is complete.
        MountpointState::Trigger => {
            let what = format!("{} cannot show several projects on demand", mountpoint.display());
            return Err(Error::unsupported(what).advise("remove x-systemd.automount from its options"));
        }
    }
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    rustix::mount::mount(url, point.held(), COVER_KIND, flags, c"mode=755,size=4k")
        .map_err(|errno| failed(errno.into()))
}

/// Returns true if a folder of [`cover`] is at `mountpoint`, a path without symbolic links.
pub fn is_cover(mountpoint: &Path) -> bool {
    let entry = mountinfo::mounted_at(mountpoint).ok().flatten();
    entry.is_some_and(|entry| entry.kind == COVER_KIND && entry.source.to_string_lossy().contains("://"))
}

/// Examines `mountpoint`, a path without symbolic links.
///
/// # Errors
/// `Exists` if a live mount, or one that does not respond, is there. Errors of reading the mount table.
fn state_of(mountpoint: &Path) -> Result<MountpointState> {
    let what = || format!("mount point {}", mountpoint.display());
    let entry = mountinfo::mounted_at(mountpoint).map_err(|e| Error::io(what(), e))?;
    match entry {
        Some(entry) if entry.kind.starts_with("fuse") => {}
        Some(entry) if entry.kind == "autofs" => return Ok(MountpointState::Trigger),
        _ => return Ok(MountpointState::Free),
    }
    let (send, answer) = std::sync::mpsc::channel();
    let path = mountpoint.to_owned();
    // A mount whose server is stopped never responds. Then this thread hangs, not the caller.
    let started = std::thread::Builder::new().name("larder-stale".into()).spawn(move || {
        let _ = send.send(is_dead(&path));
    });
    started.map_err(|e| Error::io(what(), e))?;
    match answer.recv_timeout(RESPONSE_WAIT) {
        Ok(true) => Ok(MountpointState::Dead),
        Ok(false) => {
            let fix = "unmount it, or choose another folder";
            Err(Error::exists(format!("{} is already a mount point: {fix}", mountpoint.display())))
        }
        Err(_) => {
            let fix = format!("stop its server, or run `umount -l {}`", mountpoint.display());
            Err(Error::exists(format!("the mount at {} does not respond: {fix}", mountpoint.display())))
        }
    }
}

/// Returns true if the server of the mount is gone. Does not use stat(2), which the kernel may answer from
/// its cache.
fn is_dead(path: &Path) -> bool {
    matches!(rustix::fs::statfs(path), Err(Errno::NOTCONN | Errno::CONNABORTED))
}

/// Returns true if a FUSE mount is at `mountpoint` whose server is gone.
pub fn is_abandoned(mountpoint: &Path) -> Result<bool> {
    match state_of(mountpoint) {
        Ok(state) => Ok(state == MountpointState::Dead),
        Err(error) if error.kind() == ErrorKind::Exists => Ok(false),
        Err(error) => Err(error),
    }
}

/// Unmounts dead Larder mounts at `mountpoint` that a newer mount had covered.
pub(crate) fn sweep(mountpoint: &Path) {
    for _ in 0..LAYERS_MAX {
        let on_top = mountinfo::mounted_at(mountpoint).ok().flatten();
        let is_ours = on_top.is_some_and(|entry| entry.kind == KIND);
        if !is_ours || !matches!(state_of(mountpoint), Ok(MountpointState::Dead)) {
            return;
        }
        if let Err(error) = attach::unmount(mountpoint, true) {
            tracing::warn!(%error, "removing a dead mount failed");
            return;
        }
    }
}

/// Opens the folder that a new mount at `mountpoint` will hide.
///
/// # Errors
/// `NotADirectory`; `NotEmpty` if the folder has entries, unless `may_hide` is true; errors of reading it.
pub(crate) fn open_bare(mountpoint: &Path, may_hide: bool) -> Result<OwnedFd> {
    let what = || format!("mount point {}", mountpoint.display());
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder = rustix::fs::open(mountpoint, flags, Mode::empty()).map_err(|errno| match errno {
        Errno::NOTDIR => {
            Error::new(ErrorKind::NotADirectory, format!("{} is not a folder", mountpoint.display()))
        }
        errno => Error::io(what(), errno.into()),
    })?;
    let names = match entries(&folder) {
        Ok(names) => names,
        // A folder that can be entered but not read can still be mounted on.
        Err(Errno::ACCESS) => Vec::new(),
        Err(errno) => return Err(Error::io(what(), errno.into())),
    };
    if names.is_empty() {
        return Ok(folder);
    }
    let mountpoint = mountpoint.display();
    let hidden = listed(&names, NAMED_MAX);
    if may_hide {
        tracing::warn!(%mountpoint, %hidden, "mount hides existing files");
        return Ok(folder);
    }
    let fix = "move its content elsewhere, or mount with -o nonempty";
    let what = format!("{mountpoint} is not empty: the mount would hide {hidden}; {fix}");
    Err(Error::new(ErrorKind::NotEmpty, what))
}

/// Returns the number of entries, and the names of the first `named_max`, for a message.
fn listed(names: &[OsString], named_max: usize) -> String {
    let more = if names.len() == HIDDEN_MAX { " or more" } else { "" };
    let word = if names.len() == 1 { "entry" } else { "entries" };
    let first: Vec<String> = names.iter().take(named_max).map(|name| format!("{name:?}")).collect();
    let rest = if names.len() > named_max { ", …" } else { "" };
    format!("{}{more} {word} ({}{rest})", names.len(), first.join(", "))
}

/// Returns up to [`HIDDEN_MAX`] entries of a folder that was opened with O_PATH, even if something is mounted
/// over it.
pub(crate) fn entries(folder: &OwnedFd) -> rustix::io::Result<Vec<OsString>> {
    // The path "." stays in the opened folder and does not lead to the mount over it.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder = rustix::fs::openat(folder, ".", flags, Mode::empty())?;
    let mut names = Vec::new();
    for entry in Dir::new(folder)? {
        let name = entry?.file_name().to_bytes().to_vec();
        if name != b"." && name != b".." {
            names.push(OsString::from_vec(name));
        }
        if names.len() == HIDDEN_MAX {
            break;
        }
    }
    Ok(names)
}

/// Counts the entries of the folder below all mounts at `mountpoint`, up to [`HIDDEN_MAX`]. Returns `None`
/// without the necessary rights, which only root has. Source: open_tree(2).
pub fn hidden_below(mountpoint: &Path) -> Option<usize> {
    let parent = mountpoint.parent()?;
    let name = mountpoint.file_name()?;
    // A copy of the surrounding mount, without the mounts inside it.
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let around = rustix::mount::open_tree(CWD, parent, flags).ok()?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let folder = rustix::fs::openat(&around, name, flags, Mode::empty()).ok()?;
    entries(&folder).ok().map(|names| names.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_folder_is_not_mounted() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let real = folder.path().canonicalize().expect("the path exists");
        assert_eq!(state_of(&real).expect("nothing is mounted"), MountpointState::Free);
        assert!(!is_abandoned(&real).expect("nothing is mounted"));
    }

    #[test]
    fn a_folder_with_entries_is_refused_and_names_them() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        open_bare(folder.path(), false).expect("the folder is empty");
        for name in ["a", "b", "c", "d"] {
            std::fs::write(folder.path().join(name), "x").expect("the file is written");
        }
        let error = open_bare(folder.path(), false).expect_err("the folder is not empty");
        assert_eq!(error.kind(), ErrorKind::NotEmpty);
        assert!(error.what().contains("4 entries (\"") && error.what().contains(", …)"), "{error}");
        assert_eq!(
            entries(&open_bare(folder.path(), true).expect("may hide")).expect("the folder is listed").len(),
            4
        );
        let file = open_bare(&folder.path().join("a"), false).expect_err("a file is not a folder");
        assert_eq!(file.kind(), ErrorKind::NotADirectory);
    }
}
