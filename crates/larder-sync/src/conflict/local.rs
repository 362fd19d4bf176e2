//! Looks up nodes and names in the local catalog, and picks names for conflict copies.

use crate::mirror::none_if_gone;
use larder_core::{Error, GENERATION_XATTR, Name, Node, NodeId, NodeWithXattrs, Result, existing};
use larder_device_proto::MAX_XATTRS;
use larder_drive::conflict::copy_name;
use larder_drive::git;
use larder_store::catalog::{Catalog, Location, MAX_CREATE_XATTRS_BYTES, entries};
use std::collections::HashSet;

/// Maximum number of names to try for a conflict copy.
const MAX_NAME_ATTEMPTS: u32 = 1000;

/// Returns a current local name of a node, or the last name that it had.
pub(super) fn location_of(catalog: &dyn Catalog, node: &Node) -> Result<Location> {
    if let Some(name) = &node.name {
        return Ok((node.parent, name.clone()));
    }

    // A node has no `name` once its newest hard link is removed, so look for another link.
    if let Some(Node {
        parent,
        name: Some(name),
        ..
    }) = local_node(catalog, node.id)?
    {
        return Ok((parent, name));
    }
    if let Some(location) =
        existing(catalog.names(node.id))?.and_then(|names| names.into_iter().next())
    {
        return Ok(location);
    }
    // The catalog may not know the names of links made on the server. This is rare enough that
    // searching the tree is acceptable.
    let mut folders = vec![NodeId::ROOT];
    while let Some(folder) = folders.pop() {
        for entry in entries(catalog, folder) {
            let entry = entry?;
            if entry.node.id == node.id {
                return Ok((folder, entry.name));
            }
            if entry.node.is_folder() {
                folders.push(entry.node.id);
            }
        }
    }

    // No name is known, so make one up from the node's id.
    Ok((NodeId::ROOT, Name::new(node.id.to_string())?))
}

/// Returns an unused location for a conflict copy of the node at `at`.
pub(super) fn conflict_copy_location(
    catalog: &dyn Catalog,
    at: &Location,
    label: &str,
) -> Result<Location> {
    unused_sibling_name(catalog, &git::copy_location(catalog, at), label)
}

/// Returns an unused name of the form `name (label).ext`, in the same folder as a name that is
/// taken. The label tells the user why the new name was needed.
pub(super) fn unused_sibling_name(
    catalog: &dyn Catalog,
    (parent, name): &Location,
    label: &str,
) -> Result<Location> {
    for number in 1..=MAX_NAME_ATTEMPTS {
        let name = copy_name(name, label, number)?;
        if existing(catalog.lookup(*parent, &name))?.is_none() {
            return Ok((*parent, name));
        }
    }
    Err(Error::exists(format!(
        "{MAX_NAME_ATTEMPTS} names for a copy of {name} are taken"
    )))
}

/// Returns the local state of a node; `None` if it is unknown here.
pub(super) fn local_node(catalog: &dyn Catalog, id: NodeId) -> Result<Option<Node>> {
    none_if_gone(catalog.node(id))
}

/// Returns the node that a name refers to locally, or `None` if the name is unused.
pub(super) fn local_entry(catalog: &dyn Catalog, at: &Location) -> Result<Option<Node>> {
    none_if_gone(catalog.lookup(at.0, &at.1))
}

/// Returns a node with as many of its extended attributes as fit in one step. The rewrite sends the
/// rest.
pub(super) fn with_xattrs(catalog: &dyn Catalog, node: Node) -> Result<NodeWithXattrs> {
    let mut xattrs = Vec::new();
    let mut bytes = 0;
    for name in catalog.xattrs(node.id)? {
        let value = catalog.xattr(node.id, &name)?;
        bytes += name.len() + value.len();
        if bytes > MAX_CREATE_XATTRS_BYTES {
            break;
        }
        xattrs.push((name, value));
    }
    Ok(NodeWithXattrs::new(node, xattrs))
}

/// Like [`with_xattrs`], for a node that is created again after the server has purged it.
pub(super) fn next_generation(catalog: &dyn Catalog, node: Node) -> Result<NodeWithXattrs> {
    let mut created = with_xattrs(catalog, node)?;
    let generation = created.generation().wrapping_add(1).to_be_bytes();
    let xattrs = &mut created.xattrs;
    xattrs.retain(|(name, _)| name != GENERATION_XATTR);
    xattrs.insert(0, (GENERATION_XATTR.to_vec(), generation.to_vec()));

    // The attributes that no longer fit follow in entries of their own.
    xattrs.truncate(MAX_XATTRS);
    let size = |(name, value): &(Vec<u8>, Vec<u8>)| name.len() + value.len();
    while xattrs.iter().map(size).sum::<usize>() > MAX_CREATE_XATTRS_BYTES {
        xattrs.pop();
    }
    Ok(created)
}

/// Returns the path components of a folder, as far as its current or former ancestors are known
/// locally.
pub(super) fn last_known_path(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<Name>> {
    let mut names = Vec::new();
    let mut current = folder;
    // Two devices may have moved two folders into each other.
    let mut seen = HashSet::new();
    while current != NodeId::ROOT && !seen.contains(&current) {
        seen.insert(current);
        let Some(node) = local_node(catalog, current)? else {
            break;
        };
        let Some(name) = node.name else { break };
        names.push(name);
        current = node.parent;
    }
    names.reverse();
    Ok(names)
}
