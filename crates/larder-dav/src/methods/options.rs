//! OPTIONS, and the lists of methods that a user may use on a resource. A new method must be added
//! to these lists and to `dispatch` in `lib.rs`. The `error_details` module adds the same lists to
//! every 405 response.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::path::{FinalSymlink, FoundNode, ParsedUrl, Resolved};
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use larder_core::Role;
use std::sync::Arc;

/// The compliance classes, in a single header line because some clients read only one. The last
/// entry advertises that clients may set the `executable` property, which cadaver and davfs2 look
/// for. Sources: RFC 4918 § 10.1 and § 18; sabre/dav; Apache mod_dav_fs.
const CLASSES: HeaderValue = HeaderValue::from_static(
    "1, 2, 3, sabredav-partialupdate, <http://apache.org/dav/propset/fs/1>",
);

const FILE_METHODS: &str =
    "OPTIONS, GET, HEAD, PUT, PATCH, DELETE, PROPFIND, PROPPATCH, COPY, MOVE, LOCK, UNLOCK";
const FOLDER_METHODS: &str =
    "OPTIONS, GET, HEAD, DELETE, PROPFIND, PROPPATCH, COPY, MOVE, LOCK, UNLOCK";
const ROOT_METHODS: &str = "OPTIONS, GET, HEAD, PROPFIND, PROPPATCH, COPY, LOCK, UNLOCK";
const READ_ONLY_METHODS: &str = "OPTIONS, GET, HEAD, PROPFIND";
const UNMAPPED_METHODS: &str = "OPTIONS, PUT, MKCOL, LOCK";
const UNMAPPED_FOLDER_METHODS: &str = "OPTIONS, MKCOL, LOCK";
const OPTIONS_ONLY: &str = "OPTIONS";
const HISTORY_METHODS: &str = "OPTIONS, GET, HEAD, PROPFIND, COPY, MOVE, DELETE";

/// Handles OPTIONS.
pub(crate) async fn options(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert("dav", CLASSES);
    headers.insert("ms-author-via", HeaderValue::from_static("DAV"));
    headers.insert(
        "accept-patch",
        HeaderValue::from_static("application/x-sabredav-partialupdate"),
    );
    headers.insert(header::ALLOW, allow_header(call).await?);
    Ok(response)
}

/// Returns a 405 for a method that the resource does not allow.
pub(crate) fn not_allowed(call: &DavCall) -> Failure {
    let message = format!("{} is not allowed on this resource", call.method());
    Failure::new(StatusCode::METHOD_NOT_ALLOWED, message)
}

/// Returns the value of the Allow header for this user and resource.
pub(crate) async fn allow_header(call: &Arc<DavCall>) -> Result<HeaderValue, Failure> {
    if call.service.history().is_some() {
        return Ok(HeaderValue::from_static(HISTORY_METHODS));
    }
    let methods = methods(call).await?;
    if !call.service.is_nextcloud() {
        return Ok(HeaderValue::from_static(methods));
    }
    // Nextcloud clients can list favorites under any URL. The Android app searches only if SEARCH
    // is listed.
    let search = if call.url == ParsedUrl::ProjectList {
        ", SEARCH"
    } else {
        ""
    };
    Ok(HeaderValue::try_from(format!("{methods}{search}, REPORT"))
        .expect("method names are visible ASCII"))
}

/// Returns the methods that this user may use on the file, folder or unmapped URL, regardless of
/// the client's dialect.
async fn methods(call: &Arc<DavCall>) -> Result<&'static str, Failure> {
    let resolved = call
        .run_lookup(|call| Ok(call.resolve(FinalSymlink::Follow)?))
        .await?;
    let may_write = call.role() != Role::Viewer;
    // PUT does not accept a URL that ends with a slash.
    let has_slash = matches!(
        call.url,
        ParsedUrl::InProject {
            has_trailing_slash: true,
            ..
        }
    );
    Ok(match resolved {
        Resolved::Vacant { .. } | Resolved::MissingParent if !may_write => OPTIONS_ONLY,
        Resolved::Vacant { .. } | Resolved::MissingParent if has_slash => UNMAPPED_FOLDER_METHODS,
        Resolved::Vacant { .. } | Resolved::MissingParent => UNMAPPED_METHODS,
        Resolved::Found(found) if may_write && found.is_root() => ROOT_METHODS,
        Resolved::Found(FoundNode { node, .. }) if may_write && (has_slash || node.is_folder()) => {
            FOLDER_METHODS
        }
        Resolved::Found(_) if may_write => FILE_METHODS,
        Resolved::Found(_) | Resolved::ProjectList => READ_ONLY_METHODS,
    })
}
