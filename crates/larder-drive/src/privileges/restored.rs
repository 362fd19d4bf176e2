//! Finds the files with privileges in deleted trees that a commit restores, before the commit takes any lock.
//!
//! `privileges` ends these privileges in the same commit. By then, it only has to search trees that were
//! deleted in between.

use super::{ended_mode, has_capabilities};
use crate::Actor;
use crate::reach::is_in_tree;
use larder_core::{ErrorKind, Location, NodeId, Result, existing};
use larder_store::catalog::entries;
use larder_store::{Catalog, Op};
use std::collections::HashMap;

/// The files with privileges in the deleted trees that a commit restores.
pub(crate) struct RestoredPrivileges<'a> {
    catalog: &'a dyn Catalog,
    /// By the node that is restored.
    files: HashMap<NodeId, Vec<NodeId>>,
}

impl<'a> RestoredPrivileges<'a> {
    /// Finds the files that lose their privileges if `actor` commits `ops`. Reads whole trees, so callers
    /// hold no lock. Nothing is added to a deleted tree in the meantime.
    pub(crate) fn find(catalog: &'a dyn Catalog, actor: &Actor, ops: &[Op]) -> Result<Self> {
        let mut files = HashMap::new();
        for op in ops.iter().filter(|_| !actor.keeps_privileges) {
            let top = match op {
                Op::Undelete { node, .. } | Op::Revive { node, .. } => {
                    (!is_in_tree(catalog, *node)?).then_some(*node)
                }
                // A rename within the same folder restores nothing.
                Op::Rename { from, to, .. } if from.0 != to.0 => back_from(catalog, from)?,
                _ => None,
            };
            let Some(top) = top else { continue };
            // The commit itself reports a missing node.
            files.extend(existing(privileged_below(catalog, top))?.map(|found| (top, found)));
        }
        Ok(Self { catalog, files })
    }

    /// Returns the catalog that was searched.
    pub(super) fn catalog(&self) -> &'a dyn Catalog {
        self.catalog
    }

    /// Returns `top`, and the files with privileges below it.
    pub(super) fn take(&mut self, top: NodeId) -> Result<Vec<NodeId>> {
        // A tree that was not found was deleted only now.
        self.files.remove(&top).map_or_else(|| privileged_below(self.catalog, top), Ok)
    }
}

/// Returns the node behind a name in a deleted folder: moving it from there restores it.
pub(super) fn back_from(catalog: &dyn Catalog, (parent, name): &Location) -> Result<Option<NodeId>> {
    if is_in_tree(catalog, *parent)? {
        return Ok(None);
    }
    match catalog.lookup(*parent, name) {
        Ok(node) => Ok(Some(node.id)),
        // The commit itself reports the error.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns `top`, and the files below it that have privileges.
fn privileged_below(catalog: &dyn Catalog, top: NodeId) -> Result<Vec<NodeId>> {
    let mut found = vec![top];
    let mut folders = Vec::from_iter(catalog.node(top)?.is_folder().then_some(top));
    while let Some(folder) = folders.pop() {
        for entry in entries(catalog, folder) {
            let node = entry?.node;
            if node.is_folder() {
                folders.push(node.id);
            } else if ended_mode(&node, || false).is_some() || has_capabilities(catalog, node.id)? {
                found.push(node.id);
            }
        }
    }
    Ok(found)
}
