//! Entries: changes of a drive that a device sends to its server, with the times of the nodes.

use crate::time::DAY_NS;
use crate::{Head, NodeId, OpId, OutboxStep, Timestamp};

/// The most steps of one [`OutboxEntry`].
pub const STEPS_MAX: usize = 256;

/// The maximum time by which a device's ctime may be ahead of the server's clock: 24 hours, which is more
/// than a wrong time zone causes.
pub const AHEAD_MAX_NS: i64 = DAY_NS;

/// An entry of the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedEntry {
    /// Position in the queue; later entries have greater numbers.
    pub number: u64,
    /// Idempotency key, by which the server recognises an entry that it has already applied.
    pub op_id: OpId,
    /// The change, which the server applies as a whole.
    pub steps: Vec<OutboxStep>,
}

impl QueuedEntry {
    /// Returns the contents that it sets.
    pub fn heads(&self) -> impl Iterator<Item = &Head> {
        self.steps.iter().filter_map(OutboxStep::head)
    }

    /// Returns true if it brings content that takes up room.
    pub fn has_content(&self) -> bool {
        self.heads().any(|head| head.size_bytes > 0)
    }

    /// Returns true if a full server may refuse it: it does not only remove names.
    pub fn needs_room(&self) -> bool {
        self.steps.iter().any(|step| !matches!(step, OutboxStep::Unlink { .. }))
    }

    /// Returns by how many bytes the files grow with it; `None` if it does not say what it replaces.
    pub fn growth_bytes(&self) -> Option<u64> {
        let mut new_bytes = 0_u64;
        let mut old_bytes = 0_u64;
        for step in &self.steps {
            let (new, old) = match step {
                OutboxStep::Create { node, .. } => (node.node.head(), None),
                OutboxStep::Content { was: Some(was), head, .. } => (Some(head), Some(was)),
                // Most often, this restores the server's content after a conflict: the files do not grow.
                OutboxStep::Content { was: None, .. } => return None,
                OutboxStep::Unlink { was: Some(was), .. }
                | OutboxStep::Rename { over: Some((_, Some(was))), .. } => (None, Some(was)),
                _ => (None, None),
            };
            new_bytes = new_bytes.saturating_add(new.map_or(0, |head| head.allocated_bytes));
            old_bytes = old_bytes.saturating_add(old.map_or(0, |head| head.allocated_bytes));
        }
        Some(new_bytes.saturating_sub(old_bytes))
    }
}

/// A change that a device commits at its server atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxEntry {
    /// Idempotency key: a second commit with the same id changes nothing and succeeds.
    pub op_id: OpId,
    /// At most [`STEPS_MAX`]. Either all of them apply, or none.
    pub steps: Vec<OutboxStep>,
    /// The nodes' times on the device after this change; empty to take the server's. Times of nodes
    /// that no step touches are ignored.
    pub times: Vec<NodeTimes>,
}

/// The times of a node on the device, or in the mount, that changed it.
///
/// They apply only if the server has the node in the state that the device saw. Otherwise another
/// client changed the node in between, the merged state is new to both, and the node gets the time
/// of the commit, so that both notice the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTimes {
    /// The node.
    pub node: NodeId,
    /// The server's ctime before the change, as far as the device knows. `None` for a new node, or
    /// one that already has `ctime`.
    pub seen: Option<Timestamp>,
    /// The new mtime; `None` keeps the one that the steps set.
    pub mtime: Option<Timestamp>,
    /// The new ctime.
    pub ctime: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_growth_needs_room() {
        let head = |allocated_bytes| Head { allocated_bytes, ..Head::default() };
        let write = |was: Option<u64>, bytes| OutboxStep::Content {
            node: NodeId::ROOT,
            was: was.map(head),
            head: head(bytes),
            mtime: Timestamp(1),
        };
        let growth = |steps| QueuedEntry { number: 0, op_id: OpId(0), steps }.growth_bytes();
        assert_eq!(growth(vec![write(Some(3), 10)]), Some(7));
        assert_eq!(growth(vec![write(Some(10), 3)]), Some(0));
        assert_eq!(growth(vec![write(Some(3), 10), write(None, 3)]), None, "the server's content wins");
    }
}
