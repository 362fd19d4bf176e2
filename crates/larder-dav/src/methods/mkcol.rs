//! MKCOL: creates a folder. Source: RFC 4918 § 9.3.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::mtime::RequestedTime;
use crate::methods::options;
use crate::path::{FinalSymlink, Resolved};
use crate::{Incoming, read_xml_body};
use http::{Response, StatusCode};
use larder_core::{ErrorKind, Result};
use larder_drive::{WriteTarget, retry_on_conflict};
use std::sync::Arc;

/// Permissions of a new folder.
const FOLDER_MODE: u16 = 0o755;

/// Handles MKCOL.
pub(crate) async fn mkcol(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    if !read_xml_body(body).await?.is_empty() {
        return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "MKCOL takes no body"));
    }
    let mtime = RequestedTime::from_call(&call)?;
    let queue = call.queue.clone();
    // If another writer interferes, the URL is resolved and the preconditions are checked again.
    let attempt = move || create(&call, mtime);
    queue.call_checked(move || retry_on_conflict(Failure::is_concurrent_change, attempt)).await
}

fn create(call: &DavCall, mtime: Option<RequestedTime>) -> Result<Response<Body>, Failure> {
    call.lookup_budget.reset(false);
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let expect = call.conditions.expectations(&resolved);
    let no_parent = |message: String| Failure::new(StatusCode::CONFLICT, message);
    let (parent, name) = match resolved {
        Resolved::Vacant { parent, name } => (parent, name),
        Resolved::MissingParent => return Err(no_parent("the parent folder does not exist".into())),
        Resolved::Found(_) | Resolved::ProjectList => return Err(options::not_allowed(call)),
    };
    let target = WriteTarget {
        parent,
        name,
        expect,
        mtime: mtime.map(RequestedTime::to_timestamp),
        mode: FOLDER_MODE,
    };
    let folder =
        call.service.drive.make_folder_at(&call.actor(), target).map_err(|error| match error.kind() {
            ErrorKind::NotFound => no_parent(error.to_string()),
            _ => error.into(),
        })?;
    let mut response = Body::empty_response(StatusCode::CREATED);
    call.service.add_id_headers(response.headers_mut(), folder);
    if let Some(mtime) = mtime {
        mtime.confirm(response.headers_mut());
    }
    Ok(response)
}
