//! Redirects plain HTTP requests that arrive on the TLS port. Browsers send them for an address
//! that was typed without `https://`, or that was bookmarked before the server had a certificate.

use crate::request_guard::direct_host;
use axum::response::{IntoResponse, Response};
use http::{Request, StatusCode, header};
use tokio::net::TcpStream;

/// Waits for a connection's first byte without consuming it, and returns true if it starts an HTTP
/// method. A TLS handshake starts with the byte 22. Source: RFC 8446 § 5.1.
pub(crate) async fn is_plain_http(socket: &TcpStream) -> bool {
    let mut first = [0];
    socket.peek(&mut first).await.is_ok() && first[0].is_ascii_uppercase()
}

/// Returns a redirect to the same URL with `https://`. It is temporary, because browsers cache a
/// permanent redirect, and the server may run without TLS the next time.
pub(crate) fn to_https<B>(request: &Request<B>) -> Response {
    let text = "this server uses TLS: use https:// in its URL\n";
    let Some(host) = direct_host(request) else {
        return (StatusCode::BAD_REQUEST, text).into_response();
    };
    let target = request.uri().path_and_query().map(|target| target.as_str());
    let target = target
        .filter(|target| target.starts_with('/'))
        .unwrap_or("/");
    let location = [(header::LOCATION, format!("https://{host}{target}"))];
    (StatusCode::TEMPORARY_REDIRECT, location, text).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_changes_only_the_scheme() {
        let respond = |host: &str, target: &str| {
            to_https(
                &Request::get(target)
                    .header(header::HOST, host)
                    .body(())
                    .expect("the request is valid"),
            )
        };
        for (host, target, location) in [
            (
                "127.0.0.1:4918",
                "/p/a%20b?c=d",
                "https://127.0.0.1:4918/p/a%20b?c=d",
            ),
            (
                "[::1]:4918",
                "//other.example",
                "https://[::1]:4918//other.example",
            ),
            ("box:4918", "*", "https://box:4918/"),
        ] {
            let response = respond(host, target);
            assert_eq!(response.status(), StatusCode::TEMPORARY_REDIRECT);
            assert_eq!(response.headers()[header::LOCATION], location);
        }
        assert_eq!(respond("not a host", "/").status(), StatusCode::BAD_REQUEST);
    }
}
