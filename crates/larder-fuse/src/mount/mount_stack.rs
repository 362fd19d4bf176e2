//! Inspects a mount point to find out whether it is a plain folder, a live mount, or a dead mount
//! whose server has died, and which files a mount hides.
//!
//! A dead mount stays in place, returning errors, until a new mount covers it or a user unmounts
//! it. If it were unmounted first, applications would write into the underlying folder, and the
//! next mount would hide those files.
//!
//! See `docs/decisions/0051-keep-dead-mounts.md`.

use crate::FuseOptions;
use crate::mount::mount_point::MountPoint;
use crate::mount::mountinfo::FS_TYPE;
use crate::mount::{attach, mountinfo, write_protection};
use larder_core::{Error, ErrorKind, Result};
use rustix::fs::{CWD, Dir, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::OpenTreeFlags;
use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;

/// The time after which a mount point that does not respond counts as hung.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of stacked dead mounts to remove from a mount point at once. Each server crash
/// leaves at most one.
const MAX_STACKED_MOUNTS: usize = 1000;
/// Maximum number of hidden entries to count.
pub const MAX_HIDDEN_ENTRIES: usize = 1000;
/// Maximum number of hidden entries to name in a message.
const MAX_NAMED_ENTRIES: usize = 3;
/// Like [`MAX_NAMED_ENTRIES`], for entries that may have been written while nothing was mounted.
/// The limit is higher because no other message reports them.
const MAX_NAMED_STRAY_ENTRIES: usize = 100;

/// The state of a mount point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MountpointState {
    /// Nothing is mounted there, or the mount is neither FUSE nor autofs.
    Free,
    /// An autofs trigger. Accessing it would block on the very mount that is being made.
    Trigger,
    /// A FUSE mount whose server is gone.
    Dead,
}

/// A new connection to the kernel, and the folder that the mount hides.
pub(crate) struct Attached {
    pub(crate) connection: OwnedFd,
    /// The hidden folder. `None` if the mount covers a dead mount or an autofs trigger.
    pub(crate) underlying: Option<OwnedFd>,
}

/// Checks that a mount can be made at `point`. Returns its current state and the folder that the
/// mount will hide, which is `None` under a dead mount or an autofs trigger.
pub(crate) fn prepare(
    point: &MountPoint,
    options: &FuseOptions,
) -> Result<(MountpointState, Option<OwnedFd>)> {
    let mountpoint = point.path();
    let state = probe(mountpoint)?;
    if options.replace_dead {
        let is_own = point.is_own_mount(&options.source);
        let is_own_dead_mount = state == MountpointState::Dead
            && is_own.map_err(|e| Error::io("read /proc/self/mountinfo", e))?;
        if !is_own_dead_mount {
            let message = format!(
                "{} has no dead mount of {}",
                mountpoint.display(),
                options.source
            );
            return Err(Error::denied(message));
        }
    }
    let underlying = match state {
        MountpointState::Free => Some(open_underlying(mountpoint, options.nonempty)?),
        MountpointState::Trigger | MountpointState::Dead => None,
    };
    Ok((state, underlying))
}

/// Mounts at `point`. Where possible, a dead mount is covered rather than unmounted first, so that
/// nothing is written to the underlying folder in between.
pub(crate) fn mount(point: &MountPoint, options: &FuseOptions) -> Result<Attached> {
    attach::is_available()?;
    let mountpoint = point.path();
    let (state, mut underlying) = prepare(point, options)?;

    if attach::may_mount() {
        return Ok(Attached {
            connection: attach::mount_directly(point, options)?,
            underlying,
        });
    }

    // fusermount3 cannot cover a dead mount, so unmount first.
    if state == MountpointState::Dead {
        attach::unmount_lazily(mountpoint)?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        underlying = rustix::fs::open(mountpoint, flags, Mode::empty()).ok();
    }
    let connection = write_protection::while_lifted(mountpoint, || {
        attach::mount_with_fusermount(mountpoint, options)
    })?;

    // Applications can write to the underlying folder while fusermount3 runs.
    let hidden = underlying
        .as_ref()
        .and_then(|underlying| entries(underlying).ok())
        .unwrap_or_default();
    let is_reported = options.nonempty && state == MountpointState::Free;
    if !hidden.is_empty() && !is_reported {
        let mountpoint = mountpoint.display();
        let hidden = describe_entries(&hidden, MAX_NAMED_STRAY_ENTRIES);
        tracing::warn!(
            %mountpoint,
            %hidden,
            "mount hides new files: unmount it and move them elsewhere"
        );
    }
    Ok(Attached {
        connection,
        underlying,
    })
}

/// Determines the state of `mountpoint`, which must not contain symlinks.
///
/// # Errors
/// `Exists` if a live or unresponsive mount is there; errors from reading the mount table.
fn probe(mountpoint: &Path) -> Result<MountpointState> {
    let context = || format!("mount point {}", mountpoint.display());
    let entry = mountinfo::mounted_at(mountpoint).map_err(|e| Error::io(context(), e))?;
    match entry {
        Some(entry) if entry.fs_type.starts_with("fuse") => {}
        Some(entry) if entry.fs_type == "autofs" => return Ok(MountpointState::Trigger),
        _ => return Ok(MountpointState::Free),
    }

    let (sender, response) = std::sync::mpsc::channel();
    let path = mountpoint.to_owned();
    // A mount whose server is stopped never responds, so probe on a separate thread that is allowed
    // to hang.
    let started = std::thread::Builder::new()
        .name("larder-stale".into())
        .spawn(move || {
            let _ = sender.send(is_dead(&path));
        });
    started.map_err(|e| Error::io(context(), e))?;

    match response.recv_timeout(PROBE_TIMEOUT) {
        Ok(true) => Ok(MountpointState::Dead),
        Ok(false) => {
            let hint = "unmount it, or choose another folder";
            Err(Error::exists(format!(
                "{} is already a mount point: {hint}",
                mountpoint.display()
            )))
        }
        Err(_) => {
            let hint = format!(
                "stop its server, or run `umount -l {}`",
                mountpoint.display()
            );
            Err(Error::exists(format!(
                "the mount at {} is not responding: {hint}",
                mountpoint.display()
            )))
        }
    }
}

/// Returns true if the mount's server is gone. Avoids stat(2), which the kernel may serve from its
/// cache.
fn is_dead(path: &Path) -> bool {
    matches!(
        rustix::fs::statfs(path),
        Err(Errno::NOTCONN | Errno::CONNABORTED)
    )
}

/// Returns true if `mountpoint` has a FUSE mount whose server is gone.
pub fn is_abandoned(mountpoint: &Path) -> Result<bool> {
    match probe(mountpoint) {
        Ok(state) => Ok(state == MountpointState::Dead),
        Err(error) if error.kind() == ErrorKind::Exists => Ok(false),
        Err(error) => Err(error),
    }
}

/// Unmounts dead Larder mounts at `mountpoint` that a newer mount had covered.
pub(crate) fn remove_dead_mounts(mountpoint: &Path) {
    for _ in 0..MAX_STACKED_MOUNTS {
        let on_top = mountinfo::mounted_at(mountpoint).ok().flatten();
        let is_ours = on_top.is_some_and(|entry| entry.fs_type == FS_TYPE);
        if !is_ours || !matches!(probe(mountpoint), Ok(MountpointState::Dead)) {
            return;
        }
        if let Err(error) = attach::unmount_lazily(mountpoint) {
            tracing::warn!(%error, "failed to remove a dead mount");
            return;
        }
    }
}

/// Opens the folder that a new mount at `mountpoint` will hide.
///
/// # Errors
/// `NotADirectory`; `NotEmpty` if the folder has entries, unless `may_hide` is true; errors of
/// reading it.
pub(crate) fn open_underlying(mountpoint: &Path, may_hide: bool) -> Result<OwnedFd> {
    let context = || format!("mount point {}", mountpoint.display());
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let folder =
        rustix::fs::open(mountpoint, flags, Mode::empty()).map_err(|errno| match errno {
            Errno::NOTDIR => Error::new(
                ErrorKind::NotADirectory,
                format!("{} is not a folder", mountpoint.display()),
            ),
            errno => Error::io(context(), errno.into()),
        })?;

    let names = match entries(&folder) {
        Ok(names) => names,
        // A folder that can be entered but not read can still be mounted on.
        Err(Errno::ACCESS) => Vec::new(),
        Err(errno) => return Err(Error::io(context(), errno.into())),
    };
    if names.is_empty() {
        return Ok(folder);
    }

    let mountpoint = mountpoint.display();
    let hidden = describe_entries(&names, MAX_NAMED_ENTRIES);
    if may_hide {
        tracing::warn!(%mountpoint, %hidden, "mount hides existing files");
        return Ok(folder);
    }
    let hint = "move its contents elsewhere, or mount with -o nonempty";
    let message = format!("{mountpoint} is not empty: the mount would hide {hidden}; {hint}");
    Err(Error::new(ErrorKind::NotEmpty, message))
}

/// Returns the number of entries, and the names of the first `max_named`, for a message.
fn describe_entries(names: &[OsString], max_named: usize) -> String {
    let more = if names.len() == MAX_HIDDEN_ENTRIES {
        " or more"
    } else {
        ""
    };
    let noun = if names.len() == 1 { "entry" } else { "entries" };
    let first: Vec<String> = names
        .iter()
        .take(max_named)
        .map(|name| format!("{name:?}"))
        .collect();
    let rest = if names.len() > max_named { ", …" } else { "" };
    format!("{}{more} {noun} ({}{rest})", names.len(), first.join(", "))
}

/// Returns up to [`MAX_HIDDEN_ENTRIES`] entries of a folder that was opened with O_PATH, even if
/// something is mounted over it.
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
        if names.len() == MAX_HIDDEN_ENTRIES {
            break;
        }
    }
    Ok(names)
}

/// Counts the entries in the folder underneath all mounts at `mountpoint`, up to
/// [`MAX_HIDDEN_ENTRIES`]. Returns `None` without root privileges. See open_tree(2).
pub fn count_hidden_entries(mountpoint: &Path) -> Option<usize> {
    let parent = mountpoint.parent()?;
    let name = mountpoint.file_name()?;
    // Clone the surrounding mount without the mounts inside it, which exposes the underlying
    // folder.
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let parent_mount = rustix::mount::open_tree(CWD, parent, flags).ok()?;
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let folder = rustix::fs::openat(&parent_mount, name, flags, Mode::empty()).ok()?;
    entries(&folder).ok().map(|names| names.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_folder_is_not_mounted() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let real = folder.path().canonicalize().expect("the path exists");
        assert_eq!(
            probe(&real).expect("nothing is mounted"),
            MountpointState::Free
        );
        assert!(!is_abandoned(&real).expect("nothing is mounted"));
    }

    #[test]
    fn rejects_a_non_empty_folder_and_names_its_entries() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        open_underlying(folder.path(), false).expect("the folder is empty");
        for name in ["a", "b", "c", "d"] {
            std::fs::write(folder.path().join(name), "x").expect("the file is written");
        }
        let error = open_underlying(folder.path(), false).expect_err("the folder is not empty");
        assert_eq!(error.kind(), ErrorKind::NotEmpty);
        assert!(
            error.message().contains("4 entries (\"") && error.message().contains(", …)"),
            "{error}"
        );
        assert_eq!(
            entries(&open_underlying(folder.path(), true).expect("may hide"))
                .expect("the folder is listed")
                .len(),
            4
        );
        let file =
            open_underlying(&folder.path().join("a"), false).expect_err("a file is not a folder");
        assert_eq!(file.kind(), ErrorKind::NotADirectory);
    }
}
