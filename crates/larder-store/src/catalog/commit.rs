//! The parts of a commit: preconditions, operations and their arguments.

use super::{
    Attrs, Author, Location, NewRecord, NodeTimes, RawTable, RecordTable, RecordVersion, Replace,
    Unlink, XattrMode,
};
use crate::locks::{LockHolder, LockOp};
use larder_core::{
    ManifestRoot, Name, NameChange, NameTiming, Node, NodeContent, NodeId, NodeKind, OpId,
    Timestamp,
};

/// The durability of a commit when [`Catalog::commit`](super::Catalog::commit) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The commit survives a process crash, but a power loss before the next sync may undo it.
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
    /// Preconditions, checked before the first operation. The commit fails with `Conflict` if one
    /// does not hold. A commit that involves versioned records may have at most
    /// [`MAX_RECORD_EXPECTS`](super::MAX_RECORD_EXPECTS) preconditions.
    pub preconditions: Vec<Expect>,
    /// The operations; at most [`MAX_RECORD_OPS`](super::MAX_RECORD_OPS) of them put or remove
    /// records.
    pub ops: Vec<Op>,
    /// The durability that the call waits for.
    pub durability: Durability,
}

impl Commit {
    /// Creates a commit without preconditions or an idempotency key.
    pub fn new(at: Timestamp, ops: Vec<Op>, durability: Durability) -> Self {
        Self {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability,
        }
    }

    /// Returns a no-op commit that succeeds only if operation `id` has already been applied.
    pub(super) fn probe(id: OpId) -> Self {
        // This precondition never holds, but preconditions are not checked for an operation that
        // was already applied.
        let preconditions = vec![Expect::Version(NodeId(0), 0)];
        let durability = Durability::Process;
        Self {
            at: Timestamp(0),
            op_id: Some(id),
            preconditions,
            ops: Vec::new(),
            durability,
        }
    }
}

/// A precondition of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expect {
    /// The node exists and has this version.
    Version(NodeId, u64),
    /// The name in the folder refers to this node, or is unused if `None`.
    Name(NodeId, Name, Option<NodeId>),
    /// The file has this content.
    Content(NodeId, ManifestRoot),
    /// The file has this content, or else is not in the tree.
    ContentUnlessDeleted(NodeId, ManifestRoot),
    /// The node has this name, or else is not in the tree.
    DeletedOrAt(NodeId, Location),
    /// The node is in the tree: neither the node nor an ancestor is deleted. Fails with
    /// `Unavailable` if one of them is a draft folder.
    Alive(NodeId),
    /// The record has this value, or does not exist if `None`.
    Record(RawTable, Vec<u8>, Option<Vec<u8>>),
    /// The record has this version, or does not exist if `None`. `None` is `Invalid` unless the
    /// commit also puts the record, because a database cannot lock a missing record but can
    /// guarantee that it is inserted only once.
    RecordVersion {
        /// The table.
        table: RecordTable,
        /// The key.
        key: Vec<u8>,
        /// The version.
        version: Option<RecordVersion>,
    },
    /// After the commit, [`used_bytes`](super::CatalogOverview::used_bytes) is at most this number
    /// or has not grown. Fails with `QuotaExceeded` otherwise.
    WithinQuota(u64),
    /// No lock prevents this user from making the commit. Fails with `Locked` otherwise. Checked
    /// before all other preconditions.
    Unlocked(LockHolder),
}

/// The attributes of a new node; the catalog fills in the rest.
#[derive(Clone, Debug)]
pub struct NewNode {
    /// From [`Catalog::new_id`](super::Catalog::new_id), or from an id range that was assigned to a
    /// device.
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
    /// Hides the node from other frontends. A draft is removed at the next startup unless
    /// [`Op::SetContent`] has published it, or it is in [`RecordTable::Autosaves`]. A draft folder
    /// is not linked under its name yet, so even mounts do not show the folder or its contents
    /// until [`Op::Link`] publishes it.
    pub draft: bool,
}

impl NewNode {
    /// Returns the node that a commit at `at` creates from these attributes.
    pub fn into_node(self, parent: NodeId, name: Name, at: Timestamp) -> Node {
        let is_folder = self.kind == NodeKind::Folder;
        Node {
            id: self.id,
            kind: self.kind,
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            nlink: if is_folder { 2 } else { 1 },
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

/// One operation of a commit. Changing a deleted item, or an item in a deleted folder, fails with
/// `NotFound`.
#[derive(Clone, Debug)]
pub enum Op {
    /// Checks a precondition against the result of the preceding operations.
    Expect(Expect),
    /// Records who makes the commit, for [`author_at`](super::CatalogHistory::author_at). Without
    /// it, the author is unknown.
    SetAuthor(Box<Author>),
    /// Overrides the timestamps of nodes that the following operations change. The history still
    /// records the commit time. A ctime more than [`MAX_CLOCK_SKEW_NS`](super::MAX_CLOCK_SKEW_NS)
    /// ahead of the commit is ignored.
    SetTimes(Vec<NodeTimes>),
    /// Describes the changes of name that the following operations make, for recognizing
    /// [saves](crate::kv_catalog::saves). It must follow the [`Op::SetTimes`] of those operations.
    DescribeNames(Vec<NameChange>),
    /// Creates `node` as `name` in `parent`. Errors: `Exists` if the name is taken; `NotFound` if
    /// the parent does not exist; `NotADirectory` if the parent is not a folder; `Invalid` if
    /// another node, including one in the history, has or had this id.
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
    /// Removes a name. A node that loses its last name moves to the history, except that a draft is
    /// deleted permanently.
    Unlink {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The nodes that may be removed.
        mode: Unlink,
    },
    /// Turns a folder into a draft by unlinking its name, which hides the folder and its contents
    /// until [`Op::Link`] publishes it. Errors: `Invalid` for any other node.
    Conceal {
        /// The folder.
        node: NodeId,
    },
    /// Discards a draft folder. If it became a draft through [`Op::Conceal`], it moves to the
    /// history with its contents. Otherwise the next [`Op::PurgeHistory`] deletes it regardless of
    /// age. Errors: `Invalid` for any other node.
    Discard {
        /// The folder.
        node: NodeId,
    },
    /// Removes a deleted node from the history. The node is no longer listed, cannot be restored,
    /// and is deleted by the next [`Op::PurgeHistory`] regardless of age. For a folder, this
    /// includes its contents and nodes previously deleted from it, but not files that are still
    /// linked elsewhere. Errors: `Invalid` for any other node.
    Expire {
        /// The node.
        node: NodeId,
    },
    /// Like [`Op::Expire`], for a node that is deleted or in a deleted folder. A file is deleted at
    /// once with its versions. Errors: `Conflict` if the node is in the tree, or has several names.
    Withdraw {
        /// The node.
        node: NodeId,
    },
    /// Permanently deletes a previous version of a file. The history keeps only the period during
    /// which that version was current. A later [`Op::PurgeHistory`] deletes the content, as if this
    /// commit had replaced it. Errors: `NotFound` if there is no such version.
    ExpireVersion {
        /// The file.
        node: NodeId,
        /// The version number to delete.
        version: u64,
    },
    /// Like [`Op::ExpireVersion`], but records that the version was thinned. It can also be the last
    /// version of a deleted file, which can then only be restored together with new content.
    ThinVersion {
        /// The file.
        node: NodeId,
        /// The version number to delete.
        version: u64,
    },
    /// Renames a node. Moving a folder below itself is `Invalid`. A replaced node moves to the
    /// history.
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
    /// Sets the content of a file. The previous content moves to the history; a draft becomes
    /// visible.
    SetContent {
        /// The file.
        node: NodeId,
        /// The new content.
        root: ManifestRoot,
        /// The new mtime; ctime becomes the time of the commit.
        mtime: Timestamp,
        /// Content that was only an intermediate state of the file. If the previous content equals
        /// this, it stays readable through open handles but is not listed as a version.
        interim: Option<ManifestRoot>,
        /// The content that the writer started from, if known. A device sends this to the server as
        /// the precondition, because the file's current local content may be a newer version from
        /// another client, which the writer never saw.
        base: Option<ManifestRoot>,
    },
    /// Records an idempotency key in addition to [`Commit::op_id`]. Errors: `Exists` if the key has
    /// been used before.
    MarkApplied(OpId),
    /// Records the following operations one nanosecond later. The history identifies a version by
    /// its time, so this lets one commit hold several versions of a file.
    AdvanceTime,
    /// Sets attributes.
    SetAttrs {
        /// The node.
        node: NodeId,
        /// The attributes.
        attrs: Attrs,
    },
    /// Sets an extended attribute or WebDAV dead property, or removes it if the value is `None`.
    /// Errors: `NotFound` if the attribute to remove does not exist.
    SetXattr {
        /// The node.
        node: NodeId,
        /// The attribute, with its namespace.
        name: Vec<u8>,
        /// At most [`MAX_XATTR_BYTES`](larder_core::MAX_XATTR_BYTES).
        value: Option<Vec<u8>>,
        /// The precondition about an existing value.
        mode: XattrMode,
    },
    /// Sets or removes a raw record, which holds the server's or device's own state.
    SetRecord {
        /// The table.
        table: RawTable,
        /// At most [`MAX_RECORD_KEY_BYTES`](super::MAX_RECORD_KEY_BYTES).
        key: Vec<u8>,
        /// At most [`MAX_RECORD_BYTES`](super::MAX_RECORD_BYTES).
        value: Option<Vec<u8>>,
    },
    /// Acquires, renews or releases a lock. See [`LockOp`] for errors.
    Lock(LockOp),
    /// Inserts or replaces a versioned record. Errors: `Exists` if it collides with another record
    /// in a unique index ([`RecordTable::is_unique`]); `Invalid` if it exceeds the limits of
    /// [`NewRecord`], or if the commit would write to the change feeds of two projects (node
    /// changes count too).
    Put(Box<NewRecord>),
    /// Removes a versioned record, if there is one.
    Remove {
        /// The table.
        table: RecordTable,
        /// The key.
        key: Vec<u8>,
    },
    /// Restores a deleted node with its contents. Errors: `NotFound` if the node or an ancestor was
    /// permanently deleted.
    Undelete {
        /// From [`Deleted::node`](super::Deleted::node).
        node: NodeId,
        /// The folder and name to restore to. Fails with `Exists` if the name is taken.
        to: Location,
    },
    /// Links a node under this name if the node or an ancestor was deleted. Does nothing if the
    /// node is in the tree. Errors: `NotFound` if it was permanently deleted; `Unavailable` as for
    /// [`Expect::Alive`]; `Conflict` for a folder that has [moved to another project](super::moves).
    Revive {
        /// The node.
        node: NodeId,
        /// The folder and name to restore to.
        to: Location,
    },
    /// Like [`Op::Revive`], but the folder's entries stay in the history, as if the original
    /// deletion had removed each of them. Errors: `TooLarge` for more than 100,000 entries.
    ReviveEmpty {
        /// The folder.
        node: NodeId,
        /// The folder and name to restore to.
        to: Location,
    },
    /// Ends the share links that were made for a node's id so far.
    EndLinks {
        /// The node.
        node: NodeId,
    },
    /// Deletes history older than `before`: old versions, and deleted nodes with their contents.
    /// Only garbage collection uses this, before its mark phase.
    PurgeHistory {
        /// The cutoff. History that ended before this time is deleted.
        before: Timestamp,
        /// The cutoff for interim contents, which are intermediate states of a file that are not
        /// listed as versions.
        interim_before: Timestamp,
        /// The maximum number of nodes and versions to delete in this commit.
        limit: usize,
    },
}

impl Op {
    /// Returns the operation that keeps the following changes to the names of `node` from being
    /// taken for steps of a save.
    pub fn not_a_save(node: NodeId) -> Self {
        let timing = NameTiming::NotASave;
        Self::DescribeNames(vec![NameChange { node, timing }])
    }
}

/// The maximum number of operations in a commit.
pub const MAX_OPS: usize = 1_000_000;
