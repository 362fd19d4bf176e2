//! Finds out which items of the [desktop's trash](desktop_trash) the server has purged.
//!
//! For example, Ben trashes an online-only photo, and Anna empties *Deleted files*. The feed only
//! says that something was purged, so Ben's laptop asks about its trash, and stops offering the
//! photo. It asks again after a gap in the feed.

use super::catalog::Mirror;
use crate::outbox::{Mark, keys};
use larder_core::Result;
use larder_device_proto::MAX_QUERY_NODES;
use larder_drive::desktop_trash::{self, TrashItem};
use larder_store::catalog::RawTable;
use larder_store::{Durability, Op};

impl Mirror {
    /// Returns the operation that makes [`Mirror::check_trash`] due, unless the trash is empty.
    pub(super) fn trash_check_record(&self) -> Option<Op> {
        let has_items = desktop_trash::all_items(self.local()).next().is_some();
        has_items.then(|| unchecked_record(Some(Vec::new())))
    }

    /// Returns true if [`Mirror::check_trash`] has work to do.
    pub(super) fn is_trash_unchecked(&self) -> Result<bool> {
        let record = self
            .local()
            .record(RawTable::PushState, keys::TRASH_UNCHECKED)?;
        Ok(record.is_some())
    }

    /// Marks the purged items of the trash, if a check is due. A check that fails stays due.
    pub(super) fn check_trash(&self) -> Result<()> {
        if !self.is_trash_unchecked()? {
            return Ok(());
        }

        let mut nodes = Vec::new();
        for item in desktop_trash::all_items(self.local()) {
            let TrashItem {
                node, is_unsent, ..
            } = item?;
            if !is_unsent && !Mark::Purged.is_set(self.local(), node.id)? {
                nodes.push(node.id);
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
                    Mark::Purged.set(txn, id, true)?;
                }
                Ok(())
            })?;
        }

        self.store.edit((self.now)(), Durability::Process, |txn| {
            txn.apply(unchecked_record(None))
        })?;
        Ok(())
    }
}

fn unchecked_record(value: Option<Vec<u8>>) -> Op {
    Op::SetRecord {
        table: RawTable::PushState,
        key: keys::TRASH_UNCHECKED.to_vec(),
        value,
    }
}
