//! Forwarding records for folders that have become projects. Such a folder stays in the history
//! like a deleted one, but restoring it would create a second copy that diverges from the project.

use super::{Catalog, Location, Op, RawTable};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{ChunkId, Error, NodeId, ProjectNumber, Result, existing};

/// Returns the operations that record that `folder`, which the same commit removes from `location`,
/// has become `project`.
pub fn record_ops(folder: NodeId, location: &Location, project: ProjectNumber) -> [Op; 2] {
    [folder.0.to_be_bytes().to_vec(), location_key(location)].map(|key| Op::SetRecord {
        table: RawTable::Forwardings,
        key,
        value: Some(project.0.to_be_bytes().to_vec()),
    })
}

/// Returns the project that a node has moved to. Returns `None` for a node that is in the tree, or
/// that left the tree through an ordinary deletion.
pub fn project_of(catalog: &dyn Catalog, node: NodeId) -> Result<Option<ProjectNumber>> {
    let mut current = node;
    for _ in 0..MAX_PATH_DEPTH {
        if current == NodeId::ROOT {
            break;
        }
        match existing(catalog.node(current))? {
            Some(node) if node.nlink > 0 => current = node.parent,
            _ => return read(catalog, &current.0.to_be_bytes()),
        }
    }
    Ok(None)
}

/// Returns the last project that was made from a folder at `location`.
pub fn project_at(catalog: &dyn Catalog, location: &Location) -> Result<Option<ProjectNumber>> {
    read(catalog, &location_key(location))
}

fn location_key((parent, name): &Location) -> Vec<u8> {
    // A name can be too long for a key.
    let name_hash = ChunkId::from_body(name.as_bytes());
    [&parent.0.to_be_bytes()[..], &name_hash.0].concat()
}

fn read(catalog: &dyn Catalog, key: &[u8]) -> Result<Option<ProjectNumber>> {
    let Some(value) = catalog.record(RawTable::Forwardings, key)? else {
        return Ok(None);
    };
    let bytes = value
        .try_into()
        .map_err(|_| Error::corrupt("invalid split record"))?;
    Ok(Some(ProjectNumber(u32::from_be_bytes(bytes))))
}
