//! Lets the mobile apps upload to folders at the top level, where Larder has only projects. Such a
//! folder is kept in the user's private project.
//!
//! By default, iOS uploads photos to `/Photos`, and Android to `/InstantUpload` or its translation,
//! and no project has such a name for Nextcloud clients. Translations change, so an upload may
//! also use any other name that is not a project.
//!
//! Other clients are not redirected. A desktop client would not find its new folder in the next
//! listing, and would delete the local copy.

use super::urls::{self, FilesRoot};
use crate::dav_projects::DavProjects;
use http::{HeaderMap, HeaderValue, Request, header};
use larder_core::{DrivePath, Error, Name, Result, percent};
use larder_services::{Caller, Services, is_phone_folder};

/// The parts of the User-Agent header that identify the mobile apps.
const APPS: [&str; 2] = ["Nextcloud-android", "Nextcloud-iOS"];
/// The methods that an upload involves. Other methods are redirected only for the default folders,
/// because a DELETE or MOVE may be meant for a project that the user has left.
const METHODS: [&str; 6] = ["GET", "HEAD", "PROPFIND", "MKCOL", "PUT", "PROPPATCH"];

/// Returns true if a mobile app sent these headers.
pub(crate) fn is_from_phone(headers: &HeaderMap) -> bool {
    let agent = headers
        .get(header::USER_AGENT)
        .and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| APPS.iter().any(|app| agent.contains(app)))
}

/// Points a request for a file or folder at the private project, unless its URL names a project.
/// The same goes for the destination of a COPY or MOVE.
pub(crate) async fn rewrite_url<B>(
    dav: &DavProjects,
    caller: &Caller,
    files: &FilesRoot,
    request: &mut Request<B>,
) -> Result<()> {
    if files.history.is_some() {
        return Ok(());
    }
    let method = request.method().clone();
    let uri = request.uri().clone();

    if matches!(method.as_str(), "COPY" | "MOVE")
        && let Some((path, files)) = urls::destination(request.headers())
        && is_in_phone_folder(&files, &path)
    {
        redirect_destination(dav, caller, request.headers_mut()).await?;
    }

    if !METHODS.contains(&method.as_str()) && !is_in_phone_folder(files, uri.path()) {
        return Ok(());
    }
    let is_upload = matches!(method.as_str(), "MKCOL" | "PUT");
    if let Some(path) = private_path(dav, caller, files, uri.path(), is_upload).await? {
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
    redirect_destination(dav, caller, headers).await
}

async fn redirect_destination(
    dav: &DavProjects,
    caller: &Caller,
    headers: &mut HeaderMap,
) -> Result<()> {
    let Some((path, files)) = urls::destination(headers) else {
        return Ok(());
    };
    if let Some(path) = private_path(dav, caller, &files, &path, true).await? {
        let path = HeaderValue::try_from(path)
            .map_err(|_| Error::invalid("Destination: expected a path"))?;
        headers.insert("destination", path);
    }
    Ok(())
}

/// Returns where a phone's `path` is stored. For example, an app shares a photo by the path to
/// which it has uploaded it, and that path lacks the private project.
pub(crate) fn stored_path(
    services: &Services,
    caller: &Caller,
    path: &DrivePath,
) -> Result<DrivePath> {
    let projects = services.access().visible_projects(caller)?;
    let is_project = |name: &Name| projects.iter().any(|project| project.name == *name);
    if path.names().first().is_none_or(is_project) {
        return Ok(path.clone());
    }

    let private = services.projects().private_project(&caller.user)?;
    let number = private.map(|private| private.number);
    let Some(private) = projects.iter().find(|own| Some(own.number) == number) else {
        return Ok(path.clone());
    };
    let names = [&private.name].into_iter().chain(path.names());
    Ok(names.cloned().collect::<Vec<_>>().into())
}

fn is_in_phone_folder(files: &FilesRoot, path: &str) -> bool {
    let names = files.names(path).unwrap_or_default();
    names.first().is_some_and(|name| is_phone_folder(name))
}

/// Returns `path` with the private project inserted, or `None` if the path should stay as it is. An
/// upload to a default folder creates a private project if the user has none.
async fn private_path(
    dav: &DavProjects,
    caller: &Caller,
    files: &FilesRoot,
    path: &str,
    is_upload: bool,
) -> Result<Option<String>> {
    let Some(name) = files.names(path).and_then(|names| names.into_iter().next()) else {
        return Ok(None);
    };
    let may_create = is_upload && is_phone_folder(&name);
    let Some(project) = dav.fallback_project(caller, &name, may_create).await? else {
        return Ok(None);
    };
    let (prefix, rest) = path.split_at(files.prefix.len());
    Ok(Some(format!(
        "{prefix}/{}{rest}",
        percent::encoded(&project)
    )))
}
