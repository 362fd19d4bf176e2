//! Finds the chunks that the members of one project can still reach, and those of content that was
//! deleted permanently and only waits for the next purge. Garbage collection marks both.

use super::pages::{PageMarker, decode_node};
use super::{for_each_pair, keys, versioned_records};
use crate::catalog::{Deleted, OldVersion, PurgedContent};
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

/// What a project has deleted permanently since its last purge.
#[derive(Default)]
pub(crate) struct PendingPurges {
    pub(crate) contents: Vec<PurgedContent>,
    /// True if files have left for another project. The catalog has forgotten their contents.
    pub(crate) has_withdrawn_files: bool,
}

/// Returns what the project in `kv` has deleted permanently since its last purge.
pub(crate) fn pending_purges(kv: &dyn Kv) -> Result<PendingPurges> {
    let mut pending = PendingPurges::default();
    for_each_pair(kv, &keys::deleted_in_folder(NodeId::NOWHERE), |_, value| {
        match keys::decode::<Deleted>(value)?.node {
            NodeId::NOWHERE => pending.has_withdrawn_files = true,
            node => pending.contents.push(PurgedContent::Tree(node)),
        }
        Ok(())
    })?;

    // A purged version is an interim content with a tombstone.
    for_each_pair(kv, keys::INTERIMS, |_, value| {
        let node = decode_node(keys::INTERIMS, value)?;
        if let Some(root) = node.manifest_root()
            && let Some(tombstone) = kv.get(&keys::version(node.id, node.version))?
            && !keys::decode::<OldVersion>(&tombstone)?.is_thinned
        {
            pending.contents.push(PurgedContent::Version(root.clone()));
        }
        Ok(())
    })?;
    Ok(pending)
}

/// Calls `visit` for each chunk and page of the `purged` contents of the project in `kv`.
pub(crate) fn visit_purged_chunks(
    kv: &dyn Kv,
    chunks: &dyn ChunkStore,
    purged: &[PurgedContent],
    mut visit: impl FnMut(&ChunkId),
) -> Result<()> {
    let mut pages = PageMarker::skipping_missing(chunks);
    let mut pending = Vec::new();
    for content in purged {
        match content {
            PurgedContent::Tree(top) => pending.push(*top),
            PurgedContent::Version(root) => pages.mark(root, &mut visit)?,
        }
    }

    let mut seen = HashSet::new();
    while let Some(id) = pending.pop() {
        let is_new = seen.insert(id);
        let Some(bytes) = kv.get(&keys::node(id))?.filter(|_| is_new) else {
            continue;
        };
        let node: Node = keys::decode(&bytes)?;

        if let Some(root) = node.manifest_root() {
            pages.mark(root, &mut visit)?;
            for prefix in [keys::versions(id), keys::interims(id)] {
                for_each_pair(kv, &prefix, |_, value| {
                    match keys::decode::<OldVersion>(value)?.node.manifest_root() {
                        Some(root) => pages.mark(root, &mut visit),
                        None => Ok(()),
                    }
                })?;
            }
        } else if node.is_folder() {
            for_each_pair(kv, &keys::entries(id), |_, value| {
                pending.push(keys::decode_id(value)?);
                Ok(())
            })?;
            for_each_pair(kv, &keys::deleted_in_folder(id), |_, value| {
                pending.push(keys::decode::<Deleted>(value)?.node);
                Ok(())
            })?;
        }
    }
    Ok(())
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
        if has_only_purged_names(kv, &node, &mut folders)? {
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

/// Returns true if all names of `file` are known, and were deleted permanently.
fn has_only_purged_names(
    kv: &dyn Kv,
    file: &Node,
    known: &mut HashMap<NodeId, bool>,
) -> Result<bool> {
    let Some(name) = &file.name else {
        return Ok(false);
    };
    if !is_purged(kv, file.parent, known)? {
        return Ok(false);
    }
    if file.nlink <= 1 {
        return Ok(true);
    }

    let mut purged_names = HashSet::from([(file.parent, name.clone())]);
    for_each_pair(kv, &keys::links(file.id), |key, _| {
        let (folder, name) = keys::parse_link(key)?;
        let entry = kv.get(&keys::entry(folder, &name))?;
        if entry.is_some_and(|id| id == file.id.0.to_be_bytes()) && is_purged(kv, folder, known)? {
            purged_names.insert((folder, name));
        }
        Ok(())
    })?;
    Ok(purged_names.len() >= file.nlink as usize)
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
