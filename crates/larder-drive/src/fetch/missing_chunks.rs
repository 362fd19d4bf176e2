//! Fetches the chunks that reads lack, and those that will probably be read next.
//!
//! `readers` keeps the reads that wait, and `scheduler` carries out the calls.
//! [`larder_policy::ServerOutage`] decides how long a read waits for a silent server.

use super::readers::{Bodies, ReadCallback, Reader, WaitingRead};
use super::reading_program::{Program, ReadContext};
use super::scheduler::Scheduler;
use super::{ChunkSource, Fetch, FetchState, ending};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result, chunker};
use larder_policy::plan::{PlannerEvent, TransferRequest, Urgency};
use larder_policy::retry::URGENT_CEILING;
use larder_policy::{Amount, ReadWait, Tick, TransferScope};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of chunks fetched ahead at a time; hints beyond it are dropped.
const AHEAD_MAX: usize = 1024;
/// Time limit for fetching a chunk for which no program waits.
const AHEAD_LIFETIME: Duration = Duration::from_secs(30);
/// Time limit for a read after one that has failed because a machine is away. The chunk is requested once
/// more within [`URGENT_CEILING`], and arrives if that machine is back.
const REPEATED_WAIT: Duration = URGENT_CEILING.saturating_add(Duration::from_secs(1));
/// Assumed length of a chunk whose reader does not know it: the mean.
const SIZE_BYTES: u32 = chunker::AVG_BYTES as u32;

/// Chunks with their lengths in bytes, each once.
pub(crate) type Chunks = Vec<(ChunkId, u32)>;

/// The chunks that a read lacks on this device.
pub(crate) struct MissingChunks {
    /// The file whose content contains the chunks.
    pub(crate) of: NodeId,
    pub(crate) chunks: Chunks,
    /// The chunks that will probably be read next.
    pub(crate) soon: Chunks,
    pub(crate) context: ReadContext,
}

impl MissingChunks {
    /// Describes a read by this process itself.
    pub(crate) fn new(of: NodeId, chunks: Chunks) -> Self {
        Self { of, chunks, soon: Vec::new(), context: ReadContext::default() }
    }
}

/// A read that may begin.
struct AdmittedRead<'a> {
    reader: &'a Reader,
    /// The time at which the read ends, even if chunks are still missing.
    deadline: Tick,
    chunks: Chunks,
    answer: ReadCallback,
}

impl Fetch {
    /// Fetches the missing chunks of a read, and then calls `answer`: with all of its chunks, or with an
    /// error.
    ///
    /// # Errors
    /// `Unavailable` if they did not arrive in time, or fetching has ended; `Corrupt` if the server sends
    /// wrong bytes; `Denied` for an indexer. A chunk that cannot be stored is not an error.
    pub(crate) fn request(&self, wanted: MissingChunks, answer: ReadCallback) {
        let shared = &*self.shared;
        let program = shared.permitted_reader(wanted.context);
        let soon = shared.missing(wanted.soon);
        let mut scheduler = shared.scheduler.lock();
        match shared.admit(&mut scheduler, program) {
            Ok((program, deadline)) => {
                let reader = Reader { of: wanted.of, context: wanted.context, program };
                let read = AdmittedRead { reader: &reader, deadline, chunks: wanted.chunks, answer };
                shared.begin_read(&mut scheduler, read);
                shared.begin_ahead(&mut scheduler, reader, soon);
            }
            Err(error) => scheduler.readers.answer(answer, Err(error)),
        }
        shared.pump(&mut scheduler, None);
    }

    /// Does the same as [`Fetch::request`], and waits for the chunks.
    pub(crate) fn wait_for(&self, wanted: MissingChunks) -> Result<Bodies> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        // Sending fails only if this thread has panicked.
        self.request(wanted, Box::new(move |bodies| _ = sender.send(bodies)));
        receiver.recv().unwrap_or_else(|_| Err(ending()))
    }

    /// Fetches chunk `id`, which the content of file `of` contains.
    pub(crate) fn chunk(&self, of: NodeId, id: &ChunkId) -> Result<Bytes> {
        let mut bodies = self.wait_for(MissingChunks::new(of, vec![(*id, SIZE_BYTES)]))?;
        Ok(bodies.remove(id).expect("a read gets all of its chunks"))
    }

    /// Fetches chunks that a reader of file `of` will probably need soon. This is a hint only.
    pub(crate) fn read_ahead(&self, of: NodeId, soon: Chunks, context: ReadContext) {
        let shared = &*self.shared;
        let soon = shared.missing(soon);
        if soon.is_empty() {
            return;
        }
        let Ok(program) = shared.permitted_reader(context) else { return };
        let mut scheduler = shared.scheduler.lock();
        if !scheduler.ended && scheduler.network_mode.refusal(false).is_none() {
            shared.begin_ahead(&mut scheduler, Reader { of, context, program }, soon);
            shared.pump(&mut scheduler, None);
        }
    }

    /// Returns where chunks come from.
    pub(crate) fn source(&self) -> &dyn ChunkSource {
        &*self.shared.source
    }

    /// Returns the chunks that have arrived and are not stored yet.
    pub(crate) fn unstored(&self) -> Vec<ChunkId> {
        self.shared.prefetch_buffer.unstored()
    }

    /// Returns a chunk that has just arrived, if it is still in memory. `bytes` of it are read now.
    pub(crate) fn arrived(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        self.shared.prefetch_buffer.take(id, bytes)
    }
}

impl FetchState {
    /// Returns the process that reads, if it is known.
    ///
    /// # Errors
    /// `Denied` for an indexer, which reads only chunks on this device. Such programs take that as a file
    /// that they may not read, and continue. "Try again" would make some of them retry at once, and an I/O
    /// error would alarm users.
    fn permitted_reader(&self, context: ReadContext) -> Result<Option<Arc<Program>>> {
        let Some(program) = context.program() else { return Ok(None) };
        if program.is_one_of(&self.indexers.read()) {
            return Err(Error::denied(format!(
                "{} is an indexer and may read only what is on this device",
                program.name
            )));
        }
        Ok(Some(program))
    }

    /// Returns the chunks that are not on this device. If the look-up fails, returns an empty list: the
    /// chunks are only hints for read-ahead.
    fn missing(&self, mut chunks: Chunks) -> Chunks {
        let ids: Vec<ChunkId> = chunks.iter().map(|(id, _)| *id).collect();
        let missing = if ids.is_empty() { ids } else { self.chunks.missing(&ids).unwrap_or_default() };
        let mut missing = missing.into_iter().peekable();
        chunks.retain(|(id, _)| missing.next_if_eq(id).is_some());
        chunks
    }

    /// Returns when a read ends that waits for a chunk from now on.
    pub(super) fn latest(&self) -> Tick {
        self.now().after(self.deadline)
    }

    /// Returns the process of a read that begins now, and its deadline.
    fn admit(
        &self,
        scheduler: &mut Scheduler,
        program: Result<Option<Arc<Program>>>,
    ) -> Result<(Option<Arc<Program>>, Tick)> {
        if scheduler.ended {
            return Err(ending());
        }
        if let Some(refusal) = scheduler.network_mode.refusal(false) {
            return Err(refusal);
        }
        let program = program?;
        let now = self.now();
        let is_asked = scheduler.is_asking();
        let outage = scheduler.outage.update(now, self.source.received());
        let deadline = match outage.read_wait(now, is_asked) {
            ReadWait::Full => self.latest(),
            ReadWait::Until(at) => at,
            ReadWait::UntilRepeated(at) => {
                scheduler.dispatch(now, PlannerEvent::Offline);
                scheduler.dispatch(now, PlannerEvent::Online);
                at
            }
            ReadWait::None => return Err(Error::unavailable("the server does not respond")),
        };
        Ok((program, deadline))
    }

    fn begin_read(&self, scheduler: &mut Scheduler, read: AdmittedRead<'_>) {
        let AdmittedRead { reader, deadline, mut chunks, answer } = read;
        let now = self.now();
        let mut bodies = Bodies::new();
        // Some may have arrived since the caller looked.
        chunks.retain(|(id, _)| {
            let body = self.prefetch_buffer.take(id, 0);
            let is_missing = body.is_none();
            bodies.extend(body.map(|body| (*id, body)));
            is_missing
        });
        if chunks.is_empty() {
            return scheduler.readers.answer(answer, Ok(bodies));
        }
        let missing: Vec<ChunkId> = chunks.iter().map(|(id, _)| *id).collect();
        let mut latest = self.latest();
        if scheduler.readers.is_repeated(&missing, now) {
            latest = latest.min(now.after(REPEATED_WAIT));
        }
        let deadline = deadline.min(latest);
        let transfer = TransferRequest {
            job: scheduler.new_job(),
            urgency: Urgency::Reader,
            of: reader.of,
            chunks,
            here: Amount::default(),
            // The planner keeps the job beyond the deadline, so that late chunks are there for the next read.
            deadline: Some(deadline.after(AHEAD_LIFETIME)),
            ttl: None,
        };
        match scheduler.transfer(now, transfer) {
            Ok(job) => {
                let waiting = WaitingRead { deadline, latest, bodies, answer };
                scheduler.readers.add(job, reader.clone(), missing, Some(waiting));
                if scheduler.holds_readers_of(reader.of) {
                    scheduler.dispatch(now, PlannerEvent::Pause(TransferScope::Only(job)));
                }
            }
            Err(error) => scheduler.readers.answer(answer, Err(error)),
        }
    }

    fn begin_ahead(&self, scheduler: &mut Scheduler, reader: Reader, mut soon: Chunks) {
        soon.retain(|(id, _)| self.prefetch_buffer.take(id, 0).is_none());
        soon.truncate(AHEAD_MAX.saturating_sub(scheduler.readers.ahead()));
        if soon.is_empty() || scheduler.holds_readers_of(reader.of) {
            return;
        }
        let now = self.now();
        let missing = soon.iter().map(|(id, _)| *id).collect();
        let transfer = TransferRequest {
            job: scheduler.new_job(),
            urgency: Urgency::Readahead,
            of: reader.of,
            chunks: soon,
            here: Amount::default(),
            deadline: Some(now.after(AHEAD_LIFETIME)),
            ttl: None,
        };
        // If the planner is full, the hint is dropped: readers request the chunks that they need.
        if let Ok(job) = scheduler.transfer(now, transfer) {
            scheduler.readers.add(job, reader, missing, None);
        }
    }
}
