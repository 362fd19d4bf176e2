//! The context for one round of a run: the paths that differ, and everything needed to sync them.
//! The work is done in `send`, `receive` and `steps`.

use super::background::BackgroundTransfers;
use super::in_use::Databases;
use super::journal::{Journal, JournalRecord};
use super::pair::check_marker;
use super::root::LocalRoot;
use super::scanner::Absences;
use super::summary::RunTracker;
use super::transfers::PlannedTransfers;
use super::writer::ServerWriter;
use larder_core::{NodeId, Result, Timestamp};
use larder_device_proto::Origin;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{Options, Row, Rows, SideState, TreePath};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

/// The inputs and the state of a round.
#[derive(Clone, Copy)]
pub(super) struct Round<'a> {
    pub(super) root: &'a Arc<LocalRoot>,
    pub(super) origin: &'a dyn Origin,
    pub(super) journal: &'a Mutex<Journal>,
    pub(super) absences: &'a Mutex<Absences>,
    pub(super) writer: &'a ServerWriter<'a>,
    pub(super) tracker: &'a RunTracker<'a>,
    pub(super) transfers: &'a PlannedTransfers,
    pub(super) background: Option<&'a BackgroundTransfers>,
    /// The paths that differ.
    pub(super) rows: &'a Rows,
    /// The databases among `rows`.
    pub(super) databases: &'a Databases,
    pub(super) options: &'a Options,
    /// The directory for conflict records.
    pub(super) conflicts_dir: &'a Path,
    pub(super) with_xattrs: bool,
    /// The machine's boot id, or empty if unknown.
    pub(super) boot_id: &'a str,
    /// Returns the current time.
    pub(super) now: &'a (dyn Fn() -> Timestamp + Sync),
}

impl Round<'_> {
    /// Returns this round with the result of a comparison.
    pub(super) fn with_rows<'r>(&'r self, rows: &'r Rows) -> Round<'r> {
        Round { rows, ..*self }
    }

    /// Returns the node id of the server's folder at `path`, or `None` if there is no such folder
    /// yet. `created` contains the folders that this round creates.
    pub(super) fn remote_folder(
        &self,
        path: &[u8],
        created: &HashMap<TreePath, NodeId>,
    ) -> Option<NodeId> {
        if path.is_empty() {
            return Some(self.writer.folder.id);
        }
        if let Some(id) = created.get(path) {
            return Some(*id);
        }

        let journal = self.journal.lock();
        let base_item = journal.synced(path).map(|base| &base.remote);
        let base_id = base_item.map(|item| item.id);
        let has_current_base = |row: &Row| row.base.as_ref().map(|base| base.remote.id) == base_id;
        let found = match self.rows.get(path) {
            // The path has changed on the server, so use the item that is there now. The folder in
            // the journal may have moved elsewhere.
            Some(row) if row.remote != SideState::Same && has_current_base(row) => {
                row.remote_item()
            }
            // The path is unchanged on the server, or this round has already recorded a new folder.
            _ => base_item,
        };
        found
            .filter(|found| found.content.is_folder())
            .map(|found| NodeId(found.id.number))
    }

    /// Returns true if the parent folder of `path` exists locally under exactly that name. On a
    /// case-insensitive file system, the name could otherwise resolve to a different folder.
    pub(super) fn has_local_parent(&self, path: &[u8]) -> bool {
        let folder = parent(path);
        match self
            .rows
            .get(folder)
            .and_then(|row| row.content(Side::Local))
        {
            Some(found) => found.is_folder(),
            None => {
                let journal = self.journal.lock();
                folder.is_empty()
                    || journal
                        .synced(folder)
                        .is_some_and(|common_state| common_state.remote.content.is_folder())
            }
        }
    }

    /// Records the completed steps as the new common state.
    pub(super) fn record(&self, mut records: Vec<JournalRecord>) -> Result<()> {
        if let Some(cursor) = self.writer.acknowledged.lock().take() {
            records.push(JournalRecord::Acknowledged(cursor));
        }

        let mut journal = self.journal.lock();
        if records.iter().any(JournalRecord::changes_items) {
            // The marker advances first, so that a crash never makes the folder look restored.
            let mut marker = check_marker(&journal, self.root)?;
            marker.advance((self.now)());
            marker.update(self.root, journal.data_dir())?;
            records.push(JournalRecord::Generation(marker.generation));
        }
        journal.commit(records)
    }
}
