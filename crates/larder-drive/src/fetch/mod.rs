//! Fetches chunks that are not on this device from the server.
//!
//! All requests for chunks go through one planner ([`larder_policy::plan`]): those of reads, of readahead,
//! and for files that a user requested. A few threads carry out the calls that the planner starts. Such a
//! thread verifies a chunk, answers the reads that waited for it, and then stores it. No thread waits for a
//! read.
//!
//! - `scheduler` owns the planner, `idle_threads` chooses the thread for its next call, and `calls` carries
//!   that out. `reader` begins reads, `readers` holds those that wait, and `prefetch_buffer` keeps what was
//!   fetched ahead of them until it is read.
//! - `requested_files` holds the state of each requested file. `orders` changes it, `planner_feed` passes
//!   missing chunks to the planner, `progress` reports on it, and `records` keeps it across restarts.
//! - `residency` finds out what of a file is on this device. `network_mode` stops fetches where the network
//!   may not be used.
//! - `focused_sync` gets what a requested file lacks from a neighbour, and finds what neighbours lack.
//! - `pinned_files` adds the files that rules keep on this device.
//! - `source` is where chunks come from. On a server, these are the devices that hold contents of a project.
//! - `reading_program` identifies the reading process, and `causes` remembers why something was fetched.
//!
//! See `docs/design/devices.md`.

mod calls;
mod causes;
mod focused_sync;
mod idle_threads;
mod network_mode;
mod orders;
mod pinned_files;
mod planner_feed;
mod prefetch_buffer;
mod progress;
mod reader;
mod readers;
mod reading_program;
mod records;
mod requested_files;
mod residency;
mod scheduler;
mod source;

pub use causes::{Cause, FetchReason};
pub use orders::{FILES_MAX, FetchOrder, FetchSummary, SendingTimes};
pub use pinned_files::Pinned;
pub use progress::{FetchCounts, FileFetch, Report};
pub(crate) use reader::{Chunks, MissingChunks};
pub(crate) use readers::Bodies;
pub use reading_program::{INDEXERS, Program, ReadContext, Threads};
pub use records::Switches;
pub use residency::{FileResidency, LocalState};
pub(crate) use residency::{PAGE_BYTES, page_here, residency_of};
pub use source::ChunkSource;

use crate::{Clock, DriveParts, Stoppable, Worker};
use causes::Causes;
use idle_threads::IdleThreads;
use larder_core::{Error, Result, Stop};
use larder_policy::Tick;
use larder_policy::plan::IN_FLIGHT_MAX;
use larder_protocol::Origin;
use larder_store::{Catalog, ChunkStore};
use parking_lot::{Condvar, Mutex, RwLock};
use prefetch_buffer::PrefetchBuffer;
use records::RecordWriter;
use scheduler::Scheduler;
use source::ServerChunks;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

/// Chunks requested in one call: about 8 MiB.
const BATCH: usize = 32;
/// Connections that are opened at the start. The first read of a long file needs two: it requests its data
/// while the manifest is being stored.
const PREPARED: usize = 2;

/// User settings for fetching.
#[derive(Clone, Copy, Debug)]
pub struct FetchSettings {
    /// Time limit for a read that waits for the server.
    pub deadline: Duration,
    /// If true, a pause also blocks reads of the paused files; otherwise those reads continue.
    pub pause_holds_readers: bool,
}

/// Fetches chunks from a server.
pub struct Fetch {
    shared: Arc<FetchState>,
    _workers: Vec<Worker<FetchState>>,
}

struct FetchState {
    source: Arc<dyn ChunkSource>,
    chunks: Arc<dyn ChunkStore>,
    prefetch_buffer: PrefetchBuffer,
    /// The number of chunks in a row that followed one another quickly.
    quick_chunks: AtomicU32,
    catalog: Arc<dyn Catalog>,
    clock: Clock,
    random: fn(&mut [u8]),
    /// Time limit for a read that waits for the server.
    deadline: Duration,
    started: Instant,
    scheduler: Mutex<Scheduler>,
    /// Programs that read only chunks on this device; nothing is fetched for them.
    indexers: RwLock<Vec<String>>,
    sending_times: RwLock<SendingTimes>,
    causes: Mutex<Causes>,
    records: RecordWriter,
    /// The threads that wait for a call.
    idle: IdleThreads,
    /// Signalled when the planner or a read has to end earlier than expected.
    timer_cv: Condvar,
    /// Signalled when a requested file may be surveyed.
    feed_cv: Condvar,
    /// Cancels a survey when fetching ends.
    ending: Stop,
}

impl Fetch {
    /// Starts fetching from `origin` into the chunk store of `parts`, and resumes the requests that its
    /// catalog recorded.
    pub fn start(origin: Arc<dyn Origin>, parts: &DriveParts, settings: FetchSettings) -> Result<Self> {
        Self::start_from(Arc::new(ServerChunks(origin)), parts, settings)
    }

    /// Does the same for chunks from another source than a server.
    pub fn start_from(
        source: Arc<dyn ChunkSource>,
        parts: &DriveParts,
        settings: FetchSettings,
    ) -> Result<Self> {
        let scheduler = Scheduler::new(settings, records::load(&*parts.catalog)?.into());
        let shared = Arc::new(FetchState {
            source,
            chunks: parts.chunks.clone(),
            prefetch_buffer: PrefetchBuffer::default(),
            quick_chunks: AtomicU32::new(0),
            catalog: parts.catalog.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            deadline: settings.deadline,
            started: Instant::now(),
            scheduler: Mutex::new(scheduler),
            indexers: RwLock::new(INDEXERS.map(str::to_owned).to_vec()),
            sending_times: RwLock::new(Box::new(|| None)),
            causes: Mutex::default(),
            records: RecordWriter::new(parts),
            idle: IdleThreads::default(),
            timer_cv: Condvar::new(),
            feed_cv: Condvar::new(),
            ending: Stop::new(),
        });
        let mut workers = Vec::with_capacity(IN_FLIGHT_MAX + 2);
        for number in 0..IN_FLIGHT_MAX {
            let run = move |state: &FetchState| {
                if number < PREPARED {
                    state.source.prepare();
                }
                state.work();
            };
            workers.push(Worker::spawn("larder-fetch", &shared, run)?);
        }
        workers.push(Worker::spawn("larder-fetch-time", &shared, FetchState::run_timers)?);
        workers.push(Worker::spawn("larder-fetch-feed", &shared, FetchState::feed)?);
        Ok(Self { shared, _workers: workers })
    }

    /// Replaces [`INDEXERS`], the programs that read only chunks on this device.
    pub fn set_indexers(&self, names: Vec<String>) {
        *self.shared.indexers.write() = names;
    }

    /// Ends fetching. Present and later readers get an error.
    pub fn end(&self) {
        self.shared.stop();
    }
}

impl Stoppable for FetchState {
    fn stop(&self) {
        let mut scheduler = self.scheduler.lock();
        scheduler.ended = true;
        scheduler.give_up(self.now(), Some(&ending()), |_| true);
        self.answer(&mut scheduler);
        drop(scheduler);
        self.source.end();
        self.ending.set();
        self.idle.wake_all();
        for condvar in [&self.timer_cv, &self.feed_cv] {
            condvar.notify_all();
        }
    }
}

impl FetchState {
    /// Returns the time in the planner's unit.
    fn now(&self) -> Tick {
        Tick(u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn instant(&self, tick: Tick) -> Instant {
        self.started + Duration::from_nanos(tick.0)
    }
}

fn ending() -> Error {
    Error::unavailable("the mount is shutting down")
}
