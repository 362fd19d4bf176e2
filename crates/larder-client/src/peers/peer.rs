//! One peer: the connections to it, and the summary of what it has. A peer may send wrong bytes, be slow or
//! be out of reach, so nothing that it sends is passed on before it is verified.

use crate::chunk_connection::{ChunkConnections, ChunkFetch};
use crate::connection::{ApiClient, ApiRequest};
use http::StatusCode;
use larder_core::{ChunkId, NodeId, Result, hex};
use larder_gate::client::TrustAnchor;
use larder_policy::Retry;
use larder_policy::peers::{SourceId, Summary};
use larder_protocol::{Cancel, ChunkCallback, WirePeer, file_mark};
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The age from which a reader asks whether a summary has changed.
const SUMMARY_VALID: Duration = Duration::from_secs(2);
/// Time limit for a summary, for each address.
const SUMMARY_WAIT: Duration = Duration::from_secs(3);
/// The longest time between two attempts to reach a peer, while this device fetches.
const RETRY_MAX: Duration = Duration::from_secs(30);
/// The time after which the connections to a peer that is not used are closed. Each takes four descriptors.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Bytes of the salt at the start of a summary, which is another one in each.
const SALT_BYTES: usize = 16;

/// A device that may read the project.
pub struct Neighbour {
    pub(super) peer: WirePeer,
    /// Names the device, whatever certificate it shows.
    pub(super) id: SourceId,
    /// A client for each of its addresses; none if it only takes chunks.
    clients: Vec<(SocketAddr, ApiClient)>,
    connections: ChunkConnections,
    state: Mutex<NeighbourState>,
    /// Ends the requests to it once it has left the list.
    gone: Cancel,
    pub(super) moved: Arc<MovedBytes>,
}

/// What a device has sent and got. All of its processes share this.
#[derive(Default)]
pub(super) struct MovedBytes {
    pub(super) received_bytes: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
    pub(super) requests: AtomicU64,
    pub(super) rounds: AtomicU64,
    /// The last chunk from it was wrong.
    pub(super) has_lied: AtomicBool,
}

struct NeighbourState {
    /// What it has, and the salt of that in hexadecimal digits; `None` if it is not reached.
    summary: Option<(Arc<Summary>, String)>,
    /// The index of the client that has reached it last.
    client: usize,
    /// When the present request for its summary began.
    asked_at: Option<Instant>,
    /// When the next one may begin.
    asks_at: Instant,
    retry: Retry,
    used_at: Instant,
}

impl Neighbour {
    /// Creates a neighbour. `earlier` is the same device at another place.
    pub(super) fn new(server: &ApiClient, peer: WirePeer, earlier: Option<&Arc<Self>>) -> Self {
        let fingerprint = peer.listener.as_ref().map_or("", |listener| &listener.fingerprint);
        let hash: Option<[u8; 32]> = hex::bytes(fingerprint).and_then(|bytes| bytes.try_into().ok());
        let addresses = peer.listener.iter().flat_map(|listener| &listener.addresses);
        let clients = addresses.filter_map(|address| {
            let trusted = TrustAnchor::Fingerprint(hash?);
            Some((*address, server.beside(&format!("https://{address}"), trusted, &peer.pass).ok()?))
        });
        let now = Instant::now();
        let retry = Retry::new(RETRY_MAX);
        let state =
            NeighbourState { summary: None, client: 0, asked_at: None, asks_at: now, retry, used_at: now };
        Self {
            id: SourceId::of_device(&peer.device),
            clients: clients.collect(),
            connections: ChunkConnections::default(),
            state: Mutex::new(state),
            gone: Cancel::new(),
            moved: earlier.map(|earlier| earlier.moved.clone()).unwrap_or_default(),
            peer,
        }
    }

    /// Counts bytes that this device has sent to the peer.
    pub fn note_sent(&self, bytes: usize) {
        self.moved.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns true if the peer sends this pass. Takes equally long for all wrong ones.
    pub(super) fn shows(&self, pass: &blake3::Hash) -> bool {
        blake3::Hash::from_hex(&self.peer.shows).is_ok_and(|own| own == *pass)
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.clients.get(self.state.lock().client).map(|(address, _)| *address)
    }

    /// Returns why the peer is not asked for chunks.
    pub(super) fn trouble(&self) -> Option<&'static str> {
        if self.moved.has_lied.load(Ordering::Relaxed) {
            return Some("sent wrong bytes");
        }
        (self.state.lock().retry.failures() > 0).then_some("not reached, or paused")
    }

    /// Returns which of the chunks of file `of` the peer may have, or `None` if it is not reached.
    pub(super) fn offer(&self, of: NodeId, ids: &[ChunkId]) -> Option<Vec<bool>> {
        let (summary, _) = self.state.lock().summary.clone()?;
        let has_file = self.peer.listener.as_ref()?.publishes && summary.may_have(&file_mark(of));
        Some(ids.iter().map(|id| has_file || summary.may_have(id)).collect())
    }

    /// Returns when the present request for the summary began, and true if the last one has failed.
    pub(super) fn asked_at(&self) -> Option<(Instant, bool)> {
        let state = self.state.lock();
        Some((state.asked_at?, state.retry.failures() > 0))
    }

    /// Lets the next call ask for the summary.
    pub(super) fn ask_again(&self) {
        self.state.lock().asks_at = Instant::now();
    }

    /// Begins to ask for the summary, if that is due. The answer is announced to `news`.
    pub(super) fn refresh(self: &Arc<Self>, news: &watch::Sender<()>) {
        let Some((_, client)) = self.clients.first() else { return };
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.asked_at.is_some() || now < state.asks_at {
            return;
        }
        state.asked_at = Some(now);
        let is_idle = now.duration_since(state.used_at) > IDLE_MAX;
        drop(state);
        if is_idle {
            self.connections.drop_idle();
        }
        let own = self.clone();
        let news = news.clone();
        client.runtime().spawn(async move {
            own.ask_for_summary().await;
            news.send_replace(());
        });
    }

    async fn ask_for_summary(&self) {
        let (first, known) = {
            let state = self.state.lock();
            (state.client, state.summary.clone())
        };
        let mut found = None;
        for at in (0..self.clients.len()).map(|step| (first + step) % self.clients.len()) {
            let asked = summary_of(&self.clients[at].1, known.as_ref());
            if let Ok(Some(summary)) = tokio::time::timeout(SUMMARY_WAIT, asked).await {
                found = Some((at, summary));
                break;
            }
        }
        let mut state = self.state.lock();
        let pause = if let Some((at, _)) = found {
            state.client = at;
            state.retry.succeeded();
            SUMMARY_VALID
        } else {
            state.retry.next_delay(u32::MAX)
        };
        state.summary = found.map(|(_, summary)| summary);
        state.asked_at = None;
        state.asks_at = Instant::now() + pause;
    }

    /// Requests chunks, for at most `limit`. The bodies are not verified.
    ///
    /// # Errors
    /// Errors as from the server; `Unavailable` after the limit, and once the peer has left the list.
    pub(super) fn fetch(
        &self,
        wanted: &ChunkFetch<'_>,
        limit: Duration,
        arrived: ChunkCallback<'_>,
    ) -> Result<()> {
        let mut state = self.state.lock();
        state.used_at = Instant::now();
        let (_, client) = &self.clients[state.client];
        drop(state);
        let wanted = ChunkFetch { peer_limit: Some((limit, &self.gone)), ..*wanted };
        self.moved.requests.fetch_add(1, Ordering::Relaxed);
        let path = wanted.slices.map_or_else(|| format!("/chunks/{}", wanted.of), |_| "/slices".to_owned());
        self.connections.fetch(client, &path, &wanted, arrived)
    }

    /// Ends the requests to the peer.
    pub(super) fn end(&self) {
        self.gone.cancel();
    }
}

/// Returns the summary of a peer with its salt: `known`, if that is still the same.
async fn summary_of(
    client: &ApiClient,
    known: Option<&(Arc<Summary>, String)>,
) -> Option<(Arc<Summary>, String)> {
    let path = format!("/summary/{}", known.map_or("", |(_, salt)| salt));
    let answer = client.ask(ApiRequest { path: &path, ..ApiRequest::default() }).await.ok()?.answer;
    match answer.status() {
        StatusCode::NO_CONTENT => known.cloned(),
        StatusCode::OK => {
            let bytes = answer.into_body().read_to_end(Summary::MAX_BYTES as u64).await.ok()?;
            Some((Arc::new(Summary::from_bytes(&bytes)?), hex::digits(bytes.get(..SALT_BYTES)?)))
        }
        _ => None,
    }
}
