//! Takes back a move whose files have taken their history along. Their originals are gone, so a
//! *return* moves them back like any other files, and lets the new nodes stand in for the originals.
//!
//! A folder that also has other people's files keeps its original, and so do those files. The return
//! restores that folder, and *refills* it with the files that it has lost.

use super::MoveEnd;
use super::comparison::Trees;
use super::history_move::{are_counterparts, retained};
use crate::history::moved_versions_id;
use larder_core::{Location, Node, NodeId, Result, existing, stop};
use larder_store::catalog::moves::{MoveRole, Provenance};
use larder_store::catalog::{Attrs, PAGE_SIZE, Unlink, entries, versions};
use larder_store::{Catalog, Commit, Durability, Op};
use std::collections::{HashMap, HashSet};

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

/// What it takes to make the original of a folder equal to the folder that returns.
pub(super) struct Refill {
    /// The original folder.
    pub(super) folder: NodeId,
    /// Removes the originals whose copies have been deleted, renamed or changed.
    pub(super) removal: Vec<Op>,
    /// The returning nodes that have no original in their place, with that place.
    pub(super) missing: Vec<(Node, Location)>,
    /// Gives the folders their modification times back afterward.
    pub(super) times: Vec<Op>,
}

impl Refill {
    /// Compares `top` in `from` with its `original` in `to`. Returns `None` if the two themselves
    /// differ.
    pub(super) fn new(
        (from, top): (MoveEnd<'_>, &Node),
        (to, original): (MoveEnd<'_>, &Node),
    ) -> Result<Option<Self>> {
        let (copies, originals) = (from.drive.catalog(), to.drive.catalog());
        let trees = Trees::new(copies, to.drive);
        if !trees.is_alike(top, original)? {
            return Ok(None);
        }

        let mut refill = Self {
            folder: original.id,
            removal: Vec::new(),
            missing: Vec::new(),
            times: Vec::new(),
        };
        let mut folders = Vec::from_iter(top.is_folder().then(|| (top.clone(), original.clone())));
        while let Some((copy, original)) = folders.pop() {
            let parent = original.id;
            let gaps_before = refill.gap_count();

            let mut kept = HashSet::new();
            for entry in entries(copies, copy.id) {
                stop::check()?;
                let entry = entry?;
                if let Some(other) = existing(originals.lookup(parent, &entry.name))?
                    && are_counterparts((from, entry.node.id), (to, other.id))?
                    && trees.is_alike(&entry.node, &other)?
                {
                    kept.insert(entry.name);
                    if other.is_folder() {
                        folders.push((entry.node, other));
                    }
                } else {
                    refill.missing.push((entry.node, (parent, entry.name)));
                }
            }

            for entry in entries(originals, parent) {
                let entry = entry?;
                if !kept.contains(&entry.name) {
                    let (name, mode) = (entry.name, Unlink::Tree);
                    let unlink = Op::Unlink { parent, name, mode };
                    refill
                        .removal
                        .extend([Op::not_a_save(entry.node.id), unlink]);
                }
            }

            if refill.gap_count() > gaps_before {
                let attrs = Attrs {
                    mtime: Some(copy.mtime),
                    ..Attrs::default()
                };
                refill.times.push(Op::SetAttrs {
                    node: parent,
                    attrs,
                });
            }
        }
        Ok(Some(refill))
    }

    /// Returns 0 if both folders are equal.
    pub(super) fn gap_count(&self) -> usize {
        self.removal.len() + self.missing.len()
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
            && moved.node != id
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
