//! Locates the state of synced folders. A local folder and the remote folder that it is synced with
//! are called a *pair*. The state is kept apart from the device's cache, and outlives a logout.

use super::list::{Folder, FolderMode};
use larder_client::save_json;
use larder_core::{ChunkId, DrivePath, Result, Timestamp};
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_store::log::Disk;
use larder_sync::SharedIds;
use larder_sync::folder::{PairLocation, is_syncing};
use larder_system::directory_format::SYNC_STATE;
use larder_system::{paths, time};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directory that holds the state of all synced folders. This name is excluded from syncing, in
/// case the directory is inside a synced folder.
pub const STATE_DIR: &str = ".larder-sync";
/// The file that records a pair's two folders.
pub(crate) const PAIR_FILE: &str = "pair.json";

/// A local folder and the remote folder that it is synced with.
pub struct SyncPair {
    /// The pair's state directory.
    pub data: PathBuf,
    /// The local folder.
    pub local: PathBuf,
    /// See [`PairRecord::remote`].
    pub(crate) remote: String,
}

/// The saved record of a pair.
#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct PairRecord {
    /// The local folder, in which bytes that are not UTF-8 are written as `%XX`.
    local: String,
    /// The ID of the login, followed by the first path of the remote folder.
    pub remote: String,
    /// The ID of the device that last synced the pair.
    #[serde(default)]
    pub device_id: String,
    /// True if the last run had the option `--keep-deleted`.
    #[serde(default)]
    pub keeps_deleted: bool,
}

impl PairRecord {
    pub fn read(data: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(data.join(PAIR_FILE)).ok()?).ok()
    }
}

impl SyncPair {
    /// Returns the pair formed by `local` and the folder `path` of the login with the ID `login`.
    pub fn new(state_root: &Path, login: &str, path: &str, local: &Path) -> Self {
        let remote = format!("{login}/{path}");
        Self {
            data: state_directory(state_root, &remote, local),
            local: local.to_owned(),
            remote,
        }
    }

    /// Returns the state directory that [`SyncPair::new`] gives this pair.
    pub(crate) fn usual_directory(&self, state_root: &Path) -> PathBuf {
        state_directory(state_root, &self.remote, &self.local)
    }

    /// Like [`SyncPair::new`], but also finds a pair whose remote folder had another path at first.
    /// With `start_over`, the local folder may leave the pair that its marker file names.
    pub(super) fn find(
        state_root: &Path,
        login: &str,
        project: &str,
        remote: &DrivePath,
        local: &Path,
        start_over: bool,
    ) -> Result<Self> {
        let prefix = format!("{login}/{project}/");
        let mut found = Self::new(state_root, login, &format!("{project}{remote}"), local);
        for pair in Self::all(state_root) {
            if pair.local != local || !pair.remote.starts_with(&prefix) {
                continue;
            }

            let location = PairLocation::read(&pair.data)?;
            let has_had_path = location.has_had(remote);
            if location.is_marked_in(local) && (has_had_path || !start_over) {
                return Ok(pair);
            }
            // A folder whose disk is not mounted has no marker, and must not become a new pair.
            if has_had_path {
                found = pair;
            }
        }
        Ok(found)
    }

    /// Returns the pair of a folder that has been synced. Does not touch the folder, which may
    /// hang.
    pub(crate) fn of(folder: &Folder, login: &str) -> Option<Self> {
        let FolderMode::Sync(options) = &folder.mode else {
            return None;
        };
        let remote = DrivePath::parse(folder.remote.as_str()).ok()?;
        let project = &folder.project;
        let unmoved = Self::new(
            &options.state_root,
            login,
            &format!("{project}{remote}"),
            &folder.local,
        );
        if unmoved.data.join(PAIR_FILE).exists() {
            return Some(unmoved);
        }

        let prefix = format!("{login}/{project}/");
        Self::all(&options.state_root).into_iter().find(|pair| {
            pair.local == folder.local
                && pair.remote.starts_with(&prefix)
                && PairLocation::read(&pair.data).is_ok_and(|location| location.has_had(&remote))
        })
    }

    /// Returns true if this pair syncs the canonical `path` at present. A folder may have left the
    /// pair, and sync skips whatever is mounted inside the folder.
    pub fn syncs(&self, path: &Path) -> bool {
        // In overlayfs, only folders have the device number of their mount.
        let device = |path: &Path| {
            let folder = path.ancestors().find(|path| path.is_dir())?;
            Some(folder.metadata().ok()?.dev())
        };
        path.starts_with(&self.local)
            && device(path) == device(&self.local)
            && PairLocation::read(&self.data)
                .is_ok_and(|location| location.is_marked_in(&self.local))
    }

    /// Returns true if the pair was last synced by another device than `device_id`.
    pub fn has_other_device(&self, device_id: &str) -> bool {
        PairRecord::read(&self.data).is_some_and(|saved| saved.device_id != device_id)
    }

    /// Saves the record of a pair that syncs deletions, unless it is unchanged.
    pub fn save(&self, device_id: &str) -> Result<()> {
        self.save_run(device_id, false)
    }

    /// Like [`SyncPair::save`], for a run that may have the option `--keep-deleted`.
    pub(super) fn save_run(&self, device_id: &str, keeps_deleted: bool) -> Result<()> {
        let local = escape_bytes(self.local.as_os_str().as_bytes());
        let record = PairRecord {
            local,
            remote: self.remote.clone(),
            device_id: device_id.to_owned(),
            keeps_deleted,
        };
        if PairRecord::read(&self.data).is_some_and(|saved| saved == record) {
            return Ok(());
        }
        save_json(&Disk::new(self.data.clone(), None), PAIR_FILE, &record)
    }

    /// Returns all pairs in `state_root`, or none if a newer version has written them.
    pub fn all(state_root: &Path) -> Vec<Self> {
        let (Ok(_), Ok(entries)) = (SYNC_STATE.check(state_root), std::fs::read_dir(state_root))
        else {
            return Vec::new();
        };
        let read = |data: PathBuf| {
            let record = PairRecord::read(&data)?;
            let local = PathBuf::from(OsStr::from_bytes(&unescape_bytes(&record.local).ok()?));
            Some(Self {
                data,
                local,
                remote: record.remote,
            })
        };
        entries
            .flatten()
            .filter_map(|entry| read(entry.path()))
            .collect()
    }

    /// Returns true if the pair belongs to the login with the ID `login`.
    pub fn belongs_to(&self, login: &str) -> bool {
        let path = self.remote.strip_prefix(login);
        path.is_some_and(|path| path.starts_with('/'))
    }

    /// Returns the project's ID and the folder in it, if the pair belongs to the login with the ID
    /// `login`.
    ///
    /// # Errors
    /// Errors from reading the pair's state.
    pub fn destination(&self, login: &str) -> Result<Option<(&str, DrivePath)>> {
        let Some(remote) = self.remote.strip_prefix(&format!("{login}/")) else {
            return Ok(None);
        };
        let (project, first_path) = remote.split_once('/').unwrap_or((remote, ""));
        let path = match PairLocation::read(&self.data)?.last_path() {
            Some(last_path) => last_path.clone(),
            None => DrivePath::parse(first_path)?,
        };
        Ok(Some((project, path)))
    }

    /// Returns true if a process is currently syncing this folder.
    pub fn is_running(&self) -> bool {
        is_syncing(&self.data)
    }
}

/// Returns the directory that holds the state of this user's synced folders, unless a command
/// chooses another.
pub fn default_state_root() -> Option<PathBuf> {
    Some(paths::user_data()?.join(STATE_DIR))
}

/// Returns a pair's state directory, which is named after a hash of both folders.
fn state_directory(state_root: &Path, remote: &str, local: &Path) -> PathBuf {
    let key = [remote.as_bytes(), local.as_os_str().as_bytes()].join(&b'\0');
    state_root.join(format!("{:016x}", ChunkId::from_body(&key).prefix()))
}

/// Returns the name of the trash subfolder for files removed at time `at`.
pub fn trash_folder_name(at: Timestamp) -> String {
    time::to_local(&time::rfc3339(at)).replace(':', "")
}

/// Returns the pool of IDs for new nodes in `project` for the login with the ID `login`. All of its
/// synced folders and uploads share the pool.
pub fn shared_ids(state_root: &Path, login: &str, project: &str) -> SharedIds {
    SharedIds::new(ids_directory(state_root, login, project))
}

/// Returns the directory of [`shared_ids`].
pub(crate) fn ids_directory(state_root: &Path, login: &str, project: &str) -> PathBuf {
    let name = ChunkId::from_body(format!("{login}\0{project}").as_bytes()).prefix();
    state_root.join(format!("ids-{name:016x}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn unchanged_pair_is_not_rewritten() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let pair = |remote: &str| SyncPair {
            data: data.path().to_owned(),
            local: "/home/anna/notes".into(),
            remote: remote.to_owned(),
        };
        // Each write replaces the file, which gives it a new inode.
        let inodes = ["https://host/a", "https://host/a", "https://host/b"].map(|remote| {
            pair(remote).save("device").expect("the pair is saved");
            std::fs::metadata(data.path().join(PAIR_FILE))
                .expect("the file exists")
                .ino()
        });
        assert!(
            inodes[0] == inodes[1] && inodes[1] != inodes[2],
            "{inodes:?}"
        );
    }
}
