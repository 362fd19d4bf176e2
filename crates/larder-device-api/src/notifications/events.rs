//! Streams notifications as server-sent events. Source: WHATWG HTML, § 9.2 Server-sent events.

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use larder_api_common::Body;
use larder_api_common::notifications::Listener;
use larder_device_proto::WireNotification;

/// An SSE comment line, which lets both ends see that the connection is alive.
const HEARTBEAT: &str = ":\n\n";

/// Returns a response that streams the events of `listener`.
pub(super) fn response(listener: Listener) -> Response<Body> {
    let events = stream::unfold(listener, |mut listener| async {
        let event = listener.next().await.transpose()?;
        Some((
            event.map(|event| Frame::data(Bytes::from(format_event(&event)))),
            listener,
        ))
    });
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
    let notifications = event
        .notifications
        .iter()
        .map(|cursor| format!("event: news\ndata: {cursor}\n\n"));
    let rules = event
        .rules
        .iter()
        .map(|version| format!("event: rules\ndata: {version}\n\n"));
    let report = event
        .report
        .iter()
        .map(|number| format!("event: report\ndata: {number}\n\n"));
    let events: String = notifications.chain(rules).chain(report).collect();
    if events.is_empty() {
        HEARTBEAT.to_owned()
    } else {
        events
    }
}
