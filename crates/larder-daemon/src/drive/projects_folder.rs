//! The folder in which `larder mount` shows all of a server's projects, each mounted in its own
//! subfolder.
//!
//! If this process has permission to mount, it covers the folder with an empty in-memory file
//! system, so that mount(8), fstab and systemd see a mount there. For other users it remains a
//! plain folder, because fusermount3 cannot enter a mount that excludes other users.
//!
//! See `docs/decisions/0261-one-mount-per-project.md`.

use super::mount_table::{self, MountEntry};
use larder_core::{Error, Result};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Name of the marker file, which contains the server's URL. The process that mounts the projects
/// exits when the file is removed or its URL changes. No process keeps the file open, because that
/// would keep the mount busy.
const MARKER_FILE: &str = ".larder-projects";

/// A folder in which all of a server's projects are mounted.
pub struct ProjectsFolder {
    /// The path with symlinks resolved, as it appears in the mount table.
    path: PathBuf,
    /// The server's URL, without a trailing slash.
    server_url: String,
}

impl ProjectsFolder {
    /// Claims `dir` for the projects of the server at `url`. If `may_hide` is true, existing files
    /// in `dir` may be hidden.
    ///
    /// # Errors
    /// - `NotFound` if the folder does not exist.
    /// - `Exists` if a drive or another server's projects are mounted there.
    /// - `NotEmpty` if the mount would hide files.
    /// - I/O errors, including those from mount(2).
    pub fn claim(dir: &Path, url: &str, may_hide: bool) -> Result<Self> {
        let path = larder_fuse::resolve_mount_point(dir)?;
        let folder = Self {
            path,
            server_url: url.trim_end_matches('/').to_owned(),
        };
        if folder.is_taken()? {
            let message = format!("{} is already a mount point", dir.display());
            return Err(Error::exists(message).with_hint("unmount it, or choose another folder"));
        }
        if larder_fuse::may_mount() && !larder_fuse::is_cover(&folder.path) {
            larder_fuse::mount_cover(&folder.path, url, may_hide)?;
        }
        let marker_path = folder.marker_path();
        std::fs::write(&marker_path, &folder.server_url)
            .map_err(|e| Error::io(marker_path.display().to_string(), e))?;
        Ok(folder)
    }

    /// Returns true if a drive or another server's projects are mounted here. Mounts of this
    /// server's own projects do not count: they were left behind by a process that died, and are
    /// taken over.
    fn is_taken(&self) -> Result<bool> {
        if mount_table::find_at(&self.path)?.is_some() {
            return Ok(true);
        }
        // Read the marker file only if the folder has mounts inside it. A folder without any may be
        // an autofs trigger that is waiting for this process, and reading there would deadlock.
        let has_mounts = !self.mounts()?.is_empty();
        Ok(has_mounts
            && Self::find(&self.path)
                .is_some_and(|existing| existing.server_url != self.server_url))
    }

    /// Returns the folder at `dir`, if projects are mounted there.
    pub fn find(dir: &Path) -> Option<Self> {
        let path = dir.canonicalize().ok()?;
        let marker_path = path.join(MARKER_FILE);
        // The URL is empty if another user mounted the projects, whose marker file we cannot read.
        marker_path.exists().then(|| Self {
            path,
            server_url: std::fs::read_to_string(marker_path).unwrap_or_default(),
        })
    }

    fn marker_path(&self) -> PathBuf {
        self.path.join(MARKER_FILE)
    }

    /// Returns the mount point for the project `name`.
    pub fn mount_point(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns false once [`ProjectsFolder::clear`] has been called, the folder has been unmounted,
    /// or it has been claimed for another server.
    pub fn is_claimed(&self) -> bool {
        match std::fs::read_to_string(self.marker_path()) {
            Ok(server_url) => server_url == self.server_url,
            Err(e) => e.kind() != ErrorKind::NotFound,
        }
    }

    /// Returns all users' mounts directly inside the folder.
    pub fn mounts(&self) -> Result<Vec<MountEntry>> {
        let mut mounts = mount_table::topmost()?;
        mounts.retain(|mount| mount.dir.parent() == Some(self.path.as_path()));
        mounts.sort_by(|one, other| one.dir.cmp(&other.dir));
        Ok(mounts)
    }

    /// Turns the folder back into an ordinary one. Its projects must already be unmounted.
    pub fn clear(&self) -> Result<()> {
        let marker_path = self.marker_path();
        match std::fs::remove_file(&marker_path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(Error::io(marker_path.display().to_string(), e));
            }
            _ => {}
        }
        if larder_fuse::is_cover(&self.path) {
            larder_fuse::unmount(&self.path)
        } else {
            Ok(())
        }
    }
}

/// Removes the mount point of an unmounted project, unless it contains files or another mount.
pub fn remove_mount_point(mount_point: &Path) {
    let _ = std::fs::remove_dir(mount_point);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_stays_claimed_until_cleared() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        assert!(ProjectsFolder::find(dir.path()).is_none());
        let folder =
            ProjectsFolder::claim(dir.path(), "https://host", false).expect("the folder is empty");
        let found = ProjectsFolder::find(dir.path()).expect("the marker file exists");
        assert!(folder.is_claimed() && found.mounts().expect("the mount table is read").is_empty());
        let other =
            ProjectsFolder::claim(dir.path(), "https://other/", false).expect("nothing is mounted");
        assert!(other.is_claimed() && !folder.is_claimed());
        found.clear().expect("the folder is empty again");
        assert!(!other.is_claimed() && !larder_fuse::is_cover(&folder.path));
        assert_eq!(
            std::fs::read_dir(dir.path())
                .expect("the folder is listed")
                .count(),
            0
        );
    }
}
