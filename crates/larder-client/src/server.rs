//! The server's URL and this device's credentials, along with the errors that refer to them. This
//! module maps rejected requests to the error kinds that callers use to decide whether to retry.

use crate::addresses::Addresses;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::response::Parts;
use http::{HeaderMap, HeaderName, StatusCode, header, request};
use larder_core::{Error, ErrorCode, ErrorKind, hex};
use larder_device_proto::WireProblem;
use larder_http::client::{UntrustedCertificate, is_not_http, is_not_tls};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;

/// The media type of error responses. Source: RFC 9457.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// The header that carries the second factor code.
const CODE_HEADER: HeaderName = HeaderName::from_static("larder-code");
/// The header that carries the CSRF token, which is required for requests that change something and
/// authenticate with a session.
const CSRF_HEADER: HeaderName = HeaderName::from_static("x-csrf-token");

/// Stands for the server's current address in a message.
const URL: &str = "\0";

/// Returns this device's current token, which changes when the user logs in again.
pub type TokenSource = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The credentials of a client.
pub enum Credentials<'a> {
    /// The token of a device.
    Token(&'a str),
    /// User name and password, to register a device.
    Password(&'a str, &'a str),
    /// The session of a user.
    Session(&'a Session),
    /// No credentials yet, because the user will log in with a browser.
    Browser,
    /// No credentials, because a guest in a room has no account.
    Guest,
}

/// A user's session on a server.
#[derive(Clone, PartialEq, Eq)]
pub struct Session {
    /// The cookie: its name and its value.
    pub cookie: String,
    /// The CSRF token that must accompany the cookie on every change.
    pub csrf_token: String,
}

/// A server, and the credentials for it.
pub(crate) struct RemoteServer {
    pub(crate) addresses: Arc<Addresses>,
    authorization: RwLock<String>,
    /// The second factor code to send with the password.
    second_factor_code: Option<String>,
    /// The session that requests use in place of the Authorization header.
    session: Option<Session>,
    /// Supplies a new token if the server rejects the current one.
    token_source: Option<TokenSource>,
    /// The error message for rejected credentials, with the placeholder [`URL`].
    rejected_message: String,
    /// The error kind to use if something other than a Larder server responds. For a user who is
    /// logging in, this means that the URL is wrong. A device retries later, because something on
    /// the network may be responding in place of its server.
    foreign_error_kind: ErrorKind,
    /// The error kind for an untrusted certificate. A device has seen the right certificate before,
    /// so it is probably behind a captive portal, and retries later.
    untrusted_error_kind: ErrorKind,
}

impl RemoteServer {
    pub(crate) fn new(addresses: Arc<Addresses>, credentials: &Credentials<'_>) -> Self {
        let (authorization, rejected_message) = match credentials {
            Credentials::Token(token) => (
                format!("Bearer {token}"),
                format!("{URL} rejected this device's token: run `larder login {URL}`"),
            ),
            Credentials::Password(user, password) => {
                let pair = STANDARD.encode(format!("{user}:{password}"));
                (
                    format!("Basic {pair}"),
                    format!("{URL} rejected user {user} or the password"),
                )
            }
            Credentials::Session(_) => (String::new(), format!("{URL}: the login has expired")),
            Credentials::Browser => ("Bearer ".to_owned(), format!("{URL} rejected the login")),
            Credentials::Guest => (String::new(), format!("{URL} rejected this guest")),
        };

        let foreign_error_kind = match credentials {
            Credentials::Token(_) | Credentials::Guest => ErrorKind::Unavailable,
            Credentials::Password(..) | Credentials::Session(_) | Credentials::Browser => {
                ErrorKind::Invalid
            }
        };
        let untrusted_error_kind = match credentials {
            Credentials::Token(_) => ErrorKind::Unavailable,
            _ => ErrorKind::Denied,
        };
        let session = match credentials {
            Credentials::Session(session) => Some((*session).clone()),
            _ => None,
        };

        let authorization = RwLock::new(authorization);
        Self {
            addresses,
            authorization,
            second_factor_code: None,
            session,
            token_source: None,
            rejected_message,
            foreign_error_kind,
            untrusted_error_kind,
        }
    }

    /// Returns the same server with other credentials.
    pub(crate) fn with_credentials(&self, credentials: &Credentials<'_>) -> Self {
        Self::new(self.addresses.clone(), credentials)
    }

    /// Sets the second factor code to send with the password.
    pub(crate) fn set_second_factor(&mut self, second_factor_code: &str) {
        self.second_factor_code = Some(second_factor_code.to_owned());
    }

    /// Adds the credentials and this release's version to a request. `authorization` is the value of
    /// the Authorization header.
    pub(crate) fn add_credentials(
        &self,
        request: request::Builder,
        authorization: &str,
    ) -> request::Builder {
        let request = request.header(
            larder_device_proto::VERSION_HEADER,
            env!("CARGO_PKG_VERSION"),
        );
        let request = match &self.session {
            Some(Session { cookie, csrf_token }) => request
                .header(header::COOKIE, cookie)
                .header(CSRF_HEADER, csrf_token),
            None if authorization.is_empty() => request,
            None => request.header(header::AUTHORIZATION, authorization),
        };
        match &self.second_factor_code {
            Some(code) => request.header(CODE_HEADER, code),
            None => request,
        }
    }

    /// Sets the callback that supplies a new token if the server rejects the current one.
    pub(crate) fn renew_with(&mut self, token_source: TokenSource) {
        self.token_source = Some(token_source);
    }

    /// Returns the address in use: `https://host:port` with an optional path, and no trailing
    /// slash.
    pub(crate) fn base_url(&self) -> String {
        self.addresses.current()
    }

    /// Returns the URL for a call. `path` is relative to `/api/v1/` unless it starts with a slash.
    pub(crate) fn url(&self, path: &str) -> String {
        let prefix = if path.starts_with('/') {
            ""
        } else {
            "/api/v1/"
        };
        format!("{}{prefix}{path}", self.base_url())
    }

    /// Returns the value of the Authorization header.
    pub(crate) fn authorization(&self) -> String {
        self.authorization.read().clone()
    }

    /// Converts an error response into an error. `problem` is its body if that has the type
    /// [`PROBLEM_JSON`]; `sent_authorization` is the Authorization header of the request.
    pub(crate) fn rejection(
        &self,
        head: &Parts,
        problem: Option<&[u8]>,
        sent_authorization: &str,
    ) -> Error {
        // Recognize a redirect from http:// to https:// at the same address.
        if let Some(address) = self.base_url().strip_prefix("http://")
            && let Some(location) = head.headers.get(header::LOCATION)
            && location
                .as_bytes()
                .starts_with(format!("https://{address}/").as_bytes())
        {
            return self.requires_tls();
        }

        // Only the seconds form of `Retry-After` is supported. The date form would need a clock
        // that agrees with the server's.
        let retry_after = head
            .headers
            .get(header::RETRY_AFTER)
            .and_then(|value| value.to_str().ok())
            .and_then(|seconds| seconds.trim().parse().ok())
            .map(Duration::from_secs);
        let problem = problem.and_then(|bytes| serde_json::from_slice::<WireProblem>(bytes).ok());
        let Some(problem) = problem else {
            return self
                .foreign_response(head.status)
                .with_retry_after(retry_after);
        };

        let code = ErrorCode::from_name(&problem.code);
        let kind = match head.status {
            StatusCode::UNAUTHORIZED => {
                let mut rejected = self.rejected_credentials(sent_authorization);
                if rejected.kind() == ErrorKind::Denied {
                    rejected = rejected.with_code(code.unwrap_or(ErrorCode::InvalidCredentials));
                }
                // A device ignores the server's hint, because our own message already advises
                // logging in again.
                let is_device = self.token_source.is_some();
                return match problem.hint {
                    Some(hint) if !is_device => rejected.with_hint(hint),
                    _ => rejected,
                };
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                ErrorKind::Unavailable
            }
            _ => ErrorKind::from_name(&problem.kind).unwrap_or(ErrorKind::Unavailable),
        };

        let mut error = Error::new(kind, format!("{}: {}", self.base_url(), problem.detail))
            .with_code(code.unwrap_or(kind.into()))
            .with_retry_after(retry_after);
        if let Some(params) = problem.params {
            error = error.with_params(params);
        }
        if problem.elsewhere {
            error = error.hosted_elsewhere();
        }
        if let Some(hint) = problem.hint {
            error = error.with_hint(hint);
        }
        error
    }

    /// Returns the error for rejected credentials. If a new token is available, the error is
    /// `Unavailable` so that the caller retries.
    fn rejected_credentials(&self, sent_authorization: &str) -> Error {
        let renewed = self
            .token_source
            .as_ref()
            .and_then(|token_source| token_source())
            .map(|token| format!("Bearer {token}"));
        if let Some(renewed) = renewed.filter(|renewed| renewed != sent_authorization) {
            *self.authorization.write() = renewed;
            return Error::unavailable(format!(
                "{}: the login was renewed, try again",
                self.base_url()
            ));
        }
        Error::denied(self.rejected_message.replace(URL, &self.base_url()))
    }

    /// Returns the error for a response from something other than a Larder server, such as a proxy
    /// or a captive portal.
    fn foreign_response(&self, status: StatusCode) -> Error {
        self.addresses.doubt();
        let message = format!(
            "{}: the response is not from a Larder server: {status}",
            self.base_url()
        );
        let is_busy = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        if is_busy || self.foreign_error_kind == ErrorKind::Unavailable {
            return Error::unavailable(message);
        }
        // A path in the URL may be a project name that was included by mistake. It may also be the
        // server's base path, so this is only a hint.
        let has_path = self.base_url().matches('/').count() > 2;
        let hint = if has_path {
            "if this is the URL of a project, leave out the project name"
        } else {
            "check the URL"
        };
        Error::new(self.foreign_error_kind, message).with_hint(hint)
    }

    pub(crate) fn timed_out(&self) -> Error {
        self.addresses.doubt();
        Error::unavailable(format!("{} is not responding", self.base_url()))
            .with_source(std::io::Error::from(std::io::ErrorKind::TimedOut))
    }

    pub(crate) fn unreachable(
        &self,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Error {
        self.addresses.doubt();
        let source = source.into();
        if let Some(untrusted_certificate) = UntrustedCertificate::from_transport_error(&*source) {
            return self.untrusted_certificate(untrusted_certificate);
        }
        if is_not_tls(&*source) {
            let hint = "use http:// in its URL, or start it with `larder up --listen 0.0.0.0`";
            return Error::new(
                self.foreign_error_kind,
                format!("{} does not use TLS", self.base_url()),
            )
            .with_hint(hint);
        }
        if is_not_http(&*source) && self.base_url().starts_with("http://") {
            return self.requires_tls();
        }
        Error::unavailable(format!("{} cannot be reached", self.base_url()))
            .with_source(source)
            .with_hint("check the URL and that the server is running, or try again later")
    }

    /// Returns the error for an `http://` URL of a server that only accepts TLS.
    fn requires_tls(&self) -> Error {
        Error::new(
            self.foreign_error_kind,
            format!("{} does not use plain HTTP", self.base_url()),
        )
        .with_hint("use https:// in its URL")
    }

    /// Returns the error for a certificate that is not trusted.
    fn untrusted_certificate(&self, certificate: &UntrustedCertificate) -> Error {
        let base_url = self.base_url();
        let hash = hex::encode(&certificate.fingerprint);
        let hint = format!(
            "if `larder status` on the server's machine shows the same fingerprint, run `larder \
             login --fingerprint sha256:{hash} {base_url}`; otherwise a different server is \
             responding, such as the sign-in page of this network"
        );
        let message = format!("{base_url}: certificate is not trusted");
        Error::new(self.untrusted_error_kind, message)
            .with_source(certificate.clone())
            .with_hint(hint)
    }

    pub(crate) fn invalid_response(&self, message: &str) -> Error {
        Error::corrupt(format!("{} sent {message}", self.base_url()))
    }

    pub(crate) fn invalid_url(&self, source: http::Error) -> Error {
        Error::invalid(format!("invalid URL {}", self.base_url())).with_source(source)
    }
}

/// Returns true if a message has this media type.
pub(crate) fn has_media_type(headers: &HeaderMap, media_type: &str) -> bool {
    let value = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let essence = value
        .unwrap_or_default()
        .split(';')
        .next()
        .unwrap_or_default();
    essence.trim().eq_ignore_ascii_case(media_type)
}
