//! The WebSocket over which a device serves chunks, either of content that it hosts or from its
//! cache. A cache connection also tells the device who its peers are. Source: RFC 6455.
//!
//! The server sends chunk requests, and the device responds to them in order. Nothing that a device
//! sends is trusted: the drive verifies each chunk against its hash.

use crate::{Service, limits_changed};
use http::{Response, request};
use larder_api_common::notifications::{
    CloseReason, Received, Socket, StreamSlot, Upgrade, upgrade_required,
};
use larder_api_common::{Body, Failure};
use larder_core::{Error, ErrorKind};
use larder_device_proto::{
    ChunkCall, ChunkReply, MAX_HOST_MESSAGE_BYTES, WireHostState, WireLimits, WirePeers,
};
use larder_services::{CacheLink, Caller, HostConnection};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep_until};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// Minimum interval between updates of a device's listening address. Each update makes all its
/// peers store a new list.
const MIN_ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// A Bloom filter takes one more of its user's channel slots for this many encoded bytes. A user
/// has thousands of slots, which must not all hold a filter of the largest size.
const FILTER_BYTES_PER_SLOT: usize = 16 << 10;

/// Where a device finds the chunks that it serves over a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServedFrom {
    HostedContent,
    Cache,
}

/// The connection of a device.
struct Session {
    service: Arc<Service>,
    caller: Caller,
    source: ServedFrom,
    connection: HostConnection,
    calls: UnboundedReceiver<ChunkCall>,
    /// The peer list last sent to the device. `None` if it is still waiting for one.
    peers: Option<WirePeers>,
    /// When the device last announced its listening address.
    announced_at: Instant,
    /// See [`FILTER_BYTES_PER_SLOT`].
    filter_slots: Vec<StreamSlot>,
    _slot: StreamSlot,
}

/// Opens a connection over which the calling device serves chunks from `source`.
///
/// # Errors
/// 426 if the request is not a WebSocket handshake, 403 if the caller is not a device, and 429 if
/// the stream limit is reached.
pub(crate) async fn open(
    service: Arc<Service>,
    caller: Caller,
    head: &request::Parts,
    source: ServedFrom,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?.ok_or_else(upgrade_required)?;
    let hosts = service.services().hosts();
    let slot = match source {
        _ if upgrade.is_channel() => service.api.acquire_channel_slot(&caller)?,
        ServedFrom::Cache => service.api.acquire_peer_slot(&caller)?,
        ServedFrom::HostedContent => service.api.acquire_slot(&caller)?,
    };
    let (connection, calls) = match source {
        ServedFrom::Cache => hosts.connect_cache(&caller, service.number)?,
        ServedFrom::HostedContent => hosts.connect(&caller, service.number)?,
    };

    // Backdated, so that the first announcement is not delayed.
    let announced_at = Instant::now() - MIN_ANNOUNCE_INTERVAL;
    let session = Session {
        service: service.clone(),
        caller,
        source,
        connection,
        calls,
        peers: None,
        announced_at,
        filter_slots: Vec::new(),
        _slot: slot,
    };
    Ok(
        upgrade.open(&service.api, MAX_HOST_MESSAGE_BYTES, |socket| {
            session.run(socket)
        }),
    )
}

impl Session {
    async fn run(mut self, mut socket: Socket) {
        update_transfers(&self.service, self.connection.device(), self.source);
        let Err(close_reason) = self.serve(&mut socket).await;

        let Self {
            service,
            source,
            connection,
            ..
        } = self;
        let device = connection.device().to_owned();
        // From here on, the device counts as offline.
        drop(connection);
        update_transfers(&service, &device, source);
        socket.close(close_reason).await;
    }

    /// Relays messages in both directions.
    async fn serve(&mut self, socket: &mut Socket) -> Result<!, CloseReason> {
        let records = self.service.services().records();
        let mut access = records.access_changes_in(self.service.number);
        // Something may have changed since the caller was authorized.
        access.mark_changed();

        let mut limits = self.service.limits.as_ref().map(|limits| limits.changes());
        loop {
            tokio::select! {
                // Cannot fail, because the `Services` owns the sender.
                _ = access.changed() => self.send_peers(socket).await?,
                () = peers_changed(self.connection.cache()) => self.send_peers(socket).await?,
                () = limits_changed(limits.as_mut()) => {
                    if self.peers.as_ref().is_some_and(|sent| sent.limits != self.limits()) {
                        self.send_peers(socket).await?;
                    }
                }
                call = self.calls.recv() => {
                    let call = call.ok_or(CloseReason::Close(CloseCode::Away))?;
                    socket.send(Message::binary(call.encode())).await?;
                }
                received = socket.receive() => self.handle_message(received?).await?,
            }
        }
    }

    /// Returns the limits that currently apply to the device.
    fn limits(&self) -> WireLimits {
        let limits = self.service.limits.as_ref();
        limits
            .map(|limits| limits.current(&self.caller.user, self.connection.device()))
            .unwrap_or_default()
    }

    /// Sends the peers and limits if they have changed. Ends the session if the device has lost
    /// access.
    async fn send_peers(&mut self, socket: &mut Socket) -> Result<(), CloseReason> {
        self.service
            .queue
            .check_account()
            .map_err(|_| CloseReason::Close(CloseCode::Policy))?;
        let Some(cache) = self.connection.cache().cloned() else {
            return Ok(());
        };

        let services = self.service.services().clone();
        let project = self.service.number;
        let list_peers = move || {
            services.hosts().caches().introduce(&cache, &|id| {
                services.access().device_with_read_access(id, project)
            })
        };
        let peers = match self.service.queue.call::<_, Error>(list_peers).await {
            Ok(Some(peers)) => peers,
            Ok(None) => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Denied => {
                return Err(CloseReason::Close(CloseCode::Policy));
            }
            Err(_) => return Err(CloseReason::Close(CloseCode::Error)),
        };

        let list = WirePeers {
            peers,
            limits: self.limits(),
        };
        if self.peers.as_ref() == Some(&list) {
            return Ok(());
        }

        let text = serde_json::to_string(&list).expect("plain values serialize to JSON");
        self.peers = Some(list);
        socket.send(Message::text(text)).await
    }

    /// Takes the slots for a Bloom filter. Returns false if the user has too few left.
    fn reserve_filter(&mut self, size_bytes: usize) -> bool {
        while self.filter_slots.len() < size_bytes / FILTER_BYTES_PER_SLOT {
            match self.service.api.acquire_channel_slot(&self.caller) {
                Ok(slot) => self.filter_slots.push(slot),
                Err(_) => return false,
            }
        }
        true
    }

    /// Handles a message from the device. Ends the session if the message violates the protocol.
    async fn handle_message(&mut self, received: Received) -> Result<(), CloseReason> {
        match received {
            Received::Heartbeat => self
                .service
                .queue
                .check_account()
                .map_err(|_| CloseReason::Close(CloseCode::Policy)),
            Received::Receipt(_) => Ok(()),
            Received::Binary(bytes) => {
                let reply = ChunkReply::decode(bytes).map_err(invalid_message)?;
                // Backpressure: stop reading until there is memory for this reply.
                let slot = self.connection.acquire_slot().await;
                self.connection
                    .receive(reply, slot)
                    .map_err(invalid_message)
            }
            Received::Text(text) => {
                // An unrecognized state comes from a newer version, and is treated as the default.
                let mut state: WireHostState = serde_json::from_str(&text).unwrap_or_default();
                if !self.reserve_filter(state.summary.as_ref().map_or(0, String::len)) {
                    state.summary = None;
                }

                let announces_address = state.neighborhood.is_some();
                if announces_address {
                    sleep_until(self.announced_at + MIN_ANNOUNCE_INTERVAL).await;
                    self.announced_at = Instant::now();
                }

                let affects_transfers = self.connection.set_state(state);
                if affects_transfers {
                    update_transfers(&self.service, self.connection.device(), self.source);
                }
                Ok(())
            }
        }
    }
}

/// Waits until the device's peers may have changed.
async fn peers_changed(cache: Option<&Arc<CacheLink>>) {
    match cache {
        Some(cache) => cache.changed().await,
        None => std::future::pending().await,
    }
}

fn invalid_message(error: Error) -> CloseReason {
    tracing::warn!(%error, "connection closed: invalid message");
    CloseReason::Close(CloseCode::Invalid)
}

/// Updates the transfers that are waiting for a device, after the device has connected,
/// disconnected, paused or resumed.
fn update_transfers(service: &Service, device: &str, source: ServedFrom) {
    let services = service.services().clone();
    let drive = service.drive.clone();
    let project = service.number;
    let device = device.to_owned();
    // If this fails, the transfers are updated the next time that someone reads them or reports
    // their progress.
    service.queue.spawn_detached(move || {
        if source == ServedFrom::HostedContent {
            let _ = services.transfers().on_host_changed(project, &device);
        }
        let _ = services.transfers().on_caches_changed(project, &drive);
    });
}
