//! Forwards REST API requests for file content to the WebDAV service, which supports ranges and
//! preconditions and sets the headers that keep active content out of this server's origin.
//! File metadata is served under the same paths by `larder-rest-api`.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use larder_api_common::is_flag_set_or_invalid;
use larder_core::{ErrorCode, ErrorKind};
use larder_dav::{Reason, RequestedRestorePoint};
use larder_device_proto::WireProblem;
use larder_rest_api::requested_state;

/// The query parameter that requests metadata instead of content.
const META: &str = "meta";
/// The query parameter that requests a thumbnail.
const THUMB: &str = "thumb=";
/// The media type of metadata responses.
const JSON: &str = "application/json";
/// The media type of error responses. Source: RFC 9457 § 3.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";
/// A relative reference to a folder's metadata: the same path with a different query. See RFC 3986
/// § 5.2.2.
const METADATA_LOCATION: HeaderValue = HeaderValue::from_static("?meta");

/// Rewrites a request for file content into a WebDAV request. Returns false for any other request,
/// and for a request with invalid parameters, which the REST API then rejects.
pub(crate) fn rewrite_request<B>(request: &mut Request<B>) -> bool {
    let Some(url) = dav_url(request) else {
        return false;
    };
    let Ok(restore_point) = requested_state(request.uri()) else {
        return false;
    };
    if let Some(restore_point) = restore_point {
        request
            .extensions_mut()
            .insert(RequestedRestorePoint(restore_point));
    }
    *request.uri_mut() = url;
    true
}

/// Returns the WebDAV URL of the file whose content is requested, or `None` for any other request.
fn dav_url<B>(request: &Request<B>) -> Option<Uri> {
    let path = request.uri().path().strip_prefix("/api/projects/")?;
    let (project, file) = path.split_once("/files/")?;
    let wants_metadata =
        is_flag_set_or_invalid(request.uri(), META) || accepts(request.headers(), JSON);
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read || wants_metadata || project.contains('/') {
        return None;
    }

    // Some clients percent-encode slashes. This is unambiguous, because names cannot contain
    // slashes.
    let file = file.replace("%2F", "/").replace("%2f", "/");
    // The query is relevant only for thumbnails.
    let query = match request.uri().query() {
        Some(query) if query.split('&').any(|pair| pair.starts_with(THUMB)) => format!("?{query}"),
        _ => String::new(),
    };
    format!("/dav/{project}/{file}{query}")
        .parse::<PathAndQuery>()
        .ok()
        .map(Uri::from)
}

/// Returns true if the Accept header lists `media_type` explicitly.
pub(crate) fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let values = headers
        .get_all(header::ACCEPT)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    let media = |value: &str| {
        value
            .split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    values
        .flat_map(|value| value.split(','))
        .any(|value| media(value).eq_ignore_ascii_case(media_type))
}

/// Adapts a WebDAV response to the REST API. Errors become problem documents. A folder has no
/// content, so its response becomes a redirect to the metadata.
pub(crate) fn adapt_response(response: Response) -> Response {
    // Only a file's response has an Accept-Ranges header, so a response without one is for a
    // folder.
    if response.status() == StatusCode::OK
        && !response.headers().contains_key(header::ACCEPT_RANGES)
    {
        return (
            StatusCode::SEE_OTHER,
            [(header::LOCATION, METADATA_LOCATION)],
        )
            .into_response();
    }
    error_as_problem(response)
}

/// Replaces an error's body with a problem document. The headers are kept, because they say how to
/// log in or when to retry. Other responses are returned unchanged.
pub(crate) fn error_as_problem(response: Response) -> Response {
    if response.status() < StatusCode::BAD_REQUEST {
        return response;
    }

    let (mut parts, _) = response.into_parts();
    let code = parts.extensions.get::<ErrorCode>().copied();
    let (kind, message) = match parts.status.as_u16() {
        401 => (ErrorKind::Denied, "log in first"),
        403 => (ErrorKind::Denied, "this user may not read the file"),
        404 => (ErrorKind::NotFound, "there is no such file"),
        412 => (ErrorKind::Conflict, "the file has a different version"),
        416 => (ErrorKind::Invalid, "the file has no such range"),
        429 => (ErrorKind::RateLimited, "too many requests"),
        503 => (ErrorKind::Unavailable, "the server is busy"),
        500 if code == Some(ErrorCode::Corrupt) => (ErrorKind::Corrupt, "the file is damaged"),
        500..=599 => (ErrorKind::Internal, "the file cannot be read"),
        _ => (ErrorKind::Invalid, "invalid request"),
    };

    // If the file is only on a host device, the reason names the device and says when it was last
    // seen.
    let reason = parts
        .extensions
        .get::<Reason>()
        .map(|reason| reason.0.as_str());
    let problem = WireProblem {
        hint: None,
        kind: kind.as_str().to_owned(),
        code: code.unwrap_or(kind.into()).as_str().to_owned(),
        params: None,
        status: parts.status.as_u16(),
        title: parts
            .status
            .canonical_reason()
            .unwrap_or_default()
            .to_owned(),
        about: "about:blank".to_owned(),
        detail: reason.unwrap_or(message).to_owned(),
        elsewhere: false,
    };

    let text = serde_json::to_vec(&problem).expect("plain values serialize to JSON");
    parts.headers.remove(header::CONTENT_LENGTH);
    parts
        .headers
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
    Response::from_parts(parts, Body::from(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten_url(method: &str, url: &str, accept: &str) -> Option<String> {
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header("Accept", accept);
        let mut request = request.body(()).expect("the request is valid");
        rewrite_request(&mut request).then(|| request.uri().to_string())
    }

    #[test]
    fn only_requests_for_content_go_to_webdav() {
        let file = "/api/projects/p1/files/a%20b/c%3Fd";
        for accept in ["*/*", "text/html, image/png;q=0.5", ""] {
            assert_eq!(
                rewritten_url("GET", file, accept).as_deref(),
                Some("/dav/p1/a%20b/c%3Fd"),
                "{accept}"
            );
        }
        assert_eq!(
            rewritten_url("GET", "/api/projects/p1/files/a?meta=false", "*/*").as_deref(),
            Some("/dav/p1/a")
        );
        assert_eq!(
            rewritten_url("HEAD", "/api/projects/p1/files/a?version=2", "*/*").as_deref(),
            Some("/dav/p1/a")
        );
        assert_eq!(
            rewritten_url("GET", "/api/projects/p1/files/a%2Fb%2fc", "*/*").as_deref(),
            Some("/dav/p1/a/b/c")
        );
        assert_eq!(
            rewritten_url("GET", "/api/projects/p1/files/", "*/*").as_deref(),
            Some("/dav/p1/")
        );
        assert_eq!(
            rewritten_url("GET", "/api/projects/p1/files/a?thumb=64&v=1", "*/*").as_deref(),
            Some("/dav/p1/a?thumb=64&v=1")
        );
        for (method, url, accept) in [
            ("GET", "/api/projects/p1/files/a?meta", "*/*"),
            ("GET", "/api/projects/p1/files/a?version=1&meta=true", "*/*"),
            ("GET", "/api/projects/p1/files/a?download", "*/*"),
            ("GET", "/api/projects/p1/files/a?version=0", "*/*"),
            ("GET", file, "Application/JSON; charset=utf-8, */*"),
            ("POST", "/api/projects/p1/files/update", "*/*"),
            ("GET", "/api/projects/p1/files-paginated", "*/*"),
            ("GET", "/api/projects/p1/trash/files/x", "*/*"),
            ("GET", "/api/v1/projects/p1/files/x", "*/*"),
        ] {
            assert_eq!(rewritten_url(method, url, accept), None, "{method} {url}");
        }
    }

    #[test]
    fn folders_redirect_to_metadata_and_errors_are_json() {
        let adapt = |status: u16, name: header::HeaderName| {
            let response = Response::builder()
                .status(status)
                .header(name, "bytes")
                .body(Body::empty());
            adapt_response(response.expect("the response is valid"))
        };
        assert_eq!(adapt(200, header::ACCEPT_RANGES).status(), 200);
        let folder = adapt(200, header::CONTENT_TYPE);
        assert_eq!(
            (
                folder.status().as_u16(),
                folder.headers().get(header::LOCATION)
            ),
            (303, Some(&METADATA_LOCATION))
        );
        let rejected = adapt(416, header::CONTENT_RANGE);
        assert_eq!(rejected.status(), 416);
        assert_eq!(
            rejected.headers()[header::CONTENT_TYPE],
            "application/problem+json"
        );
        assert!(rejected.headers().contains_key(header::CONTENT_RANGE));
    }
}
