//! The records of a catalog's history: earlier versions, and names that nodes lost or got.

use larder_core::{Name, Node, NodeId, Result, Timestamp};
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
