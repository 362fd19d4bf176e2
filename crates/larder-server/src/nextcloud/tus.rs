//! tus uploads, which ownCloud Infinite Scale clients create by posting to a folder. The request is
//! rewritten to create a REST API upload, which the client then continues directly.

use super::urls::FilesRoot;
use axum::response::Response;
use http::uri::PathAndQuery;
use http::{HeaderValue, Method, Request, Uri, header};
use larder_core::percent;

/// The path at which the REST API creates uploads.
const CREATION_PATH: &str = "/api/tus";

/// Returns the REST API URL that creates the requested upload, or `None` if `request` is not a tus
/// creation request.
pub(crate) fn creation_url<B>(request: &Request<B>, files: &FilesRoot) -> Option<Uri> {
    let is_creation =
        request.method() == Method::POST && request.headers().contains_key("tus-resumable");
    if !is_creation || files.history.is_some() {
        return None;
    }
    let names = files.names(request.uri().path())?;
    let (project, folders) = names.split_first()?;
    let folder: Vec<String> = folders.iter().map(|name| percent::encoded(name)).collect();
    let url = format!(
        "{CREATION_PATH}?project={}&path={}",
        percent::encoded(project),
        folder.join("/")
    );
    url.parse::<PathAndQuery>().ok().map(Uri::from)
}

/// Prepends `prefix` to the Location of a new upload. The prefix is normally just the base path,
/// but for ownCloud clients it is the server's full URL, because they do not resolve relative URLs.
pub(crate) fn with_location_prefix(mut response: Response, prefix: &str) -> Response {
    if prefix.is_empty() {
        return response;
    }
    if let Some(location) = response.headers().get(header::LOCATION)
        && let Ok(path) = location.to_str()
        && path.starts_with('/')
        && let Ok(full_url) = HeaderValue::try_from(format!("{prefix}{path}"))
    {
        response.headers_mut().insert(header::LOCATION, full_url);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::super::urls::{UrlTarget, parse_target};
    use super::*;

    #[test]
    fn creation_url_contains_the_target_folder() {
        let creation_url = |path: &str| {
            let request = Request::post(path)
                .header("Tus-Resumable", "1.0.0")
                .body(())
                .expect("the request is valid");
            let Some(UrlTarget::Files(files)) = parse_target(path) else {
                panic!("no files at {path}")
            };
            super::creation_url(&request, &files).map(|uri| uri.to_string())
        };
        let below = |rest: &str| creation_url(&format!("/remote.php/dav/files/anna/{rest}"));
        assert_eq!(
            below("home").as_deref(),
            Some("/api/tus?project=home&path=")
        );
        let other = below("a%20b/c&d/%C3%BC/");
        assert_eq!(
            other.as_deref(),
            Some("/api/tus?project=a%20b&path=c%26d/%C3%BC")
        );
        assert_eq!(below(""), None, "no project is named");
        assert_eq!(
            creation_url("/remote.php/dav/trashbin/anna/trash"),
            None,
            "the trash does not accept uploads"
        );
    }

    #[test]
    fn only_relative_locations_get_the_prefix() {
        for (location, full_url) in [
            ("/api/tus/x", "http://h/api/tus/x"),
            ("https://a/b", "https://a/b"),
        ] {
            let response = Response::builder()
                .header("Location", location)
                .body(Default::default());
            let response =
                with_location_prefix(response.expect("the response is valid"), "http://h");
            assert_eq!(response.headers()[header::LOCATION], full_url);
        }
    }
}
