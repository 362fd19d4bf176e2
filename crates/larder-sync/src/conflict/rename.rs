//! Resolves a rename that was rejected because another client took the new name or changed the file
//! being replaced.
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
        let has_old_name = remote.lookup(from) == Some(node) && remote.exists(node);
        let has_new_name = occupant == Some(node);
        if !has_old_name || has_new_name {
            return Ok(());
        }

        let rename_to = |to| OutboxStep::Rename {
            node,
            from: from.clone(),
            to,
            over: None,
        };
        let is_expected_file = |(id, expected_content): &(NodeId, Option<ManifestRoot>)| {
            occupant == Some(*id)
                && remote.node(*id).is_some_and(|node| !node.is_folder())
                && expected_content
                    .as_ref()
                    .is_none_or(|expected_content| remote.has_content(*id, expected_content))
        };

        let parent_exists = remote.exists(to.0);
        match over {
            None if occupant.is_none() && parent_exists => {
                // The server rejected the rename although the name is free. The move must be
                // impossible, such as moving a folder into itself, so drop the step.
            }
            Some(over) if is_expected_file(over) => {
                // The file to replace is as expected, so this move must be impossible too. Drop it.
            }
            // The file to replace is gone, so a plain rename is enough.
            Some(_) if occupant.is_none() && parent_exists => {
                self.steps.push(rename_to(to.clone()))
            }
            // Keep the server's identical file, just as when a create of that name is rejected.
            _ if equivalent::is_rename_onto_identical(self.store, step, remote)? => {
                let expected_content = remote.node(node).and_then(Node::manifest_root).cloned();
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
