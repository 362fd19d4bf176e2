//! Prefetches the files that programs will probably read next, as predicted by
//! [`larder_policy::tree_prefetch`].
//!
//! A prefetched chunk stays in memory until it is read, and is stored only then, so a wrong
//! prediction never evicts anything from the cache. Both prefetching and storing happen in one
//! background task. Reads never wait for that task, and if storing falls behind, so does
//! prefetching.

use super::readers::{Chunks, Reader};
use super::reading_process::ReadContext;
use super::slices::{self, ChunkPart};
use super::{BACKGROUND_TIMEOUT, FetchState, Fetcher, PAGE_BYTES, local_page};
use crate::device_rules::NodePath;
use larder_core::manifest::LocatedExtent;
use larder_core::{ChunkId, LazyManifest, ManifestEntry, ManifestRoot, Name, NodeId, Result};
use larder_device_proto::ChunkSlice;
use larder_policy::plan::{TransferRequest, Urgency};
use larder_policy::slicing;
use larder_policy::tree_prefetch::{
    Entry, FileRead, MAX_IDLE, Portion, ReadProgress, Tree, TreePrefetch,
};
use larder_policy::{Amount, NetworkMode, Tick};
use larder_store::catalog::PAGE_SIZE;
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

/// Maximum number of reads that wait for the prefetch task. Further reads are not taken into
/// account.
const MAX_QUEUED_READS: usize = 4096;

static POOL: Pool = Pool::new("larder-prefetch", 4, 16);

/// What has been read of one open file, and by whom.
#[derive(Default)]
pub(crate) struct FileReads {
    progress: ReadProgress,
    /// The first reader that needed the server. It may have exited by the time the file is closed.
    reader: Option<Reader>,
}

/// What is missing for a portion of a file.
struct Prefetch {
    chunks: Chunks,
    slices: Vec<ChunkSlice>,
    /// The manifest pages that have to arrive before the rest of the portion can be requested.
    pages: Vec<ChunkId>,
    may_share_call: bool,
}

/// A prefetch that continues once its manifest pages have arrived.
struct AwaitedPages {
    reader: Reader,
    portion: Portion,
    pages: Vec<ChunkId>,
}

/// The work of the prefetch task.
pub(super) struct PrefetchQueue {
    state: Mutex<QueueState>,
    pub(super) task: Task,
}

/// What the prefetch task remembers between its steps.
#[derive(Default)]
pub(super) struct Prefetcher {
    policy: TreePrefetch,
    /// When unread prefetches and slices are dropped.
    expires_at: Option<Instant>,
}

#[derive(Default)]
struct QueueState {
    reads: Vec<(Tick, Reader, Portion)>,
    awaited: Vec<AwaitedPages>,
    has_work: bool,
    is_working: bool,
}

impl PrefetchQueue {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::default(),
            task: Task::new(&POOL),
        }
    }

    /// Makes sure that a slice that has just arrived does not stay in memory forever.
    pub(super) fn schedule_expiry(&self) {
        self.task.wake_at(Instant::now() + MAX_IDLE);
    }

    /// Wakes the prefetch task.
    pub(super) fn wake(&self) {
        self.state.lock().has_work = true;
        self.task.wake();
    }

    /// Wakes the prefetch task if a chunk that has just arrived may be an awaited page.
    pub(super) fn record_arrival(&self) {
        let is_awaiting = !self.state.lock().awaited.is_empty();
        if is_awaiting {
            self.wake();
        }
    }

    /// Returns true if the prefetch task has handled all reads so far.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        !state.has_work && !state.is_working
    }

    /// Returns the queued reads, or `None` if there is no work.
    fn take_work(&self) -> Option<Vec<(Tick, Reader, Portion)>> {
        let mut state = self.state.lock();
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

    /// Records a read in a file of `size_bytes`, which may start prefetching the file's neighbors.
    /// `remote` has the file and the reader if the read needed the server, or prefetched data.
    pub(crate) fn record_read(
        &self,
        reads: &mut FileReads,
        range: &Range<u64>,
        size_bytes: u64,
        remote: Option<(NodeId, ReadContext)>,
    ) {
        let shared = &*self.shared;
        if !shared.is_device() {
            return;
        }
        if reads.reader.is_none()
            && let Some((file, context)) = remote
            && let Ok(process) = shared.permitted_reader(context)
        {
            reads.reader = Some(Reader {
                file,
                context,
                process,
            });
        }

        if remote.is_some_and(|(_, context)| context.is_type_detection(range)) {
            return reads.progress.record_type_detection(range.end);
        }
        let counts_as_read = reads.progress.record(range, size_bytes, remote.is_some());
        if counts_as_read && let Some(reader) = reads.reader.clone() {
            shared.queue_read(reader, Portion::WHOLE);
        }
    }

    /// Records that a file was closed, which may start prefetching the headers of its neighbors.
    pub(crate) fn record_close(&self, reads: &mut FileReads) {
        if let Some(portion) = reads.progress.scanned_headers()
            && let Some(reader) = reads.reader.take()
        {
            self.shared.queue_read(reader, portion);
        }
    }
}

impl FetchState {
    fn queue_read(&self, reader: Reader, portion: Portion) {
        let mut state = self.prefetch_queue.state.lock();
        if state.reads.len() < MAX_QUEUED_READS {
            state.reads.push((self.now(), reader, portion));
        }
        drop(state);
        self.prefetch_queue.wake();
    }

    /// Prefetches files and stores the ones that were read. Returns when the others expire.
    pub(super) fn prefetch(&self, prefetcher: &mut Prefetcher) -> Option<Instant> {
        let reads = self.prefetch_queue.take_work();
        self.store_used_prefetches();

        let now = Instant::now();
        if let Some(reads) = reads {
            let is_shut_down = self.scheduler.lock().is_shut_down;
            if !is_shut_down && self.may_prefetch() {
                self.prefetch_neighbors(&mut prefetcher.policy, reads);
            }
            self.prefetch_queue.state.lock().is_working = false;
            prefetcher.expires_at = Some(now + MAX_IDLE);
        } else if prefetcher.expires_at.is_none_or(|at| at <= now) {
            self.fetch_buffer.drop_prefetches();
            prefetcher.expires_at = None;
        }
        prefetcher.expires_at
    }

    fn may_prefetch(&self) -> bool {
        let mut scheduler = self.scheduler.lock();
        if scheduler.network_mode != NetworkMode::Online || scheduler.should_pause_fetches() {
            return false;
        }
        let outage = scheduler.outage.update(self.now(), self.received());
        !outage.is_active()
    }

    pub(super) fn store_used_prefetches(&self) {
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

    fn prefetch_neighbors(&self, policy: &mut TreePrefetch, reads: Vec<(Tick, Reader, Portion)>) {
        // Prefetches fail to arrive during a pause or an outage, or on a very slow connection. The
        // policy then starts over, with only a few files at a time.
        let has_lost_prefetches = std::mem::take(&mut self.scheduler.lock().has_lost_prefetches);
        if has_lost_prefetches {
            *policy = TreePrefetch::default();
        }
        let mut last_readers = BTreeMap::new();
        for (at, reader, portion) in reads {
            // The file may have been deleted since.
            let Ok(read) = self.describe_read(reader.file, portion) else {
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

        let mut wanted = self.take_arrived_pages();
        for (program, reader) in last_readers {
            for (file, portion) in policy.next_files(&program, self, self.round_trip_bytes()) {
                wanted.push((
                    Reader {
                        file,
                        ..reader.clone()
                    },
                    portion,
                ));
            }
        }
        self.request_prefetches(wanted);
    }

    /// Returns how much more the line can carry in the next round trip. A batch of that size takes
    /// two round trips to arrive, so two of them keep the line full.
    fn round_trip_bytes(&self) -> u64 {
        let scheduler = self.scheduler.lock();
        let bytes = scheduler.bandwidth_delay.bytes();
        bytes.min((2 * bytes).saturating_sub(scheduler.planner.prefetching_bytes()))
    }

    /// Returns the prefetches whose manifest pages have arrived, and drops those that have failed.
    fn take_arrived_pages(&self) -> Vec<(Reader, Portion)> {
        let scheduler = self.scheduler.lock();
        let mut state = self.prefetch_queue.state.lock();
        let is_finished = |awaited: &mut AwaitedPages| {
            !awaited
                .pages
                .iter()
                .any(|id| scheduler.planner.is_wanted(id))
        };

        let mut arrived = Vec::new();
        for awaited in state.awaited.extract_if(.., is_finished) {
            if awaited
                .pages
                .iter()
                .all(|id| self.fetch_buffer.contains(id))
            {
                arrived.push((awaited.reader, awaited.portion));
            }
        }
        arrived
    }

    fn describe_read(&self, file: NodeId, portion: Portion) -> Result<FileRead> {
        let node = self.catalog.node(file)?;
        let size_bytes = node.size_bytes();
        let mut path = NodePath::folders(&*self.catalog, node.parent)?;
        if let Some(name) = node.name {
            path.push((file, name));
        }
        Ok(FileRead {
            path,
            size_bytes,
            portion,
        })
    }

    /// Queues all files before any call starts, so that they share calls.
    fn request_prefetches(&self, wanted: Vec<(Reader, Portion)>) {
        let prefetches: Vec<Option<Prefetch>> = wanted
            .iter()
            .map(|(reader, portion)| self.plan_prefetch(reader.file, *portion))
            .collect();

        let mut scheduler = self.scheduler.lock();
        let now = self.now();
        for ((reader, portion), prefetch) in wanted.into_iter().zip(prefetches) {
            let Some(prefetch) = prefetch else { continue };
            if scheduler.downloads.is_paused(&reader) {
                scheduler.has_lost_prefetches = true;
                continue;
            }

            let ids = prefetch.chunks.iter().map(|(id, _)| *id).collect();
            scheduler.register_slices(&prefetch.slices);
            let transfer = TransferRequest {
                job: scheduler.new_job(),
                urgency: Urgency::Prefetch,
                file: reader.file,
                may_share_call: prefetch.may_share_call,
                chunks: prefetch.chunks,
                already_local: Amount::default(),
                deadline: Some(now.after(BACKGROUND_TIMEOUT)),
                ttl: None,
            };
            let Ok(job) = scheduler.transfer(now, transfer) else {
                break;
            };
            scheduler.prefetches.add(job, reader.clone(), ids, None);

            if !prefetch.pages.is_empty() {
                let awaited = AwaitedPages {
                    reader,
                    portion,
                    pages: prefetch.pages,
                };
                self.prefetch_queue.state.lock().awaited.push(awaited);
            }
        }
        self.pump(&mut scheduler);
    }

    /// Returns what is neither on this device nor being fetched of a portion, if there is anything.
    fn plan_prefetch(&self, file: NodeId, portion: Portion) -> Option<Prefetch> {
        let node = self.catalog.node(file).ok()?;
        let root = node.manifest_root()?;
        // A file with manifest pages has about 16 MiB or more. Downloading all of it takes far
        // longer than the round trips that prefetching would save.
        let is_header_scan = portion != Portion::WHOLE;
        if root.depth > 0 && !is_header_scan {
            return None;
        }

        let (mut parts, pages) = self.locate(root, portion).ok()?;
        let mut chunks: Chunks = pages.iter().map(|id| (*id, PAGE_BYTES)).collect();
        chunks.extend(parts.iter().map(|part| (part.chunk, part.chunk_bytes)));

        let scheduler = self.scheduler.lock();
        // Skip a requested file, because prefetching would bypass its priority, pause and rate
        // limit.
        if scheduler.requested.get(file).is_some() {
            return None;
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

        let mut slices = Vec::new();
        let is_large = root.size_bytes >= slicing::MIN_FILE_BYTES;
        if portion.is_type_detection || (is_header_scan && is_large) {
            parts.retain(|part| chunks.contains(&(part.chunk, part.chunk_bytes)));
            let scheduler = self.scheduler.lock();
            let is_known = |id: &ChunkId| self.is_known(&scheduler, id);
            slices = slices::replace_with_slices(&mut chunks, &parts, is_known);
            chunks.retain(|(id, _)| !is_known(id));
        }

        if chunks.is_empty() {
            return None;
        }
        Some(Prefetch {
            chunks,
            slices,
            pages,
            may_share_call: is_header_scan || self.may_share_call(root.size_bytes),
        })
    }

    /// Returns the parts of chunks that make up a portion, and the missing pages that list more.
    fn locate(
        &self,
        root: &ManifestRoot,
        portion: Portion,
    ) -> Result<(Vec<ChunkPart>, Vec<ChunkId>)> {
        let mut manifest = LazyManifest::new(root)?;
        let mut parts = Vec::new();
        let mut pages = Vec::new();
        for range in portion.ranges(root.size_bytes) {
            if range.is_empty() {
                continue;
            }
            for _ in 0..root.depth {
                manifest.expand_pages(&range, |id| match self.fetch_buffer.peek(id) {
                    None => local_page(&*self.chunks, id),
                    page => Ok(page),
                })?;
            }

            let entries = manifest.locate(range.start);
            for entry in entries.take_while(|entry| entry.located().start < range.end) {
                let LocatedExtent { start, extent } = entry.located();
                if let ManifestEntry::Page(_) = entry {
                    pages.push(extent.id);
                } else if let Some(chunk) = entry.chunk()
                    && let Ok(chunk_bytes) = u32::try_from(extent.len_bytes)
                {
                    let end = extent.len_bytes.min(range.end - start);
                    parts.push(ChunkPart {
                        chunk,
                        chunk_bytes,
                        range: range.start.saturating_sub(start) as usize..end as usize,
                    });
                }
            }
        }

        pages.dedup();
        Ok((parts, pages))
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

    fn is_missing(&self, file: NodeId, portion: Portion) -> bool {
        self.plan_prefetch(file, portion).is_some()
    }
}
