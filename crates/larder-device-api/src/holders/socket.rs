//! The WebSocket over which a device sends chunks of contents that it holds. Source: RFC 6455.
//!
//! The server sends requests for chunks, and the device answers them in order. Nothing that a device sends is
//! trusted: the drive verifies each chunk against the hash that names it.

use crate::Service;
use futures_util::{SinkExt, StreamExt};
use http::{Response, request};
use larder_api::news::{StreamSlot, Upgrade, UpgradedConnection, needs_socket};
use larder_api::{Body, Failure};
use larder_core::Result;
use larder_protocol::{ChunkCall, ChunkReply, HOLDER_MESSAGE_MAX_BYTES, WireHolderState};
use larder_team::{Caller, HolderConnection};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, interval};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

/// The number of heartbeat intervals after which a silent device counts as gone.
const SILENT_BEATS: u32 = 3;

/// The connection of a device.
struct Session {
    service: Arc<Service>,
    holder: HolderConnection,
    calls: UnboundedReceiver<ChunkCall>,
    _slot: StreamSlot,
}

/// Opens a connection over which the caller's device sends chunks.
///
/// # Errors
/// 426 for a request that is not the handshake of a WebSocket; 403 for another caller than a device; 429
/// beyond the limit of streams.
pub(crate) async fn open(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::asked(head)?.ok_or_else(needs_socket)?;
    let slot = service.api.take_slot(&caller)?;
    let (holder, calls) = service.team().holders().connect(&caller, service.number)?;
    let session = Session { service, holder, calls, _slot: slot };
    Ok(upgrade.open(|connection| session.run(connection)))
}

impl Session {
    async fn run(mut self, connection: UpgradedConnection) {
        let config = WebSocketConfig::default()
            .max_message_size(Some(HOLDER_MESSAGE_MAX_BYTES))
            .max_frame_size(Some(HOLDER_MESSAGE_MAX_BYTES));
        let mut socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
        update_transfers(&self.service, self.holder.device());
        let code = self.serve(&mut socket).await;
        let Self { service, holder, .. } = self;
        let device = holder.device().to_owned();
        // From now on, the device counts as gone.
        drop(holder);
        update_transfers(&service, &device);
        if let Some(code) = code {
            let frame = CloseFrame { code, reason: "".into() };
            // If the device does not receive the frame, it still sees the connection close.
            let _ = socket.close(Some(frame)).await;
        }
    }

    /// Passes messages on in both directions. Returns the code with which the server closes the connection,
    /// or `None` if the device is gone.
    async fn serve(&mut self, socket: &mut WebSocketStream<UpgradedConnection>) -> Option<CloseCode> {
        let heartbeat = self.service.api.settings().heartbeat;
        let mut beats = interval(heartbeat);
        let mut received_at = Instant::now();
        let mut ended = self.service.api.streams().ended();
        let mut ended = std::pin::pin!(async move { drop(ended.wait_for(|ended| *ended).await) });
        loop {
            let message = tokio::select! {
                () = &mut ended => return Some(CloseCode::Away),
                call = self.calls.recv() => match call {
                    Some(call) => Message::binary(call.encode()),
                    None => return Some(CloseCode::Away),
                },
                _ = beats.tick() => {
                    if self.service.lane.check_account().is_err() {
                        return Some(CloseCode::Policy);
                    }
                    if received_at.elapsed() > heartbeat * SILENT_BEATS {
                        return None;
                    }
                    Message::Ping(Default::default())
                }
                message = socket.next() => {
                    let message = message?.ok()?;
                    if let Err(error) = self.take(message).await {
                        tracing::warn!(%error, "connection closed: invalid message");
                        return Some(CloseCode::Invalid);
                    }
                    // After the wait for memory, which is not the fault of the device.
                    received_at = Instant::now();
                    continue;
                }
            };
            socket.send(message).await.ok()?;
        }
    }

    /// Takes a message of the device.
    ///
    /// # Errors
    /// `Invalid` and `Corrupt` for a message that violates the protocol.
    async fn take(&self, message: Message) -> Result<()> {
        match message {
            Message::Binary(bytes) => {
                let reply = ChunkReply::decode(bytes)?;
                // Until there is memory for it, nothing more is read.
                let slot = self.holder.slot().await;
                self.holder.receive(reply, slot)
            }
            Message::Text(text) => {
                // An unknown state is from a later version.
                let state: WireHolderState = serde_json::from_str(&text).unwrap_or_default();
                if self.holder.set_state(state) {
                    update_transfers(&self.service, self.holder.device());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// Updates the transfers that wait for a device: it has come or left, or was paused or resumed.
fn update_transfers(service: &Service, device: &str) {
    let team = service.team().clone();
    let project = service.number;
    let device = device.to_owned();
    // After an error, they are updated when they are next read.
    service.lane.spawn_detached(move || drop(team.transfers().note_holder(project, &device)));
}
