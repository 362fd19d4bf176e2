//! Decides which entries depend on earlier ones that wait. No entry overtakes an earlier one about the same
//! name or node.

use larder_core::{Location, NodeId, OutboxStep, QueuedEntry, Removal};
use std::collections::HashSet;

/// Deferred entries, indexed by the names and nodes that block later entries.
#[derive(Clone, Debug, Default)]
pub struct DeferredEntries {
    names: HashSet<Location>,
    /// Nodes that they change.
    subjects: HashSet<NodeId>,
    /// Nodes whose attributes they set.
    attrs: HashSet<NodeId>,
    /// Folders in which they change names.
    folders: HashSet<NodeId>,
    has_moves: bool,
    has_any: bool,
}

/// The nodes and names that a step changes. Times of folders do not count.
struct Change {
    names: Vec<Location>,
    subjects: Vec<NodeId>,
    attrs: Option<NodeId>,
    folders: Vec<NodeId>,
}

impl Change {
    fn from_step(step: &OutboxStep) -> Self {
        if let OutboxStep::Attrs { node, .. } | OutboxStep::Xattr { node, .. } = step {
            return Self { names: vec![], subjects: vec![], attrs: Some(*node), folders: vec![] };
        }
        let touched = step.touches();
        let folders: Vec<NodeId> = touched.names.iter().map(|spot| spot.0).collect();
        let subjects = touched.nodes.into_iter().filter(|node| !folders.contains(node)).collect();
        Self { names: touched.names, subjects, attrs: None, folders }
    }
}

impl DeferredEntries {
    /// Adds a deferred entry.
    pub fn add(&mut self, entry: &QueuedEntry) {
        for step in &entry.steps {
            let change = Change::from_step(step);
            self.names.extend(change.names);
            self.subjects.extend(change.subjects);
            self.attrs.extend(change.attrs);
            self.folders.extend(change.folders);
            self.has_moves |= is_move(step);
        }
        self.has_any = true;
    }

    /// Returns true if `entry`, which is later than all of these, has to wait, too: it concerns the same name
    /// or node, or a folder that one of them creates, moves or removes. Attributes of a folder do not depend
    /// on its contents. Moves keep their order, because a folder may be moved below one that was below it
    /// before. The removal of a tree waits for all.
    pub fn blocks(&self, entry: &QueuedEntry) -> bool {
        entry.steps.iter().any(|step| {
            let change = Change::from_step(step);
            let is_changed = |id: &NodeId| self.subjects.contains(id) || self.attrs.contains(id);
            change.names.iter().any(|name| self.names.contains(name))
                || change.attrs.iter().any(is_changed)
                || change.subjects.iter().any(|id| is_changed(id) || self.folders.contains(id))
                || change.folders.iter().any(|id| self.subjects.contains(id))
                || (self.has_moves && is_move(step))
                || (self.has_any && matches!(step, OutboxStep::Unlink { what: Removal::Tree, .. }))
        })
    }
}

fn is_move(step: &OutboxStep) -> bool {
    matches!(step, OutboxStep::Rename { .. } | OutboxStep::Exchange { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Head, Name, OpId};

    fn spot(folder: u64, name: &str) -> Location {
        (NodeId(folder), Name::new(name).expect("the name is valid"))
    }

    fn entry(step: OutboxStep) -> QueuedEntry {
        QueuedEntry { number: 0, op_id: OpId(0), steps: vec![step] }
    }

    fn content(node: u64) -> QueuedEntry {
        let mtime = Default::default();
        entry(OutboxStep::Content { node: NodeId(node), was: None, head: Head::default(), mtime })
    }

    fn unlink(folder: u64, name: &str, node: u64, what: Removal) -> QueuedEntry {
        entry(OutboxStep::Unlink { at: spot(folder, name), node: NodeId(node), was: None, what })
    }

    fn rename(node: u64, from: Location, to: Location) -> QueuedEntry {
        entry(OutboxStep::Rename { node: NodeId(node), from, to, over: None })
    }

    #[test]
    fn only_dependent_entries_are_held_up() {
        let mut waiting = DeferredEntries::default();
        waiting.add(&rename(5, spot(1, "a"), spot(2, "b")));
        let held = [
            content(5),
            unlink(2, "b", 5, Removal::File),
            unlink(1, "b", 2, Removal::Folder),
            unlink(5, "x", 6, Removal::File),
            rename(7, spot(8, "x"), spot(9, "x")),
            unlink(8, "x", 9, Removal::Tree),
        ];
        held.iter().for_each(|entry| assert!(waiting.blocks(entry), "{entry:?}"));
        let attrs = |node| entry(OutboxStep::Attrs { node: NodeId(node), attrs: Default::default() });
        assert!(waiting.blocks(&attrs(5)));
        // The time of a folder in which a name changes is free as well.
        let free = [content(6), unlink(1, "c", 6, Removal::File), unlink(2, "a", 6, Removal::File), attrs(1)];
        free.iter().for_each(|entry| assert!(!waiting.blocks(entry), "{entry:?}"));
        assert!(!DeferredEntries::default().blocks(&unlink(8, "x", 9, Removal::Tree)));
    }
}
