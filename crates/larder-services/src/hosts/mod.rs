//! Tracks host devices, which store file content on behalf of a project. The server accepts a
//! manifest from a device without its chunks, and fetches the chunks when a user reads the file.
//! - `link` is the connection to a device, and `deadline` implements its timeouts.
//! - `source` picks the device to fetch a chunk from.
//! - `source_index` indexes the devices that open transfers use.
//! - `peers` tracks the devices that share their caches, and introduces them to each other.
//! - `cache_fetcher` fetches chunks from those caches.

mod cache_fetcher;
mod deadline;
mod link;
mod peers;
mod source;
mod source_index;

pub use peers::{CacheLink, Caches};

use crate::records::{Records, Token, Versioned};
use crate::{Caller, ServicesDeps, TokenKind};
use cache_fetcher::CacheFetcher;
use larder_core::{Error, Node, ProjectNumber, Result, Timestamp};
use larder_device_proto::{ChunkCall, ChunkReply, SendingPause, WireHostState};
use larder_drive::{ChunkSource, Clock, Drive};
use larder_store::ProjectStore;
use larder_store::catalog::HostedContent;
use link::Link;
use parking_lot::Mutex;
use source::HostChunkSource;
use source_index::SourceIndex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The maximum number of connections per device and project. A device may publish several folders
/// in one project.
const MAX_LINKS_PER_DEVICE: usize = 16;
/// The maximum number of devices whose last disconnect time is remembered.
const MAX_LAST_SEEN_ENTRIES: usize = 10_000;

/// Connections by project, and by the ID of the device.
type Links = HashMap<(ProjectNumber, String), Vec<Arc<Link>>>;

/// A device that hosts a file's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostInfo {
    /// The ID of the device's token.
    pub id: String,
    /// The device name. Empty if the device was removed.
    pub name: String,
    /// The device's owner. Empty if the device was removed.
    pub user: String,
    /// True if the device is currently serving chunks.
    pub is_online: bool,
    /// Set if the device is connected but has paused sending.
    pub pause: Option<SendingPause>,
    /// When the device was last connected or otherwise used, or `None` if unknown.
    pub last_seen: Option<Timestamp>,
}

impl HostInfo {
    fn is_removed(&self) -> bool {
        self.name.is_empty()
    }
}

/// A connection over which a device sends chunks. Dropping it unregisters the connection.
pub struct HostConnection {
    hosts: Arc<HostDevices>,
    project: ProjectNumber,
    device: String,
    link: Arc<Link>,
    /// Set if this connection shares the device's cache, and `None` if it serves device-hosted
    /// content.
    cache: Option<Arc<CacheLink>>,
}

impl HostConnection {
    /// Returns the ID of the device.
    pub fn device(&self) -> &str {
        &self.device
    }

    /// Returns the cache link, if this connection shares a cache.
    pub fn cache(&self) -> Option<&Arc<CacheLink>> {
        self.cache.as_ref()
    }

    /// Waits until there is buffer space for the next chunk.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn acquire_slot(&self) -> OwnedSemaphorePermit {
        self.link.acquire_slot().await
    }

    /// Routes a reply from the device to the pending call.
    ///
    /// # Errors
    /// `Invalid` for a chunk that was not requested. The caller must then close the connection.
    pub fn receive(&self, reply: ChunkReply, permit: OwnedSemaphorePermit) -> Result<()> {
        self.link.receive(reply, permit)
    }

    /// Updates the device's state. Returns true if the device was paused or resumed, or if this is
    /// the first Bloom filter of its cache.
    pub fn set_state(&self, state: WireHostState) -> bool {
        if let Some(number) = state.paused_call {
            self.link.abort_call(number);
        }

        let pause = state.pause();
        let has_filter = || self.cache.as_ref().is_some_and(|cache| cache.has_filter());
        let had_filter = has_filter();
        if let Some(cache) = &self.cache {
            self.hosts.caches.set_state(cache, state);
        }
        let has_pause_changed = self.link.set_pause(pause);
        has_pause_changed || has_filter() != had_filter
    }
}

impl Drop for HostConnection {
    fn drop(&mut self) {
        self.link.close();
        let hosts = &self.hosts;
        if let Some(cache) = &self.cache {
            hosts.caches.remove(cache);
            return;
        }

        let key = (self.project, self.device.clone());
        let mut links = hosts.links.lock();
        if let Some(device_links) = links.get_mut(&key) {
            device_links.retain(|link| !Arc::ptr_eq(link, &self.link));
            if device_links.is_empty() {
                links.remove(&key);
            }
        }
        drop(links);
        let mut disconnected_at = hosts.disconnected_at.lock();
        if disconnected_at.len() >= MAX_LAST_SEEN_ENTRIES {
            disconnected_at.clear();
        }
        disconnected_at.insert(self.device.clone(), hosts.clock.now());
    }
}

/// The registry of devices that are connected to serve chunks, across all projects.
pub struct HostDevices {
    records: Records,
    store: Arc<dyn ProjectStore>,
    clock: Clock,
    /// The connections, by project and device ID. Each list is ordered oldest first.
    links: Mutex<Links>,
    /// The time at which each device disconnected.
    disconnected_at: Mutex<HashMap<String, Timestamp>>,
    /// The devices from which open transfers get their files.
    sources: SourceIndex,
    caches: Caches,
    /// The folders that the server shows in place, which take the role of their projects' host
    /// devices.
    shown_folders: Mutex<HashMap<ProjectNumber, Arc<dyn ChunkSource>>>,
}

impl HostDevices {
    pub(crate) fn new(deps: &ServicesDeps, records: &Records) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            store: deps.store.clone(),
            clock: deps.clock.clone(),
            links: Mutex::default(),
            disconnected_at: Mutex::default(),
            sources: SourceIndex::default(),
            caches: Caches::new(records.clone()),
            shown_folders: Mutex::default(),
        })
    }

    /// Registers a connection over which the calling device serves chunks for a project. Returns
    /// the connection and its queue of chunk requests.
    ///
    /// # Errors
    /// `Denied` if the caller is not a device, or already has 16 connections to the project.
    pub fn connect(
        self: &Arc<Self>,
        caller: &Caller,
        project: ProjectNumber,
    ) -> Result<(HostConnection, UnboundedReceiver<ChunkCall>)> {
        let device = require_device_id(caller)?.to_owned();
        let (link, calls) = new_link(caller);
        let mut links = self.links.lock();
        let device_links = links.entry((project, device.clone())).or_default();
        if device_links.len() >= MAX_LINKS_PER_DEVICE {
            return Err(too_many_links());
        }
        device_links.push(link.clone());
        drop(links);
        Ok((
            HostConnection {
                hosts: self.clone(),
                project,
                device,
                link,
                cache: None,
            },
            calls,
        ))
    }

    /// Like [`HostDevices::connect`], but for a device that shares its cache or wants to discover
    /// its peers.
    ///
    /// # Errors
    /// Same as [`HostDevices::connect`].
    pub fn connect_cache(
        self: &Arc<Self>,
        caller: &Caller,
        project: ProjectNumber,
    ) -> Result<(HostConnection, UnboundedReceiver<ChunkCall>)> {
        let device = require_device_id(caller)?.to_owned();
        let (link, calls) = new_link(caller);
        let cache = Arc::new(CacheLink::new(project, &device, &caller.user, link.clone()));
        if !self.caches.try_add(&cache, MAX_LINKS_PER_DEVICE) {
            return Err(too_many_links());
        }
        Ok((
            HostConnection {
                hosts: self.clone(),
                project,
                device,
                link,
                cache: Some(cache),
            },
            calls,
        ))
    }

    /// Makes a project read its content from `folder`, which the server shows in place.
    pub fn attach_folder(&self, project: ProjectNumber, folder: Arc<dyn ChunkSource>) {
        self.shown_folders.lock().insert(project, folder);
    }

    /// Returns the connected devices that share their caches.
    pub fn caches(&self) -> &Caches {
        &self.caches
    }

    fn links(&self, project: ProjectNumber, device: &str) -> Vec<Arc<Link>> {
        self.links
            .lock()
            .get(&(project, device.to_owned()))
            .cloned()
            .unwrap_or_default()
    }

    /// Returns true if the device is currently serving its hosted content.
    pub(crate) fn is_online(&self, project: ProjectNumber, device: &str) -> bool {
        self.links(project, device)
            .iter()
            .any(|link| !link.is_paused())
    }

    /// Lets a project's drive fetch lost chunks from devices, and also device-hosted content if the
    /// project has any.
    ///
    /// # Errors
    /// `Corrupt` for damaged data; errors from the catalog or from spawning threads.
    pub(crate) fn attach_drive(
        self: &Arc<Self>,
        project: ProjectNumber,
        drive: &Drive,
    ) -> Result<()> {
        let fetcher = CacheFetcher::new(self, project);
        drive
            .hosted()
            .enable_healing(Box::new(move |id| fetcher.fetch_lost_chunk(id)));
        if HostedContent::any_exists(drive.catalog())? {
            self.enable_hosted_fetching(project, drive)
        } else {
            Ok(())
        }
    }

    /// Lets a project's drive fetch device-hosted content, even if the project has none yet.
    pub(crate) fn enable_hosted_fetching(
        self: &Arc<Self>,
        project: ProjectNumber,
        drive: &Drive,
    ) -> Result<()> {
        if drive.hosted().is_enabled() {
            return Ok(());
        }
        // This must come first. From now on, manifests may list chunks that the project does not
        // possess, so the store has to check possession on reads.
        self.store.enable_read_checks(project);
        let cache = self.store.hosted_cache();
        let catalog = self.store.catalog(project, self.clock.now())?;
        let source = HostChunkSource::new(self, project, catalog, cache.clone());
        drive.hosted().enable_fetching(Arc::new(source), &cache)
    }

    /// Returns the devices that host a file's content. The list is empty if the content is stored
    /// on the server.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn hosts_for_file(
        &self,
        project: ProjectNumber,
        drive: &Drive,
        file: &Node,
    ) -> Result<Vec<HostInfo>> {
        match drive.hosted().record(file)? {
            Some(hosted) => self.host_infos(project, &hosted),
            None => Ok(Vec::new()),
        }
    }

    fn host_infos(&self, project: ProjectNumber, hosted: &HostedContent) -> Result<Vec<HostInfo>> {
        let devices: BTreeSet<&str> = hosted
            .hosts
            .iter()
            .map(|host| host.device.as_str())
            .collect();
        devices
            .into_iter()
            .map(|device| self.host_info(project, device))
            .collect()
    }

    fn host_info(&self, project: ProjectNumber, device: &str) -> Result<HostInfo> {
        let found: Option<Versioned<Token>> = self
            .records
            .find_in(Some(Token::BY_ID), device.as_bytes())?;
        let token = found.map(|stored| stored.record);

        let links = self.links(project, device);
        let pauses: Vec<Option<SendingPause>> = links.iter().map(|link| link.pause()).collect();
        let is_online = pauses.iter().any(Option::is_none);
        // If the device has several connections, report the pause that expires first.
        let pause = pauses
            .into_iter()
            .flatten()
            .min_by_key(|pause| pause.until.map_or(i64::MAX, |at| at.0));

        let mut last_seen = self.disconnected_at.lock().get(device).copied();
        if let Some(token) = &token
            && let Some(last_use) = self.records.last_use(token)?
        {
            last_seen = last_seen.max(Some(last_use.at));
        }
        if !links.is_empty() {
            last_seen = last_seen.max(Some(self.clock.now()));
        }

        let (name, user) = token
            .map(|token| (token.name, token.user))
            .unwrap_or_default();
        Ok(HostInfo {
            id: device.to_owned(),
            name,
            user,
            is_online,
            pause: if is_online { None } else { pause },
            last_seen,
        })
    }
}

/// Creates a link to the calling device, along with its queue of calls.
fn new_link(caller: &Caller) -> (Arc<Link>, UnboundedReceiver<ChunkCall>) {
    // The queue stays short, because each caller blocks until it gets its reply.
    let (sender, calls) = unbounded_channel();
    (Arc::new(Link::new(sender, caller.address())), calls)
}

fn too_many_links() -> Error {
    Error::denied(format!(
        "this device already has {MAX_LINKS_PER_DEVICE} such connections"
    ))
}

/// Returns the ID of the calling device.
pub(crate) fn require_device_id(caller: &Caller) -> Result<&str> {
    let token = caller
        .token()
        .filter(|token| token.kind == TokenKind::Device);
    token
        .map(|token| token.id.as_str())
        .ok_or_else(|| Error::denied("only devices can host content"))
}
