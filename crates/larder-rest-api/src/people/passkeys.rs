//! The passkeys of the caller, and log-ins with one. Bytes are in base64url without padding.

use super::sessions::logged_in;
use crate::call::ApiCall;
use crate::change::refused;
use crate::create::create;
use crate::page::{Section, key_by_time};
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_messages::time;
use larder_team::Passkey;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a passkey signs.
#[derive(Serialize, ToSchema)]
pub(crate) struct PasskeyChallenge {
    /// The `challenge` for the browser.
    challenge: String,
}

/// What a browser needs to make a passkey. The passkey has to be discoverable, and to verify its user.
#[derive(Serialize, ToSchema)]
pub(crate) struct PasskeyOptions {
    /// The `challenge`.
    challenge: String,
    /// The `id` of the `user`.
    user_handle: String,
    /// The ids for `excludeCredentials`.
    credentials: Vec<String>,
}

/// A passkey that a browser has made. Bytes are in base64url.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewPasskey {
    /// A name for the list: 1 to 64 bytes.
    name: String,
    /// The `rawId`.
    credential: String,
    /// The `clientDataJSON`.
    client_data: String,
    /// The `attestationObject`.
    attestation: String,
}

/// A passkey with which the user can log in.
#[derive(Serialize, ToSchema)]
pub(crate) struct PasskeyEntry {
    /// 32 hexadecimal digits.
    id: String,
    /// The name that the user gave it.
    name: String,
    /// The only origin at which it works: the scheme, the host and the port of a page.
    origin: String,
    /// When it was added.
    #[schema(format = DateTime)]
    made: String,
    /// Its last use; null if there was none.
    #[schema(format = DateTime)]
    last_used: Option<String>,
}

/// A change of a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasskeyChange {
    /// The new name: 1 to 64 bytes.
    name: String,
}

/// A log-in with a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasskeyLogIn {
    /// `rawId`, `clientDataJSON`, `authenticatorData` and `signature` in base64url, with dots between them.
    /// Such a text also replaces the code of an authenticator app.
    signature: String,
}

/// Whether the password needs a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PasskeyNeed {
    /// True if the password alone is not enough.
    needed: bool,
    /// The password, in a session.
    #[serde(rename = "current_password")]
    _password: Option<String>,
    /// The code or the signature of a passkey beside it, if the user needs one.
    #[serde(rename = "current_code")]
    _code: Option<String>,
}

impl From<Passkey> for PasskeyEntry {
    fn from(passkey: Passkey) -> Self {
        let Passkey { id, name, origin, made, used, .. } = passkey;
        Self { id, name, origin, made: time::rfc3339(made), last_used: used.map(time::rfc3339) }
    }
}

/// Returns a challenge.
pub(crate) fn challenge(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&PasskeyChallenge { challenge: call.team.logins().passkey_challenge()? }))
}

/// Begins a session with a passkey.
pub(crate) fn log_in(call: &ApiCall) -> Outcome {
    let PasskeyLogIn { signature } = call.json()?;
    let (session, secret) = call.team.logins().begin_session_by_passkey(&signature, call.sender())?;
    Ok(logged_in(session, secret))
}

/// Returns what a browser needs to make a passkey.
pub(crate) fn options(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    Ok(Reply::ok(&PasskeyOptions {
        challenge: call.team.logins().passkey_challenge()?,
        user_handle: call.team.logins().passkey_handle(by)?,
        credentials: call.team.logins().passkeys(by)?.into_iter().map(|passkey| passkey.credential).collect(),
    }))
}

/// Adds a passkey.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let NewPasskey { name, credential, client_data, attestation } = call.json()?;
    let new = larder_team::NewPasskey { name, credential, client_data, attestation };
    let by = call.by()?;
    create(
        call,
        || call.team.logins().add_passkey(by, &new),
        |passkey| Reply::json(StatusCode::CREATED, &PasskeyEntry::from(passkey.clone())),
    )
}

/// Lists the passkeys of the caller's user, the oldest first.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let own = call.team.logins().passkeys(call.by()?)?;
    let key = |passkey: &Passkey| key_by_time(passkey.made, &passkey.id);
    Section::from_call(call, "")?.fill_from(own, key, |passkey| Ok(PasskeyEntry::from(passkey)))
}

/// Renames a passkey.
pub(crate) fn rename(call: &ApiCall) -> Outcome {
    let PasskeyChange { name } = call.json()?;
    Ok(Reply::ok(&PasskeyEntry::from(call.team.logins().rename_passkey(
        call.by()?,
        call.param("id"),
        &name,
    )?)))
}

/// Removes a passkey.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    call.team.logins().remove_passkey(call.by()?, call.param("id")).map_err(refused)?;
    Ok(Reply::empty())
}

/// Sets whether the password needs a passkey.
pub(crate) fn set_need(call: &ApiCall) -> Outcome {
    let PasskeyNeed { needed, .. } = call.json()?;
    call.team.logins().set_passkey_need(call.by()?, needed).map_err(refused)?;
    Ok(Reply::empty())
}
