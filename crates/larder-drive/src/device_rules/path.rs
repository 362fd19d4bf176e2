//! Finds the path of a node, which the rules match.

use larder_core::name::DEPTH_MAX;
use larder_core::{DrivePath, Name, Node, NodeId, Result, existing};
use larder_store::Catalog;

/// The names from the root down to a node.
pub struct NodePath(Vec<Name>);

impl NodePath {
    /// Returns the place of `folder`. For a deleted folder, only the names that are left of its path.
    pub fn of_folder(catalog: &dyn Catalog, folder: NodeId) -> Result<Self> {
        Ok(Self(Self::folders(catalog, folder)?.into_iter().map(|(_, name)| name).collect()))
    }

    /// Returns the folders from the root, exclusive, down to `folder`, each with its name.
    pub fn folders(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<(NodeId, Name)>> {
        let mut folders = Vec::new();
        let mut at = folder;
        while at != NodeId::ROOT && folders.len() < DEPTH_MAX {
            let Some(node) = existing(catalog.node(at))? else { break };
            let Some(name) = node.name else { break };
            folders.push((at, name));
            at = node.parent;
        }
        folders.reverse();
        Ok(folders)
    }

    /// Returns the place of `node` under the last name that it got.
    pub fn find(catalog: &dyn Catalog, node: &Node) -> Result<Self> {
        if node.id == NodeId::ROOT {
            return Ok(Self(Vec::new()));
        }
        let mut place = Self::of_folder(catalog, node.parent)?;
        place.0.extend(node.name.clone());
        Ok(place)
    }

    /// Converts the place to a path.
    pub fn path(self) -> DrivePath {
        self.0.into()
    }
}
