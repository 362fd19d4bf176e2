//! A single peer: the connections to it, and the Bloom filter of its chunks. A peer may send wrong
//! bytes, be slow or be unreachable, so everything it sends is verified before use.

use crate::chunk_connection::{ChunkConnections, ChunkFetch, FetchKind};
use crate::connection::{ApiClient, ApiRequest};
use http::StatusCode;
use larder_core::{ChunkId, NodeId, Result, hex};
use larder_device_proto::{Cancel, ChunkCallback, WirePeer, file_marker};
use larder_policy::Retry;
use larder_policy::peers::{BloomFilter, SourceId};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// How long a Bloom filter is used before a reader checks for a newer one.
const FILTER_TTL: Duration = Duration::from_secs(2);
/// The timeout for fetching a Bloom filter, per address.
const FILTER_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum delay between attempts to reach a peer while this device is fetching.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The idle time after which connections to a peer are closed. Each uses four file descriptors.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The length of the salt at the start of a Bloom filter. Every filter has a different salt.
const SALT_BYTES: usize = 16;

/// A peer: another device that may read the project.
pub struct Peer {
    pub(super) info: WirePeer,
    /// Identifies the device, regardless of which certificate it presents.
    pub(super) id: SourceId,
    /// One client per address. Empty if the peer does not serve chunks.
    clients: Vec<(SocketAddr, ApiClient)>,
    connections: ChunkConnections,
    state: Mutex<PeerState>,
    /// Aborts requests to the peer once it is removed from the list.
    removed: Cancel,
    pub(super) stats: Arc<PeerCounters>,
}

/// The traffic counters for a device, shared by all of its processes.
#[derive(Default)]
pub(super) struct PeerCounters {
    pub(super) received_bytes: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
    pub(super) requests: AtomicU64,
    pub(super) rounds: AtomicU64,
    /// True if the last chunk from the device failed verification.
    pub(super) sent_corrupt_data: AtomicBool,
}

struct PeerState {
    /// The peer's Bloom filter and its salt in hexadecimal, or `None` if the peer is unreachable.
    filter: Option<(Arc<BloomFilter>, String)>,
    /// The index of the client that last reached the peer.
    client_index: usize,
    /// When the pending Bloom filter request started.
    refresh_started_at: Option<Instant>,
    /// The earliest time for the next request.
    next_refresh_at: Instant,
    retry: Retry,
    last_used_at: Instant,
}

impl Peer {
    /// Returns the device's name.
    pub fn name(&self) -> &str {
        &self.info.name
    }

    /// Creates a peer in `project`, a percent-encoded ID. `earlier` is another entry for the same
    /// device, whose counters are reused.
    pub(super) fn new(
        server: &ApiClient,
        project: &str,
        info: WirePeer,
        earlier: Option<&Arc<Self>>,
    ) -> Self {
        let mut clients = Vec::new();
        if let Some(listener) = &info.listener
            && let Some(fingerprint) = hex::decode(&listener.fingerprint)
            && let Ok(hash) = <[u8; 32]>::try_from(fingerprint)
        {
            for address in &listener.addresses {
                let url = format!("https://{address}/{project}");
                if let Ok(client) = server.for_peer(&url, hash, &info.pass) {
                    clients.push((*address, client));
                }
            }
        }

        let now = Instant::now();
        let retry = Retry::new(MAX_RETRY_DELAY);
        let state = PeerState {
            filter: None,
            client_index: 0,
            refresh_started_at: None,
            next_refresh_at: now,
            retry,
            last_used_at: now,
        };

        Self {
            id: SourceId::for_device(&info.device),
            clients,
            connections: ChunkConnections::default(),
            state: Mutex::new(state),
            removed: Cancel::new(),
            stats: earlier
                .map(|earlier| earlier.stats.clone())
                .unwrap_or_default(),
            info,
        }
    }

    /// Counts bytes that this device has sent to the peer.
    pub fn record_sent(&self, bytes: usize) {
        self.stats
            .sent_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns true if `token` is this peer's token. The comparison takes constant time.
    pub(super) fn has_token(&self, token: &blake3::Hash) -> bool {
        blake3::Hash::from_hex(&self.info.shows).is_ok_and(|expected| expected == *token)
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.clients
            .get(self.state.lock().client_index)
            .map(|(address, _)| *address)
    }

    /// Returns why the peer is not being used for chunks.
    pub(super) fn unused_reason(&self) -> Option<&'static str> {
        if self.stats.sent_corrupt_data.load(Ordering::Relaxed) {
            return Some("sent wrong bytes");
        }
        (self.state.lock().retry.failures() > 0).then_some("not reached, or paused")
    }

    /// Returns which of the chunks `ids` of `file` the peer may have, or `None` if the peer is
    /// unreachable.
    pub(super) fn offer(&self, file: NodeId, ids: &[ChunkId]) -> Option<Vec<bool>> {
        let (filter, _) = self.state.lock().filter.clone()?;
        // A peer that publishes a file lists one marker for it instead of all its chunks.
        let has_file =
            self.info.listener.as_ref()?.publishes && filter.may_contain(&file_marker(file));
        Some(
            ids.iter()
                .map(|id| has_file || filter.may_contain(id))
                .collect(),
        )
    }

    /// Returns when the pending Bloom filter request started. Returns `None` if the previous
    /// request failed, because the response is then not worth waiting for.
    pub(super) fn filter_expected_since(&self) -> Option<Instant> {
        let state = self.state.lock();
        if state.retry.failures() > 0 {
            return None;
        }
        state.refresh_started_at
    }

    /// Makes the next call refresh the Bloom filter.
    pub(super) fn invalidate_filter(&self) {
        self.state.lock().next_refresh_at = Instant::now();
    }

    /// Starts refreshing the Bloom filter if that is due. Notifies `notifications` when done.
    pub(super) fn refresh(self: &Arc<Self>, notifications: &watch::Sender<()>) {
        let Some((_, client)) = self.clients.first() else {
            return;
        };
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.refresh_started_at.is_some() || now < state.next_refresh_at {
            return;
        }
        state.refresh_started_at = Some(now);
        let is_idle = now.duration_since(state.last_used_at) > IDLE_TIMEOUT;
        drop(state);
        if is_idle {
            self.connections.drop_idle();
        }
        let this = self.clone();
        let notifications = notifications.clone();
        client.runtime().spawn(async move {
            this.refresh_filter().await;
            notifications.send_replace(());
        });
    }

    async fn refresh_filter(&self) {
        let (first_client, cached) = {
            let state = self.state.lock();
            (state.client_index, state.filter.clone())
        };

        // Try each address in turn, starting with the one that worked last.
        let mut found = None;
        for at in (0..self.clients.len()).map(|step| (first_client + step) % self.clients.len()) {
            let (_, client) = &self.clients[at];
            let request = fetch_filter(client, cached.as_ref());
            if let Ok(Some(filter)) = tokio::time::timeout(FILTER_TIMEOUT, request).await {
                found = Some((at, filter));
                break;
            }
        }
        let mut state = self.state.lock();
        let delay = if let Some((at, _)) = found {
            state.client_index = at;
            state.retry.succeeded();
            FILTER_TTL
        } else {
            // Maximum jitter yields the full delay.
            state.retry.next_delay(u32::MAX)
        };
        state.filter = found.map(|(_, filter)| filter);
        state.refresh_started_at = None;
        state.next_refresh_at = Instant::now() + delay;
    }

    /// Requests chunks from the peer, giving up after `timeout`. The chunks are not verified.
    ///
    /// # Errors
    /// The same errors as for a request to the server; `Unavailable` on timeout, or once the peer
    /// is removed from the list.
    pub(super) fn fetch(
        &self,
        wanted: &ChunkFetch<'_>,
        timeout: Duration,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        let mut state = self.state.lock();
        state.last_used_at = Instant::now();
        let (_, client) = &self.clients[state.client_index];
        drop(state);
        let wanted = ChunkFetch {
            peer_timeout: Some((timeout, &self.removed)),
            ..*wanted
        };
        self.stats.requests.fetch_add(1, Ordering::Relaxed);
        let path = match wanted.kind {
            FetchKind::Slices { .. } => "/slices".to_owned(),
            _ => format!("/chunks/{}", wanted.file),
        };
        self.connections.fetch(client, &path, &wanted, on_chunk)
    }

    /// Aborts all requests to the peer.
    pub(super) fn abort_requests(&self) {
        self.removed.cancel();
    }
}

/// Fetches a peer's Bloom filter and its salt. Returns `cached` if the filter has not changed.
async fn fetch_filter(
    client: &ApiClient,
    cached: Option<&(Arc<BloomFilter>, String)>,
) -> Option<(Arc<BloomFilter>, String)> {
    let path = format!("/summary/{}", cached.map_or("", |(_, salt)| salt));
    let request = ApiRequest {
        path: &path,
        ..ApiRequest::default()
    };
    let response = client.send_raw(request).await.ok()?.response;

    match response.status() {
        StatusCode::NO_CONTENT => cached.cloned(),
        StatusCode::OK => {
            let bytes = response
                .into_body()
                .read_to_end(BloomFilter::MAX_BYTES as u64)
                .await
                .ok()?;
            let filter = BloomFilter::from_bytes(&bytes)?;
            let salt = hex::encode(bytes.get(..SALT_BYTES)?);
            Some((Arc::new(filter), salt))
        }
        _ => None,
    }
}
