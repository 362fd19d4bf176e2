//! Password protection for share links. Browsers submit the password through a form and receive a
//! cookie. Applications send it with Basic authentication, under any user name. Attempts are rate
//! limited like logins.

use super::{API_PREFIX, PREFIX, secret_in_path};
use crate::auth::basic::Auth;
use crate::auth::basic_header::parse_credentials;
use crate::auth::cookie;
use crate::auth::rejection::{Rejection, rejection_response};
use crate::html::{SubmittedForm, page};
use crate::proxy::Client;
use crate::proxy::request_client::describe_client;
use crate::request_body::RequestBody;
use crate::request_guard::RequestGuard;
use axum::body::Body;
use axum::response::{AppendHeaders, IntoResponse, Response};
use http::header::{self, HeaderMap};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use larder_core::{ErrorCode, Timestamp};
use larder_drive::Clock;
use larder_services::{Services, ShareLink};
use larder_system::base_path::BasePath;
use std::net::IpAddr;
use std::sync::Arc;

/// How long a browser stays admitted after entering the password (one day).
const COOKIE_LIFETIME_S: i64 = 24 * 3600;
/// The name of the cookie.
const COOKIE: &str = "larder-share";
/// The media type of the form.
const FORM_MEDIA_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// Checks the passwords of links.
pub(crate) struct LinkPasswords {
    auth: Arc<Auth>,
    /// Determines whether a request came over HTTPS.
    guard: Arc<RequestGuard>,
}

impl LinkPasswords {
    /// Creates a password checker that rate limits attempts through `auth`.
    pub(crate) fn new(auth: Arc<Auth>, guard: Arc<RequestGuard>) -> Self {
        Self { auth, guard }
    }

    /// Returns true if the request has a valid cookie or the correct password for the link, and
    /// false if it has neither a valid cookie nor a password.
    ///
    /// # Errors
    /// `BadCredentials` for a wrong password; another [`Rejection`] after too many attempts or if
    /// the server is busy.
    pub(crate) async fn is_admitted(
        &self,
        link: &Arc<ShareLink>,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Result<bool, Rejection> {
        if has_cookie(self.auth.services(), link, headers) {
            return Ok(true);
        }
        let credentials = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| parse_credentials(value.as_bytes()));
        let Some((_, password)) = credentials else {
            return Ok(false);
        };
        self.check(link, password, headers, client).await?;
        Ok(true)
    }

    /// Handles a request that has not been admitted yet. Shows the password form or, if the request
    /// is a submission of that form, checks the password and sets the cookie.
    pub(crate) async fn prompt(
        &self,
        request: Request<RequestBody>,
        link: &Arc<ShareLink>,
        client: Client,
    ) -> Response {
        if !is_password_submission(&request) {
            return password_page(None);
        }
        let (parts, body) = request.into_parts();
        let Some(form) = SubmittedForm::read(Body::new(body)).await else {
            return StatusCode::BAD_REQUEST.into_response();
        };
        let password = form.field("password").unwrap_or_default();
        let checked = self
            .check(link, password, &parts.headers, client.address)
            .await;
        match checked.and_then(|()| self.cookie_value(link)) {
            Ok(value) => self.admit(&parts, client, &value),
            Err(Rejection::BadCredentials) => {
                password_page(Some("<p role=\"alert\">Wrong password.</p>\n"))
            }
            Err(rejection) => rejection_response(&rejection),
        }
    }

    /// Checks a link's password, and records a failure.
    async fn check(
        &self,
        link: &Arc<ShareLink>,
        password: String,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Result<(), Rejection> {
        let checked = self
            .auth
            .check_link_password(link.clone(), password, client)
            .await;
        if matches!(checked, Err(Rejection::BadCredentials)) {
            self.auth
                .events()
                .record_share_failure(link, &describe_client(client, headers));
        }
        checked
    }

    /// Returns a cookie value that proves knowledge of the link's password.
    fn cookie_value(&self, link: &ShareLink) -> Result<String, Rejection> {
        let expiry = Clock::system()
            .now()
            .secs()
            .saturating_add(COOKIE_LIFETIME_S);
        match self.auth.services().cipher() {
            Ok(cipher) => Ok(cipher.encrypt(&cookie_context(link), &expiry.to_le_bytes())),
            Err(error) => {
                tracing::error!(%error, "cannot read the encryption key");
                Err(Rejection::Busy)
            }
        }
    }

    /// Returns a response that sets the cookie and redirects to the page that was originally
    /// requested.
    fn admit(&self, request: &Parts, client: Client, value: &str) -> Response {
        let base = BasePath::from_request(&request.extensions);
        let path = request.uri.path();
        let secret = secret_in_path(path);
        let secure = if self.guard.is_secure(client, &request.headers) {
            "; Secure"
        } else {
            ""
        };
        let cookies = [PREFIX, API_PREFIX].map(|prefix| {
            let cookie = format!(
                "{COOKIE}={value}; Path={base}{prefix}/{secret}; Max-Age={COOKIE_LIFETIME_S}; \
                 HttpOnly; SameSite=Strict{secure}"
            );
            (header::SET_COOKIE, cookie)
        });
        let location = [(header::LOCATION, format!("{base}{path}"))];
        (StatusCode::SEE_OTHER, location, AppendHeaders(cookies)).into_response()
    }
}

/// Returns true if the request is a submission of the password form. No other request to a link
/// uses this media type.
pub(crate) fn is_password_submission<B>(request: &Request<B>) -> bool {
    let media = request.headers().get(header::CONTENT_TYPE);
    request.method() == Method::POST
        && media.is_some_and(|media| media.as_bytes().starts_with(FORM_MEDIA_TYPE))
}

/// Returns true if the request has an unexpired cookie for this link's password.
fn has_cookie(services: &Services, link: &ShareLink, headers: &HeaderMap) -> bool {
    let now = Clock::system().now();
    cookie::values(headers, COOKIE).any(|value| {
        // If the key is unavailable, the browser has to send the password again.
        let decrypted = services
            .cipher()
            .ok()
            .and_then(|cipher| cipher.decrypt(&cookie_context(link), value));
        let expiry = decrypted
            .and_then(|expiry| expiry.try_into().ok())
            .map(i64::from_le_bytes);
        expiry.is_some_and(|expiry| now < Timestamp::new(expiry, 0))
    })
}

/// Returns the context under which a link's cookie is encrypted. It includes the password's hash,
/// so a new password invalidates old cookies. Its prefix sets cookies apart from other values that
/// the same cipher encrypts, such as pagination cursors.
fn cookie_context(link: &ShareLink) -> String {
    format!(
        "password of link {} {}",
        link.id,
        link.password_hash.as_deref().unwrap_or_default()
    )
}

/// Returns the form that asks for the password, below `problem`.
fn password_page(problem: Option<&str>) -> Response {
    let problem = problem.unwrap_or_default();
    let content = format!(
        "<h1>This link has a password</h1>\n{problem}<form method=\"post\">\n\
         <label>Password <input name=\"password\" type=\"password\" required autofocus></label>\n\
         <button>Open</button>\n</form>\n"
    );
    let mut response = page(StatusCode::FORBIDDEN, &content);
    response
        .extensions_mut()
        .insert(ErrorCode::InvalidCredentials);
    response
}
