//! Finds privileged files in the deleted trees that a commit restores, before the commit takes any
//! lock.
//!
//! The `privileges` module strips those privileges in the same commit. While it holds its lock, it
//! then only has to scan trees that were deleted after this search.

use super::{SET_GID, SET_UID, has_capabilities};
use crate::Actor;
use crate::reachability::is_in_tree;
use larder_core::{ErrorKind, Location, NodeId, Result, existing};
use larder_store::catalog::entries;
use larder_store::{Catalog, Op};
use std::collections::HashMap;

/// The files with privileges in the deleted trees that a commit restores.
pub(crate) struct RestoredPrivileges<'a> {
    catalog: &'a dyn Catalog,
    /// Keyed by the root of each restored tree.
    files: HashMap<NodeId, Vec<NodeId>>,
}

impl<'a> RestoredPrivileges<'a> {
    /// Finds the files that would lose privileges if `actor` committed `ops`. Scans whole trees, so
    /// callers must not hold locks. The result stays valid, because nothing is added to a deleted
    /// tree.
    pub(crate) fn find(catalog: &'a dyn Catalog, actor: &Actor, ops: &[Op]) -> Result<Self> {
        let mut files = HashMap::new();
        if actor.keeps_privileges {
            return Ok(Self { catalog, files });
        }

        for op in ops {
            let root = match op {
                Op::Undelete { node, .. } | Op::Revive { node, .. }
                    if !is_in_tree(catalog, *node)? =>
                {
                    Some(*node)
                }
                // A rename within the same folder restores nothing.
                Op::Rename { from, to, .. } if from.0 != to.0 => restored_by_move(catalog, from)?,
                _ => None,
            };
            let Some(root) = root else { continue };
            // The commit itself reports a missing node.
            if let Some(found) = existing(privileged_below(catalog, root))? {
                files.insert(root, found);
            }
        }
        Ok(Self { catalog, files })
    }

    /// Returns the catalog that was searched.
    pub(super) fn catalog(&self) -> &'a dyn Catalog {
        self.catalog
    }

    /// Returns `root`, and the files with privileges below it.
    pub(super) fn take(&mut self, root: NodeId) -> Result<Vec<NodeId>> {
        match self.files.remove(&root) {
            Some(files) => Ok(files),
            // The tree was deleted after the scan.
            None => privileged_below(self.catalog, root),
        }
    }
}

/// Returns the node at the location if the location is inside a deleted folder, because moving the
/// node out of that folder restores it.
pub(super) fn restored_by_move(
    catalog: &dyn Catalog,
    (parent, name): &Location,
) -> Result<Option<NodeId>> {
    if is_in_tree(catalog, *parent)? {
        return Ok(None);
    }
    match catalog.lookup(*parent, name) {
        Ok(node) => Ok(Some(node.id)),
        // The commit itself reports the error.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Returns `root`, and the files below it that have privileges.
fn privileged_below(catalog: &dyn Catalog, root: NodeId) -> Result<Vec<NodeId>> {
    let mut found = vec![root];
    if !catalog.node(root)?.is_folder() {
        return Ok(found);
    }

    let mut folders = vec![root];
    while let Some(folder) = folders.pop() {
        for entry in entries(catalog, folder) {
            let node = entry?.node;
            if node.is_folder() {
                folders.push(node.id);
            } else if node.mode & (SET_UID | SET_GID) != 0 || has_capabilities(catalog, node.id)? {
                found.push(node.id);
            }
        }
    }
    Ok(found)
}
