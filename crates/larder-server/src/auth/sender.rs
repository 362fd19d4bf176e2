//! Authenticates a request by its Authorization header, which contains a password or a token.

use super::basic::Auth;
use super::device_token;
use super::rejection::Rejection;
use http::HeaderMap;
use larder_services::Caller;
use std::net::IpAddr;
use std::sync::Arc;

/// Authenticates a request for files or the metrics. A token may also be sent as the password.
///
/// # Errors
/// A [`Rejection`] with the reason.
pub(crate) async fn caller(
    auth: &Arc<Auth>,
    headers: &HeaderMap,
    address: IpAddr,
) -> Result<Caller, Rejection> {
    auth.require_enrolled(api_caller(auth, headers, address).await?)
}

/// Like [`caller`], but also accepts a user who still has to set up a required second factor,
/// because the API has the endpoints for that.
///
/// # Errors
/// A [`Rejection`] with the reason.
pub(crate) async fn api_caller(
    auth: &Arc<Auth>,
    headers: &HeaderMap,
    address: IpAddr,
) -> Result<Caller, Rejection> {
    // Most requests repeat a password that has already been verified. In that case there is no need
    // to check whether it is a token.
    if let Some(caller) = auth.cached_caller(headers, address) {
        return Ok(caller);
    }
    if let Some(token) = device_token::bearer_or_password_token(headers) {
        match device_token::caller(auth.services(), &token.text) {
            // The text may be a password that only looks like a token, so try it as one below.
            Err(Rejection::BadCredentials) if token.may_be_password => {}
            result => return result,
        }
    }
    // Boxed to keep the future small for requests that never get here.
    Box::pin(auth.authenticate(headers, address)).await
}
