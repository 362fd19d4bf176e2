//! Fetches the chunks of many small files in a few requests, for folder sync and for downloads of
//! folders.

use crate::chunks::hash_mismatch_error;
use bytes::Bytes;
use larder_core::{ChunkId, ManifestRoot, NodeId, Result};
use larder_device_proto::{Cancel, FileChunk, MAX_FETCH_CHUNKS, Origin};
use std::collections::HashMap;

/// Adds the verified chunks of `files` to `chunks`, unless they are already there. The caller
/// bounds the total size of the files.
///
/// Chunks that are corrupt, absent from the server or listed in manifest pages are left out.
/// Request those per file, so that an error affects only that file.
///
/// # Errors
/// `Corrupt` for a chunk of the wrong length, or any error from the server. The chunks that arrived
/// before the error are kept.
pub fn fetch_small_files<'a>(
    origin: &dyn Origin,
    files: impl Iterator<Item = (NodeId, &'a ManifestRoot)>,
    chunks: &mut HashMap<ChunkId, Bytes>,
) -> Result<()> {
    let mut lengths = HashMap::new();
    let mut wanted = Vec::new();
    for (node, root) in files.filter(|(_, root)| root.depth == 0) {
        for extent in root.extents.iter().filter(|extent| !extent.id.is_hole()) {
            if !chunks.contains_key(&extent.id)
                && lengths.insert(extent.id, extent.len_bytes).is_none()
            {
                wanted.push(FileChunk {
                    node,
                    id: extent.id,
                });
            }
        }
    }
    for wanted in wanted.chunks(MAX_FETCH_CHUNKS) {
        origin.file_chunks(wanted, &Cancel::new(), &mut |index, body| {
            let Some(body) = body else { return Ok(()) };
            let id = wanted[index].id;
            // A device that publishes a file could declare short chunks and send long ones to
            // exhaust our memory.
            if lengths.get(&id) != Some(&(body.len() as u64)) {
                return Err(hash_mismatch_error());
            }
            if ChunkId::from_body(&body) == id {
                chunks.insert(id, body);
            }
            Ok(())
        })?;
    }
    Ok(())
}
