//! Determines which entries depend on earlier deferred entries. An entry never overtakes an earlier
//! entry that touches the same name or node.

use larder_core::{Location, NodeId, OutboxStep, QueuedEntry, Removal};
use std::collections::HashSet;

/// Deferred entries, indexed by the names and nodes that block later entries.
#[derive(Clone, Debug, Default)]
pub struct DeferredEntries {
    names: HashSet<Location>,
    /// Nodes that the deferred entries modify.
    modified_nodes: HashSet<NodeId>,
    /// Nodes whose attributes the deferred entries set.
    attrs: HashSet<NodeId>,
    /// Folders in which the deferred entries change names.
    folders: HashSet<NodeId>,
    has_moves: bool,
    has_recursive_delete: bool,
    has_any: bool,
}

/// The nodes and names that a step changes. Updating a folder's timestamps does not count as a
/// change to it.
struct Change {
    names: Vec<Location>,
    modified_nodes: Vec<NodeId>,
    attrs: Option<NodeId>,
    folders: Vec<NodeId>,
}

impl Change {
    fn from_step(step: &OutboxStep) -> Self {
        if let OutboxStep::Attrs { node, .. } | OutboxStep::Xattr { node, .. } = step {
            return Self {
                names: vec![],
                modified_nodes: vec![],
                attrs: Some(*node),
                folders: vec![],
            };
        }
        let touched = step.touched();
        let folders: Vec<NodeId> = touched.names.iter().map(|location| location.0).collect();
        let modified_nodes = touched
            .nodes
            .into_iter()
            .filter(|node| !folders.contains(node))
            .collect();
        Self {
            names: touched.names,
            modified_nodes,
            attrs: None,
            folders,
        }
    }
}

impl DeferredEntries {
    /// Adds a deferred entry.
    pub fn add(&mut self, entry: &QueuedEntry) {
        for step in &entry.steps {
            let change = Change::from_step(step);
            self.names.extend(change.names);
            self.modified_nodes.extend(change.modified_nodes);
            self.attrs.extend(change.attrs);
            self.folders.extend(change.folders);
            self.has_moves |= is_move(step);
            self.has_recursive_delete |= is_recursive_delete(step);
        }
        self.has_any = true;
    }

    /// Returns true if `entry`, which must be newer than all deferred entries, also has to wait.
    ///
    /// An entry waits if it touches the same name or node as a deferred entry, or a folder that a
    /// deferred entry creates, moves or removes. A folder's attributes do not depend on its
    /// contents. Moves stay in order, because a folder may be moved into one of its former
    /// descendants. A recursive delete waits for all deferred entries.
    pub fn blocks(&self, entry: &QueuedEntry) -> bool {
        (self.has_moves && entry.steps.iter().any(is_move))
            || self.blocks_without_folder_moves(entry)
    }

    /// Returns true if one of these entries has to wait for `entry`, which must be older than all
    /// of them. This is [`DeferredEntries::blocks`] in the other direction.
    pub fn depends_on(&self, entry: &QueuedEntry) -> bool {
        self.has_recursive_delete
            || (self.has_moves && entry.steps.iter().any(is_move))
            || entry.steps.iter().any(|step| self.overlaps(step))
    }

    /// Like [`DeferredEntries::blocks`], for an entry that is known not to move a folder.
    pub fn blocks_without_folder_moves(&self, entry: &QueuedEntry) -> bool {
        entry.steps.iter().any(|step| self.blocks_step(step))
    }

    /// Like [`DeferredEntries::blocks`], but lets a folder move ahead of the changes inside it,
    /// which refer to the folder by its id.
    pub fn blocks_folder_move(&self, entry: &QueuedEntry) -> bool {
        let [
            OutboxStep::Rename {
                node,
                from,
                to,
                over: None,
            },
        ] = &entry.steps[..]
        else {
            return self.blocks(entry);
        };
        self.has_moves
            || self.attrs.contains(node)
            || [from, to].iter().any(|name| self.names.contains(*name))
            || [*node, from.0, to.0]
                .iter()
                .any(|id| self.modified_nodes.contains(id))
    }

    fn blocks_step(&self, step: &OutboxStep) -> bool {
        (self.has_any && is_recursive_delete(step)) || self.overlaps(step)
    }

    /// Returns true if `step` and one of these entries touch the same name or node.
    fn overlaps(&self, step: &OutboxStep) -> bool {
        let change = Change::from_step(step);
        let is_modified = |id: &NodeId| self.modified_nodes.contains(id);
        let is_changed = |id: &NodeId| is_modified(id) || self.attrs.contains(id);
        let is_used = |id: &NodeId| is_changed(id) || self.folders.contains(id);
        change.names.iter().any(|name| self.names.contains(name))
            || change.attrs.iter().any(is_changed)
            || change.modified_nodes.iter().any(is_used)
            || change.folders.iter().any(is_modified)
    }
}

fn is_recursive_delete(step: &OutboxStep) -> bool {
    matches!(
        step,
        OutboxStep::Unlink {
            what: Removal::Tree,
            ..
        }
    )
}

fn is_move(step: &OutboxStep) -> bool {
    matches!(
        step,
        OutboxStep::Rename { .. } | OutboxStep::Exchange { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ManifestRoot, Name, OpId};

    fn location(folder: u64, name: &str) -> Location {
        (NodeId(folder), Name::new(name).expect("the name is valid"))
    }

    fn entry(step: OutboxStep) -> QueuedEntry {
        QueuedEntry {
            number: 0,
            op_id: OpId(0),
            steps: vec![step],
        }
    }

    fn content(node: u64) -> QueuedEntry {
        let mtime = Default::default();
        entry(OutboxStep::Content {
            node: NodeId(node),
            was: None,
            head: ManifestRoot::default(),
            mtime,
        })
    }

    fn unlink(folder: u64, name: &str, node: u64, what: Removal) -> QueuedEntry {
        entry(OutboxStep::Unlink {
            at: location(folder, name),
            node: NodeId(node),
            was: None,
            what,
        })
    }

    fn rename(node: u64, from: Location, to: Location) -> QueuedEntry {
        entry(OutboxStep::Rename {
            node: NodeId(node),
            from,
            to,
            over: None,
        })
    }

    #[test]
    fn blocks_only_dependent_entries() {
        let mut waiting = DeferredEntries::default();
        waiting.add(&rename(5, location(1, "a"), location(2, "b")));
        let blocked = [
            content(5),
            unlink(2, "b", 5, Removal::File),
            unlink(1, "b", 2, Removal::Folder),
            unlink(5, "x", 6, Removal::File),
            rename(7, location(8, "x"), location(9, "x")),
            unlink(8, "x", 9, Removal::Tree),
        ];
        blocked
            .iter()
            .for_each(|entry| assert!(waiting.blocks(entry), "{entry:?}"));
        let attrs = |node| {
            entry(OutboxStep::Attrs {
                node: NodeId(node),
                attrs: Default::default(),
            })
        };
        assert!(waiting.blocks(&attrs(5)));
        // Setting the mtime of a folder in which a name changes is not blocked either.
        let free = [
            content(6),
            unlink(1, "c", 6, Removal::File),
            unlink(2, "a", 6, Removal::File),
            attrs(1),
        ];
        free.iter()
            .for_each(|entry| assert!(!waiting.blocks(entry), "{entry:?}"));
        assert!(!DeferredEntries::default().blocks(&unlink(8, "x", 9, Removal::Tree)));
    }
}
