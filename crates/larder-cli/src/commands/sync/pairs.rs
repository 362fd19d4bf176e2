//! The folders that `larder sync` has synchronised, and their conflicts, for `larder conflicts`.
//! `larder-sync` records the conflicts. Content that loses goes into the trash, and is never deleted here.

use crate::cli::context::CliContext;
use crate::config::paths;
use crate::control::conflicts::ConflictAnswer;
use crate::time;
use larder_core::{ChunkId, Error, Result, Timestamp};
use larder_drive::Clock;
use larder_protocol::{bytes_of, text_of};
use larder_remote::save_json;
use larder_store::log::Disk;
use larder_sync::SharedIds;
use larder_sync::conflict::Keep;
use larder_sync::folder::{FolderConflict, folder_conflicts, is_synchronising};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The folder with the states of all pairs. With such a name, it is left out if it lies in a synchronised
/// folder.
const STATES: &str = ".larder-sync";
/// The file that names the folders of a pair.
const FILE: &str = "pair.json";

/// A local folder and a folder of a server.
pub struct SyncPair {
    /// The folder with the state of the pair.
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
    /// Address of the server's folder.
    remote: String,
}

impl PairRecord {
    fn read(data: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(data.join(FILE)).ok()?).ok()
    }
}

impl SyncPair {
    /// Returns the pair of `local` and the folder at `path` of a server.
    ///
    /// # Errors
    /// `Invalid` if this user has no home directory, and `--data` is not given.
    pub fn new(context: &CliContext, server: &str, path: &str, local: &Path) -> Result<Self> {
        let remote = format!("{server}/{path}");
        let key = [remote.as_bytes(), local.as_os_str().as_bytes()].join(&0);
        let all = data_folder(context).ok_or_else(paths::no_home)?;
        let data = all.join(format!("{:016x}", ChunkId::from_body(&key).prefix()));
        Ok(Self { data, local: local.to_owned(), remote })
    }

    /// Returns the ids that all folders of this user share which are synchronised with a project of `server`.
    pub fn shared_ids(&self, server: &str, project: &str) -> SharedIds {
        let name = ChunkId::from_body(format!("{server}\0{project}").as_bytes()).prefix();
        SharedIds::new(self.data.with_file_name(format!("ids-{name:016x}")))
    }

    /// Saves which folders these are, unless that is saved already.
    pub fn save(&self) -> Result<()> {
        let local = text_of(self.local.as_os_str().as_bytes());
        let record = PairRecord { local, remote: self.remote.clone() };
        if PairRecord::read(&self.data).is_some_and(|saved| saved == record) {
            return Ok(());
        }
        save_json(&Disk::new(self.data.clone(), None), FILE, &record)
    }

    /// Returns all pairs of this user.
    pub fn all(context: &CliContext) -> Vec<Self> {
        let entries = data_folder(context).and_then(|folder| std::fs::read_dir(folder).ok());
        let read = |data: PathBuf| {
            let record = PairRecord::read(&data)?;
            let local = PathBuf::from(OsStr::from_bytes(&bytes_of(&record.local).ok()?));
            Some(Self { data, local, remote: record.remote })
        };
        entries.into_iter().flatten().flatten().filter_map(|entry| read(entry.path())).collect()
    }

    /// Returns true if a process synchronises the folder with `server` now.
    pub fn is_running_with(&self, server: &str) -> bool {
        let path = self.remote.strip_prefix(server);
        path.is_some_and(|path| path.starts_with('/')) && is_synchronising(&self.data)
    }

    /// Returns the conflicts at and below `path`.
    pub fn conflicts(&self, path: &Path) -> Vec<ConflictAnswer> {
        let all =
            self.list().into_iter().filter(|conflict| conflict.places(&self.local)[0].starts_with(path));
        all.map(|conflict| self.answer(&conflict, None)).collect()
    }

    /// Resolves the conflict that has `path` as one of its contents.
    ///
    /// # Errors
    /// `NotFound` if there is none; `Unsupported` if the server has the content that is wanted as a version;
    /// errors of the disk.
    pub fn resolve_conflict(&self, path: &Path, keep: Keep) -> Result<ConflictAnswer> {
        let mut all = self.list().into_iter();
        // The place of a content that is a version at the server is the folder itself.
        let is_here = |place: &PathBuf| place == path && *place != self.local;
        let conflict = all.find(|conflict| conflict.places(&self.local).iter().any(is_here));
        let none = || {
            let what = format!("{} has no conflict", path.display());
            Error::not_found(what).advise("`larder conflicts` lists the files that have one")
        };
        let conflict = conflict.ok_or_else(none)?;
        let is_version = conflict.copy.is_empty();
        let run = dated(Clock::system().now());
        match keep {
            Keep::Server if is_version => {
                let what = format!("the server's content of {} is an earlier version", path.display());
                return Err(Error::unsupported(what).advise("restore it at the server with `larder restore`"));
            }
            Keep::Server => conflict.discard_copy(&self.local, run)?,
            Keep::Local if !is_version => conflict.take_copy(&self.local, run)?,
            Keep::Local | Keep::Both => {}
        }
        conflict.forget(&self.data)?;
        Ok(self.answer(&conflict, Some(keep)))
    }

    fn list(&self) -> Vec<FolderConflict> {
        folder_conflicts(&self.data, &self.local, Clock::system().now())
    }

    fn answer(&self, conflict: &FolderConflict, kept: Option<Keep>) -> ConflictAnswer {
        let [file, copy] = conflict.places(&self.local).map(|path| path.display().to_string());
        let copy = if conflict.copy.is_empty() { "a version at the server".to_owned() } else { copy };
        let at = time::rfc3339(conflict.at);
        ConflictAnswer { mount: None, path: file, copy, over: "content".to_owned(), at, kept }
    }
}

/// Returns the name of the folder in the trash for what is removed at a time.
pub fn dated(at: Timestamp) -> String {
    time::local(&time::rfc3339(at)).replace(':', "")
}

/// Returns the folder with the states of all pairs.
fn data_folder(context: &CliContext) -> Option<PathBuf> {
    match &context.common.data {
        Some(data) => Some(data.join(STATES)),
        None => Some(paths::user_data()?.join(STATES)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn a_known_pair_is_not_written_again() {
        let data = tempfile::tempdir().expect("the temporary folder is created");
        let pair = |remote: &str| SyncPair {
            data: data.path().to_owned(),
            local: "/home/anna/notes".into(),
            remote: remote.to_owned(),
        };
        // A written file is a new one.
        let inodes = ["https://host/a", "https://host/a", "https://host/b"].map(|remote| {
            pair(remote).save().expect("the pair is saved");
            std::fs::metadata(data.path().join(FILE)).expect("the file exists").ino()
        });
        assert!(inodes[0] == inodes[1] && inodes[1] != inodes[2], "{inodes:?}");
    }
}
