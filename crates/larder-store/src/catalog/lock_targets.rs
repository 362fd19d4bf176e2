//! Finds the nodes that a commit changes, and the locks that prevent the change.
//!
//! `locks/check.rs` decides whether a lock applies to a node. `larder-drive` uses the same nodes to protect
//! files that mounts have open.

use super::{Catalog, Op};
use crate::locks::LockHolder;
use larder_core::{ErrorKind, Name, NodeId, Result, name};
use std::collections::{HashMap, HashSet};

/// A node that an operation changes.
pub struct ChangedNode {
    /// The node.
    pub node: NodeId,
    /// Locks below the node may prevent the change, too.
    pub deep: bool,
    /// The operation replaces its content or deletes it, rather than changing attributes or members.
    pub content: bool,
}

/// Returns the nodes that `op` changes. Leaves out nodes that do not exist: the commit itself reports them.
pub fn changed_nodes(catalog: &dyn Catalog, op: &Op) -> Vec<ChangedNode> {
    let member = |node| ChangedNode { node, deep: false, content: false };
    // The folder, and the node that the name leads to.
    let entry = |parent: NodeId, name: &Name| {
        let node = catalog.lookup(parent, name).ok();
        let node = node.map(|n| ChangedNode { node: n.id, deep: n.is_folder(), content: true });
        std::iter::once(member(parent)).chain(node)
    };
    match op {
        Op::Create { parent, .. } | Op::Link { parent, .. } => vec![member(*parent)],
        Op::Unlink { parent, name, .. } => entry(*parent, name).collect(),
        Op::Rename { from, to, .. } | Op::Exchange { a: from, b: to } => {
            entry(from.0, &from.1).chain(entry(to.0, &to.1)).collect()
        }
        Op::SetContent { node, .. } => vec![ChangedNode { node: *node, deep: false, content: true }],
        Op::SetAttrs { node, .. } | Op::SetXattr { node, .. } => vec![member(*node)],
        Op::Undelete { to, .. } | Op::Revive { to, .. } => vec![member(to.0)],
        Op::SetTimes(_)
        | Op::Expect(_)
        | Op::By(_)
        | Op::MarkDone(_)
        | Op::Conceal { .. }
        | Op::Discard { .. }
        | Op::Expire { .. }
        | Op::ExpireVersion { .. }
        | Op::SetRecord { .. }
        | Op::Put(_)
        | Op::Remove { .. }
        | Op::PurgeHistory { .. }
        | Op::Lock(_) => Vec::new(),
    }
}

/// Returns the folders above a node up to the root, the nearest first. The list ends early if the node or one
/// of them is deleted, and is empty if they form a cycle.
pub fn folders_above(catalog: &dyn Catalog, id: NodeId) -> Result<Vec<NodeId>> {
    walk_up(id, |at| parent_of(catalog, at))
}

fn walk_up(id: NodeId, mut read: impl FnMut(NodeId) -> Result<Option<NodeId>>) -> Result<Vec<NodeId>> {
    let mut at = id;
    let mut folders = Vec::new();
    while at != NodeId::ROOT
        && let Some(parent) = read(at)?
    {
        folders.push(parent);
        if folders.len() > name::DEPTH_MAX {
            return Ok(Vec::new());
        }
        at = parent;
    }
    Ok(folders)
}

/// Returns the parent of a node, or `None` if the node is deleted.
fn parent_of(catalog: &dyn Catalog, id: NodeId) -> Result<Option<NodeId>> {
    match catalog.node(id) {
        Ok(node) => Ok((node.nlink > 0).then_some(node.parent)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl LockHolder {
    /// Checks that no lock prevents this user from changing `node` and, if `deep`, everything below it.
    ///
    /// # Errors
    /// `Locked` if a lock covers it whose token is not presented, unless it spares the user; errors from the
    /// index.
    pub fn may_change(&self, catalog: &dyn Catalog, node: NodeId, deep: bool) -> Result<()> {
        if catalog.locks().is_empty() {
            return Ok(());
        }
        let above = folders_above(catalog, node)?;
        catalog.locks().read(self.uptime).check(self, node, deep, &above)
    }

    /// Does the same for everything that `ops` change. Reads each folder above them once, because other
    /// commits may wait, and a copy fills many folders of a deep tree.
    ///
    /// # Errors
    /// Same as [`LockHolder::may_change`].
    pub fn may_commit(&self, catalog: &dyn Catalog, ops: &[Op]) -> Result<()> {
        if catalog.locks().is_empty() {
            return Ok(());
        }
        let mut checked = HashSet::new();
        let mut parents = HashMap::new();
        let mut known_parent = |at: NodeId| -> Result<Option<NodeId>> {
            if let Some(parent) = parents.get(&at) {
                return Ok(*parent);
            }
            let parent = parent_of(catalog, at)?;
            parents.insert(at, parent);
            Ok(parent)
        };
        for ChangedNode { node, deep, .. } in ops.iter().flat_map(|op| changed_nodes(catalog, op)) {
            if checked.insert((node, deep)) {
                let above = walk_up(node, &mut known_parent)?;
                catalog.locks().read(self.uptime).check(self, node, deep, &above)?;
            }
        }
        Ok(())
    }
}
