//! Fetches file manifests from a server, and defines the errors that downloads return.

use larder_core::{ChunkId, Error, ErrorKind, LazyManifest, ManifestRoot, NodeId, Result};
use larder_device_proto::{Cancel, MAX_FETCH_CHUNKS, Origin};
use std::collections::HashMap;

/// Fetches the complete manifest of a file from the server.
///
/// # Errors
/// `Conflict` if the server no longer has one of its pages, `Corrupt` if a page fails verification,
/// or any error from the server.
pub(crate) fn fetch_manifest(
    origin: &dyn Origin,
    node: NodeId,
    root: &ManifestRoot,
) -> Result<LazyManifest> {
    let mut manifest = LazyManifest::new(root)?;
    let whole_file = 0..root.size_bytes;
    loop {
        let wanted = manifest.unread_pages(&whole_file, MAX_FETCH_CHUNKS);
        if wanted.is_empty() {
            return Ok(manifest);
        }

        let mut pages = HashMap::new();
        origin.chunks(node, &wanted, &Cancel::new(), &mut |index, body| {
            let body = body.ok_or_else(version_gone_error)?;
            if ChunkId::from_body(&body) != wanted[index] {
                return Err(hash_mismatch_error());
            }
            pages.insert(wanted[index], body);
            Ok(())
        })?;
        manifest.expand_pages(&whole_file, |id| Ok(pages.get(id).cloned()))?;
    }
}

/// Returns the error for a chunk that no longer exists. The server keeps chunks of old versions
/// only until their history expires.
pub(crate) fn version_gone_error() -> Error {
    Error::conflict("the server no longer has this version of the file")
        .with_hint("run the command again")
}

/// Returns the error for a chunk whose data does not match its id.
pub(crate) fn hash_mismatch_error() -> Error {
    Error::corrupt("the server sent a corrupt chunk")
}

/// Converts a local I/O error, using `description` as the message. The kind is never
/// `Unavailable`, which is reserved for server failures.
pub(crate) fn disk_error(description: impl Into<String>, e: std::io::Error) -> Error {
    // This temporary error only serves to reuse the mapping of kinds in `Error::io`.
    let kind = match Error::io("", e.kind().into()).kind() {
        ErrorKind::Unavailable => ErrorKind::Unsupported,
        kind => kind,
    };
    Error::new(kind, description).with_source(e)
}
