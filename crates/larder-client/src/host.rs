//! Sends chunks of this device whenever its server requests them, over a WebSocket. Source:
//! crates/larder-protocol/PROTOCOL.md § Held contents.
//!
//! Reading must never wait for sending, which a limit can delay: the server says there who has lost access.

use crate::origin::HttpOrigin;
use crate::rate_limits::{Flow, ResponsePacer};
use crate::socket::{Received, Socket, SocketReader, SocketWriter};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_protocol::{ChunkCall, ChunkReply, PEERS_MAX_BYTES, SendingPause, WireHolderState};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::Notify;

/// Interval at which an idle device checks whether a pause of sending has begun or ended.
const STATE_CHECK: Duration = Duration::from_secs(1);
/// The time without a message after which the server counts as lost: three heartbeats. Other sockets wait for
/// one, but here the server sends none while it has no memory for the next chunk.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// The most calls that wait. A server makes eight at a time.
const CALLS_MAX: usize = 64;

/// Reads a chunk of a file on this device: appends its bytes, or nothing if the chunk is not there any more.
type FindChunk<'a> = &'a mut dyn FnMut(NodeId, &ChunkId, &mut Vec<u8>);
/// Returns the present pause of sending, if there is one.
type FindPause<'a> = &'a dyn Fn() -> Option<SendingPause>;
/// The calls that are not answered completely, each with the number of chunks that were sent.
type Calls = Mutex<VecDeque<(ChunkCall, usize)>>;

/// A connection over which this device answers.
pub(crate) struct HolderSession<'a> {
    pub(crate) origin: &'a HttpOrigin,
    /// The call that opens it, in the project.
    pub(crate) path: &'a str,
    pub(crate) find: FindChunk<'a>,
    pub(crate) pause: FindPause<'a>,
    /// Adds to a state what the server does not have yet.
    pub(crate) add_news: &'a mut dyn FnMut(&mut WireHolderState),
    /// Gets each text of the server, and an empty one for a heartbeat.
    pub(crate) received: &'a dyn Fn(&str),
    /// Notified when there is something to send.
    pub(crate) wake: &'a Notify,
}

impl HttpOrigin {
    /// Answers requests for chunks of published files until the connection ends.
    pub(crate) fn serve_chunks(&self, find: FindChunk<'_>, pause: FindPause<'_>) -> Result<()> {
        let session = HolderSession {
            origin: self,
            path: "/holder",
            find,
            pause,
            add_news: &mut |_| {},
            received: &|_| {},
            wake: &Notify::new(),
        };
        self.connection().block_on(session.run())
    }
}

impl HolderSession<'_> {
    /// Opens the connection, and serves it until it ends.
    ///
    /// # Errors
    /// Errors as for every call; `Denied` if the device loses access.
    pub(crate) async fn run(mut self) -> Result<()> {
        let connection = self.origin.connection();
        let message_max_bytes = PEERS_MAX_BYTES.max(ChunkCall::MAX_BYTES);
        let path = self.origin.path(self.path);
        let mut socket = match Socket::open(connection, &path, &[], message_max_bytes).await? {
            Ok(socket) => socket,
            Err(head) => return Err(Socket::refusal(connection, head).await),
        };
        socket.reader.silence_max = SILENCE_MAX;
        let calls = Calls::default();
        let reading =
            CallReader { origin: self.origin, received: self.received, wake: self.wake, calls: &calls };
        tokio::select! {
            biased;
            ended = reading.run(socket.reader) => ended,
            ended = self.answer(socket.writer, &calls) => ended,
        }
    }

    /// Sends changes of the state, and the chunks of the oldest call.
    async fn answer(&mut self, mut socket: SocketWriter, calls: &Calls) -> Result<()> {
        let connection = self.origin.connection();
        let mut paid = ResponsePacer { meter: connection.pace.stream(Flow::Up), urgency: None };
        let mut reported = None;
        loop {
            let pause = (self.pause)();
            if pause.is_some() {
                // The server ends its calls when it learns of the pause.
                calls.lock().clear();
            }
            let mut state = WireHolderState::new(pause);
            (self.add_news)(&mut state);
            if reported != pause || state.neighbourhood.is_some() || state.summary.is_some() {
                reported = pause;
                let text = serde_json::to_string(&state).expect("plain values become JSON");
                socket.send(connection, text).await?;
            }
            let Some(message) = self.next_reply(calls) else {
                // Either way, the state is checked.
                let _ = tokio::time::timeout(STATE_CHECK, self.wake.notified()).await;
                continue;
            };
            let length = message.len() - ChunkReply::HEAD_BYTES;
            socket.send(connection, message).await?;
            paid.pay(length).await;
            // Messages that have arrived may cancel some of the work.
            tokio::task::yield_now().await;
        }
    }

    /// Returns the next chunk of the oldest call, if there is one.
    fn next_reply(&mut self, calls: &Calls) -> Option<Vec<u8>> {
        let mut calls = calls.lock();
        let (call, sent) = calls.front_mut()?;
        let reply = ChunkReply { number: call.number, index: *sent as u32, body: Bytes::new() };
        // The chunk is read into the message, so that it need not be copied there.
        let mut message = reply.encode();
        (self.find)(call.node, &call.ids[*sent], &mut message);
        *sent += 1;
        if *sent == call.ids.len() {
            calls.pop_front();
        }
        Some(message)
    }
}

/// Takes the messages of the server.
struct CallReader<'a> {
    origin: &'a HttpOrigin,
    received: &'a dyn Fn(&str),
    wake: &'a Notify,
    calls: &'a Calls,
}

impl CallReader<'_> {
    async fn run(&self, mut socket: SocketReader) -> Result<()> {
        loop {
            match socket.receive(self.origin.connection()).await? {
                Received::Closed { is_denied: true } => {
                    return Err(Error::denied("this device has lost its access"));
                }
                Received::Closed { is_denied: false } => return Ok(()),
                Received::Binary(bytes) => self.take(ChunkCall::decode(&bytes)?)?,
                Received::Text(text) => (self.received)(&text),
                Received::Beat => (self.received)(""),
            }
        }
    }

    fn take(&self, call: ChunkCall) -> Result<()> {
        let mut calls = self.calls.lock();
        if call.ids.is_empty() {
            calls.retain(|(other, _)| other.number != call.number);
        } else if calls.len() == CALLS_MAX {
            return Err(self.origin.invalid_response("too many requests for chunks"));
        } else {
            calls.push_back((call, 0));
            self.wake.notify_one();
        }
        Ok(())
    }
}
