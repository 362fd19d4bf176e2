//! Devices that hold file contents of projects, connected or not.
//!
//! A server takes a manifest from a device without its chunks, and fetches these when a user reads the
//! file. `link` is the connection to a device, `patience` limits how long a call waits for it, and `source`
//! finds the right one for a chunk. `known_sources` has those that open transfers use. `peers` has the
//! devices that share their caches, and introduces them to one another. `copies` fetches from these caches.

mod copies;
mod known_sources;
mod link;
mod patience;
mod peers;
mod source;

pub use peers::{CacheLink, Caches};

use crate::records::{Records, Token, Versioned};
use crate::{Caller, TeamParts, TokenKind};
use copies::Copies;
use known_sources::KnownSources;
use larder_core::{Error, Node, ProjectNumber, Result, Timestamp};
use larder_drive::{Clock, Drive};
use larder_protocol::{ChunkCall, ChunkReply, SendingPause, WireHolderState};
use larder_store::ProjectStore;
use larder_store::catalog::HeldContent;
use link::Link;
use parking_lot::Mutex;
use source::HolderChunks;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The most connections of one device to a project: it may publish several folders there.
const LINKS_MAX: usize = 16;
/// The most devices whose last connection is remembered.
const SEEN_MAX: usize = 10_000;

/// Connections by project, and by the id of the device.
type Links = HashMap<(ProjectNumber, String), Vec<Arc<Link>>>;

/// A device that holds a content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedHolder {
    /// The id of its token.
    pub id: String,
    /// Its name; empty if the device was removed.
    pub name: String,
    /// The user who owns it; empty if the device was removed.
    pub user: String,
    /// True if it sends chunks now.
    pub is_online: bool,
    /// The pause of the device, if it is connected and sends nothing for now.
    pub pause: Option<SendingPause>,
    /// When it was last connected, or used otherwise; `None` if that is not known.
    pub last_seen: Option<Timestamp>,
}

/// A connection over which a device sends chunks. Dropping it unregisters the connection.
pub struct HolderConnection {
    holders: Arc<Holders>,
    project: ProjectNumber,
    device: String,
    link: Arc<Link>,
    /// `None` if the device sends the contents that it holds.
    cache: Option<Arc<CacheLink>>,
}

impl HolderConnection {
    /// Returns the id of the device.
    pub fn device(&self) -> &str {
        &self.device
    }

    /// Returns the connection as one that shares a cache, if it is one.
    pub fn cache(&self) -> Option<&Arc<CacheLink>> {
        self.cache.as_ref()
    }

    /// Waits until there is memory for the next chunk.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn slot(&self) -> OwnedSemaphorePermit {
        self.link.slot().await
    }

    /// Passes a reply of the device to the waiting call.
    ///
    /// # Errors
    /// `Invalid` for a chunk that was not requested. The connection must then end.
    pub fn receive(&self, reply: ChunkReply, slot: OwnedSemaphorePermit) -> Result<()> {
        self.link.receive(reply, slot)
    }

    /// Sets the state of the device. Returns true if a pause has begun or ended, or if it has the first
    /// summary of a cache.
    pub fn set_state(&self, state: WireHolderState) -> bool {
        let pause = state.pause();
        let has_summary = || self.cache.as_ref().is_some_and(|cache| cache.has_summary());
        let had_summary = has_summary();
        if let Some(cache) = &self.cache {
            self.holders.caches.set_state(cache, state);
        }
        self.link.set_pause(pause) || has_summary() != had_summary
    }
}

impl Drop for HolderConnection {
    fn drop(&mut self) {
        self.link.end();
        let holders = &self.holders;
        if let Some(cache) = &self.cache {
            return holders.caches.remove(cache);
        }
        let key = (self.project, self.device.clone());
        let mut links = holders.links.lock();
        if let Some(own) = links.get_mut(&key) {
            own.retain(|link| !Arc::ptr_eq(link, &self.link));
            if own.is_empty() {
                links.remove(&key);
            }
        }
        drop(links);
        let mut seen = holders.seen.lock();
        if seen.len() >= SEEN_MAX {
            seen.clear();
        }
        seen.insert(key.1, holders.clock.now());
    }
}

/// The devices that are connected to send chunks, of all projects.
pub struct Holders {
    records: Records,
    store: Arc<dyn ProjectStore>,
    clock: Clock,
    /// The connections by project and by the id of the device, the newest last.
    links: Mutex<Links>,
    /// The time at which each device disconnected.
    seen: Mutex<HashMap<String, Timestamp>>,
    /// The devices from which open transfers get their files.
    sources: KnownSources,
    caches: Caches,
}

impl Holders {
    pub(crate) fn new(parts: &TeamParts, records: &Records) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            store: parts.store.clone(),
            clock: parts.clock.clone(),
            links: Mutex::default(),
            seen: Mutex::default(),
            sources: KnownSources::default(),
            caches: Caches::default(),
        })
    }

    /// Registers a connection of the caller's device, over which it sends chunks for a project. Returns it
    /// with the queue of chunk requests.
    ///
    /// # Errors
    /// `Denied` for another caller than a device, and for one with 16 connections to the project.
    pub fn connect(
        self: &Arc<Self>,
        by: &Caller,
        project: ProjectNumber,
    ) -> Result<(HolderConnection, UnboundedReceiver<ChunkCall>)> {
        let device = device_of(by)?.to_owned();
        let (link, calls) = link_to(by);
        let mut links = self.links.lock();
        let own = links.entry((project, device.clone())).or_default();
        if own.len() >= LINKS_MAX {
            return Err(too_many());
        }
        own.push(link.clone());
        drop(links);
        Ok((HolderConnection { holders: self.clone(), project, device, link, cache: None }, calls))
    }

    /// Does the same for a device that shares its cache, or wants to know its peers.
    ///
    /// # Errors
    /// Same as [`Holders::connect`].
    pub fn connect_cache(
        self: &Arc<Self>,
        by: &Caller,
        project: ProjectNumber,
    ) -> Result<(HolderConnection, UnboundedReceiver<ChunkCall>)> {
        let device = device_of(by)?.to_owned();
        let (link, calls) = link_to(by);
        let cache = Arc::new(CacheLink::new(project, &device, link.clone()));
        if !self.caches.add(&cache, LINKS_MAX) {
            return Err(too_many());
        }
        Ok((HolderConnection { holders: self.clone(), project, device, link, cache: Some(cache) }, calls))
    }

    /// Returns the connected devices that share their caches.
    pub fn caches(&self) -> &Caches {
        &self.caches
    }

    fn links(&self, project: ProjectNumber, device: &str) -> Vec<Arc<Link>> {
        self.links.lock().get(&(project, device.to_owned())).cloned().unwrap_or_default()
    }

    /// Returns true if the device sends chunks of its contents now.
    pub(crate) fn is_online(&self, project: ProjectNumber, device: &str) -> bool {
        self.links(project, device).iter().any(|link| !link.is_paused())
    }

    /// Lets the drive of a project fetch chunks from devices: those that it has lost, and held contents.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors of the catalog, and from starting threads.
    pub(crate) fn find_held(self: &Arc<Self>, project: ProjectNumber, drive: &Drive) -> Result<()> {
        let copies = Copies::new(self, project);
        drive.held().heal_from(Box::new(move |id| copies.find(id)));
        if HeldContent::is_any(drive.catalog())? { self.fetch_from_holders(project, drive) } else { Ok(()) }
    }

    /// Does the same in any case.
    pub(crate) fn fetch_from_holders(self: &Arc<Self>, project: ProjectNumber, drive: &Drive) -> Result<()> {
        if drive.held().any() {
            return Ok(());
        }
        // This comes first: from now on, manifests may list chunks that the project does not possess.
        self.store.check_reads(project);
        let cache = self.store.held_cache();
        let catalog = self.store.catalog(project, self.clock.now())?;
        let source = HolderChunks::new(self, project, catalog, cache.clone());
        drive.held().fetch_from(Arc::new(source), &cache)
    }

    /// Returns the devices that hold the content of a file; none for a file that is at the server.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn of_file(&self, project: ProjectNumber, drive: &Drive, file: &Node) -> Result<Vec<ListedHolder>> {
        match drive.held().content(file)? {
            Some(held) => self.listed_holders(project, &held),
            None => Ok(Vec::new()),
        }
    }

    fn listed_holders(&self, project: ProjectNumber, held: &HeldContent) -> Result<Vec<ListedHolder>> {
        let devices: BTreeSet<&str> = held.holders.iter().map(|holder| holder.device.as_str()).collect();
        devices.into_iter().map(|device| self.listed_holder(project, device)).collect()
    }

    fn listed_holder(&self, project: ProjectNumber, device: &str) -> Result<ListedHolder> {
        let found: Option<Versioned<Token>> = self.records.find_in(Some(Token::BY_ID), device.as_bytes())?;
        let token = found.map(|kept| kept.record);
        let links = self.links(project, device);
        let pauses: Vec<Option<SendingPause>> = links.iter().map(|link| link.pause()).collect();
        let is_online = pauses.iter().any(Option::is_none);
        // The first one to end, if the device has several connections.
        let pause = pauses.into_iter().flatten().min_by_key(|pause| pause.until.map_or(i64::MAX, |at| at.0));
        let left = self.seen.lock().get(device).copied();
        let used = token.as_ref().map(|token| self.records.last_use(token)).transpose()?.flatten();
        let connected = (!links.is_empty()).then(|| self.clock.now());
        let last_seen = [left, used.map(|used| used.at), connected].into_iter().flatten().max();
        let (name, user) = token.map(|token| (token.name, token.user)).unwrap_or_default();
        let pause = pause.filter(|_| !is_online);
        Ok(ListedHolder { id: device.to_owned(), name, user, is_online, pause, last_seen })
    }
}

/// Returns a new link to the device of a caller, and the queue of its calls.
fn link_to(by: &Caller) -> (Arc<Link>, UnboundedReceiver<ChunkCall>) {
    // The queue stays short, because each call waits for its answer.
    let (sender, calls) = unbounded_channel();
    (Arc::new(Link::new(sender, by.address())), calls)
}

fn too_many() -> Error {
    Error::denied(format!("this device already has {LINKS_MAX} such connections"))
}

/// Returns the id of the device of a caller.
pub(crate) fn device_of(by: &Caller) -> Result<&str> {
    let token = by.token().filter(|token| token.kind == TokenKind::Device);
    token.map(|token| token.id.as_str()).ok_or_else(|| Error::denied("only devices hold contents"))
}
