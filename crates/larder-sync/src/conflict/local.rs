//! Claimed → rewritten: reads nodes and their names in the local catalog, and finds names for copies.

use larder_core::{Error, ErrorKind, Name, Node, NodeId, NodeWithXattrs, Result, existing};
use larder_store::catalog::{CREATE_XATTRS_BYTES, Catalog, Location, entries};
use std::collections::HashSet;

/// The most names that are tried for a conflict copy.
const NAMES_MAX: u32 = 1000;

/// Returns a name that a node has here, or the last one that it had.
pub(super) fn location_of(catalog: &dyn Catalog, node: &Node) -> Result<Location> {
    if let Some(name) = &node.name {
        return Ok((node.parent, name.clone()));
    }
    // The last name that it got at the server is gone, but it has another one.
    if let Some(Node { parent, name: Some(name), .. }) = kept_node(catalog, node.id)? {
        return Ok((parent, name));
    }
    if let Some(known) = existing(catalog.names(node.id))?.and_then(|names| names.into_iter().next()) {
        return Ok(known);
    }
    // An earlier version of the program did not record it. That is rare enough to search the tree.
    let mut folders = vec![NodeId::ROOT];
    while let Some(folder) = folders.pop() {
        for entry in entries(catalog, folder) {
            let entry = entry?;
            if entry.node.id == node.id {
                return Ok((folder, entry.name));
            }
            folders.extend(entry.node.is_folder().then_some(entry.node.id));
        }
    }
    Ok((NodeId::ROOT, Name::new(node.id.to_string())?))
}

/// Returns a free name beside one that is taken: `name (label).ext`. The label says why.
pub(super) fn beside(catalog: &dyn Catalog, (parent, name): &Location, label: &str) -> Result<Location> {
    for number in 1..=NAMES_MAX {
        let name = match number {
            1 => name.labelled(label)?,
            _ => name.labelled(&format!("{label} {number}"))?,
        };
        if existing(catalog.lookup(*parent, &name))?.is_none() {
            return Ok((*parent, name));
        }
    }
    Err(Error::exists(format!("{NAMES_MAX} names for a copy of {name} are taken")))
}

/// Returns the local state of a node; `None` if it is unknown here.
pub(super) fn kept_node(catalog: &dyn Catalog, id: NodeId) -> Result<Option<Node>> {
    known(catalog.node(id))
}

/// Returns the node that a name leads to here; `None` if the name is free.
pub(super) fn kept_entry(catalog: &dyn Catalog, at: &Location) -> Result<Option<Node>> {
    known(catalog.lookup(at.0, &at.1))
}

/// Returns a node with as many of its extended attributes as one step carries; the rewrite sends the
/// others.
pub(super) fn with_xattrs(catalog: &dyn Catalog, node: Node) -> Result<NodeWithXattrs> {
    let mut xattrs = Vec::new();
    let mut bytes = 0;
    for name in catalog.xattrs(node.id)? {
        let value = catalog.xattr(node.id, &name)?;
        bytes += name.len() + value.len();
        if bytes > CREATE_XATTRS_BYTES {
            break;
        }
        xattrs.push((name, value));
    }
    Ok(NodeWithXattrs::new(node, xattrs))
}

/// Returns the names of a folder and of those above it, as far as they are known, or were known, here.
pub(super) fn old_names(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<Name>> {
    let mut names = Vec::new();
    let mut at = folder;
    // Two devices may have moved two folders into each other.
    let mut seen = HashSet::new();
    while at != NodeId::ROOT && seen.insert(at) {
        let Some(node) = kept_node(catalog, at)? else { break };
        let Some(name) = node.name else { break };
        names.push(name);
        at = node.parent;
    }
    names.reverse();
    Ok(names)
}

fn known(found: Result<Node>) -> Result<Option<Node>> {
    match found {
        Ok(node) => Ok(Some(node)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}
