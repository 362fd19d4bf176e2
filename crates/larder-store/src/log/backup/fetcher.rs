//! Fetches offloaded chunks in the background, for read-ahead and for readers that must not block
//! a thread.
//!
//! This is only an optimization. A read of a chunk that is still offloaded fetches the chunk
//! itself.

use super::offloader::Offloader;
use super::uploader::BackupContext;
use crate::chunks::FetchCallback;
use crate::log::format::position::LogPosition;
use crate::log::slot::RecordLocation;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};

/// The maximum number of concurrent requests. Their threads exit when the queue is empty.
const MAX_THREADS: usize = 16;
/// The maximum size of one request in bytes.
const MAX_RUN_BYTES: u64 = 4 << 20;
/// Chunks separated by at most this many bytes share a request.
const MAX_GAP_BYTES: u64 = 64 << 10;
/// Read-ahead is dropped once this many requests are queued.
const MAX_QUEUED_RUNS: usize = 256;
/// The number of chunks that [`Queue::recently_fetched`] remembers.
const MAX_RECENTLY_FETCHED: usize = 256;

/// Chunks that lie close together in one segment, in order.
type Run = Vec<(ChunkId, RecordLocation)>;

/// The chunks that are being fetched.
pub(super) struct Fetcher {
    context: Arc<BackupContext>,
    offloader: Arc<Offloader>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    runs: VecDeque<Run>,
    /// The chunks of all queued and running requests, with the readers waiting for them.
    waiters: HashMap<ChunkId, Vec<Arc<Waiter>>>,
    /// Chunks recently fetched for a waiting reader. If such a chunk is still offloaded, the disk
    /// had no room for it, and the reader must fetch it directly.
    recently_fetched: VecDeque<ChunkId>,
    threads: usize,
}

/// A waiting reader. Each pending chunk holds a reference, and the callback runs when the last one
/// is dropped.
struct Waiter {
    on_done: Mutex<Option<FetchCallback>>,
    error: Mutex<Option<Error>>,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(on_done) = self.on_done.get_mut().take() {
            match self.error.get_mut().take() {
                Some(error) => on_done(Err(error)),
                None => on_done(Ok(())),
            }
        }
    }
}

impl Fetcher {
    pub(super) fn new(context: Arc<BackupContext>, offloader: Arc<Offloader>) -> Self {
        Self {
            context,
            offloader,
            queue: Mutex::default(),
        }
    }

    /// Fetches the offloaded chunks among `ids` in the background, then calls `on_done`. If there
    /// is nothing to wait for, returns `on_done` without calling it.
    pub(super) fn fetch(
        self: &Arc<Self>,
        ids: &[ChunkId],
        on_done: FetchCallback,
    ) -> Option<FetchCallback> {
        let mut offloaded = self.offloaded(ids);
        let mut queue = self.queue.lock();
        // If a recently fetched chunk is still offloaded, the disk had no room for it. Skip the
        // chunk, so that the reader downloads it directly instead of waiting again.
        offloaded.retain(|(id, _)| !queue.recently_fetched.contains(id));
        if offloaded.is_empty() {
            return Some(on_done);
        }
        let ids: Vec<ChunkId> = offloaded.iter().map(|(id, _)| *id).collect();
        queue.add(offloaded);
        // Keep a reference until after the lock is released, so that the callback cannot run under
        // the lock.
        let waiter = Arc::new(Waiter {
            on_done: Mutex::new(Some(on_done)),
            error: Mutex::default(),
        });
        for id in ids.iter() {
            queue.add_waiter(id, &waiter);
        }
        drop(queue);
        self.start_threads();
        None
    }

    pub(super) fn read_ahead(self: &Arc<Self>, ids: &[ChunkId]) {
        let offloaded = self.offloaded(ids);
        let mut queue = self.queue.lock();
        if queue.runs.len() < MAX_QUEUED_RUNS {
            queue.add(offloaded);
        }
        drop(queue);
        self.start_threads();
    }

    /// Waits for chunk `id` if it is already being fetched, to avoid a duplicate request.
    pub(super) fn wait_for_chunk(&self, id: &ChunkId) -> Result<()> {
        let mut queue = self.queue.lock();
        if !queue.waiters.contains_key(id) {
            return Ok(());
        }
        let (sender, receiver) = mpsc::channel();
        let on_done: FetchCallback = Box::new(move |outcome| {
            let _ = sender.send(outcome);
        });
        queue.add_waiter(
            id,
            &Arc::new(Waiter {
                on_done: Mutex::new(Some(on_done)),
                error: Mutex::default(),
            }),
        );
        drop(queue);
        receiver.recv().unwrap_or(Ok(()))
    }

    /// Returns the offloaded chunks among `ids`. Index errors are ignored here, because the read
    /// itself will report them.
    pub(super) fn offloaded(&self, ids: &[ChunkId]) -> Run {
        let engine = &self.context.engine;
        let located = ids
            .iter()
            .filter_map(|id| Some((*id, engine.location(id).ok().flatten()?)));
        located
            .filter(|(_, at)| engine.segments.is_offloaded(at.position, at.stored_len))
            .collect()
    }

    fn start_threads(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        let count = queue.runs.len().min(MAX_THREADS - queue.threads);
        queue.threads += count;
        drop(queue);
        for _ in 0..count {
            let fetcher = self.clone();
            let spawned = std::thread::Builder::new()
                .name("larder-backup".into())
                .spawn(move || fetcher.run_worker());
            if spawned.is_err() {
                // Do the work on this thread instead, so that no reader waits forever.
                self.run_worker();
            }
        }
    }

    fn run_worker(&self) {
        loop {
            let mut queue = self.queue.lock();
            let Some(run) = queue.runs.pop_front() else {
                queue.threads -= 1;
                return;
            };
            drop(queue);
            // Report only `Unavailable` to the waiters. Other errors may be caused by a different
            // chunk in the run, so each reader retries its own chunk.
            let failure = match self.fetch_run(&run) {
                Err(error) if error.kind() == ErrorKind::Unavailable => Some(error),
                _ => None,
            };
            let was_reachable = failure.is_none();
            let waiters = self.queue.lock().finish(&run, was_reachable);

            // Dropping the last reference to a waiter runs its callback.
            for waiter in waiters {
                if let Some(error) = &failure {
                    *waiter.error.lock() =
                        Some(Error::unavailable(error.message()).with_source(error.to_string()));
                }
            }
        }
    }

    fn fetch_run(&self, run: &Run) -> Result<()> {
        let BackupContext { engine, remote, .. } = &*self.context;
        let (Some((_, first)), Some((_, last))) = (run.first(), run.last()) else {
            return Ok(());
        };
        let len = record_end(last).0 - first.position.0;
        self.offloader.make_room_for(len);

        let is_open = || !engine.checkpointer.lock().closing;
        // While the run was queued, another read may have fetched this part of the segment.
        let is_needed = run
            .iter()
            .any(|(_, at)| engine.segments.is_offloaded(at.position, at.stored_len));
        if !is_needed || !is_open() || !remote.has_space(len) {
            return Ok(());
        }

        let write_back = |at: LogPosition, bytes: &[u8]| {
            if !is_open() {
                return Ok(());
            }
            remote.write_back(&*engine.segments.file(at.segment())?, at, bytes)
        };
        // On the second small read in a region, `fetch_region` fetches the whole region, including
        // this run. If it returns false, the run still has to be fetched on its own.
        let is_fetched = remote.fetch_region(first.position, len as u32, write_back)?;
        if !is_fetched {
            let Some(bytes) = remote.read(first.position, len as u32)? else {
                return Ok(());
            };
            write_back(first.position, &bytes)?;
        }

        remote
            .fetched_records
            .fetch_add(run.len() as u64, Ordering::Relaxed);
        Ok(())
    }
}

impl Queue {
    /// Queues requests for the chunks that are not already being fetched.
    fn add(&mut self, mut chunks: Run) {
        chunks.retain(|(id, _)| !self.waiters.contains_key(id));
        // Sort by position, because files are rarely requested in the order they were written.
        chunks.sort_by_key(|(_, location)| location.position);
        let mut runs: Vec<Run> = Vec::new();
        for (id, location) in chunks {
            let is_duplicate = self.waiters.insert(id, Vec::new()).is_some();
            if is_duplicate {
                continue;
            }
            match runs.last_mut().filter(|run| can_extend(run, &location)) {
                Some(run) => run.push((id, location)),
                None => runs.push(vec![(id, location)]),
            }
        }
        self.runs.extend(runs);
    }

    /// Registers `waiter` for the pending chunk `id`, and moves the chunk's request ahead of
    /// requests that nobody is waiting for.
    fn add_waiter(&mut self, id: &ChunkId, waiter: &Arc<Waiter>) {
        let first_unawaited = self
            .runs
            .iter()
            .position(|run| run.iter().all(|(id, _)| self.waiters[id].is_empty()));
        let position = self
            .runs
            .iter()
            .position(|run| run.iter().any(|(other, _)| other == id));
        if let Some(from) = position
            && let Some(to) = first_unawaited
            && to < from
        {
            self.runs.make_contiguous()[to..=from].rotate_right(1);
        }
        self.waiters.entry(*id).or_default().push(waiter.clone());
    }

    /// Removes a completed run and returns its readers. `was_reachable` is false if the object
    /// store was unavailable. The chunks are then not added to `recently_fetched`, so that the
    /// readers' next attempt is asynchronous too.
    fn finish(&mut self, run: &Run, was_reachable: bool) -> Vec<Arc<Waiter>> {
        let mut waiters = Vec::new();
        for (id, _) in run {
            let chunk_waiters = self.waiters.remove(id).unwrap_or_default();
            if was_reachable && !chunk_waiters.is_empty() {
                self.recently_fetched.push_back(*id);
            }
            waiters.extend(chunk_waiters);
        }

        let excess = self
            .recently_fetched
            .len()
            .saturating_sub(MAX_RECENTLY_FETCHED);
        self.recently_fetched.drain(..excess);
        waiters
    }
}

fn can_extend(run: &Run, next: &RecordLocation) -> bool {
    let (_, first) = &run[0];
    let (_, last) = &run[run.len() - 1];
    let end = record_end(last).0;
    let follows_closely = (end..=end + MAX_GAP_BYTES).contains(&next.position.0);
    follows_closely && record_end(next).0 - first.position.0 <= MAX_RUN_BYTES
}

fn record_end(location: &RecordLocation) -> LogPosition {
    LogPosition(location.position.0 + location.record_bytes())
}
