//! Computes the path of a node for rule matching.

use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{DrivePath, Name, Node, NodeId, Result, existing};
use larder_store::Catalog;

/// The names from the root down to a node.
pub struct NodePath(Vec<Name>);

impl NodePath {
    /// Returns the path of `folder`. For a deleted folder, returns only the components that still
    /// exist.
    pub fn for_folder(catalog: &dyn Catalog, folder: NodeId) -> Result<Self> {
        Ok(Self(
            Self::folders(catalog, folder)?
                .into_iter()
                .map(|(_, name)| name)
                .collect(),
        ))
    }

    /// Returns the id and name of each folder from just below the root down to `folder`.
    pub fn folders(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<(NodeId, Name)>> {
        let mut folders = Vec::new();
        let mut current = folder;
        while current != NodeId::ROOT && folders.len() < MAX_PATH_DEPTH {
            let Some(node) = existing(catalog.node(current))? else {
                break;
            };
            let Some(name) = node.name else { break };
            folders.push((current, name));
            current = node.parent;
        }
        folders.reverse();
        Ok(folders)
    }

    /// Returns the path of `node`, using its most recently added name.
    pub fn for_node(catalog: &dyn Catalog, node: &Node) -> Result<Self> {
        if node.id == NodeId::ROOT {
            return Ok(Self(Vec::new()));
        }
        let mut path = Self::for_folder(catalog, node.parent)?;
        if let Some(name) = &node.name {
            path.0.push(name.clone());
        }
        Ok(path)
    }

    /// Converts the components to a `DrivePath`.
    pub fn into_path(self) -> DrivePath {
        self.0.into()
    }
}
