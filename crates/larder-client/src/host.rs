//! Serves this device's chunks to the server on request, over a WebSocket. See
//! `crates/larder-device-proto/PROTOCOL.md` § Device-hosted content.
//!
//! Each request from the server is a *call* for one or more chunks.
//!
//! A rate limit can delay sending. Reading must continue in the meantime, because the server uses
//! this connection to announce which peers have lost access.

use crate::origin::HttpOrigin;
use crate::rate_limits::{Flow, ResponsePacer};
use crate::socket::{Received, Socket, SocketReader, SocketWriter};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_device_proto::{
    ChunkCall, ChunkReply, MAX_PEER_LIST_BYTES, ReadHostedChunk, SendingPause, WireHostState,
};
use larder_policy::{Direction, StreamClass};
use larder_store::compression::compress;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::Notify;

/// How long the server may be silent before it is considered gone: three heartbeat intervals. Other
/// sockets allow only one, but on this socket the server sends no heartbeats while it has no buffer
/// space for the next chunk.
const MAX_SILENCE: Duration = Duration::from_secs(45);
/// How often to check whether a file has been paused, while one of its chunks is being sent.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of queued calls. A server makes eight at a time.
const MAX_QUEUED_CALLS: usize = 64;

/// Returns the current sending pause, if any.
type CurrentPause<'a> = &'a dyn Fn() -> Option<SendingPause>;
/// The unfinished calls, oldest first.
type Calls = Mutex<VecDeque<QueuedCall>>;

struct QueuedCall {
    call: ChunkCall,
    /// The number of chunks sent so far.
    sent: usize,
}

enum Reply {
    /// A file, and an encoded [`ChunkReply`] for it.
    Chunk(NodeId, Vec<u8>),
    /// The number of a call whose file is paused.
    Paused(u32),
}

/// A connection over which this device serves chunks.
pub(crate) struct HostSession<'a> {
    pub(crate) origin: &'a HttpOrigin,
    /// The endpoint to connect to, relative to the project.
    pub(crate) path: &'a str,
    /// The channel that is already open for `path`, if any.
    pub(crate) channel: Option<Socket>,
    pub(crate) read_chunk: ReadHostedChunk<'a>,
    pub(crate) pause: CurrentPause<'a>,
    /// Adds any updates that the server does not have yet to a state message.
    pub(crate) add_updates: &'a mut dyn FnMut(&mut WireHostState),
    /// Called for each text message from the server, and with an empty string for a heartbeat.
    pub(crate) on_message: &'a dyn Fn(&str),
    /// Notified when there is something to send.
    pub(crate) wake: &'a Notify,
}

impl HttpOrigin {
    /// Serves requests for chunks of published files until the connection closes.
    pub(crate) fn serve_chunks(
        &self,
        read_chunk: ReadHostedChunk<'_>,
        pause: CurrentPause<'_>,
    ) -> Result<()> {
        let session = HostSession {
            origin: self,
            path: "/holder",
            // A published folder sends a lot of data, which must not delay notifications.
            channel: None,
            read_chunk,
            pause,
            add_updates: &mut |_| {},
            on_message: &|_| {},
            wake: &Notify::new(),
        };
        self.connection().block_on(session.run())
    }
}

impl HostSession<'_> {
    /// Opens the connection, and serves requests until it closes.
    ///
    /// # Errors
    /// The errors common to all calls; `Denied` if the device loses access.
    pub(crate) async fn run(mut self) -> Result<()> {
        let connection = self.origin.connection();
        let max_message_bytes = MAX_PEER_LIST_BYTES.max(ChunkCall::MAX_BYTES);
        let path = self.origin.path(self.path);
        let mut socket = match self.channel.take() {
            Some(channel) => channel,
            None => match Socket::open(connection, &path, &[], max_message_bytes).await? {
                Ok(socket) => socket,
                Err(head) => return Err(Socket::rejection(connection, head).await),
            },
        };
        socket.reader.max_silence = MAX_SILENCE;
        let calls = Calls::default();
        let call_reader = CallReader {
            origin: self.origin,
            on_message: self.on_message,
            wake: self.wake,
            calls: &calls,
        };
        tokio::select! {
            biased;
            result = call_reader.run(socket.reader) => result,
            result = self.send_loop(socket.writer, &calls) => result,
        }
    }

    /// Sends state changes, and the chunks for the oldest call.
    async fn send_loop(&mut self, mut socket: SocketWriter, calls: &Calls) -> Result<()> {
        let connection = self.origin.connection();
        let mut pacer = ResponsePacer {
            limiter: connection.rate_limiter.stream(Flow::Up),
            // Someone on another machine has asked for the content.
            class: StreamClass::Requested,
            urgency: None,
        };
        let mut reported_pause = None;

        loop {
            let gate_changed = connection.gate.changed();
            let pause = (self.pause)();
            if pause.is_some() {
                // The server aborts its calls when it learns of the pause.
                calls.lock().clear();
            }

            let mut state = WireHostState::new(pause);
            (self.add_updates)(&mut state);
            let has_updates = state.neighborhood.is_some() || state.summary.is_some();
            if reported_pause != pause || has_updates {
                reported_pause = pause;
                let text = serde_json::to_string(&state).expect("plain values serialize to JSON");
                socket.send(connection, text).await?;
            }

            let Some(reply) = self.next_reply(calls) else {
                tokio::select! {
                    () = self.wake.notified() => {}
                    () = gate_changed => {}
                }
                continue;
            };
            let (file, message) = match reply {
                Reply::Chunk(file, message) => (file, message),
                Reply::Paused(number) => {
                    let state = WireHostState {
                        paused_call: Some(number),
                        ..WireHostState::default()
                    };
                    let text =
                        serde_json::to_string(&state).expect("plain values serialize to JSON");
                    socket.send(connection, text).await?;
                    continue;
                }
            };

            // A message cannot be cut short, so a pause in the middle of one ends the connection.
            let sending = socket.send_paced(connection, message.into(), &mut pacer);
            tokio::select! {
                biased;
                sent = connection.unless_held(Direction::Up, sending) => sent?,
                error = self.until_paused(file) => return Err(error.held()),
            }

            // Let the reader run, because messages that have arrived may cancel some of the queued
            // calls.
            tokio::task::yield_now().await;
        }
    }

    /// Returns once `file` is paused. No file has the chunk that this asks for, so nothing is read.
    async fn until_paused(&mut self, file: NodeId) -> Error {
        loop {
            tokio::time::sleep(PAUSE_CHECK_INTERVAL).await;
            if let Err(error) = (self.read_chunk)(file, &ChunkId::HOLE, &mut Vec::new()) {
                return error;
            }
        }
    }

    /// Returns the next chunk of the oldest call, if there is one.
    fn next_reply(&mut self, calls: &Calls) -> Option<Reply> {
        let mut calls = calls.lock();
        let QueuedCall { call, sent } = calls.front_mut()?;
        let reply = ChunkReply {
            number: call.number,
            index: *sent as u32,
            is_compressed: false,
            body: Bytes::new(),
        };

        // The chunk is read into the message, so that it need not be copied there.
        let mut message = reply.encode();
        if (self.read_chunk)(call.node, &call.ids[*sent], &mut message).is_err() {
            calls.pop_front();
            return Some(Reply::Paused(reply.number));
        }
        if let Some(body) = compress(&message[ChunkReply::HEADER_BYTES..]) {
            message = ChunkReply {
                is_compressed: true,
                body: body.into(),
                ..reply
            }
            .encode();
        }

        let file = call.node;
        *sent += 1;
        if *sent == call.ids.len() {
            calls.pop_front();
        }
        Some(Reply::Chunk(file, message))
    }
}

/// Reads messages from the server.
struct CallReader<'a> {
    origin: &'a HttpOrigin,
    on_message: &'a dyn Fn(&str),
    wake: &'a Notify,
    calls: &'a Calls,
}

impl CallReader<'_> {
    async fn run(&self, mut socket: SocketReader) -> Result<()> {
        loop {
            match socket.receive(self.origin.connection()).await? {
                Received::Closed { is_denied: true } => {
                    return Err(Error::denied("this device's access has been revoked"));
                }
                Received::Closed { is_denied: false } => return Ok(()),
                Received::Binary(bytes) => self.enqueue(ChunkCall::decode(&bytes)?)?,
                Received::Text(text) => (self.on_message)(&text),
                Received::Heartbeat => (self.on_message)(""),
            }
        }
    }

    fn enqueue(&self, call: ChunkCall) -> Result<()> {
        let mut calls = self.calls.lock();
        let is_cancellation = call.ids.is_empty();
        if is_cancellation {
            calls.retain(|queued| queued.call.number != call.number);
        } else if calls.len() == MAX_QUEUED_CALLS {
            return Err(self.origin.invalid_response("too many requests for chunks"));
        } else {
            calls.push_back(QueuedCall { call, sent: 0 });
            self.wake.notify_one();
        }
        Ok(())
    }
}
