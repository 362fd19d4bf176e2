//! Notifications of changes from a server, over a WebSocket, or as server-sent events if a proxy does not
//! support WebSockets.
//!
//! Sources: RFC 6455; WHATWG HTML, § 9.2 Server-sent events.

use crate::connection::{ApiClient, ApiRequest, Purpose, ResponseStream};
use crate::socket::{Received, Socket, SocketReader};
use http::StatusCode;
use larder_core::Result;
use larder_protocol::{WaitOutcome, WireNews};
use std::collections::VecDeque;
use tokio::sync::watch;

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

enum Transport {
    Socket(SocketReader),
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
        let mut head = None;
        if !plain {
            match Socket::open(connection, path, &[], MESSAGE_MAX_BYTES).await? {
                Ok(Socket { reader, .. }) => {
                    return Ok(NewsStream { transport: Transport::Socket(reader), rules, works: false });
                }
                Err(other) => head = Some(other).filter(|other| !UNKNOWN.contains(&other.answer.status())),
            }
        }
        let head = match head {
            Some(head) => head,
            None => connection.ask(ApiRequest { path, purpose, ..ApiRequest::default() }).await?,
        };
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
            Transport::Socket(socket) => loop {
                let received = socket.receive(connection).await?;
                self.works = true;
                match received {
                    Received::Closed { .. } => break None,
                    // An unknown message is from a later version. It counts as a change, and the change feed
                    // will show more.
                    Received::Text(text) => break Some(serde_json::from_str(&text).unwrap_or_default()),
                    Received::Beat | Received::Binary(_) => {}
                }
            },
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
