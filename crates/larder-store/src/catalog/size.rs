//! The size of a catalog, and its growth by operations.

use super::Op;
use larder_core::{Error, Location, NodeContent, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The size of a catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// Nodes, including deleted ones that the history still holds.
    pub nodes: u64,
    /// Bytes of their current contents, without holes.
    pub allocated_bytes: u64,
}

impl std::iter::Sum for Counts {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            nodes: sum.nodes.saturating_add(one.nodes),
            allocated_bytes: sum.allocated_bytes.saturating_add(one.allocated_bytes),
        })
    }
}

/// An upper bound of the size of a catalog's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownSize {
    /// [`CatalogOverview::used_bytes`], with deleted files that were not counted yet. So
    /// it is never too small.
    pub used_bytes: u64,
    /// True if no deleted file is among them.
    pub is_exact: bool,
}

impl Op {
    /// Returns the size of the content that the operation stores, without holes; 0 if it stores none.
    pub fn content_bytes(&self) -> u64 {
        let head = match self {
            Self::Create { node, .. } => match &node.content {
                NodeContent::File(head) => Some(head),
                _ => None,
            },
            Self::SetContent { head, .. } => Some(head),
            _ => None,
        };
        head.map_or(0, |head| head.allocated_bytes)
    }

    /// Returns the node that the operation restores if it is deleted.
    pub fn restored(&self) -> Option<NodeId> {
        match self {
            Self::Undelete { node, .. } | Self::Revive { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// What concerns a [`Catalog`](super::Catalog) as a whole: its size, and searches across all folders.
pub trait CatalogOverview {
    /// Returns the size of the catalog, without a scan.
    fn counts(&self) -> Result<Counts>;

    /// Returns [`Counts::allocated_bytes`] without the files that are deleted and only in the history. The
    /// first call reads every node; a later one reads the folders that were deleted since, or every node
    /// again if something was restored.
    fn used_bytes(&self) -> Result<u64>;

    /// Returns an upper bound of [`CatalogOverview::used_bytes`] without a scan.
    fn known_size(&self) -> Result<KnownSize> {
        Ok(KnownSize { used_bytes: self.counts()?.allocated_bytes, is_exact: false })
    }

    /// Returns up to `limit` names after `after`, sorted by folder and then in byte order. Names in deleted
    /// folders and names of drafts are included.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device, and by a view that hides names.
    fn all_names(&self, _after: Option<&Location>, _limit: usize) -> Result<Vec<Location>> {
        Err(Error::unsupported("only the catalog of a server lists all names"))
    }

    /// Returns the lowest node id from `from` on, including deleted nodes that the history still holds.
    fn first_node_from(&self, from: NodeId) -> Result<Option<NodeId>>;

    /// Returns the lowest id from `from` on of a node that may have extended attributes.
    fn first_xattrs_from(&self, from: NodeId) -> Result<Option<NodeId>> {
        Ok(Some(from))
    }

    /// Returns the newest ctime of all nodes, including deleted ones that the history still holds.
    /// Reads every node.
    fn newest_ctime(&self) -> Result<Timestamp>;

    /// Returns true if [`new_id`](super::Catalog::new_id) has returned this id, as far as the catalog
    /// remembers. Reserves none.
    ///
    /// # Errors
    /// `Unsupported` by the mirror of a device.
    fn was_given(&self, _id: NodeId) -> Result<bool> {
        Err(Error::unsupported("only the catalog of a server knows which ids it has assigned"))
    }
}
