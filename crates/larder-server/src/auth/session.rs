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
    let lookup = services.logins().session_caller(secret).map_err(|error| {
        tracing::error!(%error, "session check failed");
        Rejection::Busy
    });
    let token = headers
        .get(request_guard::CSRF_TOKEN)
        .map(HeaderValue::as_bytes);
    let passes_csrf_check = |caller: &Caller| {
        let expected = caller.session().map(BrowserSession::csrf_token);
        request_guard::is_read_only(request.method())
            || token == expected.as_ref().map(String::as_bytes)
    };
    Some(match lookup {
        Ok(Some(caller)) if passes_csrf_check(&caller) => Ok(caller),
        Ok(Some(_)) => Err(Rejection::NeedsCsrfToken),
        Ok(None) => Err(Rejection::BadCredentials),
        Err(rejection) => Err(rejection),
    })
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
