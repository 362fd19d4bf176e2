//! Finds a location on the server for a node whose own location is unavailable. If its parent
//! folders were deleted, they are restored without their other contents. If another node took its
//! name, it gets a new name in the same folder.

use super::resolve::Replacement;
use super::server_state::ServerState;
use super::{equivalent, local};
use larder_core::{Node, NodeId, Result};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_store::catalog::{Location, OutboxStep};

/// Maximum number of nested folders that one entry restores. Deeper nodes go to the recovery
/// folder.
const MAX_RESTORED_DEPTH: usize = 100;

impl Replacement<'_> {
    /// Returns the location for a node that belongs at `at`: either `at` itself, or a new name next
    /// to the node that occupies it. Restores the parent folder if it was deleted, and returns
    /// `None` if that folder is unknown locally. A new name is also recorded in `self.moved` and
    /// `self.conflict`.
    pub(super) fn find_location(
        &mut self,
        node: NodeId,
        at: Location,
        remote: &mut ServerState,
    ) -> Result<Option<Location>> {
        let (parent, _) = at;
        if !remote.exists(parent) {
            let is_restored = self.restore_folders(parent, remote)?;
            return Ok(if is_restored { Some(at) } else { None });
        }
        let Some(occupant) = remote.lookup(&at).filter(|occupant| *occupant != node) else {
            return Ok(Some(at));
        };
        let to = local::conflict_copy_location(self.store.catalog(), &at, self.options.label)?;
        self.conflict = Some(Conflict {
            ours: node,
            kind: ConflictKind::BothKept { theirs: occupant },
            at: self.options.at,
        });
        self.moved = Some((node, at, to.clone()));
        Ok(Some(to))
    }

    /// Restores a folder and any ancestors that may have been deleted, topmost first. Restoring an
    /// existing folder is a no-op. Returns false if one of the folders is unknown locally, or if
    /// there are too many.
    fn restore_folders(&mut self, folder: NodeId, remote: &mut ServerState) -> Result<bool> {
        let mut chain = Vec::new();
        let mut current = folder;
        while current != NodeId::ROOT && !remote.exists(current) {
            let Some(node) =
                local::local_node(self.store.catalog(), current)?.filter(Node::is_folder)
            else {
                return Ok(false);
            };
            if chain.len() >= MAX_RESTORED_DEPTH {
                return Ok(false);
            }
            let Some(name) = node.name.clone() else {
                return Ok(false);
            };
            let location = (node.parent, name);
            let is_moved = equivalent::is_move_queued(self.store, current, &location)?;
            if is_moved && !remote.nodes.contains_key(&current) {
                // If this folder was deleted too, the next rejection says so.
                break;
            }
            current = node.parent;
            chain.push((node, location, is_moved));
        }

        self.kept.push(folder);
        for (node, to, is_moved) in chain.into_iter().rev() {
            // A folder that this device has moved keeps its contents.
            let step = if is_moved {
                self.keep_moved(&node, to)?
            } else {
                OutboxStep::UndeleteEmpty { node: node.id, to }
            };
            self.steps.push(step);
            remote.nodes.insert(node.id, Some(node));
        }
        Ok(true)
    }
}
