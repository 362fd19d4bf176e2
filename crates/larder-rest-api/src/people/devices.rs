//! Registers devices. `tokens` manages them afterward, together with app passwords.

use crate::call::ApiCall;
use crate::create::create;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_messages::{NewDevice, RegisteredDevice};
use larder_team::{NewToken, Token};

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
