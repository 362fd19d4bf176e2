//! The WebSocket transport used throughout the server: handshake, heartbeats and closing. Other
//! modules define the messages. Source: RFC 6455.

use super::channel::{Channel, PendingChannel};
use crate::failure::Failure;
use crate::{Api, Body, response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version, header, request};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use larder_core::ErrorKind;
use larder_device_proto::ChannelEvent;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error as SocketError, Message};
use tracing::Instrument;

/// Maximum message size for a client that only listens, in bytes. Its control frames are at most
/// 125 bytes.
pub const MAX_CONTROL_BYTES: usize = 1024;
/// Maximum number of bytes read from a connection at once.
const MAX_READ_BYTES: usize = 128 << 10;
/// Number of heartbeat intervals after which a silent client is considered disconnected.
const MAX_MISSED_HEARTBEATS: u32 = 3;
/// The only supported protocol version. Source: RFC 6455 § 4.1.
const VERSION: HeaderValue = HeaderValue::from_static("13");

/// A pending upgrade of a connection to a WebSocket.
pub struct Upgrade(Handshake);

enum Handshake {
    Http {
        on_upgrade: OnUpgrade,
        accept: HeaderValue,
    },
    Channel(Channel),
}

impl Upgrade {
    /// Parses a WebSocket handshake. Returns `None` if the request is not a handshake, or if the
    /// connection does not support upgrades.
    ///
    /// # Errors
    /// 400 for an invalid handshake, and 426 for an unsupported version. Source: RFC 6455 § 4.2.1,
    /// § 4.2.2.
    pub fn from_request(head: &request::Parts) -> Result<Option<Self>, Failure> {
        if let Some(pending) = head.extensions.get::<PendingChannel>() {
            return Ok(pending.take().map(Handshake::Channel).map(Self));
        }

        let Some(on_upgrade) = head.extensions.get::<OnUpgrade>() else {
            return Ok(None);
        };
        let is_requested = header_contains(&head.headers, header::UPGRADE, "websocket");
        if !is_requested || head.version != Version::HTTP_11 {
            return Ok(None);
        }

        if !header_contains(&head.headers, header::CONNECTION, "upgrade") {
            return Err(Failure::invalid("Connection", "expected Upgrade"));
        }
        if head.headers.get(header::SEC_WEBSOCKET_VERSION) != Some(&VERSION) {
            let message = "Sec-WebSocket-Version: expected 13";
            return Err(Failure::new(
                StatusCode::UPGRADE_REQUIRED,
                ErrorKind::Unsupported,
                message,
            )
            .header(header::SEC_WEBSOCKET_VERSION, VERSION));
        }

        let key = head
            .headers
            .get(header::SEC_WEBSOCKET_KEY)
            .map_or(&[][..], HeaderValue::as_bytes);
        if !STANDARD.decode(key).is_ok_and(|nonce| nonce.len() == 16) {
            return Err(Failure::invalid(
                "Sec-WebSocket-Key",
                "expected 16 bytes in base64",
            ));
        }

        let accept =
            HeaderValue::try_from(derive_accept_key(key)).expect("base64 is a valid header value");
        Ok(Some(Self(Handshake::Http {
            on_upgrade: on_upgrade.clone(),
            accept,
        })))
    }

    /// Returns true if the WebSocket will be a channel of another connection.
    pub fn is_channel(&self) -> bool {
        matches!(self.0, Handshake::Channel(_))
    }

    /// Returns the response that upgrades the connection, and spawns a task that calls `serve`. A
    /// client message larger than `max_message_bytes` closes the connection.
    pub fn open<F>(
        self,
        api: &Api,
        max_message_bytes: usize,
        serve: impl FnOnce(Socket) -> F + Send + 'static,
    ) -> Response<Body>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let heartbeat = api.settings().heartbeat_interval;
        let shutdown = api.streams().shutdown_signal();
        let mut response = response::empty(StatusCode::SWITCHING_PROTOCOLS);
        if let Handshake::Http { accept, .. } = &self.0 {
            let headers = response.headers_mut();
            headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
            headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept.clone());
        }

        let session = async move {
            if let Some(transport) = Transport::open(self.0, max_message_bytes).await {
                serve(Socket::new(transport, heartbeat, shutdown)).await;
            }
        };
        tokio::spawn(session.in_current_span());
        response
    }
}

/// Returns true if the header's list of values contains `wanted`. Source: RFC 9110 § 5.6.1.
fn header_contains(headers: &HeaderMap, name: header::HeaderName, wanted: &str) -> bool {
    let values = headers
        .get_all(name)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|value| value.trim().eq_ignore_ascii_case(wanted))
}

/// Why a session ended.
pub enum CloseReason {
    /// The client has disconnected.
    Disconnected,
    /// The server closes the connection with this code.
    Close(CloseCode),
}

impl CloseReason {
    /// The client's credentials are no longer valid. The code is HTTP's 401, in the range for
    /// applications. Source: RFC 6455 § 7.4.2.
    pub const LOGGED_OUT: Self = Self::Close(CloseCode::Library(4401));
}

/// The result of [`Socket::receive`].
pub enum Received {
    /// A heartbeat was sent. The caller should now check whether the client still has access.
    Heartbeat,
    /// A text message from the client.
    Text(String),
    /// A binary message from the client.
    Binary(Bytes),
    /// The client has read everything that preceded the call to [`Socket::request_receipt`] with
    /// this number.
    Receipt(u64),
}

/// What carries the messages of a [`Socket`].
enum Transport {
    Connection(Box<WebSocketStream<TokioIo<Upgraded>>>),
    /// The connection that carries the channel exchanges the heartbeats, and notices when the
    /// credentials expire.
    Channel(Channel),
}

impl Transport {
    /// Completes a handshake. Returns `None` if the client has disconnected.
    async fn open(handshake: Handshake, max_message_bytes: usize) -> Option<Self> {
        let on_upgrade = match handshake {
            Handshake::Http { on_upgrade, .. } => on_upgrade,
            Handshake::Channel(channel) => {
                let is_open = channel.send(ChannelEvent::Opened).await;
                return is_open.then_some(Self::Channel(channel));
            }
        };
        let connection = on_upgrade
            .await
            .inspect_err(|error| tracing::debug!(%error, "websocket upgrade failed"))
            .ok()?;

        let config = WebSocketConfig::default()
            .max_message_size(Some(max_message_bytes))
            .max_frame_size(Some(max_message_bytes))
            .read_buffer_size(max_message_bytes.min(MAX_READ_BYTES))
            .write_buffer_size(0);
        let connection = TokioIo::new(connection);
        let mut stream =
            WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
        // Ping immediately, so that the client knows that frames are getting through. If this
        // fails, so will the next call.
        let _ = stream.send(Message::Ping(Bytes::new())).await;
        Some(Self::Connection(Box::new(stream)))
    }

    /// Sends a message. Returns false if the client has disconnected.
    async fn send(&mut self, message: Message) -> bool {
        match (self, message) {
            (Self::Connection(stream), message) => stream.send(message).await.is_ok(),
            (Self::Channel(channel), Message::Text(text)) => {
                let text = text.as_str().to_owned();
                channel.send(ChannelEvent::Text(text)).await
            }
            (Self::Channel(channel), Message::Binary(bytes)) => {
                channel.send(ChannelEvent::Binary(bytes)).await
            }
            (Self::Channel(channel), _) => !channel.incoming.is_closed(),
        }
    }

    /// Waits for a message. This method is cancel safe.
    async fn next(&mut self) -> Option<Result<Message, SocketError>> {
        match self {
            Self::Connection(stream) => stream.next().await,
            Self::Channel(channel) => match channel.incoming.recv().await? {
                ChannelEvent::Text(text) => Some(Ok(Message::text(text))),
                ChannelEvent::Binary(bytes) => Some(Ok(Message::Binary(bytes))),
                ChannelEvent::Open(_) | ChannelEvent::Opened | ChannelEvent::Close(_) => None,
            },
        }
    }
}

/// An open WebSocket. Heartbeats are only sent while the caller is waiting in [`Socket::receive`],
/// so time that the caller spends on other work does not count as client silence.
pub struct Socket {
    transport: Transport,
    heartbeat: Duration,
    /// The time of the next heartbeat.
    next_heartbeat: Instant,
    /// Number of heartbeats since the client's last frame.
    missed_heartbeats: u32,
    /// The number of the last receipt that was requested, or 0.
    requested_receipt: u64,
    /// The number of the last receipt that has arrived, or 0.
    last_receipt: u64,
    /// True once the server stops.
    shutdown: watch::Receiver<bool>,
}

impl Socket {
    fn new(transport: Transport, heartbeat: Duration, shutdown: watch::Receiver<bool>) -> Self {
        Self {
            transport,
            heartbeat,
            next_heartbeat: Instant::now() + heartbeat,
            missed_heartbeats: 0,
            requested_receipt: 0,
            last_receipt: 0,
            shutdown,
        }
    }

    /// Shortens the heartbeat interval so that a silent client is disconnected within
    /// `max_silence`.
    pub fn limit_silence(&mut self, max_silence: Duration) {
        self.heartbeat = self.heartbeat.min(max_silence / MAX_MISSED_HEARTBEATS);
        self.next_heartbeat = Instant::now() + self.heartbeat;
    }

    /// Sends a message. Returns [`CloseReason::Disconnected`] if the connection has failed.
    pub async fn send(&mut self, message: Message) -> Result<(), CloseReason> {
        let is_sent = self.transport.send(message).await;
        if is_sent {
            Ok(())
        } else {
            Err(CloseReason::Disconnected)
        }
    }

    /// Asks the client to confirm that it has read all messages so far, which results in a
    /// [`Received::Receipt`]. `number` must be higher with each call, and starts at 1.
    ///
    /// The request is a ping, because every client returns a ping's payload in its pong. Source:
    /// RFC 6455 § 5.5.3.
    pub async fn request_receipt(&mut self, number: u64) -> Result<(), CloseReason> {
        self.requested_receipt = number;
        self.ping().await
    }

    /// Sends a ping. It repeats the request for an outstanding receipt, because a client may answer
    /// only the latest of several pings.
    async fn ping(&mut self) -> Result<(), CloseReason> {
        let payload = if self.requested_receipt > self.last_receipt {
            Bytes::copy_from_slice(&self.requested_receipt.to_be_bytes())
        } else {
            Bytes::new()
        };
        self.send(Message::Ping(payload)).await
    }

    /// Waits for a message, a receipt or the next heartbeat. Returns a [`CloseReason`] if the
    /// client has disconnected or been silent for three heartbeats, or if the server is shutting
    /// down.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no message is lost if the future is dropped.
    pub async fn receive(&mut self) -> Result<Received, CloseReason> {
        let has_heartbeats = matches!(self.transport, Transport::Connection(_));
        loop {
            let message = tokio::select! {
                _ = self.shutdown.wait_for(|shutdown| *shutdown) => {
                    return Err(CloseReason::Close(CloseCode::Away));
                }
                () = sleep_until(self.next_heartbeat), if has_heartbeats => break,
                message = self.transport.next() => message,
            };

            self.missed_heartbeats = 0;
            match message {
                Some(Ok(Message::Ping(_))) => {}
                Some(Ok(Message::Pong(payload))) => {
                    let number = <[u8; 8]>::try_from(&payload[..]).map_or(0, u64::from_be_bytes);
                    if number > self.last_receipt && number <= self.requested_receipt {
                        self.last_receipt = number;
                        return Ok(Received::Receipt(number));
                    }
                }
                Some(Ok(Message::Text(text))) => {
                    return Ok(Received::Text(text.as_str().to_owned()));
                }
                Some(Ok(Message::Binary(bytes))) => return Ok(Received::Binary(bytes)),
                Some(Err(SocketError::Capacity(_))) => {
                    return Err(CloseReason::Close(CloseCode::Size));
                }
                _ => return Err(CloseReason::Disconnected),
            }
        }

        // The heartbeat became due before a message arrived.
        self.next_heartbeat = Instant::now() + self.heartbeat;
        self.missed_heartbeats += 1;
        if self.missed_heartbeats >= MAX_MISSED_HEARTBEATS {
            return Err(CloseReason::Disconnected);
        }
        self.ping().await?;
        Ok(Received::Heartbeat)
    }

    /// Sends heartbeats without reading, which applies back pressure to the client. Returns when
    /// the connection fails or the server shuts down.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn hold(&mut self) -> CloseReason {
        loop {
            tokio::select! {
                _ = self.shutdown.wait_for(|shutdown| *shutdown) => {
                    return CloseReason::Close(CloseCode::Away);
                }
                () = sleep_until(self.next_heartbeat) => {}
            }
            self.next_heartbeat = Instant::now() + self.heartbeat;
            if let Err(reason) = self.ping().await {
                return reason;
            }
        }
    }

    /// Like [`Socket::receive`], for a client that is not expected to send anything. Returns at the
    /// next heartbeat, and ends the session if a message arrives.
    pub async fn wait_for_heartbeat(&mut self) -> Result<(), CloseReason> {
        match self.receive().await? {
            Received::Heartbeat | Received::Receipt(_) => Ok(()),
            Received::Text(_) | Received::Binary(_) => {
                Err(CloseReason::Close(CloseCode::Unsupported))
            }
        }
    }

    /// Closes the socket, sending a close frame if `reason` has a code.
    pub async fn close(self, reason: CloseReason) {
        let CloseReason::Close(code) = reason else {
            return;
        };
        match self.transport {
            Transport::Connection(mut stream) => {
                let frame = CloseFrame {
                    code,
                    reason: "".into(),
                };
                // If the client does not receive the frame, it still sees the connection close.
                let _ = WebSocketStream::close(&mut stream, Some(frame)).await;
            }
            Transport::Channel(mut channel) => channel.close_code = code,
        }
    }
}
