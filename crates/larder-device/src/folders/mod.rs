//! The ordinary local folders that a device keeps up to date. See `docs/design/folder-sync.md`.
//!
//! - `list` stores the folders that the user has chosen, and `service` gives each of them a thread.
//! - `runner` is the handle of such a thread, and `status` describes a folder to the user.
//! - `synced` syncs a folder once, and `watch` does so after every change. `pair` locates the
//!   journal.
//! - `published` publishes a folder.
//! - `schedules` follows the server's schedules, and reports their runs.
//! - `unit` names the systemd unit that starts the folders.

pub(crate) mod list;
pub mod pair;
mod published;
mod runner;
mod schedules;
mod service;
mod status;
mod synced;
#[cfg(test)]
mod tests;
mod unit;
mod watch;

pub use list::{
    Approval, FOLDERS_FILE, Folder, FolderMode, PublishOptions, StoredPath, SyncOptions, stored,
};
pub use published::read_only_error;
pub use runner::describe_moved_out;
pub(crate) use runner::{FolderEnv, PublishMirrors};
pub use runner::{MachineSettings, RunEvent, Runner};
pub use schedules::fetch_unapproved;
pub use service::Folders;
pub use status::without_process;
pub use synced::{RunKind, RunOptions, plan_steps};
pub use unit::device_unit;

use larder_core::Result;
use std::sync::Arc;

/// Starts the stored folders and the schedules.
pub(crate) fn start(folders: &Arc<Folders>, env: FolderEnv) -> Result<()> {
    let env = Arc::new(env);
    folders.start(env.clone());
    schedules::start(folders.clone(), env)
}
