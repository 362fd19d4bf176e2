//! Downloads chunks that are not on this device from the server.
//!
//! All chunk requests, whether from reads, read-ahead, prefetching or explicit user requests, go
//! through one planner ([`larder_policy::plan`]). Shared thread pools execute the planner's calls.
//! A worker verifies each chunk, completes the reads waiting for it, and then stores it. Reads
//! complete through callbacks, so a waiting read does not occupy a thread.
//!
//! - `scheduler` owns the planner and hands each call to the next idle worker, and `calls`
//!   executes it.
//! - `missing_chunks` starts reads, `readers` tracks waiting reads, and `fetch_buffer` holds
//!   fetched chunks until they are read. `prefetcher` fetches the files that a program will
//!   probably read next. `downloads` reports and pauses these reads, program by program.
//! - `slices` lets small reads fetch less than a chunk, and `documents` fetches the rest later.
//! - `requested_files` tracks the state of each requested file. `commands` applies user commands to
//!   it, `planner_feed` passes missing chunks to the planner, `progress` reports progress, and
//!   `records` persists the requests. `failures` lists those that cannot proceed, and `obstacles`
//!   tracks what holds up all of them.
//! - `residency` determines how much of a file is local, and `file_chunks` which stored chunks it may
//!   use. `network_mode` stops fetches when network use is restricted.
//! - `focused_sync` exchanges a file's missing chunks with peers.
//! - `paused_paths` lists the files and folders whose transfers are paused.
//! - `pinned_files` requests the files that rules pin to this device.
//! - `source` abstracts where chunks come from. On a server, the sources are the project's host
//!   devices.
//! - `reading_process` identifies the reading process, and `causes` records why data was fetched.
//!
//! See `docs/design/devices.md`.

mod calls;
mod causes;
mod commands;
mod documents;
mod downloads;
mod failures;
mod fetch_buffer;
mod file_chunks;
mod focused_sync;
mod missing_chunks;
mod network_mode;
mod obstacles;
mod paused_paths;
mod pinned_files;
mod planner_feed;
mod prefetcher;
mod progress;
mod readers;
mod reading_process;
mod records;
mod requested_files;
mod residency;
mod scheduler;
mod slices;
mod source;

pub use causes::{Cause, FetchReason};
pub use commands::{FetchCommand, FetchSummary, GateSource, MAX_REQUESTED_FILES};
pub(crate) use documents::FileUse;
pub use downloads::{Download, is_at_or_below};
pub use failures::FailedFetch;
pub use fetch_buffer::PrefetchCounts;
pub use file_chunks::FileChunks;
pub(crate) use missing_chunks::MissingChunks;
pub use obstacles::{FetchFailure, TRANSIENT_PATIENCE};
pub use paused_paths::{Pause, PausedPaths};
pub use pinned_files::{PinOutcome, PinnedFetches};
pub(crate) use prefetcher::FileReads;
pub use progress::{FetchCounts, FetchReport, FileFetch};
pub(crate) use readers::{ChunkBodies, Chunks};
pub use reading_process::{INDEXERS, ProcessLookup, ReadContext, ReadingProcess};
pub use residency::{FileResidency, LocalState};
pub(crate) use residency::{PAGE_BYTES, file_residency, local_page};
pub(crate) use slices::ChunkPart;
pub use source::ChunkSource;

use crate::{Clock, DriveDeps, Stoppable, Worker};
use causes::Causes;
use documents::Documents;
use fetch_buffer::FetchBuffer;
use larder_core::{Error, NodeId, Result, Stop};
use larder_device_proto::{MAX_FETCH_CHUNKS, Origin};
use larder_policy::plan::{MAX_IN_FLIGHT, MAX_SHARED_CALL_CHUNKS};
use larder_policy::{NetworkMode, Tick};
use larder_store::workers::{Pool, Task};
use larder_store::{Catalog, ChunkStore};
use parking_lot::{Mutex, RwLock};
use prefetcher::{PrefetchQueue, Prefetcher};
use readers::Reader;
use records::RecordWriter;
use requested_files::RequestedFiles;
use scheduler::{Lane, Scheduler};
use source::ServerChunks;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

/// Number of chunks requested in one call (about 8 MiB).
const CHUNKS_PER_CALL: usize = 32;
/// Deadline for fetching a chunk that no application is waiting for.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// Files below this size share calls. A larger file is worth a request of its own, which can be
/// paused and canceled without affecting other files.
const SHARED_FILE_BYTES: u64 = 256 << 10;
const _: () = assert!(MAX_SHARED_CALL_CHUNKS <= MAX_FETCH_CHUNKS);

/// Runs the calls that applications cause. A read must never wait for another project's calls, so
/// the limit is only a safeguard.
static READ_POOL: Pool = Pool::new("larder-read", 1024, 1024);
/// Runs the calls for pins and requested files.
static BULK_POOL: Pool = Pool::new("larder-fetch", 2 * MAX_IN_FLIGHT, 8 * MAX_IN_FLIGHT);
static TIMER_POOL: Pool = Pool::new("larder-fetch-time", 2, 16);
static FEED_POOL: Pool = Pool::new("larder-fetch-feed", 2, 16);

/// User settings for fetching.
#[derive(Clone, Copy, Debug)]
pub struct FetchSettings {
    /// Time limit for a read that waits for the server.
    pub deadline: Duration,
}

/// Fetches chunks from a server.
pub struct Fetcher {
    shared: Arc<FetchState>,
    workers: Vec<Worker<FetchState>>,
}

struct FetchState {
    source: Arc<dyn ChunkSource>,
    /// On a device, the server behind `source`. Unlike `source`, it offers access to peers, and
    /// calls that span several files, which prefetching depends on. `None` on a server, which
    /// fetches from host devices.
    server: Option<Arc<dyn Origin>>,
    chunks: Arc<dyn ChunkStore>,
    fetch_buffer: FetchBuffer,
    prefetch_queue: PrefetchQueue,
    documents: Documents,
    /// Number of consecutive chunks that arrived in quick succession.
    quick_arrivals: AtomicU32,
    catalog: Arc<dyn Catalog>,
    clock: Clock,
    random: fn(&mut [u8]),
    /// Time limit for a read that waits for the server.
    deadline: Duration,
    started: Instant,
    scheduler: Mutex<Scheduler>,
    /// Names of the programs that may read only local chunks. Nothing is fetched for them.
    blocked_programs: RwLock<Vec<String>>,
    gate: RwLock<Option<GateSource>>,
    /// Called whenever a read starts to wait for the server.
    read_listener: RwLock<Box<dyn Fn() + Send + Sync>>,
    /// Called whenever a read finds a damaged chunk on this device.
    damage_listener: RwLock<Box<dyn Fn() + Send + Sync>>,
    causes: Mutex<Causes>,
    records: RecordWriter,
    /// The workers of [`Lane::Read`].
    read_tasks: [Task; MAX_IN_FLIGHT],
    /// The workers of [`Lane::Bulk`].
    bulk_tasks: [Task; MAX_IN_FLIGHT],
    /// Woken when the next planner or read deadline moves earlier.
    timer_task: Task,
    /// Woken when a requested file is ready to be scanned for missing chunks.
    feed_task: Task,
    /// Cancels a running scan on shutdown.
    shutdown: Stop,
}

impl Fetcher {
    /// Starts fetching from `origin` into the chunk store of `deps`, and resumes the requests that
    /// its catalog recorded, as far as `mode` allows.
    pub fn start(
        origin: Arc<dyn Origin>,
        deps: &DriveDeps,
        settings: FetchSettings,
        mode: NetworkMode,
    ) -> Result<Self> {
        let source = Arc::new(ServerChunks(origin.clone()));
        Self::spawn(source, Some(origin), deps, settings, mode)
    }

    /// Like [`Fetcher::start`], on a server that fetches from a project's host devices.
    pub(crate) fn start_for_hosts(
        hosts: Arc<dyn ChunkSource>,
        deps: &DriveDeps,
        settings: FetchSettings,
    ) -> Result<Self> {
        Self::spawn(hosts, None, deps, settings, NetworkMode::Online)
    }

    fn spawn(
        source: Arc<dyn ChunkSource>,
        server: Option<Arc<dyn Origin>>,
        deps: &DriveDeps,
        settings: FetchSettings,
        mode: NetworkMode,
    ) -> Result<Self> {
        let retries_failures = server.is_some();
        let requested = RequestedFiles::new(records::load(&*deps.catalog)?, retries_failures);
        let scheduler = Scheduler::new(settings, mode, requested);
        let shared = Arc::new(FetchState {
            source,
            server,
            chunks: deps.chunks.clone(),
            fetch_buffer: FetchBuffer::default(),
            prefetch_queue: PrefetchQueue::new(),
            documents: Documents::new(),
            quick_arrivals: AtomicU32::new(0),
            catalog: deps.catalog.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            deadline: settings.deadline,
            started: Instant::now(),
            scheduler: Mutex::new(scheduler),
            blocked_programs: RwLock::new(INDEXERS.map(str::to_owned).to_vec()),
            gate: RwLock::default(),
            read_listener: RwLock::new(Box::new(|| {})),
            damage_listener: RwLock::new(Box::new(|| {})),
            causes: Mutex::default(),
            records: RecordWriter::new(deps),
            read_tasks: std::array::from_fn(|_| Task::new(&READ_POOL)),
            bulk_tasks: std::array::from_fn(|_| Task::new(&BULK_POOL)),
            timer_task: Task::new(&TIMER_POOL),
            feed_task: Task::new(&FEED_POOL),
            shutdown: Stop::new(),
        });

        let mut workers = vec![
            Worker::attach(shared.timer_task, &shared, FetchState::fire_timers)?,
            Worker::attach(shared.feed_task, &shared, FetchState::feed_planner)?,
        ];
        for lane in [Lane::Read, Lane::Bulk] {
            for &task in shared.call_tasks(lane) {
                let step = move |state: &FetchState| state.run_next_call(lane);
                workers.push(Worker::attach(task, &shared, step)?);
            }
        }
        if shared.is_device() {
            let mut prefetcher = Prefetcher::default();
            let step = move |state: &FetchState| state.prefetch(&mut prefetcher);
            workers.push(Worker::attach(shared.prefetch_queue.task, &shared, step)?);
            let step = FetchState::complete_documents;
            workers.push(Worker::attach(shared.documents.task, &shared, step)?);
        }
        shared.feed_task.wake();

        Ok(Self { shared, workers })
    }

    /// Replaces the list of programs whose reads never trigger a fetch, which is [`INDEXERS`] by
    /// default. The waiting and held reads of these programs fail.
    pub fn set_blocked_programs(&self, names: &[String]) {
        let shared = &*self.shared;
        *shared.blocked_programs.write() = names.to_vec();

        let error = Error::denied("the program is blocked from downloading");
        let is_blocked = |reader: &Reader| {
            let process = reader.process.as_ref();
            process.is_some_and(|process| process.is_one_of(names))
        };
        let mut scheduler = shared.scheduler.lock();
        let (reads, mut events) = scheduler.readers.interrupt(is_blocked);
        events.extend(scheduler.prefetches.cancel(is_blocked));
        for event in events {
            scheduler.dispatch(shared.now(), event);
        }

        let was_read = |file| reads.iter().any(|read| read.reader.file == file);
        shared.documents.detector.lock().dismiss(was_read);

        scheduler.fail_pending(reads, &error);
        scheduler.fail_held_reads(&error, |process| process.is_one_of(names));
        shared.pump(&mut scheduler);
    }

    /// Calls `listener` whenever a read starts to wait for the server. It must not block.
    pub fn set_read_listener(&self, listener: impl Fn() + Send + Sync + 'static) {
        *self.shared.read_listener.write() = Box::new(listener);
    }

    /// Returns true if nothing may be fetched for `process`.
    pub(crate) fn is_blocked(&self, process: &ReadingProcess) -> bool {
        process.is_one_of(&self.shared.blocked_programs.read())
    }

    /// Stops fetching. Pending and future reads of missing chunks fail.
    pub fn shut_down(&self) {
        self.shared.stop();
        self.shared.save_documents();
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.workers.clear();
        // The prefetch task may have stopped before it could store the last chunks that were read.
        self.shared.store_used_prefetches();
    }
}

impl Stoppable for FetchState {
    fn stop(&self) {
        let mut scheduler = self.scheduler.lock();
        scheduler.is_shut_down = true;
        scheduler.fail_reads(self.now(), Some(&shutdown_error()), |_| true);
        scheduler.fail_held_reads(&shutdown_error(), |_| true);
        self.run_callbacks(&mut scheduler);
        drop(scheduler);
        self.source.shut_down();
        self.shutdown.set();
    }
}

impl FetchState {
    /// Returns true on a device, which fetches from its server. A server fetches from host devices.
    fn is_device(&self) -> bool {
        self.server.is_some()
    }

    /// Returns the stored chunks that `file` may use.
    fn chunks_of(&self, file: NodeId) -> Result<FileChunks<'_>> {
        FileChunks::of(&*self.catalog, &*self.chunks, file)
    }

    /// Returns the time in the planner's unit.
    fn now(&self) -> Tick {
        Tick(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    /// Returns a counter that increases whenever data arrives from the server.
    fn received(&self) -> u64 {
        self.server.as_deref().map_or(0, Origin::received_counter)
    }

    /// Returns true if a file of this size may be fetched in one call with other files.
    fn may_share_call(&self, file_bytes: u64) -> bool {
        file_bytes < SHARED_FILE_BYTES && self.is_device()
    }

    fn instant(&self, tick: Tick) -> Instant {
        self.started + Duration::from_nanos(tick.0)
    }
}

fn shutdown_error() -> Error {
    Error::unavailable("the mount is shutting down")
}

fn sleep_error() -> Error {
    Error::unavailable("this machine is going to sleep")
}
