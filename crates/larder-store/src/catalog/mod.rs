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

pub use change::{CatalogChange, Committed};
pub use commit::{Commit, Durability, Expect, NewNode, OPS_MAX, Op};
pub use entry_ops::{commit_of, ops_of};
pub use held::{HOLDERS_MAX, HeldContent, Holder};
pub use history::{Arrival, Author, Deleted, FormerName, OldVersion, PastChangeVisitor};
pub use larder_core::{
    AHEAD_MAX_NS, Attrs, CREATE_XATTRS_BYTES, Cursor, Location, NodeTimes, NodeWithXattrs, OutboxEntry,
    OutboxStep, Removal, STEPS_MAX, Touched, XATTR_MAX_BYTES, XATTR_NAME_MAX_BYTES,
};
pub use lock_targets::{ChangedNode, changed_nodes, folders_above};
pub use modes::{Replace, Unlink, XattrMode};
pub use outbox::Outbox;
pub use pages::{DirEntry, PAGE, entries, paged, records, versions, whole_pages};
pub use size::{Counts, KnownSize};
pub use table::{RECORD_MAX_BYTES, RawRecord, RawTable};
pub use versioned_records::{
    INDEX_KEYS_MAX, IndexKey, NewRecord, RECORD_EXPECTS_MAX, RECORD_KEY_MAX_BYTES, RECORD_OPS_MAX,
    RECORDS_PAGE_MAX, RecordCursor, RecordRange, RecordScan, RecordTable, RecordVersion, VersionedRecord,
};

use crate::locks::LockTable;
use larder_core::{Error, ErrorKind, Name, Node, NodeId, OpId, Result, Timestamp};

/// The store of nodes, names and all other data except the bodies of chunks.
///
/// Each call sees complete commits only. A call that returns more than 1,024 results may also see a part of
/// concurrent commits. A new catalog has the folder [`NodeId::ROOT`].
///
/// # Errors
/// Every call may fail with *errors of the catalog*, which other documentation also calls errors of the
/// index:
/// - `Corrupt` for damaged data;
/// - errors of the disk: see [`Error::io`];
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
pub trait Catalog: Send + Sync {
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

    /// Returns up to `limit` names after `after`, sorted by folder and then in byte order. Names in deleted
    /// folders and names of drafts are included.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device, and by a view that hides names; errors from the index.
    fn all_names(&self, _after: Option<&Location>, _limit: usize) -> Result<Vec<Location>> {
        Err(Error::unsupported("only the catalog of a server lists all names"))
    }

    /// Returns the value of an extended attribute.
    ///
    /// # Errors
    /// `NotFound` if the node does not have it.
    fn xattr(&self, node: NodeId, name: &[u8]) -> Result<Vec<u8>>;

    /// Returns the names of the node's extended attributes, in byte order.
    fn xattrs(&self, node: NodeId) -> Result<Vec<Vec<u8>>>;

    /// Returns the lowest id from `from` on of a node that may have extended attributes.
    fn first_xattrs_from(&self, from: NodeId) -> Result<Option<NodeId>> {
        Ok(Some(from))
    }

    /// Returns a record.
    fn record(&self, table: RawTable, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` records of a table, by key, after the key `after`. See also [`records`].
    fn records_page(&self, table: RawTable, after: Option<&[u8]>, limit: usize) -> Result<Vec<RawRecord>>;

    /// Returns a versioned record.
    fn stored(&self, table: RecordTable, key: &[u8]) -> Result<Option<VersionedRecord>>;

    /// Returns up to `limit` records of a scan, at most [`RECORDS_PAGE_MAX`], in the order of the index. Each
    /// comes with its position, after which the next page begins. The scan has ended if a page is empty. A
    /// record is listed once for each of its keys in the index.
    fn stored_page(
        &self,
        scan: &RecordScan,
        after: Option<&RecordCursor>,
        limit: usize,
    ) -> Result<Vec<(RecordCursor, VersionedRecord)>>;

    /// Returns the lowest node id from `from` on, including deleted nodes that the history still holds.
    fn first_node_from(&self, from: NodeId) -> Result<Option<NodeId>>;

    /// Returns the newest ctime of all nodes, including deleted ones that the history still holds.
    /// Reads every node.
    fn newest_ctime(&self) -> Result<Timestamp>;

    /// Reserves an id for [`NewNode`].
    fn new_id(&self) -> Result<NodeId>;

    /// Returns true if [`Catalog::new_id`] has returned this id, as far as the catalog remembers. Reserves
    /// none.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device; errors from the index.
    fn was_given(&self, _id: NodeId) -> Result<bool> {
        Err(Error::unsupported("only the catalog of a server knows which ids it has assigned"))
    }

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

    /// Returns the previous versions of a file, oldest first, with those that were deleted for good.
    fn versions(&self, node: NodeId) -> Result<Vec<OldVersion>> {
        self.versions_page(node, None, usize::MAX)
    }

    /// Does the same for up to `limit` versions after the version `after`. A file may have millions; see also
    /// [`versions`].
    fn versions_page(
        &self,
        node: NodeId,
        after: Option<&OldVersion>,
        limit: usize,
    ) -> Result<Vec<OldVersion>>;

    /// Returns all nodes that were deleted from a folder, by name, oldest first; with `name`, only nodes of
    /// that name. There may be millions, which [`Catalog::deleted_page`] and [`Catalog::deleted_as`] return
    /// in parts.
    fn deleted(&self, parent: NodeId, name: Option<&Name>) -> Result<Vec<Deleted>> {
        match name {
            Some(name) => self.deleted_as(&(parent, name.clone()), None, usize::MAX),
            None => self.deleted_page(parent, None, usize::MAX),
        }
    }

    /// Returns up to `limit` deletions from a folder, by name, oldest first, after `after`.
    fn deleted_page(&self, parent: NodeId, after: Option<&Deleted>, limit: usize) -> Result<Vec<Deleted>>;

    /// Returns up to `limit` deletions of a name, oldest first, after `after`.
    fn deleted_as(&self, at: &Location, after: Option<&Deleted>, limit: usize) -> Result<Vec<Deleted>>;

    /// Returns up to `limit` deletions from all folders after `after`, by folder, then by name, oldest first.
    /// Names of files that had others are left out.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device; errors from the index.
    fn all_deleted(&self, _after: Option<&Deleted>, _limit: usize) -> Result<Vec<Deleted>> {
        Err(Error::unsupported("only the catalog of a server lists all deletions"))
    }

    /// Returns the first name after `after` that a node has lost in a folder, also if it got the name back.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device; errors from the index.
    fn next_lost_name(&self, _folder: NodeId, _after: Option<&Name>) -> Result<Option<Name>> {
        Err(Error::unsupported("only the catalog of a server lists lost names"))
    }

    /// Calls `visit` for each change since `since` that the history has, in no particular order.
    ///
    /// # Errors
    /// Same as [`Catalog::next_lost_name`]; errors of `visit`.
    fn each_past_change(&self, _since: Timestamp, _visit: &mut PastChangeVisitor<'_>) -> Result<()> {
        Err(Error::unsupported("only the catalog of a server lists past changes"))
    }

    /// Returns up to `limit` nodes that had a name and were moved away, oldest first, after `after`. Goes
    /// back as far as the history, and not before the first program version that recorded this.
    fn moved_away(&self, at: &Location, after: Option<&FormerName>, limit: usize) -> Result<Vec<FormerName>>;

    /// Returns when nodes got a name after their creation: up to `limit` times, oldest first, after `after`.
    fn arrivals(&self, at: &Location, after: Option<&Arrival>, limit: usize) -> Result<Vec<Arrival>>;

    /// Returns who made the changes of this time, if that is known. Times are those of commits, and those
    /// that commits gave to nodes. Goes back as far as the history, and at least a year.
    fn author_at(&self, _time: Timestamp) -> Result<Author> {
        Ok(Author::default())
    }

    /// Returns up to `limit` changes after `after`, and the cursor after the last of them.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far: start again from [`Catalog::now`]
    /// and a listing.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)>;

    /// Returns the cursor after the newest change. It may be a later one each time, also without a change.
    fn now(&self) -> Result<Cursor>;

    /// Returns a stamp for each folder. Once anything below a folder has changed, it has a stamp that it
    /// never had before. Without a change, it nearly always keeps its stamp. `at` is the present time.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device; errors from the index.
    fn stamps(&self, _folders: &[NodeId], _at: Timestamp) -> Result<Vec<u64>> {
        Err(Error::unsupported("only a server has stamps of folders"))
    }

    /// Returns the locks of the project. Commits change them: see [`LockOp`](crate::locks::LockOp). The drive
    /// that opens the catalog loads those of an earlier process, because it has the clocks.
    fn locks(&self) -> &LockTable;

    /// Returns the outbox if this is a mirror of a server's catalog, which other clients change at any time.
    fn outbox(&self) -> Option<&dyn Outbox> {
        None
    }

    /// Returns the size of the catalog, without a scan.
    fn counts(&self) -> Result<Counts>;

    /// Returns [`Counts::allocated_bytes`] without the files that are deleted and only in the history. The
    /// first call reads every node; a later one reads the folders that were deleted since, or every node
    /// again if something was restored.
    fn used_bytes(&self) -> Result<u64>;

    /// Returns an upper bound of [`Catalog::used_bytes`] without a scan.
    fn known_size(&self) -> Result<KnownSize> {
        Ok(KnownSize { used_bytes: self.counts()?.allocated_bytes, is_exact: false })
    }
}
