//! MKCOL: creates a folder. Source: RFC 4918 § 9.3.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::mtime::RequestedTime;
use crate::methods::options;
use crate::path::{FinalSymlink, ParsedUrl, Resolved};
use crate::{Incoming, read_xml_body};
use http::{Response, StatusCode};
use larder_core::{ErrorKind, Name, NodeId, Result};
use larder_drive::{WriteTarget, is_trash_name, retry_on_conflict};
use std::sync::Arc;

/// Permissions of a new folder.
const FOLDER_MODE: u16 = 0o755;
/// The header with which a Nextcloud client asks an upload to create its folders. The iOS app
/// relies on it since Nextcloud 33. Source: nextcloud/NextcloudKit, `NextcloudKit+Upload.swift`.
const AUTO_MKCOL_HEADER: &str = "x-nc-webdav-auto-mkcol";

/// Handles MKCOL.
pub(crate) async fn mkcol(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    if !read_xml_body(body).await?.is_empty() {
        return Err(Failure::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "MKCOL takes no body",
        ));
    }
    let mtime = RequestedTime::from_call(&call)?;
    let queue = call.queue.clone();
    // If another writer interferes, the URL is resolved and the preconditions are checked again.
    let attempt = move || create(&call, mtime);
    queue
        .call_checked(move || retry_on_conflict(Failure::is_concurrent_change, attempt))
        .await
}

/// Creates the missing folders above the URL of an upload, if the request asks for that.
pub(crate) async fn create_requested_parents(call: &Arc<DavCall>) -> Result<(), Failure> {
    if !call.service.is_nextcloud() || call.header_text(AUTO_MKCOL_HEADER)? != Some("1") {
        return Ok(());
    }
    let queue = call.queue.clone();
    let call = call.clone();
    let create = move || -> Result<(), Failure> {
        call.lookup_budget.reset();
        if let Resolved::MissingParent = call.resolve(FinalSymlink::Follow)?
            && let ParsedUrl::InProject { path, .. } = &call.url
            && let Some((parent, _)) = path.split()
        {
            call.conditions.check(&call, &Resolved::MissingParent)?;
            if let Some(top) = parent.names().first() {
                reject_trash(NodeId::ROOT, top)?;
            }
            call.service
                .drive
                .make_folders(&call.actor(), &parent, FOLDER_MODE)?;
        }
        Ok(())
    };
    queue.call_checked(create).await
}

/// Rejects a desktop's trash folder in a project's root, which all members would share and which
/// would never expire. The desktop then deletes files instead, and the history keeps them.
pub(super) fn reject_trash(parent: NodeId, name: &Name) -> Result<(), Failure> {
    if parent == NodeId::ROOT && is_trash_name(name.as_bytes()) {
        let message = "a project has no trash folder: deleted files stay in its history";
        return Err(Failure::new(StatusCode::FORBIDDEN, message));
    }
    Ok(())
}

fn create(call: &DavCall, mtime: Option<RequestedTime>) -> Result<Response<Body>, Failure> {
    call.lookup_budget.reset();
    let resolved = call.resolve(FinalSymlink::Follow)?;
    call.conditions.check(call, &resolved)?;
    let expect = call.conditions.expectations(&resolved);

    let no_parent = |message: String| Failure::new(StatusCode::CONFLICT, message);
    let (parent, name) = match resolved {
        Resolved::Vacant { parent, name } => (parent, name),
        Resolved::MissingParent => {
            return Err(no_parent("the parent folder does not exist".into()));
        }
        Resolved::Found(_) | Resolved::ProjectList => return Err(options::not_allowed(call)),
    };
    reject_trash(parent, &name)?;

    let target = WriteTarget {
        parent,
        name,
        expect,
        mtime: mtime.map(RequestedTime::to_timestamp),
        mode: FOLDER_MODE,
    };
    let folder = call
        .service
        .drive
        .make_folder_at(&call.actor(), target)
        .map_err(|error| match error.kind() {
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
