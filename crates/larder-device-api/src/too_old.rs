//! Recognizes devices from before 0.1.0, and tells them to upgrade.
//!
//! Devices up to 0.1.0 send no version. Those that are too old cannot read why an entry was
//! rejected, and all of them call endpoints that no later device calls. Once a device has done so,
//! it cannot push until it sends a version, or opens the stream of all projects as 0.1.0 does.

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use larder_api_common::{Api, Body, Failure, response};
use larder_core::{ErrorCode, ErrorKind};
use larder_services::{Caller, TokenKind};
use serde_json::json;

/// Returns true if only a device from before 0.1.0 requests `path`.
pub(crate) fn is_retired_path(path: &str) -> bool {
    let Some(rest) = path.strip_prefix("/api/v1/") else {
        return false;
    };
    let segments: Vec<&str> = rest.splitn(4, '/').collect();
    matches!(
        segments[..],
        ["devices", ..] | ["password"] | ["projects", _, "news" | "splits"]
    )
}

/// Records that the caller needs an upgrade, if it is a device.
pub(crate) fn record(api: &Api, caller: &Caller) {
    let Some(device) = caller
        .token()
        .filter(|token| token.kind == TokenKind::Device)
    else {
        return;
    };
    // After an upgrade, an old process may still run beside the new one, with the same login.
    if api.streams().devices.is_online(&device.id) {
        return;
    }

    let is_new = api.services().outdated_devices().insert(&device.id);
    if is_new {
        tracing::warn!(
            user = caller.user,
            device = device.name,
            "device needs an upgrade"
        );
    }
}

/// Returns the response for a device that is too old.
///
/// Every release treats 503 as an outage, and keeps its changes. A status from 400 to 499 could
/// pass for a revoked login or a deleted project. The next step is in the message, because not all
/// releases show hints.
pub(crate) fn response() -> Response<Body> {
    let message = format!(
        "this device needs an upgrade to Larder {}, and keeps its unsent changes until then",
        env!("CARGO_PKG_VERSION")
    );
    let status = StatusCode::SERVICE_UNAVAILABLE;
    let failure = Failure::new(status, ErrorKind::Unavailable, &message);
    let mut problem = json!(failure.code(ErrorCode::DeviceTooOld).into_problem());
    // The first three releases read the message from this field.
    problem["what"] = json!(message);

    let mut response = response::json(status, &problem);
    let media_type = HeaderValue::from_static("application/problem+json");
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}
