//! Finds the chunks that the members of one project can still reach. Unlike the marking for garbage
//! collection, this leaves out what was deleted permanently and only waits for the next purge.

use super::pages::{PageMarker, decode_node};
use super::{for_each_pair, keys, versioned_records};
use crate::chunks::ChunkStore;
use crate::kv::Kv;
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{ChunkId, Node, NodeId, Result};
use std::collections::{HashMap, HashSet};

/// Returns true if the project in `kv` has deleted something permanently since its last purge.
pub(crate) fn has_purge_marks(kv: &dyn Kv) -> Result<bool> {
    let marks = kv.keys(&keys::deleted_in_folder(NodeId::NOWHERE), None, 1)?;
    Ok(!marks.is_empty())
}

/// Calls `visit` for each chunk and page of the uploads, files and versions of the project in `kv`.
/// Returns false if some were missed, because a page is unreadable.
pub(crate) fn visit_retained_chunks(
    kv: &dyn Kv,
    chunks: &dyn ChunkStore,
    mut visit: impl FnMut(&ChunkId),
) -> Result<bool> {
    // Content moves from uploads to nodes to versions, so a concurrent commit cannot hide it.
    let mut pages = PageMarker::new(chunks, false);
    for_each_pair(kv, keys::RECORD_ROOTS, |_, value| {
        pages.mark(&versioned_records::decode_root(value)?, &mut visit)
    })?;

    let mut folders = HashMap::from([(NodeId::ROOT, false), (NodeId::NOWHERE, true)]);
    let mut purged_files = HashSet::new();
    for_each_pair(kv, keys::NODES, |_, value| {
        let node: Node = keys::decode(value)?;
        let Some(root) = node.manifest_root() else {
            return Ok(());
        };
        let has_one_name = node.nlink <= 1 && node.name.is_some();
        if has_one_name && is_purged(kv, node.parent, &mut folders)? {
            purged_files.insert(node.id);
            return Ok(());
        }
        pages.mark(root, &mut visit)
    })?;

    for_each_pair(kv, keys::VERSIONS, |_, value| {
        let version = decode_node(keys::VERSIONS, value)?;
        match version.manifest_root() {
            Some(root) if !purged_files.contains(&version.id) => pages.mark(root, &mut visit),
            _ => Ok(()),
        }
    })?;
    Ok(pages.unreadable_pages == 0)
}

/// Returns true if `folder` or an ancestor was deleted permanently. `known` caches the answers.
fn is_purged(kv: &dyn Kv, folder: NodeId, known: &mut HashMap<NodeId, bool>) -> Result<bool> {
    let mut walked = Vec::new();
    let mut current = folder;
    let is_purged = loop {
        if let Some(is_purged) = known.get(&current) {
            break *is_purged;
        }
        walked.push(current);
        match kv.get(&keys::node(current))? {
            Some(bytes) if walked.len() <= MAX_PATH_DEPTH => {
                current = keys::decode::<Node>(&bytes)?.parent;
            }
            _ => break false,
        }
    };
    known.extend(walked.into_iter().map(|id| (id, is_purged)));
    Ok(is_purged)
}
