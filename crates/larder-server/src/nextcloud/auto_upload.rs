//! Lets the mobile apps upload to folders at the top level, where Larder has only projects. Such a
//! folder is kept in the user's private project.
//!
//! By default, iOS uploads photos to `/Photos`, and Android to `/InstantUpload` or its translation,
//! so any name that is not a project is accepted.
//!
//! Other clients are not redirected. A desktop client would not find its new folder in the next
//! listing, and would delete the local copy.

use super::urls::{self, FilesRoot};
use crate::dav_projects::DavProjects;
use http::{HeaderMap, HeaderValue, Request, header};
use larder_core::{Error, Result, percent};
use larder_services::Caller;

/// The parts of the User-Agent header that identify the mobile apps.
const APPS: [&str; 2] = ["Nextcloud-android", "Nextcloud-iOS"];
/// The methods that an upload involves. DELETE and MOVE are excluded, because they may be meant for
/// a project that the user has left.
const METHODS: [&str; 6] = ["GET", "HEAD", "PROPFIND", "MKCOL", "PUT", "PROPPATCH"];

/// Returns true if a mobile app sent these headers.
pub(crate) fn is_from_phone(headers: &HeaderMap) -> bool {
    let agent = headers
        .get(header::USER_AGENT)
        .and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| APPS.iter().any(|app| agent.contains(app)))
}

/// Points a request for a file or folder at the private project, unless its URL names a project.
pub(crate) async fn rewrite_url<B>(
    dav: &DavProjects,
    caller: &Caller,
    files: &FilesRoot,
    request: &mut Request<B>,
) -> Result<()> {
    if files.history.is_some() || !METHODS.contains(&request.method().as_str()) {
        return Ok(());
    }
    let uri = request.uri().clone();
    if let Some(path) = private_path(dav, caller, files, uri.path()).await? {
        let query = uri
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        *request.uri_mut() = (path + &query)
            .parse()
            .map_err(|_| Error::invalid("the URL is too long"))?;
    }
    Ok(())
}

/// Like [`rewrite_url`], for the destination of a chunked upload.
pub(crate) async fn rewrite_destination(
    dav: &DavProjects,
    caller: &Caller,
    headers: &mut HeaderMap,
) -> Result<()> {
    // This header makes the upload create missing folders. The iOS app relies on that, but sends
    // the header only with uploads that are not chunked.
    headers.insert("x-nc-webdav-auto-mkcol", HeaderValue::from_static("1"));
    let Some((path, files)) = urls::destination(headers) else {
        return Ok(());
    };
    if let Some(path) = private_path(dav, caller, &files, &path).await? {
        let path = HeaderValue::try_from(path)
            .map_err(|_| Error::invalid("Destination: expected a path"))?;
        headers.insert("destination", path);
    }
    Ok(())
}

/// Returns `path` with the private project inserted, or `None` if the path should stay as it is.
async fn private_path(
    dav: &DavProjects,
    caller: &Caller,
    files: &FilesRoot,
    path: &str,
) -> Result<Option<String>> {
    let Some(name) = files.names(path).and_then(|names| names.into_iter().next()) else {
        return Ok(None);
    };
    let Some(project) = dav.fallback_project(caller, &name).await? else {
        return Ok(None);
    };
    let (prefix, rest) = path.split_at(files.prefix.len());
    Ok(Some(format!(
        "{prefix}/{}{rest}",
        percent::encoded(&project)
    )))
}
