//! The reasons for refusing a request, and their responses.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};

/// Challenge with the realm, and UTF-8 for names and passwords. Source: RFC 7617 § 2.
const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"Larder\", charset=\"UTF-8\"");

/// Why a request is refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// No credentials, or wrong ones.
    Unknown,
    /// Too many attempts; seconds to wait.
    TooMany(u64),
    /// Too many requests; seconds to wait.
    TooFast(u64),
    /// The server is too busy, or the catalog failed.
    Busy,
    /// The password is right, but its user needs a code, too.
    NeedsCode,
    /// A change came with the cookie of a session only, as pages of other sites can send it.
    NeedsCsrfToken,
}

impl Refusal {
    /// Returns the status code, and the value of Retry-After in seconds.
    pub(crate) fn status(&self) -> (StatusCode, Option<u64>) {
        match self {
            Refusal::Unknown | Refusal::NeedsCode => (StatusCode::UNAUTHORIZED, None),
            Refusal::NeedsCsrfToken => (StatusCode::FORBIDDEN, None),
            Refusal::TooMany(wait_s) | Refusal::TooFast(wait_s) => {
                (StatusCode::TOO_MANY_REQUESTS, Some(*wait_s))
            }
            Refusal::Busy => (StatusCode::SERVICE_UNAVAILABLE, Some(1)),
        }
    }
}

/// Returns the response to a request that was refused.
pub(crate) fn refused(refusal: &Refusal) -> Response {
    let (status, wait_s) = refusal.status();
    let text = match refusal {
        Refusal::NeedsCode => "this user has a second factor: log in with an app password here\n".to_owned(),
        Refusal::Unknown => "the password is missing or wrong\n".to_owned(),
        Refusal::TooMany(wait_s) => format!("too many wrong passwords: try again in {wait_s} seconds\n"),
        Refusal::TooFast(wait_s) => format!("too many requests: try again in {wait_s} seconds\n"),
        Refusal::Busy | Refusal::NeedsCsrfToken => format!("{status}\n"),
    };
    let mut response = (status, text).into_response();
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, CHALLENGE);
    }
    if let Some(wait_s) = wait_s {
        response.headers_mut().insert(header::RETRY_AFTER, wait_s.into());
    }
    response
}
