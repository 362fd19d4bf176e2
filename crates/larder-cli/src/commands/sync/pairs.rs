//! Tracks the folders that `larder sync` has synced, and exposes their conflicts to
//! `larder conflicts`. A local folder and the remote folder that it is synced with are called a
//! *pair*.
//!
//! `larder-sync` records the conflicts. The losing version is moved to the trash, never deleted.

use crate::context::CliContext;
use crate::sync_state::state_directory;
use larder_client::save_json;
use larder_core::{ChunkId, Error, Result, Timestamp};
use larder_daemon::control::conflicts::ConflictResponse;
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_drive::Clock;
use larder_store::log::Disk;
use larder_sync::conflict::Keep;
use larder_sync::folder::{FolderConflict, FolderConflictKind, folder_conflicts, is_syncing};
use larder_system::paths;
use larder_system::time;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The file that records a pair's two folders.
const PAIR_FILE: &str = "pair.json";

/// A local folder and the remote folder that it is synced with.
pub struct SyncPair {
    /// The pair's state directory.
    pub data: PathBuf,
    /// The local folder.
    pub local: PathBuf,
    remote: String,
}

/// The saved record of a pair.
#[derive(PartialEq, Serialize, Deserialize)]
struct PairRecord {
    /// The local folder, in which bytes that are not UTF-8 are written as `%XX`.
    local: String,
    /// The ID of the login, followed by the path of the remote folder.
    remote: String,
    /// The ID of the device that last synced the pair.
    #[serde(default)]
    device_id: String,
}

impl PairRecord {
    fn read(data: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(data.join(PAIR_FILE)).ok()?).ok()
    }
}

impl SyncPair {
    /// Returns the pair formed by `local` and the folder `path` of the login with the ID `login`.
    ///
    /// # Errors
    /// `Invalid` if this user has no home directory and `--data` is not given.
    pub fn new(context: &CliContext, login: &str, path: &str, local: &Path) -> Result<Self> {
        let remote = format!("{login}/{path}");
        // The state directory is named after a hash of both folders.
        let key = [remote.as_bytes(), local.as_os_str().as_bytes()].join(&b'\0');
        let state_root = state_directory(context).ok_or_else(paths::no_home_error)?;
        let data = state_root.join(format!("{:016x}", ChunkId::from_body(&key).prefix()));
        Ok(Self {
            data,
            local: local.to_owned(),
            remote,
        })
    }

    /// Returns true if the pair was last synced by another device than `device_id`.
    pub fn has_other_device(&self, device_id: &str) -> bool {
        PairRecord::read(&self.data).is_some_and(|saved| saved.device_id != device_id)
    }

    /// Saves the pair's record, unless it is unchanged.
    pub fn save(&self, device_id: &str) -> Result<()> {
        let local = escape_bytes(self.local.as_os_str().as_bytes());
        let record = PairRecord {
            local,
            remote: self.remote.clone(),
            device_id: device_id.to_owned(),
        };
        if PairRecord::read(&self.data).is_some_and(|saved| saved == record) {
            return Ok(());
        }
        save_json(&Disk::new(self.data.clone(), None), PAIR_FILE, &record)
    }

    /// Returns all pairs of this user.
    pub fn all(context: &CliContext) -> Vec<Self> {
        let Some(Ok(entries)) = state_directory(context).map(std::fs::read_dir) else {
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

    /// Returns true if a process is currently syncing this folder.
    pub fn is_running(&self) -> bool {
        is_syncing(&self.data)
    }

    /// Returns the conflicts at and below `path`.
    pub fn conflicts(&self, path: &Path) -> Vec<ConflictResponse> {
        let matching = self.list().into_iter().filter(|conflict| {
            let [file, _copy] = conflict.local_paths(&self.local);
            file.starts_with(path)
        });
        matching
            .map(|conflict| self.response(&conflict, None))
            .collect()
    }

    /// Resolves the conflict in which `path` is one of the two versions.
    ///
    /// # Errors
    /// `NotFound` if there is no such conflict; `Unsupported` if the requested content only exists
    /// in the server's history, or for a choice between versions of a recovered file; disk errors.
    pub fn resolve_conflict(&self, path: &Path, keep: Keep) -> Result<ConflictResponse> {
        let mut conflicts = self.list().into_iter();
        // If the losing version only exists in the server's history, `conflict.copy` is empty, so
        // `local_paths` returns the synced folder itself for the copy. That is not a match.
        let matches_path = |side: &PathBuf| side == path && *side != self.local;
        let conflict =
            conflicts.find(|conflict| conflict.local_paths(&self.local).iter().any(matches_path));
        let Some(conflict) = conflict else {
            let message = format!("{} has no conflict", path.display());
            return Err(
                Error::not_found(message).with_hint("list conflicts with `larder conflicts`")
            );
        };

        let is_only_in_history = conflict.copy.is_empty();
        let trash_folder = trash_folder_name(Clock::system().now());
        match keep {
            // The record lacks the file's old path, which may be outside the synced folder.
            Keep::File | Keep::Copy if conflict.kind == FolderConflictKind::Recovered => {
                let message = format!(
                    "{} is a recovered file, so only a mount can choose between its versions",
                    path.display()
                );
                return Err(Error::unsupported(message)
                    .with_hint("move the file back or delete it, or pass `--keep both`"));
            }
            // There is only one file, which stays.
            _ if conflict.kind != FolderConflictKind::Content => {}
            Keep::Copy if is_only_in_history => {
                let message = format!(
                    "the server's content of {} only exists as an earlier version",
                    path.display()
                );
                return Err(Error::unsupported(message)
                    .with_hint("restore it on the server with `larder restore`"));
            }
            Keep::Copy => conflict.replace_with_copy(&self.local, trash_folder)?,
            Keep::File if !is_only_in_history => {
                conflict.discard_copy(&self.local, trash_folder)?
            }
            // The files are already as requested.
            Keep::File | Keep::Both => {}
        }

        conflict.mark_resolved(&self.data)?;
        Ok(self.response(&conflict, Some(keep)))
    }

    fn list(&self) -> Vec<FolderConflict> {
        folder_conflicts(&self.data, &self.local, Clock::system().now())
    }

    fn response(&self, conflict: &FolderConflict, kept: Option<Keep>) -> ConflictResponse {
        let [file, copy] = conflict
            .local_paths(&self.local)
            .map(|path| path.display().to_string());
        let (over, copy, project) = match &conflict.kind {
            FolderConflictKind::Content if conflict.copy.is_empty() => {
                ("content", "a version on the server".to_owned(), None)
            }
            FolderConflictKind::Content => ("content", copy, None),
            FolderConflictKind::Recovered => ("recovered", copy, None),
            FolderConflictKind::Deleted(project) => ("deleted", String::new(), project.clone()),
        };
        let at = time::rfc3339(conflict.found_at);
        ConflictResponse {
            mount: None,
            path: file,
            copy,
            over: over.to_owned(),
            project,
            at,
            kept,
        }
    }
}

/// Returns the name of the trash subfolder for files removed at time `at`.
pub fn trash_folder_name(at: Timestamp) -> String {
    time::to_local(&time::rfc3339(at)).replace(':', "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn choosing_a_version_of_a_recovered_file_is_rejected() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let pair = SyncPair {
            data: dir.path().to_owned(),
            local: dir.path().to_owned(),
            remote: String::new(),
        };
        let [file, records] = ["a", "conflicts"].map(|name| dir.path().join(name));
        let record = serde_json::json!({
            "path": "a",
            "copy": "a",
            "at": Timestamp(1),
            "kind": FolderConflictKind::Recovered,
        });
        std::fs::write(&file, "").expect("the file is written");
        std::fs::create_dir(&records).expect("the folder is created");
        std::fs::write(records.join("0.json"), record.to_string()).expect("the record is written");

        let is_resolved = |keep| pair.resolve_conflict(&file, keep).is_ok();
        assert!(!is_resolved(Keep::Copy));
        assert!(!is_resolved(Keep::File));
        assert!(is_resolved(Keep::Both));
    }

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
