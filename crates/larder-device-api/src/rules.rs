//! Shows and replaces the rules of a device.

use crate::Service;
use http::{Method, Response, StatusCode, request};
use larder_api::rules::{RuleAuthor, read, set};
use larder_api::{Body, Failure, Incoming, answer};
use larder_core::Error;
use larder_protocol::WireRulesUpdate;
use larder_store::catalog::RECORD_MAX_BYTES;
use larder_team::Caller;
use std::sync::Arc;

/// The longest body, in bytes: a record in JSON, with room for escapes.
const BODY_MAX_BYTES: usize = 2 * RECORD_MAX_BYTES;

/// Reads the new rules from a PUT; `None` for another method.
pub(crate) async fn update_in(
    head: &request::Parts,
    body: Incoming,
) -> Result<Option<WireRulesUpdate>, Failure> {
    if head.method != Method::PUT {
        return Ok(None);
    }
    answer::value(&head.headers, body, BODY_MAX_BYTES).await.map(Some)
}

/// Returns the rules of a device, after carrying out `update`.
pub(crate) async fn call(
    service: Arc<Service>,
    caller: Caller,
    id: String,
    update: Option<WireRulesUpdate>,
) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let team = service.team().clone();
    let job = move || {
        let device = team.tokens().device_named(&caller, &id)?;
        let on = caller.token().map_or("", |device| &device.name);
        match update {
            None => read(&drive, &device.id),
            Some(update) => set(&drive, &device, update, &RuleAuthor { user: &caller.user, on }),
        }
    };
    let ruled = service.lane.change::<_, Error>(job).await?;
    Ok(answer::json(StatusCode::OK, &ruled))
}
