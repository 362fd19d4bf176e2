//! Claimed → rewritten. Finds a place at the server for a node that cannot have its own: in its folder, which
//! is restored together with the folders above it, or beside the node that has its name.

use super::resolve::Replacement;
use super::server_state::ServerState;
use crate::mirror::Mirror;
use larder_core::{ErrorKind, Node, NodeId, Result};
use larder_drive::conflict::ConflictSubject;
use larder_store::catalog::{Location, OutboxStep};

/// The most nested folders that one entry restores. Deeper nodes go into the recovery folder.
const CHAIN_MAX: usize = 100;

impl Mirror {
    /// Returns the place for a node that belongs at `at`: there, or beside the node that is there. Restores
    /// the folder if it is gone. Returns `None` if that folder is unknown here.
    pub(super) fn place(
        &self,
        node: NodeId,
        at: Location,
        remote: &mut ServerState,
        replacement: &mut Replacement<'_>,
    ) -> Result<Option<Location>> {
        if !remote.is_alive(at.0) {
            return Ok(self.bring_back(at.0, remote, replacement)?.then_some(at));
        }
        let Some(there) = remote.named(&at).filter(|there| *there != node) else { return Ok(Some(at)) };
        let to = self.beside(&at, replacement.how.label)?;
        replacement.conflict = Some((there, node, ConflictSubject::Name));
        replacement.moved = Some((node, at, to.clone()));
        Ok(Some(to))
    }

    /// Restores a folder and all folders above it that may be gone, the topmost first. Restoring an existing
    /// folder changes nothing. Returns false if one of them is unknown here.
    fn bring_back(
        &self,
        folder: NodeId,
        remote: &mut ServerState,
        replacement: &mut Replacement<'_>,
    ) -> Result<bool> {
        let mut chain = Vec::new();
        let mut at = folder;
        while at != NodeId::ROOT && !remote.is_alive(at) {
            let Some(node) = self.kept_node(at)?.filter(Node::is_folder) else { return Ok(false) };
            let Some(name) = node.name.clone().filter(|_| chain.len() < CHAIN_MAX) else { return Ok(false) };
            at = node.parent;
            chain.push((node, (at, name)));
        }
        for (node, to) in chain.into_iter().rev() {
            replacement.steps.push(OutboxStep::Undelete { node: node.id, to });
            remote.nodes.insert(node.id, Some(node));
        }
        Ok(true)
    }

    /// Rewrites the step that failed because the server has purged the node that it restores: it now creates
    /// the node. This handles one node at a time, the deepest first, because that is purged first.
    /// Conversely, a step that failed because it creates a node that the server still has now restores it.
    pub(super) fn create_or_undelete(
        &self,
        steps: &mut Vec<OutboxStep>,
        why: ErrorKind,
        remote: &ServerState,
    ) -> Result<()> {
        let is_gone = |step: &OutboxStep| match step {
            OutboxStep::Undelete { node, .. } => why == ErrorKind::NotFound && !remote.is_alive(*node),
            OutboxStep::Create { node, .. } => {
                let id = node.node.id;
                let came_back = node.node.is_folder()
                    || steps.iter().any(|s| matches!(s, OutboxStep::Content { node, .. } if *node == id));
                why == ErrorKind::Invalid && came_back && !remote.is_alive(id)
            }
            _ => false,
        };
        let Some(place) = steps.iter().rposition(is_gone) else { return Ok(()) };
        match steps[place].clone() {
            OutboxStep::Undelete { node, to } => match self.kept_node(node)? {
                Some(node) => {
                    let node = Box::new(self.with_xattrs(node.created_again())?);
                    steps[place] = OutboxStep::Create { at: to, node };
                }
                None => drop(steps.remove(place)),
            },
            OutboxStep::Create { at, node } => {
                steps[place] = OutboxStep::Undelete { node: node.node.id, to: at }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the local state of a node; `None` if it is unknown here.
    pub(super) fn kept_node(&self, id: NodeId) -> Result<Option<Node>> {
        known(self.kept.node(id))
    }

    /// Returns the node that a name leads to here; `None` if the name is free.
    pub(super) fn kept_entry(&self, at: &Location) -> Result<Option<Node>> {
        known(self.kept.lookup(at.0, &at.1))
    }
}

fn known(found: Result<Node>) -> Result<Option<Node>> {
    match found {
        Ok(node) => Ok(Some(node)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}
