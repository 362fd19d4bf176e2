//! The client's WebSocket transport (RFC 6455): handshake, idle timeout and closing. The messages
//! themselves are handled by other modules.

use crate::connection::{ApiClient, ApiRequest, CallOptions, ResponseHead};
use crate::rate_limits::ResponsePacer;
use crate::response_timeout::RESPONSE_TIMEOUT;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use http::{HeaderName, HeaderValue, StatusCode, header};
use larder_core::{Error, Result};
use larder_device_proto::{ChannelEvent, ChannelMessage};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

/// The maximum number of bytes read from a connection at once.
const READ_BUFFER_BYTES: usize = 8 << 10;

type Stream = WebSocketStream<Box<dyn larder_http::client::Stream>>;

/// An open WebSocket. Its two halves can be used concurrently.
pub(crate) struct Socket {
    pub(crate) reader: SocketReader,
    pub(crate) writer: SocketWriter,
}

/// A message received from the server.
pub(crate) enum Received {
    Heartbeat,
    Text(Utf8Bytes),
    Binary(Bytes),
    /// The connection was closed. `is_denied` is true if the client has lost access.
    Closed {
        is_denied: bool,
    },
}

impl Socket {
    /// Opens a WebSocket at `path` as in RFC 6455 § 4.1, adding `headers` to the handshake. Returns
    /// the HTTP response instead if the server rejects the request or a proxy does not support
    /// WebSockets.
    pub(crate) async fn open(
        client: &ApiClient,
        path: &str,
        headers: &[(HeaderName, &str)],
        max_message_bytes: usize,
    ) -> Result<Result<Self, ResponseHead>> {
        let key = generate_key();
        let upgrade = [
            (header::CONNECTION, "Upgrade"),
            (header::UPGRADE, "websocket"),
            (header::SEC_WEBSOCKET_VERSION, "13"),
            (header::SEC_WEBSOCKET_KEY, key.as_str()),
        ];
        let headers = [&upgrade[..], headers].concat();
        let request = ApiRequest {
            path,
            headers: &headers,
            ..ApiRequest::default()
        };
        let head = client.send_raw(request).await?;
        if head.response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Err(head));
        }

        let accept = head
            .response
            .headers()
            .get(header::SEC_WEBSOCKET_ACCEPT)
            .map(HeaderValue::as_bytes);
        if accept != Some(derive_accept_key(key.as_bytes()).as_bytes()) {
            return Err(client
                .server
                .invalid_response("a WebSocket response with a wrong key"));
        }

        let upgraded = larder_http::client::upgrade(head.response)
            .await
            .map_err(|error| client.server.unreachable(error))?;
        let config = WebSocketConfig::default()
            .max_message_size(Some(max_message_bytes))
            .max_frame_size(Some(max_message_bytes))
            .read_buffer_size(READ_BUFFER_BYTES);
        let stream = Stream::from_raw_socket(upgraded, Role::Client, Some(config)).await;
        client.record_received();

        let (sink, stream) = stream.split();
        let reader = SocketReader {
            source: Source::Connection(stream),
            max_silence: RESPONSE_TIMEOUT,
        };
        Ok(Ok(Self {
            reader,
            writer: SocketWriter(Sink::Connection(sink)),
        }))
    }

    /// Creates a socket whose messages travel over a channel of another connection.
    pub(crate) fn over_channel(
        end: ChannelEnd,
        incoming: mpsc::Receiver<Received>,
        failure: ChannelFailure,
    ) -> Self {
        let end = Arc::new(end);
        let reader = SocketReader {
            source: Source::Channel {
                incoming,
                failure: failure.clone(),
                _end: end.clone(),
            },
            max_silence: RESPONSE_TIMEOUT,
        };
        Self {
            reader,
            writer: SocketWriter(Sink::Channel(end, failure)),
        }
    }

    /// Returns the error for a response that did not upgrade to a WebSocket.
    pub(crate) async fn rejection(client: &ApiClient, head: ResponseHead) -> Error {
        // Expect no media type, so that `expect_type` converts the response to its error.
        match client.expect_type(head, "", CallOptions::default()).await {
            Err(error) => error,
            Ok(_) => client.server.invalid_response("no WebSocket"),
        }
    }
}

/// A message that waits for the connection that carries its channel.
pub(crate) struct Outgoing {
    pub(crate) message: ChannelMessage,
    pub(crate) on_sent: oneshot::Sender<()>,
}

/// This device's end of a channel. Dropping it closes the channel.
pub(crate) struct ChannelEnd {
    number: u32,
    /// Needs no bound, because each sender waits for its message.
    outgoing: mpsc::UnboundedSender<Outgoing>,
}

impl ChannelEnd {
    pub(crate) fn new(number: u32, outgoing: mpsc::UnboundedSender<Outgoing>) -> Self {
        Self { number, outgoing }
    }

    /// Sends an event. Returns false if the connection has ended.
    pub(crate) async fn send(&self, event: ChannelEvent) -> bool {
        self.enqueue(event).await.is_ok()
    }

    fn enqueue(&self, event: ChannelEvent) -> oneshot::Receiver<()> {
        let (on_sent, sent) = oneshot::channel();
        let message = ChannelMessage {
            channel: self.number,
            event,
        };
        // If the connection has ended, `sent` reports that.
        let _ = self.outgoing.send(Outgoing { message, on_sent });
        sent
    }
}

impl Drop for ChannelEnd {
    fn drop(&mut self) {
        drop(self.enqueue(ChannelEvent::Close(CloseCode::Normal.into())));
    }
}

/// Why the connection that carries a channel has ended: whether it timed out.
#[derive(Clone, Default)]
pub(crate) struct ChannelFailure(Arc<AtomicBool>);

impl ChannelFailure {
    pub(crate) fn record(&self, error: &Error) {
        self.0.store(error.is_timeout(), Ordering::SeqCst);
    }

    pub(crate) fn error(&self, client: &ApiClient) -> Error {
        if self.0.load(Ordering::SeqCst) {
            client.server.timed_out()
        } else {
            client.server.unreachable("the connection was closed")
        }
    }
}

enum Source {
    Connection(SplitStream<Stream>),
    Channel {
        incoming: mpsc::Receiver<Received>,
        failure: ChannelFailure,
        _end: Arc<ChannelEnd>,
    },
}

/// The receiving half, which also responds to heartbeats.
pub(crate) struct SocketReader {
    source: Source,
    /// How long the server may be silent before it is considered gone. It sends a heartbeat every
    /// 15 s.
    pub(crate) max_silence: Duration,
}

impl SocketReader {
    /// Waits for a message or a heartbeat. Fails if the server is silent for too long.
    pub(crate) async fn receive(&mut self, client: &ApiClient) -> Result<Received> {
        let stream = match &mut self.source {
            Source::Connection(stream) => stream,
            // The connection that carries the channel watches for silence.
            Source::Channel {
                incoming, failure, ..
            } => return incoming.recv().await.ok_or_else(|| failure.error(client)),
        };

        let message = tokio::time::timeout(self.max_silence, stream.next()).await;
        let message = message.map_err(|_| client.server.timed_out())?.transpose();
        let message = message.map_err(|error| client.server.unreachable(error))?;
        client.record_received();
        Ok(match message {
            Some(Message::Text(text)) => Received::Text(text),
            Some(Message::Binary(bytes)) => Received::Binary(bytes),
            Some(Message::Close(Some(frame))) => Received::Closed {
                is_denied: frame.code == CloseCode::Policy,
            },
            None | Some(Message::Close(None)) => Received::Closed { is_denied: false },
            Some(_) => Received::Heartbeat,
        })
    }
}

enum Sink {
    Connection(SplitSink<Stream, Message>),
    Channel(Arc<ChannelEnd>, ChannelFailure),
}

/// The sending half.
pub(crate) struct SocketWriter(Sink);

impl SocketWriter {
    /// Sends a binary message, which must not be empty, at the rate that `pacer` allows.
    pub(crate) async fn send_paced(
        &mut self,
        client: &ApiClient,
        message: Bytes,
        pacer: &mut ResponsePacer,
    ) -> Result<()> {
        if let Sink::Channel(..) = self.0 {
            // Fragments would hold up the other channels.
            pacer.charge(message.len()).await;
            return self.send(client, Message::Binary(message)).await;
        }

        let mut remaining = message;
        let mut kind = Data::Binary;
        while !remaining.is_empty() {
            let allowed = pacer.acquire(remaining.len()).await;
            let fragment = remaining.split_to(allowed);
            pacer.limiter.record_transferred(allowed);

            let frame = Frame::message(fragment, OpCode::Data(kind), remaining.is_empty());
            self.send(client, Message::Frame(frame)).await?;
            kind = Data::Continue;
        }
        Ok(())
    }

    /// Sends a `String` as text, or a `Vec<u8>` as bytes.
    pub(crate) async fn send(
        &mut self,
        client: &ApiClient,
        message: impl Into<Message>,
    ) -> Result<()> {
        let (end, failure) = match &mut self.0 {
            Sink::Connection(sink) => {
                let sent = sink.send(message.into()).await;
                return sent.map_err(|error| client.server.unreachable(error));
            }
            Sink::Channel(end, failure) => (end, failure),
        };

        let event = match message.into() {
            Message::Text(text) => ChannelEvent::Text(text.as_str().to_owned()),
            other => ChannelEvent::Binary(other.into_data()),
        };
        if end.send(event).await {
            Ok(())
        } else {
            Err(failure.error(client))
        }
    }
}
