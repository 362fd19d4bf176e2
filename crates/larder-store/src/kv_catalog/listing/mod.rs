//! Lists the entries of a folder by name.

use super::{KvCatalog, keys};
use crate::catalog::{Catalog, DirEntry};
use crate::kv::{KeyValue, Kv};
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result};

/// A listing reads a range of node ids with one scan if it holds at most this many ids per wanted node.
const RANGE_PER_NODE_MAX: usize = 2;

/// Returns up to `limit` entries after a name. Callers treat a short page as the last one, so this reads
/// on if entries are removed meanwhile.
pub(super) fn entries_after(
    catalog: &KvCatalog,
    parent: NodeId,
    after: Option<&Name>,
    limit: usize,
) -> Result<Vec<DirEntry>> {
    let mut from = after.map(|name| keys::entry(parent, name));
    let mut listed = Vec::new();
    loop {
        let wanted = limit - listed.len();
        let pairs = catalog.kv.scan(&keys::entries(parent), from.as_deref(), wanted)?;
        let is_last = pairs.len() < wanted;
        from = pairs.last().map(|(key, _)| key.clone()).or(from);
        listed.append(&mut entries_of(catalog, parent, pairs)?);
        if is_last || listed.len() == limit {
            return Ok(listed);
        }
    }
}

fn entries_of(catalog: &KvCatalog, parent: NodeId, pairs: Vec<KeyValue>) -> Result<Vec<DirEntry>> {
    if pairs.is_empty() && !catalog.node(parent)?.is_folder() {
        return Err(Error::new(ErrorKind::NotADirectory, format!("node {parent} is not a folder")));
    }
    let ids = pairs.iter().map(|(_, id)| keys::decode_id(id)).collect::<Result<Vec<_>>>()?;
    let nodes = nodes(catalog, &ids)?;
    let mut listed = Vec::with_capacity(pairs.len());
    for ((key, _), node) in pairs.iter().zip(nodes) {
        let name = keys::name_of(key)?;
        let node = match node.filter(|node| node.nlink > 0) {
            Some(node) => node,
            // The node was deleted since the scan. The name may lead to another one by now.
            None => match catalog.lookup(parent, &name) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found?,
            },
        };
        listed.push(DirEntry { name, node });
    }
    Ok(listed)
}

/// Returns the nodes of `ids`, in that order. Files created together have adjacent ids, and one scan
/// costs a third of single lookups.
fn nodes(catalog: &KvCatalog, ids: &[NodeId]) -> Result<Vec<Option<Node>>> {
    let (Some(first), Some(last)) = (ids.iter().min(), ids.iter().max()) else { return Ok(Vec::new()) };
    let range = (last.0 - first.0) as usize + 1;
    if ids.len() == 1 || range > RANGE_PER_NODE_MAX * ids.len() {
        return ids
            .iter()
            .map(|id| catalog.kv.get(&keys::node(*id))?.map(|node| keys::decode(&node)).transpose())
            .collect();
    }
    let before = keys::node(NodeId(first.0 - 1));
    let mut found = vec![None; range];
    for (key, value) in catalog.kv.scan(keys::NODES, Some(&before), range)? {
        let at = (keys::decode_id(&key[1..])?.0 - first.0) as usize;
        if at >= range {
            break;
        }
        found[at] = Some(value);
    }
    // Several names may lead to the same node.
    ids.iter().map(|id| found[(id.0 - first.0) as usize].as_deref().map(keys::decode).transpose()).collect()
}
