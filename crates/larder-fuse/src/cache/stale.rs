//! The queue of changes that the kernel has to be notified of. `invalidator` fills and empties it. A change
//! counts as pending until the kernel was notified, and not only until it was taken.

use larder_core::{Name, NodeId, RefCounts};
use larder_store::CatalogChange;
use std::collections::VecDeque;

/// The most queued changes. Beyond that, everything is invalidated: the names in the root are listed and
/// dropped, which also drops everything below them. Deleted names are not in that listing, so changes of
/// names in the root stay queued, up to the same number.
const QUEUE_MAX: usize = 65_536;

/// Something that the kernel may have cached and that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stale {
    /// `name` in `parent` leads to another node, or to none. Then `gone` is the node that it led to.
    Entry { parent: NodeId, name: Name, gone: Option<NodeId> },
    /// The attributes of a node have changed, and its content if `content` is true.
    Node { id: NodeId, content: bool },
}

/// The queued changes.
#[derive(Default)]
pub(crate) struct Changes {
    queue: VecDeque<Stale>,
    /// The number of times that each node is in `queue` or in the batch that is being sent.
    nodes: RefCounts<NodeId>,
    /// True after an overflow: all caches must be invalidated.
    everything: bool,
    /// True while all caches are being invalidated.
    is_sending_everything: bool,
}

impl Changes {
    /// Queues what `change` has made stale. `all` are the changes of the same commit.
    pub(crate) fn push(&mut self, change: &CatalogChange, all: &[CatalogChange]) {
        if self.queue.len() >= QUEUE_MAX && !self.everything {
            self.mark_all_stale();
        }
        let (entry, nodes) = match change {
            CatalogChange::Named { parent, name, node } => {
                let entry = Stale::Entry { parent: *parent, name: name.clone(), gone: None };
                (Some(entry), vec![*parent, *node])
            }
            CatalogChange::Unnamed { parent, name, node } => {
                let gone = (!is_moved(change, all)).then_some(*node);
                let entry = Stale::Entry { parent: *parent, name: name.clone(), gone };
                (Some(entry), vec![*parent, *node])
            }
            CatalogChange::Content(node) | CatalogChange::Attrs(node) => (None, vec![*node]),
            CatalogChange::Record { .. } | CatalogChange::Lock(_) => return,
        };
        if self.everything {
            if self.queue.len() < QUEUE_MAX {
                self.queue.extend(entry.filter(Stale::is_in_root));
            }
            return;
        }
        self.queue.extend(entry);
        let content = matches!(change, CatalogChange::Content(_));
        for id in nodes {
            self.nodes.add(id);
            self.queue.push_back(Stale::Node { id, content });
        }
    }

    /// Returns true if the kernel has not been notified of a change of this node yet.
    pub(crate) fn has(&self, id: NodeId) -> bool {
        self.everything || self.is_sending_everything || self.nodes.contains(&id)
    }

    /// Returns true while all caches are being invalidated.
    pub(crate) fn is_sending_everything(&self) -> bool {
        self.is_sending_everything
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && !self.everything
    }

    /// Takes the queued changes. The second value is true if everything must be invalidated. Call
    /// [`Changes::sent`] afterwards: until then, [`Changes::has`] still covers what was taken.
    pub(crate) fn take(&mut self) -> (VecDeque<Stale>, bool) {
        self.is_sending_everything = std::mem::take(&mut self.everything);
        (std::mem::take(&mut self.queue), self.is_sending_everything)
    }

    /// Marks everything as stale.
    pub(crate) fn mark_all_stale(&mut self) {
        self.queue.retain(Stale::is_in_root);
        self.nodes.clear();
        self.everything = true;
    }

    /// Records that the kernel was notified of `batch`, and of everything if [`Changes::take`] said so.
    pub(crate) fn sent(&mut self, batch: &VecDeque<Stale>) {
        self.is_sending_everything = false;
        for stale in batch {
            if let Stale::Node { id, .. } = stale {
                self.nodes.remove(id);
            }
        }
    }
}

/// Returns true if the node that loses a name by `change` gets another one by `all`.
pub(crate) fn is_moved(change: &CatalogChange, all: &[CatalogChange]) -> bool {
    let CatalogChange::Unnamed { node, .. } = change else { return false };
    all.iter().any(|change| matches!(change, CatalogChange::Named { node: named, .. } if named == node))
}

impl Stale {
    /// Returns true for a name in the root.
    fn is_in_root(&self) -> bool {
        matches!(self, Stale::Entry { parent: NodeId::ROOT, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::invalidator::Invalidator;
    use larder_drive::{CommitEvent, Door};
    use larder_store::catalog::RecordTable;
    use std::time::Duration;

    fn named(i: u64) -> CatalogChange {
        let name = Name::new(i.to_string()).expect("the name is valid");
        CatalogChange::Named { parent: NodeId::ROOT, name, node: NodeId(i) }
    }

    fn unnamed(text: &str) -> CatalogChange {
        let name = Name::new(text).expect("the name is valid");
        CatalogChange::Unnamed { parent: NodeId::ROOT, name, node: NodeId(7) }
    }

    #[test]
    fn a_full_queue_makes_all_stale_but_keeps_names_in_the_root() {
        let mut changes = Changes::default();
        let mut note = |change: CatalogChange| changes.push(&change, std::slice::from_ref(&change));
        note(unnamed("before"));
        (0..QUEUE_MAX as u64).for_each(|i| note(CatalogChange::Content(NodeId(i + 2))));
        note(unnamed("after"));
        let gone = |text: &str| Stale::Entry {
            parent: NodeId::ROOT,
            name: Name::new(text).expect("the name is valid"),
            gone: Some(NodeId(7)),
        };
        assert!(changes.everything && changes.has(NodeId(u64::MAX)));
        assert_eq!(changes.queue, [gone("before"), gone("after")]);
        for i in 0..2 * QUEUE_MAX as u64 {
            changes.push(&named(i + 2), &[]);
        }
        assert_eq!(changes.queue.len(), QUEUE_MAX, "the queue is bounded");
    }

    #[test]
    fn everything_is_stale_until_it_was_sent() {
        let mut changes = Changes::default();
        changes.mark_all_stale();
        let (batch, all) = changes.take();
        assert!(all && changes.is_empty() && changes.has(NodeId(7)));
        changes.sent(&batch);
        assert!(!changes.has(NodeId(7)));
    }

    #[test]
    fn a_moved_node_is_not_reported_as_deleted() {
        let mut changes = Changes::default();
        let moved = [unnamed("a"), named(7)];
        moved.iter().for_each(|change| changes.push(change, &moved));
        changes.push(&unnamed("a"), &[unnamed("a")]);
        let gone: Vec<_> = changes
            .take()
            .0
            .iter()
            .filter_map(|stale| match stale {
                Stale::Entry { gone, .. } => Some(*gone),
                Stale::Node { .. } => None,
            })
            .collect();
        assert_eq!(gone, [None, None, Some(NodeId(7))]);
    }

    #[test]
    fn changed_records_are_not_awaited() {
        let invalidator = Invalidator::default();
        let changes = [CatalogChange::Record { table: RecordTable::Members, key: Vec::new() }];
        invalidator.note(&CommitEvent { door: Door::Api, mount: 0, changes: &changes });
        assert!(invalidator.flush(Duration::ZERO));
    }
}
