//! Locates the state that `larder sync` and `larder copy` keep on this machine.

use crate::context::CliContext;
use larder_core::Result;
use larder_daemon::config::options::ServerOptions;
use larder_device::folders::pair::{self, STATE_DIR, SyncPair};
use larder_sync::SharedIds;
use larder_sync::folder::OwnFiles;
use larder_system::directory_format::SYNC_STATE;
use larder_system::{data_directory, paths};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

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
    pair::default_state_root()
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
    SYNC_STATE.check(&state_root)?;
    Ok(pair::shared_ids(&state_root, login, project))
}
