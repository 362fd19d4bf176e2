//! Finds the sender of a request by its Authorization header, which contains a password or a token.

use super::basic::Auth;
use super::device_token;
use super::refusal::Refusal;
use http::HeaderMap;
use larder_team::Caller;
use std::net::IpAddr;
use std::sync::Arc;

/// Returns the caller of a request for files, the API or the metrics. A token may also be sent as a password.
///
/// # Errors
/// A [`Refusal`], which says why.
pub(crate) async fn caller(
    auth: &Arc<Auth>,
    headers: &HeaderMap,
    address: IpAddr,
) -> Result<Caller, Refusal> {
    // Most requests repeat a password that was verified before, and so is not a token.
    if let Some(caller) = auth.remembered(headers) {
        return Ok(caller);
    }
    if let Some((token, is_sure)) = device_token::token_of_device(headers) {
        match device_token::caller(auth.team(), &token) {
            Err(Refusal::Unknown) if !is_sure => {}
            found => return found,
        }
    }
    // Boxed, so that the futures of other requests have no room for it.
    Box::pin(auth.identify(headers, address)).await
}
