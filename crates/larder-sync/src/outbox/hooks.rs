//! Hooks that let a device react to changes that the catalog makes internally, in the middle of an
//! operation.

use super::{conflicts, dirty, file_removal, keys, link_counts, marks, queue, times};
use larder_core::{ErrorKind, Location, Node, NodeId, Result};
use larder_store::catalog::RawTable;
use larder_store::kv_catalog::{Txn, TxnHooks};
use std::collections::HashSet;

/// The hooks that run in every commit on a device.
pub(super) struct DeviceHooks;

impl TxnHooks for DeviceHooks {
    fn before_local_change(&self, txn: &mut Txn<'_>, node: &Node) -> Result<()> {
        times::remember_server_ctime(txn, node)
    }

    fn draft_removed(&self, txn: &mut Txn<'_>, at: &Location) -> Result<()> {
        dirty::unmark_name(txn, at)
    }

    fn file_saved(&self, txn: &mut Txn<'_>, old: NodeId, new: NodeId, at: &Location) -> Result<()> {
        match conflicts::follow_save(txn, old, new, at) {
            // A damaged record must not keep its file from being saved.
            Err(error) if error.kind() == ErrorKind::Corrupt => Ok(()),
            outcome => outcome,
        }
    }

    fn needed_folders(&self, txn: &Txn<'_>) -> Result<HashSet<NodeId>> {
        // An application may still be writing a new file in a folder that the server has deleted.
        let mut folders = HashSet::new();
        for draft in txn.drafts()? {
            let mut next = Some(draft.parent);
            while let Some(folder) = next
                && !folders.contains(&folder)
            {
                folders.insert(folder);
                next = txn.find_node(folder)?.map(|folder| folder.parent);
            }
        }
        Ok(folders)
    }

    fn is_needed(&self, txn: &Txn<'_>, node: &Node) -> Result<bool> {
        // Resolving a rejected change may restore a deleted node and its parent folders. While the
        // outbox has entries, keep every folder, and every node that an entry touches.
        let has_unsent_changes = queue::queue_state(txn)?.len > 0;
        Ok(has_unsent_changes && (node.is_folder() || dirty::node_flag(txn, node.id)?.is_some()))
    }

    fn with_all_names(&self, txn: &mut Txn<'_>, node: Node) -> Result<Node> {
        link_counts::raise_link_count(txn, node)
    }

    fn forget(&self, txn: &mut Txn<'_>, node: &Node) -> Result<()> {
        if node.is_folder() {
            // If the server sends the folder again, its contents count as unknown.
            txn.set_record(RawTable::Mirror, &keys::node_record(node.id), None)?;
        }
        let excess = keys::excess_names(node.id);
        if txn.read(&excess)?.is_some() {
            txn.write(excess, None);
        }
        dirty::take_stale_mark(txn, node.id)?;
        conflicts::forget(txn, node.id)?;
        file_removal::forget_removal(txn, node.id)?;
        marks::forget(txn, node.id)?;
        let not_a_save = keys::not_a_save(node.id);
        if txn.record(RawTable::Removals, &not_a_save)?.is_some() {
            txn.set_record(RawTable::Removals, &not_a_save, None)?;
        }
        times::forget_server_ctime(txn, node.id)
    }
}
