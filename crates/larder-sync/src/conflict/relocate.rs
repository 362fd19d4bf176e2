//! Claimed → rewritten. Finds a place at the server for a node that cannot have its own: in its folder, which
//! is restored together with the folders above it, or beside the node that has its name.

use super::local;
use super::resolve::Replacement;
use super::server_state::ServerState;
use larder_core::{Node, NodeId, Result};
use larder_drive::conflict::ConflictSubject;
use larder_store::catalog::{Location, OutboxStep};

/// The most nested folders that one entry restores. Deeper nodes go into the recovery folder.
const CHAIN_MAX: usize = 100;

impl Replacement<'_> {
    /// Returns the place for a node that belongs at `at`: there, or beside the node that is there. Restores
    /// the folder if it is gone. Returns `None` if that folder is unknown here.
    pub(super) fn place(
        &mut self,
        node: NodeId,
        at: Location,
        remote: &mut ServerState,
    ) -> Result<Option<Location>> {
        if !remote.is_alive(at.0) {
            return Ok(self.bring_back(at.0, remote)?.then_some(at));
        }
        let Some(there) = remote.named(&at).filter(|there| *there != node) else { return Ok(Some(at)) };
        let to = local::beside(self.store.catalog(), &at, self.how.label)?;
        self.conflict = Some((there, node, ConflictSubject::Name));
        self.moved = Some((node, at, to.clone()));
        Ok(Some(to))
    }

    /// Restores a folder and all folders above it that may be gone, the topmost first. Restoring an existing
    /// folder changes nothing. Returns false if one of them is unknown here.
    fn bring_back(&mut self, folder: NodeId, remote: &mut ServerState) -> Result<bool> {
        let mut chain = Vec::new();
        let mut at = folder;
        while at != NodeId::ROOT && !remote.is_alive(at) {
            let Some(node) = local::kept_node(self.store.catalog(), at)?.filter(Node::is_folder) else {
                return Ok(false);
            };
            let Some(name) = node.name.clone().filter(|_| chain.len() < CHAIN_MAX) else { return Ok(false) };
            at = node.parent;
            chain.push((node, (at, name)));
        }
        for (node, to) in chain.into_iter().rev() {
            self.steps.push(OutboxStep::Undelete { node: node.id, to });
            remote.nodes.insert(node.id, Some(node));
        }
        Ok(true)
    }
}
