//! Resolves a rename that was rejected because another client took the new name or changed the file
//! being replaced. Outbox stage: claimed → rewritten.
//!
//! Many applications create a file under a temporary name and then rename it. The outbox normally
//! collapses this into a single create, but not if the server may already have the temporary name,
//! or if the file replaces another file. Identical files therefore have to be detected here too.

use super::equivalent;
use super::resolve::Replacement;
use super::server_state::ServerState;
use larder_core::{ManifestRoot, Node, NodeId, Result};
use larder_store::catalog::{OutboxStep, Removal};

impl Replacement<'_> {
    /// Resolves an [`OutboxStep::Rename`]. Drops it if the server no longer has the node under its
    /// old name.
    pub(super) fn resolve_rename(
        &mut self,
        step: &OutboxStep,
        remote: &mut ServerState,
    ) -> Result<()> {
        let OutboxStep::Rename {
            node,
            from,
            to,
            over,
        } = step
        else {
            return Ok(());
        };
        let node = *node;
        let occupant = remote.lookup(to);
        if remote.lookup(from) != Some(node) || occupant == Some(node) || !remote.exists(node) {
            return Ok(());
        }

        let rename_to = |to| OutboxStep::Rename {
            node,
            from: from.clone(),
            to,
            over: None,
        };
        let is_expected = |(id, expected_content): &(NodeId, Option<ManifestRoot>)| {
            occupant == Some(*id)
                && expected_content
                    .as_ref()
                    .is_none_or(|expected_content| remote.has_content(*id, expected_content))
        };

        let parent_exists = remote.exists(to.0);
        match over {
            None if occupant.is_none() && parent_exists => {
                // The name is free, so the move itself must be impossible, such as moving a folder
                // into itself.
            }
            Some(over) if is_expected(over) && remote.nodes.get(&over.0).is_some_and(is_file) => {}
            Some(_) if occupant.is_none() && parent_exists => {
                self.steps.push(rename_to(to.clone()))
            }
            // Keep the server's identical file, just as when a create of that name is rejected.
            _ if equivalent::is_rename_onto_identical(self.store, step, remote)? => {
                let expected_content = remote
                    .nodes
                    .get(&node)
                    .and_then(Option::as_ref)
                    .and_then(Node::manifest_root)
                    .cloned();
                let at = from.clone();
                self.steps.push(OutboxStep::Unlink {
                    at,
                    node,
                    was: expected_content,
                    what: Removal::File,
                });
            }
            _ => {
                if let Some(to) = self.find_location(node, to.clone(), remote)? {
                    self.steps.push(rename_to(to));
                }
            }
        }
        Ok(())
    }
}

fn is_file(node: &Option<Node>) -> bool {
    node.as_ref().is_some_and(|node| !node.is_folder())
}
