//! Reads the manifests of files at a server, and makes the errors of downloads.

use larder_core::{ChunkId, Error, ErrorKind, Head, LazyManifest, NodeId, Result};
use larder_protocol::{Cancel, FETCHED_MAX, Origin};
use std::collections::HashMap;

/// Returns the whole manifest of a file at the server.
///
/// # Errors
/// `Conflict` if the server no longer has a page of it; `Corrupt` for a wrong one; errors from the server.
pub(crate) fn fetch_manifest(origin: &dyn Origin, node: NodeId, head: &Head) -> Result<LazyManifest> {
    let mut manifest = LazyManifest::new(head)?;
    let all = 0..head.size_bytes;
    loop {
        let wanted = manifest.pages(&all, FETCHED_MAX);
        if wanted.is_empty() {
            return Ok(manifest);
        }
        let mut pages = HashMap::new();
        origin.chunks(node, &wanted, &Cancel::new(), &mut |at, body| {
            let body = body.ok_or_else(replaced)?;
            if ChunkId::from_body(&body) != wanted[at] {
                return Err(wrong_bytes());
            }
            pages.insert(wanted[at], body);
            Ok(())
        })?;
        manifest.expand_pages(&all, |id| Ok(pages.get(id).cloned()))?;
    }
}

/// Returns the error for a chunk that is gone: the server keeps those of earlier versions only as long as
/// their history.
pub(crate) fn replaced() -> Error {
    Error::conflict("the server no longer has this version of the file").advise("run the command again")
}

/// Returns the error for a chunk that has arrived with other bytes than its id says.
pub(crate) fn wrong_bytes() -> Error {
    Error::corrupt("the server sent a wrong chunk")
}

/// Converts an error of the disk about `what`. It is never `Unavailable`, which stands for the server.
pub(crate) fn disk_error(what: impl Into<String>, e: std::io::Error) -> Error {
    let kind = match Error::io("", e.kind().into()).kind() {
        ErrorKind::Unavailable => ErrorKind::Unsupported,
        kind => kind,
    };
    Error::new(kind, what).with_source(e)
}
