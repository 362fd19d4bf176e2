//! The WebSocket over which a device sends chunks: of contents that it holds, or of its cache. Over the
//! latter, it also learns who its peers are. Source: RFC 6455.
//!
//! The server sends requests for chunks, and the device answers them in order. Nothing that a device sends is
//! trusted: the drive verifies each chunk against the hash that names it.

use crate::Service;
use http::{Response, request};
use larder_api::news::{End, Received, Socket, StreamSlot, Upgrade, needs_socket};
use larder_api::{Body, Failure};
use larder_core::{Error, ErrorKind};
use larder_protocol::{
    ChunkCall, ChunkReply, HOLDER_MESSAGE_MAX_BYTES, WireHolderState, WirePeer, WirePeers,
};
use larder_team::{CacheLink, Caller, HolderConnection};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The shortest time between two listeners of a device. Each makes all of its peers store a new list.
const DESCRIPTION_PAUSE: Duration = Duration::from_millis(200);

/// The connection of a device.
struct Session {
    service: Arc<Service>,
    holder: HolderConnection,
    calls: UnboundedReceiver<ChunkCall>,
    /// The list of peers that the device has; `None` if it waits for one.
    peers: Option<Vec<WirePeer>>,
    /// When the device last said where it listens.
    described_at: Instant,
    _slot: StreamSlot,
}

/// Opens a connection over which the caller's device sends chunks: those of its cache if `is_cache`.
///
/// # Errors
/// 426 for a request that is not the handshake of a WebSocket; 403 for another caller than a device; 429
/// beyond the limit of streams.
pub(crate) async fn open(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    is_cache: bool,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::asked(head)?.ok_or_else(needs_socket)?;
    let holders = service.team().holders();
    let (slot, (holder, calls)) = if is_cache {
        (service.api.take_peer_slot(&caller)?, holders.connect_cache(&caller, service.number)?)
    } else {
        (service.api.take_slot(&caller)?, holders.connect(&caller, service.number)?)
    };
    let described_at = Instant::now() - DESCRIPTION_PAUSE;
    let session = Session { service: service.clone(), holder, calls, peers: None, described_at, _slot: slot };
    Ok(upgrade.open(&service.api, HOLDER_MESSAGE_MAX_BYTES, |socket| session.run(socket)))
}

impl Session {
    async fn run(mut self, mut socket: Socket) {
        update_transfers(&self.service, self.holder.device(), self.holder.cache().is_none());
        let Err(end) = self.serve(&mut socket).await;
        let Self { service, holder, .. } = self;
        let device = holder.device().to_owned();
        let holds = holder.cache().is_none();
        // From now on, the device counts as gone.
        drop(holder);
        update_transfers(&service, &device, holds);
        socket.close(end).await;
    }

    /// Passes messages on in both directions.
    async fn serve(&mut self, socket: &mut Socket) -> Result<Infallible, End> {
        let mut access = self.service.team().records().access_changes();
        loop {
            tokio::select! {
                // Cannot fail: the team has the sender.
                _ = access.changed() => self.introduce(socket).await?,
                () = changed(self.holder.cache()) => self.introduce(socket).await?,
                call = self.calls.recv() => {
                    let call = call.ok_or(End::Close(CloseCode::Away))?;
                    socket.send(Message::binary(call.encode())).await?;
                }
                received = socket.receive() => self.take(received?).await?,
            }
        }
    }

    /// Sends the list of peers if it has changed. Ends the session if the device has lost access.
    async fn introduce(&mut self, socket: &mut Socket) -> Result<(), End> {
        self.service.lane.check_account().map_err(|_| End::Close(CloseCode::Policy))?;
        let Some(cache) = self.holder.cache().cloned() else { return Ok(()) };
        let team = self.service.team().clone();
        let project = self.service.number;
        let list = move || {
            team.holders().caches().introduce(&cache, &|id| team.access().reading_device(id, project))
        };
        let peers = self.service.lane.call(list).await.map_err(|error: Error| {
            End::Close(if error.kind() == ErrorKind::Denied { CloseCode::Policy } else { CloseCode::Error })
        })?;
        let Some(peers) = peers.filter(|peers| self.peers.as_ref() != Some(peers)) else { return Ok(()) };
        let list = WirePeers { peers };
        let text = serde_json::to_string(&list).expect("plain values become JSON");
        self.peers = Some(list.peers);
        socket.send(Message::text(text)).await
    }

    /// Takes a message of the device. Ends the session if it violates the protocol.
    async fn take(&mut self, received: Received) -> Result<(), End> {
        match received {
            Received::Beat => self.service.lane.check_account().map_err(|_| End::Close(CloseCode::Policy)),
            Received::Binary(bytes) => {
                let reply = ChunkReply::decode(bytes).map_err(invalid_message)?;
                // Until there is memory for it, nothing more is read.
                let slot = self.holder.slot().await;
                self.holder.receive(reply, slot).map_err(invalid_message)
            }
            Received::Text(text) => {
                // An unknown state is from a later version.
                let state: WireHolderState = serde_json::from_str(&text).unwrap_or_default();
                if state.neighbourhood.is_some() {
                    sleep_until(self.described_at + DESCRIPTION_PAUSE).await;
                    self.described_at = Instant::now();
                }
                if self.holder.set_state(state) {
                    update_transfers(&self.service, self.holder.device(), self.holder.cache().is_none());
                }
                Ok(())
            }
        }
    }
}

/// Returns once the peers of a device may have changed.
async fn changed(cache: Option<&Arc<CacheLink>>) {
    match cache {
        Some(cache) => cache.changed().await,
        None => std::future::pending().await,
    }
}

fn invalid_message(error: Error) -> End {
    tracing::warn!(%error, "connection closed: invalid message");
    End::Close(CloseCode::Invalid)
}

/// Updates the transfers that wait for a device, which `holds` contents or shares its cache: it has come or
/// left, or was paused or resumed.
fn update_transfers(service: &Service, device: &str, holds: bool) {
    let team = service.team().clone();
    let drive = service.drive.clone();
    let project = service.number;
    let device = device.to_owned();
    // After an error, they are updated when they are next read, or get a report.
    service.lane.spawn_detached(move || {
        if holds {
            drop(team.transfers().note_holder(project, &device));
        }
        drop(team.transfers().note_caches(project, &drive));
    });
}
