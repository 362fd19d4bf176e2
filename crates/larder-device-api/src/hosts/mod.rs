//! Held contents, whose chunks stay on a device. The device first reports them, then commits files that refer
//! to them, and sends the chunks on demand over a separate connection.

mod socket;

pub(crate) use socket::open;

use crate::Service;
use http::{Response, StatusCode, request};
use larder_api::{Body, Failure, Incoming, answer};
use larder_protocol::{PUSHED_MAX_BYTES, WireHeld};
use larder_team::Caller;
use std::sync::Arc;

/// Records that the caller's device has the chunks of some contents.
pub(crate) async fn hold(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = answer::whole(&head.headers, body, answer::JSON, PUSHED_MAX_BYTES).await?;
    let team = service.team().clone();
    let project = service.number;
    let hold = move || {
        let held: WireHeld =
            serde_json::from_slice(&body).map_err(|error| Failure::invalid("body", error))?;
        let files = held.read().map_err(|error| Failure::invalid("files", error.what()))?;
        team.drives().hold(&caller, project, &files, held.keep)?;
        Ok::<_, Failure>(answer::empty(StatusCode::NO_CONTENT))
    };
    service.lane.change(hold).await
}
