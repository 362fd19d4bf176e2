//! Finds the local changes that the server lacks, without a run and without the server.
//!
//! Only deletions, renames and edits count. A new file does not, because a link that lacks it shows
//! nothing that the user has taken away, and a long upload must not block every link.

use super::entry::{EntryStat, is_known_id};
use super::journal::{Journal, has_journal};
use super::pair::check_marker;
use super::root::LocalRoot;
use super::scanner::Presence;
use larder_core::{Result, Timestamp};
use larder_policy::folder_sync::path::below;
use larder_policy::folder_sync::{ChangeToken, ItemId, LocalMark};
use rustix::fs::{CWD, FileType};
use serde::{Deserialize, Serialize};
use std::collections::{HashSet, VecDeque};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// How many items [`MovedItems::add_local`] reads below a folder, which may be in a mount.
const MAX_LOCAL_ITEMS: usize = 1000;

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
    let Some(root) = open_root(&journal, local) else {
        return Ok(UnsentAt::Nothing);
    };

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

/// Opens a synced folder, unless its disk is missing.
pub(super) fn open_root(journal: &Journal, local: &Path) -> Option<LocalRoot> {
    let unused_trash_name = String::new();
    let root = LocalRoot::open(local, unused_trash_name, journal.aliases().clone()).ok()?;
    check_marker(journal, &root).is_ok().then_some(root)
}

/// Local files that may have been moved out of a synced or published folder.
#[derive(Default)]
pub struct MovedItems {
    ids: HashSet<ItemId>,
    /// Sizes and modification times, which a move to another disk keeps.
    contents: HashSet<(u64, Timestamp)>,
}

impl MovedItems {
    /// Adds the item at `path`, if there is one, and up to [`MAX_LOCAL_ITEMS`] items below it.
    pub fn add_local(&mut self, path: &Path) {
        let mut pending = VecDeque::from([path.to_owned()]);
        let mut budget = MAX_LOCAL_ITEMS;
        while let Some(path) = pending.pop_front() {
            let Ok(stat) = EntryStat::read_at(CWD, path.as_os_str().as_bytes()) else {
                continue;
            };
            self.add(&stat.change_token);
            if stat.kind == FileType::Directory && budget > 0 {
                for entry in std::fs::read_dir(path)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .take(budget)
                {
                    budget -= 1;
                    pending.push_back(entry.path());
                }
            }
        }
    }

    /// Returns true if `token` belongs to one of the items.
    pub fn contains(&self, token: &ChangeToken) -> bool {
        self.ids.contains(&token.id) || self.contents.contains(&(token.size_bytes, token.mtime))
    }

    /// Adds the synced items at and below `path` in the folder whose journal is in `data_dir`.
    ///
    /// # Errors
    /// Errors from reading the journal.
    pub fn add_synced(&mut self, data_dir: &Path, path: &[u8]) -> Result<()> {
        if has_journal(data_dir) {
            let journal = Journal::snapshot(data_dir)?;
            let synced = journal.common_states();
            let inside = synced.range(below(path)).map(|(_, base)| base);
            for base in synced.get(path).into_iter().chain(inside) {
                self.add(&base.local);
            }
        }
        Ok(())
    }

    fn add(&mut self, token: &ChangeToken) {
        if is_known_id(token.id) {
            self.ids.insert(token.id);
        }
        if token.size_bytes > 0 {
            self.contents.insert((token.size_bytes, token.mtime));
        }
    }

    /// Returns true if one of the items has left the synced folder `local`, whose journal is in
    /// `data_dir`, and the server has not been told.
    ///
    /// # Errors
    /// Errors from reading the journal.
    pub fn have_left(&self, data_dir: &Path, local: &Path) -> Result<bool> {
        if !has_journal(data_dir) || (self.ids.is_empty() && self.contents.is_empty()) {
            return Ok(false);
        }
        let journal = Journal::snapshot(data_dir)?;
        let Some(root) = open_root(&journal, local) else {
            return Ok(false);
        };

        Ok(journal.common_states().iter().any(|(path, base)| {
            let token = &base.local;
            self.contains(token)
                && base.local_mark != Some(LocalMark::KeptOnServer)
                && Presence::of(&root, path, token) == Presence::Gone
        }))
    }
}
