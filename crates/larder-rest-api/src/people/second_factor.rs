//! The caller's two-factor authentication: authenticator app codes (TOTP), and recovery codes.

use super::sessions::CurrentPassword;
use crate::call::ApiCall;
use crate::conditional_update::denied_as_conflict;
use crate::create::create;
use crate::reply::{HandlerResult, Reply};
use larder_services::TotpSecret;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The secret for an authenticator app, which is only returned in this response.
#[derive(Serialize, ToSchema)]
pub(crate) struct NewTotp {
    /// The secret in Base32, for manual entry.
    secret: String,
    /// The URI that an authenticator app opens, or scans as a QR code.
    uri: String,
}

/// The first code from the authenticator app, which confirms the setup.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FirstCode {
    /// Six digits.
    code: String,
}

/// Recovery codes, for a user who does not have their authenticator app.
#[derive(Serialize, ToSchema)]
pub(crate) struct RecoveryCodes {
    /// Each code can be used once in place of an app code. They are only returned in this response.
    recovery_codes: Vec<String>,
}

/// Generates a secret for an authenticator app. It does not take effect until the first code is
/// confirmed.
pub(crate) fn begin(call: &ApiCall) -> HandlerResult {
    CurrentPassword::check_format(call)?;
    let TotpSecret { secret, uri } = call
        .services
        .logins()
        .begin_second_factor(call.require_caller()?)
        .map_err(denied_as_conflict)?;
    Ok(Reply::ok(&NewTotp { secret, uri }))
}

/// Enables two-factor authentication.
pub(crate) fn confirm(call: &ApiCall) -> HandlerResult {
    let FirstCode { code } = call.json()?;
    let caller = call.require_caller()?;
    create(
        call,
        || call.services.logins().confirm_second_factor(caller, &code),
        |codes| {
            Reply::ok(&RecoveryCodes {
                recovery_codes: codes.clone(),
            })
        },
    )
}

/// Disables two-factor authentication.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    CurrentPassword::check_format(call)?;
    call.services
        .logins()
        .remove_second_factor(call.require_caller()?)
        .map_err(denied_as_conflict)?;
    Ok(Reply::empty())
}
