//! Carries the WebSockets of all projects of a device over one connection. See
//! `crates/larder-device-proto/PROTOCOL.md` § Channels.

use crate::connection::{ApiClient, ResponseHead};
use crate::socket::{
    ChannelEnd, ChannelFailure, Outgoing, Received, Socket, SocketReader, SocketWriter,
};
use larder_core::{Error, Result};
use larder_device_proto::{ChannelEvent, ChannelMessage, MAX_CHANNEL_MESSAGE_BYTES};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The number of messages that may wait for the reader of a channel. A channel that falls further
/// behind is closed, so that it cannot hold up the others.
const MAX_QUEUED_MESSAGES: usize = 1024;
/// How often a heartbeat of the connection is passed on to its channels. It wakes every project,
/// and is needed only to keep peer lists from expiring after a week.
const CHANNEL_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3600);

/// The shared connection of a device, which is opened on demand.
#[derive(Default)]
pub(crate) struct Channels {
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
enum State {
    #[default]
    Closed,
    /// The server did not respond to the attempt that ended at this time.
    TimedOut(Instant),
    Open(Connection),
}

/// An open connection.
#[derive(Clone)]
pub(crate) struct Connection {
    outgoing: mpsc::UnboundedSender<Outgoing>,
    table: Arc<Mutex<ChannelTable>>,
    failure: ChannelFailure,
}

#[derive(Default)]
struct ChannelTable {
    channels: HashMap<u32, mpsc::Sender<Received>>,
    last_number: u32,
    /// True once anything has arrived on the connection.
    has_received: bool,
}

impl Channels {
    /// Opens a channel for the WebSocket at `path`. Returns `None` if the server or a proxy rejects
    /// that, in which case a request of its own gets the reason.
    ///
    /// # Errors
    /// `Unavailable` if the server cannot be reached.
    pub(crate) async fn open(&self, client: &ApiClient, path: &str) -> Result<Option<Socket>> {
        match self.connect(client).await? {
            Ok(connection) => Ok(Self::request(connection, client, path).await?.ok()),
            Err(_rejection) => Ok(None),
        }
    }

    /// Opens the connection, unless it is open.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub(crate) async fn require_connection(&self, client: &ApiClient) -> Result<Connection> {
        match self.connect(client).await? {
            Ok(connection) => Ok(connection),
            Err(head) => Err(Socket::rejection(client, head).await),
        }
    }

    /// Asks for a channel on `connection`. The inner error is the server's rejection.
    pub(crate) async fn request(
        connection: Connection,
        client: &ApiClient,
        path: &str,
    ) -> Result<Result<Socket>> {
        let (sender, mut incoming) = mpsc::channel(MAX_QUEUED_MESSAGES);
        let number = {
            let mut table = connection.table.lock();
            table.last_number = table.last_number.wrapping_add(1);
            let number = table.last_number;
            table.channels.insert(number, sender);
            number
        };
        // Create the end first, so that the channel is closed if this future is dropped.
        let end = ChannelEnd::new(number, connection.outgoing.clone());
        let is_requested = end.send(ChannelEvent::Open(path.to_owned())).await;
        if !is_requested {
            connection.table.lock().channels.remove(&number);
        }

        // The first message is a heartbeat if the server accepts.
        let first = incoming.recv().await;
        match first {
            Some(Received::Closed { is_denied: true }) => Ok(Err(Error::denied(
                "this device has no access to the project",
            ))),
            Some(Received::Closed { is_denied: false }) => {
                Ok(Err(Error::unavailable("the server rejected a channel")))
            }
            None if connection.table.lock().has_received => Err(connection.failure.error(client)),
            // If nothing has ever arrived, the reader reports that, as for any silent WebSocket.
            Some(_) | None => {
                if first.is_some() {
                    connection.deliver(number, Received::Heartbeat);
                }
                Ok(Ok(Socket::over_channel(end, incoming, connection.failure)))
            }
        }
    }

    /// Returns the open connection, or the response that rejects it.
    async fn connect(&self, client: &ApiClient) -> Result<Result<Connection, ResponseHead>> {
        let started = Instant::now();
        let mut state = self.state.lock().await;
        match &*state {
            State::Open(connection) if !connection.outgoing.is_closed() => {
                return Ok(Ok(connection.clone()));
            }
            // The callers that waited for that attempt share its result.
            State::TimedOut(at) if *at > started => return Err(client.server.timed_out()),
            _ => {}
        }

        let socket = match Socket::open(client, "channels", &[], MAX_CHANNEL_MESSAGE_BYTES).await {
            Ok(Ok(socket)) => socket,
            Ok(Err(head)) => return Ok(Err(head)),
            Err(error) => {
                if error.is_timeout() {
                    client.record_silence();
                    *state = State::TimedOut(Instant::now());
                }
                return Err(error);
            }
        };

        let (outgoing, queued) = mpsc::unbounded_channel();
        let connection = Connection {
            outgoing,
            table: Arc::default(),
            failure: ChannelFailure::default(),
        };
        let task = ConnectionTask {
            client: client.detached(),
            table: connection.table.clone(),
            failure: connection.failure.clone(),
        };
        client.runtime().spawn(task.run(socket, queued));
        *state = State::Open(connection.clone());
        Ok(Ok(connection))
    }
}

impl Connection {
    fn deliver(&self, channel: u32, received: Received) {
        self.table.lock().deliver(channel, received);
    }
}

impl ChannelTable {
    fn deliver(&mut self, channel: u32, received: Received) {
        let is_last = matches!(received, Received::Closed { .. });
        let sender = self.channels.get(&channel);
        let is_delivered = sender.is_some_and(|sender| sender.try_send(received).is_ok());
        if is_last || !is_delivered {
            self.channels.remove(&channel);
        }
    }
}

/// Moves the messages of one connection.
struct ConnectionTask {
    client: ApiClient,
    table: Arc<Mutex<ChannelTable>>,
    failure: ChannelFailure,
}

impl ConnectionTask {
    /// Runs until the connection fails, or nothing can use it any more.
    async fn run(self, socket: Socket, mut queued: mpsc::UnboundedReceiver<Outgoing>) {
        let Socket { reader, writer } = socket;
        let result = tokio::select! {
            error = self.client.server.addresses.replaced() => Err(error),
            result = self.read(reader) => result,
            result = self.write(writer, &mut queued) => result,
        };
        if let Err(error) = result {
            if error.is_timeout() {
                self.client.record_silence();
                self.client.http.close_stale();
            }
            self.failure.record(&error);
        }

        // In this order, a channel that is added now either fails to send or is removed here.
        drop(queued);
        self.table.lock().channels.clear();
    }

    async fn write(
        &self,
        mut writer: SocketWriter,
        queued: &mut mpsc::UnboundedReceiver<Outgoing>,
    ) -> Result<()> {
        while let Some(Outgoing { message, on_sent }) = queued.recv().await {
            if let ChannelEvent::Close(_) = message.event {
                self.table.lock().channels.remove(&message.channel);
            }
            writer.send(&self.client, message.encode()).await?;
            let _ = on_sent.send(());
        }
        Ok(())
    }

    async fn read(&self, mut reader: SocketReader) -> Result<()> {
        // The channels that the server has accepted, which are the ones that get heartbeats.
        let mut accepted = Vec::new();
        let mut forwarded_at = Instant::now();
        loop {
            let received = reader.receive(&self.client).await?;
            let mut table = self.table.lock();
            table.has_received = true;

            match received {
                Received::Heartbeat if forwarded_at.elapsed() < CHANNEL_HEARTBEAT_INTERVAL => {}
                Received::Heartbeat => {
                    forwarded_at = Instant::now();
                    accepted.retain(|channel| table.channels.contains_key(channel));
                    for channel in &accepted {
                        table.deliver(*channel, Received::Heartbeat);
                    }
                }
                Received::Text(_) => {}
                Received::Binary(bytes) => {
                    let ChannelMessage { channel, event } = ChannelMessage::decode(&bytes)
                        .ok_or_else(|| self.client.server.invalid_response("an invalid message"))?;
                    if event == ChannelEvent::Opened && table.channels.contains_key(&channel) {
                        accepted.push(channel);
                    }
                    table.deliver(channel, to_received(event));
                }
                Received::Closed { is_denied } => {
                    for channel in accepted {
                        table.deliver(channel, Received::Closed { is_denied });
                    }
                    return Ok(());
                }
            }
        }
    }
}

fn to_received(event: ChannelEvent) -> Received {
    match event {
        ChannelEvent::Open(_) | ChannelEvent::Opened => Received::Heartbeat,
        ChannelEvent::Text(text) => Received::Text(text.into()),
        ChannelEvent::Binary(bytes) => Received::Binary(bytes),
        ChannelEvent::Close(code) => Received::Closed {
            is_denied: CloseCode::from(code) == CloseCode::Policy,
        },
    }
}
