//! Fetches evicted chunks ahead of their readers, and for readers that must not occupy a thread.
//!
//! This only saves time and threads: a read of a chunk that is still evicted fetches it itself.

use super::evictor::Evictor;
use super::sender::SenderParts;
use crate::chunks::Fetched;
use crate::log::format::position::LogPosition;
use crate::log::slot::RecordLocation;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};

/// The most requests at a time. Their threads end when nothing waits.
const THREADS_MAX: usize = 16;
/// The most bytes of one request.
const RUN_BYTES: u64 = 4 << 20;
/// Chunks with at most this many other bytes between them share a request.
const GAP_BYTES: u64 = 64 << 10;
/// From this number of waiting requests on, nothing is fetched ahead.
const RUNS_MAX: usize = 256;
/// The number of chunks that [`Queue::awaited`] remembers.
const AWAITED_MAX: usize = 256;

/// Chunks that lie close together in one segment, in order.
type Run = Vec<(ChunkId, RecordLocation)>;

/// The chunks that are being fetched.
pub(super) struct Fetcher {
    parts: Arc<SenderParts>,
    evictor: Arc<Evictor>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    runs: VecDeque<Run>,
    /// The chunks of all waiting and running requests, with their readers.
    readers: HashMap<ChunkId, Vec<Arc<Reader>>>,
    /// The last chunks for which a reader has waited. If one is still evicted, the disk has no room for it,
    /// and the reader has to fetch it itself.
    awaited: VecDeque<ChunkId>,
    threads: usize,
}

/// A reader that waits. It is called when the last of its chunks lets go of it.
struct Reader {
    then: Mutex<Option<Fetched>>,
    error: Mutex<Option<Error>>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        if let Some(then) = self.then.get_mut().take() {
            then(self.error.get_mut().take().map_or(Ok(()), Err));
        }
    }
}

impl Fetcher {
    pub(super) fn new(parts: Arc<SenderParts>, evictor: Arc<Evictor>) -> Self {
        Self { parts, evictor, queue: Mutex::default() }
    }

    /// See [`crate::ChunkStore::fetch`].
    pub(super) fn fetch(self: &Arc<Self>, ids: &[ChunkId], then: Fetched) -> Option<Fetched> {
        let mut evicted = self.evicted(ids);
        let mut queue = self.queue.lock();
        evicted.retain(|(id, _)| !queue.awaited.contains(id));
        if evicted.is_empty() {
            return Some(then);
        }
        let ids: Vec<ChunkId> = evicted.iter().map(|(id, _)| *id).collect();
        queue.add(evicted);
        // Outlives the lock, in case that the chunks arrive at once.
        let reader = Arc::new(Reader { then: Mutex::new(Some(then)), error: Mutex::default() });
        ids.iter().for_each(|id| queue.wait_for(id, &reader));
        drop(queue);
        self.start_threads();
        None
    }

    pub(super) fn prefetch(self: &Arc<Self>, ids: &[ChunkId]) {
        let evicted = self.evicted(ids);
        let mut queue = self.queue.lock();
        if queue.runs.len() < RUNS_MAX {
            queue.add(evicted);
        }
        drop(queue);
        self.start_threads();
    }

    /// Waits for chunk `id` if it is on its way, so that it is fetched once.
    pub(super) fn await_chunk(&self, id: &ChunkId) -> Result<()> {
        let mut queue = self.queue.lock();
        if !queue.readers.contains_key(id) {
            return Ok(());
        }
        let (sender, receiver) = mpsc::channel();
        let then: Fetched = Box::new(move |outcome| drop(sender.send(outcome)));
        queue.wait_for(id, &Arc::new(Reader { then: Mutex::new(Some(then)), error: Mutex::default() }));
        drop(queue);
        receiver.recv().unwrap_or(Ok(()))
    }

    /// Returns the evicted chunks among `ids`. The read itself reports an error of the index.
    fn evicted(&self, ids: &[ChunkId]) -> Run {
        let engine = &self.parts.engine;
        let located = ids.iter().filter_map(|id| Some((*id, engine.location(id).ok().flatten()?)));
        located.filter(|(_, at)| engine.segments.is_evicted(at.position, at.stored_len)).collect()
    }

    fn start_threads(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        let count = queue.runs.len().min(THREADS_MAX - queue.threads);
        queue.threads += count;
        drop(queue);
        for _ in 0..count {
            let fetcher = self.clone();
            if std::thread::Builder::new().name("larder-copy".into()).spawn(move || fetcher.work()).is_err() {
                self.work();
            }
        }
    }

    fn work(&self) {
        loop {
            let mut queue = self.queue.lock();
            let Some(run) = queue.runs.pop_front() else {
                queue.threads -= 1;
                return;
            };
            drop(queue);
            // After other errors, the read tries itself: another chunk of the run may have caused them.
            let failure = self.fetch_run(&run).err().filter(|error| error.kind() == ErrorKind::Unavailable);
            let readers = self.queue.lock().finish(&run, failure.is_none());
            for reader in readers {
                if let Some(error) = &failure {
                    *reader.error.lock() =
                        Some(Error::unavailable(error.what()).with_source(error.to_string()));
                }
            }
        }
    }

    fn fetch_run(&self, run: &Run) -> Result<()> {
        let SenderParts { engine, copied, .. } = &*self.parts;
        let (Some((_, first)), Some((_, last))) = (run.first(), run.last()) else { return Ok(()) };
        let len = end_of(last).0 - first.position.0;
        self.evictor.make_room_for(len);
        let is_open = || !engine.work.lock().closing;
        if is_open()
            && copied.has_room(len)
            && let Some(bytes) = copied.read(first.position, len as u32)?
            && is_open()
        {
            copied.write_back(&*engine.segments.file(first.position.segment())?, first.position, &bytes)?;
            copied.fetched.fetch_add(run.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Queue {
    /// Adds requests for the chunks that are not on their way.
    fn add(&mut self, mut chunks: Run) {
        chunks.retain(|(id, _)| !self.readers.contains_key(id));
        let mut runs: Vec<Run> = Vec::new();
        for (id, location) in chunks {
            if self.readers.insert(id, Vec::new()).is_some() {
                continue;
            }
            match runs.last_mut().filter(|run| continues(run, &location)) {
                Some(run) => run.push((id, location)),
                None => runs.push(vec![(id, location)]),
            }
        }
        self.runs.extend(runs);
    }

    /// Has `reader` wait for chunk `id`, which is on its way. Its request goes before those without a reader.
    fn wait_for(&mut self, id: &ChunkId, reader: &Arc<Reader>) {
        let first_unawaited =
            self.runs.iter().position(|run| run.iter().all(|(id, _)| self.readers[id].is_empty()));
        let own = self.runs.iter().position(|run| run.iter().any(|(other, _)| other == id));
        if let Some((to, from)) = first_unawaited.zip(own).filter(|(to, from)| to < from) {
            self.runs.make_contiguous()[to..=from].rotate_right(1);
        }
        self.readers.entry(*id).or_default().push(reader.clone());
    }

    /// Returns the readers of a run that has ended. Unless it `is_answered`, their next attempt needs no
    /// thread either.
    fn finish(&mut self, run: &Run, is_answered: bool) -> Vec<Arc<Reader>> {
        let mut readers = Vec::new();
        for (id, _) in run {
            let own = self.readers.remove(id).unwrap_or_default();
            self.awaited.extend(own.first().filter(|_| is_answered).map(|_| *id));
            readers.extend(own);
        }
        self.awaited.drain(..self.awaited.len().saturating_sub(AWAITED_MAX));
        readers
    }
}

fn continues(run: &Run, next: &RecordLocation) -> bool {
    let start = run[0].1.position;
    let end = end_of(&run[run.len() - 1].1);
    (end.0..=end.0 + GAP_BYTES).contains(&next.position.0) && end_of(next).0 - start.0 <= RUN_BYTES
}

fn end_of(location: &RecordLocation) -> LogPosition {
    LogPosition(location.position.0 + location.record_bytes())
}
