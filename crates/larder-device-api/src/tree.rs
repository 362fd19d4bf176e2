//! Serves the tree: the project, single nodes, folder listings, and path lookups.

use crate::Service;
use crate::describe::{ANSWER_BYTES, describe, json_bytes, named, readable};
use http::{Response, StatusCode};
use larder_api::{Body, Failure, Query, answer};
use larder_core::{Error, ErrorKind, Name, NodeId, Result, stop};
use larder_drive::Drive;
use larder_protocol::{WireEntry, WireFound, WirePage, WireProject, text_of};
use larder_store::DirEntry;
use std::sync::Arc;

/// Entries in a page if the request has no limit.
const PAGE: usize = 1024;
/// The most entries in a page.
const PAGE_MAX: usize = 4096;

/// Returns the project's root, the caller's role, and a cursor of the change feed.
pub(crate) async fn project(service: Arc<Service>) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let asked = service.clone();
    let look = move || -> Result<WireProject> {
        // Read the cursor first: the feed then repeats any change made while the root is read.
        let cursor = asked.cursor_at(&drive.catalog().now()?)?;
        let root = describe(&drive, &named(&drive, NodeId::ROOT)?)?;
        Ok(WireProject { root, role: asked.role.name().to_owned(), cursor })
    };
    Ok(answer::json(StatusCode::OK, &service.lane.call(look).await?))
}

pub(crate) async fn node(service: Arc<Service>, id: NodeId) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let node = service.lane.call(move || describe(&drive, &readable(&drive, id)?)).await?;
    Ok(answer::json(StatusCode::OK, &node))
}

/// Returns a page of a folder's entries.
pub(crate) async fn entries(
    service: Arc<Service>,
    id: NodeId,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let after = query.after_name()?;
    let limit = query.limit(PAGE, PAGE_MAX)?;
    let drive = service.drive.clone();
    let takes_zstd = service.takes_zstd;
    let list = move || {
        folder(&drive, id)?;
        answer::long_json(&page(&drive, id, after, limit)?, takes_zstd)
    };
    Ok(service.lane.call(list).await?)
}

fn folder(drive: &Drive, id: NodeId) -> Result<()> {
    if readable(drive, id)?.is_folder() {
        Ok(())
    } else {
        Err(Error::new(ErrorKind::NotADirectory, format!("node {id} is not a folder")))
    }
}

fn page(drive: &Drive, id: NodeId, mut after: Option<Name>, limit: usize) -> Result<WirePage> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    loop {
        // One entry more than requested shows whether there is another page.
        let mut listed: Vec<DirEntry> = drive.catalog().list(id, after.as_ref(), limit + 1)?;
        let more = listed.len() > limit;
        listed.truncate(limit);
        after = listed.last().map(|last| last.name.clone());
        for entry in listed.into_iter().filter(|entry| !entry.node.draft) {
            stop::check()?;
            if bytes > ANSWER_BYTES {
                return Ok(WirePage { entries, more: true });
            }
            let node = describe(drive, &entry.node)?;
            bytes += json_bytes(&node);
            entries.push(WireEntry { name: text_of(entry.name.as_bytes()), node });
        }
        // Skip a page of drafts only: the client would have no name to continue from.
        if !more || !entries.is_empty() {
            return Ok(WirePage { entries, more });
        }
    }
}

/// Returns the node of each name in a path, as far as the path exists.
pub(crate) async fn lookup(
    service: Arc<Service>,
    id: NodeId,
    query: &Query<'_>,
) -> Result<Response<Body>, Failure> {
    let names = query.path()?;
    let drive = service.drive.clone();
    let look = move || {
        folder(&drive, id)?;
        Ok::<_, Error>(answer::json(StatusCode::OK, &find_names(&drive, id, &names)?))
    };
    Ok(service.lane.call(look).await?)
}

fn find_names(drive: &Drive, mut at: NodeId, names: &[Name]) -> Result<WireFound> {
    let mut entries = Vec::with_capacity(names.len());
    let mut bytes = 0;
    for name in names {
        // A shorter response would mean that the remaining names do not exist.
        if bytes > ANSWER_BYTES {
            return Err(Error::invalid("path: the response would be too long: look up fewer names at once"));
        }
        let node = match drive.lookup(at, name) {
            Ok(node) => node,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => break,
            Err(error) => return Err(error),
        };
        at = node.id;
        let node = describe(drive, &node)?;
        bytes += json_bytes(&node);
        entries.push(WireEntry { name: text_of(name.as_bytes()), node });
    }
    let complete = entries.len() == names.len();
    Ok(WireFound { entries, complete })
}
