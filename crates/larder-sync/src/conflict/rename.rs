//! Claimed → rewritten. Resolves a refused rename: another client uses the new name, or has changed the file
//! that was to be replaced.
//!
//! Many programs create a file under a temporary name and rename it. The outbox sends that as one creation,
//! but not if the server may have the temporary name already, or if the file replaces another one. So equal
//! files are recognised here, too.

use super::resolve::Replacement;
use super::same;
use super::server_state::ServerState;
use larder_core::{Head, Node, NodeId, Result};
use larder_store::catalog::{OutboxStep, Removal};

impl Replacement<'_> {
    /// Resolves an [`OutboxStep::Rename`]. Drops it if the server no longer has the node under its old name.
    pub(super) fn resolve_rename(&mut self, step: &OutboxStep, remote: &mut ServerState) -> Result<()> {
        let OutboxStep::Rename { node, from, to, over } = step else { return Ok(()) };
        let node = *node;
        let there = remote.named(to);
        if remote.named(from) != Some(node) || there == Some(node) || !remote.is_alive(node) {
            return Ok(());
        }
        let renamed = |to| OutboxStep::Rename { node, from: from.clone(), to, over: None };
        let is_expected = |(id, was): &(NodeId, Option<Head>)| {
            there == Some(*id) && was.as_ref().is_none_or(|was| remote.holds(*id, was))
        };
        let is_there = remote.is_alive(to.0);
        match over {
            None if there.is_none() && is_there => {
                // The name is free, so the move itself is impossible, such as that of a folder below itself.
            }
            Some(over) if is_expected(over) && remote.nodes.get(&over.0).is_some_and(is_file) => {}
            Some(_) if there.is_none() && is_there => self.steps.push(renamed(to.clone())),
            // The server's file stays, as it does if a new file of that name is refused.
            _ if same::is_same_renamed(self.store, step, remote)? => {
                let was = remote.nodes.get(&node).and_then(Option::as_ref).and_then(Node::head).cloned();
                let at = from.clone();
                self.steps.push(OutboxStep::Unlink { at, node, was, what: Removal::File });
            }
            _ => {
                let to = self.place(node, to.clone(), remote)?;
                self.steps.extend(to.map(renamed));
            }
        }
        Ok(())
    }
}

fn is_file(node: &Option<Node>) -> bool {
    node.as_ref().is_some_and(|node| !node.is_folder())
}
