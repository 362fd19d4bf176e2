//! The metadata store: nodes, names, extended attributes, history and records, changed by atomic
//! commits.
//!
//! Its operations are file system operations, not key-value operations, so that a database backend
//! can run each as one statement. Semantics follow POSIX where POSIX defines them. Callers check
//! permissions.

mod backup_names;
mod change;
mod commit;
mod entry_ops;
mod forward;
mod history;
mod hosted;
mod lock_targets;
mod modes;
pub mod moves;
mod outbox;
mod pages;
pub mod record_keys;
mod size;
mod table;
mod versioned_records;

pub use backup_names::is_backup_name;
pub use change::{CatalogChange, CatalogFeed, Committed, PurgedContent};
pub use commit::{Commit, Durability, Expect, MAX_OPS, NewNode, Op};
pub(crate) use entry_ops::steps_to_ops;
pub use entry_ops::{entries_to_ops, step_to_ops};
pub use history::{
    Arrival, ArrivalKind, Author, CatalogHistory, Deleted, FormerName, OldVersion, PastChange,
    PastChangeKind, PastChangeVisitor, RemovedNamesPage,
};
pub use hosted::{HostDevice, HostedContent, MAX_HOSTS};
pub use larder_core::{
    Attrs, Cursor, Location, MAX_CLOCK_SKEW_NS, MAX_CREATE_XATTRS_BYTES, MAX_STEPS,
    MAX_XATTR_BYTES, MAX_XATTR_NAME_BYTES, NodeTimes, NodeWithXattrs, OutboxEntry, OutboxStep,
    Removal, Touched,
};
pub use lock_targets::{ChangedNode, ancestors, changed_nodes};
pub use modes::{Replace, Unlink, XattrMode};
pub use outbox::Outbox;
pub use pages::{DirEntry, PAGE_SIZE, entries, paginate, paginate_pages, records, versions};
pub use size::{CatalogOverview, Counts, SizeEstimate};
pub use table::{CatalogRecords, MAX_RECORD_BYTES, RawRecord, RawTable};
pub use versioned_records::{
    IndexKey, MAX_INDEX_KEYS, MAX_RECORD_EXPECTS, MAX_RECORD_KEY_BYTES, MAX_RECORD_OPS,
    MAX_RECORDS_PER_PAGE, NewRecord, RecordCursor, RecordRange, RecordScan, RecordTable,
    RecordVersion, VersionedRecord,
};

use crate::locks::LockTable;
use larder_core::{Error, ErrorKind, FailedStep, Name, Node, NodeId, OpId, Result, Timestamp};

/// The store for nodes, names and all other data except chunk bodies.
///
/// This trait covers the file tree and commits. Its four supertraits read the history, records,
/// change feed and totals, and their methods are available on `dyn Catalog` too.
///
/// # Guarantees
/// Every implementation must provide the following. The conformance suite in `tests/` checks the
/// guarantees that can be tested without a crash.
///
/// - **There is a root.** A new catalog contains the folder [`NodeId::ROOT`].
/// - **Commits are atomic.** Either all operations take effect, along with their history, records
///   and feed entries, or none do, even across a crash. After a disk error, the outcome may be
///   unknown.
/// - **Commits are serializable.** No other commit runs between the check of an [`Expect`] and the
///   operations, and each operation sees the effects of the preceding ones.
/// - **Commits become durable in order.** Once a commit returns, it and all earlier commits have
///   its [`Durability`].
/// - **A commit with an id is idempotent.** Repeating it succeeds without effect, regardless of its
///   preconditions. The id is kept for at least 30 days.
/// - **Reads see only complete commits**, including every commit that has returned. A call with
///   more than 1,024 results may see concurrent commits partially.
/// - **Node ids are unique.** A node never gets the id of another node, including nodes in the
///   history.
/// - **Versions increase.** Every operation that changes a node raises its version, and no
///   [`RecordVersion`] is used twice. Only a mirror lowers node versions, to match its server.
/// - **The feed has no gaps.** It contains every [`CatalogChange`] in commit order. Reading from a
///   cursor that the feed no longer reaches is an error.
/// - **Only a purge discards data.** Whatever a commit deletes or replaces stays in the history
///   until [`Op::PurgeHistory`], except for drafts.
///
/// # Errors
/// Any call can fail with the following *catalog errors*, also called index errors elsewhere:
/// - `Corrupt` for damaged data;
/// - disk errors (see [`larder_core::Error::io`]);
/// - `Unavailable` while the index is being rebuilt, for writes after a failed sync, and on a
///   device's mirror if the server does not respond;
/// - `Denied` on a mirror whose server no longer accepts the device.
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
/// let preconditions = vec![Expect::Name(parent, name.clone(), None)]; // only if the name is free
/// let ops = vec![Op::Create { parent, name: name.clone(), node: Box::new(node) }];
/// catalog.commit(Commit { at, op_id: None, preconditions, ops, durability: Durability::Power })?;
/// assert_eq!(catalog.lookup(parent, &name)?.id, id);
/// # Ok::<(), larder_core::Error>(())
/// ```
pub trait Catalog:
    CatalogHistory + CatalogRecords + CatalogFeed + CatalogOverview + Send + Sync
{
    /// Returns the node.
    ///
    /// # Errors
    /// `NotFound`.
    fn node(&self, id: NodeId) -> Result<Node>;

    /// Looks up `name` in `parent`.
    ///
    /// # Errors
    /// `NotFound`; `NotADirectory` if the parent is not a folder.
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node>;

    /// Like [`Catalog::lookup`], but never contacts a server. A name that is not known locally is
    /// reported as missing.
    ///
    /// # Errors
    /// Same as [`Catalog::lookup`].
    fn lookup_local(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.lookup(parent, name)
    }

    /// Returns a node's names in sorted order, including names in deleted folders. If a file's hard
    /// links were created by a server, only the newest may be known.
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

    /// Like [`Catalog::list`], but never contacts a server. Names that are not known locally are
    /// left out.
    ///
    /// # Errors
    /// Same as [`Catalog::list`].
    fn list_local(
        &self,
        parent: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<DirEntry>> {
        self.list(parent, after, limit)
    }

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// `NotFound` if the node does not have it.
    fn xattr(&self, node: NodeId, name: &[u8]) -> Result<Vec<u8>>;

    /// Returns the names of the node's extended attributes, in byte order.
    fn xattrs(&self, node: NodeId) -> Result<Vec<Vec<u8>>>;

    /// Reserves an id for [`NewNode`].
    fn new_id(&self) -> Result<NodeId>;

    /// Preloads the data needed to commit `ops`. This can be slow, so callers do it before taking
    /// locks.
    ///
    /// # Errors
    /// Any error from the server, if a request is needed.
    fn prepare(&self, _ops: &[Op]) -> Result<()> {
        Ok(())
    }

    /// Applies `commit` atomically.
    ///
    /// # Errors
    /// `Conflict` if an [`Expect`] does not hold; the errors that each [`Op`] names; `NoSpace`.
    fn commit(&self, commit: Commit) -> Result<Committed>;

    /// Returns the first step of a device's entry that would fail at the time `at`. This changes
    /// nothing, and ignores locks and quotas.
    ///
    /// # Errors
    /// `Unsupported` for a view or a mirror; errors from the index.
    fn find_failed_step(
        &self,
        _steps: &[OutboxStep],
        _at: Timestamp,
    ) -> Result<Option<FailedStep>> {
        Err(Error::unsupported(
            "this catalog accepts no entries from devices",
        ))
    }

    /// Returns true if operation `id` has been applied within the retained history.
    fn is_applied(&self, id: OpId) -> Result<bool> {
        match self.commit(Commit::probe(id)) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Conflict => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the project's locks, which commits modify through [`LockOp`](crate::locks::LockOp).
    /// Locks persisted by an earlier process are loaded by the drive that opens the catalog,
    /// because loading them requires the drive's clocks.
    fn locks(&self) -> &LockTable;

    /// Returns the outbox if this catalog is a mirror of a server's catalog. Note that other
    /// clients can change the server's catalog at any time.
    fn outbox(&self) -> Option<&dyn Outbox> {
        None
    }
}
