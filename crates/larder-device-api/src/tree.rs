//! Serves the tree: the project, single nodes, folder listings, and path lookups.

use crate::Service;
use crate::describe::{RESPONSE_BUDGET_BYTES, describe, json_bytes, linked_node, readable_node};
use http::{Response, StatusCode};
use larder_api_common::{Body, Failure, Query, response};
use larder_core::{Error, ErrorKind, Name, NodeId, Result, stop};
use larder_device_proto::{WireEntry, WirePage, WireProject, WireResolvedPath, escape_bytes};
use larder_drive::Drive;
use larder_store::DirEntry;
use std::sync::Arc;

/// Default number of entries per page.
const DEFAULT_PAGE_ENTRIES: usize = 1024;
/// Maximum number of entries per page.
const MAX_PAGE_ENTRIES: usize = 4096;

/// Returns the project's root node, the caller's role, and a change feed cursor.
pub(crate) async fn project(service: Arc<Service>) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let shared = service.clone();
    let read = move || -> Result<WireProject> {
        // Read the cursor first, so that the feed replays any change made while the root is being read.
        let cursor = shared.encode_cursor(&drive.catalog().latest_cursor()?)?;
        let root = describe(&drive, &linked_node(&drive, NodeId::ROOT)?)?;
        Ok(WireProject { root, role: shared.role.name().to_owned(), cursor })
    };
    Ok(response::json(StatusCode::OK, &service.queue.call(read).await?))
}

pub(crate) async fn node(service: Arc<Service>, id: NodeId) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let node = service.queue.call(move || describe(&drive, &readable_node(&drive, id)?)).await?;
    Ok(response::json(StatusCode::OK, &node))
}

/// Returns a page of a folder's entries.
pub(crate) async fn entries(
    service: Arc<Service>,
    id: NodeId,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let after = query.after_name()?;
    let limit = query.limit(DEFAULT_PAGE_ENTRIES, MAX_PAGE_ENTRIES)?;
    let drive = service.drive.clone();
    let accepts_zstd = service.accepts_zstd;
    let list = move || {
        ensure_folder(&drive, id)?;
        response::large_json(&list_page(&drive, id, after, limit)?, accepts_zstd)
    };
    Ok(service.queue.call(list).await?)
}

fn ensure_folder(drive: &Drive, id: NodeId) -> Result<()> {
    if readable_node(drive, id)?.is_folder() {
        Ok(())
    } else {
        Err(Error::new(ErrorKind::NotADirectory, format!("node {id} is not a folder")))
    }
}

fn list_page(drive: &Drive, id: NodeId, mut after: Option<Name>, limit: usize) -> Result<WirePage> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    loop {
        // Request one extra entry to find out whether there is another page.
        let mut listed: Vec<DirEntry> = drive.catalog().list(id, after.as_ref(), limit + 1)?;
        let more = listed.len() > limit;
        listed.truncate(limit);
        after = listed.last().map(|last| last.name.clone());
        for entry in listed.into_iter().filter(|entry| !entry.node.draft) {
            stop::check()?;
            if bytes > RESPONSE_BUDGET_BYTES {
                return Ok(WirePage { entries, more: true });
            }
            let node = describe(drive, &entry.node)?;
            bytes += json_bytes(&node);
            entries.push(WireEntry { name: escape_bytes(entry.name.as_bytes()), node });
        }
        // Skip a page that only contains drafts, because the client would have no name to continue from.
        if !more || !entries.is_empty() {
            return Ok(WirePage { entries, more });
        }
    }
}

/// Resolves a path, returning the node for each component up to the first one that does not exist.
pub(crate) async fn lookup(
    service: Arc<Service>,
    id: NodeId,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let names = query.path()?;
    let drive = service.drive.clone();
    let read = move || {
        ensure_folder(&drive, id)?;
        Ok::<_, Error>(response::json(StatusCode::OK, &resolve_path(&drive, id, &names)?))
    };
    Ok(service.queue.call(read).await?)
}

fn resolve_path(drive: &Drive, mut parent: NodeId, names: &[Name]) -> Result<WireResolvedPath> {
    let mut entries = Vec::with_capacity(names.len());
    let mut bytes = 0;
    for name in names {
        // Fail rather than truncate, because a shorter response would mean that the remaining names do not
        // exist.
        if bytes > RESPONSE_BUDGET_BYTES {
            return Err(Error::invalid("path: the response would be too long: look up fewer names at once"));
        }
        let node = match drive.lookup(parent, name) {
            Ok(node) => node,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => break,
            Err(error) => return Err(error),
        };
        parent = node.id;
        let node = describe(drive, &node)?;
        bytes += json_bytes(&node);
        entries.push(WireEntry { name: escape_bytes(name.as_bytes()), node });
    }
    let complete = entries.len() == names.len();
    Ok(WireResolvedPath { entries, complete })
}
