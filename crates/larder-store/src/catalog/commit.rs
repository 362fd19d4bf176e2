//! The parts of a commit: preconditions, operations and their arguments.

use super::{
    Attrs, Author, Location, NewRecord, NodeTimes, RawTable, RecordTable, RecordVersion, Replace, Unlink,
    XattrMode,
};
use crate::locks::{LockHolder, LockOp};
use larder_core::{Head, Name, Node, NodeContent, NodeId, NodeKind, OpId, Timestamp};

/// The durability of a commit when [`Catalog::commit`](super::Catalog::commit) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The commit survives the death of this process; power loss may undo it until the next sync.
    Process,
    /// The commit, and every commit and chunk before it, survives power loss.
    Power,
}

/// One atomic change: the operations apply in order, all or none.
#[derive(Clone, Debug)]
pub struct Commit {
    /// The time that the commit writes as ctime and into the history.
    pub at: Timestamp,
    /// Idempotency key: a second commit with the same id changes nothing and succeeds.
    pub op_id: Option<OpId>,
    /// Preconditions, checked before the first operation; `Conflict` if one fails. With versioned
    /// records, at most [`RECORD_EXPECTS_MAX`](super::RECORD_EXPECTS_MAX).
    pub expect: Vec<Expect>,
    /// The operations; at most [`RECORD_OPS_MAX`](super::RECORD_OPS_MAX) of them put or remove records.
    pub ops: Vec<Op>,
    /// The durability that the call waits for.
    pub durability: Durability,
}

impl Commit {
    /// Creates a commit without preconditions or an idempotency key.
    pub fn new(at: Timestamp, ops: Vec<Op>, durability: Durability) -> Self {
        Self { at, op_id: None, expect: Vec::new(), ops, durability }
    }

    /// Returns a commit that succeeds, without effect, only if the operation `id` was carried out.
    pub(super) fn probe(id: OpId) -> Self {
        // A completed operation succeeds whatever its preconditions; for any other id this one never holds.
        let expect = vec![Expect::Version(NodeId(0), 0)];
        let durability = Durability::Process;
        Self { at: Timestamp(0), op_id: Some(id), expect, ops: Vec::new(), durability }
    }
}

/// A precondition of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The node exists and has this version.
    Version(NodeId, u64),
    /// The name in the folder leads to this node; with `None` the name is free.
    Name(NodeId, Name, Option<NodeId>),
    /// The file has this content.
    Content(NodeId, Head),
    /// The node is in the tree: neither it nor a folder above it is deleted. `Unavailable` if one of them is
    /// a folder that is a draft.
    Alive(NodeId),
    /// The record has this value; with `None` it does not exist.
    Record(RawTable, Vec<u8>, Option<Vec<u8>>),
    /// The record has this version; with `None` it does not exist. `Invalid` for `None` unless the commit
    /// puts the record: a database cannot lock a record that does not exist, but adds it only once.
    Stored {
        /// The table.
        table: RecordTable,
        /// The key.
        key: Vec<u8>,
        /// The version.
        version: Option<RecordVersion>,
    },
    /// After the commit, [`used_bytes`](super::CatalogOverview::used_bytes) is at most this number, or not
    /// more than before. `QuotaExceeded` otherwise.
    Fits(u64),
    /// No lock prevents this user from making the commit. `Locked` otherwise. Checked before all others.
    Unlocked(LockHolder),
}

/// The attributes of a new node; the catalog fills in the rest.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// From [`Catalog::new_id`](super::Catalog::new_id), or from an id range that was assigned to a device.
    pub id: NodeId,
    /// The node's type.
    pub kind: NodeKind,
    /// Permission bits, 0o7777.
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// The initial content.
    pub content: NodeContent,
    /// Last change of content; `None` takes the time of the commit.
    pub mtime: Option<Timestamp>,
    /// Hidden from other doors. The next start removes it unless [`Op::SetContent`] published it. A folder
    /// that is a draft does not have its name yet, so mounts do not show the folder or its contents either.
    /// [`Op::Link`] publishes it.
    pub draft: bool,
}

impl NewNode {
    /// Returns the node that a commit at `at` creates from these attributes.
    pub fn named(self, parent: NodeId, name: Name, at: Timestamp) -> Node {
        let folder = self.kind == NodeKind::Folder;
        Node {
            id: self.id,
            kind: self.kind,
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            nlink: if folder { 2 } else { 1 },
            version: 1,
            atime: at,
            mtime: self.mtime.unwrap_or(at),
            ctime: at,
            btime: at,
            parent,
            name: Some(name),
            draft: self.draft,
            content: self.content,
        }
    }
}

/// One operation of a commit. A deleted item, or one in a deleted folder, takes no changes: `NotFound`.
#[derive(Clone, Debug)]
pub enum Op {
    /// Checks a precondition after the operations before it.
    Expect(Expect),
    /// Records who makes the commit, for [`author_at`](super::CatalogHistory::author_at). Without it,
    /// the author is unknown.
    By(Box<Author>),
    /// Sets other times than that of the commit on nodes that the following operations change. The
    /// history keeps the time of the commit. A ctime more than
    /// [`AHEAD_MAX_NS`](super::AHEAD_MAX_NS) ahead of the commit is ignored.
    SetTimes(Vec<NodeTimes>),
    /// Creates `node` as `name` in `parent`. Errors: `Exists`; `NotFound` and `NotADirectory` for
    /// the parent; `Invalid` if another node has or had this id, the history included.
    Create {
        /// The folder.
        parent: NodeId,
        /// The new name.
        name: Name,
        /// The new node.
        node: Box<NewNode>,
    },
    /// Adds a name to `node`. Errors: `Exists`; `Denied` for a folder that is not a draft.
    Link {
        /// The node.
        node: NodeId,
        /// The folder.
        parent: NodeId,
        /// The new name.
        name: Name,
    },
    /// Removes a name. A node that loses its last name moves to the history; a draft is deleted for good.
    Unlink {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The nodes that may be removed.
        what: Unlink,
    },
    /// Makes a folder a draft: takes its name, so that neither it nor its contents are shown, until
    /// [`Op::Link`] publishes it. Errors: `Invalid` for another node.
    Conceal {
        /// The folder.
        node: NodeId,
    },
    /// Ends a folder that is a draft. If [`Op::Conceal`] made it one, it moves to the history with its
    /// contents. Otherwise the next [`Op::PurgeHistory`] deletes it, regardless of its age. Errors: `Invalid`
    /// for another node.
    Discard {
        /// The folder.
        node: NodeId,
    },
    /// Takes a deleted node out of the history: it is no longer listed and cannot be restored, and the next
    /// [`Op::PurgeHistory`] deletes it, regardless of its age. The same applies to the contents of a folder
    /// and to nodes that were deleted from it, but not to files that still have a name elsewhere. Errors:
    /// `Invalid` for another node.
    Expire {
        /// The node.
        node: NodeId,
    },
    /// Deletes a previous version of a file for good. Only the time at which the file had it remains in the
    /// history. A later [`Op::PurgeHistory`] deletes its content, as if this commit had replaced it. Errors:
    /// `NotFound` if there is no such version.
    ExpireVersion {
        /// The file.
        node: NodeId,
        /// The version of the file at that time.
        version: u64,
    },
    /// Renames a node. Moving a folder below itself is `Invalid`. A replaced node moves to the history.
    Rename {
        /// Current folder and name.
        from: Location,
        /// New folder and name.
        to: Location,
        /// The nodes that may be replaced at the destination.
        replace: Replace,
    },
    /// Swaps two names. Source: renameat2(2) RENAME_EXCHANGE.
    Exchange {
        /// One name.
        a: Location,
        /// The other name.
        b: Location,
    },
    /// Sets the content of a file. The previous content moves to the history; a draft becomes visible.
    SetContent {
        /// The file.
        node: NodeId,
        /// The new content.
        head: Head,
        /// The new mtime; ctime becomes the time of the commit.
        mtime: Timestamp,
        /// Marks an intermediate state: if the previous content equals this, it stays readable for
        /// files that have it open, but is not listed as a version.
        interim: Option<Head>,
        /// The content that the writer started from, where it is known. It becomes the precondition at the
        /// server, because the local content may have been replaced by another client's since.
        base: Option<Head>,
    },
    /// Records an idempotency key in addition to [`Commit::op_id`]. Errors: `Exists` if a commit had it.
    MarkDone(OpId),
    /// Sets attributes.
    SetAttrs {
        /// The node.
        node: NodeId,
        /// The attributes.
        attrs: Attrs,
    },
    /// Sets an extended attribute or a dead property; `None` removes it. `NotFound` if there is none.
    SetXattr {
        /// The node.
        node: NodeId,
        /// The attribute, with its namespace.
        name: Vec<u8>,
        /// At most [`XATTR_MAX_BYTES`](larder_core::XATTR_MAX_BYTES).
        value: Option<Vec<u8>>,
        /// The precondition about an existing value.
        mode: XattrMode,
    },
    /// Sets or removes a record of the server or device itself.
    SetRecord {
        /// The table.
        table: RawTable,
        /// At most 255 bytes.
        key: Vec<u8>,
        /// At most [`RECORD_MAX_BYTES`](super::RECORD_MAX_BYTES).
        value: Option<Vec<u8>>,
    },
    /// Takes, renews or ends a lock. The errors are those of [`LockOp`].
    Lock(LockOp),
    /// Adds or replaces a versioned record. Errors: `Exists` if another record has one of its keys in a
    /// unique index ([`RecordTable::is_unique`]); `Invalid` beyond the limits of [`NewRecord`], and if the
    /// commit is news for two projects, which includes changes of nodes.
    Put(Box<NewRecord>),
    /// Removes a versioned record, if there is one.
    Remove {
        /// The table.
        table: RecordTable,
        /// The key.
        key: Vec<u8>,
    },
    /// Restores a deleted node with its contents. `NotFound` if it or a folder above was deleted for good.
    Undelete {
        /// From [`Deleted::node`](super::Deleted::node).
        node: NodeId,
        /// The folder and name that it gets; `Exists` if the name is taken.
        to: Location,
    },
    /// Gives a node this name if it is not in the tree, because it or a folder above it was
    /// deleted. Otherwise changes nothing. Errors: `Unavailable` as for [`Expect::Alive`].
    Revive {
        /// The node.
        node: NodeId,
        /// The folder and name that it gets.
        to: Location,
    },
    /// Deletes history that ended before `before`: old versions, and deleted nodes with their
    /// contents. Only garbage collection calls this, before it marks.
    PurgeHistory {
        /// The end of the history to delete.
        before: Timestamp,
        /// The same for interim contents.
        interim_before: Timestamp,
        /// The most nodes and versions to delete in this commit.
        limit: usize,
    },
}

/// The most operations of one commit.
pub const OPS_MAX: usize = 1_000_000;
