//! The password of a link. Browsers send it with a form and get a cookie for it; programs send it by Basic
//! authentication, with any name. Attempts are limited as for log-ins.

use crate::auth::basic::Auth;
use crate::auth::basic_header::credentials;
use crate::auth::cookie;
use crate::auth::refusal::{Refusal, refused};
use crate::browser::RequestGuard;
use crate::html::{SentForm, page};
use crate::proxy::Client;
use crate::proxy::base_path::BasePath;
use crate::proxy::request_client::described;
use crate::request_body::RequestBody;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::{self, HeaderMap};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use larder_core::Timestamp;
use larder_drive::Clock;
use larder_team::{ShareLink, Team};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The time for which a browser need not send the password again: a day.
const DAY_S: i64 = 24 * 3600;
/// The name of the cookie.
const COOKIE: &str = "larder-share";
/// The media type of the form.
const FORM: &[u8] = b"application/x-www-form-urlencoded";
/// The most passwords that are remembered. Beyond it all are checked again.
const KNOWN_MAX: usize = 4096;

/// Checks the passwords of links.
pub(crate) struct Passwords {
    auth: Arc<Auth>,
    /// Knows if a request came by HTTPS.
    guard: Arc<RequestGuard>,
    /// The key of the hashes in `known`.
    key: [u8; 32],
    /// Keyed hashes of links and their passwords. Programs send them with each request, and anyone who knows
    /// one can send the form again and again.
    known: Mutex<HashSet<[u8; 32]>>,
}

impl Passwords {
    /// Checks passwords for the team of `auth`.
    pub(crate) fn new(auth: Arc<Auth>, guard: Arc<RequestGuard>) -> Self {
        Self { key: auth.random.array(), auth, guard, known: Mutex::default() }
    }

    /// Returns true if the sender of a request knows the password of a link: it has the cookie, or sends the
    /// password. False means that it tried neither.
    ///
    /// # Errors
    /// `Unknown` for a wrong password; a [`Refusal`] after too many attempts, or from a busy server.
    pub(crate) async fn is_known(
        &self,
        link: &Arc<ShareLink>,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Result<bool, Refusal> {
        if has_cookie(self.auth.team(), link, headers) {
            return Ok(true);
        }
        let sent = headers.get(header::AUTHORIZATION).and_then(|value| credentials(value.as_bytes()));
        let Some((_, password)) = sent else { return Ok(false) };
        self.check(link, password, headers, client).await?;
        Ok(true)
    }

    /// Answers a request without the password: with the form, or, if it is the form, with the cookie.
    pub(crate) async fn ask(
        &self,
        request: Request<RequestBody>,
        link: &Arc<ShareLink>,
        client: Client,
    ) -> Response {
        if !sends_password(&request) {
            return form("");
        }
        let (head, body) = request.into_parts();
        let Some(sent) = SentForm::read(Body::new(body)).await else {
            return StatusCode::BAD_REQUEST.into_response();
        };
        let password = sent.field("password").unwrap_or_default();
        let checked = self.check(link, password, &head.headers, client.address).await;
        match checked.and_then(|()| self.cookie_of(link)) {
            Ok(value) => self.admitted(&head, client, &value),
            Err(Refusal::Unknown) => form("<p role=\"alert\">This is not the password.</p>\n"),
            Err(refusal) => refused(&refusal),
        }
    }

    /// Checks a password. It is hashed only the first time.
    async fn check(
        &self,
        link: &Arc<ShareLink>,
        password: String,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Result<(), Refusal> {
        // With the hash, so that nothing is known of a link whose password was changed.
        let link_hash = link.hash.as_deref().unwrap_or_default();
        let known = blake3::keyed_hash(&self.key, &[link_hash.as_bytes(), password.as_bytes()].concat());
        if self.known.lock().contains(known.as_bytes()) {
            return Ok(());
        }
        let same = link.clone();
        let check = move |team: &Team| Ok(team.shares().is_password(&same, &password)?.then_some(()));
        let checked = self.auth.attempt(&format!("link {}", link.id), client, check).await;
        if matches!(checked, Err(Refusal::Unknown)) {
            self.auth.events().refused(link, &described(client, headers));
        }
        checked?;
        let mut all = self.known.lock();
        if all.len() >= KNOWN_MAX {
            all.clear();
        }
        all.insert(*known.as_bytes());
        Ok(())
    }

    /// Returns the value of a cookie that stands for the password of a link.
    fn cookie_of(&self, link: &ShareLink) -> Result<String, Refusal> {
        let end = Clock::system().now().secs().saturating_add(DAY_S);
        match self.auth.team().sealer() {
            Ok(sealer) => Ok(sealer.seal(&context(link), &end.to_le_bytes())),
            Err(error) => {
                tracing::error!(%error, "key not read");
                Err(Refusal::Busy)
            }
        }
    }

    /// Returns the response that sets the cookie, and shows the page that was requested first.
    fn admitted(&self, request: &Parts, client: Client, value: &str) -> Response {
        let base = BasePath::from_request(&request.extensions);
        let path = request.uri.path();
        let link: Vec<&str> = path.split('/').take(3).collect();
        let link = format!("{base}{}", link.join("/"));
        let secure = if self.guard.is_secure(client, &request.headers) { "; Secure" } else { "" };
        let cookie =
            format!("{COOKIE}={value}; Path={link}; Max-Age={DAY_S}; HttpOnly; SameSite=Strict{secure}");
        let headers = [(header::SET_COOKIE, cookie), (header::LOCATION, format!("{base}{path}"))];
        (StatusCode::SEE_OTHER, headers).into_response()
    }
}

/// Returns true if a request is the form with the password. Nothing else behind a link has its media type.
pub(crate) fn sends_password<B>(request: &Request<B>) -> bool {
    let media = request.headers().get(header::CONTENT_TYPE);
    request.method() == Method::POST && media.is_some_and(|media| media.as_bytes().starts_with(FORM))
}

/// Returns true if a request has a cookie that stands for the password of this link, and has not ended.
fn has_cookie(team: &Team, link: &ShareLink, headers: &HeaderMap) -> bool {
    let now = Clock::system().now();
    cookie::values(headers, COOKIE).any(|value| {
        // Without the sealer, the browser has to send the password again.
        let opened = team.sealer().ok().and_then(|sealer| sealer.open(&context(link), value));
        let end = opened.and_then(|end| end.try_into().ok()).map(i64::from_le_bytes);
        end.is_some_and(|end| now < Timestamp::new(end, 0))
    })
}

/// Returns the context in which the cookie of a link is sealed: another password has another one. No cursor
/// of a list has this context.
fn context(link: &ShareLink) -> String {
    format!("password of link {} {}", link.id, link.hash.as_deref().unwrap_or_default())
}

/// Returns the form that asks for the password, below `problem`.
fn form(problem: &str) -> Response {
    let content = format!(
        "<h1>This link has a password</h1>\n{problem}<form method=\"post\">\n\
         <label>Password <input name=\"password\" type=\"password\" required autofocus></label>\n\
         <button>Open</button>\n</form>\n"
    );
    page(StatusCode::FORBIDDEN, &content)
}
