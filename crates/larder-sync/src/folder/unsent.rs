//! Finds the local changes that the server lacks, without a run and without the server.
//!
//! Only deletions, renames and edits count. A new file does not, because a link that lacks it shows
//! nothing that the user has taken away, and a long upload must not block every link.

use super::journal::{Journal, has_journal};
use super::pair::check_marker;
use super::root::LocalRoot;
use super::scanner::Presence;
use larder_core::Result;
use larder_policy::folder_sync::LocalMark;
use larder_policy::folder_sync::path::below;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// What a device has yet to send at or below a path. Later variants matter more.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UnsentAt {
    /// The server shows nothing there that the user has removed or replaced.
    Nothing,
    /// The item has not been sent yet, or is excluded.
    NewItem,
    /// A deletion, a rename or an edit, with its local path unless it waits in an outbox.
    Change(Option<String>),
}

impl UnsentAt {
    /// Describes a change to a local item.
    pub fn in_file(path: &Path) -> Self {
        Self::Change(Some(path.display().to_string()))
    }
}

/// Compares `path` in the synced folder `local` with the journal in `data_dir`, which a run may be
/// using. A folder whose disk is missing has no changes.
///
/// # Errors
/// Errors from reading the journal.
pub fn find_unsent(
    data_dir: &Path,
    local: &Path,
    path: &[u8],
    sync_deletions: bool,
) -> Result<UnsentAt> {
    if !has_journal(data_dir) {
        return Ok(UnsentAt::NewItem);
    }
    let journal = Journal::snapshot(data_dir)?;
    let unused_trash_name = String::new();
    let Ok(root) = LocalRoot::open(local, unused_trash_name, journal.aliases().clone()) else {
        return Ok(UnsentAt::Nothing);
    };
    if check_marker(&journal, &root).is_err() {
        return Ok(UnsentAt::Nothing);
    }

    let synced = journal.common_states();
    let top = synced.get_key_value(path);
    if top.is_none() && !path.is_empty() {
        return Ok(UnsentAt::NewItem);
    }
    for (path, base) in top.into_iter().chain(synced.range(below(path))) {
        let is_unsent = match Presence::of(&root, path, &base.local) {
            Presence::Unchanged | Presence::Unknown => false,
            Presence::Edited | Presence::Replaced => true,
            Presence::Gone => sync_deletions && base.local_mark != Some(LocalMark::KeptOnServer),
        };
        if is_unsent {
            return Ok(UnsentAt::in_file(&root.absolute(path)));
        }
    }
    Ok(UnsentAt::Nothing)
}
