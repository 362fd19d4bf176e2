//! The queue of pending kernel invalidations, which `invalidator` fills and drains. A change stays
//! pending until the kernel has been notified, even after it has been dequeued.

use larder_core::{Name, NodeId, RefCounts};
use larder_store::CatalogChange;
use std::collections::VecDeque;

/// Maximum number of queued changes. On overflow, everything is invalidated by listing the root and
/// invalidating each of its names, which also drops everything below them. Names that were deleted
/// from the root cannot be listed, so changes to root entries stay queued, up to the same limit.
const MAX_QUEUED: usize = 65_536;

/// Something that the kernel may have cached and that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stale {
    /// `name` in `parent` now refers to another node or to nothing. If the name was removed,
    /// `removed` is its former node.
    Entry {
        parent: NodeId,
        name: Name,
        removed: Option<NodeId>,
    },
    /// The attributes of a node have changed, and its content if `content` is true.
    Node { id: NodeId, content: bool },
}

/// The queued changes.
#[derive(Default)]
pub(crate) struct StaleQueue {
    queue: VecDeque<Stale>,
    /// The number of times that each node is in `queue` or in the batch that is being sent.
    nodes: RefCounts<NodeId>,
    /// True after an overflow: all caches must be invalidated.
    all_stale: bool,
    /// True while all caches are being invalidated.
    is_invalidating_all: bool,
}

impl StaleQueue {
    /// Queues the cache entries that `change` has made stale. `commit_changes` contains all changes
    /// of the same commit.
    pub(crate) fn push(&mut self, change: &CatalogChange, commit_changes: &[CatalogChange]) {
        if self.queue.len() >= MAX_QUEUED && !self.all_stale {
            self.mark_all_stale();
        }

        let (entry, nodes) = match change {
            CatalogChange::Linked { parent, name, node } => {
                let entry = Stale::Entry {
                    parent: *parent,
                    name: name.clone(),
                    removed: None,
                };
                (Some(entry), vec![*parent, *node])
            }
            CatalogChange::Unlinked { parent, name, node } => {
                let removed = if is_moved(change, commit_changes) {
                    None
                } else {
                    Some(*node)
                };
                let entry = Stale::Entry {
                    parent: *parent,
                    name: name.clone(),
                    removed,
                };
                (Some(entry), vec![*parent, *node])
            }
            CatalogChange::Content(node) | CatalogChange::Attrs(node) => (None, vec![*node]),
            CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged => return,
        };

        if self.all_stale {
            // The full invalidation covers everything except names deleted from the root.
            if let Some(entry) = entry
                && entry.is_in_root()
                && self.queue.len() < MAX_QUEUED
            {
                self.queue.push_back(entry);
            }
            return;
        }

        if let Some(entry) = entry {
            self.queue.push_back(entry);
        }
        let content = matches!(change, CatalogChange::Content(_));
        for id in nodes {
            self.nodes.add(id);
            self.queue.push_back(Stale::Node { id, content });
        }
    }

    /// Returns true if the kernel has not been notified of a change of this node yet.
    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.all_stale || self.is_invalidating_all || self.nodes.contains(&id)
    }

    /// Returns true while all caches are being invalidated.
    pub(crate) fn is_invalidating_all(&self) -> bool {
        self.is_invalidating_all
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && !self.all_stale
    }

    /// Takes the queued changes. The second value is true if everything must be invalidated. Call
    /// [`StaleQueue::mark_sent`] afterwards. Until then, [`StaleQueue::contains`] still returns
    /// true for the nodes that were taken.
    pub(crate) fn take(&mut self) -> (VecDeque<Stale>, bool) {
        self.is_invalidating_all = std::mem::take(&mut self.all_stale);
        (std::mem::take(&mut self.queue), self.is_invalidating_all)
    }

    /// Marks everything as stale.
    pub(crate) fn mark_all_stale(&mut self) {
        self.queue.retain(Stale::is_in_root);
        self.nodes.clear();
        self.all_stale = true;
    }

    /// Records that the kernel was notified of `batch`, and that any full invalidation requested by
    /// [`StaleQueue::take`] has finished.
    pub(crate) fn mark_sent(&mut self, batch: &VecDeque<Stale>) {
        self.is_invalidating_all = false;
        for stale in batch {
            if let Stale::Node { id, .. } = stale {
                self.nodes.remove(id);
            }
        }
    }
}

/// Returns true if `change` removes a name from a node that gets a new name elsewhere in
/// `commit_changes`.
pub(crate) fn is_moved(change: &CatalogChange, commit_changes: &[CatalogChange]) -> bool {
    let CatalogChange::Unlinked { node, .. } = change else {
        return false;
    };
    commit_changes
        .iter()
        .any(|change| matches!(change, CatalogChange::Linked { node: named, .. } if named == node))
}

impl Stale {
    /// Returns true for a name in the root.
    fn is_in_root(&self) -> bool {
        matches!(
            self,
            Stale::Entry {
                parent: NodeId::ROOT,
                ..
            }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::invalidator::Invalidator;
    use larder_drive::{CommitEvent, Frontend};
    use larder_store::catalog::RecordTable;
    use std::time::Duration;

    fn named(i: u64) -> CatalogChange {
        let name = Name::new(i.to_string()).expect("the name is valid");
        CatalogChange::Linked {
            parent: NodeId::ROOT,
            name,
            node: NodeId(i),
        }
    }

    fn unnamed(text: &str) -> CatalogChange {
        let name = Name::new(text).expect("the name is valid");
        CatalogChange::Unlinked {
            parent: NodeId::ROOT,
            name,
            node: NodeId(7),
        }
    }

    #[test]
    fn overflow_marks_everything_stale_but_keeps_root_entries() {
        let mut changes = StaleQueue::default();
        let mut push = |change: CatalogChange| changes.push(&change, std::slice::from_ref(&change));
        push(unnamed("before"));
        (0..MAX_QUEUED as u64).for_each(|i| push(CatalogChange::Content(NodeId(i + 2))));
        push(unnamed("after"));
        let removed = |text: &str| Stale::Entry {
            parent: NodeId::ROOT,
            name: Name::new(text).expect("the name is valid"),
            removed: Some(NodeId(7)),
        };
        assert!(changes.all_stale && changes.contains(NodeId(u64::MAX)));
        assert_eq!(changes.queue, [removed("before"), removed("after")]);
        for i in 0..2 * MAX_QUEUED as u64 {
            changes.push(&named(i + 2), &[]);
        }
        assert_eq!(changes.queue.len(), MAX_QUEUED, "the queue is bounded");
    }

    #[test]
    fn everything_stays_stale_until_sent() {
        let mut changes = StaleQueue::default();
        changes.mark_all_stale();
        let (batch, invalidate_all) = changes.take();
        assert!(invalidate_all && changes.is_empty() && changes.contains(NodeId(7)));
        changes.mark_sent(&batch);
        assert!(!changes.contains(NodeId(7)));
    }

    #[test]
    fn a_moved_node_is_not_reported_as_deleted() {
        let mut changes = StaleQueue::default();
        let moved = [unnamed("a"), named(7)];
        moved.iter().for_each(|change| changes.push(change, &moved));
        changes.push(&unnamed("a"), &[unnamed("a")]);
        let removed: Vec<_> = changes
            .take()
            .0
            .iter()
            .filter_map(|stale| match stale {
                Stale::Entry { removed, .. } => Some(*removed),
                Stale::Node { .. } => None,
            })
            .collect();
        assert_eq!(removed, [None, None, Some(NodeId(7))]);
    }

    #[test]
    fn flush_does_not_wait_for_record_changes() {
        let invalidator = Invalidator::new(0);
        let changes = [CatalogChange::Record {
            table: RecordTable::Members,
            key: Vec::new(),
        }];
        invalidator.record_commit(&CommitEvent {
            frontend: Frontend::Api,
            mount: 0,
            changes: &changes,
        });
        assert!(invalidator.flush(Duration::ZERO));
    }
}
