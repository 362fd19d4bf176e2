//! Authenticates a request by a browser's session cookie.

use super::cookie;
use super::rejection::Rejection;
use crate::proxy::Client;
use crate::request_guard::{self, RequestGuard};
use http::{HeaderMap, HeaderValue, Request, header};
use larder_services::{BrowserSession, Caller, Services};

/// Authenticates a request by its session cookie. Returns `None` if there is no cookie, or if the
/// request has an Authorization header.
pub(crate) fn caller<B>(
    services: &Services,
    guard: &RequestGuard,
    request: &Request<B>,
    client: Client,
) -> Option<Result<Caller, Rejection>> {
    let headers = request.headers();
    if headers.contains_key(header::AUTHORIZATION) {
        return None;
    }
    let secret = cookie::secret(headers, guard.is_secure(client, headers))?;

    Some(match services.logins().session_caller(secret) {
        Ok(Some(caller)) if passes_csrf_check(request, &caller) => Ok(caller),
        Ok(Some(_)) => Err(Rejection::NeedsCsrfToken),
        Ok(None) => Err(Rejection::BadCredentials),
        Err(error) => {
            tracing::error!(%error, "session check failed");
            Err(Rejection::Busy)
        }
    })
}

/// Returns true if the request only reads, or carries the CSRF token of the caller's session.
fn passes_csrf_check<B>(request: &Request<B>, caller: &Caller) -> bool {
    if request_guard::is_read_only(request.method()) {
        return true;
    }

    let token = request.headers().get(request_guard::CSRF_TOKEN);
    let expected = caller.session().map(BrowserSession::csrf_token);
    token.map(HeaderValue::as_bytes) == expected.as_ref().map(String::as_bytes)
}

/// Authenticates a form submission, which carries the session's CSRF token in a field. `is_secure`
/// is true if the request came over HTTPS.
pub(crate) fn form_caller(
    services: &Services,
    headers: &HeaderMap,
    is_secure: bool,
    csrf_token: &str,
) -> Option<Caller> {
    let secret = cookie::secret(headers, is_secure)?;
    // On a catalog error, the user simply has to log in again.
    let caller = services.logins().session_caller(secret).ok()??;
    let expected = caller.session().map(BrowserSession::csrf_token);
    (expected.as_deref() == Some(csrf_token)).then_some(caller)
}
