//! The records of a catalog's history: earlier versions, and names that nodes lost or got.

use larder_core::{Error, Location, Name, Node, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// Who made a commit, with the names of that time. The author is unknown if both are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Author {
    /// The name of the user.
    pub user: Option<String>,
    /// The name of the device, the app password or the share link.
    pub device: Option<String>,
}

/// Gets the folder of a change, and its time.
pub type PastChangeVisitor<'a> = dyn FnMut(NodeId, Timestamp) -> Result<()> + 'a;

/// A previous version of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldVersion {
    /// The node in that version.
    pub node: Node,
    /// The time at which this content was replaced, or at which the file lost a name while it had this
    /// content. Empty content is recorded only in the second case.
    pub until: Timestamp,
}

impl OldVersion {
    /// Returns true for a version that was deleted for good. It has no content any more, and only says when
    /// the file had it. Otherwise, a former path of the file would seem to have had the next content.
    pub fn is_expired(&self) -> bool {
        // Drafts have no versions.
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
    /// True if the node still had other names, so that only this name was removed. Derived from the
    /// kind of the key.
    #[serde(skip)]
    pub had_others: bool,
}

/// A name that a node left by a move. A name that was deleted is a [`Deleted`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerName {
    /// The folder the name was in.
    pub parent: NodeId,
    /// The name.
    pub name: Name,
    /// The node that had the name. It may be somewhere else now, or deleted.
    pub node: NodeId,
    /// When the node left the name.
    pub until: Timestamp,
}

/// The time at which a node got a name that it was not created with. Without such a record, the node has had
/// the name since it was created or since before the history begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    /// The node that got the name.
    pub node: NodeId,
    /// The time, by the clock of this catalog.
    pub at: Timestamp,
    /// The last version of the node before that. Recorded contents up to this version had ended by then.
    pub version: u64,
}

/// The history of a [`Catalog`](super::Catalog): old versions, deleted nodes, former names and authors.
pub trait CatalogHistory {
    /// Returns the previous versions of a file, oldest first, with those that were deleted for good.
    fn versions(&self, node: NodeId) -> Result<Vec<OldVersion>> {
        self.versions_page(node, None, usize::MAX)
    }

    /// Does the same for up to `limit` versions after the version `after`. A file may have millions; see also
    /// [`versions`](super::versions).
    fn versions_page(
        &self,
        node: NodeId,
        after: Option<&OldVersion>,
        limit: usize,
    ) -> Result<Vec<OldVersion>>;

    /// Returns all nodes that were deleted from a folder, by name, oldest first; with `name`, only nodes of
    /// that name. There may be millions, which [`Self::deleted_page`] and [`Self::deleted_as`] return in
    /// parts.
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
    /// `Unsupported` by the mirror of a device.
    fn all_deleted(&self, _after: Option<&Deleted>, _limit: usize) -> Result<Vec<Deleted>> {
        Err(Error::unsupported("only the catalog of a server lists all deletions"))
    }

    /// Returns the first name after `after` that a node has lost in a folder, also if it got the name back.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device.
    fn next_lost_name(&self, _folder: NodeId, _after: Option<&Name>) -> Result<Option<Name>> {
        Err(Error::unsupported("only the catalog of a server lists lost names"))
    }

    /// Calls `visit` for each change since `since` that the history has, in no particular order.
    ///
    /// # Errors
    /// Same as [`CatalogHistory::next_lost_name`]; errors of `visit`.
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
}
