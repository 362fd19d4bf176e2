//! The reasons for rejecting a request, and the corresponding responses.

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use larder_core::ErrorCode;
use larder_dav::Reason;
use larder_services::ENROLLMENT_MESSAGE;

/// The WWW-Authenticate challenge. It names the realm, and asks for names and passwords in UTF-8.
/// Source: RFC 7617 § 2.
const CHALLENGE: HeaderValue =
    HeaderValue::from_static("Basic realm=\"Larder\", charset=\"UTF-8\"");

/// Why a request was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// No credentials, or wrong ones.
    BadCredentials,
    /// Too many wrong passwords. Contains the number of seconds to wait.
    TooManyAttempts(u64),
    /// Too many requests. Contains the number of seconds to wait.
    RateLimited(u64),
    /// The server is too busy, or the catalog failed.
    Busy,
    /// The password is correct, but the user also needs a second-factor code.
    NeedsCode,
    /// The credentials are correct, but the user has to set up a second factor first.
    NeedsEnrollment,
    /// A modifying request had only the session cookie and no CSRF token, so it could have come
    /// from another site.
    NeedsCsrfToken,
}

impl Rejection {
    /// Returns the status code, and the value of Retry-After in seconds.
    pub(crate) fn status(&self) -> (StatusCode, Option<u64>) {
        match self {
            Rejection::BadCredentials | Rejection::NeedsCode => (StatusCode::UNAUTHORIZED, None),
            Rejection::NeedsEnrollment | Rejection::NeedsCsrfToken => (StatusCode::FORBIDDEN, None),
            Rejection::TooManyAttempts(wait_s) | Rejection::RateLimited(wait_s) => {
                (StatusCode::TOO_MANY_REQUESTS, Some(*wait_s))
            }
            Rejection::Busy => (StatusCode::SERVICE_UNAVAILABLE, Some(1)),
        }
    }
}

/// Returns the response for a rejected request.
pub(crate) fn rejection_response(rejection: &Rejection) -> Response {
    let (status, wait_s) = rejection.status();
    let text = match rejection {
        Rejection::NeedsCode => {
            "this user has a second factor: log in with an app password here\n".to_owned()
        }
        Rejection::NeedsEnrollment => format!("{ENROLLMENT_MESSAGE}\n"),
        Rejection::BadCredentials => "the password is missing or wrong\n".to_owned(),
        Rejection::TooManyAttempts(wait_s) => {
            format!("too many wrong passwords: try again in {wait_s} seconds\n")
        }
        Rejection::RateLimited(wait_s) => {
            format!("too many requests: try again in {wait_s} seconds\n")
        }
        Rejection::Busy | Rejection::NeedsCsrfToken => format!("{status}\n"),
    };

    let mut response = (status, text).into_response();
    if status == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, CHALLENGE);
    }
    if *rejection == Rejection::NeedsEnrollment {
        // A download through the REST API builds its problem document from these.
        let extensions = response.extensions_mut();
        extensions.insert(ErrorCode::EnrollmentRequired);
        extensions.insert(Reason(ENROLLMENT_MESSAGE.to_owned()));
    }
    if let Some(wait_s) = wait_s {
        response
            .headers_mut()
            .insert(header::RETRY_AFTER, wait_s.into());
    }
    response
}
