//! Passes requests of the REST API for the content of a file to WebDAV, which serves it with ranges,
//! conditions and the headers that keep active content out of the origin of this server. `router` asks for
//! the address before it tries any other route. `larder-rest` describes files under the same paths.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use larder_api::has_flag;
use larder_core::ErrorKind;
use larder_dav::{EarlierState, Reason};
use larder_protocol::WireProblem;
use larder_rest::requested_state;

/// The parameter with which a client asks for a description in place of the content.
const META: &str = "meta";
/// The parameter with which a page asks for a thumbnail.
const THUMB: &str = "thumb=";
/// The media type of a description.
const JSON: &str = "application/json";
/// The reference to the description of a folder: the same path with another query. Source: RFC 3986 § 5.2.2.
const TO_META: HeaderValue = HeaderValue::from_static("?meta");

/// Turns a request for the content of a file into one of WebDAV. Returns false for any other request, and for
/// one with wrong parameters, which the REST API then refuses.
pub(crate) fn turn<B>(request: &mut Request<B>) -> bool {
    let Some(address) = dav_address(request) else { return false };
    let Ok(state) = requested_state(request.uri()) else { return false };
    if let Some(state) = state {
        request.extensions_mut().insert(EarlierState(state));
    }
    *request.uri_mut() = address;
    true
}

/// Returns the WebDAV address of the file whose content `request` asks for, or `None` for another request.
fn dav_address<B>(request: &Request<B>) -> Option<Uri> {
    let path = request.uri().path().strip_prefix("/api/projects/")?;
    let (project, file) = path.split_once("/files/")?;
    let is_described = has_flag(request.uri(), META) || accepts_json(request.headers());
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if !is_read || is_described || project.contains('/') {
        return None;
    }
    // Some clients encode slashes. That is unambiguous, because no name has one.
    let file = file.replace("%2F", "/").replace("%2f", "/");
    // Nothing else in the query is about the content.
    let query = request.uri().query().filter(|query| query.split('&').any(|pair| pair.starts_with(THUMB)));
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    format!("/dav/{project}/{file}{query}").parse::<PathAndQuery>().ok().map(Uri::from)
}

fn accepts_json(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    let media = |value: &str| value.split(';').next().unwrap_or_default().trim().to_owned();
    values.flat_map(|value| value.split(',')).any(|value| media(value).eq_ignore_ascii_case(JSON))
}

/// Adapts an answer of WebDAV. An error becomes a problem, as everywhere in the REST API. A folder has no
/// content, so its answer leads to the description.
pub(crate) fn adapted(response: Response) -> Response {
    let status = response.status();
    if status.is_client_error() || status.is_server_error() {
        return problem(response);
    }
    // Only files have ranges.
    if status == StatusCode::OK && !response.headers().contains_key(header::ACCEPT_RANGES) {
        return (StatusCode::SEE_OTHER, [(header::LOCATION, TO_META)]).into_response();
    }
    response
}

/// Replaces the body of an error. The headers stay: they say how to log in, or when to try again.
fn problem(response: Response) -> Response {
    let (mut head, _) = response.into_parts();
    let (kind, what) = match head.status.as_u16() {
        401 => (ErrorKind::Denied, "log in first"),
        403 => (ErrorKind::Denied, "this user may not read the file"),
        404 => (ErrorKind::NotFound, "there is no such file"),
        412 => (ErrorKind::Conflict, "the file has another version"),
        416 => (ErrorKind::Invalid, "the file has no such range"),
        429 => (ErrorKind::RateLimited, "too many requests"),
        503 => (ErrorKind::Unavailable, "the server is busy"),
        500..=599 => (ErrorKind::Internal, "the file cannot be read"),
        _ => (ErrorKind::Invalid, "invalid request"),
    };
    // Perhaps only a device has the file. The reason says which one, and when it was last seen.
    let reason = head.extensions.get::<Reason>().map(|reason| reason.0.as_str());
    let problem = WireProblem {
        hint: None,
        kind: kind.as_str().to_owned(),
        status: head.status.as_u16(),
        title: head.status.canonical_reason().unwrap_or_default().to_owned(),
        about: "about:blank".to_owned(),
        what: reason.unwrap_or(what).to_owned(),
        elsewhere: false,
    };
    let text = serde_json::to_vec(&problem).expect("plain values become JSON");
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    Response::from_parts(head, Body::from(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(method: &str, url: &str, accept: &str) -> Option<String> {
        let request = Request::builder().method(method).uri(url).header("Accept", accept);
        let mut request = request.body(()).expect("the request is valid");
        turn(&mut request).then(|| request.uri().to_string())
    }

    #[test]
    fn only_requests_for_content_go_to_webdav() {
        let file = "/api/projects/p1/files/a%20b/c%3Fd";
        for accept in ["*/*", "text/html, image/png;q=0.5", ""] {
            assert_eq!(address("GET", file, accept).as_deref(), Some("/dav/p1/a%20b/c%3Fd"), "{accept}");
        }
        assert_eq!(
            address("GET", "/api/projects/p1/files/a?meta=false", "*/*").as_deref(),
            Some("/dav/p1/a")
        );
        assert_eq!(
            address("HEAD", "/api/projects/p1/files/a?version=2", "*/*").as_deref(),
            Some("/dav/p1/a")
        );
        assert_eq!(
            address("GET", "/api/projects/p1/files/a%2Fb%2fc", "*/*").as_deref(),
            Some("/dav/p1/a/b/c")
        );
        assert_eq!(address("GET", "/api/projects/p1/files/", "*/*").as_deref(), Some("/dav/p1/"));
        assert_eq!(
            address("GET", "/api/projects/p1/files/a?thumb=64&v=1", "*/*").as_deref(),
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
            assert_eq!(address(method, url, accept), None, "{method} {url}");
        }
    }

    #[test]
    fn folders_lead_to_their_description_and_errors_are_json() {
        let answer = |status: u16, name: header::HeaderName| {
            let response = Response::builder().status(status).header(name, "bytes").body(Body::empty());
            adapted(response.expect("the response is valid"))
        };
        assert_eq!(answer(200, header::ACCEPT_RANGES).status(), 200);
        let folder = answer(200, header::CONTENT_TYPE);
        assert_eq!((folder.status().as_u16(), folder.headers().get(header::LOCATION)), (303, Some(&TO_META)));
        let refused = answer(416, header::CONTENT_RANGE);
        assert_eq!(refused.status(), 416);
        assert_eq!(refused.headers()[header::CONTENT_TYPE], "application/problem+json");
        assert!(refused.headers().contains_key(header::CONTENT_RANGE));
    }
}
