//! Error responses: maps error kinds to statuses, with bodies as in RFC 9457.

use crate::Body;
use crate::credentials::{AcceptedCredentials, AuthError, without_secrets};
use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode, request};
use http_body_util::{BodyExt, Full};
use larder_core::{Error, ErrorKind};
use larder_protocol::WireProblem;

/// How long a client should wait before it retries, in seconds, unless the error says more.
pub const RETRY_AFTER_S: u64 = 5;
const BASIC: HeaderValue = HeaderValue::from_static("Basic realm=\"Larder\", charset=\"UTF-8\"");
const BEARER: HeaderValue = HeaderValue::from_static("Bearer realm=\"Larder\"");

/// An error response.
#[derive(Debug)]
pub struct Failure {
    status: StatusCode,
    kind: ErrorKind,
    what: String,
    hint: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// True if only another machine has the content.
    is_elsewhere: bool,
    /// The error of a request that is not the client's fault, with its sources. They can name paths of the
    /// server, so they go to its log, never to a client.
    cause: Option<String>,
}

impl Failure {
    /// Creates a failure. `what` is the message for people.
    pub fn new(status: StatusCode, kind: ErrorKind, what: impl Into<String>) -> Self {
        let what = what.into();
        Self { status, kind, what, hint: None, headers: Vec::new(), is_elsewhere: false, cause: None }
    }

    /// Returns 400 for `field` of the request.
    pub fn invalid(field: &str, why: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, ErrorKind::Invalid, format!("{field}: {why}"))
    }

    /// Returns 400 for a `field` without a cursor of the change feed.
    pub fn invalid_cursor(field: &str) -> Self {
        Self::invalid(field, "expected the `cursor` of an answer")
    }

    /// Returns the response to an unauthenticated caller.
    pub fn refused(refusal: AuthError, takes: AcceptedCredentials) -> Self {
        let later = |status, kind, what, wait_s: u64| {
            Self::new(status, kind, what).header(header::RETRY_AFTER, wait_s.into())
        };
        match refusal {
            AuthError::TooMany(wait_s) => {
                let what = "too many requests or failed logins";
                later(StatusCode::TOO_MANY_REQUESTS, ErrorKind::RateLimited, what, wait_s)
            }
            AuthError::Busy(wait_s) => {
                later(StatusCode::SERVICE_UNAVAILABLE, ErrorKind::Unavailable, "the server is busy", wait_s)
            }
            AuthError::NeedsCsrfToken => {
                let what = "this change needs the header X-CSRF-Token";
                let failure = Self::new(StatusCode::FORBIDDEN, ErrorKind::Denied, what);
                failure.hint("`GET /api/me` returns its value")
            }
            AuthError::NeedsCode => {
                let hint = "send a code of the authenticator app with --code, or in the header Larder-Code; \
                            other programs use an app password";
                let what = "this user needs a code beside the password".to_owned();
                Self { what, ..Self::refused(AuthError::Unknown, takes).hint(hint) }
            }
            AuthError::Unknown => {
                let (what, schemes): (_, &[HeaderValue]) = match takes {
                    AcceptedCredentials::Password => ("expected a user's name and password", &[BASIC]),
                    AcceptedCredentials::Token => ("expected a device token", &[BEARER]),
                    AcceptedCredentials::Either => {
                        ("expected a device token, or a user's name and password", &[BEARER, BASIC])
                    }
                };
                let hint = "check the name and the password, and the code if the user needs one; a device \
                            that was removed has to log in again";
                let mut failure = Self::new(StatusCode::UNAUTHORIZED, ErrorKind::Denied, what).hint(hint);
                for scheme in schemes {
                    failure = failure.header(header::WWW_AUTHENTICATE, scheme.clone());
                }
                failure
            }
        }
    }

    /// Adds a header to the response.
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Says what the client can do about it.
    pub fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }

    /// Returns the same failure with another status.
    pub fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Logs the failure of the request `head`, unless it is the client's fault.
    pub fn log(&self, head: &request::Parts) {
        let Some(error) = &self.cause else { return };
        let path = without_secrets(head.uri.path());
        if self.is_elsewhere {
            // Expected while a device is off or paused, and each reader tries again twice a second.
            tracing::debug!(method = %head.method, path = &*path, %error, "request failed");
        } else {
            tracing::warn!(method = %head.method, path = &*path, %error, "request failed");
        }
    }

    /// Logs the failure as [`Failure::log`] does, and returns the response.
    pub fn into_logged(self, head: &request::Parts) -> Response<Body> {
        self.log(head);
        self.into_response()
    }

    /// Returns the JSON body of the response.
    pub fn into_problem(self) -> WireProblem {
        WireProblem {
            hint: self.hint,
            kind: self.kind.as_str().to_owned(),
            status: self.status.as_u16(),
            title: self.status.canonical_reason().unwrap_or_default().to_owned(),
            about: "about:blank".to_owned(),
            what: self.what,
            elsewhere: self.is_elsewhere,
        }
    }

    /// Returns the response.
    pub fn into_response(mut self) -> Response<Body> {
        let status = self.status;
        let more = std::mem::take(&mut self.headers);
        let problem = self.into_problem();
        let bytes = Bytes::from(serde_json::to_vec(&problem).expect("plain values become JSON"));
        let mut response = Response::new(Full::new(bytes).map_err(|never| match never {}).boxed_unsync());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for (name, value) in more {
            headers.append(name, value);
        }
        response
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Exists | ErrorKind::NotADirectory | ErrorKind::NotEmpty => StatusCode::CONFLICT,
            ErrorKind::IsADirectory => StatusCode::METHOD_NOT_ALLOWED,
            ErrorKind::Invalid | ErrorKind::NameTooLong => StatusCode::BAD_REQUEST,
            ErrorKind::Denied | ErrorKind::ReadOnly => StatusCode::FORBIDDEN,
            ErrorKind::Locked => StatusCode::LOCKED,
            ErrorKind::Conflict => StatusCode::PRECONDITION_FAILED,
            ErrorKind::NoSpace | ErrorKind::QuotaExceeded | ErrorKind::TooLarge | ErrorKind::TooManyLinks => {
                StatusCode::INSUFFICIENT_STORAGE
            }
            ErrorKind::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            ErrorKind::Unavailable | ErrorKind::OutOfMemory => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Corrupt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        };
        let mut failure = Failure::new(status, error.kind(), error.what());
        failure.hint = error.hint().map(str::to_owned);
        failure.is_elsewhere = error.is_elsewhere();
        let is_fault = status.is_server_error() && !error.is_over_quota();
        failure.cause = is_fault.then(|| error.to_string());
        match status {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
                let wait_s = error.retry_after().map_or(0, |wait| wait.as_secs()).max(RETRY_AFTER_S);
                failure.header(header::RETRY_AFTER, wait_s.into())
            }
            _ => failure,
        }
    }
}

/// Returns an error response in the format of the API, for requests below `/api` that are refused earlier.
/// `what` is the message for people.
pub fn problem(status: StatusCode, kind: ErrorKind, what: &str) -> Response<Body> {
    Failure::new(status, kind, what).into_response()
}

/// For commands on the server's machine, which may see the cause.
impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let error = Error::new(failure.kind, failure.cause.unwrap_or(failure.what));
        match failure.hint {
            Some(hint) => error.advise(hint),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::log::logged;
    use tracing::Level;

    #[test]
    fn the_log_names_a_failed_request() {
        let request = http::Request::get("/api/changes?after=1").body(()).expect("the request is valid");
        let (head, ()) = request.into_parts();
        let log = logged(Level::WARN, || Failure::from(Error::corrupt("damaged record")).log(&head));
        assert!(log.contains(r#"method=GET path="/api/changes" error=damaged record"#), "{log}");
    }

    #[test]
    fn only_faults_of_the_server_cause_warnings() {
        let request = http::Request::get("/api/v1/projects/home/nodes/1/chunks")
            .body(())
            .expect("the request is valid");
        let (head, ()) = request.into_parts();
        let log = |error: Error| logged(Level::WARN, || Failure::from(error).log(&head));
        assert_eq!(log(Error::unavailable("its owner has paused").elsewhere()), "");
        assert_eq!(log(Error::new(ErrorKind::QuotaExceeded, "the quota is 1 byte")), "");
        assert_ne!(log(Error::new(ErrorKind::QuotaExceeded, "that of the disk").with_source("EDQUOT")), "");
    }

    #[test]
    fn each_error_kind_is_sent_under_its_own_name() {
        let protocol = include_str!("../../larder-protocol/PROTOCOL.md");
        let (_, table) = protocol.split_once("| kind | status |").expect("the table is there");
        let (table, _) = table.split_once("\n\n").expect("text follows the table");
        for kind in ErrorKind::ALL {
            let name = kind.as_str();
            assert_eq!(Failure::from(Error::new(kind, "x")).into_problem().kind, name);
            assert!(table.contains(&format!("`{name}`")), "{name} is not in PROTOCOL.md");
        }
    }

    #[test]
    fn each_error_kind_has_its_status() {
        for (kind, status) in [
            (ErrorKind::NotFound, 404),
            (ErrorKind::Exists, 409),
            (ErrorKind::NotADirectory, 409),
            (ErrorKind::IsADirectory, 405),
            (ErrorKind::NotEmpty, 409),
            (ErrorKind::Invalid, 400),
            (ErrorKind::NameTooLong, 400),
            (ErrorKind::Denied, 403),
            (ErrorKind::ReadOnly, 403),
            (ErrorKind::Locked, 423),
            (ErrorKind::Conflict, 412),
            (ErrorKind::NoSpace, 507),
            (ErrorKind::QuotaExceeded, 507),
            (ErrorKind::TooLarge, 507),
            (ErrorKind::TooManyLinks, 507),
            (ErrorKind::RateLimited, 429),
            (ErrorKind::OutOfMemory, 503),
            (ErrorKind::Unavailable, 503),
            (ErrorKind::Corrupt, 500),
            (ErrorKind::Internal, 500),
            (ErrorKind::Unsupported, 501),
        ] {
            let response = Failure::from(Error::new(kind, "x")).into_response();
            assert_eq!(response.status().as_u16(), status, "{kind:?}");
            assert_eq!(response.headers().contains_key(header::RETRY_AFTER), [429, 503].contains(&status));
        }
    }
}
