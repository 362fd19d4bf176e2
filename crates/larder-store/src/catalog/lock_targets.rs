//! Finds the nodes that a commit changes, and the locks that prevent the change.
//!
//! `locks/check.rs` decides whether a lock applies to a node. `larder-drive` uses the same nodes to
//! protect files that mounts have open.

use super::{Catalog, Op};
use crate::locks::LockHolder;
use larder_core::{ErrorKind, Name, NodeId, Result, name};
use std::collections::{HashMap, HashSet};

/// A node that an operation changes.
pub struct ChangedNode {
    /// The node.
    pub node: NodeId,
    /// True if locks on the node's descendants can also prevent the change.
    pub affects_descendants: bool,
    /// True if the operation replaces the content or deletes the node, rather than changing
    /// attributes or folder entries.
    pub changes_content: bool,
}

/// Returns the nodes that `op` changes. Nodes that do not exist are left out, because the commit
/// itself reports an error for them.
pub fn changed_nodes(catalog: &dyn Catalog, op: &Op) -> Vec<ChangedNode> {
    let shallow = |node| ChangedNode {
        node,
        affects_descendants: false,
        changes_content: false,
    };
    // The parent folder, and the node that the name refers to.
    let entry = |parent: NodeId, name: &Name| {
        let node = catalog.lookup(parent, name).ok();
        let node = node.map(|n| ChangedNode {
            node: n.id,
            affects_descendants: n.is_folder(),
            changes_content: true,
        });
        std::iter::once(shallow(parent)).chain(node)
    };

    match op {
        Op::Create { parent, .. } | Op::Link { parent, .. } => vec![shallow(*parent)],
        Op::Unlink { parent, name, .. } => entry(*parent, name).collect(),
        Op::Rename { from, to, .. } | Op::Exchange { a: from, b: to } => {
            entry(from.0, &from.1).chain(entry(to.0, &to.1)).collect()
        }
        Op::SetContent { node, .. } => {
            vec![ChangedNode {
                node: *node,
                affects_descendants: false,
                changes_content: true,
            }]
        }
        Op::SetAttrs { node, .. } | Op::SetXattr { node, .. } => vec![shallow(*node)],
        Op::Undelete { to, .. } | Op::Revive { to, .. } | Op::ReviveEmpty { to, .. } => {
            vec![shallow(to.0)]
        }
        Op::SetTimes(_)
        | Op::DescribeNames(_)
        | Op::Expect(_)
        | Op::SetAuthor(_)
        | Op::MarkApplied(_)
        | Op::AdvanceTime
        | Op::EndLinks { .. }
        | Op::Conceal { .. }
        | Op::Discard { .. }
        | Op::Expire { .. }
        | Op::Withdraw { .. }
        | Op::ExpireVersion { .. }
        | Op::ThinVersion { .. }
        | Op::SetRecord { .. }
        | Op::Put(_)
        | Op::Remove { .. }
        | Op::PurgeHistory { .. }
        | Op::Lock(_) => Vec::new(),
    }
}

/// Returns a node's ancestors, from its parent up to the root. The list is cut short at a deleted
/// node, and is empty if the ancestors form a cycle.
pub fn ancestors(catalog: &dyn Catalog, id: NodeId) -> Result<Vec<NodeId>> {
    walk_up(id, |current| parent_of(catalog, current))
}

fn walk_up(
    id: NodeId,
    mut read_parent: impl FnMut(NodeId) -> Result<Option<NodeId>>,
) -> Result<Vec<NodeId>> {
    let mut current = id;
    let mut folders = Vec::new();
    while current != NodeId::ROOT
        && let Some(parent) = read_parent(current)?
    {
        folders.push(parent);
        if folders.len() > name::MAX_PATH_DEPTH {
            return Ok(Vec::new());
        }
        current = parent;
    }
    Ok(folders)
}

/// Returns the parent of a node, or `None` if the node is deleted.
fn parent_of(catalog: &dyn Catalog, id: NodeId) -> Result<Option<NodeId>> {
    match catalog.node(id) {
        Ok(node) if node.nlink == 0 => Ok(None),
        Ok(node) => Ok(Some(node.parent)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl LockHolder {
    /// Checks that no lock prevents this user from changing `node` and, if `deep`, its descendants.
    ///
    /// # Errors
    /// `Locked` if the node is covered by a lock whose token was not presented and that does not
    /// exempt the user; index errors.
    pub fn check_change(&self, catalog: &dyn Catalog, node: NodeId, deep: bool) -> Result<()> {
        if catalog.locks().is_empty() {
            return Ok(());
        }
        let ancestor_ids = ancestors(catalog, node)?;
        catalog
            .locks()
            .read(self.uptime)
            .check(self, node, deep, &ancestor_ids)
    }

    /// Checks the locks on every node that `ops` change. Each ancestor is read only once, because
    /// other commits may be waiting and a recursive copy touches many folders of a deep tree.
    ///
    /// # Errors
    /// Same as [`LockHolder::check_change`].
    pub fn check_commit(&self, catalog: &dyn Catalog, ops: &[Op]) -> Result<()> {
        if catalog.locks().is_empty() {
            return Ok(());
        }

        let mut parents = HashMap::new();
        let mut cached_parent = |current: NodeId| -> Result<Option<NodeId>> {
            if let Some(parent) = parents.get(&current) {
                return Ok(*parent);
            }
            let parent = parent_of(catalog, current)?;
            parents.insert(current, parent);
            Ok(parent)
        };

        let mut checked = HashSet::new();
        for changed in ops.iter().flat_map(|op| changed_nodes(catalog, op)) {
            let deep = changed.affects_descendants;
            let is_first_check = checked.insert((changed.node, deep));
            if is_first_check {
                let ancestor_ids = walk_up(changed.node, &mut cached_parent)?;
                let locks = catalog.locks().read(self.uptime);
                locks.check(self, changed.node, deep, &ancestor_ids)?;
            }
        }
        Ok(())
    }
}
