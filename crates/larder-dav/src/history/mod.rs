//! Deleted files and earlier versions for Nextcloud clients. Both are resources with their own
//! URLs, which a client can read, or restore by moving them to a folder named `restore`. Deleted
//! files can also be deleted permanently. The work is done by the drive's history, which the REST
//! API uses too.
//!
//! Sources: the "Trashbin" and "Versions" pages of Nextcloud's WebDAV documentation;
//! nextcloud/android-library.

mod listing;
pub(crate) mod restore_point;
mod trash;
mod versions;

use crate::Incoming;
use crate::body::Body;
use crate::call::{DavCall, Depth, read_only_error};
use crate::dialect::HistoryTarget;
use crate::failure::Failure;
use crate::methods::nextcloud::ListKind;
use crate::methods::propfind::{self, FirstBatch, MultistatusBody};
use crate::methods::responses::ResponseWriter;
use crate::methods::{get, options};
use crate::path::{FoundNode, Resolved};
use http::header::{self, HeaderValue};
use http::{Response, StatusCode, Uri};
use larder_core::{Error, Node, NodeId, Role};
use larder_drive::{Drive, is_in_tree, retry_on_conflict};
use listing::{HistoryListing, PageSource};
use std::collections::VecDeque;
use std::sync::Arc;

/// Handles a request for the history item `target`.
pub(crate) async fn response(
    call: Arc<DavCall>,
    target: HistoryTarget,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    match call.method().as_str() {
        "OPTIONS" => options::options(&call).await,
        "PROPFIND" => list(&call, target, body).await,
        "GET" | "HEAD" => content(&call, target).await,
        "COPY" | "MOVE" => restore(call, target).await,
        "DELETE" => purge(call, target).await,
        _ => Err(options::not_allowed(&call)),
    }
}

/// Lists deleted files, or the versions of a file.
async fn list(
    call: &Arc<DavCall>,
    target: HistoryTarget,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let requested = propfind::read_request(call, body).await?;
    let is_depth_zero = call.depth()? == Some(Depth::Zero);
    let has_many_resources = true;
    let responses = ResponseWriter::new(call, requested, has_many_resources);
    let call_clone = call.clone();
    let (responses, mut entries) = call
        .queue
        .call(move || start_listing(&call_clone, target, responses))
        .await?;
    if is_depth_zero {
        entries.source = PageSource::Done;
        entries.page.clear();
    }
    propfind::stream_multistatus(
        call,
        MultistatusBody { responses, entries },
        FirstBatch::OnWorker,
    )
    .await
}

/// Starts the response with the resource that `target` names, and returns a listing of the
/// remaining entries.
fn start_listing(
    call: &DavCall,
    target: HistoryTarget,
    mut responses: ResponseWriter,
) -> Result<(ResponseWriter, HistoryListing), Failure> {
    let service = &call.service;
    let path = call.head.uri.path().trim_end_matches('/');
    let href = format!("{}{path}/", service.settings.base_path).into_bytes();
    let mut entries = HistoryListing {
        service: service.clone(),
        user: call.user.clone(),
        href,
        page: VecDeque::new(),
        source: PageSource::Done,
    };

    match target {
        HistoryTarget::Deleted(id) => {
            let (node, deleted) = trash::find(&service.drive, service.node_from_file_id(id))?;
            if node.is_folder() {
                entries.source = PageSource::Children {
                    folder: node.id,
                    after: None,
                    deleted_at: deleted.at,
                };
            } else {
                // A file's URL has no trailing slash.
                entries.href.pop();
            }

            let deletion = entries.deletion(&node, deleted.at)?;
            responses.begin(&[&entries.href], node.name.clone(), node);
            responses.mark_as_deleted(deletion);
            return Ok((responses, entries));
        }
        HistoryTarget::Versions(id) => {
            entries.page = versions::items(&service.drive, service.node_from_file_id(id))?;
        }
        HistoryTarget::Version(..) | HistoryTarget::Current(_) => {
            return Err(options::not_allowed(call));
        }
        HistoryTarget::Trash => {
            entries.source = PageSource::Projects {
                project: 0,
                after: None,
            }
        }
    }

    // The listing itself is not a node, so it is given the properties of a read-only folder.
    responses.begin(&[&entries.href], None, service.drive.node(NodeId::ROOT)?);
    responses.mark_as_list(ListKind::History);
    Ok((responses, entries))
}

/// Returns the content of a deleted file, or of a version.
async fn content(call: &Arc<DavCall>, target: HistoryTarget) -> Result<Response<Body>, Failure> {
    let call_clone = call.clone();
    let node = call
        .queue
        .call(move || find_node(&call_clone, target))
        .await?;
    if !node.is_file() {
        return Err(options::not_allowed(call));
    }
    let mut response = get::file(call, &node, node.name.clone()).await?;
    response.headers_mut().insert(
        header::CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment"),
    );
    Ok(response)
}

fn find_node(call: &DavCall, target: HistoryTarget) -> Result<Node, Failure> {
    let service = &call.service;
    let node = match target {
        HistoryTarget::Version(id, mtime_secs) => {
            let file = service.node_from_file_id(id);
            let (_, version) = versions::find(&service.drive, file, mtime_secs)?;
            version.node
        }
        HistoryTarget::Deleted(id) => {
            let (node, _) = trash::find(&service.drive, service.node_from_file_id(id))?;
            node
        }
        HistoryTarget::Current(id) => live_node(&service.drive, service.node_from_file_id(id))?,
        HistoryTarget::Trash | HistoryTarget::Versions(_) => {
            return Err(options::not_allowed(call));
        }
    };
    call.conditions.check(
        call,
        &Resolved::Found(FoundNode {
            node: node.clone(),
            entry: None,
        }),
    )?;
    Ok(node)
}

/// Returns the node with this ID. Fails with 404 if it has been deleted.
fn live_node(drive: &Drive, id: NodeId) -> Result<Node, Failure> {
    if !is_in_tree(drive.catalog(), id)? {
        return Err(Error::not_found("there is no such file").into());
    }
    Ok(drive.node(id)?)
}

/// Restores a deleted file or an earlier version.
async fn restore(call: Arc<DavCall>, target: HistoryTarget) -> Result<Response<Body>, Failure> {
    let destination = call
        .header_text("destination")?
        .and_then(|destination| destination.parse::<Uri>().ok());
    if !destination.is_some_and(|destination| is_restore_destination(destination.path())) {
        let message = "Destination: expected the `restore` folder, which returns files to their \
                       original locations";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }
    if call.role() == Role::Viewer {
        return Err(read_only_error(&call.service.drive));
    }

    let queue = call.queue.clone();
    let attempt = move || match target {
        HistoryTarget::Version(id, mtime_secs) => {
            versions::restore(&call, call.service.node_from_file_id(id), mtime_secs)
        }
        HistoryTarget::Deleted(id) => trash::restore(&call, call.service.node_from_file_id(id)),
        HistoryTarget::Trash | HistoryTarget::Versions(_) | HistoryTarget::Current(_) => {
            Err(options::not_allowed(&call))
        }
    };
    queue
        .call_checked(move || retry_on_conflict(Failure::is_concurrent_change, attempt))
        .await?;
    Ok(Body::empty_response(StatusCode::CREATED))
}

/// Returns true for a URL path such as `/remote.php/dav/trashbin/anna/restore/name`.
fn is_restore_destination(path: &str) -> bool {
    let names: Vec<&str> = path.trim_end_matches('/').split('/').collect();
    matches!(
        names[..],
        [.., "trashbin" | "versions", _user, "restore", _name]
    )
}

/// Permanently deletes one item in the trash, or empties the trash.
async fn purge(call: Arc<DavCall>, target: HistoryTarget) -> Result<Response<Body>, Failure> {
    let queue = call.queue.clone();
    let attempt = move || match target {
        HistoryTarget::Trash => trash::purge_all(&call),
        HistoryTarget::Deleted(id) => trash::purge(&call, call.service.node_from_file_id(id)),
        HistoryTarget::Versions(_) | HistoryTarget::Version(..) | HistoryTarget::Current(_) => {
            Err(options::not_allowed(&call))
        }
    };
    queue
        .call_checked(move || retry_on_conflict(Failure::is_concurrent_change, attempt))
        .await?;
    Ok(Body::empty_response(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_only_the_restore_folder() {
        for (path, expected) in [
            ("/remote.php/dav/trashbin/anna/restore/a.txt", true),
            ("/drive/remote.php/dav/versions/anna/restore/target", true),
            ("/remote.php/dav/trashbin/anna/restore/folder/", true),
            ("/remote.php/dav/files/anna/restore/a.txt", false),
            ("/remote.php/dav/trashbin/anna/trash/1", false),
            ("restore/x", false),
        ] {
            assert_eq!(is_restore_destination(path), expected, "{path}");
        }
    }
}
