//! Server-side support for device-hosted content, whose chunks live on devices and may be absent
//! from the server.
//!
//! The manifest of such content does not prove that the project may read a chunk, because a chunk
//! with the same id may belong to another project. The drive therefore reads only chunks that its
//! project possesses, and fetches all others from a host device.
//!
//! A folder on the server's own disk can take the role of the host device. Such a folder is *shown
//! in place*.
//!
//! See `docs/design/published-folders.md` and `docs/decisions/0320-device-hosted-content.md`.

mod availability;
mod claims;

pub use availability::AvailabilityEstimator;

use crate::DriveDeps;
use crate::fetch::{self, ChunkSource, Chunks, Fetcher, MissingChunks};
use bytes::Bytes;
use larder_core::{ChunkId, KeepHosted, ManifestRoot, Node, NodeId, PageWalk, Result, chunker};
use larder_store::HostedCache;
use larder_store::catalog::HostedContent;
use std::cell::Cell;
use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Deadline for a read that waits for a device, allowing time for the device's client to restart.
const READ_DEADLINE: Duration = Duration::from_secs(30);
/// The length in bytes to assume when requesting a chunk of which only the id is known.
pub(super) const ASSUMED_CHUNK_BYTES: u32 = chunker::AVG_BYTES as u32;
/// Number of chunks to read ahead in a folder that is shown in place, about 2 MiB. A local disk
/// outruns most clients, so a longer read-ahead would overflow the fetch buffer and be read
/// twice.
const IN_PLACE_READ_AHEAD_CHUNKS: usize = 8;

/// Requests a chunk from the caches of the project's devices. May block for a few seconds.
pub type ChunkFinder = Box<dyn Fn(&ChunkId) -> Option<Bytes> + Send + Sync>;

/// A project's device-hosted content. Always empty on a device.
pub struct HostedContents {
    deps: DriveDeps,
    /// Fetches chunks from devices. Unset while the project has no device-hosted content.
    fetcher: OnceLock<Fetcher>,
    /// Finds chunks that this server has lost.
    chunk_finder: OnceLock<ChunkFinder>,
    is_in_place: AtomicBool,
}

impl HostedContents {
    pub(super) fn new(deps: DriveDeps) -> Self {
        Self {
            deps,
            fetcher: OnceLock::new(),
            chunk_finder: OnceLock::new(),
            is_in_place: AtomicBool::new(false),
        }
    }

    /// Enables repairing lost chunks with the data that `find` returns. Does nothing if already
    /// enabled.
    pub fn enable_healing(&self, find: ChunkFinder) {
        let _ = self.chunk_finder.set(find);
    }

    /// Replaces a damaged or missing chunk with a copy from a device. Returns `None` if no device
    /// has the chunk. The chunk is returned even if storing it fails.
    pub fn heal(&self, id: &ChunkId) -> Option<Bytes> {
        let find = self.chunk_finder.get()?;
        let body = find(id)?;
        if ChunkId::from_body(&body) != *id {
            return None;
        }

        let chunks = &self.deps.chunks;
        match chunks
            .repair(&chunks.lease(), id, &body)
            .and_then(|()| chunks.sync())
        {
            Ok(()) => tracing::warn!(chunk = %id, "recovered a lost chunk from a device"),
            Err(error) => tracing::error!(chunk = %id, %error, "failed to store a fetched chunk"),
        }
        Some(body)
    }

    /// Enables fetching missing chunks from `source`. `cache` limits how many fetched chunks are
    /// stored. Does nothing if a source is already set.
    pub fn enable_fetching(
        &self,
        source: Arc<dyn ChunkSource>,
        cache: &Arc<HostedCache>,
    ) -> Result<()> {
        if self.fetcher.get().is_none() {
            let deps = DriveDeps {
                chunks: cache.wrap(self.deps.chunks.clone()),
                ..self.deps.clone()
            };
            let settings = fetch::FetchSettings {
                deadline: READ_DEADLINE,
            };
            let fetcher = Fetcher::start_for_hosts(source, &deps, settings)?;
            // If another thread won the race, dropping this fetcher stops its threads.
            let _ = self.fetcher.set(fetcher);
        }
        Ok(())
    }

    /// Returns the fetcher for device-hosted chunks, or `None` if the project has no such content.
    pub(super) fn fetcher(&self) -> Option<&Fetcher> {
        self.fetcher.get()
    }

    /// Returns true if the project has device-hosted content.
    pub fn is_enabled(&self) -> bool {
        self.fetcher().is_some()
    }

    /// Returns the record of a file's content, if the content is device-hosted.
    pub fn record(&self, file: &Node) -> Result<Option<HostedContent>> {
        match file.manifest_root() {
            Some(root) if self.is_enabled() => HostedContent::read(&*self.deps.catalog, root),
            _ => Ok(None),
        }
    }

    /// Returns true if a file would be lost with its host devices, because the server lacks part of
    /// the content or only caches it.
    pub fn is_hosted_only(&self, file: &Node) -> Result<bool> {
        let (Some(record), Some(root)) = (self.record(file)?, file.manifest_root()) else {
            return Ok(false);
        };
        Ok(record.keep != KeepHosted::Always || self.is_incomplete(root)?)
    }

    /// Declares that the content comes from a folder that the server shows in place.
    pub fn mark_in_place(&self) {
        self.is_in_place.store(true, Ordering::Release);
    }

    /// Returns true if the content is in a folder on the server's own disk, so that reading it is
    /// cheap.
    pub fn is_in_place(&self) -> bool {
        self.is_in_place.load(Ordering::Acquire)
    }

    /// Reads a chunk of `file` from the folder that the project shows in place. Returns `None` if
    /// there is no such folder, or its disk is missing.
    pub(super) fn read_in_place(&self, file: NodeId, id: &ChunkId) -> Option<Result<Bytes>> {
        let fetcher = self.fetcher()?;
        if !self.is_in_place() || fetcher.source().rejection(file).is_some() {
            return None;
        }
        Some(fetcher.chunk(file, id))
    }

    /// Returns the name of a host device, or an empty string if the device has been removed.
    pub fn device_name(&self, id: &str) -> Result<String> {
        match self.fetcher() {
            Some(fetcher) => fetcher.source().device_name(id),
            None => Ok(String::new()),
        }
    }

    /// Returns the names of the devices that published a file, omitting removed devices.
    pub(super) fn device_names(&self, file: &Node) -> Result<Vec<String>> {
        let hosts = self
            .record(file)?
            .map(|hosted| hosted.hosts)
            .unwrap_or_default();
        let devices: BTreeSet<String> = hosts.into_iter().map(|host| host.device).collect();
        let names = devices.iter().map(|device| self.device_name(device));
        let mut names = names.collect::<Result<Vec<String>>>()?;
        names.retain(|name| !name.is_empty());
        Ok(names)
    }

    /// Returns true if the project possesses the chunk. The lookup is only needed with
    /// device-hosted content, whose manifests may list other projects' chunks.
    pub(super) fn possesses(&self, id: &ChunkId) -> bool {
        if !self.is_enabled() {
            return true;
        }
        self.deps
            .chunks
            .missing(std::slice::from_ref(id))
            .is_ok_and(|missing| missing.is_empty())
    }

    /// Checks that a file is currently readable: either a host device is online, or every chunk is
    /// available locally or in other devices' caches.
    ///
    /// # Errors
    /// `Unavailable`, naming the host devices; index errors.
    pub fn check_reachable(&self, file: &Node) -> Result<()> {
        let (Some(fetcher), Some(root)) = (self.fetcher(), file.manifest_root()) else {
            return Ok(());
        };
        if self.record(file)?.is_none() {
            return Ok(());
        }
        let Some(hosts_unavailable) = fetcher.source().rejection(file.id) else {
            return Ok(());
        };
        if self.needs_host(root)? {
            Err(hosts_unavailable)
        } else {
            Ok(())
        }
    }

    /// Like [`HostedContents::check_reachable`], for specific chunks of file `file`.
    pub fn check_chunks(&self, file: NodeId, ids: &[ChunkId]) -> Result<()> {
        let Some(source) = self.fetcher().map(Fetcher::source) else {
            return Ok(());
        };
        let missing = self.deps.chunks.missing(ids)?;
        if !source.are_cached_on_devices(&missing)
            && let Some(rejection) = source.rejection(file)
        {
            return Err(rejection);
        }
        Ok(())
    }

    /// Returns true if part of the content is not available locally.
    ///
    /// # Errors
    /// Index errors; `Corrupt` for an invalid manifest; `Unavailable` if this thread's work was
    /// canceled.
    pub fn is_incomplete(&self, root: &ManifestRoot) -> Result<bool> {
        self.has_missing_chunks(root, &|_| true)
    }

    /// Returns true if part of the content is neither local nor, as far as is known, in any
    /// device's cache.
    ///
    /// # Errors
    /// Same as [`HostedContents::is_incomplete`].
    pub fn needs_host(&self, root: &ManifestRoot) -> Result<bool> {
        let has_copies = |ids: &[ChunkId]| {
            self.fetcher()
                .is_some_and(|fetcher| fetcher.source().are_cached_on_devices(ids))
        };
        self.has_missing_chunks(root, &|missing| !has_copies(missing))
    }

    /// Like [`HostedContents::is_incomplete`], but ignores a batch of missing chunks unless
    /// `is_relevant` returns true for it.
    fn has_missing_chunks(
        &self,
        root: &ManifestRoot,
        is_relevant: &dyn Fn(&[ChunkId]) -> bool,
    ) -> Result<bool> {
        let found_missing = Cell::new(false);
        let read = |page: &ChunkId| {
            let body = fetch::local_page(&*self.deps.chunks, page)?;
            if body.is_none() {
                found_missing.set(true);
            }
            Ok(body)
        };

        PageWalk::default().visit(root, read, |extents, _| {
            let ids: Vec<ChunkId> = extents
                .iter()
                .map(|extent| extent.id)
                .filter(|id| !id.is_hole())
                .collect();
            if !found_missing.get() {
                let missing = self.deps.chunks.missing(&ids)?;
                found_missing.set(!missing.is_empty() && is_relevant(&missing));
            }
            let should_continue = !found_missing.get();
            Ok(should_continue)
        })?;
        Ok(found_missing.get())
    }

    /// Returns true if some chunks may exist only on a device or in the backup, which makes
    /// [`HostedContents::fetch_missing`] worth calling.
    pub fn may_fetch(&self) -> bool {
        self.is_enabled() || self.deps.chunks.has_offloaded()
    }

    /// Fetches the missing chunks in `needed` and then calls `on_done`, so that a subsequent read
    /// does not block. The chunks in `upcoming` are read ahead afterward. Returns false without
    /// calling `on_done` if nothing in `needed` has to be fetched from a device or the backup.
    ///
    /// # Errors
    /// `on_done` receives `Unavailable` on timeout, or `Corrupt`.
    pub fn fetch_missing(
        &self,
        file: NodeId,
        needed: &[ChunkId],
        upcoming: &[ChunkId],
        on_done: impl FnOnce(Result<()>) + Send + 'static,
    ) -> bool {
        // The store fetches offloaded chunks itself. It returns the callback if there are none.
        let Some(on_done) = self.deps.chunks.fetch(needed, Box::new(on_done)) else {
            self.deps.chunks.read_ahead(upcoming);
            return true;
        };
        let Some(fetcher) = self.fetcher() else {
            return false;
        };

        // Ignore index errors here, because the read itself will report them.
        let mut missing = self.deps.chunks.missing(needed).unwrap_or_default();
        // Skip chunks that are in the fetch buffer. Taking zero bytes leaves them there.
        missing.retain(|id| fetcher.take_fetched(id, 0).is_none());
        if missing.is_empty() {
            return false;
        }

        let mut seen = HashSet::new();
        let mut deduplicate = |ids: &[ChunkId]| -> Chunks {
            ids.iter()
                .filter(|id| seen.insert(**id))
                .map(|id| (*id, ASSUMED_CHUNK_BYTES))
                .collect()
        };
        let chunks = deduplicate(&missing);
        let limit = if self.is_in_place() {
            IN_PLACE_READ_AHEAD_CHUNKS
        } else {
            usize::MAX
        };
        let upcoming = &upcoming[..upcoming.len().min(limit)];

        // The request filters out chunks that are already local.
        let wanted = MissingChunks {
            upcoming: deduplicate(upcoming),
            ..MissingChunks::new(file, chunks)
        };
        fetcher.request(wanted, Box::new(move |bodies| on_done(bodies.map(drop))));
        true
    }
}
