//! Token authentication for devices and applications: extracts the token from a request and looks
//! up its user.

use super::basic_header::parse_credentials;
use super::rejection::Rejection;
use http::{HeaderMap, header};
use larder_services::{Caller, Services};

/// Returns the token of `Authorization: Bearer TOKEN`, or `None` if the header is missing or has
/// another scheme. Source: RFC 6750 § 2.1.
fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// A token in the Authorization header.
pub(crate) struct SentToken {
    pub text: String,
    /// True if the text was in the password field, where it may be a real password that only looks
    /// like a token.
    pub may_be_password: bool,
}

/// Returns the token of a WebDAV request. Many clients have a field for a password but none for a
/// token, so a token is also accepted in the password field, with any user name.
pub(crate) fn bearer_or_password_token(headers: &HeaderMap) -> Option<SentToken> {
    if let Some(token) = token(headers) {
        return Some(SentToken {
            text: token.to_owned(),
            may_be_password: false,
        });
    }
    let (_, password) = parse_credentials(headers.get(header::AUTHORIZATION)?.as_bytes())?;
    larder_services::looks_like_token(&password).then_some(SentToken {
        text: password,
        may_be_password: true,
    })
}

/// Returns the caller that `token` belongs to. This takes at most two index lookups, so like
/// WebDAV's path lookups it runs without a blocking thread. Attempts are not rate limited, because
/// a token has 256 random bits and cannot be guessed.
///
/// # Errors
/// `BadCredentials` if the token or its user is unknown; `Busy` if the lookup fails.
pub(crate) fn caller(services: &Services, token: &str) -> Result<Caller, Rejection> {
    match services.callers().token_caller(token) {
        Ok(caller) => caller.ok_or(Rejection::BadCredentials),
        Err(error) => {
            tracing::error!(%error, "token check failed");
            Err(Rejection::Busy)
        }
    }
}

/// Converts a rejection to the device API's error type.
pub(crate) fn rejection(rejection: &Rejection) -> larder_api_common::AuthError {
    let (_, retry_after_s) = rejection.status();
    let wait_s = retry_after_s.unwrap_or(1);
    match rejection {
        Rejection::BadCredentials => larder_api_common::AuthError::Unknown,
        Rejection::TooManyAttempts(_) | Rejection::RateLimited(_) => {
            larder_api_common::AuthError::RateLimited(wait_s)
        }
        Rejection::Busy => larder_api_common::AuthError::Busy(wait_s),
        Rejection::NeedsCode => larder_api_common::AuthError::NeedsCode,
        Rejection::NeedsEnrollment => larder_api_common::AuthError::NeedsEnrollment,
        Rejection::NeedsCsrfToken => larder_api_common::AuthError::NeedsCsrfToken,
    }
}
