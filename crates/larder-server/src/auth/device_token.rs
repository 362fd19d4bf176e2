//! Authenticates devices and programs by their tokens: finds the token in a request, and its user.

use super::basic_header::credentials;
use super::refusal::Refusal;
use http::{HeaderMap, header};
use larder_team::{Caller, Team};

/// Returns the token of `Authorization: Bearer TOKEN`, or `None` if the header is missing or has another
/// scheme. Source: RFC 6750 § 2.1.
fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns the token of a WebDAV request, and whether it is certainly a token. Many clients have a field for
/// a password but none for a token, so a token is also accepted as the password of any user name. In that
/// case the second value is false, because it may be a real password.
pub(crate) fn token_of_device(headers: &HeaderMap) -> Option<(String, bool)> {
    if let Some(token) = token(headers) {
        return Some((token.to_owned(), true));
    }
    let (_, password) = credentials(headers.get(header::AUTHORIZATION)?.as_bytes())?;
    larder_team::is_token(&password).then_some((password, false))
}

/// Returns the caller that `token` belongs to. This needs two lookups in the index at most and no blocking
/// thread, like the path lookups of WebDAV. Attempts are not counted, because a token has 256 random bits.
///
/// # Errors
/// `Unknown` for an unknown token or user; `Busy` if the lookup fails.
pub(crate) fn caller(team: &Team, token: &str) -> Result<Caller, Refusal> {
    match team.callers().token_caller(token) {
        Ok(caller) => caller.ok_or(Refusal::Unknown),
        Err(error) => {
            tracing::error!(%error, "token check failed");
            Err(Refusal::Busy)
        }
    }
}

/// Converts a refusal to the type of the device API.
pub(crate) fn refusal(refusal: &Refusal) -> larder_api::AuthError {
    let wait_s = refusal.status().1.unwrap_or(1);
    match refusal {
        Refusal::Unknown => larder_api::AuthError::Unknown,
        Refusal::TooMany(_) | Refusal::TooFast(_) => larder_api::AuthError::TooMany(wait_s),
        Refusal::Busy => larder_api::AuthError::Busy(wait_s),
        Refusal::NeedsCode => larder_api::AuthError::NeedsCode,
        Refusal::NeedsCsrfToken => larder_api::AuthError::NeedsCsrfToken,
    }
}
