//! Gives a shared item its node back when it returns to the synced folder, and so its links.
//!
//! For example, Anna moves the shared `Trip` to her desktop's trash, and restores it the next day.
//! The server has deleted the node by then. The folder is recognized by its inode, and only counts
//! if it holds exactly the same items, because the link had ended in between.

use super::collisions::KnownFolders;
use super::displaced::local_arrivals;
use super::entry::is_known_id;
use super::round::Round;
use super::summary::is_server_failure;
use super::writer::node_name;
use larder_core::{ChunkId, NodeId, OutboxStep, Result};
use larder_policy::folder_sync::path::{ancestors, below, parent};
use larder_policy::folder_sync::{ChangeToken, ItemId, Row, SideState, TreePath};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};

/// The file in a synced folder's data directory that lists the deleted items, oldest first.
const DELETED_LINKS_FILE: &str = "deleted-links.json";
/// The maximum number of deleted items that are remembered.
const MAX_DELETED_ITEMS: usize = 1000;

/// An item that had a link when this folder deleted it, or a folder on the way to such an item.
#[derive(Serialize, Deserialize)]
struct DeletedItem {
    node: u64,
    /// The local item as it was last synced.
    token: ChangeToken,
    /// The [`hash_contents`] of a folder.
    contents_hash: u64,
}

impl Round<'_> {
    /// Remembers the shared items among `paths`, which are about to be deleted on the server.
    pub(super) fn remember_linked(&self, paths: &[TreePath]) -> Result<()> {
        let arrivals = local_arrivals(self.rows);
        let gone_base = |path: &[u8]| {
            let row = self.rows.get(path)?;
            let base = row.base.as_ref()?;
            let has_left = row.local == SideState::Gone
                && is_known_id(base.local.id)
                && arrivals.path_of(base.local.id).is_none();
            has_left.then_some(base)
        };
        let by_node: HashMap<NodeId, &TreePath> = paths
            .iter()
            .filter_map(|path| Some((NodeId(gone_base(path)?.remote.id.number), path)))
            .collect();

        let linked = self
            .origin
            .linked(&Vec::from_iter(by_node.keys().copied()))?;
        let linked_paths = linked.iter().filter_map(|node| by_node.get(node));
        let with_folders: BTreeSet<&[u8]> = linked_paths
            .flat_map(|path| ancestors(path).chain([&path[..]]))
            .collect();
        if with_folders.is_empty() {
            return Ok(());
        }

        let mut items = self.deleted_items();
        for path in with_folders {
            let Some(base) = gone_base(path) else {
                continue;
            };
            let contents = self.rows.range(below(path));
            let contents =
                contents.filter_map(|(item, row)| Some((item, row.base.as_ref()?.local)));
            items.retain(|item| item.token.id != base.local.id);
            items.push(DeletedItem {
                node: base.remote.id.number,
                token: base.local,
                contents_hash: hash_contents(path, contents),
            });
        }
        items.drain(..items.len().saturating_sub(MAX_DELETED_ITEMS));
        self.save_deleted_items(&items);
        Ok(())
    }

    /// Undeletes the nodes of the remembered items that are back, and returns true if there were
    /// any. The next round finds each item on both sides, and may merge the `known` folders.
    pub(super) fn undelete_returned(&self, known: &mut KnownFolders) -> Result<bool> {
        let is_new = |row: &Row| {
            row.base.is_none()
                && row.remote == SideState::Same
                && matches!(row.local, SideState::Present(_))
        };
        if !self.rows.values().any(is_new) {
            return Ok(false);
        }
        let mut items = self.deleted_items();
        let mut by_id: HashMap<ItemId, &DeletedItem> =
            items.iter().map(|item| (item.token.id, item)).collect();

        let mut undeleted = HashMap::new();
        let mut expectations: HashMap<NodeId, Vec<OutboxStep>> = HashMap::new();
        let mut entries = Vec::new();
        for (path, row) in self.rows.iter().filter(|(_, row)| is_new(row)) {
            let Some(item) = by_id.remove(&row.change_token.id) else {
                continue;
            };
            if self.is_as_deleted(path, item)
                && let Some(folder) = self.remote_folder(parent(path), &undeleted)
            {
                let (node, to) = (NodeId(item.node), (folder, node_name(path)?));
                // If someone has restored a folder above it elsewhere, the item must not go there.
                let mut steps = expectations.get(&folder).cloned().unwrap_or_default();
                let mut for_contents = steps.clone();
                for_contents.push(OutboxStep::Expect {
                    at: to.clone(),
                    file: Some((node, None)),
                });
                expectations.insert(node, for_contents);

                steps.push(OutboxStep::Undelete { node, to });
                entries.push(self.writer.entry(steps));
                undeleted.insert(path.clone(), node);
                known.insert((item.token.id, node));
            }
        }
        if by_id.len() == items.len() {
            return Ok(false);
        }

        // A rejected item, such as a purged one, is then sent as a new item.
        let undeleted_count = match self.writer.commit(&entries) {
            Ok(outcomes) => outcomes.iter().filter(|outcome| outcome.is_ok()).count(),
            Err(error) if is_server_failure(&error) => return Err(error),
            Err(_) => 0,
        };
        self.tracker
            .update(|summary| summary.sent += undeleted_count as u64);

        let still_gone: BTreeSet<ItemId> = by_id.into_keys().collect();
        items.retain(|item| still_gone.contains(&item.token.id));
        self.save_deleted_items(&items);
        Ok(undeleted_count > 0)
    }

    /// Returns true if the local item at `path` and its contents are as they were when deleted.
    fn is_as_deleted(&self, path: &TreePath, item: &DeletedItem) -> bool {
        // A move changes the ctime of the item itself, but not of its contents.
        let token = self.rows[path].change_token;
        let is_unedited =
            (token.size_bytes, token.mtime) == (item.token.size_bytes, item.token.mtime);
        let contents = self.rows.range(below(path));
        let contents = contents.map(|(item, row)| (item, row.change_token));
        is_unedited && hash_contents(path, contents) == item.contents_hash
    }

    /// Returns the remembered items. A damaged file counts as empty, which leaves the links ended.
    fn deleted_items(&self) -> Vec<DeletedItem> {
        let file = self.journal.lock().data_dir().join(DELETED_LINKS_FILE);
        serde_json::from_slice(&std::fs::read(file).unwrap_or_default()).unwrap_or_default()
    }

    fn save_deleted_items(&self, items: &[DeletedItem]) {
        let json = serde_json::to_vec(items).expect("plain values always serialize");
        let disk = Disk::new(self.journal.lock().data_dir().to_owned(), None);
        if let Err(error) = disk.replace(DELETED_LINKS_FILE, &json) {
            tracing::warn!(%error, "cannot store the list of deleted shared items");
        }
    }
}

/// Hashes the names and change tokens of the items below `folder`, wherever that folder is.
fn hash_contents<'a>(
    folder: &[u8],
    items: impl Iterator<Item = (&'a TreePath, ChangeToken)>,
) -> u64 {
    let relative = items.map(|(path, token)| (&path[folder.len()..], token));
    let bytes = postcard::to_vec(&Vec::from_iter(relative)).expect("plain values always serialize");
    ChunkId::from_body(&bytes).prefix()
}
