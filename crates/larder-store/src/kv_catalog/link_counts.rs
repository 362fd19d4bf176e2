//! Tracks how many names a mirrored file has on this device.
//!
//! That differs from the server's link count, because names arrive before or after it, lie in folders that
//! were never listed, or were changed locally. The difference is stored, so that a file that loses its last
//! link has no name left.

use super::keys;
use super::txn::Txn;
use crate::catalog::{CatalogChange, Op};
use larder_core::{Name, Node, NodeId, Result};

impl Txn<'_> {
    /// Returns the number of a file's names minus its link count; negative if some names are unknown here.
    fn excess_names(&self, id: NodeId) -> Result<i64> {
        self.read(&keys::excess_names(id))?.map_or(Ok(0), |bytes| keys::decode(&bytes))
    }

    fn add_excess_names(&mut self, node: &Node, count: i64) -> Result<()> {
        if node.is_folder() || count == 0 {
            return Ok(());
        }
        let excess = self.excess_names(node.id)? + count;
        self.write(keys::excess_names(node.id), (excess != 0).then(|| keys::encode(&excess)));
        Ok(())
    }

    /// Stores a name that the server has. If `is_new`, the node has no other name here.
    pub(super) fn put_name(&mut self, parent: NodeId, name: Name, node: &Node, is_new: bool) -> Result<()> {
        let id = node.id;
        self.write(keys::entry(parent, &name), Some(id.0.to_be_bytes().to_vec()));
        self.note_link(parent, &name, node, true);
        self.committed.changes.push(CatalogChange::Named { parent, name, node: id });
        self.add_excess_names(node, if is_new { 1 - i64::from(node.nlink) } else { 1 })
    }

    /// Removes a name that the server does not have.
    pub(super) fn take_name(&mut self, parent: NodeId, name: Name, node: &Node) -> Result<()> {
        self.write(keys::entry(parent, &name), None);
        self.note_link(parent, &name, node, false);
        self.committed.changes.push(CatalogChange::Unnamed { parent, name, node: node.id });
        self.add_excess_names(node, -1)
    }

    /// Records that a node's link count becomes `links` while its names stay; returns `links`.
    pub(super) fn relink(&mut self, node: &Node, links: u32) -> Result<u32> {
        self.add_excess_names(node, i64::from(node.nlink) - i64::from(links))?;
        Ok(links)
    }

    /// Returns true if a file has more than one name, here or at the server.
    pub(super) fn has_other_names(&self, node: &Node) -> Result<bool> {
        Ok(!node.is_folder() && (node.nlink > 1 || i64::from(node.nlink) + self.excess_names(node.id)? > 1))
    }

    /// Raises the link count of a file to the number of its names here.
    pub(super) fn link_names(&mut self, mut node: Node) -> Result<Node> {
        let excess = if node.is_folder() { 0 } else { self.excess_names(node.id)? };
        if excess > 0 {
            let links = u32::try_from(excess).unwrap_or(u32::MAX).saturating_add(node.nlink);
            node.nlink = self.relink(&node, links)?;
            self.save(&node);
        }
        Ok(node)
    }

    /// Does the same for the file from which `op` takes a name, because the content of a file goes with its
    /// last link.
    pub(super) fn link_names_before(&mut self, op: &Op) -> Result<()> {
        let (Op::Unlink { parent, name, .. } | Op::Rename { to: (parent, name), .. }) = op else {
            return Ok(());
        };
        match self.entry(*parent, name)? {
            Some(id) => self.node(id).and_then(|node| self.link_names(node)).map(drop),
            None => Ok(()),
        }
    }

    /// Lowers the link count of a file with local changes that lost a name at the server, if the count
    /// included that name.
    pub(super) fn unlink_lost_name(&mut self, mut node: Node) -> Result<()> {
        if node.nlink > 1 && self.excess_names(node.id)? < 0 {
            node.nlink = self.relink(&node, node.nlink - 1)?;
            self.save(&node);
        }
        Ok(())
    }
}
