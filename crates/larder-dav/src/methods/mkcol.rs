//! MKCOL: creates a folder. Source: RFC 4918 § 9.3.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::mtime::RequestedTime;
use crate::methods::options;
use crate::path::{FinalSymlink, Resolved};
use crate::{Incoming, whole};
use http::{Response, StatusCode};
use larder_core::{ErrorKind, Result};
use larder_drive::{WriteTarget, retry_on_conflict};
use std::sync::Arc;

/// Permissions of a new folder.
const FOLDER_MODE: u16 = 0o755;

/// Answers MKCOL.
pub(crate) async fn mkcol(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    if !whole(body).await?.is_empty() {
        return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "MKCOL takes no body"));
    }
    let mtime = RequestedTime::from_call(&call)?;
    let lane = call.lane.clone();
    // If another writer interferes, the URL is resolved and the preconditions are checked again.
    let attempt = move || create(&call, mtime);
    lane.change(move || retry_on_conflict(Failure::is_concurrent_change, attempt)).await
}

fn create(call: &DavCall, mtime: Option<RequestedTime>) -> Result<Response<Body>, Failure> {
    call.steps.begin(false);
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let expect = call.conditions.expectations(&resolved);
    let no_parent = |what: String| Failure::new(StatusCode::CONFLICT, what);
    let (parent, name) = match resolved {
        Resolved::Free { parent, name } => (parent, name),
        Resolved::Nowhere => return Err(no_parent("the folder above does not exist".into())),
        Resolved::Known(_) | Resolved::Top => return Err(options::not_allowed(call)),
    };
    let target =
        WriteTarget { parent, name, expect, mtime: mtime.map(RequestedTime::stored), mode: FOLDER_MODE };
    let made =
        call.service.drive.make_folder_at(&call.actor(), target).map_err(|error| match error.kind() {
            ErrorKind::NotFound => no_parent(error.to_string()),
            _ => error.into(),
        })?;
    let mut response = Body::empty_response(StatusCode::CREATED);
    call.service.identify(response.headers_mut(), made);
    if let Some(mtime) = mtime {
        mtime.confirm(response.headers_mut());
    }
    Ok(response)
}
