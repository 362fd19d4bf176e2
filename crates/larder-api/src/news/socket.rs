//! Streams news over a WebSocket, or the events of a project. Source: RFC 6455.

use super::listener::{Listener, Occasion};
use super::transfers::{TransferFeed, TransferNotice};
use crate::failure::Failure;
use crate::{Body, answer};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version, header, request};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use larder_core::ErrorKind;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tracing::Instrument;

/// The longest message from a client, in bytes. Only control frames are accepted, which have at most 125.
const MESSAGE_MAX_BYTES: usize = 1024;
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

    /// Returns the response that upgrades the connection, and starts a task that sends the news of `source`
    /// whenever `listener` has some. With `transfers`, it also sends their events.
    pub fn answer(
        self,
        listener: Listener,
        source: impl EventSource,
        transfers: Option<TransferFeed>,
    ) -> Response<Body> {
        self.open(move |connection| async move {
            let socket = EventSocket::new(connection, listener.heartbeat()).await;
            let mut session = Session { socket, listener, source, transfers };
            let Err(end) = session.send_events().await;
            session.socket.close(end).await;
        })
    }

    /// Returns the response that upgrades the connection, and starts a task that passes it to `serve`.
    pub fn open<F>(self, serve: impl FnOnce(UpgradedConnection) -> F + Send + 'static) -> Response<Body>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let on = self.on;
        let session = async move {
            match on.await {
                Ok(connection) => serve(TokioIo::new(connection)).await,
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

/// A connection after its upgrade.
pub type UpgradedConnection = TokioIo<hyper::upgrade::Upgraded>;

/// The reason for the end of a session.
pub enum End {
    /// The client is gone.
    Gone,
    /// The server closes the connection with this code.
    Close(CloseCode),
}

/// A WebSocket that sends events, while its client only shows that it is there.
pub struct EventSocket {
    stream: WebSocketStream<UpgradedConnection>,
    /// The longest silence of the client.
    patience: Duration,
    received_at: Instant,
}

impl EventSocket {
    /// Takes a connection whose client gets a ping after each `heartbeat`.
    pub async fn new(connection: UpgradedConnection, heartbeat: Duration) -> Self {
        let config = WebSocketConfig::default()
            .max_message_size(Some(MESSAGE_MAX_BYTES))
            .max_frame_size(Some(MESSAGE_MAX_BYTES))
            .read_buffer_size(MESSAGE_MAX_BYTES)
            .write_buffer_size(0);
        let stream = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
        Self { stream, patience: heartbeat * SILENT_BEATS, received_at: Instant::now() }
    }

    /// Sends a message. Returns the end of the session if the connection failed.
    pub async fn send(&mut self, message: Message) -> Result<(), End> {
        self.stream.send(message).await.map_err(|_| End::Gone)
    }

    /// Sends a heartbeat.
    pub async fn ping(&mut self) -> Result<(), End> {
        self.send(Message::Ping(Default::default())).await
    }

    /// Waits until the client shows that it is there. Returns the end of the session if it does not.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn listen(&mut self) -> Result<(), End> {
        match timeout_at(self.received_at + self.patience, self.stream.next()).await {
            Ok(Some(Ok(Message::Ping(_) | Message::Pong(_)))) => {
                self.received_at = Instant::now();
                Ok(())
            }
            Ok(Some(Ok(Message::Text(_) | Message::Binary(_)))) => Err(End::Close(CloseCode::Unsupported)),
            _ => Err(End::Gone),
        }
    }

    /// Notes that nothing was read from the client since `began`. This time does not count as silence.
    pub fn was_busy(&mut self, began: Instant) {
        self.received_at += began.elapsed();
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

/// What a WebSocket sends: news for a device, or the events of a project.
pub trait EventSource: Send + 'static {
    /// Sends what is new, after `listener` has seen a commit.
    fn send_news(
        &mut self,
        listener: &mut Listener,
        socket: &mut EventSocket,
    ) -> impl Future<Output = Result<(), End>> + Send;

    /// Returns the message for an event of a transfer.
    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, End>;
}

/// The WebSocket of a device, or of a program that follows a project.
struct Session<S> {
    socket: EventSocket,
    listener: Listener,
    source: S,
    transfers: Option<TransferFeed>,
}

impl<S: EventSource> Session<S> {
    async fn send_events(&mut self) -> Result<Infallible, End> {
        // The client learns at once that frames reach it.
        self.socket.ping().await?;
        loop {
            let occasion = {
                // Created outside of the inner loop, so that frequent events of transfers do not restart it.
                let mut occasion = pin!(self.listener.wait());
                loop {
                    tokio::select! {
                        occasion = &mut occasion => break occasion,
                        notice = TransferFeed::next_of(&mut self.transfers) => {
                            let text = self.source.transfer_message(&notice)?;
                            self.socket.send(Message::text(text)).await?;
                        }
                        received = self.socket.listen() => received?,
                    }
                }
            };
            let began = Instant::now();
            match occasion.map_err(|error| self.listener.failed(&error))? {
                Some(Occasion::Beat) => self.socket.ping().await?,
                Some(Occasion::Commit) => self.source.send_news(&mut self.listener, &mut self.socket).await?,
                None => return Err(End::Close(CloseCode::Away)),
            }
            self.socket.was_busy(began);
        }
    }
}

impl Listener {
    /// Logs the error that ends a WebSocket, and returns that end.
    pub fn failed(&self, error: &larder_core::Error) -> End {
        tracing::warn!(device = self.device_id(), %error, "news stream failed");
        End::Close(CloseCode::Error)
    }
}
