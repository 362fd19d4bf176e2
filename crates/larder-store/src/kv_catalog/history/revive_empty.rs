//! Brings back a deleted folder without its contents, as the path to a change that arrived late.

use crate::catalog::record_keys::{REVIVED_XATTR, settings};
use crate::catalog::{Deleted, RawTable};
use crate::kv_catalog::keys;
use crate::kv_catalog::txn::Txn;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{Error, ErrorKind, Location, Node, NodeId, Result, Timestamp};

/// The maximum number of changes in a commit that empties folders. Each entry is one change.
pub(super) const MAX_CHANGES: usize = 100_000;

/// Returns the key of a node's record in [`RawTable::Forwardings`].
pub(super) fn forwarding_key(id: NodeId) -> Vec<u8> {
    keys::record(RawTable::Forwardings, &id.0.to_be_bytes())
}

impl Txn<'_> {
    /// Implements [`Op::ReviveEmpty`](crate::Op::ReviveEmpty).
    pub(in crate::kv_catalog) fn revive_empty(&mut self, id: NodeId, to: Location) -> Result<()> {
        if !self.unpurged_node(id)?.is_folder() {
            let message = format!("node {id} is not a folder");
            return Err(Error::new(ErrorKind::NotADirectory, message));
        }

        // A device learns from its server which entries are gone.
        if !self.is_local
            && !self.is_visible(id)?
            && let Some(deleted) = self.nearest_deleted(id)?
        {
            let first_change = self.committed.changes.len();
            self.delete_entries(id, &deleted)?;
            self.earlier_deletions
                .push(first_change..self.committed.changes.len());

            let now = self.at.0.to_be_bytes().to_vec();
            let has_moved = self.read(&forwarding_key(deleted.id))?.is_some();
            let marker = if has_moved { None } else { Some(now) };
            self.relink(id, to)?;
            self.put_xattr(id, REVIVED_XATTR, marker);
            return self.end_links(id);
        }
        self.relink(id, to)
    }

    /// Implements [`Op::EndLinks`](crate::Op::EndLinks).
    pub(in crate::kv_catalog) fn end_links(&mut self, id: NodeId) -> Result<()> {
        let now = self.at.0.to_be_bytes().to_vec();
        self.set_record(RawTable::Settings, &settings::revived_at(id), Some(now))
    }

    /// Gives each entry of `folder` a deletion of its own, in place of the deletion of `deleted`,
    /// which is the folder itself or an ancestor.
    fn delete_entries(&mut self, folder: NodeId, deleted: &Node) -> Result<()> {
        let limit = MAX_CHANGES.saturating_sub(self.committed.changes.len());
        let names = self.names_in(folder, limit + 1)?;
        if names.len() > limit {
            let message = format!("the deleted folder has more than {limit} entries");
            return Err(Error::new(ErrorKind::TooLarge, message));
        }
        let forwarding = self.read(&forwarding_key(deleted.id))?;

        // Use the time of the original deletion, which also determines its author and its expiry.
        // An error discards the transaction, so the time need not be reset in that case.
        let commit_time = self.at;
        self.at = self.deletion_time(deleted)?;
        for name in names {
            let node = self.lookup(folder, &name)?;
            let id = node.id;
            let is_last_name = node.is_folder() || node.nlink == 1;
            self.detach(folder, name, node)?;

            if is_last_name && forwarding.is_some() {
                self.write(forwarding_key(id), forwarding.clone());
            }
        }
        self.at = commit_time;
        Ok(())
    }

    /// Returns the nearest node at or above `id` that has no name.
    pub(super) fn nearest_deleted(&self, id: NodeId) -> Result<Option<Node>> {
        let mut current = id;
        for _ in 0..MAX_PATH_DEPTH {
            match self.find_node(current)? {
                Some(node) if node.nlink == 0 => return Ok(Some(node)),
                Some(node) if current != NodeId::ROOT => current = node.parent,
                _ => break,
            }
        }
        Ok(None)
    }

    /// Returns when a deleted node was deleted.
    pub(super) fn deletion_time(&self, node: &Node) -> Result<Timestamp> {
        // The record of a permanently deleted node has no meaningful time.
        if node.parent != NodeId::NOWHERE
            && let Some(name) = &node.name
            && let Some(key) = self.deletion_keys(node, node.parent, name)?.pop()
            && let Some(bytes) = self.read(&key)?
        {
            return Ok(keys::decode::<Deleted>(&bytes)?.at);
        }
        Ok(node.ctime)
    }
}
