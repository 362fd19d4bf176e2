//! The metadata store: nodes, names, extended attributes, history and records, changed by atomic commits.
//!
//! Its operations are those of a file system, not of a key-value store, so that a database backend can run
//! each as one statement. Semantics follow POSIX where POSIX defines them. Callers check permissions.

mod change;
mod commit;
mod entry_ops;
mod forward;
mod held;
mod history;
mod lock_targets;
mod modes;
mod outbox;
mod pages;
pub mod record_keys;
mod size;
mod table;
mod versioned_records;

pub use change::{CatalogChange, CatalogFeed, Committed};
pub use commit::{Commit, Durability, Expect, NewNode, OPS_MAX, Op};
pub use entry_ops::{commit_of, ops_of};
pub use held::{HOLDERS_MAX, HeldContent, Holder};
pub use history::{Arrival, Author, CatalogHistory, Deleted, FormerName, OldVersion, PastChangeVisitor};
pub use larder_core::{
    AHEAD_MAX_NS, Attrs, CREATE_XATTRS_BYTES, Cursor, Location, NodeTimes, NodeWithXattrs, OutboxEntry,
    OutboxStep, Removal, STEPS_MAX, Touched, XATTR_MAX_BYTES, XATTR_NAME_MAX_BYTES,
};
pub use lock_targets::{ChangedNode, changed_nodes, folders_above};
pub use modes::{Replace, Unlink, XattrMode};
pub use outbox::Outbox;
pub use pages::{DirEntry, PAGE, entries, paged, records, versions, whole_pages};
pub use size::{CatalogOverview, Counts, KnownSize};
pub use table::{CatalogRecords, RECORD_MAX_BYTES, RawRecord, RawTable};
pub use versioned_records::{
    INDEX_KEYS_MAX, IndexKey, NewRecord, RECORD_EXPECTS_MAX, RECORD_KEY_MAX_BYTES, RECORD_OPS_MAX,
    RECORDS_PAGE_MAX, RecordCursor, RecordRange, RecordScan, RecordTable, RecordVersion, VersionedRecord,
};

use crate::locks::LockTable;
use larder_core::{ErrorKind, Name, Node, NodeId, OpId, Result};

/// The store of nodes, names and all other data except the bodies of chunks.
///
/// This trait has the tree and the commits. Four others read what else commits store; a `dyn Catalog` has
/// their methods, too.
///
/// # Guarantees
/// An implementation must give these. The conformance suite in `tests/` checks those that
/// need no crash.
/// 1. **A root.** A new catalog has the folder [`NodeId::ROOT`].
/// 2. **Commits are atomic.** All operations take effect, with their history, records and entries in the
///    feed, or none does, also after a crash. An error of the disk may leave open which of both happened.
/// 3. **Commits are serial.** Their effect is that of one after the other. No other commit comes between the
///    check of an [`Expect`] and the operations, and each operation sees those before it.
/// 4. **Commits are durable in order.** One that has returned survives what its [`Durability`] says, and so
///    do all before it.
/// 5. **A commit with an id happens once.** Its repetition succeeds without effect, whatever it expects. The
///    id is kept for at least 30 days.
/// 6. **Reads see complete commits only**, and all that have returned. A call with more than 1,024 results
///    may also see a part of concurrent commits.
/// 7. **An id names one node.** No node gets an id that another one has, the history included.
/// 8. **Versions grow.** Each operation that changes a node raises its version, and no [`RecordVersion`] is
///    used twice. Only a mirror lowers versions of nodes, to take those of its server.
/// 9. **The feed has no gaps.** It has each [`CatalogChange`] in the order of the commits. If it no longer
///    reaches back to a cursor, that is an error.
/// 10. **Only the purge forgets.** What a commit deletes or replaces stays in the history until
///     [`Op::PurgeHistory`]. Drafts and empty contents are the exceptions.
///
/// # Errors
/// Every call may fail with *errors of the catalog*, which other documentation also calls errors of the
/// index:
/// - `Corrupt` for damaged data;
/// - errors of the disk: see [`larder_core::Error::io`];
/// - `Unavailable` while the index is rebuilt, for changes after a failed sync, and in the mirror of a device
///   if its server does not answer;
/// - `Denied` in a mirror whose server no longer accepts the device.
///
/// # Examples
/// ```rust
/// use larder_core::{Name, NodeContent, NodeId, NodeKind, Timestamp};
/// use larder_store::catalog::NewNode;
/// use larder_store::memory::MemoryKv;
/// use larder_store::{Catalog, Commit, Durability, Expect, KvCatalog, Op};
///
/// let at = Timestamp::new(1_700_000_000, 0);
/// let catalog = KvCatalog::open(MemoryKv::default(), at, (1000, 1000))?;
/// let id = catalog.new_id()?;
/// let node = NewNode {
///     id,
///     kind: NodeKind::Folder,
///     mode: 0o755,
///     uid: 1000,
///     gid: 1000,
///     content: NodeContent::None,
///     mtime: None,
///     draft: false,
/// };
///
/// let parent = NodeId::ROOT;
/// let name = Name::new("Photos")?;
/// let expect = vec![Expect::Name(parent, name.clone(), None)]; // only if the name is free
/// let ops = vec![Op::Create { parent, name: name.clone(), node: Box::new(node) }];
/// catalog.commit(Commit { at, op_id: None, expect, ops, durability: Durability::Power })?;
/// assert_eq!(catalog.lookup(parent, &name)?.id, id);
/// # Ok::<(), larder_core::Error>(())
/// ```
pub trait Catalog: CatalogHistory + CatalogRecords + CatalogFeed + CatalogOverview + Send + Sync {
    /// Returns the node.
    ///
    /// # Errors
    /// `NotFound`.
    fn node(&self, id: NodeId) -> Result<Node>;

    /// Returns the node that `name` in `parent` leads to.
    ///
    /// # Errors
    /// `NotFound`; `NotADirectory` if the parent is not a folder.
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node>;

    /// Does the same as [`Catalog::lookup`], but never asks a server: a name that is unknown here counts as
    /// missing.
    ///
    /// # Errors
    /// Same as [`Catalog::lookup`].
    fn lookup_here(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.lookup(parent, name)
    }

    /// Returns the names of a node, sorted, also those in deleted folders. Of a file that a server or an
    /// earlier version of the program gave several names, it may know only the newest.
    ///
    /// # Errors
    /// `NotFound`.
    fn names(&self, id: NodeId) -> Result<Vec<Location>>;

    /// Returns up to `limit` entries of a folder, drafts included, in byte order of their names,
    /// after `after`.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>>;

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// `NotFound` if the node does not have it.
    fn xattr(&self, node: NodeId, name: &[u8]) -> Result<Vec<u8>>;

    /// Returns the names of the node's extended attributes, in byte order.
    fn xattrs(&self, node: NodeId) -> Result<Vec<Vec<u8>>>;

    /// Reserves an id for [`NewNode`].
    fn new_id(&self) -> Result<NodeId>;

    /// Loads the data that a commit of `ops` needs. This may take time, so callers do it before they take
    /// locks.
    ///
    /// # Errors
    /// Returns errors of the server, if it has to be asked.
    fn prepare(&self, _ops: &[Op]) -> Result<()> {
        Ok(())
    }

    /// Applies `commit` atomically.
    ///
    /// # Errors
    /// `Conflict` if an [`Expect`] does not hold; the errors that each [`Op`] names; `NoSpace`.
    fn commit(&self, commit: Commit) -> Result<Committed>;

    /// Returns true if the operation `id` was carried out, as far back as the history goes.
    fn is_done(&self, id: OpId) -> Result<bool> {
        match self.commit(Commit::probe(id)) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the locks of the project. Commits change them: see [`LockOp`](crate::locks::LockOp). The drive
    /// that opens the catalog loads those of an earlier process, because it has the clocks.
    fn locks(&self) -> &LockTable;

    /// Returns the outbox if this is a mirror of a server's catalog, which other clients change at any time.
    fn outbox(&self) -> Option<&dyn Outbox> {
        None
    }
}
