//! Stores folder mtimes, keyed by the server's node id. `folder::times` compares and propagates
//! them.

use super::{FolderTimeRecord, Journal, STALE_RECORD_SLACK};
use larder_core::NodeId;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{SideState, TreePath};
use std::collections::HashSet;

/// A folder whose mtime has not been propagated yet.
pub(crate) struct PendingFolderTime {
    pub(crate) path: TreePath,
    pub(crate) node: NodeId,
    pub(crate) record: FolderTimeRecord,
}

impl Journal {
    /// Returns the times of a folder.
    pub(crate) fn times(&self, node: NodeId) -> Option<FolderTimeRecord> {
        self.times.get(&node).copied()
    }

    /// Sets the times of a folder that is about to be created. They are only persisted by a
    /// [`JournalRecord::Times`].
    ///
    /// [`JournalRecord::Times`]: super::JournalRecord::Times
    pub(crate) fn set_times(&mut self, node: NodeId, times: FolderTimeRecord) {
        self.times.insert(node, times);
    }

    /// Returns the folders whose mtime has not been propagated yet.
    ///
    /// This also drops the times of folders that are neither synced nor among the unsynced changes,
    /// so the caller must record the current feed position first.
    pub(crate) fn pending_folder_times(&mut self) -> Vec<PendingFolderTime> {
        let is_pending = |record: &FolderTimeRecord| {
            Side::BOTH
                .into_iter()
                .any(|side| record.times.needs_update(side))
        };
        let has_many_stale = self.times.len() > self.synced.len() + STALE_RECORD_SLACK;
        // Usually there is nothing to return or drop. Skip the pass over all paths, which for a
        // million files would take longer than the rest of the run.
        if !has_many_stale && !self.times.values().any(is_pending) {
            return Vec::new();
        }

        let synced = self.synced.values().map(|synced| &synced.remote);
        let unsynced = self
            .position
            .unsynced_changes
            .values()
            .filter_map(|state| match state {
                SideState::Present(item) => Some(item),
                _ => None,
            });
        let present: HashSet<NodeId> = synced
            .chain(unsynced)
            .filter(|item| item.content.is_folder())
            .map(|item| NodeId(item.id.number))
            .collect();
        self.times.retain(|node, _| present.contains(node));

        let mut pending_folders = Vec::new();
        for (path, common_state) in &self.synced {
            if !common_state.remote.content.is_folder() {
                continue;
            }
            let node = NodeId(common_state.remote.id.number);
            if let Some(record) = self.times(node).filter(is_pending) {
                pending_folders.push(PendingFolderTime {
                    path: path.clone(),
                    node,
                    record,
                });
            }
        }
        pending_folders
    }
}

#[cfg(test)]
mod tests {
    use super::super::JournalRecord;
    use super::*;
    use larder_core::Timestamp;
    use larder_policy::folder_sync::{
        Attributes, ChangeToken, CommonState, FolderTimes, Item, ItemContent, ItemId,
    };

    /// Returns the times of a folder to which the server's mtime `time` has not been applied yet.
    fn late(time: i64) -> FolderTimeRecord {
        let mut times = FolderTimes::default();
        times.observe([None, Some(Timestamp(time))]);
        FolderTimeRecord {
            times,
            ..FolderTimeRecord::default()
        }
    }

    #[test]
    fn compaction_keeps_times_of_folders_not_yet_created() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let open = || Journal::open(dir.path()).expect("the journal opens");
        let mut journal = open();
        // If these records counted as stale, compaction would drop them.
        let records =
            (0..=STALE_RECORD_SLACK as u64).map(|node| JournalRecord::Times(NodeId(node), late(5)));
        journal
            .commit(records.collect())
            .expect("the change is committed");
        journal.rewrite().expect("the journal is written");
        drop(journal);
        assert_eq!(open().times(NodeId(7)), Some(late(5)));
    }

    #[test]
    fn only_existing_folders_have_pending_times() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let mut journal = Journal::open(dir.path()).expect("the journal opens");
        assert!(journal.pending_folder_times().is_empty());
        let item = |number| Item {
            id: ItemId {
                number,
                ..ItemId::default()
            },
            content: ItemContent::Folder,
            attributes: Attributes::default(),
            has_hard_links: false,
        };
        let synced = |number| CommonState::new(ChangeToken::default(), item(number));
        let mut records: Vec<JournalRecord> = (1..4)
            .map(|node| JournalRecord::Times(NodeId(node), late(5)))
            .collect();
        records.push(JournalRecord::Synced("a".into(), synced(1)));
        journal.commit(records).expect("the change is committed");
        journal
            .position
            .unsynced_changes
            .insert("new".into(), SideState::Present(item(2)));
        let found: Vec<NodeId> = journal
            .pending_folder_times()
            .into_iter()
            .map(|folder| folder.node)
            .collect();
        assert_eq!(found, [NodeId(1)]);
        let is_known = [1, 2, 3].map(|node| journal.times(NodeId(node)).is_some());
        assert_eq!(is_known, [true, true, false]);
    }
}
