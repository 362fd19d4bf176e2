//! Registers devices. Afterward they are managed by `tokens`, together with app passwords.

use crate::call::ApiCall;
use crate::create::create;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_rest_proto::{NewDevice, RegisteredDevice};
use larder_services::{NewToken, Token};

/// Registers a device for the calling user, or issues a new token to a device that is logging in
/// again.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let NewDevice { name } = call.json()?;
    let caller = call.require_caller()?;
    let new_token = NewToken {
        replaces: call.earlier_secrets.device.clone(),
        ..NewToken::device(name)
    };
    create(
        call,
        || call.services.tokens().create(caller, new_token.clone()),
        |(device, secret)| {
            let Token { id, name, user, .. } = device.clone();
            Reply::json(
                StatusCode::CREATED,
                &RegisteredDevice {
                    id,
                    name,
                    user,
                    token: secret.clone(),
                },
            )
        },
    )
}
