//! Entries of the change feed: the changes that a commit has made.

use super::versioned_records::RecordTable;
use larder_core::{Cursor, Error, ManifestRoot, Name, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The result of a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// The changes, in order. Empty if the commit's [`OpId`](larder_core::OpId) had already been
    /// applied.
    pub changes: Vec<CatalogChange>,
    /// The number of nodes and versions that [`Op::PurgeHistory`](super::Op::PurgeHistory) deleted,
    /// or whose content [`Op::ThinVersion`](super::Op::ThinVersion) removed.
    pub purged: usize,
    /// The log position to pass to [`ChunkStore::sync_to`](crate::ChunkStore::sync_to) to make the
    /// commit durable. 0 stands for the end of the log.
    pub position: u64,
    /// What the commit has taken out of a server's history before its time, or has brought back
    /// after that.
    pub purged_contents: Vec<PurgedContent>,
}

/// Content that was deleted permanently, but whose chunks are still stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PurgedContent {
    /// All contents of a node and of the nodes below it, which the catalog still has.
    Tree(NodeId),
    /// One content of a file.
    Version(ManifestRoot),
}

/// One entry of the change feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// `name` in `parent` now refers to `node`.
    Linked {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The node.
        node: NodeId,
    },
    /// `name` in `parent`, which referred to `node`, was removed.
    Unlinked {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The node.
        node: NodeId,
    },
    /// The content of `node` changed.
    Content(NodeId),
    /// The attributes or extended attributes of `node` changed.
    Attrs(NodeId),
    /// A versioned record whose changes are reported in this project's feed was stored or removed.
    Record {
        /// The table.
        table: RecordTable,
        /// The key.
        key: Vec<u8>,
    },
    /// A lock on `node` was acquired, or released before it expired.
    Lock(NodeId),
    /// Some deleted nodes can no longer be restored.
    Purged,
}

/// The change feed of a [`Catalog`](super::Catalog), and the folder change tokens derived from it.
pub trait CatalogFeed {
    /// Returns up to `limit` changes after `after`, and the cursor following the last one.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back to `after`. Restart from
    /// [`CatalogFeed::latest_cursor`] and a fresh listing.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)>;

    /// Returns the cursor after the newest change. The cursor may advance between calls even if
    /// nothing changed.
    fn latest_cursor(&self) -> Result<Cursor>;

    /// Returns a change token for each folder. After any change below a folder, its token is one it
    /// has never had before. Without a change, the token almost always stays the same. `at` is the
    /// current time.
    ///
    /// # Errors
    /// `Unsupported` on a device's mirror.
    fn change_tokens(&self, _folders: &[NodeId], _at: Timestamp) -> Result<Vec<u64>> {
        Err(Error::unsupported(
            "folder change tokens are only available on a server",
        ))
    }
}
