//! Serves earlier versions of a file's content for the REST API.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::get;
use crate::path::{FoundNode, ParsedUrl, Resolved};
use http::Response;
use larder_core::{DrivePath, Error, Node};
use larder_drive::RestorePoint;
use std::sync::Arc;

/// A request extension that makes a GET return the content that the path had at this restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedRestorePoint(pub RestorePoint);

/// Returns the requested path and restore point, if the request is for an earlier version.
fn requested_version(call: &DavCall) -> Option<(DrivePath, RestorePoint)> {
    let RequestedRestorePoint(restore_point) = call.head.extensions.get()?;
    match &call.url {
        ParsedUrl::InProject { path, .. } => Some((path.clone(), *restore_point)),
        ParsedUrl::ServerRoot | ParsedUrl::ProjectList => None,
    }
}

/// Returns true if the request is for an earlier version.
pub(crate) fn is_requested(call: &DavCall) -> bool {
    requested_version(call).is_some()
}

/// Responds with the earlier version's content, or ranges of it.
pub(crate) async fn content(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let find = {
        let call = call.clone();
        move || find_version(&call)
    };
    let node = call.queue.call(find).await?;
    get::file(call, &node, call.url.name(&call.service.settings.projects)).await
}

/// Looks up the requested version of the file, and checks the preconditions against it.
fn find_version(call: &DavCall) -> Result<Node, Failure> {
    let (path, restore_point) =
        requested_version(call).ok_or_else(|| Error::not_found("no file was named"))?;
    let history = call.service.drive.history();
    let node = history.state_to_restore(&path, restore_point)?.node;
    if !node.is_file() {
        return Err(Error::not_found(format!("{path} was not a file at that time")).into());
    }

    let found = FoundNode {
        node: node.clone(),
        entry: None,
    };
    call.conditions.check(call, &Resolved::Found(found))?;
    Ok(node)
}
