//! Entries of the change feed: the changes that a commit has made.

use super::versioned_records::RecordTable;
use larder_core::{Cursor, Error, Name, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The result of a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// The changes, in order; empty for a repeated [`OpId`](larder_core::OpId).
    pub changes: Vec<CatalogChange>,
    /// The number of nodes and versions that [`Op::PurgeHistory`](super::Op::PurgeHistory) deleted.
    pub purged: usize,
    /// The position for [`ChunkStore::sync_to`](crate::ChunkStore::sync_to); 0 for the end of the log.
    pub position: u64,
}

/// One entry of the change feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogChange {
    /// `name` in `parent` now names `node`.
    Named {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The node.
        node: NodeId,
    },
    /// `name` in `parent`, which led to `node`, is gone.
    Unnamed {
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
    /// A versioned record was stored or removed, and is news for this project.
    Record {
        /// The table.
        table: RecordTable,
        /// The key.
        key: Vec<u8>,
    },
    /// A lock on `node` was taken, or ended before its time.
    Lock(NodeId),
}

/// The change feed of a [`Catalog`](super::Catalog), and the stamps that are made from it.
pub trait CatalogFeed {
    /// Returns up to `limit` changes after `after`, and the cursor after the last of them.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far: start again from [`CatalogFeed::now`]
    /// and a listing.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)>;

    /// Returns the cursor after the newest change. It may be a later one each time, also without a change.
    fn now(&self) -> Result<Cursor>;

    /// Returns a stamp for each folder. Once anything below a folder has changed, it has a stamp that it
    /// never had before. Without a change, it nearly always keeps its stamp. `at` is the present time.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device.
    fn stamps(&self, _folders: &[NodeId], _at: Timestamp) -> Result<Vec<u64>> {
        Err(Error::unsupported("only a server has stamps of folders"))
    }
}
