//! Error responses. Maps error kinds to status codes, with RFC 9457 problem details as the body.

use crate::Body;
use crate::credentials::{AcceptedCredentials, AuthError, redact_secrets};
use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Response, StatusCode, request};
use http_body_util::{BodyExt, Full};
use larder_core::{Error, ErrorCode, ErrorKind, ErrorParams};
use larder_device_proto::WireProblem;
use larder_services::ENROLLMENT_MESSAGE;

/// The default and minimum `Retry-After` for an error that a client should retry, in seconds.
pub const RETRY_AFTER_S: u64 = 5;
const BASIC: HeaderValue = HeaderValue::from_static("Basic realm=\"Larder\", charset=\"UTF-8\"");
const BEARER: HeaderValue = HeaderValue::from_static("Bearer realm=\"Larder\"");

/// An error response.
#[derive(Debug)]
pub struct Failure {
    status: StatusCode,
    kind: ErrorKind,
    code: ErrorCode,
    params: Option<Box<ErrorParams>>,
    message: String,
    hint: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// True if the failure concerns device-hosted content, which is only available on another
    /// machine.
    is_hosted_elsewhere: bool,
    /// The full error with its sources, if the failure is not the client's fault. It can contain
    /// server paths, so it is only logged and never sent to the client.
    cause: Option<String>,
}

impl Failure {
    /// Creates a failure with the human-readable message `message`.
    pub fn new(status: StatusCode, kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            status,
            kind,
            code: kind.into(),
            params: None,
            message,
            hint: None,
            headers: Vec::new(),
            is_hosted_elsewhere: false,
            cause: None,
        }
    }

    /// Returns a 400 for an invalid `field` in the request.
    pub fn invalid(field: &str, reason: impl std::fmt::Display) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            ErrorKind::Invalid,
            format!("{field}: {reason}"),
        )
    }

    /// Returns a 400 for a `field` that does not contain a valid change feed cursor.
    pub fn invalid_cursor(field: &str) -> Self {
        Self::invalid(field, "expected the `cursor` from an earlier response")
    }

    /// Returns the failure for a request that could not be authenticated.
    pub fn from_auth_error(rejection: AuthError, accepted: AcceptedCredentials) -> Self {
        let retry_later = |status, kind, message, wait_s: u64| {
            Self::new(status, kind, message).header(header::RETRY_AFTER, wait_s.into())
        };

        match rejection {
            AuthError::RateLimited(wait_s) => {
                let message = "too many requests or failed logins";
                retry_later(
                    StatusCode::TOO_MANY_REQUESTS,
                    ErrorKind::RateLimited,
                    message,
                    wait_s,
                )
            }
            AuthError::Busy(wait_s) => retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                ErrorKind::Unavailable,
                "the server is busy",
                wait_s,
            ),
            AuthError::NeedsCsrfToken => {
                let message = "this request requires the X-CSRF-Token header";
                let failure = Self::new(StatusCode::FORBIDDEN, ErrorKind::Denied, message);
                failure
                    .code(ErrorCode::CsrfTokenRequired)
                    .hint("`GET /api/me` returns its value")
            }
            AuthError::NeedsEnrollment => {
                Self::new(StatusCode::FORBIDDEN, ErrorKind::Denied, ENROLLMENT_MESSAGE)
                    .code(ErrorCode::EnrollmentRequired)
            }
            AuthError::NeedsCode => {
                let hint = "pass a code from your authenticator app with --code or in the \
                            Larder-Code header; other applications should use an app password";
                let message =
                    "this user needs a two-factor code in addition to the password".to_owned();
                Self {
                    message,
                    code: ErrorCode::SecondFactorRequired,
                    ..Self::from_auth_error(AuthError::Unknown, accepted).hint(hint)
                }
            }
            AuthError::Unknown => {
                let (message, schemes): (_, &[HeaderValue]) = match accepted {
                    AcceptedCredentials::Password => {
                        ("expected a user name and password", &[BASIC])
                    }
                    AcceptedCredentials::Token => ("expected a device token", &[BEARER]),
                    AcceptedCredentials::Either => (
                        "expected a device token, or a user name and password",
                        &[BEARER, BASIC],
                    ),
                };
                let hint = "check the user name, the password and, if enabled, the two-factor \
                            code; a device that was removed has to log in again";

                let mut failure = Self::new(StatusCode::UNAUTHORIZED, ErrorKind::Denied, message)
                    .code(ErrorCode::InvalidCredentials)
                    .hint(hint);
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

    /// Replaces the default code of the kind with a more specific code.
    pub fn code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    /// Sets the parameters of the code.
    pub fn params(self, params: ErrorParams) -> Self {
        Self {
            params: Some(Box::new(params)),
            ..self
        }
    }

    /// Adds a hint that tells the client how to fix the problem.
    pub fn hint(mut self, hint: &str) -> Self {
        self.hint = Some(hint.to_owned());
        self
    }

    /// Removes everything but the status and the code, unless the request itself was invalid.
    /// Messages can name a project's paths, members and quota, which guests must not see. The cause
    /// is still logged.
    pub fn for_guests(self) -> Self {
        if self.kind == ErrorKind::Invalid {
            return self;
        }
        let message = self
            .status
            .canonical_reason()
            .unwrap_or_default()
            .to_lowercase();
        Self {
            message,
            params: None,
            hint: None,
            ..self
        }
    }

    /// Overrides the status code.
    pub fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Logs the failure along with the request's method and path, unless it is the client's fault.
    pub fn log(&self, head: &request::Parts) {
        let Some(error) = &self.cause else { return };
        let path = redact_secrets(head.uri.path());
        if self.is_hosted_elsewhere {
            // This is expected while a host device is off or paused. Each reader retries twice a
            // second, so a warning would flood the log.
            tracing::debug!(method = %head.method, path = &*path, %error, "request failed");
        } else {
            tracing::warn!(method = %head.method, path = &*path, %error, "request failed");
        }
    }

    /// Logs the failure with [`Failure::log`], and converts it into a response.
    pub fn into_logged_response(self, head: &request::Parts) -> Response<Body> {
        self.log(head);
        self.into_response()
    }

    /// Converts the failure into the problem details that form the response body.
    pub fn into_problem(self) -> WireProblem {
        WireProblem {
            hint: self.hint,
            kind: self.kind.as_str().to_owned(),
            code: self.code.as_str().to_owned(),
            params: self.params.map(|params| *params),
            status: self.status.as_u16(),
            title: self
                .status
                .canonical_reason()
                .unwrap_or_default()
                .to_owned(),
            about: "about:blank".to_owned(),
            detail: self.message,
            elsewhere: self.is_hosted_elsewhere,
        }
    }

    /// Converts the failure into a response.
    pub fn into_response(mut self) -> Response<Body> {
        let status = self.status;
        let extra_headers = std::mem::take(&mut self.headers);
        let problem = self.into_problem();
        let bytes =
            Bytes::from(serde_json::to_vec(&problem).expect("plain values always serialize"));

        let mut response = Response::new(Full::new(bytes).map_err(|never| never).boxed_unsync());
        *response.status_mut() = status;

        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/problem+json"),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for (name, value) in extra_headers {
            headers.append(name, value);
        }
        response
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match error.kind() {
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Exists | ErrorKind::NotADirectory | ErrorKind::NotEmpty => {
                StatusCode::CONFLICT
            }
            ErrorKind::IsADirectory => StatusCode::METHOD_NOT_ALLOWED,
            ErrorKind::Invalid | ErrorKind::NameTooLong => StatusCode::BAD_REQUEST,
            ErrorKind::Denied | ErrorKind::ReadOnly => StatusCode::FORBIDDEN,
            ErrorKind::Locked => StatusCode::LOCKED,
            ErrorKind::Conflict => StatusCode::PRECONDITION_FAILED,
            ErrorKind::NoSpace
            | ErrorKind::QuotaExceeded
            | ErrorKind::TooLarge
            | ErrorKind::TooManyLinks => StatusCode::INSUFFICIENT_STORAGE,
            ErrorKind::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            ErrorKind::Unavailable | ErrorKind::OutOfMemory => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Corrupt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
        };

        let mut failure = Failure::new(status, error.kind(), error.message()).code(error.code());
        failure.params = error.params().cloned().map(Box::new);
        failure.hint = error.hint().map(str::to_owned);
        failure.is_hosted_elsewhere = error.is_hosted_elsewhere();
        let is_server_fault = status.is_server_error() && !error.is_over_quota();
        failure.cause = is_server_fault.then(|| error.to_string());

        match status {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
                let wait_s = error
                    .retry_after()
                    .map_or(0, |wait| wait.as_secs())
                    .max(RETRY_AFTER_S);
                failure.header(header::RETRY_AFTER, wait_s.into())
            }
            _ => failure,
        }
    }
}

/// Returns an error response in the API's format, for `/api` requests that are rejected before they
/// reach a handler. `message` is the human-readable message.
pub fn problem(status: StatusCode, kind: ErrorKind, message: &str) -> Response<Body> {
    Failure::new(status, kind, message).into_response()
}

/// Converts a failure back into an error, for commands that run on the server's machine. Unlike
/// HTTP clients, they are allowed to see the underlying cause.
impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let mut error = Error::new(failure.kind, failure.cause.unwrap_or(failure.message))
            .with_code(failure.code);
        if let Some(params) = failure.params {
            error = error.with_params(*params);
        }
        match failure.hint {
            Some(hint) => error.with_hint(hint),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::log::capture_logs;
    use tracing::Level;

    #[test]
    fn logs_a_failed_request() {
        let request = http::Request::get("/api/changes?after=1")
            .body(())
            .expect("the request is valid");
        let (head, ()) = request.into_parts();
        let log = capture_logs(Level::WARN, || {
            Failure::from(Error::corrupt("damaged record")).log(&head)
        });
        assert!(
            log.contains(r#"method=GET path="/api/changes" error=damaged record"#),
            "{log}"
        );
    }

    #[test]
    fn only_server_faults_log_warnings() {
        let request = http::Request::get("/api/v1/projects/home/nodes/1/chunks")
            .body(())
            .expect("the request is valid");
        let (head, ()) = request.into_parts();
        let log = |error: Error| capture_logs(Level::WARN, || Failure::from(error).log(&head));
        assert_eq!(
            log(Error::unavailable("its owner has paused").hosted_elsewhere()),
            ""
        );
        assert_eq!(
            log(Error::new(ErrorKind::QuotaExceeded, "the quota is 1 byte")),
            ""
        );
        assert_ne!(
            log(Error::new(ErrorKind::QuotaExceeded, "that of the disk").with_source("EDQUOT")),
            ""
        );
    }

    #[test]
    fn each_error_kind_is_sent_under_its_own_name() {
        let protocol = include_str!("../../larder-device-proto/PROTOCOL.md");
        let (_, table) = protocol
            .split_once("| kind | status |")
            .expect("the table is there");
        let (table, _) = table.split_once("\n\n").expect("text follows the table");
        for kind in ErrorKind::ALL {
            let name = kind.as_str();
            assert_eq!(
                Failure::from(Error::new(kind, "x")).into_problem().kind,
                name
            );
            assert!(
                table.contains(&format!("`{name}`")),
                "{name} is not in PROTOCOL.md"
            );
        }
    }

    #[test]
    fn a_problem_has_the_code_and_parameters_of_its_error() {
        let sent = |error: Error| serde_json::json!(Failure::from(error).into_problem());
        let full = sent(
            Error::denied("x")
                .with_code(ErrorCode::LinkFull)
                .with_params(ErrorParams::max(3)),
        );
        assert_eq!([&full["kind"], &full["code"]], ["denied", "link-full"]);
        assert_eq!(full["params"], serde_json::json!({ "max": 3 }));
        let plain = sent(Error::denied("x"));
        assert_eq!(plain["code"], "denied");
        assert_eq!(plain.get("params"), None);
    }

    #[test]
    fn a_missing_second_factor_has_a_different_code_than_a_wrong_password() {
        let code = |rejection| {
            Failure::from_auth_error(rejection, AcceptedCredentials::Password)
                .into_problem()
                .code
        };
        assert_eq!(code(AuthError::NeedsCode), "second-factor-required");
        assert_eq!(code(AuthError::Unknown), "invalid-credentials");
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
            assert_eq!(
                response.headers().contains_key(header::RETRY_AFTER),
                [429, 503].contains(&status)
            );
        }
    }
}
