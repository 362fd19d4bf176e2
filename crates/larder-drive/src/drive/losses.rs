//! Finds the old files that a commit replaces or deletes, so that a server can notice ransomware.
//! A file is *old* if it has been neither created nor written recently (see [`is_old_file`]).
//! Every frontend commits through the same path, so no commit is missed.
//!
//! Read errors are ignored here, because a commit must not fail for the sake of a notification.

use larder_core::{Node, NodeId, Timestamp};
use larder_policy::bursts::{BURST_FILES, is_old_file};
use larder_store::catalog::{Author, entries};
use larder_store::{Catalog, CatalogChange, Op};

/// The search stops after this many old files, which is more than enough to raise an alert.
const MAX_LOST_FILES: usize = 2 * BURST_FILES;
/// Maximum number of entries in deleted folders to examine per commit. The request waits for this
/// search.
const MAX_EXAMINED_ENTRIES: usize = 20_000;

/// A commit that changed the tree, and the old files that it replaced or deleted.
#[derive(Clone, Debug)]
pub struct Losses {
    /// The author, as the history records it.
    pub author: Author,
    /// A time just before the commit.
    pub at: Timestamp,
    /// The first few hundred old files. Empty for most commits.
    pub files: Vec<NodeId>,
}

/// A callback that runs on the committing thread. It must not block or call into the drive.
pub type LossObserver = Box<dyn Fn(Losses) + Send + Sync>;

impl Losses {
    /// Finds the old files that `ops` are about to overwrite. This must happen before the commit,
    /// which makes those files count as recently written.
    pub(super) fn before_commit(
        catalog: &dyn Catalog,
        author: Author,
        at: Timestamp,
        ops: &[Op],
    ) -> Self {
        let mut losses = Self {
            author,
            at,
            files: Vec::new(),
        };
        for op in ops {
            if let Op::SetContent { node, root, .. } = op
                && !losses.is_full()
                && let Ok(file) = catalog.node(*node)
                && file.manifest_root() != Some(root)
            {
                losses.add_if_old(&file);
            }
        }
        losses
    }

    /// Adds the old files that `changes` have deleted, including those in deleted folders.
    pub(super) fn add_deleted(&mut self, catalog: &dyn Catalog, changes: &[CatalogChange]) {
        let mut folders = Vec::new();
        for change in changes {
            // A node that was moved, or that has other hard links, still has a name.
            if let CatalogChange::Unlinked { node, .. } = change
                && !self.is_full()
                && let Ok(node) = catalog.node(*node)
                && node.nlink == 0
            {
                self.add_if_old(&node);
                if node.is_folder() {
                    folders.push(node.id);
                }
            }
        }

        let mut examined = 0;
        while let Some(folder) = folders.pop() {
            for entry in entries(catalog, folder).map_while(Result::ok) {
                if self.is_full() || examined == MAX_EXAMINED_ENTRIES {
                    return;
                }
                examined += 1;
                self.add_if_old(&entry.node);
                if entry.node.is_folder() {
                    folders.push(entry.node.id);
                }
            }
        }
    }

    fn add_if_old(&mut self, node: &Node) {
        if is_old_file(node, self.at) {
            self.files.push(node.id);
        }
    }

    fn is_full(&self) -> bool {
        self.files.len() >= MAX_LOST_FILES
    }
}
