//! Outbox entries: the changes that a device sends to its server, and the node timestamps that
//! accompany them.

use crate::time::DAY_NS;
use crate::{ManifestRoot, NodeId, OpId, OutboxStep, Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum number of steps in an [`OutboxEntry`].
pub const MAX_STEPS: usize = 256;

/// How far a device's ctime may be ahead of the server's clock. 24 hours is enough to tolerate a
/// misconfigured time zone.
pub const MAX_CLOCK_SKEW_NS: i64 = DAY_NS;

/// The step of an [`OutboxEntry`] that does not fit the server's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedStep {
    /// The position of the step in its entry, starting at 0.
    pub index: usize,
    /// Why the step cannot be applied.
    pub reason: StepFailure,
}

/// Why a step cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepFailure {
    /// A name or a file's content is not what the step expects.
    Changed,
    /// A node or folder that the step needs is not in the tree.
    Missing,
    /// The node to undelete is not in the history.
    Purged,
    /// The node to create has been created before, and has been deleted since.
    Deleted,
    /// Any other reason, such as a folder that would contain itself.
    #[serde(other)]
    Other,
}

/// An entry queued in the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedEntry {
    /// Position in the queue; later entries have greater numbers.
    pub number: u64,
    /// Idempotency key, which lets the server recognize an entry it has already applied.
    pub op_id: OpId,
    /// The steps of the change, which the server applies atomically.
    pub steps: Vec<OutboxStep>,
}

impl QueuedEntry {
    /// Returns the manifest roots of all file contents that this entry sets.
    pub fn manifest_roots(&self) -> impl Iterator<Item = &ManifestRoot> {
        self.steps.iter().filter_map(OutboxStep::manifest_root)
    }

    /// Returns true if the entry sets any non-empty file content.
    pub fn has_content(&self) -> bool {
        self.manifest_roots().any(|root| root.size_bytes > 0)
    }

    /// Returns true if the entry does more than unlink names, so a server that is out of space may
    /// reject it.
    pub fn needs_space(&self) -> bool {
        self.steps
            .iter()
            .any(|step| !matches!(step, OutboxStep::Unlink { .. }))
    }

    /// Returns the net number of bytes the entry allocates, or `None` if it overwrites content of
    /// unknown size.
    pub fn growth_bytes(&self) -> Option<u64> {
        let (old_bytes, new_bytes) = self.old_and_new_bytes()?;
        Some(new_bytes.saturating_sub(old_bytes))
    }

    /// Like [`QueuedEntry::growth_bytes`], but negative if the entry frees space, and 0 if the
    /// growth is unknown.
    pub fn signed_growth_bytes(&self) -> i64 {
        let (old_bytes, new_bytes) = self.old_and_new_bytes().unwrap_or_default();
        let new_bytes = i64::try_from(new_bytes).unwrap_or(i64::MAX);
        new_bytes.saturating_sub_unsigned(old_bytes)
    }

    fn old_and_new_bytes(&self) -> Option<(u64, u64)> {
        let mut new_bytes = 0_u64;
        let mut old_bytes = 0_u64;
        for step in &self.steps {
            let (new, old) = match step {
                OutboxStep::Create { node, .. } => (node.node.manifest_root(), None),
                // A deleted file may come back with any content.
                OutboxStep::Content { node, .. }
                    if self
                        .steps
                        .iter()
                        .any(|step| step.added_node() == Some(*node)) =>
                {
                    return None;
                }
                OutboxStep::Content {
                    was: Some(was),
                    head: root,
                    ..
                } => (Some(root), Some(was)),
                // The size of the replaced content is unknown. Counting the new content in full
                // would overestimate: such a step usually restores the server's own content after a
                // conflict.
                OutboxStep::Content { was: None, .. } => return None,
                OutboxStep::Unlink { was: Some(was), .. }
                | OutboxStep::Rename {
                    over: Some((_, Some(was))),
                    ..
                } => (None, Some(was)),
                _ => (None, None),
            };

            new_bytes = new_bytes.saturating_add(new.map_or(0, |root| root.allocated_bytes));
            old_bytes = old_bytes.saturating_add(old.map_or(0, |root| root.allocated_bytes));
        }
        Some((old_bytes, new_bytes))
    }
}

/// A change that a device commits atomically on its server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxEntry {
    /// Idempotency key: a second commit with the same id changes nothing and succeeds.
    pub op_id: OpId,
    /// At most [`MAX_STEPS`] steps, applied all or nothing.
    pub steps: Vec<OutboxStep>,
    /// The device's timestamps for the nodes after this change. If empty, the server assigns them.
    /// Timestamps of nodes that no step touches are ignored.
    pub times: Vec<NodeTimes>,
    /// How the steps' files lost or got their names, from which the server recognizes saves.
    pub name_changes: Vec<NameChange>,
}

/// What a device knows about a file's change of name, beyond the step itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameChange {
    /// The file that is renamed, replaced or deleted.
    pub node: NodeId,
    /// Whether the change can be a step of a save.
    pub timing: NameTiming,
}

/// Tells which other changes can form a save with a [`NameChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameTiming {
    /// The change was made at this time by the device's clock, possibly days before it is sent.
    At(Timestamp),
    /// The change is part of a move, so the next file with the name is unrelated.
    NotASave,
}

/// The timestamps of a node on the device or mount that changed it.
///
/// They are applied only if the server's node is still in the state the device saw. Otherwise
/// another client has changed the node in the meantime and neither client has seen the merged
/// state, so the node gets the commit time, which makes both clients notice the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTimes {
    /// The node.
    pub node: NodeId,
    /// The server's ctime before the change, as last seen by the device. `None` if the node is new,
    /// or if its ctime on the server already equals `ctime`.
    pub base_ctime: Option<Timestamp>,
    /// The new mtime. `None` keeps the mtime set by the steps.
    pub mtime: Option<Timestamp>,
    /// The new ctime.
    pub ctime: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_known_only_if_the_old_size_is() {
        let root = |allocated_bytes| ManifestRoot {
            allocated_bytes,
            ..ManifestRoot::default()
        };
        let write = |was: Option<u64>, bytes| OutboxStep::Content {
            node: NodeId::ROOT,
            was: was.map(root),
            head: root(bytes),
            mtime: Timestamp(1),
        };
        let growth = |steps| {
            QueuedEntry {
                number: 0,
                op_id: OpId(0),
                steps,
            }
            .growth_bytes()
        };
        assert_eq!(growth(vec![write(Some(3), 10)]), Some(7));
        assert_eq!(growth(vec![write(Some(10), 3)]), Some(0));
        assert_eq!(
            growth(vec![write(Some(3), 10), write(None, 3)]),
            None,
            "the server's content wins"
        );
    }
}
