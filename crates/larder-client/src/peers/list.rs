//! The list of peers. The server replaces it, and it is valid for a week after its last message.

use super::neighbour::Neighbour;
use crate::connection::ApiClient;
use crate::saved::save_json;
use larder_core::Timestamp;
use larder_drive::Clock;
use larder_policy::Tick;
use larder_policy::peers::Sources;
use larder_protocol::{PEERS_MAX, WireListener, WireNeighbourhood, WirePeer};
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
const FILE: &str = "peers.json";
/// The time for which a list is valid without the server, in seconds. A device that has lost access
/// meanwhile can fetch for so long.
const VALID_S: i64 = 7 * 24 * 3600;
/// The interval at which the time of an unchanged list is stored, in seconds.
const RENEWAL_S: i64 = 3600;
/// The longest wait for a list that is on its way: the server notifies two devices at the same time.
const LIST_WAIT: Duration = Duration::from_secs(1);

/// The peers of this device in one project.
pub struct Peers {
    list: Mutex<PeerList>,
    /// The data directory and the time of day, if the list is stored. Locked while that happens.
    home: OnceLock<(Mutex<Disk>, Clock)>,
    /// Notified after each list, and each answer to a request for a summary.
    pub(super) news: watch::Sender<()>,
    /// Wakes the socket, which has something to send.
    pub(crate) wake: Notify,
    pub(super) sources: Mutex<Sources>,
    pub(super) server_bytes: AtomicU64,
    started: Instant,
}

#[derive(Default)]
struct PeerList {
    neighbours: Vec<Arc<Neighbour>>,
    /// When the server last stood by the list.
    vouched_at: Timestamp,
    listener: Option<WireListener>,
    /// The port at which this device listens or has listened; 0 if it never has.
    port: u16,
    /// The server does not have the listener and the list.
    is_unreported: bool,
    is_connected: bool,
    /// The time until which calls wait for the first list.
    awaited_until: Option<Instant>,
}

/// The content of [`FILE`].
#[derive(Serialize, Deserialize)]
struct SavedPeers {
    /// In seconds of Unix time.
    vouched_at: i64,
    port: u16,
    peers: Vec<WirePeer>,
}

/// From where the bytes of files have come since the start, and where they have gone.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeersStatus {
    /// The addresses at which this device gives chunks.
    pub listens: Vec<SocketAddr>,
    /// Bytes from the server.
    pub server_bytes: u64,
    /// The peers, each device once.
    pub devices: Vec<PeerStatus>,
}

/// What a peer has sent and got since the start.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStatus {
    /// The name of the device.
    pub name: String,
    /// The address at which it is asked; `None` if it only takes chunks.
    pub address: Option<SocketAddr>,
    /// Verified bytes from it.
    pub received_bytes: u64,
    /// Bytes to it.
    pub sent_bytes: u64,
    /// Requests for chunks or slices that it has got from this device.
    pub requests: u64,
    /// Those of them that were rounds of a focused sync.
    pub rounds: u64,
    /// Why it is not asked now.
    pub trouble: Option<String>,
}

impl Peers {
    pub(crate) fn new() -> Self {
        Self {
            list: Mutex::default(),
            home: OnceLock::new(),
            news: watch::Sender::default(),
            wake: Notify::new(),
            sources: Mutex::default(),
            server_bytes: AtomicU64::new(0),
            started: Instant::now(),
        }
    }

    /// Stores the list in the directory `data` from now on, and uses the one that is there.
    pub(crate) fn keep_in(&self, server: &ApiClient, data: &Path, clock: Clock) {
        let saved = std::fs::read(data.join(FILE)).ok();
        // Without it, the server introduces the devices again.
        if let Some(saved) = saved.and_then(|bytes| serde_json::from_slice::<SavedPeers>(&bytes).ok()) {
            self.replace(server, saved.peers);
            let mut list = self.list.lock();
            list.vouched_at = Timestamp::new(saved.vouched_at, 0);
            list.port = saved.port;
        }
        self.home.get_or_init(|| (Mutex::new(Disk::new(data.to_owned(), None)), clock));
    }

    /// Returns the port at which peers expect this device, or 0.
    pub fn last_port(&self) -> u16 {
        self.list.lock().port
    }

    /// Sets where this device gives chunks. The server passes that on.
    pub fn announce(&self, listener: WireListener) {
        let mut list = self.list.lock();
        if list.listener.as_ref() == Some(&listener) {
            return;
        }
        let port = listener.addresses.first().map_or(list.port, SocketAddr::port);
        let has_moved = std::mem::replace(&mut list.port, port) != port;
        list.listener = Some(listener);
        list.is_unreported = true;
        drop(list);
        self.wake.notify_one();
        if has_moved {
            self.save();
        }
    }

    /// Returns the peer that sends this pass, as long as it may read the project.
    pub fn admitted(&self, pass: &str) -> Option<Arc<Neighbour>> {
        let pass = blake3::Hash::from_hex(pass).ok()?;
        self.valid().into_iter().find(|neighbour| neighbour.shows(&pass))
    }

    /// Does the same, and waits up to a second for a list that has the peer.
    pub async fn admitted_soon(&self, pass: &str) -> Option<Arc<Neighbour>> {
        let mut news = self.news.subscribe();
        drop(tokio::time::timeout(LIST_WAIT, news.wait_for(|()| self.admitted(pass).is_some())).await);
        self.admitted(pass)
    }

    /// Returns true if a peer listens for this device.
    pub(crate) fn is_any_giving(&self) -> bool {
        self.valid().iter().any(|neighbour| neighbour.peer.listener.is_some())
    }

    /// Returns what has moved since the start.
    pub fn status(&self) -> PeersStatus {
        let mut neighbours = self.valid();
        let mut seen = std::collections::HashSet::new();
        neighbours.retain(|neighbour| seen.insert(neighbour.peer.device.clone()));
        PeersStatus {
            listens: self.list.lock().listener.iter().flat_map(|own| own.addresses.clone()).collect(),
            server_bytes: self.server_bytes.load(Ordering::Relaxed),
            devices: neighbours.iter().map(|neighbour| status_of(neighbour)).collect(),
        }
    }

    /// Returns the peers; none if the list is too old.
    pub(super) fn valid(&self) -> Vec<Arc<Neighbour>> {
        let list = self.list.lock();
        if self.age_s(&list) < VALID_S { list.neighbours.clone() } else { Vec::new() }
    }

    /// Returns the age of the list. After the clock was set back, that is the distance.
    fn age_s(&self, list: &PeerList) -> i64 {
        self.home.get().map_or(0, |(_, clock)| (clock.now().secs() - list.vouched_at.secs()).abs())
    }

    pub(super) fn now(&self) -> Tick {
        Tick(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    pub(super) fn is_connected(&self) -> bool {
        self.list.lock().is_connected
    }

    /// Lets calls wait for the first list, unless one was stored.
    pub(crate) fn expect_list(&self) {
        let mut list = self.list.lock();
        list.awaited_until = list.neighbours.is_empty().then(|| Instant::now() + LIST_WAIT);
        list.is_unreported = true;
    }

    pub(super) fn awaited_until(&self) -> Option<Instant> {
        self.list.lock().awaited_until
    }

    /// Returns what the server has to know, if it does not have that yet.
    pub(crate) fn take_unreported(&self) -> Option<WireNeighbourhood> {
        let mut list = self.list.lock();
        let is_unreported = std::mem::take(&mut list.is_unreported);
        is_unreported.then(|| WireNeighbourhood { listener: list.listener.clone(), known: list.peers() })
    }

    /// Takes a list of the server.
    pub(crate) fn adopt(&self, server: &ApiClient, peers: Vec<WirePeer>) {
        let is_same = self.replace(server, peers);
        let mut list = self.list.lock();
        list.is_connected = true;
        list.awaited_until = None;
        drop(list);
        self.renew(!is_same);
    }

    /// Records that the server stands by the list. Stores the list if it `is_new`, and now and then.
    pub(crate) fn renew(&self, is_new: bool) {
        let mut list = self.list.lock();
        let is_old = list.is_connected && self.age_s(&list) >= RENEWAL_S;
        if let Some((_, clock)) = self.home.get().filter(|_| is_new || is_old) {
            list.vouched_at = clock.now();
        }
        drop(list);
        self.news.send_replace(());
        if is_new || is_old {
            self.save();
        }
    }

    /// Records that the connection to the server has ended, or was not made.
    pub(crate) fn disconnect(&self) {
        let mut list = self.list.lock();
        list.is_connected = false;
        list.is_unreported = true;
        list.awaited_until = None;
        drop(list);
        self.news.send_replace(());
    }

    /// Replaces the peers, and ends the requests to those that are gone. Returns true if none has changed.
    fn replace(&self, server: &ApiClient, mut peers: Vec<WirePeer>) -> bool {
        peers.truncate(PEERS_MAX);
        let mut list = self.list.lock();
        let is_same = list.peers() == peers;
        let old = std::mem::take(&mut list.neighbours);
        for peer in peers {
            let kept = old.iter().find(|known| known.peer == peer).cloned();
            let earlier = old.iter().chain(&list.neighbours).find(|known| known.peer.device == peer.device);
            let neighbour = kept.unwrap_or_else(|| Arc::new(Neighbour::new(server, peer, earlier)));
            // It may be back.
            neighbour.ask_again();
            list.neighbours.push(neighbour);
        }
        let gone = old.iter().filter(|old| !list.neighbours.iter().any(|new| Arc::ptr_eq(new, old)));
        gone.for_each(|gone| gone.end());
        is_same
    }

    fn save(&self) {
        let Some((folder, _)) = self.home.get() else { return };
        let folder = folder.lock();
        let list = self.list.lock();
        let saved = SavedPeers { vouched_at: list.vouched_at.secs(), port: list.port, peers: list.peers() };
        drop(list);
        if let Err(error) = save_json(&folder, FILE, &saved) {
            tracing::warn!(%error, "list of peers not saved");
            // The earlier one may have a device that has lost access. It may also not exist.
            let _ = std::fs::remove_file(folder.root().join(FILE));
        }
    }
}

impl PeerList {
    fn peers(&self) -> Vec<WirePeer> {
        self.neighbours.iter().map(|neighbour| neighbour.peer.clone()).collect()
    }
}

fn status_of(neighbour: &Neighbour) -> PeerStatus {
    PeerStatus {
        name: neighbour.peer.name.clone(),
        address: neighbour.address(),
        received_bytes: neighbour.moved.received_bytes.load(Ordering::Relaxed),
        requests: neighbour.moved.requests.load(Ordering::Relaxed),
        rounds: neighbour.moved.rounds.load(Ordering::Relaxed),
        sent_bytes: neighbour.moved.sent_bytes.load(Ordering::Relaxed),
        trouble: neighbour.trouble().map(str::to_owned),
    }
}
