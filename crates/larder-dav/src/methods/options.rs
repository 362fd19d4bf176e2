//! OPTIONS, and the methods that a resource allows this user. A new method needs a place in these lists, and
//! in `dispatch` of `lib.rs`. `refusal` adds the same lists to each 405.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::path::{FinalSymlink, FoundNode, ParsedUrl, Resolved};
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use larder_core::Role;
use std::sync::Arc;

/// The compliance classes, in one line because some clients read only one. The last announces that clients
/// may set the property `executable`; cadaver and davfs2 look for it. Sources: RFC 4918 § 10.1 and § 18;
/// sabre/dav; Apache mod_dav_fs.
const CLASSES: HeaderValue =
    HeaderValue::from_static("1, 2, 3, sabredav-partialupdate, <http://apache.org/dav/propset/fs/1>");

const FILE: &str = "OPTIONS, GET, HEAD, PUT, PATCH, DELETE, PROPFIND, PROPPATCH, COPY, MOVE, LOCK, UNLOCK";
const FOLDER: &str = "OPTIONS, GET, HEAD, DELETE, PROPFIND, PROPPATCH, COPY, MOVE, LOCK, UNLOCK";
const ROOT: &str = "OPTIONS, GET, HEAD, PROPFIND, PROPPATCH, COPY, LOCK, UNLOCK";
const READING: &str = "OPTIONS, GET, HEAD, PROPFIND";
const FREE: &str = "OPTIONS, PUT, MKCOL, LOCK";
const FREE_FOLDER: &str = "OPTIONS, MKCOL, LOCK";
const NOTHING: &str = "OPTIONS";
const HISTORY: &str = "OPTIONS, GET, HEAD, PROPFIND, COPY, MOVE, DELETE";

/// Answers OPTIONS.
pub(crate) async fn options(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    headers.insert("dav", CLASSES);
    headers.insert("ms-author-via", HeaderValue::from_static("DAV"));
    headers.insert("accept-patch", HeaderValue::from_static("application/x-sabredav-partialupdate"));
    headers.insert(header::ALLOW, allowed(call).await?);
    Ok(response)
}

/// Returns a 405 for a method that the resource does not allow.
pub(crate) fn not_allowed(call: &DavCall) -> Failure {
    let what = format!("{} is not allowed on this resource", call.method());
    Failure::new(StatusCode::METHOD_NOT_ALLOWED, what)
}

/// Returns the value of Allow.
pub(crate) async fn allowed(call: &Arc<DavCall>) -> Result<HeaderValue, Failure> {
    if call.service.history().is_some() {
        return Ok(HeaderValue::from_static(HISTORY));
    }
    let methods = methods(call).await?;
    if !call.service.is_nextcloud() {
        return Ok(HeaderValue::from_static(methods));
    }
    // These clients list favourites below any URL.
    Ok(HeaderValue::try_from(format!("{methods}, REPORT")).expect("names of methods are visible ASCII"))
}

/// Returns the methods that a file, a folder or a free name allows all clients of this user.
async fn methods(call: &Arc<DavCall>) -> Result<&'static str, Failure> {
    let resolved = call.read(|call| Ok(call.resolve(FinalSymlink::Follow)?)).await?;
    let may_write = call.role() != Role::Viewer;
    // PUT does not accept a URL that ends with a slash.
    let has_slash = matches!(call.place, ParsedUrl::In { slash: true, .. });
    Ok(match resolved {
        Resolved::Free { .. } | Resolved::Nowhere if !may_write => NOTHING,
        Resolved::Free { .. } | Resolved::Nowhere if has_slash => FREE_FOLDER,
        Resolved::Free { .. } | Resolved::Nowhere => FREE,
        Resolved::Known(found) if may_write && found.is_root() => ROOT,
        Resolved::Known(FoundNode { node, .. }) if may_write && (has_slash || node.is_folder()) => FOLDER,
        Resolved::Known(_) if may_write => FILE,
        Resolved::Known(_) | Resolved::Top => READING,
    })
}
