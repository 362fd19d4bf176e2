//! Uploads that clients of ownCloud Infinite Scale create in a folder by the tus protocol. They become
//! uploads of the REST API, with which the client goes on by itself.

use super::address::FilesBelow;
use axum::response::Response;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Uri, header};
use larder_core::percent;

/// The path at which the REST API creates uploads.
const CREATION: &str = "/api/tus";

/// Returns the address at which the REST API creates the upload that `request` asks for, or `None` for
/// another request.
pub(crate) fn creation<B>(request: &Request<B>, files: &FilesBelow) -> Option<Uri> {
    let is_creation = request.method() == Method::POST && request.headers().contains_key("tus-resumable");
    if !is_creation || files.history.is_some() {
        return None;
    }
    let names = files.names(request.uri().path())?;
    let (project, folders) = names.split_first()?;
    let folder: Vec<String> = folders.iter().map(|name| percent::encoded(name)).collect();
    let address = format!("{CREATION}?project={}&path={}", percent::encoded(project), folder.join("/"));
    address.parse::<PathAndQuery>().ok().map(Uri::from)
}

/// Puts `server` before the path of a new upload. That is the base path, or for these clients, which do not
/// complete the address themselves, the URL of this server.
pub(crate) fn with_address_below(mut response: Response, server: &str) -> Response {
    if server.is_empty() {
        return response;
    }
    let location = response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
    let whole = location.filter(|location| location.starts_with('/')).map(|path| format!("{server}{path}"));
    if let Some(whole) = whole.and_then(|whole| HeaderValue::try_from(whole).ok()) {
        response.headers_mut().insert(header::LOCATION, whole);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::super::address::{AddressTarget, place};
    use super::*;

    #[test]
    fn the_folder_of_an_upload_is_in_its_address() {
        let creation = |path: &str| {
            let request =
                Request::post(path).header("Tus-Resumable", "1.0.0").body(()).expect("the request is valid");
            let Some(AddressTarget::Files(files)) = place(path) else { panic!("no files at {path}") };
            super::creation(&request, &files).map(|uri| uri.to_string())
        };
        let below = |rest: &str| creation(&format!("/remote.php/dav/files/anna/{rest}"));
        assert_eq!(below("home").as_deref(), Some("/api/tus?project=home&path="));
        let other = below("a%20b/c&d/%C3%BC/");
        assert_eq!(other.as_deref(), Some("/api/tus?project=a%20b&path=c%26d/%C3%BC"));
        assert_eq!(below(""), None, "no project is named");
        assert_eq!(creation("/remote.php/dav/trashbin/anna/trash"), None, "nothing is added to the history");
    }

    #[test]
    fn only_paths_are_completed() {
        for (location, whole) in [("/api/tus/x", "http://h/api/tus/x"), ("https://a/b", "https://a/b")] {
            let response = Response::builder().header("Location", location).body(Default::default());
            let response = with_address_below(response.expect("the response is valid"), "http://h");
            assert_eq!(response.headers()[header::LOCATION], whole);
        }
    }
}
