//! The URLs at which Nextcloud clients request previews. They are rewritten to the file's WebDAV
//! URL, with the size in the query. Source: nextcloud/server, `core/routes.php` and
//! `apps/files/appinfo/routes.php`.

use super::urls::{self, UrlTarget};
use http::uri::PathAndQuery;
use http::{Request, Uri};
use larder_device_proto::unescape_bytes;

/// The paths that identify the file in the query, by ID or by path.
const CORE_PATHS: [&str; 2] = ["/core/preview", "/core/preview.png"];
/// The path prefix that is followed by the width, the height and the file's path.
const THUMBNAIL_PREFIX: &str = "/apps/files/api/v1/thumbnail/";

/// Returns the resource that a request refers to, or `None` if it is not a Nextcloud WebDAV
/// request. Two kinds of requests are rewritten first:
///
/// - A preview request gets the URL of its file.
/// - A request for `/remote.php/dav` gets the URL of the project list. Clients send SEARCH there,
///   with the scope in the body. The Android app also sends OPTIONS before each search, and HEAD to
///   learn how to log in.
pub(crate) fn resolve_target<B>(request: &mut Request<B>) -> Option<UrlTarget> {
    if let Some(file) = file_url(request.uri()) {
        *request.uri_mut() = file;
    } else if matches!(request.method().as_str(), "SEARCH" | "OPTIONS" | "HEAD")
        && request.uri().path().trim_end_matches('/') == "/remote.php/dav"
    {
        *request.uri_mut() = Uri::from_static("/remote.php/webdav/");
    }
    urls::parse_target(request.uri().path())
}

fn file_url(uri: &Uri) -> Option<Uri> {
    let path = uri.path().strip_prefix("/index.php").unwrap_or(uri.path());
    let query = uri.query().unwrap_or_default();

    let url = if let Some(rest) = path.strip_prefix(THUMBNAIL_PREFIX) {
        let (width, rest) = rest.split_once('/')?;
        let (height, file) = rest.split_once('/')?;
        format!("/remote.php/webdav/{file}?x={width}&y={height}")
    } else if CORE_PATHS.contains(&path) {
        let query_param = |name: &str| {
            let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
        };
        match (query_param("fileId"), query_param("file")) {
            (Some(id), _) => format!("{}{id}?{query}", urls::BY_ID_PREFIX),
            (None, Some(file)) => {
                // As a query value, the path has its slashes percent-encoded.
                let file_path = String::from_utf8(unescape_bytes(file).ok()?).ok()?;
                let names: Vec<String> = file_path
                    .split('/')
                    .map(larder_core::percent::encoded)
                    .collect();
                format!(
                    "/remote.php/webdav/{}?{query}",
                    names.join("/").trim_start_matches('/')
                )
            }
            (None, None) => return None,
        }
    } else {
        return None;
    };

    url.parse::<PathAndQuery>().ok().map(Uri::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_urls_are_rewritten_to_file_urls() {
        for (requested, file) in [
            (
                "/index.php/core/preview?fileId=12&x=64&y=64&a=1",
                "/remote.php/dav/previews/12?fileId=12&x=64&y=64&a=1",
            ),
            (
                "/core/preview.png?file=%2Fhome%2Fa%20b.jpg&x=9&y=9",
                "/remote.php/webdav/home/a%20b.jpg?file=%2Fhome%2Fa%20b.jpg&x=9&y=9",
            ),
            (
                "/index.php/apps/files/api/v1/thumbnail/64/32/home/a%20b.jpg",
                "/remote.php/webdav/home/a%20b.jpg?x=64&y=32",
            ),
        ] {
            let mut request = Request::get(requested)
                .body(())
                .expect("the request is valid");
            assert!(
                matches!(resolve_target(&mut request), Some(UrlTarget::Files(_))),
                "{requested}"
            );
            assert_eq!(request.uri().to_string(), file);
        }
        for other in [
            "/index.php/core/preview",
            "/index.php/204",
            "/apps/files/api/v1/thumbnail/64",
        ] {
            let mut request = Request::get(other).body(()).expect("the request is valid");
            assert!(resolve_target(&mut request).is_none(), "{other}");
            assert_eq!(request.uri(), other);
        }
    }
}
