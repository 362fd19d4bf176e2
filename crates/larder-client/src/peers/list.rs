//! The peer list. The server always sends the whole list, which stays valid for a week after the
//! server's last message.

use super::peer::Peer;
use crate::connection::ApiClient;
use crate::state_file::save_json;
use larder_core::Timestamp;
use larder_device_proto::{
    MAX_PEERS, WireLimits, WireListener, WirePeer, WirePeerAnnouncement, WirePeers,
};
use larder_drive::Clock;
use larder_policy::Tick;
use larder_policy::peers::Sources;
use larder_store::log::Disk;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};

/// The file with the list, in the data directory.
const PEERS_FILE: &str = "peers.json";
/// How long a list stays valid without the server, in seconds. A device that loses access in the
/// meantime can keep fetching for this long.
const LIST_TTL_S: i64 = 7 * 24 * 3600;
/// How often the timestamp of an unchanged list is saved, in seconds. Each save wakes an idle disk.
/// After a restart without the server, the list expires up to this much earlier.
const SAVE_INTERVAL_S: i64 = 24 * 3600;
/// How long to wait for a peer list that may still be on its way. The server notifies two peers at
/// the same time, so one can contact the other before the other's list has arrived.
const LIST_WAIT: Duration = Duration::from_secs(1);

/// The peers of this device in one project.
pub struct Peers {
    /// The project's ID, percent-encoded.
    project: String,
    list: Mutex<PeerList>,
    /// The data directory and the wall clock, if the list is persisted. The lock is held while
    /// saving.
    storage: OnceLock<(Mutex<Disk>, Clock)>,
    /// Notified after each new list, and each response to a Bloom filter request.
    pub(super) updates: watch::Sender<()>,
    /// Wakes the socket task when there is something to send.
    pub(crate) wake: Notify,
    pub(super) sources: Mutex<Sources>,
    pub(super) server_bytes: AtomicU64,
    started: Instant,
}

#[derive(Default)]
struct PeerList {
    entries: Vec<Arc<Peer>>,
    /// The bandwidth limits that came with the list.
    limits: WireLimits,
    /// When the server last confirmed the list.
    confirmed_at: Timestamp,
    /// The value of `confirmed_at` in [`PEERS_FILE`].
    saved_at: Timestamp,
    listener: Option<WireListener>,
    /// True if the listener and the list still have to be sent to the server.
    is_unreported: bool,
    is_connected: bool,
    /// The time until which calls wait for the first list.
    first_list_deadline: Option<Instant>,
}

/// The content of [`PEERS_FILE`].
#[derive(Serialize, Deserialize)]
struct SavedPeers {
    /// When the server last confirmed the list, in seconds of Unix time.
    vouched_at: i64,
    peers: Vec<WirePeer>,
    #[serde(default)]
    limits: WireLimits,
}

/// Peer traffic statistics since startup.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeersStatus {
    /// The addresses on which this device serves chunks.
    pub listens: Vec<SocketAddr>,
    /// The bytes received from the server.
    pub server_bytes: u64,
    /// The peers, with one entry per device.
    pub devices: Vec<PeerStatus>,
}

/// The traffic with one peer since startup.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStatus {
    /// The name of the device.
    pub name: String,
    /// The address at which the peer is contacted, or `None` if it does not serve chunks.
    pub address: Option<SocketAddr>,
    /// The verified bytes received from the peer.
    pub received_bytes: u64,
    /// The bytes sent to the peer.
    pub sent_bytes: u64,
    /// The number of chunk or slice requests sent to the peer.
    pub requests: u64,
    /// How many of those requests were focused sync rounds.
    pub rounds: u64,
    /// Why the peer is not currently being used.
    pub error: Option<String>,
}

impl Peers {
    pub(crate) fn new(project: String) -> Self {
        Self {
            project,
            list: Mutex::default(),
            storage: OnceLock::new(),
            updates: watch::Sender::default(),
            wake: Notify::new(),
            sources: Mutex::default(),
            server_bytes: AtomicU64::new(0),
            started: Instant::now(),
        }
    }

    /// Persists the list in the given data directory, and loads any list already stored there.
    pub(crate) fn persist_in(&self, server: &ApiClient, data_dir: &Path, clock: Clock) {
        let saved = std::fs::read(data_dir.join(PEERS_FILE)).ok();
        // A missing or unreadable list is harmless, because the server sends the list again.
        if let Some(saved) =
            saved.and_then(|bytes| serde_json::from_slice::<SavedPeers>(&bytes).ok())
        {
            self.replace(
                server,
                WirePeers {
                    peers: saved.peers,
                    limits: saved.limits,
                },
            );
            let mut list = self.list.lock();
            list.confirmed_at = Timestamp::new(saved.vouched_at, 0);
            list.saved_at = list.confirmed_at;
        }
        self.storage
            .get_or_init(|| (Mutex::new(Disk::new(data_dir.to_owned(), None)), clock));
    }

    /// Sets where this device serves chunks. The server forwards this to peers.
    pub fn announce(&self, listener: WireListener) {
        let mut list = self.list.lock();
        if list.listener.as_ref() == Some(&listener) {
            return;
        }
        list.listener = Some(listener);
        list.is_unreported = true;
        drop(list);
        self.wake.notify_one();
    }

    /// Authenticates a peer token. Returns the peer if it may still read the project.
    pub fn authenticate(&self, token: &str) -> Option<Arc<Peer>> {
        let token = blake3::Hash::from_hex(token).ok()?;
        self.current()
            .into_iter()
            .find(|entry| entry.has_token(&token))
    }

    /// Like `authenticate`, but waits up to a second for a list that includes the peer.
    pub async fn authenticate_or_wait(&self, token: &str) -> Option<Arc<Peer>> {
        let mut updates = self.updates.subscribe();
        let listed = updates.wait_for(|()| self.authenticate(token).is_some());
        // After a timeout, the check below rejects the token.
        let _ = tokio::time::timeout(LIST_WAIT, listed).await;
        self.authenticate(token)
    }

    /// Returns true if any peer serves chunks.
    pub(crate) fn any_serves_chunks(&self) -> bool {
        self.current()
            .iter()
            .any(|entry| entry.info.listener.is_some())
    }

    /// Returns the traffic statistics since startup.
    pub fn status(&self) -> PeersStatus {
        let mut peers = self.current();
        // A device can have several entries, which share their counters. Keep only the first.
        let mut seen = std::collections::HashSet::new();
        peers.retain(|entry| seen.insert(entry.info.device.clone()));
        PeersStatus {
            listens: self
                .list
                .lock()
                .listener
                .iter()
                .flat_map(|listener| listener.addresses.clone())
                .collect(),
            server_bytes: self.server_bytes.load(Ordering::Relaxed),
            devices: peers.iter().map(|entry| peer_status(entry)).collect(),
        }
    }

    /// Returns the peers, or an empty list if the list has expired.
    pub(super) fn current(&self) -> Vec<Arc<Peer>> {
        let list = self.list.lock();
        if self.age_s(&list) < LIST_TTL_S {
            list.entries.clone()
        } else {
            Vec::new()
        }
    }

    /// Returns the age of the list. Uses the absolute difference, in case the clock was set back.
    fn age_s(&self, list: &PeerList) -> i64 {
        match self.storage.get() {
            Some((_, clock)) => (clock.now().secs() - list.confirmed_at.secs()).abs(),
            // A list that is not persisted never expires.
            None => 0,
        }
    }

    pub(super) fn now(&self) -> Tick {
        Tick(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    pub(super) fn is_connected(&self) -> bool {
        self.list.lock().is_connected
    }

    /// Makes calls wait briefly for the first list from the server, unless a stored list was
    /// loaded.
    pub(crate) fn expect_list(&self) {
        let mut list = self.list.lock();
        list.first_list_deadline = list.entries.is_empty().then(|| Instant::now() + LIST_WAIT);
        list.is_unreported = true;
    }

    pub(super) fn first_list_deadline(&self) -> Option<Instant> {
        self.list.lock().first_list_deadline
    }

    /// Returns this device's listener and known peers, unless they have already been sent to the
    /// server.
    pub(crate) fn take_unreported(&self) -> Option<WirePeerAnnouncement> {
        let mut list = self.list.lock();
        if !list.is_unreported {
            return None;
        }
        list.is_unreported = false;
        Some(WirePeerAnnouncement {
            listener: list.listener.clone(),
            known: list.to_wire(),
        })
    }

    /// Applies a list received from the server.
    pub(crate) fn update(&self, server: &ApiClient, peers: WirePeers) {
        let has_changed = self.replace(server, peers);
        let mut list = self.list.lock();
        list.is_connected = true;
        list.first_list_deadline = None;
        drop(list);
        self.confirm(has_changed);
    }

    /// Records a sign of life from the server, which confirms the current list.
    pub(crate) fn confirm_unchanged(&self) {
        let has_changed = false;
        self.confirm(has_changed);
    }

    /// Records that the server has confirmed the list. Saves the list if `has_changed` is set, and
    /// periodically otherwise.
    fn confirm(&self, has_changed: bool) {
        let mut list = self.list.lock();
        if let Some((_, clock)) = self.storage.get()
            && (has_changed || list.is_connected)
        {
            list.confirmed_at = clock.now();
        }
        // An empty list grants nothing, so its age does not matter.
        let is_save_due = !list.entries.is_empty()
            && (list.confirmed_at.secs() - list.saved_at.secs()).abs() >= SAVE_INTERVAL_S;
        drop(list);

        self.updates.send_replace(());
        if has_changed || is_save_due {
            self.save();
        }
    }

    /// Records that the connection to the server was closed or could not be established.
    pub(crate) fn disconnect(&self) {
        let mut list = self.list.lock();
        list.is_connected = false;
        list.is_unreported = true;
        list.first_list_deadline = None;
        drop(list);
        self.updates.send_replace(());
    }

    /// Replaces the peers and the limits, and aborts requests to removed peers. Returns true if the
    /// list has changed.
    fn replace(&self, server: &ApiClient, WirePeers { mut peers, limits }: WirePeers) -> bool {
        peers.truncate(MAX_PEERS);
        let can_enforce_limits = server.rate_limiter.apply_server_limits(limits);
        if !can_enforce_limits {
            peers.clear();
        }

        let mut list = self.list.lock();
        let has_changed = list.to_wire() != peers || list.limits != limits;
        list.limits = limits;

        let old = std::mem::take(&mut list.entries);
        for peer in peers {
            // Keep an unchanged entry. A new entry shares the counters of any earlier entry for the
            // same device.
            let kept = old.iter().find(|existing| existing.info == peer).cloned();
            let earlier = old
                .iter()
                .chain(&list.entries)
                .find(|existing| existing.info.device == peer.device);
            let entry =
                kept.unwrap_or_else(|| Arc::new(Peer::new(server, &self.project, peer, earlier)));
            // The peer may be reachable again, so let the next call request its Bloom filter.
            entry.invalidate_filter();
            list.entries.push(entry);
        }

        for peer in &old {
            let is_kept = list.entries.iter().any(|new| Arc::ptr_eq(new, peer));
            if !is_kept {
                peer.abort_requests();
            }
        }
        has_changed
    }

    fn save(&self) {
        let Some((folder, _)) = self.storage.get() else {
            return;
        };
        let folder = folder.lock();
        let mut list = self.list.lock();
        list.saved_at = list.confirmed_at;
        let saved = SavedPeers {
            vouched_at: list.confirmed_at.secs(),
            peers: list.to_wire(),
            limits: list.limits,
        };
        drop(list);
        if let Err(error) = save_json(&folder, PEERS_FILE, &saved) {
            tracing::warn!(%error, "failed to save the peer list");
            // Remove the old file, because it may list a device that has lost access. It is fine if
            // it does not exist.
            let _ = std::fs::remove_file(folder.root().join(PEERS_FILE));
        }
    }
}

impl PeerList {
    fn to_wire(&self) -> Vec<WirePeer> {
        self.entries
            .iter()
            .map(|entry| entry.info.clone())
            .collect()
    }
}

fn peer_status(entry: &Peer) -> PeerStatus {
    PeerStatus {
        name: entry.info.name.clone(),
        address: entry.address(),
        received_bytes: entry.stats.received_bytes.load(Ordering::Relaxed),
        requests: entry.stats.requests.load(Ordering::Relaxed),
        rounds: entry.stats.rounds.load(Ordering::Relaxed),
        sent_bytes: entry.stats.sent_bytes.load(Ordering::Relaxed),
        error: entry.unused_reason().map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Credentials;
    use larder_core::HOUR_NS;

    #[test]
    fn unchanged_list_is_saved_at_most_once_a_day() {
        let server = ApiClient::new("http://127.0.0.1:1", &Credentials::Browser, Vec::new())
            .expect("the URL is valid");
        for (list, expected_hours) in [("[]", vec![]), (r#"[{"device": "d"}]"#, vec![0, 24, 48])] {
            let data = tempfile::tempdir().expect("the folder is created");
            let clock = Clock::manual(Timestamp(0));
            let peers = Peers::new("home".to_owned());
            peers.persist_in(&server, data.path(), clock.clone());
            let list = serde_json::from_str(list).expect("the list is valid");
            peers.update(
                &server,
                WirePeers {
                    peers: list,
                    ..WirePeers::default()
                },
            );
            let mut saved_hours = Vec::new();
            for hour in 0..50 {
                peers.confirm_unchanged();
                assert_eq!(peers.age_s(&peers.list.lock()), 0);
                if std::fs::remove_file(data.path().join(PEERS_FILE)).is_ok() {
                    saved_hours.push(hour);
                }
                clock.advance(HOUR_NS);
            }
            assert_eq!(saved_hours, expected_hours);
        }
    }
}
