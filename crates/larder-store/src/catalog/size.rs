//! Catalog totals, and how operations add to them.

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
    fn sum<I: Iterator<Item = Self>>(iter: I) -> Self {
        iter.fold(Self::default(), |sum, counts| Self {
            nodes: sum.nodes.saturating_add(counts.nodes),
            allocated_bytes: sum.allocated_bytes.saturating_add(counts.allocated_bytes),
        })
    }
}

/// An upper bound of the size of a catalog's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeEstimate {
    /// [`CatalogOverview::used_bytes`] plus any deleted files that have not been subtracted yet, so
    /// it is never an underestimate.
    pub used_bytes: u64,
    /// True if `used_bytes` includes no deleted files.
    pub is_exact: bool,
}

impl Op {
    /// Returns the size of the content that the operation stores, without holes; 0 if it stores
    /// none.
    pub fn content_bytes(&self) -> u64 {
        match self {
            Self::Create { node, .. } => match &node.content {
                NodeContent::File(root) => root.allocated_bytes,
                _ => 0,
            },
            Self::SetContent { root, .. } => root.allocated_bytes,
            _ => 0,
        }
    }

    /// Returns the node that the operation restores if it is deleted.
    pub fn restored_node(&self) -> Option<NodeId> {
        match self {
            Self::Undelete { node, .. } | Self::Revive { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// Queries over a whole [`Catalog`](super::Catalog): totals, and scans across all folders.
pub trait CatalogOverview {
    /// Returns the size of the catalog, without a scan.
    fn counts(&self) -> Result<Counts>;

    /// Returns [`Counts::allocated_bytes`] excluding deleted files that exist only in the history.
    /// The first call scans every node. Later calls scan only the folders deleted since, unless
    /// something was restored, which requires another full scan.
    fn used_bytes(&self) -> Result<u64>;

    /// Returns an upper bound of [`CatalogOverview::used_bytes`] without a scan.
    fn estimate_size(&self) -> Result<SizeEstimate> {
        Ok(SizeEstimate {
            used_bytes: self.counts()?.allocated_bytes,
            is_exact: false,
        })
    }

    /// Returns up to `limit` names after `after`, sorted by folder and then bytewise. Names in
    /// deleted folders and names of drafts are included.
    ///
    /// # Errors
    /// `Unsupported` on a device's mirror, and on a view that hides names.
    fn all_names(&self, _after: Option<&Location>, _limit: usize) -> Result<Vec<Location>> {
        Err(Error::unsupported("only a server can list all names"))
    }

    /// Returns the lowest node id that is at least `from`, including deleted nodes that the history
    /// still holds.
    fn first_node_from(&self, from: NodeId) -> Result<Option<NodeId>>;

    /// Returns the lowest id that is at least `from` and belongs to a node that may have extended
    /// attributes.
    fn first_xattrs_from(&self, from: NodeId) -> Result<Option<NodeId>> {
        Ok(Some(from))
    }

    /// Returns the newest ctime of all nodes, including deleted ones that the history still holds.
    /// Reads every node.
    fn newest_ctime(&self) -> Result<Timestamp>;

    /// Returns true if [`new_id`](super::Catalog::new_id) has handed out or skipped this id, as
    /// far as the catalog remembers. Does not reserve an id.
    ///
    /// # Errors
    /// `Unsupported` on a device's mirror.
    fn was_id_assigned(&self, _id: NodeId) -> Result<bool> {
        Err(Error::unsupported(
            "only a server knows which ids it has assigned",
        ))
    }
}
