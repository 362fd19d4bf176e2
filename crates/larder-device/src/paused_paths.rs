//! Stores the paths outside the mounts that the user has paused, so that a restart resumes nothing.

use crate::state_file::read_json;
use larder_client::save_json;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use larder_sync::LocalTransfers;
use larder_system::json_path;
use larder_system::shell::shell_quote;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The file in the data directory.
pub const PAUSED_FILE: &str = "paused.json";
/// The maximum number of paused paths.
const MAX_PAUSED_PATHS: usize = 1000;

#[derive(Serialize, Deserialize)]
struct StoredPath(#[serde(with = "json_path")] PathBuf);

/// Reads the paused paths of the device in the data directory `data`.
///
/// # Errors
/// `Corrupt` if the file cannot be parsed; I/O errors.
pub fn load(data: &Path) -> Result<BTreeSet<PathBuf>> {
    let stored: Option<Vec<StoredPath>> = read_json(data, PAUSED_FILE)
        .map_err(|error| error.with_hint("correct the file, or rename it to resume its paths"))?;
    Ok(stored.into_iter().flatten().map(|path| path.0).collect())
}

/// Changes the pause set of [`LocalTransfers`]. Each change is stored before it takes effect.
pub(crate) struct PausedPaths {
    /// The data directory, which is locked during a change.
    disk: Mutex<Disk>,
    transfers: LocalTransfers,
}

impl PausedPaths {
    /// Applies the pauses that are stored in `data` to `transfers`.
    pub fn open(data: &Path, transfers: &LocalTransfers) -> Result<Self> {
        transfers.set_paused(load(data)?);
        Ok(Self {
            disk: Mutex::new(Disk::new(data.to_owned(), None)),
            transfers: transfers.clone(),
        })
    }

    /// Pauses a file or folder.
    pub fn pause(&self, path: &Path) -> Result<()> {
        let disk = self.disk.lock();
        let mut paths = self.transfers.paused();
        paths.insert(path.to_owned());
        if paths.len() > MAX_PAUSED_PATHS {
            let message = format!("{MAX_PAUSED_PATHS} paths are paused already");
            return Err(Error::conflict(message).with_hint("resume some, or pause the device"));
        }
        self.store(&disk, paths)
    }

    /// Resumes everything at or below `root`. Fails if a folder above it is paused.
    pub fn resume(&self, root: &Path) -> Result<()> {
        let disk = self.disk.lock();
        let mut paths = self.transfers.paused();
        paths.retain(|path| !path.starts_with(root));
        if let Some(folder) = paths.iter().find(|path| root.starts_with(path)) {
            return Err(still_paused_error(&folder.to_string_lossy()));
        }
        self.store(&disk, paths)
    }

    fn store(&self, disk: &Disk, paths: BTreeSet<PathBuf>) -> Result<()> {
        if paths != self.transfers.paused() {
            let stored: Vec<_> = paths.iter().cloned().map(StoredPath).collect();
            save_json(disk, PAUSED_FILE, &stored)?;
            self.transfers.set_paused(paths);
        }
        Ok(())
    }
}

/// Returns the error for resuming something below the paused `folder`.
pub(crate) fn still_paused_error(folder: &str) -> Error {
    let folder = shell_quote(folder);
    Error::conflict(format!("the folder {folder} is still paused"))
        .with_hint(format!("run `larder resume {folder}`"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn pause_survives_a_restart_and_ends_only_with_its_folder() {
        let data = tempfile::tempdir().expect("the folder is created");
        let open = || PausedPaths::open(data.path(), &LocalTransfers::default()).expect("it opens");
        let folder = Path::new(OsStr::from_bytes(b"/home/caf\xe9"));
        let file = folder.join("film");
        open().pause(folder).expect("the folder is paused");

        let error = open().resume(&file).expect_err("the folder is paused");
        assert!(error.message().contains("/home/caf"), "{error}");
        assert!(open().transfers.is_paused(&file));

        open().resume(Path::new("/home")).expect("it is resumed");
        assert!(!open().transfers.is_paused(&file));
    }
}
