//! Finds the nodes that a commit stores or deletes, so that a server can recognize a move between
//! projects that arrives as an upload and a deletion.
//!
//! Read errors are ignored here, because a commit must not fail for the sake of its observer.

use larder_core::{NodeId, Timestamp};
use larder_store::catalog::Author;
use larder_store::{Catalog, CatalogChange, Op};
use std::collections::HashSet;

/// What one commit has stored and deleted.
#[derive(Clone, Debug)]
pub struct FileChanges {
    /// The author, as the history records it.
    pub author: Author,
    /// The nodes that were created or written. Renamed and restored nodes are not included.
    pub stored: Vec<NodeId>,
    /// The nodes whose names were removed, each with the ctime that the removal has overwritten.
    pub deleted: Vec<(NodeId, Timestamp)>,
    /// The nodes that come back from the history, for example out of a device's trash.
    restored: HashSet<NodeId>,
}

/// A callback that runs on the committing thread. It must not block or call into the drive.
pub type FileObserver = Box<dyn Fn(FileChanges) + Send + Sync>;

impl FileChanges {
    /// Finds the nodes that `ops` are about to delete or restore.
    pub(super) fn before_commit(catalog: &dyn Catalog, author: Author, ops: &[Op]) -> Self {
        let mut deleted = Vec::new();
        let mut restored = HashSet::new();
        for op in ops {
            match op {
                Op::Unlink { parent, name, .. } => {
                    if let Ok(node) = catalog.lookup(*parent, name) {
                        deleted.push((node.id, node.ctime));
                    }
                }
                Op::Undelete { node, .. } | Op::Revive { node, .. } => {
                    restored.insert(*node);
                }
                _ => {}
            }
        }
        Self {
            author,
            stored: Vec::new(),
            deleted,
            restored,
        }
    }

    /// Adds the nodes that `changes` have created or written.
    pub(super) fn add_stored(&mut self, changes: &[CatalogChange]) {
        let mut unlinked = HashSet::new();
        let mut linked = Vec::new();
        for change in changes {
            match change {
                CatalogChange::Content(node) => self.stored.push(*node),
                CatalogChange::Linked { node, .. } => linked.push(*node),
                CatalogChange::Unlinked { node, .. } => {
                    unlinked.insert(*node);
                }
                _ => {}
            }
        }

        linked.retain(|node| !unlinked.contains(node));
        self.stored.extend(linked);
        self.stored.retain(|node| !self.restored.contains(node));
        self.stored.sort_unstable();
        self.stored.dedup();
    }

    /// Returns the number of stored and deleted nodes.
    pub fn node_count(&self) -> usize {
        self.stored.len() + self.deleted.len()
    }
}
