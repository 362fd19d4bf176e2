//! Notifications of changes from a server, over a WebSocket, or as server-sent events if a proxy
//! does not support WebSockets.
//!
//! Sources: RFC 6455; WHATWG HTML, § 9.2 Server-sent events.

use crate::channels::Channels;
use crate::connection::{ApiClient, ApiRequest, CallOptions, ResponseStream};
use crate::socket::{Received, Socket, SocketReader};
use http::StatusCode;
use larder_core::Result;
use larder_device_proto::WireNotification;
use std::collections::VecDeque;

/// The media type of server-sent events.
const EVENT_STREAM: &str = "text/event-stream";
/// The maximum length of a message or event line.
const MAX_MESSAGE_BYTES: usize = 8 << 10;
/// The maximum number of events that have been parsed but not consumed.
const MAX_QUEUED_EVENTS: usize = 8192;
/// The statuses returned by proxies that do not support WebSockets, and that reject the request
/// instead of ignoring the upgrade.
const NO_WEBSOCKET_STATUSES: [StatusCode; 3] = [
    StatusCode::BAD_REQUEST,
    StatusCode::UPGRADE_REQUIRED,
    StatusCode::NOT_IMPLEMENTED,
];

/// An open notification stream. It is reused for successive waits, and messages that arrive in
/// between stay buffered.
pub(crate) struct NotificationStream {
    transport: Transport,
    /// True once anything has been received.
    has_received: bool,
}

enum Transport {
    Socket(SocketReader),
    Events(Box<ResponseStream>, EventParser),
}

impl NotificationStream {
    /// Opens a stream at `path`. If `use_sse` is set, uses server-sent events instead of a
    /// WebSocket.
    pub(crate) async fn open(
        connection: &ApiClient,
        channels: &Channels,
        path: &str,
        use_sse: bool,
    ) -> Result<NotificationStream> {
        let options = CallOptions {
            is_long_lived: true,
            ..CallOptions::default()
        };

        let mut head = None;
        if !use_sse {
            if let Some(channel) = channels.open(connection, path).await? {
                return Ok(Self::over_socket(channel));
            }
            match Socket::open(connection, path, &[], MAX_MESSAGE_BYTES).await? {
                Ok(socket) => return Ok(Self::over_socket(socket)),
                // A proxy has rejected the upgrade, so request the event stream below.
                Err(rejection) if NO_WEBSOCKET_STATUSES.contains(&rejection.response.status()) => {}
                // If a proxy has ignored the upgrade, this response is already the event stream.
                Err(response) => head = Some(response),
            }
        }

        let head = match head {
            Some(head) => head,
            None => {
                let request = ApiRequest {
                    path,
                    options,
                    ..ApiRequest::default()
                };
                connection.send_raw(request).await?
            }
        };
        let response = Box::new(connection.expect_type(head, EVENT_STREAM, options).await?);
        Ok(NotificationStream {
            transport: Transport::Events(response, EventParser::default()),
            has_received: false,
        })
    }

    fn over_socket(socket: Socket) -> Self {
        Self {
            transport: Transport::Socket(socket.reader),
            has_received: false,
        }
    }

    /// Returns true if nothing has ever arrived, which suggests that a proxy blocks WebSockets or
    /// buffers events.
    pub(crate) fn is_silent(&self) -> bool {
        !self.has_received
    }

    /// Waits for the next message other than a heartbeat.
    pub(crate) async fn next_notification(
        &mut self,
        connection: &ApiClient,
    ) -> Result<WireNotification> {
        let notification = match &mut self.transport {
            Transport::Socket(socket) => loop {
                let received = socket.receive(connection).await?;
                self.has_received = true;
                match received {
                    Received::Closed { .. } => break None,
                    // An unknown message comes from a newer release, and counts as empty.
                    Received::Text(text) => {
                        break Some(serde_json::from_str(&text).unwrap_or_default());
                    }
                    Received::Heartbeat | Received::Binary(_) => {}
                }
            },
            Transport::Events(response, events) => loop {
                if let Some(notification) = events.parsed.pop_front() {
                    break Some(notification);
                }
                let Some(data) = connection.next_bytes(response).await? else {
                    break None;
                };
                self.has_received = true;
                let is_within_limits = events.feed(&data);
                if !is_within_limits {
                    return Err(connection
                        .server
                        .invalid_response("an event that is too long"));
                }
            },
        };
        notification.ok_or_else(|| connection.server.unreachable("the event stream ended"))
    }
}

/// Parses server-sent events line by line.
#[derive(Default)]
struct EventParser {
    line: Vec<u8>,
    name: Vec<u8>,
    data: Option<String>,
    /// The events that have been parsed completely, but not consumed yet.
    parsed: VecDeque<WireNotification>,
}

impl EventParser {
    /// Parses received bytes. Returns false if a line is too long or too many events are waiting.
    fn feed(&mut self, bytes: &[u8]) -> bool {
        for byte in bytes {
            if *byte == b'\n' {
                self.end_line();
            } else {
                self.line.push(*byte);
            }
        }
        self.line.len() <= MAX_MESSAGE_BYTES && self.parsed.len() <= MAX_QUEUED_EVENTS
    }

    fn end_line(&mut self) {
        let line = std::mem::take(&mut self.line);
        let line = line.strip_suffix(b"\r").unwrap_or(&line);

        if let Some(name) = line.strip_prefix(b"event:") {
            self.name = name.trim_ascii().to_vec();
        } else if let Some(data) = line.strip_prefix(b"data:") {
            self.data = Some(String::from_utf8_lossy(data.trim_ascii()).into_owned());
        } else if line.is_empty() {
            let name = std::mem::take(&mut self.name);
            let Some(data) = self.data.take() else { return };

            let mut notification = WireNotification::default();
            match (&name[..], data.parse()) {
                (b"report", Ok(number)) => notification.report = Some(number),
                (b"device", _) => notification.device = serde_json::from_str(&data).ok(),
                _ => return,
            }
            self.parsed.push_back(notification);
        }
    }
}

/// Checks that the result does not depend on packet boundaries.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(stream: &[u8]) {
    let mut whole = EventParser::default();
    let mut bytewise = EventParser::default();
    whole.feed(stream);
    for byte in stream {
        bytewise.feed(&[*byte]);
    }
    assert_eq!(whole.parsed, bytewise.parsed);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn report_request_is_not_a_change() {
        let mut events = EventParser::default();
        events.feed(b"event: report\ndata: 7\n\n");
        assert_eq!(
            events.parsed,
            [WireNotification {
                report: Some(7),
                device: None,
            }]
        );
    }

    #[test]
    fn parser_never_panics_or_depends_on_packet_boundaries() {
        fuzz(&seeds("http_framing/events"), fuzz_check);
    }
}
