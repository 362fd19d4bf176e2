//! Finds out which deleted nodes the server has purged, so that neither the device's history nor
//! the [desktop's trash](desktop_trash) offers them.
//!
//! For example, Anna takes back a letter that Ben's laptop has cached. The feed only says that
//! something was purged, so the laptop asks about the deleted nodes that it knows.

use super::catalog::Mirror;
use super::reconcile::none_if_gone;
use crate::outbox::{Mark, has_unsent_removal, keys};
use larder_core::{Node, NodeId, Result, existing};
use larder_device_proto::MAX_QUERY_NODES;
use larder_drive::{desktop_trash, is_in_tree};
use larder_store::catalog::{PAGE_SIZE, RawTable, entries, paginate};
use larder_store::{Durability, Op};
use std::collections::{BTreeSet, HashMap};
use std::sync::Weak;

/// The value of [`keys::PURGES_UNCHECKED`] after the feed has reported a purge.
const AFTER_PURGE: &[u8] = &[1];
/// The value after a gap in the feed. The server may have been restored from a backup, so the check
/// leaves alone what the device could give back to it.
const AFTER_GAP: &[u8] = &[];

impl Mirror {
    /// Returns the operation that makes [`Mirror::check_purges`] due after a gap, if that is needed.
    pub(super) fn check_after_gap_record(&self) -> Result<Option<Op>> {
        let has_items = desktop_trash::all_items(self.local()).next().is_some();
        let is_needed = has_items && self.due_purge_check()?.is_none();
        Ok(is_needed.then(|| unchecked_record(Some(AFTER_GAP))))
    }

    /// Returns the reason if [`Mirror::check_purges`] has work to do.
    pub(super) fn due_purge_check(&self) -> Result<Option<Vec<u8>>> {
        self.local()
            .record(RawTable::PushState, keys::PURGES_UNCHECKED)
    }

    /// Marks the purged nodes, if a check is due. A check that fails stays due.
    pub(super) fn check_purges(&self) -> Result<()> {
        let Some(reason) = self.due_purge_check()? else {
            return Ok(());
        };
        let is_after_gap = reason == AFTER_GAP;

        let mut candidates = if is_after_gap {
            BTreeSet::new()
        } else {
            self.deleted_nodes()?
        };
        let mut spared = HashMap::new();
        for item in desktop_trash::all_items(self.local()) {
            let item = item?;
            if item.is_unsent {
                continue;
            }
            candidates.insert(item.node.id);
            if is_after_gap && item.node.is_file() && self.is_cached(&item.node)? {
                spared.insert(item.node.id, item);
            }
        }

        let mut nodes = Vec::new();
        for id in candidates {
            if !Mark::Purged.is_set(self.local(), id)? {
                nodes.push(id);
            }
        }

        let mut rest = &nodes[..];
        while !rest.is_empty() {
            // A push must not create a node again before its answer is stored.
            let _request_guard = self.server_request_lock.lock();
            let batch = &rest[..rest.len().min(MAX_QUERY_NODES)];
            let page = self.origin.states(&[], batch)?;
            rest = &rest[page.done..];

            self.store.edit((self.now)(), Durability::Process, |txn| {
                for id in page.purged {
                    match spared.remove(&id) {
                        // The trash has the only copy, which later checks must spare too.
                        Some(mut item) => {
                            item.is_unsent = true;
                            txn.apply(item.put_op())?;
                        }
                        None => Mark::Purged.set(txn, id, true)?,
                    }
                }
                Ok(())
            })?;
        }

        self.store.edit((self.now)(), Durability::Process, |txn| {
            txn.apply(unchecked_record(None))
        })?;
        Ok(())
    }

    /// Returns the deleted nodes in this device's history, and the contents of deleted folders.
    /// Leaves out files with content that the server has never had.
    fn deleted_nodes(&self) -> Result<BTreeSet<NodeId>> {
        let catalog = self.local();
        let mut found = BTreeSet::new();
        let mut pending = Vec::new();
        for deletion in paginate(|last| catalog.all_deleted(last, PAGE_SIZE)) {
            let id = deletion?.node;
            if !is_in_tree(catalog, id)? && !has_unsent_removal(catalog, id)? {
                pending.extend(existing(catalog.node(id))?);
            }

            while let Some(node) = pending.pop() {
                let is_new = found.insert(node.id);
                if !is_new || !node.is_folder() {
                    continue;
                }
                for entry in entries(catalog, node.id) {
                    let Some(entry) = none_if_gone(entry)? else {
                        break;
                    };
                    pending.push(entry.node);
                }
            }
        }
        Ok(found)
    }

    /// Returns false if the drive lacks some of the content of `file`.
    pub(crate) fn is_cached(&self, file: &Node) -> Result<bool> {
        match self.drive.get().and_then(Weak::upgrade) {
            Some(drive) => Ok(drive.contents().residency(file)?.bytes == file.size_bytes()),
            None => Ok(true),
        }
    }
}

/// Returns the operation that makes [`Mirror::check_purges`] due after a purge.
pub(super) fn check_after_purge_record() -> Op {
    unchecked_record(Some(AFTER_PURGE))
}

fn unchecked_record(reason: Option<&[u8]>) -> Op {
    Op::SetRecord {
        table: RawTable::PushState,
        key: keys::PURGES_UNCHECKED.to_vec(),
        value: reason.map(<[u8]>::to_vec),
    }
}
