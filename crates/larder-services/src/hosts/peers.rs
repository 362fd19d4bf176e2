//! The devices that share their caches, and their introduction to one another.
//!
//! The server stores nothing about peers. A device says whom it knows, and gets a list of those who still
//! have access, and of the near ones that are connected. A list must never have a device without access.
//!
//! See `docs/decisions/0324-the-server-introduces-devices.md`.

use super::link::Link;
use crate::records::Token;
use larder_core::{ChunkId, Error, ProjectNumber, Result};
use larder_policy::peers::Summary;
use larder_protocol::{
    PEERS_MAX, WireHolderState, WireListener, WireNeighbourhood, WirePeer, is_local, is_one_network,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Notify;

/// The most devices that are introduced to one another. A larger network has several such groups.
const GROUP_MAX: usize = 32;
/// A device that has this many entries in a list gets no remembered one. Each of its certificates is an
/// entry, so it could push out all others.
const REMEMBERED_MAX: usize = 4;

/// Returns the token of the device with this id, if that may read the project.
type FindReader<'a> = &'a dyn Fn(&str) -> Result<Option<Token>>;

/// The connection of a device that shares its cache, or wants to know its peers.
pub struct CacheLink {
    pub(super) project: ProjectNumber,
    pub(super) device: String,
    pub(super) link: Arc<Link>,
    /// The address of the device, as the server sees it.
    address: Option<IpAddr>,
    /// `None` until the device has described itself.
    neighbourhood: Mutex<Option<WireNeighbourhood>>,
    summary: Mutex<Option<Summary>>,
    /// Notified if the peers may have changed.
    changed: Notify,
}

impl CacheLink {
    pub(super) fn new(project: ProjectNumber, device: &str, link: Arc<Link>) -> Self {
        Self {
            project,
            device: device.to_owned(),
            address: link.address(),
            link,
            neighbourhood: Mutex::default(),
            summary: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Returns true if the summary of the cache has this chunk, or one like it.
    pub fn may_have(&self, id: &ChunkId) -> bool {
        self.summary.lock().as_ref().is_some_and(|summary| summary.may_have(id))
    }

    /// Returns once the peers may have changed.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn has_summary(&self) -> bool {
        self.summary.lock().is_some()
    }

    fn is_near(&self, address: Option<IpAddr>) -> bool {
        self.address.zip(address).is_some_and(|(own, other)| is_one_network(own, other))
    }

    fn listener(&self) -> Option<WireListener> {
        self.neighbourhood.lock().as_ref()?.listener.clone()
    }

    /// Returns the device as others see it, without what the server adds.
    fn as_peer(&self) -> WirePeer {
        let [name, pass, shows] = Default::default();
        WirePeer { device: self.device.clone(), name, listener: self.listener(), pass, shows }
    }
}

/// The connected devices that share their caches, by project, the newest last.
#[derive(Default)]
pub struct Caches(Mutex<HashMap<ProjectNumber, Vec<Arc<CacheLink>>>>);

impl Caches {
    /// Returns the connections of a project.
    pub fn links(&self, project: ProjectNumber) -> Vec<Arc<CacheLink>> {
        self.0.lock().get(&project).cloned().unwrap_or_default()
    }

    /// Adds a connection. Returns false if its device has `links_max` of them already.
    pub(super) fn add(&self, new: &Arc<CacheLink>, links_max: usize) -> bool {
        let mut all = self.0.lock();
        let links = all.entry(new.project).or_default();
        let has_room = links.iter().filter(|link| link.device == new.device).count() < links_max;
        links.extend(has_room.then(|| new.clone()));
        has_room
    }

    pub(super) fn remove(&self, gone: &Arc<CacheLink>) {
        self.0.lock().retain(|project, links| {
            if *project == gone.project {
                links.retain(|link| !Arc::ptr_eq(link, gone));
            }
            !links.is_empty()
        });
        self.notify_near(gone);
    }

    /// Takes what is new in the state of a device.
    pub(super) fn set_state(&self, own: &CacheLink, state: WireHolderState) {
        if let Some(summary) = state.summary_bytes() {
            *own.summary.lock() = Summary::from_bytes(&summary);
        }
        let Some(WireNeighbourhood { listener, known }) = state.neighbourhood else { return };
        // A device must not send readers to machines elsewhere.
        let listener =
            listener.and_then(|listener| listener.checked(&|at| is_local(at) || own.is_near(Some(at))));
        let known = known.into_iter().take(PEERS_MAX).collect();
        *own.neighbourhood.lock() = Some(WireNeighbourhood { listener, known });
        own.changed.notify_one();
        self.notify_near(own);
    }

    fn notify_near(&self, own: &CacheLink) {
        self.near(own.project, own.address).iter().for_each(|link| link.changed.notify_one());
    }

    /// Returns the devices in the network of `address` that have described themselves.
    fn near(&self, project: ProjectNumber, address: Option<IpAddr>) -> Vec<Arc<CacheLink>> {
        let mut links = self.links(project);
        links.retain(|link| link.is_near(address) && link.neighbourhood.lock().is_some());
        links
    }

    /// Returns true if a client at `address` can fetch chunks from a device without the server.
    pub fn is_reachable(&self, project: ProjectNumber, device: &str, address: Option<IpAddr>) -> bool {
        let near = self.near(project, address);
        near.iter().any(|link| link.device == device && link.listener().is_some() && !link.link.is_paused())
    }

    /// Returns the peers of a device: the near ones that are connected, and those that it has met before.
    /// Returns `None` until it has said which those are.
    ///
    /// # Errors
    /// `Denied` if the device itself has no access; errors from `reader`.
    pub fn introduce(&self, own: &Arc<CacheLink>, reader: FindReader<'_>) -> Result<Option<Vec<WirePeer>>> {
        let own_token = reader(&own.device)?;
        let own_token = own_token.ok_or_else(|| Error::denied("this device has lost its access"))?;
        let Some(known) = own.neighbourhood.lock().as_ref().map(|own| own.known.clone()) else {
            return Ok(None);
        };
        let near = self.near(own.project, own.address);
        let group = near.chunks(GROUP_MAX).find(|group| group.iter().any(|link| Arc::ptr_eq(link, own)));
        let others = group.into_iter().flatten().filter(|link| !Arc::ptr_eq(link, own));
        // The newest first: an older connection of the same process may be dead.
        let present = others.rev().map(|link| (link.as_peer(), PEERS_MAX));
        let itself = own.as_peer();
        let mut peers: Vec<WirePeer> = Vec::new();
        for (peer, entries_max) in present.chain(known.into_iter().map(|peer| (peer, REMEMBERED_MAX))) {
            let is_repeated = peers.iter().any(|other| is_covered(&peer, other));
            let is_itself = peer.listener.is_some() && is_covered(&peer, &itself);
            let entries = peers.iter().filter(|other| other.device == peer.device).count();
            if is_repeated || is_itself || entries >= entries_max || peers.len() == PEERS_MAX {
                continue;
            }
            let Some(token) = reader(&peer.device)? else { continue };
            peers.retain(|other| !is_covered(other, &peer));
            peers.push(WirePeer {
                pass: pass(&own_token, &token),
                shows: pass(&token, &own_token),
                name: token.name,
                listener: peer.listener.and_then(|listener| listener.checked(&|_| true)),
                device: token.id,
            });
        }
        if let Some(own) = &mut *own.neighbourhood.lock() {
            own.known.clone_from(&peers);
        }
        Ok(Some(peers))
    }
}

/// Returns true if `other` is the same process as `peer`, or says more about its device.
fn is_covered(peer: &WirePeer, other: &WirePeer) -> bool {
    let [own, others] = [peer, other].map(|peer| peer.listener.as_ref().map(|at| &at.fingerprint));
    peer.device == other.device && (own.is_none() || own == others)
}

/// Returns the secret with which `reader` asks `giver`. It depends on the id of the giver, which the server
/// vouches for, so no giver can use it at another one. It stays the same after a restart of the server.
fn pass(reader: &Token, giver: &Token) -> String {
    let key = blake3::derive_key("larder 2026 passes among peers", &reader.key);
    blake3::keyed_hash(&key, giver.id.as_bytes()).to_hex().to_string()
}
