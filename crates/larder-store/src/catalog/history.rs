//! The records that make up a catalog's history: earlier versions, deletions and renames.

use larder_core::{Error, Location, Name, Node, NodeId, Result, Timestamp};
use serde::{Deserialize, Deserializer, Serialize};

/// The author of a commit, with names as of the time of the commit. The author is unknown if both
/// fields are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Author {
    /// The name of the user.
    pub user: Option<String>,
    /// The name of the device, the app password or the share link.
    pub device: Option<String>,
}

/// One change in the history. A rename is two changes with the same time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastChange {
    /// The time of the commit.
    pub at: Timestamp,
    /// The node that changed.
    pub node: NodeId,
    /// The folder of the name that the node gained or lost, or else a folder that the node has been
    /// in.
    pub folder: NodeId,
    /// What happened to the node.
    pub kind: PastChangeKind,
}

/// The kinds of [`PastChange`], in the order in which they apply to a node within one commit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PastChangeKind {
    /// The node was created.
    Created,
    /// The node gained this name by a move, a hard link or a restore.
    Linked(Name),
    /// The file's content was replaced.
    Replaced,
    /// The node lost this name by a move or a deletion.
    Unlinked(Name),
}

/// A callback that receives the changes in the history.
pub type PastChangeVisitor<'a> = dyn FnMut(PastChange) -> Result<()> + 'a;

/// A previous version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldVersion {
    /// The node in that version.
    pub node: Node,
    /// The time at which this content was replaced.
    pub ended_at: Timestamp,
    /// True for a tombstone whose content the server removed to make room, and not a user.
    #[serde(deserialize_with = "false_if_absent")]
    pub is_thinned: bool,
}

/// Reads the last field of a record that may end before that field.
fn false_if_absent<'de, D: Deserializer<'de>>(field: D) -> std::result::Result<bool, D::Error> {
    Ok(bool::deserialize(field).unwrap_or(false))
}

impl OldVersion {
    /// Records that the content of `node` was replaced at `ended_at`.
    pub fn new(node: Node, ended_at: Timestamp) -> Self {
        Self {
            node,
            ended_at,
            is_thinned: false,
        }
    }

    /// Returns true if this version was permanently deleted. It remains as a tombstone without
    /// content that records when the version was current. Without the tombstone, a former path of
    /// the file would appear to have had the next version's content.
    pub fn is_expired(&self) -> bool {
        // The draft flag is free to serve as the marker, because drafts have no versions.
        self.node.draft
    }
}

/// A deleted node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deleted {
    /// The folder it was in.
    pub parent: NodeId,
    /// The name it had there.
    pub name: Name,
    /// The node; a deleted folder keeps its entries.
    pub node: NodeId,
    /// When it was deleted.
    pub at: Timestamp,
    /// True if the node still had other names, so that only this name was removed. This is not
    /// serialized, but derived from the kind of index key under which the record is stored.
    #[serde(skip)]
    pub had_other_links: bool,
}

/// A name that a node was moved away from, or under which it was deleted before it was restored.
/// Names that can still be restored are recorded as [`Deleted`] instead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerName {
    /// The folder the name was in.
    pub parent: NodeId,
    /// The name.
    pub name: Name,
    /// The node that had the name. It may be somewhere else now, or deleted.
    pub node: NodeId,
    /// When the node lost the name.
    pub moved_at: Timestamp,
}

impl From<Deleted> for FormerName {
    fn from(deletion: Deleted) -> Self {
        Self {
            parent: deletion.parent,
            name: deletion.name,
            node: deletion.node,
            moved_at: deletion.at,
        }
    }
}

/// A page of the names that nodes have lost. See [`CatalogHistory::removed_names_page`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemovedNamesPage {
    /// Each name with the node that had it. A page may be short or empty even if it is not the last
    /// page.
    pub names: Vec<(NodeId, Location)>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Vec<u8>>,
}

/// Records when a node acquired a name other than the one it was created with. Without such a
/// record, the node has had the name since its creation or since before the history begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    /// The node that got the name.
    pub node: NodeId,
    /// The time, by the clock of this catalog.
    pub at: Timestamp,
    /// How the node got the name.
    pub kind: ArrivalKind,
}

/// How a node got a name. Stored as the version, or as 0 for a creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub enum ArrivalKind {
    /// The node was created at this time, whatever its `btime` says.
    Created,
    /// An existing node got the name.
    Linked {
        /// The node's last version before it got the name. All recorded contents up to this version
        /// had been superseded by then.
        version: u64,
    },
}

impl From<u64> for ArrivalKind {
    fn from(stored: u64) -> Self {
        match stored {
            0 => Self::Created,
            version => Self::Linked { version },
        }
    }
}

impl From<ArrivalKind> for u64 {
    fn from(kind: ArrivalKind) -> Self {
        match kind {
            ArrivalKind::Created => 0,
            ArrivalKind::Linked { version } => version,
        }
    }
}

/// The history of a [`Catalog`](super::Catalog): old versions, deleted nodes, former names and
/// authors.
pub trait CatalogHistory {
    /// Returns the previous versions of a file, oldest first, including tombstones of permanently
    /// deleted versions.
    fn versions(&self, node: NodeId) -> Result<Vec<OldVersion>> {
        self.versions_page(node, None, usize::MAX)
    }

    /// Returns up to `limit` previous versions after `after`, oldest first. A file can have
    /// millions of versions; see also [`versions`](super::versions).
    fn versions_page(
        &self,
        node: NodeId,
        after: Option<&OldVersion>,
        limit: usize,
    ) -> Result<Vec<OldVersion>>;

    /// Returns all nodes deleted from a folder, sorted by name and then oldest first, optionally
    /// filtered by `name`. There can be millions; use [`Self::deleted_page`] or
    /// [`Self::deletions_at`] to paginate.
    fn deleted(&self, parent: NodeId, name: Option<&Name>) -> Result<Vec<Deleted>> {
        match name {
            Some(name) => self.deletions_at(&(parent, name.clone()), None, usize::MAX),
            None => self.deleted_page(parent, None, usize::MAX),
        }
    }

    /// Returns up to `limit` deletions from a folder that follow `after`, sorted by name and then
    /// oldest first.
    fn deleted_page(
        &self,
        parent: NodeId,
        after: Option<&Deleted>,
        limit: usize,
    ) -> Result<Vec<Deleted>>;

    /// Returns up to `limit` deletions of a name, oldest first, after `after`.
    fn deletions_at(
        &self,
        at: &Location,
        after: Option<&Deleted>,
        limit: usize,
    ) -> Result<Vec<Deleted>>;

    /// Returns up to `limit` deletions after `after` across all folders, sorted by folder, then
    /// name, then oldest first. Unlinks of files that still had other hard links are omitted.
    ///
    /// # Errors
    /// `Unsupported` on a device's mirror.
    fn all_deleted(&self, _after: Option<&Deleted>, _limit: usize) -> Result<Vec<Deleted>> {
        Err(Error::unsupported("only a server can list all deletions"))
    }

    /// Returns the first name after `after` that was ever removed from a folder, even if the node
    /// later got the name back.
    fn next_removed_name(&self, folder: NodeId, after: Option<&Name>) -> Result<Option<Name>>;

    /// Calls `visit` for each change in the history since `since`, in no particular order.
    ///
    /// # Errors
    /// `Unsupported` on a device's mirror, and any error that `visit` returns.
    fn for_each_past_change(
        &self,
        _since: Timestamp,
        _visit: &mut PastChangeVisitor<'_>,
    ) -> Result<()> {
        Err(Error::unsupported("only a server can list past changes"))
    }

    /// Returns up to `limit` of the names that nodes have lost by a move or a deletion, in no
    /// particular order. `after` is the [`RemovedNamesPage::next`] of the previous page. A name
    /// that is lost between two pages may be missing, and a name may be repeated.
    ///
    /// # Errors
    /// `Unsupported` on a device's mirror.
    fn removed_names_page(&self, _after: Option<&[u8]>, _limit: usize) -> Result<RemovedNamesPage> {
        Err(Error::unsupported("only a server can list removed names"))
    }

    /// Returns up to `limit` moves away from a name, oldest first, after `after`. Covers the
    /// retained history, except for moves made by Larder versions that did not record them.
    fn former_names(
        &self,
        at: &Location,
        after: Option<&FormerName>,
        limit: usize,
    ) -> Result<Vec<FormerName>>;

    /// Returns up to `limit` names in a folder that nodes have lost while they lived on under
    /// another name, in no particular order. These are former names and removed hard links. If
    /// `folder` is a file, returns the hard links that the file has lost.
    fn former_names_in(&self, folder: NodeId, limit: usize) -> Result<Vec<FormerName>>;

    /// Returns up to `limit` records of existing nodes acquiring a name, oldest first, after
    /// `after`.
    fn arrivals(
        &self,
        at: &Location,
        after: Option<&Arrival>,
        limit: usize,
    ) -> Result<Vec<Arrival>>;

    /// Returns the author of the changes made at this time, if known. The time is either a commit
    /// time or a timestamp that a commit set on a node. Authors are retained as long as the
    /// history, and for at least a year.
    fn author_at(&self, _time: Timestamp) -> Result<Author> {
        Ok(Author::default())
    }
}
