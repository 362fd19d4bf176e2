//! A mount point that is held open, so that a user who can rename a folder above it cannot swap it for
//! another. Mount at `Point::held`, because `Point::path` may lead elsewhere by then.

use crate::mount::mountinfo::{self, Entry};
use larder_core::{Error, Result};
use rustix::fs::{Mode, OFlags};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

/// The folder of a mount point.
pub(crate) struct Point {
    folder: OwnedFd,
    path: PathBuf,
}

impl Point {
    /// Opens the folder, following symbolic links. Sends no request to the mount point itself: its server may
    /// not respond, and autofs would wait.
    pub(crate) fn open(path: &Path) -> std::io::Result<Self> {
        let folder = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let path = std::fs::read_link(format!("/proc/self/fd/{}", folder.as_raw_fd()))?;
        Ok(Self { folder, path })
    }

    /// Opens the folder for a new mount, as [`Point::open`] does.
    ///
    /// # Errors
    /// `NotFound`, with advice; errors of open(2).
    pub(crate) fn for_mount(path: &Path) -> Result<Self> {
        let shown = path.display();
        Self::open(path).map_err(|e| match e.kind() {
            std::io::ErrorKind::NotFound => Error::not_found(format!("mount point {shown} does not exist"))
                .advise("create this folder, and mount again"),
            _ => Error::io(format!("mount point {shown}"), e),
        })
    }

    /// Returns the path without symbolic links, as it was when the folder was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a path that always leads to this folder, even if it was renamed.
    pub(crate) fn held(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.folder.as_raw_fd()).into()
    }

    /// Returns the mount whose top this is; `None` for a folder inside of one. Source: proc_pid_fdinfo(5).
    pub(crate) fn mount(&self) -> std::io::Result<Option<Entry>> {
        let about = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", self.folder.as_raw_fd()))?;
        let id = about.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
        let mount = id.map(mountinfo::numbered).transpose()?.flatten();
        Ok(mount.filter(|mount| mount.mountpoint == self.path))
    }

    /// Returns true if this is the top of a mount of `source` that this user made.
    pub(crate) fn is_own_mount(&self, source: &str) -> std::io::Result<bool> {
        let user = rustix::process::getuid().as_raw();
        Ok(self.mount()?.is_some_and(|mount| {
            mount.kind == mountinfo::KIND && mount.source == Path::new(source) && mount.user() == Some(user)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_found_through_links_and_stays_open() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let inner = folder.path().join("inner");
        let link = folder.path().join("link");
        std::fs::create_dir(&inner).expect("folder created");
        std::os::unix::fs::symlink(&inner, &link).expect("the link is made");
        let point = Point::open(&link).expect("the linked folder opens");
        assert_eq!(point.path(), inner.canonicalize().expect("the path exists"));
        let moved = folder.path().join("moved");
        std::fs::rename(&inner, &moved).expect("the file is moved");
        std::fs::create_dir(&inner).expect("folder created");
        std::fs::write(moved.join("here"), "").expect("the file is written");
        assert!(point.held().join("here").exists());
        assert!(!point.is_own_mount("/data").expect("the mount table is read"), "nothing is mounted");
    }
}
