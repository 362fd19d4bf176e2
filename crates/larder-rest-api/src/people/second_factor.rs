//! The second factor of the caller's log-ins: codes of an authenticator app, and recovery codes.

use super::sessions::CurrentPassword;
use crate::call::ApiCall;
use crate::change::refused;
use crate::create::create;
use crate::reply::{Outcome, Reply};
use larder_team::TotpSecret;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The secret for an authenticator app. No other answer contains it.
#[derive(Serialize, ToSchema)]
pub(crate) struct NewTotp {
    /// The secret in Base32, for people who type it.
    secret: String,
    /// The address that an app opens, or reads from a QR code.
    uri: String,
}

/// The first code that the app shows.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FirstCode {
    /// Six digits.
    code: String,
}

/// The codes for a user without the app.
#[derive(Serialize, ToSchema)]
pub(crate) struct RecoveryCodes {
    /// Each replaces a code of the app once. No other answer contains them.
    recovery_codes: Vec<String>,
}

/// Makes a secret for the app. Nothing changes before the first code was sent.
pub(crate) fn begin(call: &ApiCall) -> Outcome {
    call.json::<CurrentPassword>()?;
    let TotpSecret { secret, uri } = call.team.logins().begin_second_factor(call.by()?).map_err(refused)?;
    Ok(Reply::ok(&NewTotp { secret, uri }))
}

/// Turns the second factor on.
pub(crate) fn confirm(call: &ApiCall) -> Outcome {
    let FirstCode { code } = call.json()?;
    let by = call.by()?;
    create(
        call,
        || call.team.logins().confirm_second_factor(by, &code),
        |codes| Reply::ok(&RecoveryCodes { recovery_codes: codes.clone() }),
    )
}

/// Turns the second factor off.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    call.json::<CurrentPassword>()?;
    call.team.logins().end_second_factor(call.by()?).map_err(refused)?;
    Ok(Reply::empty())
}
