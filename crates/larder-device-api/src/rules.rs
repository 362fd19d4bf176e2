//! Reads and replaces a device's selective sync rules.

use crate::Service;
use http::{Method, Response, StatusCode, request};
use larder_api_common::rules::{RuleAuthor, read, set};
use larder_api_common::{Body, Failure, Incoming, response};
use larder_core::Error;
use larder_device_proto::WireRulesUpdate;
use larder_services::Caller;
use larder_store::catalog::MAX_RECORD_BYTES;
use std::sync::Arc;

/// Maximum body size in bytes: one record as JSON, with room for escapes.
pub(crate) const MAX_BODY_BYTES: usize = 2 * MAX_RECORD_BYTES;

/// Reads the new rules from a PUT request. Returns `None` for other methods.
pub(crate) async fn read_update(
    head: &request::Parts,
    body: Incoming,
) -> Result<Option<WireRulesUpdate>, Failure> {
    if head.method != Method::PUT {
        return Ok(None);
    }
    response::read_json(&head.headers, body, MAX_BODY_BYTES)
        .await
        .map(Some)
}

/// Applies `update`, if there is one, and returns the device's rules.
pub(crate) async fn get_or_update(
    service: Arc<Service>,
    caller: Caller,
    id: String,
    update: Option<WireRulesUpdate>,
) -> Result<Response<Body>, Failure> {
    let drive = service.drive.clone();
    let services = service.services().clone();
    let job = move || {
        let device = services.tokens().matching(&caller, &id)?;
        let Some(update) = update else {
            return read(&drive, &device.id);
        };
        let author = RuleAuthor {
            user: &caller.user,
            device: caller.token().map_or("", |token| &token.name),
        };
        set(&drive, &device, update, &author)
    };

    let rules = service.queue.call_checked::<_, Error>(job).await?;
    Ok(response::json(StatusCode::OK, &rules))
}
