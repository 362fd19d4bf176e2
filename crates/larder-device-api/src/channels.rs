//! Carries the WebSockets of all projects of a device over one connection.
//!
//! Opening a channel is an ordinary request with the connection's credentials, so each channel is
//! authorized and served exactly like a WebSocket of its own.

use crate::notifications::all_projects;
use crate::route::Route;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode, request};
use larder_api_common::notifications::{
    CloseReason, PendingChannel, Received, Socket, Upgrade, upgrade_required,
};
use larder_api_common::{Api, Body, Failure, Incoming};
use larder_device_proto::{ChannelEvent, ChannelMessage, MAX_CHANNEL_MESSAGE_BYTES, MAX_CHANNELS};
use larder_services::Caller;
use std::collections::HashMap;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tracing::Instrument;

/// The path of the endpoint.
pub(crate) const PATH: &str = "/api/v1/channels";
/// The number of messages that can wait to be sent.
const QUEUE_LEN: usize = 16;
/// The maximum number of channels that a device may open between two heartbeats, because these
/// requests bypass the rate limit.
const MAX_OPENS_PER_HEARTBEAT: usize = 2 * MAX_CHANNELS;

/// Handles a request of the device protocol, and returns the status of the response.
pub(crate) type Handler =
    Box<dyn Fn(Request<Incoming>, Caller) -> BoxFuture<'static, StatusCode> + Send + Sync>;

/// Opens a connection for the channels of the calling device.
///
/// # Errors
/// 426 if the request is not a WebSocket handshake, and 429 if the stream limit is reached.
pub(crate) fn open(
    api: &Api,
    caller: Caller,
    head: &request::Parts,
    handler: Handler,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?.ok_or_else(upgrade_required)?;
    let slot = api.acquire_slot(&caller)?;

    let (outgoing, queued) = mpsc::channel(QUEUE_LEN);
    let mut connection = Connection {
        api: api.clone(),
        caller,
        handler,
        channels: HashMap::new(),
        outgoing,
        queued,
        undelivered: None,
        recent_opens: 0,
    };
    Ok(
        upgrade.open(api, MAX_CHANNEL_MESSAGE_BYTES, |mut socket| async move {
            let Err(reason) = connection.serve(&mut socket).await;
            drop((connection, slot));
            socket.close(reason).await;
        }),
    )
}

/// The connection of a device.
struct Connection {
    api: Api,
    caller: Caller,
    handler: Handler,
    /// The channels whose closing message has not been sent. `None` if the device has closed it.
    channels: HashMap<u32, Option<mpsc::Sender<ChannelEvent>>>,
    outgoing: mpsc::Sender<ChannelMessage>,
    queued: mpsc::Receiver<ChannelMessage>,
    /// A message that its channel is not ready for. Nothing is read until it is delivered, which
    /// applies back pressure to the device.
    undelivered: Option<(mpsc::Sender<ChannelEvent>, ChannelEvent)>,
    /// The number of channels that were opened since the last heartbeat.
    recent_opens: usize,
}

impl Connection {
    async fn serve(&mut self, socket: &mut Socket) -> Result<!, CloseReason> {
        let mut access = self.api.services().records().access_changes();
        access.mark_changed();
        loop {
            tokio::select! {
                // Cannot fail, because the `Services` owns the sender.
                _ = access.changed() => self.check_caller()?,
                Some(message) = self.queued.recv() => {
                    if let ChannelEvent::Close(_) = message.event {
                        self.channels.remove(&message.channel);
                    }
                    socket.send(Message::binary(message.encode())).await?;
                }
                received = receive(socket, &mut self.undelivered) => match received? {
                    Received::Binary(bytes) => {
                        let message = ChannelMessage::decode(&bytes);
                        let message = message.ok_or(CloseReason::Close(CloseCode::Invalid))?;
                        self.handle_message(message, socket).await?;
                    }
                    Received::Text(_) => return Err(CloseReason::Close(CloseCode::Unsupported)),
                    Received::Heartbeat | Received::Receipt(_) => {
                        self.recent_opens = 0;
                        self.check_caller()?;
                    }
                },
            }
        }
    }

    fn check_caller(&self) -> Result<(), CloseReason> {
        if self.api.services().callers().is_still_valid(&self.caller) {
            Ok(())
        } else {
            Err(CloseReason::Close(CloseCode::Policy))
        }
    }

    async fn handle_message(
        &mut self,
        ChannelMessage { channel, event }: ChannelMessage,
        socket: &mut Socket,
    ) -> Result<(), CloseReason> {
        match event {
            ChannelEvent::Open(path) => {
                self.check_caller()?;
                self.recent_opens += 1;
                if self.recent_opens > MAX_OPENS_PER_HEARTBEAT
                    || self.channels.contains_key(&channel)
                {
                    return Err(CloseReason::Close(CloseCode::Policy));
                }

                if self.open_channel(channel, &path).is_none() {
                    let event = ChannelEvent::Close(CloseCode::Unsupported.into());
                    let rejection = ChannelMessage { channel, event };
                    socket.send(Message::binary(rejection.encode())).await?;
                }
            }
            ChannelEvent::Close(_) => {
                if let Some(sender) = self.channels.get_mut(&channel) {
                    *sender = None;
                }
            }
            // A message may have crossed the server's closing message.
            event => {
                if let Some(Some(sender)) = self.channels.get(&channel) {
                    self.undelivered = Some((sender.clone(), event));
                }
            }
        }
        Ok(())
    }

    /// Starts the request for a channel. Returns `None` if that is not possible.
    fn open_channel(&mut self, number: u32, path: &str) -> Option<()> {
        let mut request = Request::get(format!("/api/v1/{path}"))
            .body(Incoming::default())
            .ok()?;
        let path = request.uri().path();
        let is_allowed =
            path == all_projects::PATH || matches!(Route::parse(path), Ok((Route::Peers, _)));
        if !is_allowed || self.channels.len() >= MAX_CHANNELS {
            return None;
        }

        let (pending, sender) = PendingChannel::new(number, &self.outgoing);
        self.channels.insert(number, Some(sender));
        request.extensions_mut().insert(pending.clone());

        let response = (self.handler)(request, self.caller.clone());
        let answer = async move {
            if matches!(
                response.await,
                StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
            ) {
                pending.deny();
            }
        };
        tokio::spawn(answer.in_current_span());
        Some(())
    }
}

/// Delivers the waiting message, if there is one, and then reads the next. This is cancel safe.
async fn receive(
    socket: &mut Socket,
    undelivered: &mut Option<(mpsc::Sender<ChannelEvent>, ChannelEvent)>,
) -> Result<Received, CloseReason> {
    if let Some((sender, _)) = undelivered {
        let room = tokio::select! {
            room = sender.clone().reserve_owned() => room,
            reason = socket.hold() => return Err(reason),
        };
        if let (Ok(room), Some((_, event))) = (room, undelivered.take()) {
            room.send(event);
        }
    }
    socket.receive().await
}
