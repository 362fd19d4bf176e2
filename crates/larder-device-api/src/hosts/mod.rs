//! Device-hosted content, whose chunks stay on a device. The device first registers the content,
//! then commits files that refer to it, and later sends the chunks on demand over a separate
//! connection.

mod socket;

pub(crate) use socket::{ServedFrom, open};

use crate::Service;
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, response};
use larder_device_proto::{MAX_PUSH_BYTES, WireHostedFiles};
use larder_services::Caller;
use std::sync::Arc;

/// Records that the calling device hosts the chunks of the listed files.
pub(crate) async fn register(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = response::read_body(&head.headers, body, response::JSON, MAX_PUSH_BYTES).await?;
    let services = service.services().clone();
    let project = service.number;
    let register = move || {
        let request: WireHostedFiles =
            serde_json::from_slice(&body).map_err(|error| Failure::invalid("body", error))?;
        let files = request
            .decode()
            .map_err(|error| Failure::invalid("files", error.message()))?;
        services
            .drives()
            .register_hosted(&caller, project, &files, request.keep)?;
        Ok::<_, Failure>(response::empty(StatusCode::NO_CONTENT))
    };
    service.queue.call_checked(register).await
}
