//! Notifications of changes from a server, over a WebSocket, or as server-sent events if a proxy does not
//! support WebSockets.
//!
//! Sources: RFC 6455; WHATWG HTML, § 9.2 Server-sent events.

use crate::connection::{ApiClient, ApiRequest, Purpose, ResponseStream};
use crate::response_timeout::RESPONSE_TIMEOUT;
use futures_util::StreamExt;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use larder_core::Result;
use larder_protocol::{WaitOutcome, WireNews};
use std::collections::VecDeque;
use tokio::sync::watch;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

/// The media type of server-sent events.
const EVENTS: &str = "text/event-stream";
/// The longest message or event line.
const MESSAGE_MAX_BYTES: usize = 8 << 10;
/// Responses of proxies that do not support WebSockets and refuse the request instead of ignoring the
/// upgrade.
const UNKNOWN: [StatusCode; 3] =
    [StatusCode::BAD_REQUEST, StatusCode::UPGRADE_REQUIRED, StatusCode::NOT_IMPLEMENTED];

/// An open notification stream. It serves one wait after another; messages between them stay buffered.
pub(crate) struct NewsStream {
    transport: Transport,
    /// The version of the rules that it reported last, or was opened with.
    rules: u64,
    /// Something was received.
    works: bool,
}

pub(crate) type Socket = WebSocketStream<TokioIo<Upgraded>>;

enum Transport {
    Socket(Box<Socket>),
    Events(Box<ResponseStream>, Events),
}

impl NewsStream {
    /// Opens a stream at `path` for a device with rules of version `rules`. A `plain` one uses server-sent
    /// events.
    pub(crate) async fn open(
        connection: &ApiClient,
        path: &str,
        rules: u64,
        plain: bool,
    ) -> Result<NewsStream> {
        let purpose = Purpose { lasts: true, ..Purpose::default() };
        let key = generate_key();
        let upgrade = upgrade_fields(&key);
        let ask = |fields| connection.ask(ApiRequest { path, fields, purpose, ..ApiRequest::default() });
        let mut head = ask(if plain { &[] } else { &upgrade[..] }).await?;
        if head.answer.status() == StatusCode::SWITCHING_PROTOCOLS && !plain {
            let socket = socket(connection, head.answer, &key, MESSAGE_MAX_BYTES).await?;
            connection.note_received();
            return Ok(NewsStream { transport: Transport::Socket(Box::new(socket)), rules, works: false });
        }
        if UNKNOWN.contains(&head.answer.status()) && !plain {
            head = ask(&[]).await?;
        }
        let answer = Box::new(connection.expect_type(head, EVENTS, purpose).await?);
        Ok(NewsStream { transport: Transport::Events(answer, Events::default()), rules, works: false })
    }

    /// Returns true if the stream still fits a device with rules of version `rules`.
    pub(crate) fn serves(&self, rules: u64) -> bool {
        self.rules == rules
    }

    /// Returns true if nothing ever arrived: a proxy may block WebSockets, or collect events.
    pub(crate) fn is_silent(&self) -> bool {
        !self.works
    }

    /// Waits for the next notification of changes or rules. Requests for a report go to `report_requests`.
    ///
    /// # Cancel safety
    /// A notification that is being received may be lost.
    pub(crate) async fn receive(
        &mut self,
        connection: &ApiClient,
        report_requests: &watch::Sender<Option<u64>>,
    ) -> Result<WaitOutcome> {
        loop {
            let WireNews { news, rules, report } = self.notification(connection).await?;
            if report.is_some() {
                report_requests.send_replace(report);
            }
            if report.is_none() || news.is_some() || rules.is_some() {
                self.rules = rules.unwrap_or(self.rules);
                return Ok(WaitOutcome {
                    changes: rules.is_none() || news.is_some(),
                    rules: rules.is_some(),
                });
            }
        }
    }

    async fn notification(&mut self, connection: &ApiClient) -> Result<WireNews> {
        let notification = match &mut self.transport {
            Transport::Socket(socket) => message(connection, socket, &mut self.works).await?,
            Transport::Events(answer, events) => loop {
                if let Some(notification) = events.complete.pop_front() {
                    break Some(notification);
                }
                let Some(piece) = connection.piece(answer).await? else { break None };
                self.works = true;
                if !events.feed(&piece) {
                    return Err(connection.peer.invalid_response("an event that is too long"));
                }
            },
        };
        notification.ok_or_else(|| connection.peer.unreachable("the event stream ended"))
    }
}

/// Returns the header fields that ask for a WebSocket. Source: RFC 6455 § 4.1.
pub(crate) fn upgrade_fields(key: &str) -> [(HeaderName, &str); 4] {
    [
        (header::CONNECTION, "Upgrade"),
        (header::UPGRADE, "websocket"),
        (header::SEC_WEBSOCKET_VERSION, "13"),
        (header::SEC_WEBSOCKET_KEY, key),
    ]
}

/// Returns the WebSocket of an upgraded connection, which takes messages of up to `message_max_bytes`.
/// Source: RFC 6455 § 4.1.
pub(crate) async fn socket(
    connection: &ApiClient,
    answer: Response<Incoming>,
    key: &str,
    message_max_bytes: usize,
) -> Result<Socket> {
    let accept = answer.headers().get(header::SEC_WEBSOCKET_ACCEPT).map(HeaderValue::as_bytes);
    if accept != Some(derive_accept_key(key.as_bytes()).as_bytes()) {
        return Err(connection.peer.invalid_response("a WebSocket response with a wrong key"));
    }
    let upgraded = hyper::upgrade::on(answer).await.map_err(|error| connection.peer.unreachable(error))?;
    let config = WebSocketConfig::default()
        .max_message_size(Some(message_max_bytes))
        .max_frame_size(Some(message_max_bytes))
        .read_buffer_size(MESSAGE_MAX_BYTES);
    Ok(WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Client, Some(config)).await)
}

/// Returns the next notification; `None` at the end of the stream. Sets `works` when anything arrives, such
/// as a ping.
async fn message(connection: &ApiClient, socket: &mut Socket, works: &mut bool) -> Result<Option<WireNews>> {
    loop {
        let message = tokio::time::timeout(RESPONSE_TIMEOUT, socket.next()).await;
        let message = message.map_err(|_| connection.peer.timed_out())?.transpose();
        let message = message.map_err(|error| connection.peer.unreachable(error))?;
        connection.note_received();
        let Some(message) = message else { return Ok(None) };
        *works = true;
        match message {
            Message::Close(_) => return Ok(None),
            // An unknown message is from a later version. It counts as a change, and the change feed will
            // show more.
            Message::Text(text) => return Ok(Some(serde_json::from_str(&text).unwrap_or_default())),
            _ => {}
        }
    }
}

/// Parses server-sent events line by line.
#[derive(Default)]
struct Events {
    line: Vec<u8>,
    name: Vec<u8>,
    data: Option<String>,
    /// Complete events.
    complete: VecDeque<WireNews>,
}

impl Events {
    /// Parses received bytes. Returns false if a line is too long or too many events are waiting.
    fn feed(&mut self, bytes: &[u8]) -> bool {
        for byte in bytes {
            if *byte != b'\n' {
                self.line.push(*byte);
                continue;
            }
            self.end_line();
        }
        self.line.len() <= MESSAGE_MAX_BYTES && self.complete.len() <= MESSAGE_MAX_BYTES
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
            let rules = data.parse().ok().filter(|_| name == b"rules");
            let report = data.parse().ok().filter(|_| name == b"report");
            let news = (rules.is_none() && report.is_none()).then_some(data);
            self.complete.push_back(WireNews { news, rules, report });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn a_request_for_a_report_is_not_a_change() {
        let mut events = Events::default();
        events.feed(b"event: report\ndata: 7\n\n");
        assert_eq!(events.complete, [WireNews { report: Some(7), ..WireNews::default() }]);
    }

    #[test]
    fn no_event_panics_or_depends_on_its_packets() {
        let streams = [": ping\n\nevent: news\ndata: AAAA\n\n", "event:rules\r\ndata: 7\r\n\r\ndata: x\n\n"];
        fuzz(&streams, |stream| {
            let [mut whole, mut pieces] = [(); 2].map(|()| Events::default());
            whole.feed(stream);
            for byte in stream {
                pieces.feed(&[*byte]);
            }
            assert_eq!(whole.complete, pieces.complete);
        });
    }
}
