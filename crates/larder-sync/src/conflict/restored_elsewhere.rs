//! Keeps both items if this device has restored a node that the server has in another place.
//!
//! For example, Ben's offline laptop moves `plan` from its trash to `Private` and edits it, while
//! Anna restores `plan` into a folder with a public link. Anna's file keeps the node. Ben's becomes
//! a new file in `Private`, which gets his edit.

use super::local;
use super::server_state::ServerState;
use crate::mirror::Mirror;
use crate::outbox::{Rewrite, Takeover};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    Location, MAX_STEPS, Node, NodeId, NodeWithXattrs, OutboxStep, QueuedEntry, Result, Timestamp,
    existing,
};
use larder_drive::conflict::{Conflict, ConflictKind};
use larder_store::catalog::{Catalog, DirEntry, entries};
use std::collections::{HashSet, VecDeque};

impl Mirror {
    /// Returns the rewrite that replaces the first such node of `entry` with a copy, if it has one.
    pub(super) fn copy_restored_elsewhere(
        &self,
        entry: &QueuedEntry,
        remote: &ServerState,
        at: Timestamp,
    ) -> Result<Option<Rewrite>> {
        let found = entry.steps.iter().enumerate().find_map(|(index, step)| {
            let OutboxStep::Undelete { node, to } = step else {
                return None;
            };
            let is_elsewhere = remote.lookup(to) != Some(*node);
            is_elsewhere.then_some((index, remote.node(*node)?))
        });
        let Some((index, original)) = found else {
            return Ok(None);
        };
        let Some(restored) = local::local_node(self.local(), original.id)? else {
            return Ok(None);
        };
        // The contents of a moved folder come back only if the server still lacks them.
        if self.store.is_expendable(entry.number)? {
            return Ok(None);
        }
        self.load_path(original)?;

        let mut contents = self.changed_contents(&restored)?;
        contents.truncate(MAX_STEPS.saturating_sub(entry.steps.len()));
        let mut nodes = vec![original.id];
        let mut steps = entry.steps[..=index].to_vec();
        for (node, to) in contents {
            nodes.push(node);
            steps.push(OutboxStep::Undelete { node, to });
        }
        steps.extend_from_slice(&entry.steps[index + 1..]);

        let mut copies = Vec::new();
        let mut records = Vec::new();
        for theirs in nodes {
            let ours = self.allocate_id()?;
            let kind = ConflictKind::BothKept { theirs };
            records.extend(self.record_conflict_ops(&Conflict { ours, kind, at })?);
            copies.push((theirs, ours));
        }

        let xattrs = remote.xattrs_of(original.id).to_vec();
        let original = NodeWithXattrs::new(original.clone(), xattrs);
        Ok(Some(Rewrite {
            takeover: Some(Takeover { original, copies }),
            records,
            ..Rewrite::new(entry, steps)
        }))
    }

    /// Looks up the folders above the server's `node`, because a conflict is listed by its paths.
    fn load_path(&self, node: &Node) -> Result<()> {
        let mut path = Vec::new();
        let mut current = node.parent;
        while path.len() < MAX_PATH_DEPTH && local::local_node(self.local(), current)?.is_none() {
            let remote = ServerState::from_changes(&self.origin.states(&[], &[current])?.changes);
            let Some(Node {
                parent,
                name: Some(name),
                ..
            }) = remote.node(current)
            else {
                return Ok(());
            };
            path.push((*parent, name.clone()));
            current = *parent;
        }

        for (parent, name) in path.into_iter().rev() {
            if existing(self.lookup(parent, &name))?.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the descendants of `top` that have unsent changes, and the folders on the way to
    /// them, parents first. Leaves out those that have got their names from a queued step, such as
    /// the contents of a folder from the trash, because that step has its own turn.
    ///
    /// The other descendants stay with the original. Someone else may have added them, and has not
    /// chosen the readers of the copy.
    fn changed_contents(&self, top: &Node) -> Result<Vec<(NodeId, Location)>> {
        if !top.is_folder() || top.nlink == 0 {
            return Ok(Vec::new());
        }

        let mut found = Vec::new();
        let mut needed = HashSet::new();
        // While a mirror receives changes one by one, folders may form a cycle.
        let mut seen = HashSet::from([top.id]);
        let mut folders = VecDeque::from([top.id]);
        while let Some(folder) = folders.pop_front() {
            for entry in entries(self.local(), folder) {
                let DirEntry { name, node } = entry?;
                if self.store.pending_name_step_count(folder, &name)? > 0 {
                    needed.insert(folder);
                    continue;
                }

                // The edit of a hard-linked file may have been meant for another of its names.
                let is_hard_linked = !node.is_folder() && node.nlink > 1;
                if is_hard_linked || !seen.insert(node.id) {
                    continue;
                }
                if node.is_folder() {
                    folders.push_back(node.id);
                }
                found.push((node.id, (folder, name)));
            }
        }

        for (node, (parent, _)) in found.iter().rev() {
            if needed.contains(node) || self.store.pending_step_count(*node)? > 0 {
                needed.extend([*node, *parent]);
            }
        }
        found.retain(|(node, _)| needed.contains(node));
        Ok(found)
    }
}
