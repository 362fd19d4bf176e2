//! The one kind of WebSocket that a client has: its handshake, the limit of its silence, and its end. What is
//! said over it is the business of others. Source: RFC 6455.

use crate::connection::{ApiClient, ApiRequest, Purpose, ResponseHead};
use crate::response_timeout::RESPONSE_TIMEOUT;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use http::{HeaderName, HeaderValue, StatusCode, header};
use larder_core::{Error, Result};
use std::time::Duration;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

/// The most bytes that are read from a connection at once.
const READ_MAX_BYTES: usize = 8 << 10;

type Stream = WebSocketStream<Box<dyn larder_gate::client::Stream>>;

/// An open WebSocket. Its halves can wait at the same time.
pub(crate) struct Socket {
    pub(crate) reader: SocketReader,
    pub(crate) writer: SocketWriter,
}

/// What the server has sent.
pub(crate) enum Received {
    Beat,
    Text(Utf8Bytes),
    Binary(Bytes),
    /// The end of the session. `is_denied` if the client has lost its access.
    Closed {
        is_denied: bool,
    },
}

impl Socket {
    /// Asks for a WebSocket at `path`, with further header `fields`. Returns the response instead if the
    /// server refuses, or if something on the way does not support WebSockets. Source: RFC 6455 § 4.1.
    pub(crate) async fn open(
        client: &ApiClient,
        path: &str,
        fields: &[(HeaderName, &str)],
        message_max_bytes: usize,
    ) -> Result<Result<Self, ResponseHead>> {
        let key = generate_key();
        let upgrade = [
            (header::CONNECTION, "Upgrade"),
            (header::UPGRADE, "websocket"),
            (header::SEC_WEBSOCKET_VERSION, "13"),
            (header::SEC_WEBSOCKET_KEY, key.as_str()),
        ];
        let fields = [&upgrade[..], fields].concat();
        let head = client.ask(ApiRequest { path, fields: &fields, ..ApiRequest::default() }).await?;
        if head.answer.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Err(head));
        }
        let accept = head.answer.headers().get(header::SEC_WEBSOCKET_ACCEPT).map(HeaderValue::as_bytes);
        if accept != Some(derive_accept_key(key.as_bytes()).as_bytes()) {
            return Err(client.peer.invalid_response("a WebSocket response with a wrong key"));
        }
        let upgraded = larder_gate::client::upgrade(head.answer)
            .await
            .map_err(|error| client.peer.unreachable(error))?;
        let config = WebSocketConfig::default()
            .max_message_size(Some(message_max_bytes))
            .max_frame_size(Some(message_max_bytes))
            .read_buffer_size(READ_MAX_BYTES);
        let stream = Stream::from_raw_socket(upgraded, Role::Client, Some(config)).await;
        client.note_received();
        let (sink, stream) = stream.split();
        let reader = SocketReader { stream, silence_max: RESPONSE_TIMEOUT };
        Ok(Ok(Self { reader, writer: SocketWriter(sink) }))
    }

    /// Returns the error for a response that has opened no WebSocket.
    pub(crate) async fn refusal(client: &ApiClient, head: ResponseHead) -> Error {
        let refused = client.expect_type(head, "", Purpose::default()).await.err();
        refused.unwrap_or_else(|| client.peer.invalid_response("no WebSocket"))
    }
}

/// The half that receives. It also answers heartbeats.
pub(crate) struct SocketReader {
    stream: SplitStream<Stream>,
    /// The time without a message after which the server counts as lost. It sends a heartbeat every 15 s.
    pub(crate) silence_max: Duration,
}

impl SocketReader {
    /// Waits for a message or a heartbeat. Fails if the server is silent for too long.
    pub(crate) async fn receive(&mut self, client: &ApiClient) -> Result<Received> {
        let message = tokio::time::timeout(self.silence_max, self.stream.next()).await;
        let message = message.map_err(|_| client.peer.timed_out())?.transpose();
        let message = message.map_err(|error| client.peer.unreachable(error))?;
        client.note_received();
        Ok(match message {
            Some(Message::Text(text)) => Received::Text(text),
            Some(Message::Binary(bytes)) => Received::Binary(bytes),
            Some(Message::Close(Some(frame))) => {
                Received::Closed { is_denied: frame.code == CloseCode::Policy }
            }
            None | Some(Message::Close(None)) => Received::Closed { is_denied: false },
            Some(_) => Received::Beat,
        })
    }
}

/// The half that sends.
pub(crate) struct SocketWriter(SplitSink<Stream, Message>);

impl SocketWriter {
    /// Sends a `String` as text, or a `Vec<u8>` as bytes.
    pub(crate) async fn send(&mut self, client: &ApiClient, message: impl Into<Message>) -> Result<()> {
        self.0.send(message.into()).await.map_err(|error| client.peer.unreachable(error))
    }
}
