//! Serves chunks to peers: cached chunks that were downloaded from or uploaded to the server, and
//! the chunks of the device's published folders.
//!
//! A chunk that belongs only to an unsent change must never be served or advertised, because a peer
//! could use that to confirm a guess about its content. Only chunks on an explicit list are
//! therefore served, and the list is rebuilt after changes. All projects share one store, so the
//! list has only the chunks that this project has received.

use crate::LocalTransfers;
use crate::outbox::MirrorStore;
use crate::publish::PublishedFiles;
use crate::served_files::ServedFile;
use bytes::Bytes;
use larder_core::{ChunkId, NodeId, ProjectNumber, Result};
use larder_device_proto::{SendingPause, SliceCipher, SliceRequest, file_marker};
use larder_drive::fetch::PausedPaths;
use larder_drive::maintenance::Maintenance;
use larder_drive::{Drive, Subscription};
use larder_policy::peers::BloomFilter;
use larder_rest_proto::TransferTarget;
use larder_store::log::LogStore;
use larder_store::projects::ReceivedChunks;
use larder_store::{Catalog, ChunkStore, KvCatalog, Projects};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The project whose chunks are served.
pub struct ServedProject {
    /// The project's number in the device's store.
    pub number: ProjectNumber,
    /// The project's ID on the server.
    pub id: String,
    /// The project's mirror and outbox.
    pub catalog: Arc<KvCatalog>,
    /// The project's drive.
    pub drive: Arc<Drive>,
    /// Tracks the chunks that `drive` stores.
    pub received: Arc<ReceivedChunks<LogStore>>,
}

/// The chunks that this device serves to its peers in one project.
pub struct ServedChunks {
    store: Arc<LogStore>,
    projects: Arc<Projects<LogStore>>,
    project: ServedProject,
    published: Mutex<Vec<(PublishedFiles, Subscription)>>,
    transfers: LocalTransfers,
    random: fn(&mut [u8]),
    list: Mutex<ChunkList>,
    /// Locked while the list is being rebuilt.
    last_attempt: Mutex<Option<ListAttempt>>,
    activity: Arc<ProjectActivity>,
    _subscription: Subscription,
}

/// Counts the events in this project that may make its list stale.
#[derive(Default)]
struct ProjectActivity {
    count: AtomicU64,
    listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl ProjectActivity {
    fn record(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.notify();
    }

    fn notify(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }
}

#[derive(Default)]
struct ChunkList {
    /// The first eight bytes of each id, in ascending order.
    prefixes: Vec<u64>,
    /// The encoded [`BloomFilter`].
    bloom_filter: Option<Bytes>,
}

/// The last attempt to rebuild the list.
#[derive(Clone, Copy)]
struct ListAttempt {
    /// The state of the store before the attempt.
    change_token: ChangeToken,
    finished_at: Instant,
    duration: Duration,
    /// False if the attempt failed, or withheld chunks that may be served later.
    is_complete: bool,
}

/// Changes whenever the list may have become stale.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ChangeToken {
    /// Any write to the store changes the log size.
    log_bytes: Option<u64>,
    /// The list omits leased chunks, and releasing a lease writes nothing to the log.
    lease_release_count: u64,
    activity_count: u64,
}

impl ServedChunks {
    /// Serves the chunks of `project` in the store of `jobs`, and lists the files that peers read
    /// in `transfers`.
    pub fn new(
        jobs: &Maintenance,
        project: ServedProject,
        transfers: LocalTransfers,
        random: fn(&mut [u8]),
    ) -> Self {
        let activity = Arc::<ProjectActivity>::default();
        let on_chunks = activity.clone();
        project
            .received
            .set_listener(Box::new(move || on_chunks.record()));
        let on_commit = activity.clone();
        let subscribers = project.drive.subscribers();
        let _subscription = subscribers.subscribe(Box::new(move |_| on_commit.record()), None);

        Self {
            store: jobs.store.clone(),
            projects: jobs.projects.clone(),
            project,
            published: Mutex::default(),
            transfers,
            random,
            list: Mutex::default(),
            last_attempt: Mutex::default(),
            activity,
            _subscription,
        }
    }

    /// Replaces the published folders whose files are served.
    pub fn set_published(&self, folders: Vec<PublishedFiles>) {
        let mut published = Vec::new();
        for files in folders {
            let activity = self.activity.clone();
            let subscribers = files.drive().subscribers();
            let subscription = subscribers.subscribe(Box::new(move |_| activity.record()), None);
            published.push((files, subscription));
        }
        *self.published.lock() = published;
        self.activity.record();
    }

    fn published(&self) -> Vec<PublishedFiles> {
        let published = self.published.lock();
        published.iter().map(|(files, _)| files.clone()).collect()
    }

    /// Returns true if the device also serves a published folder.
    pub fn is_publishing(&self) -> bool {
        !self.published.lock().is_empty()
    }

    /// Returns the current pause, if uploads are paused or the network mode is not online.
    pub fn pause(&self) -> Option<SendingPause> {
        self.project.drive.fetcher()?.sending_pause()
    }

    /// Returns true if the user has paused `file`, in a mount or in a published folder.
    pub fn is_paused(&self, file: NodeId) -> bool {
        let catalog = &*self.project.catalog;
        let in_mount = PausedPaths::load(catalog).and_then(|paused| paused.covers(catalog, file));
        in_mount.unwrap_or(true) || self.published().iter().any(|files| files.is_paused(file))
    }

    /// Appends a cached or published chunk of `file` to `buffer`, and lists the file as being sent
    /// to `peer`. Appends nothing if the chunk is not currently served. May block on disk I/O.
    pub fn find(&self, peer: &str, file: NodeId, id: &ChunkId, buffer: &mut Vec<u8>) {
        let catalog = &*self.project.catalog;
        if self.pause().is_some() || self.is_paused(file) {
            return;
        }

        let start = buffer.len();
        self.find_cached(id, buffer);
        if buffer.len() > start
            && let Ok(node) = catalog.node(file)
        {
            let served = ServedFile {
                target: TransferTarget::Node {
                    project: self.project.id.clone(),
                    node: file.0.to_string(),
                },
                path: String::new(),
                peer: Some(peer.to_owned()),
                size_bytes: node.size_bytes(),
            };
            self.transfers.record_served(served, buffer.len() - start);
        }

        for files in self.published() {
            if buffer.len() == start {
                files.find(peer, file, id, buffer);
            }
        }
    }

    /// Like [`ServedChunks::find`], for the server, which asks for cached chunks without a file.
    pub fn find_cached(&self, id: &ChunkId, buffer: &mut Vec<u8>) {
        if self.pause().is_some() {
            return;
        }
        let is_listed = self
            .list
            .lock()
            .prefixes
            .binary_search(&id.prefix())
            .is_ok();
        // The chunk may have been evicted or be corrupt. The peer then tries another source.
        if is_listed && self.is_received(id) {
            match self.store.get(id) {
                Ok(body) => buffer.extend_from_slice(&body),
                Err(_) => self.activity.record(),
            }
        }
    }

    fn is_received(&self, id: &ChunkId) -> bool {
        let possesses = self.projects.possesses(self.project.number, id);
        possesses.unwrap_or(false)
    }

    /// Returns the cipher for a file and the slices that the peer is missing. Returns `None` if
    /// this device does not have the content, or has not sent it to the server yet.
    pub fn slices(&self, request: &SliceRequest<'_>) -> Option<(SliceCipher, Vec<ChunkId>)> {
        let found = self.project.drive.fetcher()?.slices_for(request)?;
        // Check this last, because the file may be modified in the meantime.
        let queued = MirrorStore::new(self.project.catalog.clone())
            .pending_step_count(request.node)
            .ok()?;
        (queued == 0).then_some(found)
    }

    /// Returns the encoded [`BloomFilter`] of the current list. It changes only when the set of
    /// chunks does.
    pub fn bloom_filter(&self) -> Option<Bytes> {
        self.list.lock().bloom_filter.clone()
    }

    /// Registers `listener`, which is called when the list has changed or is no longer
    /// [settled](Self::is_settled). It must not block.
    pub fn set_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.activity.listener.get_or_init(|| listener);
    }

    /// Returns true if no chunk can join the list until something happens in this project. An
    /// evicted chunk stays on a settled list until it is requested.
    pub fn is_settled(&self) -> bool {
        let count = self.activity.count.load(Ordering::SeqCst);
        let last_attempt = self.last_attempt.try_lock().and_then(|last| *last);
        last_attempt
            .is_some_and(|last| last.is_complete && last.change_token.activity_count == count)
    }

    /// Returns true if the list should be rebuilt: it may be stale, no rebuild is running, and at
    /// least `idle_factor` times the duration of the last rebuild has passed. This check is cheap.
    pub fn is_refresh_due(&self, idle_factor: u32) -> bool {
        let is_old = |last_attempt: ListAttempt| {
            last_attempt.change_token != self.change_token()
                && last_attempt.finished_at.elapsed() >= last_attempt.duration * idle_factor
        };
        let Some(last_attempt) = self.last_attempt.try_lock() else {
            return false;
        };
        last_attempt.is_none_or(is_old)
    }

    /// Rebuilds the list, unless another thread is already doing so. Reads every node in the
    /// mirror.
    pub fn refresh(&self) {
        let Some(mut last_attempt) = self.last_attempt.try_lock() else {
            return;
        };
        let start = Instant::now();
        // Read the token first, so that a chunk that arrives meanwhile leaves the list stale.
        let change_token = self.change_token();
        let listed = self.ids();
        match &listed {
            Ok((ids, _)) => self.replace_list(ids),
            Err(error) => tracing::debug!(%error, "failed to list chunks"),
        }

        *last_attempt = Some(ListAttempt {
            change_token,
            finished_at: Instant::now(),
            duration: start.elapsed(),
            is_complete: matches!(listed, Ok((_, true))),
        });
    }

    fn change_token(&self) -> ChangeToken {
        ChangeToken {
            log_bytes: self.store.log_bytes().ok(),
            lease_release_count: self.store.leases().release_count(),
            activity_count: self.activity.count.load(Ordering::SeqCst),
        }
    }

    fn replace_list(&self, ids: &[ChunkId]) {
        let mut prefixes: Vec<u64> = ids.iter().map(ChunkId::prefix).collect();
        prefixes.sort_unstable();
        let list = self.list.lock();
        if list.bloom_filter.is_some() && list.prefixes == prefixes {
            return;
        }
        drop(list);
        let mut salt = [0; 16];
        (self.random)(&mut salt);
        let bloom_filter = Some(BloomFilter::from_ids(ids, salt).to_bytes().into());
        *self.list.lock() = ChunkList {
            prefixes,
            bloom_filter,
        };
        self.activity.notify();
    }

    /// Returns the ids of the chunks to serve, plus a marker id for each published file, which
    /// tells peers that this device has the file. Also returns [`ListAttempt::is_complete`].
    fn ids(&self) -> Result<(Vec<ChunkId>, bool)> {
        if !self.is_publishing() && !self.projects.has_received_any(self.project.number)? {
            return Ok((Vec::new(), true));
        }

        // List the chunks before looking for unsent ones. The list omits leased chunks, which may
        // not be committed yet. Every listed chunk is therefore committed, and is found below if
        // its commit is unsent.
        let mut leased = Vec::new();
        let mut ids = self
            .store
            .newest_chunks(BloomFilter::MAX_CHUNKS, |id| leased.push(id))?;
        let changed: HashSet<NodeId> = MirrorStore::new(self.project.catalog.clone())
            .dirty_nodes()
            .collect::<Result<_>>()?;
        let unsent = self.project.catalog.unsent_chunks(&*self.store, &changed)?;
        ids.retain(|id| !unsent.contains(&id.prefix()) && self.is_received(id));
        for files in self.published() {
            for file in files.nodes() {
                ids.push(file_marker(file?));
            }
        }

        let is_complete = changed.is_empty() && !leased.iter().any(|id| self.is_received(id));
        Ok((ids, is_complete))
    }
}
