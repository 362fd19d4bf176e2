//! The server and the credentials of this device, and the errors that name them. Here, a refusal gets the
//! kind of error by which callers decide whether to try again.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::response::Parts;
use http::{HeaderMap, HeaderName, StatusCode, header, request};
use larder_core::{Error, ErrorKind, hex};
use larder_gate::client::{DistrustedCertificate, is_not_http, is_not_tls};
use larder_protocol::WireProblem;
use parking_lot::RwLock;
use std::time::Duration;

/// The media type of error responses. Source: RFC 9457.
pub(crate) const PROBLEM: &str = "application/problem+json";

/// The header with the code of a second factor.
const CODE: HeaderName = HeaderName::from_static("larder-code");
/// The header with the token that changes of a session need.
const CSRF_TOKEN: HeaderName = HeaderName::from_static("x-csrf-token");

/// Returns the present token of this device, which changes when a user logs in again.
pub type TokenSource = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The credentials of a client.
pub enum Credentials<'a> {
    /// The token of a device.
    Token(&'a str),
    /// User name and password, to register a device.
    Password(&'a str, &'a str),
    /// The session of a user.
    Session(&'a Session),
    /// None yet: the user logs in with a browser.
    Browser,
    /// None: a guest of a room has no account.
    Guest,
}

/// A session of a user at a server.
#[derive(Clone, PartialEq, Eq)]
pub struct Session {
    /// The cookie: its name and its value.
    pub cookie: String,
    /// The token that each change needs beside it.
    pub csrf_token: String,
}

/// A server, and the credentials for it.
pub(crate) struct Peer {
    /// `https://host:port`, perhaps with a path, without a slash at the end.
    server: String,
    authorization: RwLock<String>,
    /// The code that the password needs.
    code: Option<String>,
    /// The session that requests use in place of the Authorization header.
    session: Option<Session>,
    /// Returns the new token if the server rejects the present one.
    again: Option<TokenSource>,
    /// The error message for rejected credentials.
    unknown: String,
    /// The kind of error if something other than a Larder server answers. For a user who logs in, the address
    /// is wrong. A device tries again later, because a network may answer in place of its server.
    foreign: ErrorKind,
}

impl Peer {
    pub(crate) fn new(server: &str, credentials: &Credentials<'_>) -> Self {
        let server = server.trim_end_matches('/').to_owned();
        let (authorization, unknown) = match credentials {
            Credentials::Token(token) => {
                let unknown =
                    format!("{server} rejected the token of this device: run `larder login {server}`");
                (format!("Bearer {token}"), unknown)
            }
            Credentials::Password(user, password) => {
                let pair = STANDARD.encode(format!("{user}:{password}"));
                (format!("Basic {pair}"), format!("{server} rejected user {user} or the password"))
            }
            Credentials::Session(_) => (String::new(), format!("{server}: the login has ended")),
            Credentials::Browser => ("Bearer ".to_owned(), format!("{server} rejected the login")),
            Credentials::Guest => (String::new(), format!("{server} rejected this guest")),
        };
        let foreign = match credentials {
            Credentials::Token(_) | Credentials::Guest => ErrorKind::Unavailable,
            Credentials::Password(..) | Credentials::Session(_) | Credentials::Browser => ErrorKind::Invalid,
        };
        let session = match credentials {
            Credentials::Session(session) => Some((*session).clone()),
            _ => None,
        };
        let authorization = RwLock::new(authorization);
        Self { server, authorization, code: None, session, again: None, unknown, foreign }
    }

    /// Sends a code with the password.
    pub(crate) fn add_code(&mut self, code: &str) {
        self.code = Some(code.to_owned());
    }

    /// Adds the credentials to a request. `authorization` is the value of the Authorization header.
    pub(crate) fn identify(&self, request: request::Builder, authorization: &str) -> request::Builder {
        let request = match &self.session {
            Some(Session { cookie, csrf_token }) => {
                request.header(header::COOKIE, cookie).header(CSRF_TOKEN, csrf_token)
            }
            None if authorization.is_empty() => request,
            None => request.header(header::AUTHORIZATION, authorization),
        };
        self.code.iter().fold(request, |request, code| request.header(CODE, code))
    }

    /// Calls `again` for a new token if the server rejects the present one.
    pub(crate) fn renew_with(&mut self, again: TokenSource) {
        self.again = Some(again);
    }

    /// Returns the address of a call. A path that begins with a slash is the whole path of the URL, others
    /// are below `/api/v1/`.
    pub(crate) fn url(&self, path: &str) -> String {
        let below = if path.starts_with('/') { "" } else { "/api/v1/" };
        format!("{}{below}{path}", self.server)
    }

    /// Returns the value of the Authorization header.
    pub(crate) fn authorization(&self) -> String {
        self.authorization.read().clone()
    }

    /// Converts an error response into an error. `problem` is its body if that has the type [`PROBLEM`];
    /// `asked_by` is the Authorization header of the request.
    pub(crate) fn refusal(&self, head: &Parts, problem: Option<&[u8]>, asked_by: &str) -> Error {
        let value = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok());
        // The date form of Retry-After would need a clock that agrees with the server's.
        let wait = value.and_then(|seconds| seconds.trim().parse().ok()).map(Duration::from_secs);
        let problem = problem.and_then(|bytes| serde_json::from_slice::<WireProblem>(bytes).ok());
        let Some(problem) = problem else { return self.foreign_response(head.status).with_retry_after(wait) };
        let kind = match head.status {
            StatusCode::UNAUTHORIZED => {
                let rejected = self.rejected_credentials(asked_by);
                // The advice for a device is to log in again.
                return match problem.hint.filter(|_| self.again.is_none()) {
                    Some(hint) => rejected.advise(hint),
                    None => rejected,
                };
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => ErrorKind::Unavailable,
            _ => ErrorKind::from_name(&problem.kind).unwrap_or(ErrorKind::Unavailable),
        };
        let error = Error::new(kind, format!("{}: {}", self.server, problem.what)).with_retry_after(wait);
        let error = if problem.elsewhere { error.elsewhere() } else { error };
        match problem.hint {
            Some(hint) => error.advise(hint),
            None => error,
        }
    }

    /// Returns the error for rejected credentials: `Unavailable`, to retry, if there is a new token.
    fn rejected_credentials(&self, asked_by: &str) -> Error {
        let renewed = self.again.as_ref().and_then(|again| again()).map(|token| format!("Bearer {token}"));
        if let Some(renewed) = renewed.filter(|renewed| renewed != asked_by) {
            *self.authorization.write() = renewed;
            return Error::unavailable(format!("{}: the login was renewed, try again", self.server));
        }
        Error::denied(self.unknown.clone())
    }

    /// Returns the error for a response from something else, such as a proxy or a captive portal.
    fn foreign_response(&self, status: StatusCode) -> Error {
        let what = format!("{}: the response is not from a Larder server: {status}", self.server);
        let is_busy = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
        if is_busy || self.foreign == ErrorKind::Unavailable {
            return Error::unavailable(what);
        }
        // The path may also be the base path of the server.
        let has_path = self.server.matches('/').count() > 2;
        let of_project = "if this is the address of a project, leave out the name of the project";
        Error::new(self.foreign, what).advise(if has_path { of_project } else { "check the address" })
    }

    pub(crate) fn timed_out(&self) -> Error {
        Error::unavailable(format!("{} does not respond", self.server))
    }

    pub(crate) fn unreachable(&self, source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
        let source = source.into();
        if let Some(distrusted) = DistrustedCertificate::behind(&*source) {
            return self.distrusted(distrusted);
        }
        if is_not_tls(&*source) {
            let advice = "use http:// in its address, or start it with `larder up --listen 0.0.0.0`";
            return Error::new(self.foreign, format!("{} does not use TLS", self.server)).advise(advice);
        }
        if is_not_http(&*source) && self.server.starts_with("http://") {
            return Error::new(self.foreign, format!("{} does not use plain HTTP", self.server))
                .advise("use https:// in its address");
        }
        Error::unavailable(format!("{} cannot be reached", self.server))
            .with_source(source)
            .advise("check the address and that the server runs, or try again later")
    }

    /// Returns the error for a certificate that is not trusted.
    fn distrusted(&self, distrusted: &DistrustedCertificate) -> Error {
        let server = &self.server;
        let hash = hex::digits(&distrusted.fingerprint);
        let advice = format!(
            "if `larder status` on the server's machine shows the same fingerprint, run `larder login \
             --fingerprint sha256:{hash} {server}`; otherwise another server answers"
        );
        let what = format!("{server}: certificate is not trusted");
        Error::denied(what).with_source(distrusted.clone()).advise(advice)
    }

    pub(crate) fn invalid_response(&self, what: &str) -> Error {
        Error::corrupt(format!("{} sent {what}", self.server))
    }

    pub(crate) fn invalid_address(&self, source: http::Error) -> Error {
        Error::invalid(format!("invalid address {}", self.server)).with_source(source)
    }
}

/// Returns true if a message has this media type.
pub(crate) fn is_of(headers: &HeaderMap, media: &str) -> bool {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let essence = value.unwrap_or_default().split(';').next().unwrap_or_default();
    essence.trim().eq_ignore_ascii_case(media)
}
