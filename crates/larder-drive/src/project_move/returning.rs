//! Takes back a move whose files have taken their history along. Their originals are gone, so a
//! *return* moves them back like any other files, and lets the new nodes stand in for the originals.

use super::MoveEnd;
use super::history_move::retained;
use crate::history::moved_versions_id;
use larder_core::{NodeId, Result, stop};
use larder_store::catalog::moves::{MoveRole, Provenance};
use larder_store::catalog::{PAGE_SIZE, entries, versions};
use larder_store::{Catalog, Commit, Durability};
use std::collections::HashMap;

/// What has become of a tree since it moved here.
pub(super) struct MovedTree {
    /// True if the source no longer has all originals.
    pub(super) lacks_originals: bool,
    /// True if a file has been written or added.
    pub(super) has_changes: bool,
}

impl MovedTree {
    /// Examines the tree at `top` in `copies`, which has come from the project `origin`.
    pub(super) fn new(copies: &dyn Catalog, top: NodeId, origin: MoveEnd<'_>) -> Result<Self> {
        let mut tree = Self {
            lacks_originals: false,
            has_changes: false,
        };
        for_each_node(copies, top, |id| {
            let Some(provenance) = Provenance::read(copies, id)? else {
                tree.has_changes = true;
                return Ok(());
            };
            let came_along = id == top || provenance.role == MoveRole::Inside;
            if provenance.project != origin.project || !came_along {
                tree.has_changes = true;
                return Ok(());
            }
            tree.lacks_originals |= retained(origin.drive.catalog(), provenance.node)?.is_none();
            tree.has_changes |= !has_only_moved_versions(copies, id)?;
            Ok(())
        })?;
        Ok(tree)
    }
}

/// Returns the nodes at and below `top` that a return has brought `to` their first project, by their
/// originals. Marks the files whose originals are still there, because those were not the mover's.
///
/// # Errors
/// Catalog errors.
pub fn adopt_returned(
    (from, to): (MoveEnd<'_>, MoveEnd<'_>),
    top: NodeId,
) -> Result<HashMap<NodeId, NodeId>> {
    let catalog = to.drive.catalog();
    let mut by_original = HashMap::new();
    let mut marks = Vec::new();
    for_each_node(catalog, top, |id| {
        if let Some(returned) = Provenance::read(catalog, id)?
            && returned.project == from.project
            && let Some(moved) = Provenance::read(from.drive.catalog(), returned.node)?
            && moved.project == to.project
        {
            by_original.insert(moved.node, id);
            let has_stayed = retained(catalog, moved.node)?.is_some_and(|node| !node.is_folder());
            if has_stayed {
                let role = MoveRole::ReturnedInside;
                marks.push(Provenance { role, ..returned }.record_op(id));
            }
        }
        Ok(())
    })?;

    for ops in marks.chunks(PAGE_SIZE) {
        let commit = Commit::new(to.drive.now(), ops.to_vec(), Durability::Process);
        catalog.commit(commit)?;
    }
    Ok(by_original)
}

/// Returns true if a file has no versions but those that it has brought along.
fn has_only_moved_versions(catalog: &dyn Catalog, file: NodeId) -> Result<bool> {
    match versions(catalog, file).last().transpose()? {
        Some(last) => catalog.is_applied(moved_versions_id(file, last.node.version)),
        None => Ok(true),
    }
}

/// Calls `visit` for `top` and for everything below it.
fn for_each_node(
    catalog: &dyn Catalog,
    top: NodeId,
    mut visit: impl FnMut(NodeId) -> Result<()>,
) -> Result<()> {
    visit(top)?;
    let mut folders = Vec::from_iter(catalog.node(top)?.is_folder().then_some(top));
    while let Some(folder) = folders.pop() {
        for entry in entries(catalog, folder) {
            stop::check()?;
            let node = entry?.node;
            visit(node.id)?;
            if node.is_folder() {
                folders.push(node.id);
            }
        }
    }
    Ok(())
}
