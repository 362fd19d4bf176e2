//! Finds cached content that the server cannot replace, because the content is damaged there or
//! belongs to a published folder.

use crate::SyncDeps;
use crate::mirror::none_if_gone;
use larder_core::{ChunkId, ManifestRoot, Name, NodeId, Result};
use larder_device_proto::{MAX_MISSING_QUERY_IDS, Origin};
use larder_store::catalog::{DirEntry, entries};
use std::collections::{HashMap, HashSet};

/// Returns the name of a file with cached chunks that `server` lacks, if there is such a file.
///
/// # Errors
/// Any error from the server or the store.
pub fn find_last_copy(deps: &SyncDeps, server: &dyn Origin) -> Result<Option<Name>> {
    let mut batch = HashMap::new();
    let mut folders = vec![NodeId::ROOT];
    // Concurrent moves can leave a cycle in a mirror.
    let mut visited = HashSet::new();
    while let Some(folder) = folders.pop() {
        for entry in entries(deps.mirror.local(), folder) {
            let Some(DirEntry { name, node }) = none_if_gone(entry)? else {
                break;
            };
            if node.is_folder() && visited.insert(node.id) {
                folders.push(node.id);
            }
            let Some(root) = node.manifest_root() else {
                continue;
            };

            for id in cached_chunks(deps, root)? {
                batch.insert(id, name.clone());
                if batch.len() == MAX_MISSING_QUERY_IDS
                    && let Some(name) = ask_server(server, std::mem::take(&mut batch))?
                {
                    return Ok(Some(name));
                }
            }
        }
    }
    ask_server(server, batch)
}

fn cached_chunks(deps: &SyncDeps, root: &ManifestRoot) -> Result<Vec<ChunkId>> {
    let manifest = deps.drive.contents().local_manifest(root)?;
    let ids = manifest.locate(0).map(|entry| entry.located().extent.id);
    let mut ids: Vec<ChunkId> = ids.filter(|id| !id.is_hole()).collect();

    let uncached: HashSet<ChunkId> = deps.drive.chunks().missing(&ids)?.into_iter().collect();
    ids.retain(|id| !uncached.contains(id));
    Ok(ids)
}

/// Returns the file of the first chunk that the server lacks.
fn ask_server(server: &dyn Origin, mut files: HashMap<ChunkId, Name>) -> Result<Option<Name>> {
    if files.is_empty() {
        return Ok(None);
    }
    let ids: Vec<ChunkId> = files.keys().copied().collect();
    let missing = server.missing(&ids)?;
    Ok(missing.first().and_then(|id| files.remove(id)))
}
