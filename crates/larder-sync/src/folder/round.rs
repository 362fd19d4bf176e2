//! One round of a run: the paths that differ, and the means to make them equal. `send`, `receive` and `steps`
//! do the work.

use super::journal::{Journal, JournalRecord};
use super::root::Root;
use super::summary::Tally;
use super::writer::Writer;
use larder_core::{NodeId, Result, Timestamp};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{Options, Rows, SideState, TreePath};
use larder_protocol::Origin;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::Path;

/// The inputs and the state of a round.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) root: &'a Root,
    pub(super) origin: &'a dyn Origin,
    pub(super) journal: &'a Mutex<Journal>,
    pub(super) writer: &'a Writer<'a>,
    pub(super) tally: &'a Tally<'a>,
    /// The paths that differ.
    pub(super) rows: &'a Rows,
    pub(super) options: &'a Options,
    /// The folder for records of conflicts.
    pub(super) conflicts: &'a Path,
    pub(super) with_xattrs: bool,
    /// Identifies the start of the machine; empty if it is unknown.
    pub(super) boot: &'a str,
    /// Returns the time.
    pub(super) now: &'a (dyn Fn() -> Timestamp + Sync),
}

impl Round<'_> {
    /// Returns the node of the server's folder `path`; `None` if there is none yet. `made` has the folders
    /// that this round creates.
    pub(super) fn remote_folder(&self, path: &[u8], made: &HashMap<TreePath, NodeId>) -> Option<NodeId> {
        if path.is_empty() {
            return Some(self.writer.folder.id);
        }
        if let Some(id) = made.get(path) {
            return Some(*id);
        }
        let journal = self.journal.lock();
        let known = journal.synced(path).map(|known| &known.remote);
        let found = match self.rows.get(path).filter(|row| row.remote != SideState::Same) {
            // The server may have another folder here by now. The one of the common state may be elsewhere.
            Some(row) if known.map(|known| known.id) == row.base.as_ref().map(|base| base.remote.id) => {
                row.remote_item()
            }
            // This round has recorded another one.
            _ => known,
        };
        found.filter(|found| found.content.is_folder()).map(|found| NodeId(found.id.number))
    }

    /// Returns true if this device has the folder of `path`, under exactly this name. On a disk that ignores
    /// case, another folder may have it.
    pub(super) fn has_folder(&self, path: &[u8]) -> bool {
        let folder = parent(path);
        match self.rows.get(folder).and_then(|row| row.content(Side::Local)) {
            Some(found) => found.is_folder(),
            None => {
                let journal = self.journal.lock();
                folder.is_empty()
                    || journal.synced(folder).is_some_and(|known| known.remote.content.is_folder())
            }
        }
    }

    /// Records the completed steps as the new common state.
    pub(super) fn note(&self, records: Vec<JournalRecord>) -> Result<()> {
        self.journal.lock().commit(records)
    }
}
