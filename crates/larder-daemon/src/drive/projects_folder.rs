//! The folder in which `larder mount` shows all projects of a server, each mounted in a folder of its own.
//!
//! If this process may mount, an empty folder in memory covers it, so that mount(8), fstab and systemd find a
//! mount there. For other users it stays a plain folder, because fusermount3 cannot enter a mount that
//! excludes other users.
//!
//! See `docs/decisions/0261-all-projects-are-mounts-in-one-folder.md`.

use super::mount_table::{self, MountEntry};
use larder_core::{Error, Result};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// File in the folder with the URL of the server. The process that mounts the projects ends once it is gone,
/// or has another URL. No process keeps it open, because that would keep the mount busy.
const MARK: &str = ".larder-projects";

/// A folder with all projects of a server.
pub struct ProjectsFolder {
    /// Path without symbolic links, as in the mount table.
    path: PathBuf,
    /// URL of the server, without a slash at its end.
    server: String,
}

impl ProjectsFolder {
    /// Makes `dir` the folder of the projects of the server at `url`. With `may_hide`, it may cover files.
    ///
    /// # Errors
    /// `NotFound` if there is no such folder; `Exists` if a drive or another server's projects are mounted
    /// there; `NotEmpty` if a mount would hide files; errors of mount(2) and of the disk.
    pub fn take(dir: &Path, url: &str, may_hide: bool) -> Result<Self> {
        let path = larder_fuse::mount_point(dir)?;
        let folder = Self { path, server: url.trim_end_matches('/').to_owned() };
        if folder.is_taken()? {
            let what = format!("{} is already a mount point", dir.display());
            return Err(Error::exists(what).advise("unmount it, or choose another folder"));
        }
        if larder_fuse::may_mount() && !larder_fuse::is_cover(&folder.path) {
            larder_fuse::cover(&folder.path, url, may_hide)?;
        }
        let mark = folder.mark();
        std::fs::write(&mark, &folder.server).map_err(|e| Error::io(mark.display().to_string(), e))?;
        Ok(folder)
    }

    /// Returns true if a drive or the projects of another server are mounted there. Those of the same server
    /// were left by a process that died, and are taken over.
    fn is_taken(&self) -> Result<bool> {
        if mount_table::at(&self.path)?.is_some() {
            return Ok(true);
        }
        // Looking into an autofs trigger would wait for this very mount. It has no mounts inside.
        let has_mounts = !self.mounts()?.is_empty();
        Ok(has_mounts && Self::find(&self.path).is_some_and(|there| there.server != self.server))
    }

    /// Returns the folder at `dir`, if projects are mounted there.
    pub fn find(dir: &Path) -> Option<Self> {
        let path = dir.canonicalize().ok()?;
        let mark = path.join(MARK);
        // Only the user who mounted them can read it.
        mark.exists().then(|| Self { path, server: std::fs::read_to_string(mark).unwrap_or_default() })
    }

    fn mark(&self) -> PathBuf {
        self.path.join(MARK)
    }

    /// Returns the mount point for the project `name`.
    pub fn place(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Returns false once [`ProjectsFolder::clear`] was called, or the folder was unmounted. It may have the
    /// projects of another server by now.
    pub fn is_wanted(&self) -> bool {
        match std::fs::read_to_string(self.mark()) {
            Ok(server) => server == self.server,
            Err(e) => e.kind() != ErrorKind::NotFound,
        }
    }

    /// Returns the mounts of all users in the folder.
    pub fn mounts(&self) -> Result<Vec<MountEntry>> {
        let mut mounts = mount_table::on_top()?;
        mounts.retain(|mount| mount.dir.parent() == Some(self.path.as_path()));
        mounts.sort_by(|one, other| one.dir.cmp(&other.dir));
        Ok(mounts)
    }

    /// Makes the folder an ordinary one again. Its projects must be unmounted.
    pub fn clear(&self) -> Result<()> {
        let mark = self.mark();
        match std::fs::remove_file(&mark) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(Error::io(mark.display().to_string(), e));
            }
            _ => {}
        }
        if larder_fuse::is_cover(&self.path) { larder_fuse::unmount(&self.path) } else { Ok(()) }
    }
}

/// Removes the mount point of a project that was unmounted. One with files or with another mount stays.
pub fn remove_place(place: &Path) {
    let _ = std::fs::remove_dir(place);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_wanted_until_it_is_cleared() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        assert!(ProjectsFolder::find(dir.path()).is_none());
        let folder = ProjectsFolder::take(dir.path(), "https://host", false).expect("the folder is empty");
        let found = ProjectsFolder::find(dir.path()).expect("it has a mark");
        assert!(folder.is_wanted() && found.mounts().expect("the mount table is read").is_empty());
        let other = ProjectsFolder::take(dir.path(), "https://other/", false).expect("nothing is mounted");
        assert!(other.is_wanted() && !folder.is_wanted());
        found.clear().expect("the folder is empty again");
        assert!(!other.is_wanted() && !larder_fuse::is_cover(&folder.path));
        assert_eq!(std::fs::read_dir(dir.path()).expect("the folder is listed").count(), 0);
    }
}
