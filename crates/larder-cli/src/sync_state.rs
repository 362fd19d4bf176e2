//! Locates the state that `larder sync` and `larder copy` keep on this machine.

use crate::context::CliContext;
use larder_core::Result;
use larder_daemon::config::options::ServerOptions;
use larder_device::folders::StoredPath;
use larder_device::folders::pair::{self, SyncPair};
use larder_sync::SharedIds;
use larder_sync::folder::OwnFiles;
use larder_system::{data_directory, paths};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directory that holds the state of all synced folders. This name is excluded from syncing, in
/// case the directory is inside a synced folder.
const STATE_DIR: &str = ".larder-sync";

/// Returns the directory that holds the state of all synced folders. Root does not create it in
/// another user's drive, such as the system service's drive.
pub fn state_directory(context: &CliContext) -> Option<PathBuf> {
    if let Some(data) = &context.options.data {
        let dir = data.join(STATE_DIR);
        let has_root_state = dir.symlink_metadata().is_ok_and(|found| found.uid() == 0);
        if has_root_state || data_directory::check_owner(data).is_ok() {
            return Some(dir);
        }
    }
    Some(paths::user_data()?.join(STATE_DIR))
}

/// Returns all folders that this user has synced.
pub fn synced_pairs(context: &CliContext) -> Vec<SyncPair> {
    state_directory(context).map_or_else(Vec::new, |root| SyncPair::all(&root))
}

/// Returns the files that no command may send anywhere.
pub fn own_files(context: &CliContext) -> OwnFiles {
    let configured = context
        .config
        .own_files(&context.options, &ServerOptions::default());
    configured.with(state_directory(context))
}

/// Returns the pool of IDs for new nodes in `project` for the login with the ID `login`. All of its
/// synced folders and uploads share the pool.
pub fn shared_ids(context: &CliContext, login: &str, project: &str) -> Result<SharedIds> {
    let state_root = state_directory(context).ok_or_else(paths::no_home_error)?;
    Ok(pair::shared_ids(&state_root, login, project))
}

/// Returns the data directory and local folder of each publication from before devices ran them.
/// `data` is checked in addition to the default directories.
pub fn old_publications(data: Option<&Path>) -> Vec<(PathBuf, PathBuf)> {
    let mut candidates = Vec::from_iter(data.map(Path::to_owned));
    if let Some(Ok(entries)) = paths::published_data().map(std::fs::read_dir) {
        candidates.extend(entries.flatten().map(|entry| entry.path()));
    }

    let mut found = Vec::new();
    for data in candidates {
        if let Ok(record) = std::fs::read(data.join("publication.json"))
            && let Ok(StoredPath(dir)) = serde_json::from_slice(&record)
        {
            found.push((data, dir));
        }
    }
    found
}
