//! Rejects files at the top level or in a read-only project, and says where they belong.
//!
//! Desktop clients are told that every folder accepts new files, because they would otherwise
//! delete those files. The rejection is therefore how their users learn of the mistake.

use super::urls::{self, FilesRoot};
use crate::dav_projects::DavProjects;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use larder_core::{ErrorKind, Role};
use larder_dav::{ERROR_STRING, XmlWriter};
use larder_services::Caller;

/// The maximum number of projects that a rejection suggests.
const MAX_SUGGESTIONS: usize = 3;

/// Returns the names in the path that a WebDAV request writes to, if it stores a file or folder.
pub(crate) fn written_path<B>(files: &FilesRoot, request: &Request<B>) -> Option<Vec<String>> {
    match request.method().as_str() {
        _ if files.history.is_some() => None,
        "PUT" | "MKCOL" => files.names(request.uri().path()),
        "MOVE" | "COPY" => destination(request.headers()),
        _ => None,
    }
}

/// Returns the names in the path of the Destination header.
pub(crate) fn destination(headers: &HeaderMap) -> Option<Vec<String>> {
    let (path, files) = urls::destination(headers)?;
    files.names(&path)
}

/// Returns a 403 response if `path` is at the top level or in a project that `caller` can only
/// read. `None` grants nothing, because the request's handler still checks access, and reports any
/// other error.
pub(crate) async fn rejection(
    dav: &DavProjects,
    caller: &Caller,
    path: &[String],
) -> Option<Response> {
    let (name, below) = path.split_first()?;
    let reason = match dav.open_project(caller, name).await {
        Ok(project) if project.role == Role::Viewer => {
            format!("You have read-only access to \"{name}\".")
        }
        Err(error) if error.kind() == ErrorKind::NotFound && below.is_empty() => {
            "The top level holds only projects.".to_owned()
        }
        _ => return None,
    };

    let writable = dav.writable_projects(caller).await.ok()?;
    let suggestions: Vec<String> = writable
        .iter()
        .take(MAX_SUGGESTIONS)
        .map(|name| format!("\"{}\"", name.to_string_lossy()))
        .collect();
    let advice = if suggestions.is_empty() {
        "This login cannot change any project, so move this out of the synced folder.".to_owned()
    } else {
        format!("Move this into {}.", suggestions.join(" or "))
    };
    Some(forbidden(&format!("{reason} {advice}")))
}

/// Builds a response with `message` both in a header and in the body that Nextcloud would send.
/// Desktop clients read the body only after an upload, and other clients read only the body.
fn forbidden(message: &str) -> Response {
    let mut out = XmlWriter::document(message.len());
    let namespaces = [("d".into(), "DAV:"), ("s".into(), "http://sabredav.org/ns")];
    out.open_with("d:error", namespaces.into_iter());
    out.element("s:message", message);
    out.close();

    let mut headers = HeaderMap::new();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/xml; charset=utf-8"),
    );
    if let Ok(message) = HeaderValue::try_from(message) {
        headers.insert(ERROR_STRING, message);
    }
    (StatusCode::FORBIDDEN, headers, out.finish()).into_response()
}
