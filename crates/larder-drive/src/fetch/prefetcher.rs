//! Prefetches the files that programs will probably read next, as predicted by
//! [`larder_policy::tree_prefetch`].
//!
//! A prefetched chunk stays in memory until it is read, and is stored only then, so a wrong
//! prediction never evicts anything from the cache. Both prefetching and storing happen on one
//! background thread. Reads never wait for that thread, and if storing falls behind, so does
//! prefetching.

use super::missing_chunks::BACKGROUND_TIMEOUT;
use super::readers::{Chunks, Reader};
use super::reading_process::ReadContext;
use super::{FetchState, Fetcher};
use crate::device_rules::NodePath;
use larder_core::{ChunkId, Name, Node, NodeId, Result};
use larder_policy::plan::{TransferRequest, Urgency};
use larder_policy::tree_prefetch::{
    Entry, FileRead, MAX_BYTES_PER_FILE, MAX_IDLE, Tree, TreePrefetch,
};
use larder_policy::{Amount, NetworkMode, Tick};
use larder_store::catalog::PAGE_SIZE;
use larder_store::workers::WaitQueue;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Maximum number of reads that wait for the prefetch thread. Further reads are not taken into
/// account.
const MAX_QUEUED_READS: usize = 4096;

/// The work of the prefetch thread.
#[derive(Default)]
pub(super) struct PrefetchQueue {
    state: Mutex<QueueState>,
    changed: WaitQueue,
}

#[derive(Default)]
struct QueueState {
    reads: Vec<(Tick, Reader)>,
    has_work: bool,
    is_working: bool,
}

impl PrefetchQueue {
    /// Wakes the prefetch thread.
    pub(super) fn wake(&self) {
        self.state.lock().has_work = true;
        self.changed.notify_one();
    }

    /// Returns true if the prefetch thread has handled all reads so far.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        !state.has_work && !state.is_working
    }

    /// Waits to be woken, and returns the queued reads. Returns `None` after [`MAX_IDLE`].
    fn wait(&self) -> Option<Vec<(Tick, Reader)>> {
        let mut state = self.state.lock();
        state.is_working = false;
        self.changed
            .wait_while_for(&mut state, |state| !state.has_work, MAX_IDLE);
        if !state.has_work {
            return None;
        }

        state.has_work = false;
        state.is_working = true;
        Some(std::mem::take(&mut state.reads))
    }
}

impl Fetcher {
    /// Returns true if a chunk was prefetched and has not been read yet.
    pub(crate) fn is_prefetched(&self, id: &ChunkId) -> bool {
        self.shared.fetch_buffer.is_prefetched(id)
    }

    /// Reports that a program has read a remote file, which may start prefetching its neighbors.
    pub(crate) fn record_file_read(&self, file: NodeId, context: ReadContext) {
        let shared = &*self.shared;
        if !shared.is_device() {
            return;
        }
        let Ok(process) = shared.permitted_reader(context) else {
            return;
        };
        let mut state = shared.prefetch_queue.state.lock();
        if state.reads.len() < MAX_QUEUED_READS {
            state.reads.push((
                shared.now(),
                Reader {
                    file,
                    context,
                    process,
                },
            ));
        }
        drop(state);
        shared.prefetch_queue.wake();
    }
}

impl FetchState {
    /// Prefetches files and stores the ones that are read, until shutdown.
    pub(super) fn run_prefetcher(&self) {
        let mut policy = TreePrefetch::default();
        loop {
            let reads = self.prefetch_queue.wait();
            // Read the flag before storing, so that every chunk used before shutdown is stored.
            let is_shut_down = self.scheduler.lock().is_shut_down;
            self.store_used_prefetches();
            if is_shut_down {
                return;
            }

            match reads {
                Some(reads) if self.may_prefetch() => self.prefetch_neighbors(&mut policy, reads),
                // Prefetching is currently not allowed.
                Some(_) => {}
                // Nothing was read for `MAX_IDLE`.
                None => self.fetch_buffer.drop_prefetches(),
            }
        }
    }

    fn may_prefetch(&self) -> bool {
        let mut scheduler = self.scheduler.lock();
        if scheduler.network_mode != NetworkMode::Online || scheduler.should_pause_fetches() {
            return false;
        }
        let outage = scheduler.outage.update(self.now(), self.received());
        !outage.is_active()
    }

    fn store_used_prefetches(&self) {
        let chunks = self.fetch_buffer.take_used_prefetches();
        if chunks.is_empty() {
            return;
        }
        if let Err(error) = self.chunks.put_all(&self.chunks.lease(), &chunks) {
            tracing::warn!(%error, "failed to store prefetched chunks");
        }
        for (id, _) in &chunks {
            self.fetch_buffer.remove_unstored(id);
        }
    }

    fn prefetch_neighbors(&self, policy: &mut TreePrefetch, reads: Vec<(Tick, Reader)>) {
        // Prefetches fail to arrive during a pause or an outage, or on a very slow connection. The
        // policy then starts over, with only a few files at a time.
        let has_lost_prefetches = std::mem::take(&mut self.scheduler.lock().has_lost_prefetches);
        if has_lost_prefetches {
            *policy = TreePrefetch::default();
        }
        let mut last_readers = BTreeMap::new();
        for (at, reader) in reads {
            // The file may have been deleted since.
            let Ok(read) = self.describe_read(reader.file) else {
                continue;
            };
            let program = reader
                .process
                .as_ref()
                .map(|process| process.name.clone())
                .unwrap_or_default();
            policy.record_read(at, &program, read);
            last_readers.insert(program, reader);
        }
        for (program, reader) in last_readers {
            self.request_prefetches(&policy.next_files(&program, self), &reader);
        }
    }

    fn describe_read(&self, file: NodeId) -> Result<FileRead> {
        let node = self.catalog.node(file)?;
        let size_bytes = node.size_bytes();
        let mut path = NodePath::folders(&*self.catalog, node.parent)?;
        if let Some(name) = node.name {
            path.push((file, name));
        }
        Ok(FileRead { path, size_bytes })
    }

    /// Queues all files before any call starts, so that they share calls.
    fn request_prefetches(&self, files: &[NodeId], reader: &Reader) {
        let nodes = files
            .iter()
            .filter_map(|file| self.catalog.node(*file).ok());
        let prefetches: Vec<(Chunks, Node)> = nodes
            .map(|node| (self.chunks_to_prefetch(&node), node))
            .collect();
        if prefetches.is_empty() {
            return;
        }

        let mut scheduler = self.scheduler.lock();
        if scheduler.downloads.is_paused(reader) {
            scheduler.has_lost_prefetches = true;
            return;
        }

        let now = self.now();
        for (chunks, node) in prefetches {
            let ids = chunks.iter().map(|(id, _)| *id).collect();
            let transfer = TransferRequest {
                job: scheduler.new_job(),
                urgency: Urgency::Prefetch,
                file: node.id,
                may_share_call: self.may_share_call(node.size_bytes()),
                chunks,
                already_local: Amount::default(),
                deadline: Some(now.after(BACKGROUND_TIMEOUT)),
                ttl: None,
            };
            let Ok(job) = scheduler.transfer(now, transfer) else {
                break;
            };
            let reader = Reader {
                file: node.id,
                ..reader.clone()
            };
            scheduler.prefetches.add(job, reader, ids, None);
        }
        self.pump(&mut scheduler);
    }

    /// Returns the chunks at the start of a file that are neither on this device nor being fetched.
    fn chunks_to_prefetch(&self, file: &Node) -> Chunks {
        // A file with manifest pages has about 16 MiB or more. Downloading it takes far longer than
        // the round trips that prefetching would save.
        let Some(root) = file.manifest_root().filter(|root| root.depth == 0) else {
            return Chunks::new();
        };

        let mut chunks = Chunks::new();
        let mut offset = 0;
        for extent in &root.extents {
            if offset < MAX_BYTES_PER_FILE
                && !extent.id.is_hole()
                && let Ok(len) = u32::try_from(extent.len_bytes)
            {
                chunks.push((extent.id, len));
            }
            offset = extent.len_bytes.saturating_add(offset);
        }

        let scheduler = self.scheduler.lock();
        // Skip a requested file, because prefetching would bypass its priority, pause and rate
        // limit.
        if scheduler.requested.get(file.id).is_some() {
            return Chunks::new();
        }

        // A chunk moves from the planner to the fetch buffer to the store, so checking in that
        // order cannot miss it.
        chunks.retain(|(id, _)| !scheduler.planner.is_needed(id));
        drop(scheduler);

        // Unlike `missing`, `lengths` does not mark chunks as recently used.
        let is_unstored = |id| {
            self.chunks
                .lengths(&[id])
                .is_ok_and(|lengths| lengths == [None])
        };
        chunks.retain(|(id, _)| !self.fetch_buffer.contains(id) && is_unstored(*id));
        chunks
    }
}

/// The catalog hides what selective sync excludes. Errors are ignored, because prefetching is
/// optional.
impl Tree for FetchState {
    fn entries(&self, folder: NodeId, after: Option<&Name>) -> Vec<Entry> {
        let mut entries = Vec::new();
        let page = self.catalog.list_local(folder, after, PAGE_SIZE);
        for entry in page.unwrap_or_default() {
            let size_bytes = if entry.node.is_folder() {
                None
            } else {
                Some(entry.node.size_bytes())
            };
            entries.push(Entry {
                name: entry.name,
                node: entry.node.id,
                size_bytes,
            });
        }
        entries
    }

    fn is_missing(&self, file: NodeId) -> bool {
        self.catalog
            .node(file)
            .is_ok_and(|node| !self.chunks_to_prefetch(&node).is_empty())
    }
}
