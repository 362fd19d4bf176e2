//! Streams notifications as server-sent events. Source: WHATWG HTML, § 9.2 Server-sent events.

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use larder_api_common::Body;
use larder_core::Result;
use larder_device_proto::WireNotification;

/// An SSE comment line, which lets both ends see that the connection is alive.
const HEARTBEAT: &str = ":\n\n";

/// Returns a response that streams `events`. An event with no fields set is a heartbeat.
pub(super) fn response(
    events: impl Stream<Item = Result<WireNotification>> + Send + 'static,
) -> Response<Body> {
    let events = events.map_ok(|event| Frame::data(Bytes::from(format_event(&event))));
    let mut response = Response::new(StreamBody::new(events).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/event-stream"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn format_event(event: &WireNotification) -> String {
    let mut events = String::new();
    if let Some(news) = &event.device {
        let json = serde_json::to_string(news).expect("plain values serialize to JSON");
        events += &format!("event: device\ndata: {json}\n\n");
    }
    if let Some(number) = event.report {
        events += &format!("event: report\ndata: {number}\n\n");
    }

    if events.is_empty() {
        HEARTBEAT.to_owned()
    } else {
        events
    }
}
