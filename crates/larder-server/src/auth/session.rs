//! Finds the sender of a request by the cookie of a browser's session.

use super::cookie;
use super::refusal::Refusal;
use crate::browser::{self, RequestGuard};
use crate::proxy::Client;
use http::{HeaderMap, HeaderValue, Request, header};
use larder_team::{BrowserSession, Caller, Team};

/// Returns the caller of a request with the cookie of a session, and without other credentials.
pub(crate) fn caller<B>(
    team: &Team,
    guard: &RequestGuard,
    request: &Request<B>,
    client: Client,
) -> Option<Result<Caller, Refusal>> {
    let headers = request.headers();
    if headers.contains_key(header::AUTHORIZATION) {
        return None;
    }
    let secret = cookie::secret(headers, guard.is_secure(client, headers))?;
    let found = team.logins().session_caller(secret).map_err(|error| {
        tracing::error!(%error, "session check failed");
        Refusal::Busy
    });
    let token = headers.get(browser::CSRF_TOKEN).map(HeaderValue::as_bytes);
    let is_meant = |caller: &Caller| {
        let expected = caller.session().map(BrowserSession::csrf_token);
        browser::is_reading(request.method()) || token == expected.as_ref().map(String::as_bytes)
    };
    Some(match found {
        Ok(Some(caller)) if is_meant(&caller) => Ok(caller),
        Ok(Some(_)) => Err(Refusal::NeedsCsrfToken),
        Ok(None) => Err(Refusal::Unknown),
        Err(refusal) => Err(refusal),
    })
}

/// Returns the caller who has sent a form of this server, with the CSRF token of the session in a field. The
/// request came over HTTPS if `is_secure`.
pub(crate) fn caller_of_form(
    team: &Team,
    headers: &HeaderMap,
    is_secure: bool,
    csrf_token: &str,
) -> Option<Caller> {
    let secret = cookie::secret(headers, is_secure)?;
    // An error of the catalog means that the user has to log in again.
    let caller = team.logins().session_caller(secret).ok()??;
    let expected = caller.session().map(BrowserSession::csrf_token);
    (expected.as_deref() == Some(csrf_token)).then_some(caller)
}
