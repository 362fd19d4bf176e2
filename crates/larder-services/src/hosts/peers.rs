//! Tracks the devices that share their caches, and introduces them to each other by sending each
//! device a list of its peers.
//!
//! The server persists nothing about peers. A device reports the peers it knows, and receives a
//! list of those that still have access, plus the connected devices on its network. The list must
//! never include a device without access. A peer can find out which files a device has opened, so
//! the list includes devices of other users only if the project allows that.
//!
//! See `docs/decisions/0324-server-introduces-peers.md`.

use super::link::Link;
use crate::Caller;
use crate::records::{Records, Token};
use larder_core::{ChunkId, Error, ProjectNumber, Result};
use larder_device_proto::{
    MAX_PEERS, WireHostState, WireListener, WirePeer, WirePeerAnnouncement, is_local,
    is_same_network,
};
use larder_policy::peers::BloomFilter;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// The maximum number of devices that are introduced to each other. Larger networks are split into
/// several groups.
const MAX_GROUP_SIZE: usize = 32;
/// An entry that the recipient already knew is left out of its peer list if the same device has
/// this many entries there. A device has one entry per certificate, so it could otherwise crowd out
/// all others.
const MAX_REMEMBERED_PER_DEVICE: usize = 4;

/// Returns the token of the device with this ID, if the device may read the project.
type FindReader<'a> = &'a dyn Fn(&str) -> Result<Option<Token>>;

/// The connection of a device that shares its cache or wants to discover its peers.
pub struct CacheLink {
    pub(super) project: ProjectNumber,
    pub(super) device: String,
    user: String,
    pub(super) link: Arc<Link>,
    /// The address of the device, as the server sees it.
    address: Option<IpAddr>,
    /// `None` until the device has reported its listener and known peers.
    announcement: Mutex<Option<WirePeerAnnouncement>>,
    filter: Mutex<Option<BloomFilter>>,
    /// Notified if the peers may have changed.
    changed: Notify,
}

impl CacheLink {
    pub(super) fn new(project: ProjectNumber, device: &str, user: &str, link: Arc<Link>) -> Self {
        Self {
            project,
            device: device.to_owned(),
            user: user.to_owned(),
            address: link.address(),
            link,
            announcement: Mutex::default(),
            filter: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Returns true if the cache's Bloom filter matches this chunk. False positives are possible.
    pub fn may_have(&self, id: &ChunkId) -> bool {
        self.filter
            .lock()
            .as_ref()
            .is_some_and(|filter| filter.may_contain(id))
    }

    /// Waits until the device's peers may have changed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn has_filter(&self) -> bool {
        self.filter.lock().is_some()
    }

    fn shares_network_with(&self, address: Option<IpAddr>) -> bool {
        match (self.address, address) {
            (Some(own), Some(other)) => is_same_network(own, other),
            _ => false,
        }
    }

    fn listener(&self) -> Option<WireListener> {
        self.announcement.lock().as_ref()?.listener.clone()
    }

    /// Returns the device's peer entry, without the fields that the server fills in.
    fn as_peer(&self) -> WirePeer {
        WirePeer {
            device: self.device.clone(),
            name: String::new(),
            listener: self.listener(),
            pass: String::new(),
            shows: String::new(),
        }
    }
}

/// The connected devices that share their caches, by project.
pub struct Caches {
    records: Records,
    /// Each list is ordered oldest first.
    by_project: Mutex<HashMap<ProjectNumber, Vec<Arc<CacheLink>>>>,
}

impl Caches {
    pub(super) fn new(records: Records) -> Self {
        Self {
            records,
            by_project: Mutex::default(),
        }
    }

    /// Returns the connections of a project.
    pub fn links(&self, project: ProjectNumber) -> Vec<Arc<CacheLink>> {
        self.by_project
            .lock()
            .get(&project)
            .cloned()
            .unwrap_or_default()
    }

    /// Adds a connection. Returns false if its device has `max_links` of them already.
    pub(super) fn try_add(&self, new_link: &Arc<CacheLink>, max_links: usize) -> bool {
        let mut projects = self.by_project.lock();
        let links = projects.entry(new_link.project).or_default();
        let own_links = links.iter().filter(|link| link.device == new_link.device);
        if own_links.count() >= max_links {
            return false;
        }
        links.push(new_link.clone());
        true
    }

    pub(super) fn remove(&self, removed: &Arc<CacheLink>) {
        let mut projects = self.by_project.lock();
        if let Some(links) = projects.get_mut(&removed.project) {
            links.retain(|link| !Arc::ptr_eq(link, removed));
            if links.is_empty() {
                projects.remove(&removed.project);
            }
        }
        drop(projects);

        self.notify_nearby(removed);
    }

    /// Applies a state update from a device.
    pub(super) fn set_state(&self, own: &CacheLink, state: WireHostState) {
        if let Some(filter_bytes) = state.bloom_filter_bytes() {
            *own.filter.lock() = BloomFilter::from_bytes(&filter_bytes);
        }
        let Some(WirePeerAnnouncement { listener, known }) = state.neighborhood else {
            return;
        };
        // A device must not direct readers to hosts outside its network.
        let listener = listener.and_then(|listener| {
            listener
                .validated(&|address| is_local(address) || own.shares_network_with(Some(address)))
        });
        let known = known.into_iter().take(MAX_PEERS).collect();
        *own.announcement.lock() = Some(WirePeerAnnouncement { listener, known });
        own.changed.notify_one();
        self.notify_nearby(own);
    }

    fn notify_nearby(&self, own: &CacheLink) {
        for link in self.nearby(own.project, own.address) {
            link.changed.notify_one();
        }
    }

    /// Returns the devices on the same network as `address` that have sent their peer information.
    fn nearby(&self, project: ProjectNumber, address: Option<IpAddr>) -> Vec<Arc<CacheLink>> {
        let mut links = self.links(project);
        links
            .retain(|link| link.shares_network_with(address) && link.announcement.lock().is_some());
        links
    }

    /// Returns true if devices of different members may be peers. An unreadable record counts as
    /// false.
    fn allows_member_peers(&self, project: ProjectNumber) -> bool {
        self.records
            .project(project)
            .is_ok_and(|project| project.record.member_peers)
    }

    /// Returns true if the caller can fetch chunks directly from the device.
    pub fn is_reachable(&self, project: ProjectNumber, device: &str, caller: &Caller) -> bool {
        let mut nearby = self.nearby(project, caller.address());
        if !self.allows_member_peers(project) {
            nearby.retain(|link| link.user == caller.user);
        }
        nearby.iter().any(|link| {
            link.device == device && link.listener().is_some() && !link.link.is_paused()
        })
    }

    /// Returns a device's peers: the connected devices on its network, plus the peers it already
    /// knows. Returns `None` until the device has reported its known peers.
    ///
    /// # Errors
    /// `Denied` if the device itself has no access; errors from `find_reader`.
    pub fn introduce(
        &self,
        own: &Arc<CacheLink>,
        find_reader: FindReader<'_>,
    ) -> Result<Option<Vec<WirePeer>>> {
        let Some(own_token) = find_reader(&own.device)? else {
            return Err(Error::denied("this device has lost its access"));
        };
        let known = match &*own.announcement.lock() {
            Some(announcement) => announcement.known.clone(),
            None => return Ok(None),
        };

        let allows_members = self.allows_member_peers(own.project);
        let may_be_peer = |user: &str| allows_members || user == own.user;
        let mut nearby = self.nearby(own.project, own.address);
        nearby.retain(|link| may_be_peer(&link.user));
        let group = nearby
            .chunks(MAX_GROUP_SIZE)
            .find(|group| group.iter().any(|link| Arc::ptr_eq(link, own)))
            .unwrap_or_default();
        let others = group.iter().filter(|link| !Arc::ptr_eq(link, own));

        // Newest first, because an older connection of the same process may be dead.
        let connected = others.rev().map(|link| (link.as_peer(), MAX_PEERS));
        let remembered = known
            .into_iter()
            .map(|peer| (peer, MAX_REMEMBERED_PER_DEVICE));

        let own_entry = own.as_peer();
        let mut peers: Vec<WirePeer> = Vec::new();
        for (peer, max_entries) in connected.chain(remembered) {
            let is_duplicate = peers.iter().any(|other| is_superseded_by(&peer, other));
            let is_own_entry = peer.listener.is_some() && is_superseded_by(&peer, &own_entry);
            let entries = peers
                .iter()
                .filter(|other| other.device == peer.device)
                .count();
            if is_duplicate || is_own_entry || entries >= max_entries || peers.len() == MAX_PEERS {
                continue;
            }

            let Some(token) = find_reader(&peer.device)?.filter(|token| may_be_peer(&token.user))
            else {
                continue;
            };
            peers.retain(|other| !is_superseded_by(other, &peer));
            peers.push(WirePeer {
                // The recipient presents `pass` to the peer, and the peer presents `shows` to it.
                pass: peer_token(&own_token, &token),
                shows: peer_token(&token, &own_token),
                name: token.name,
                listener: peer
                    .listener
                    .and_then(|listener| listener.validated(&|_any_address| true)),
                device: token.id,
            });
        }

        if let Some(announcement) = &mut *own.announcement.lock() {
            announcement.known.clone_from(&peers);
        }
        Ok(Some(peers))
    }
}

/// Returns true if `other` makes `peer` redundant: both are entries for the same device, and `peer`
/// has either no listener or the same certificate as `other`.
fn is_superseded_by(peer: &WirePeer, other: &WirePeer) -> bool {
    let [peer_fingerprint, other_fingerprint] =
        [peer, other].map(|peer| peer.listener.as_ref().map(|listener| &listener.fingerprint));
    peer.device == other.device
        && (peer_fingerprint.is_none() || peer_fingerprint == other_fingerprint)
}

/// Returns the peer token with which `reader` authenticates to `provider`. The token depends on the
/// provider's ID, which the server vouches for, so one provider cannot replay it against another.
/// It is stable across server restarts.
fn peer_token(reader: &Token, provider: &Token) -> String {
    let key = blake3::derive_key("larder 2026 passes among peers", &reader.key);
    blake3::keyed_hash(&key, provider.id.as_bytes())
        .to_hex()
        .to_string()
}
