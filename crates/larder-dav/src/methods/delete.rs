//! DELETE: removes a resource, with everything in it, in one commit. Source: RFC 4918 § 9.6.

use crate::body::Body;
use crate::call::{DavCall, Depth};
use crate::failure::Failure;
use crate::path::{FinalSymlink, FoundNode, Resolved};
use http::{Response, StatusCode};
use larder_core::{Error, Result};
use larder_drive::retry_on_conflict;
use larder_store::catalog::Unlink;
use larder_store::{Durability, Expect, Op};
use std::sync::Arc;

/// Handles DELETE. Any request body is ignored. See RFC 9110 § 9.3.5.
pub(crate) async fn delete(call: Arc<DavCall>) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    let queue = call.queue.clone();
    // On a concurrent change, resolve the URL and check the preconditions again, because clients
    // cannot handle such a conflict themselves.
    queue
        .call_checked(move || retry_on_conflict(Failure::is_concurrent_change, || remove(&call)))
        .await?;
    Ok(Body::empty_response(StatusCode::NO_CONTENT))
}

/// Resolves the URL and removes the resource that it currently names.
fn remove(call: &DavCall) -> Result<(), Failure> {
    call.lookup_budget.reset();
    let resolved = call.resolve(FinalSymlink::Keep)?;
    // Read a folder's change token before its tag is checked, so that the commit notices any
    // change after the check.
    let drive = &call.service.drive;
    let mut commits = drive.commits().clone();
    if let Resolved::Found(FoundNode { node, .. }) = &resolved
        && node.is_folder()
        && call.conditions.if_match.is_some()
    {
        commits = commits.if_unchanged(vec![node.id], drive.change_tokens(&[node.id])?);
    }
    call.conditions.check(call, &resolved)?;
    let mut expect = call.conditions.expectations(&resolved);

    let Resolved::Found(FoundNode { node, entry }) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    let Some((parent, name)) = entry else {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            "projects cannot be deleted over WebDAV",
        ));
    };
    // Depth is ignored for files, for which lftp sends 0. Source: RFC 4918 § 10.2.
    let is_shallow = matches!(call.depth()?, Some(Depth::Zero | Depth::One));
    if is_shallow && node.is_folder() {
        return Err(Failure::bad_request(
            "invalid Depth header: DELETE accepts only infinity",
        ));
    }

    // Require the name to still refer to this node, so that a file that a mount creates under the
    // same name in the meantime is not deleted.
    expect.push(Expect::Name(parent, name.clone(), Some(node.id)));
    let op = Op::Unlink {
        parent,
        name,
        mode: Unlink::Tree,
    };
    commits.commit(&call.actor(), expect, vec![op], Durability::Power)?;
    Ok(())
}
