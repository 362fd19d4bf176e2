//! The files and folders of a project whose transfers are paused. One record in the device's
//! catalog covers uploads, pins and fetches, including those that begin later.
//!
//! `larder-sync` writes the record, and keeps it current when files are saved, moved and deleted.

use larder_core::{Error, Location, Node, NodeId, Result, existing, name};
use larder_store::catalog::RawTable;
use larder_store::{Catalog, Op};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The paused files and folders, by node, so that a pause follows a rename.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausedPaths(pub BTreeMap<NodeId, Pause>);

/// Why a node is paused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pause {
    /// The user has paused the node.
    Requested,
    /// The user has paused the file, and an editor has since moved it away from this name. The
    /// next file with the name takes over the pause.
    MovedAside(Location),
    /// The file was paused, and a save has replaced it with this other file.
    ReplacedBy(NodeId),
    /// An older build has held this upload in its trash. It is read as [`Pause::Requested`].
    Trashed,
}

impl PausedPaths {
    /// The key of the record in [`RawTable::PushState`].
    pub const KEY: &[u8] = b"paused-paths";
    /// The maximum number of paused files and folders in a project.
    pub const MAX_LEN: usize = 1024;

    /// Reads the record.
    pub fn load(catalog: &dyn Catalog) -> Result<Self> {
        Self::decode(catalog.record(RawTable::PushState, Self::KEY)?)
    }

    /// Decodes the record, which is absent if nothing is paused.
    pub fn decode(record: Option<Vec<u8>>) -> Result<Self> {
        let Some(bytes) = record else {
            return Ok(Self::default());
        };
        let mut paths: Self = postcard::from_bytes(&bytes)
            .map_err(|e| Error::corrupt("unreadable list of paused files").with_source(e))?;

        for pause in paths.0.values_mut() {
            if *pause == Pause::Trashed {
                *pause = Pause::Requested;
            }
        }
        Ok(paths)
    }

    /// Returns the operation that stores the record.
    pub fn to_op(&self) -> Op {
        let encode = || postcard::to_vec(self).expect("plain values always encode");
        Op::SetRecord {
            table: RawTable::PushState,
            key: Self::KEY.to_vec(),
            value: (!self.0.is_empty()).then(encode),
        }
    }

    /// Returns the nodes that the user can resume.
    pub fn requested(&self) -> impl Iterator<Item = NodeId> {
        self.0
            .iter()
            .filter(|(_, pause)| matches!(pause, Pause::Requested | Pause::MovedAside(_)))
            .map(|(id, _)| *id)
    }

    /// Returns true if the user has paused the node `id`, or a folder above it.
    pub fn covers(&self, catalog: &dyn Catalog, id: NodeId) -> Result<bool> {
        let found = self.find(id, |id| existing(catalog.node(id)))?;
        Ok(found.is_some())
    }

    /// Returns the nearest pause at or above the node `id`.
    pub fn find(
        &self,
        mut id: NodeId,
        find_node: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<Option<(NodeId, &Pause)>> {
        if self.0.is_empty() {
            return Ok(None);
        }

        for _ in 0..=name::MAX_PATH_DEPTH {
            if let Some(pause) = self.0.get(&id) {
                return Ok(Some((id, pause)));
            }
            match find_node(id)? {
                Some(node) if id != NodeId::ROOT => id = node.parent,
                _ => break,
            }
        }
        Ok(None)
    }

    /// Ends the pause of a node, and of the files that it has replaced.
    pub fn remove(&mut self, id: NodeId) {
        self.0
            .retain(|node, pause| *node != id && *pause != Pause::ReplacedBy(id));
    }
}
