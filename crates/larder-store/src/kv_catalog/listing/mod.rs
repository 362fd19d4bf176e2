//! Lists the entries of a folder by name.

use super::{KvCatalog, keys};
use crate::catalog::{Catalog, DirEntry};
use crate::kv::Kv;
use larder_core::{Error, ErrorKind, Name, Node, NodeId, Result};

/// A listing loads its nodes with one range scan if the id range spans at most this many ids per
/// wanted node.
const MAX_SCANNED_IDS_PER_NODE: usize = 2;

/// Returns up to `limit` entries after a name. Callers treat a short page as the last one, so this
/// keeps reading if entries are removed concurrently.
pub(super) fn entries_after(
    catalog: &KvCatalog,
    parent: NodeId,
    after: Option<&Name>,
    limit: usize,
) -> Result<Vec<DirEntry>> {
    let mut from = after.map(|name| keys::entry(parent, name));
    let mut entries = Vec::new();
    loop {
        let wanted = limit - entries.len();
        let mut page = EntryKeys::default();
        catalog.kv.visit(
            &keys::entries(parent),
            from.as_deref(),
            wanted,
            &mut |key, id| {
                page.keys.extend_from_slice(key);
                page.key_ends.push(page.keys.len());
                page.ids.push(keys::decode_id(id)?);
                Ok(())
            },
        )?;
        if page.ids.is_empty() && !catalog.node(parent)?.is_folder() {
            return Err(Error::new(
                ErrorKind::NotADirectory,
                format!("node {parent} is not a folder"),
            ));
        }

        append_entries(catalog, parent, &page, &mut entries)?;
        if page.ids.len() < wanted || entries.len() == limit {
            return Ok(entries);
        }
        from = Some(page.key(page.ids.len() - 1).to_vec());
    }
}

/// The keys and node ids of a page of folder entries. The keys share one buffer, because allocating
/// each separately would be a large part of a listing's cost.
#[derive(Default)]
struct EntryKeys {
    keys: Vec<u8>,
    key_ends: Vec<usize>,
    ids: Vec<NodeId>,
}

impl EntryKeys {
    fn key(&self, index: usize) -> &[u8] {
        let start = if index == 0 {
            0
        } else {
            self.key_ends[index - 1]
        };
        &self.keys[start..self.key_ends[index]]
    }
}

fn append_entries(
    catalog: &KvCatalog,
    parent: NodeId,
    page: &EntryKeys,
    entries: &mut Vec<DirEntry>,
) -> Result<()> {
    entries.reserve(page.ids.len());
    for (index, node) in load_nodes(catalog, &page.ids)?.into_iter().enumerate() {
        let key = page.key(index);
        let name = match node.as_ref().and_then(|node| node.name.as_ref()) {
            Some(name) if name.as_bytes() == keys::name_bytes(key) => name.clone(),
            // A hard link's name can differ from the name stored in the node.
            _ => keys::parse_name(key)?,
        };

        let node = match node {
            Some(node) if node.nlink > 0 => node,
            // The node was deleted after the scan. The name may now refer to another node.
            _ => match catalog.lookup(parent, &name) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                found => found?,
            },
        };
        entries.push(DirEntry { name, node });
    }
    Ok(())
}

/// Returns the nodes of `ids`, in that order. Uses a range scan if the ids are close together, as
/// they are for files that were created together, because a scan costs a third as much as
/// individual lookups.
fn load_nodes(catalog: &KvCatalog, ids: &[NodeId]) -> Result<Vec<Option<Node>>> {
    let (Some(first), Some(last)) = (ids.iter().min(), ids.iter().max()) else {
        return Ok(Vec::new());
    };

    let range_len = (last.0 - first.0) as usize + 1;
    if ids.len() == 1 || range_len > MAX_SCANNED_IDS_PER_NODE * ids.len() {
        return ids.iter().map(|id| load_node(catalog, *id)).collect();
    }

    // The ids in scan order, with their positions in the result. Several names may refer to the
    // same node.
    let mut wanted: Vec<(NodeId, usize)> = ids.iter().copied().zip(0..).collect();
    wanted.sort_unstable();
    let mut wanted = wanted.into_iter().peekable();

    let before = keys::node(NodeId(first.0 - 1));
    let mut found = vec![None; ids.len()];
    catalog
        .kv
        .visit(keys::NODES, Some(&before), range_len, &mut |key, value| {
            let scanned = keys::decode_id(&key[keys::NODES.len()..])?;
            while let Some((id, position)) = wanted.next_if(|(id, _)| *id <= scanned) {
                if id == scanned {
                    found[position] = Some(keys::decode(value)?);
                }
            }
            Ok(())
        })?;
    Ok(found)
}

fn load_node(catalog: &KvCatalog, id: NodeId) -> Result<Option<Node>> {
    match catalog.kv.get(&keys::node(id))? {
        Some(bytes) => Ok(Some(keys::decode(&bytes)?)),
        None => Ok(None),
    }
}
