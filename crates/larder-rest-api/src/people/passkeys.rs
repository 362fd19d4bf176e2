//! Manages the caller's passkeys, and logs in with one. Binary values are base64url without
//! padding.

use super::sessions::login_reply;
use crate::call::ApiCall;
use crate::conditional_update::denied_as_conflict;
use crate::create::create;
use crate::page::{PageRequest, key_by_time};
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_rest_proto::time;
use larder_services::Passkey;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A challenge for a passkey to sign.
#[derive(Serialize, ToSchema)]
pub(crate) struct PasskeyChallenge {
    /// The `challenge` for the browser.
    challenge: String,
}

/// The options that a browser needs to create a passkey. The passkey must be discoverable and must
/// verify its user.
#[derive(Serialize, ToSchema)]
pub(crate) struct PasskeyOptions {
    /// The `challenge`.
    challenge: String,
    /// The `id` of the `user`.
    user_handle: String,
    /// The IDs for `excludeCredentials`.
    credentials: Vec<String>,
}

/// A passkey that a browser has created. Binary values are base64url.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewPasskey {
    /// A display name of 1 to 64 bytes.
    name: String,
    /// The `rawId`.
    credential: String,
    /// The `clientDataJSON`.
    client_data: String,
    /// The `attestationObject`.
    attestation: String,
}

/// A passkey that the user can log in with.
#[derive(Serialize, ToSchema)]
pub(crate) struct PasskeyEntry {
    /// The passkey's ID: 32 hex digits.
    id: String,
    /// The name that the user gave the passkey.
    name: String,
    /// The only origin (scheme, host and port) at which the passkey works.
    origin: String,
    /// When the passkey was added.
    #[schema(format = DateTime)]
    created_at: String,
    /// When the passkey was last used. Null if it has never been used.
    #[schema(format = DateTime)]
    last_used: Option<String>,
}

/// An update to a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasskeyChange {
    /// The new name: 1 to 64 bytes.
    name: String,
}

/// A request to log in with a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasskeyLogin {
    /// `rawId`, `clientDataJSON`, `authenticatorData` and `signature` in base64url, joined by dots.
    /// The same string is also accepted in place of an authenticator app's code.
    signature: String,
}

/// Whether a password login also requires a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasskeyRequirement {
    /// True if the password alone is not enough.
    needed: bool,
    /// The current password. Required when using a session.
    #[serde(rename = "current_password")]
    _password: Option<String>,
    /// A two-factor code or passkey signature, if the user's login requires one.
    #[serde(rename = "current_code")]
    _code: Option<String>,
}

impl From<Passkey> for PasskeyEntry {
    fn from(passkey: Passkey) -> Self {
        let Passkey {
            id,
            name,
            origin,
            created_at,
            last_challenge_at,
            ..
        } = passkey;
        Self {
            id,
            name,
            origin,
            created_at: time::rfc3339(created_at),
            last_used: last_challenge_at.map(time::rfc3339),
        }
    }
}

/// Returns a challenge.
pub(crate) fn challenge(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&PasskeyChallenge {
        challenge: call.services.logins().passkey_challenge()?,
    }))
}

/// Starts a session from a passkey signature.
pub(crate) fn log_in(call: &ApiCall) -> HandlerResult {
    let PasskeyLogin { signature } = call.json()?;
    let (session, secret) = call
        .services
        .logins()
        .log_in_with_passkey(&signature, call.request_client())?;
    login_reply(call, session, secret)
}

/// Returns the options that a browser needs to create a passkey.
pub(crate) fn options(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    Ok(Reply::ok(&PasskeyOptions {
        challenge: call.services.logins().passkey_challenge()?,
        user_handle: call.services.logins().passkey_handle(caller)?,
        credentials: call
            .services
            .logins()
            .passkeys(caller)?
            .into_iter()
            .map(|passkey| passkey.credential)
            .collect(),
    }))
}

/// Adds a passkey.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let NewPasskey {
        name,
        credential,
        client_data,
        attestation,
    } = call.json()?;
    let new_passkey = larder_services::NewPasskey {
        name,
        credential,
        client_data,
        attestation,
    };
    let caller = call.require_caller()?;
    create(
        call,
        || call.services.logins().add_passkey(caller, &new_passkey),
        |passkey| Reply::json(StatusCode::CREATED, &PasskeyEntry::from(passkey.clone())),
    )
}

/// Lists the calling user's passkeys, oldest first.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let passkeys = call.services.logins().passkeys(call.require_caller()?)?;
    let key = |passkey: &Passkey| key_by_time(passkey.created_at, &passkey.id);
    PageRequest::unfiltered(call)?
        .fill_from(passkeys, key, |passkey| Ok(PasskeyEntry::from(passkey)))
}

/// Renames a passkey.
pub(crate) fn rename(call: &ApiCall) -> HandlerResult {
    let PasskeyChange { name } = call.json()?;
    Ok(Reply::ok(&PasskeyEntry::from(
        call.services
            .logins()
            .rename_passkey(call.require_caller()?, call.param("id"), &name)?,
    )))
}

/// Removes a passkey.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    call.services
        .logins()
        .remove_passkey(call.require_caller()?, call.param("id"))
        .map_err(denied_as_conflict)?;
    Ok(Reply::empty())
}

/// Sets whether a password login also requires a passkey.
pub(crate) fn set_required(call: &ApiCall) -> HandlerResult {
    let PasskeyRequirement { needed, .. } = call.json()?;
    call.services
        .logins()
        .set_passkey_required(call.require_caller()?, needed)
        .map_err(denied_as_conflict)?;
    Ok(Reply::empty())
}
