//! The endpoints of the device protocol for devices. `tokens` manages the same devices, and app passwords.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_messages::{NewDevice, RegisteredDevice, time};
use larder_team::{NewToken, Token};
use serde::Serialize;
use utoipa::ToSchema;

/// A device.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeviceEntry {
    /// 16 hexadecimal digits.
    id: String,
    name: String,
    /// The user for whom it acts.
    user: String,
    /// When it was registered.
    #[schema(format = DateTime)]
    made: String,
    /// True for the device that sent the request.
    current: bool,
}

/// Registers a device of the caller's user, or gives a new token to the one that logs in again.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let NewDevice { name } = call.json()?;
    let by = call.by()?;
    let new = NewToken { replaces: call.earlier.device.clone(), ..NewToken::device(name) };
    create(
        call,
        || call.team.tokens().make(by, new.clone()),
        |(device, secret)| {
            let Token { id, name, user, .. } = device.clone();
            Reply::json(StatusCode::CREATED, &RegisteredDevice { id, name, user, token: secret.clone() })
        },
    )
}

/// Lists the devices of the caller's user, or all devices if the caller may manage them.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    by.must_open_all_projects()?;
    let own = by.token().map(|token| token.id.as_str());
    let user = (!by.manages_all_tokens()).then_some(by.user.as_str());
    let shown = |device: Token| {
        let Token { id, name, user, made, .. } = device;
        Ok(DeviceEntry { current: own == Some(id.as_str()), id, name, user, made: time::rfc3339(made) })
    };
    Section::from_call(call, user.unwrap_or_default())?
        .fill(|after, limit| call.team.tokens().devices(user, after, limit), shown)
}
