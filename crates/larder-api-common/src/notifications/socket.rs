//! The one kind of WebSocket that the server has: its handshake, its heartbeat and its end. What is said over
//! it is the business of others. Source: RFC 6455.

use crate::failure::Failure;
use crate::{Api, Body, answer};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version, header, request};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use larder_core::ErrorKind;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tracing::Instrument;

/// The longest message from a client that only listens, in bytes. Its control frames have at most 125.
pub const CONTROL_MAX_BYTES: usize = 1024;
/// The most bytes that are read from a connection at once.
const READ_MAX_BYTES: usize = 128 << 10;
/// The number of heartbeat intervals after which a silent client counts as gone.
const SILENT_BEATS: u32 = 3;
/// The only version. Source: RFC 6455 § 4.1.
const VERSION: HeaderValue = HeaderValue::from_static("13");

/// A connection that can become a WebSocket.
pub struct Upgrade {
    on: OnUpgrade,
    accept: HeaderValue,
}

impl Upgrade {
    /// Parses the handshake. Returns `None` if the request is not one, or if the connection does not support
    /// upgrades.
    ///
    /// # Errors
    /// 400 for an invalid handshake, 426 for another version. Source: RFC 6455 § 4.2.1, § 4.2.2.
    pub fn asked(head: &request::Parts) -> Result<Option<Self>, Failure> {
        let Some(on) = head.extensions.get::<OnUpgrade>() else { return Ok(None) };
        let is_asked = holds(&head.headers, header::UPGRADE, "websocket");
        if !is_asked || head.version != Version::HTTP_11 {
            return Ok(None);
        }
        if !holds(&head.headers, header::CONNECTION, "upgrade") {
            return Err(Failure::invalid("Connection", "expected Upgrade"));
        }
        if head.headers.get(header::SEC_WEBSOCKET_VERSION) != Some(&VERSION) {
            let what = "Sec-WebSocket-Version: expected 13";
            return Err(Failure::new(StatusCode::UPGRADE_REQUIRED, ErrorKind::Unsupported, what)
                .header(header::SEC_WEBSOCKET_VERSION, VERSION));
        }
        let key = head.headers.get(header::SEC_WEBSOCKET_KEY).map_or(&[][..], HeaderValue::as_bytes);
        if STANDARD.decode(key).map_or(0, |nonce| nonce.len()) != 16 {
            return Err(Failure::invalid("Sec-WebSocket-Key", "expected 16 bytes in base64"));
        }
        let accept = HeaderValue::try_from(derive_accept_key(key)).expect("base64 is a valid header value");
        Ok(Some(Self { on: on.clone(), accept }))
    }

    /// Returns the response that upgrades the connection, and starts a task that calls `serve`.
    /// A longer message from the client than `message_max_bytes` ends it.
    pub fn open<F>(
        self,
        api: &Api,
        message_max_bytes: usize,
        serve: impl FnOnce(Socket) -> F + Send + 'static,
    ) -> Response<Body>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let on = self.on;
        let heartbeat = api.settings().heartbeat;
        let ended = api.streams().ended();
        let session = async move {
            match on.await {
                Ok(connection) => {
                    serve(Socket::new(connection, message_max_bytes, heartbeat, ended).await).await;
                }
                Err(error) => tracing::debug!(%error, "websocket upgrade failed"),
            }
        };
        tokio::spawn(session.in_current_span());
        let mut response = answer::empty(StatusCode::SWITCHING_PROTOCOLS);
        let headers = response.headers_mut();
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, self.accept);
        response
    }
}

/// Returns true if the header's list of values contains `wanted`. Source: RFC 9110 § 5.6.1.
fn holds(headers: &HeaderMap, name: header::HeaderName, wanted: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(wanted))
}

/// The reason for the end of a session.
pub enum End {
    /// The client is gone.
    Gone,
    /// The server closes the connection with this code.
    Close(CloseCode),
}

/// What [`Socket::receive`] has waited for.
pub enum Received {
    /// A heartbeat was sent. It is the time to check whether the client still has access.
    Beat,
    /// The client has sent text.
    Text(String),
    /// The client has sent bytes.
    Binary(Bytes),
}

/// An open WebSocket. It sends heartbeats while its owner waits in [`Socket::receive`], so the time in which
/// the owner is busy does not count as silence of the client.
pub struct Socket {
    stream: WebSocketStream<TokioIo<Upgraded>>,
    heartbeat: Duration,
    /// The time of the next heartbeat.
    beat_at: Instant,
    /// The number of heartbeats since the last frame of the client.
    silent_beats: u32,
    /// True once the server stops.
    ended: watch::Receiver<bool>,
}

impl Socket {
    async fn new(
        connection: Upgraded,
        message_max_bytes: usize,
        heartbeat: Duration,
        ended: watch::Receiver<bool>,
    ) -> Self {
        let config = WebSocketConfig::default()
            .max_message_size(Some(message_max_bytes))
            .max_frame_size(Some(message_max_bytes))
            .read_buffer_size(message_max_bytes.min(READ_MAX_BYTES))
            .write_buffer_size(0);
        let connection = TokioIo::new(connection);
        let mut stream = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
        // The client learns at once that frames reach it. If this fails, so does the next call.
        let _ = stream.send(Message::Ping(Bytes::new())).await;
        Self { stream, heartbeat, beat_at: Instant::now() + heartbeat, silent_beats: 0, ended }
    }

    /// Ends the session after at most `silence_max` of silence. Shortens the heartbeat interval for that.
    pub fn limit_silence(&mut self, silence_max: Duration) {
        self.heartbeat = self.heartbeat.min(silence_max / SILENT_BEATS);
        self.beat_at = Instant::now() + self.heartbeat;
    }

    /// Sends a message. Returns the end of the session if the connection failed.
    pub async fn send(&mut self, message: Message) -> Result<(), End> {
        self.stream.send(message).await.map_err(|_| End::Gone)
    }

    /// Waits for a message or a heartbeat. Returns the end of the session if the client has left, if it was
    /// silent for three heartbeats, or if the server stops.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    pub async fn receive(&mut self) -> Result<Received, End> {
        loop {
            let message = tokio::select! {
                _ = self.ended.wait_for(|ended| *ended) => return Err(End::Close(CloseCode::Away)),
                () = sleep_until(self.beat_at) => break,
                message = self.stream.next() => message,
            };
            self.silent_beats = 0;
            match message {
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                Some(Ok(Message::Text(text))) => return Ok(Received::Text(text.as_str().to_owned())),
                Some(Ok(Message::Binary(bytes))) => return Ok(Received::Binary(bytes)),
                _ => return Err(End::Gone),
            }
        }
        self.beat_at = Instant::now() + self.heartbeat;
        self.silent_beats += 1;
        if self.silent_beats >= SILENT_BEATS {
            return Err(End::Gone);
        }
        self.send(Message::Ping(Bytes::new())).await.map(|()| Received::Beat)
    }

    /// Waits for a heartbeat, like [`Socket::receive`], if the client has nothing to say. A message ends the
    /// session.
    pub async fn beat(&mut self) -> Result<(), End> {
        match self.receive().await? {
            Received::Beat => Ok(()),
            Received::Text(_) | Received::Binary(_) => Err(End::Close(CloseCode::Unsupported)),
        }
    }

    /// Ends the session.
    pub async fn close(mut self, end: End) {
        if let End::Close(code) = end {
            let frame = CloseFrame { code, reason: "".into() };
            // If the client does not receive the frame, it still sees the connection close.
            let _ = self.stream.close(Some(frame)).await;
        }
    }
}
