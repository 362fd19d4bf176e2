//! A mount point that is held open, so that a user who can rename an ancestor cannot swap it for
//! another folder. Always mount at `MountPoint::fd_path`, because `MountPoint::path` may have been
//! redirected.

use crate::mount::mountinfo::{self, MountEntry};
use larder_core::{Error, Result};
use rustix::fs::{Mode, OFlags};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

/// The folder of a mount point.
pub(crate) struct MountPoint {
    folder: OwnedFd,
    path: PathBuf,
}

impl MountPoint {
    /// Opens the folder, following symbolic links. Sends no request to the mount point itself,
    /// because its server may not respond, and because autofs would block the request.
    pub(crate) fn open(path: &Path) -> std::io::Result<Self> {
        let folder = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let path = std::fs::read_link(format!("/proc/self/fd/{}", folder.as_raw_fd()))?;
        Ok(Self { folder, path })
    }

    /// Opens the folder for a new mount, as [`MountPoint::open`] does.
    ///
    /// # Errors
    /// `NotFound`, with a hint to create the folder; errors from open(2).
    pub(crate) fn for_mount(path: &Path) -> Result<Self> {
        let display_path = path.display();
        Self::open(path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => {
                Error::not_found(format!("mount point {display_path} does not exist"))
                    .with_hint("create the folder and try again")
            }
            _ => Error::io(format!("mount point {display_path}"), e),
        })
    }

    /// Returns the path without symbolic links, as it was when the folder was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path that always leads to this folder, even if it was renamed.
    pub(crate) fn fd_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.folder.as_raw_fd()).into()
    }

    /// Returns the mount whose root is this folder, or `None` if the folder is not a mount root.
    /// See proc_pid_fdinfo(5).
    pub(crate) fn mount(&self) -> std::io::Result<Option<MountEntry>> {
        let fdinfo =
            std::fs::read_to_string(format!("/proc/self/fdinfo/{}", self.folder.as_raw_fd()))?;
        let id = fdinfo
            .lines()
            .find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
        let Some(id) = id else { return Ok(None) };
        let mount = mountinfo::find_by_id(id)?;
        Ok(mount.filter(|mount| mount.mountpoint == self.path))
    }

    /// Returns true if this is the root of a mount of `source` that this user made.
    pub(crate) fn is_own_mount(&self, source: &str) -> std::io::Result<bool> {
        let user = rustix::process::getuid().as_raw();
        Ok(self.mount()?.is_some_and(|mount| {
            mount.fs_type == mountinfo::FS_TYPE
                && mount.source == Path::new(source)
                && mount.user() == Some(user)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_symlinks_and_survives_a_rename() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let inner = folder.path().join("inner");
        let link = folder.path().join("link");
        std::fs::create_dir(&inner).expect("folder created");
        std::os::unix::fs::symlink(&inner, &link).expect("the link is created");
        let point = MountPoint::open(&link).expect("the linked folder opens");
        assert_eq!(point.path(), inner.canonicalize().expect("the path exists"));
        let moved = folder.path().join("moved");
        std::fs::rename(&inner, &moved).expect("the file is moved");
        std::fs::create_dir(&inner).expect("folder created");
        std::fs::write(moved.join("here"), "").expect("the file is written");
        assert!(point.fd_path().join("here").exists());
        assert!(
            !point
                .is_own_mount("/data")
                .expect("the mount table is read"),
            "nothing is mounted"
        );
    }
}
