//! Locks the documents that are being edited on a device.

use crate::commits::actor;
use crate::{Service, device_id};
use http::{Response, StatusCode, request};
use larder_api_common::{Body, Failure, Incoming, response};
use larder_core::Result;
use larder_device_proto::{MAX_DEVICE_LOCKS, WireLocation, WireLockedFiles};
use larder_services::Caller;
use std::sync::Arc;

/// Maximum body size in bytes, which leaves room for names in which every byte is escaped.
pub(crate) const MAX_BODY_BYTES: usize = MAX_DEVICE_LOCKS * 2048;

/// Replaces the device's locks, and returns the files that it has locked now.
pub(crate) async fn replace(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let wanted: WireLockedFiles = response::read_json(&head.headers, body, MAX_BODY_BYTES).await?;
    if wanted.files.len() > MAX_DEVICE_LOCKS {
        let expected = format!("expected at most {MAX_DEVICE_LOCKS}");
        return Err(Failure::invalid("files", expected));
    }
    let files: Result<Vec<_>> = wanted.files.iter().map(WireLocation::decode).collect();
    let files = files.map_err(|error| Failure::invalid("files", error.message()))?;

    let drive = service.drive.clone();
    let actor = actor(&service, &caller);
    let job = move || {
        drive
            .locks()
            .set_for_device(&actor, device_id(&caller), files)
    };
    let locked = service.queue.call_checked(job).await?;

    let files = locked.iter().map(WireLocation::new).collect();
    Ok(response::json(StatusCode::OK, &WireLockedFiles { files }))
}
