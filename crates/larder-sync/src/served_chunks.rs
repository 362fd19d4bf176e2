//! The chunks that a device gives to others: those of its cache that have come from the server or were sent
//! there, and those of its published folder.
//!
//! It must never give or mention a chunk that only an unsent change has: a peer could check a guess of its
//! content. So it gives only what it has listed, and lists again after changes. A mirror has a store of its
//! own, so all of this belongs to one project.

use crate::Publication;
use crate::outbox::MirrorStore;
use crate::publish::{FindChunk, published_files};
use bytes::Bytes;
use larder_core::{ChunkId, NodeId, Result};
use larder_drive::Drive;
use larder_drive::maintenance::Maintenance;
use larder_policy::NetworkMode;
use larder_policy::peers::Summary;
use larder_protocol::{SealedFile, SendingPause, SliceRequest, file_mark};
use larder_store::log::LogStore;
use larder_store::{ChunkStore, KvCatalog};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The chunks that this device gives.
pub struct GivenChunks {
    store: Arc<LogStore>,
    catalog: Arc<KvCatalog>,
    drive: Arc<Drive>,
    published: Option<FindChunk>,
    random: fn(&mut [u8]),
    list: Mutex<ChunkList>,
    /// Locked while a list is made.
    last: Mutex<Option<ListAttempt>>,
}

#[derive(Default)]
struct ChunkList {
    /// The first eight bytes of each id, in ascending order.
    prefixes: Vec<u64>,
    /// The encoded [`Summary`].
    summary: Option<Bytes>,
}

/// The last attempt to make a list.
#[derive(Clone, Copy)]
struct ListAttempt {
    /// The length of the log before it. Each change makes that another one.
    log_bytes: Option<u64>,
    ended: Instant,
    took: Duration,
}

impl GivenChunks {
    /// Gives the chunks of the mirror that `jobs` maintain, and those of its publication.
    pub fn new(jobs: &Maintenance, publication: Option<&Publication>, random: fn(&mut [u8])) -> Self {
        let Maintenance { drive, store, catalog, .. } = jobs.clone();
        let published = publication.map(Publication::finder);
        Self { store, catalog, drive, published, random, list: Mutex::default(), last: Mutex::default() }
    }

    /// Returns true if some chunks are those of a published folder.
    pub fn publishes(&self) -> bool {
        self.published.is_some()
    }

    /// Returns the present pause: sending is paused, or the network is metered or not to be used.
    pub fn pause(&self) -> Option<SendingPause> {
        let fetch = self.drive.fetching()?;
        let is_online = fetch.network_mode() == NetworkMode::Online;
        if is_online { fetch.sending_pause() } else { Some(SendingPause { until: None }) }
    }

    /// Appends a chunk, or nothing if this device does not give it now. Only a published chunk needs its
    /// `file`. May wait for the disk.
    pub fn find(&self, file: NodeId, id: &ChunkId, into: &mut Vec<u8>) {
        if self.pause().is_some() {
            return;
        }
        let is_listed = self.list.lock().prefixes.binary_search(&id.prefix()).is_ok();
        // It may have been evicted, or be damaged. The reader asks another source.
        match (is_listed.then(|| self.store.get(id)), &self.published) {
            (Some(Ok(body)), _) => into.extend_from_slice(&body),
            (_, Some(find)) => find(file, id, into),
            (_, None) => {}
        }
    }

    /// Returns the slices that a peer lacks, and what seals them. Returns `None` for a content that this
    /// device does not have, or has not sent.
    pub fn slices(&self, request: &SliceRequest<'_>) -> Option<(SealedFile, Vec<ChunkId>)> {
        let found = self.drive.fetching()?.slices_for(request)?;
        // Afterwards: the file may be changed meanwhile.
        let queued = MirrorStore::new(self.catalog.clone()).queued_times(request.of, None).ok()?;
        (queued == 0).then_some(found)
    }

    /// Returns the encoded [`Summary`] of the last list. It changes only with the chunks.
    pub fn summary(&self) -> Option<Bytes> {
        self.list.lock().summary.clone()
    }

    /// Returns true if the list may be out of date, none is being made, and the last one was made `rest`
    /// times as long ago as it took. This is cheap.
    pub fn is_due(&self, rest: u32) -> bool {
        let is_old = |last: ListAttempt| {
            last.log_bytes != self.store.log_bytes().ok() && last.ended.elapsed() >= last.took * rest
        };
        self.last.try_lock().is_some_and(|last| last.is_none_or(is_old))
    }

    /// Lists the chunks again, unless another thread does. Reads all nodes of the mirror.
    pub fn refresh(&self) {
        let Some(mut last) = self.last.try_lock() else { return };
        let began = Instant::now();
        let log_bytes = self.store.log_bytes().ok();
        match self.ids() {
            Ok(ids) => self.adopt(&ids),
            Err(error) => tracing::debug!(%error, "chunks not listed"),
        }
        *last = Some(ListAttempt { log_bytes, ended: Instant::now(), took: began.elapsed() });
    }

    fn adopt(&self, ids: &[ChunkId]) {
        let mut prefixes: Vec<u64> = ids.iter().map(ChunkId::prefix).collect();
        prefixes.sort_unstable();
        let list = self.list.lock();
        if list.summary.is_some() && list.prefixes == prefixes {
            return;
        }
        drop(list);
        let mut salt = [0; 16];
        (self.random)(&mut salt);
        let summary = Some(Summary::from_ids(ids, salt).to_bytes().into());
        *self.list.lock() = ChunkList { prefixes, summary };
    }

    /// Returns the chunks to give, and the marks of published files.
    fn ids(&self) -> Result<Vec<ChunkId>> {
        // This comes first. A chunk without a lease is part of a commit, which the next steps then see.
        let mut ids = self.store.newest_chunks(Summary::CHUNKS_MAX)?;
        let changed: Result<HashSet<NodeId>> =
            MirrorStore::new(self.catalog.clone()).marked_nodes().collect();
        let unsent = self.catalog.unsent_chunks(&*self.store, &changed?)?;
        ids.retain(|id| !unsent.contains(&id.prefix()));
        if self.publishes() {
            for file in published_files(&*self.catalog) {
                ids.push(file_mark(file?));
            }
        }
        Ok(ids)
    }
}
