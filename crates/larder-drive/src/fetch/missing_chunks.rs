//! Fetches the chunks that reads are missing, and reads ahead within the same file.
//!
//! `readers` tracks the waiting reads, and `scheduler` runs the calls.
//! [`larder_policy::ServerOutage`] decides how long a read waits for an unresponsive server.

use super::readers::{ChunkBodies, Chunks, PendingRead, ReadCallback, Reader, WaitingRead};
use super::reading_process::{ReadContext, ReadingProcess};
use super::scheduler::Scheduler;
use super::slices::{self, ChunkPart};
use super::{BACKGROUND_TIMEOUT, ChunkSource, FetchState, Fetcher, shutdown_error, sleep_error};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result, chunker};
use larder_device_proto::Origin;
use larder_policy::plan::{PlannerEvent, TransferRequest, Urgency};
use larder_policy::retry::MAX_URGENT_DELAY;
use larder_policy::{Amount, ReadWait, Tick};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of chunks fetched ahead at a time; hints beyond it are dropped.
const MAX_READ_AHEAD_CHUNKS: usize = 1024;
/// Timeout for a read that is retried after it failed because a machine was unreachable. The chunk
/// is requested again within [`MAX_URGENT_DELAY`], so this is long enough for it to arrive if that
/// machine is back.
const RETRIED_READ_TIMEOUT: Duration = MAX_URGENT_DELAY.saturating_add(Duration::from_secs(1));
/// Assumed length of a chunk of unknown size (the average chunk size).
const ASSUMED_CHUNK_BYTES: u32 = chunker::AVG_BYTES as u32;

/// The chunks that a read needs, but that are not stored locally.
pub(crate) struct MissingChunks {
    /// The file whose content contains the chunks.
    pub(crate) file: NodeId,
    /// The size of the file, if it is known.
    pub(crate) file_bytes: Option<u64>,
    pub(crate) chunks: Chunks,
    /// The needed parts of `chunks`, if the read accepts slices instead of whole chunks.
    pub(crate) parts: Vec<ChunkPart>,
    /// The chunks that will probably be read next.
    pub(crate) upcoming: Chunks,
    pub(crate) context: ReadContext,
}

impl MissingChunks {
    /// Describes a read by this process itself.
    pub(crate) fn new(file: NodeId, chunks: Chunks) -> Self {
        Self {
            file,
            file_bytes: None,
            chunks,
            parts: Vec::new(),
            upcoming: Vec::new(),
            context: ReadContext::default(),
        }
    }
}

impl Fetcher {
    /// Fetches the missing chunks of a read, then calls `callback` with all of them or with an
    /// error.
    ///
    /// # Errors
    /// `Unavailable` on timeout or after fetching has stopped; `Corrupt` if the server sends wrong
    /// data; `Denied` if the reader is blocked from downloading. Failing to store a chunk
    /// is not an error.
    pub(crate) fn request(&self, missing: MissingChunks, callback: ReadCallback) {
        let is_blocking = false;
        self.start_read(missing, is_blocking, callback);
    }

    fn start_read(&self, missing: MissingChunks, is_blocking: bool, callback: ReadCallback) {
        let shared = &*self.shared;
        let process = match shared.permitted_reader(missing.context) {
            Ok(process) => process,
            Err(error) => {
                let mut scheduler = shared.scheduler.lock();
                scheduler.readers.complete(callback, Err(error));
                return shared.run_callbacks(&mut scheduler);
            }
        };

        let reader = Reader {
            file: missing.file,
            context: missing.context,
            process,
        };
        let mut read = PendingRead {
            reader: reader.clone(),
            chunks: missing.chunks,
            slices: Vec::new(),
            bodies: ChunkBodies::new(),
            may_share_call: missing
                .file_bytes
                .is_some_and(|bytes| shared.may_share_call(bytes)),
            is_blocking,
            callback,
        };
        let upcoming = shared.filter_missing(missing.file, missing.upcoming);
        let was_paused = !is_blocking && shared.apply_pauses(&reader);

        // The download may have been resumed before the lock was taken.
        let mut scheduler = shared.scheduler.lock();
        if was_paused && scheduler.downloads.is_paused(&reader) {
            return scheduler.downloads.hold(read);
        }

        if shared.is_device() && scheduler.slices.unsliceable_file != Some(reader.file) {
            let is_known = |id: &ChunkId| shared.is_known(&scheduler, id);
            read.slices = slices::replace_with_slices(&mut read.chunks, &missing.parts, is_known);
        }
        let is_admitted = shared.begin_read(&mut scheduler, read);
        if is_admitted {
            shared.begin_read_ahead(&mut scheduler, reader, upcoming);
        }
        shared.pump(&mut scheduler);
    }

    /// Blocking version of [`Fetcher::request`].
    pub(crate) fn wait_for(&self, missing: MissingChunks) -> Result<ChunkBodies> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        // Sending fails only if this thread has panicked.
        let callback = Box::new(move |bodies| _ = sender.send(bodies));
        let is_blocking = true;
        self.start_read(missing, is_blocking, callback);
        receiver.recv().unwrap_or_else(|_| Err(shutdown_error()))
    }

    /// Fetches chunk `id`, which the content of file `file` contains.
    pub(crate) fn chunk(&self, file: NodeId, id: &ChunkId) -> Result<Bytes> {
        let mut bodies =
            self.wait_for(MissingChunks::new(file, vec![(*id, ASSUMED_CHUNK_BYTES)]))?;
        Ok(bodies.remove(id).expect("a read gets all of its chunks"))
    }

    /// Fetches chunks that a reader of file `file` will probably need soon. This is a hint only.
    pub(crate) fn read_ahead(&self, file: NodeId, upcoming: Chunks, context: ReadContext) {
        let shared = &*self.shared;
        let upcoming = shared.filter_missing(file, upcoming);
        if upcoming.is_empty() {
            return;
        }
        let Ok(process) = shared.permitted_reader(context) else {
            return;
        };
        let reader = Reader {
            file,
            context,
            process,
        };
        if shared.pause_since_open(&reader).is_some() {
            return;
        }

        let mut scheduler = shared.scheduler.lock();
        if !scheduler.is_shut_down && scheduler.read_rejection().is_none() {
            shared.begin_read_ahead(&mut scheduler, reader, upcoming);
            shared.pump(&mut scheduler);
        }
    }

    /// Returns where chunks come from.
    pub(crate) fn source(&self) -> &dyn ChunkSource {
        &*self.shared.source
    }

    /// Returns the server, if this is a device's fetcher.
    pub(crate) fn server(&self) -> Option<&dyn Origin> {
        self.shared.server.as_deref()
    }

    /// Returns the chunks that have arrived and are not stored yet.
    pub(crate) fn unstored(&self) -> Vec<ChunkId> {
        self.shared.fetch_buffer.unstored()
    }

    /// Returns a recently fetched chunk if it is still in memory, and marks `bytes` of it as read.
    pub(crate) fn take_fetched(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        self.shared.take_fetched(id, bytes)
    }
}

impl FetchState {
    fn take_fetched(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        if self.fetch_buffer.use_prefetched(id) {
            // Now that the chunk is needed, the prefetch thread has to store it.
            self.prefetch_queue.wake();
        }
        self.fetch_buffer.take(id, bytes)
    }

    /// Returns true if a chunk or slice is in memory or on its way.
    pub(super) fn is_known(&self, scheduler: &Scheduler, id: &ChunkId) -> bool {
        scheduler.planner.is_wanted(id) || self.fetch_buffer.contains(id)
    }

    /// Checks that the reading process may trigger downloads, and returns the process if it is
    /// known.
    ///
    /// # Errors
    /// `Denied` if the process is blocked, such as a desktop search service, and may therefore only
    /// read local chunks. Indexers treat this error as an unreadable file and move on. A "try
    /// again" error would make some of them retry immediately, and an I/O error would alarm users.
    pub(super) fn permitted_reader(
        &self,
        context: ReadContext,
    ) -> Result<Option<Arc<ReadingProcess>>> {
        let Some(process) = context.process() else {
            return Ok(None);
        };
        if process.is_one_of(&self.blocked_programs.read()) {
            return Err(Error::denied(format!(
                "{} is blocked and may read only what is on this device",
                process.name
            )));
        }
        Ok(Some(process))
    }

    /// Returns the chunks that `file` has to fetch. If the lookup fails, returns an empty list,
    /// because the chunks are only read-ahead hints.
    fn filter_missing(&self, file: NodeId, mut chunks: Chunks) -> Chunks {
        if chunks.is_empty() {
            return chunks;
        }
        let ids: Vec<ChunkId> = chunks.iter().map(|(id, _)| *id).collect();
        let missing = self.chunks_of(file).and_then(|own| own.missing(&ids));

        // `missing` keeps the order of `ids`, so one pass over both lists matches them up.
        let mut missing = missing.unwrap_or_default().into_iter().peekable();
        chunks.retain(|(id, _)| missing.next_if_eq(id).is_some());
        chunks
    }

    /// Returns the deadline for a read that starts waiting now.
    pub(super) fn read_deadline(&self) -> Tick {
        self.now().after(self.deadline)
    }

    /// Checks that a new read may wait for chunks, and returns its deadline.
    fn admit(&self, scheduler: &mut Scheduler) -> Result<Tick> {
        if scheduler.is_shut_down {
            return Err(shutdown_error());
        }
        if let Some(rejection) = scheduler.read_rejection() {
            return Err(rejection);
        }
        let now = self.now();
        if now < scheduler.sleeps_until {
            return Err(sleep_error());
        }

        let is_requesting = scheduler.has_requests_in_flight();
        let outage = scheduler.outage.update(now, self.received());
        let deadline = match outage.read_wait(now, is_requesting) {
            ReadWait::Full => self.read_deadline(),
            ReadWait::Until(at) => at,
            ReadWait::ResendAndWait(at) => {
                // Going offline and back makes the planner resend its requests.
                scheduler.dispatch(now, PlannerEvent::Offline);
                scheduler.dispatch(now, PlannerEvent::Online);
                at
            }
            ReadWait::FailFast => return Err(Error::unavailable("the server is not responding")),
        };
        Ok(deadline)
    }

    /// Requests the chunks that `read` lacks. Returns false if the read is rejected instead.
    pub(super) fn begin_read(&self, scheduler: &mut Scheduler, mut read: PendingRead) -> bool {
        let deadline = match self.admit(scheduler) {
            Ok(deadline) => deadline,
            Err(error) => {
                scheduler.readers.complete(read.callback, Err(error));
                return false;
            }
        };
        let now = self.now();
        scheduler.downloads.record(&read.reader, 0, now);
        (self.read_listener.read())();

        // Some chunks may have arrived since the caller checked. Taking zero bytes of a chunk
        // leaves it in the fetch buffer.
        for (id, _) in &read.chunks {
            if let Some(body) = self.take_fetched(id, 0) {
                read.bodies.insert(*id, body);
            }
        }
        read.chunks.retain(|(id, _)| !read.bodies.contains_key(id));
        if read.chunks.is_empty() {
            scheduler.readers.complete(read.callback, Ok(read.bodies));
            return true;
        }

        let missing_ids: Vec<ChunkId> = read.chunks.iter().map(|(id, _)| *id).collect();
        let mut max_deadline = self.read_deadline();
        if scheduler.readers.is_retry(&missing_ids, now) {
            max_deadline = max_deadline.min(now.after(RETRIED_READ_TIMEOUT));
        }
        let deadline = deadline.min(max_deadline);

        scheduler.register_slices(&read.slices);
        let transfer = TransferRequest {
            job: scheduler.new_job(),
            urgency: Urgency::Reader,
            file: read.reader.file,
            may_share_call: read.may_share_call,
            chunks: read.chunks.clone(),
            already_local: Amount::default(),
            // The planner keeps the job beyond the deadline, so that late chunks are there for the
            // next read.
            deadline: Some(deadline.after(BACKGROUND_TIMEOUT)),
            ttl: None,
        };
        match scheduler.transfer(now, transfer) {
            Ok(job) => {
                let reader = read.reader.clone();
                let waiting = WaitingRead {
                    read,
                    deadline,
                    max_deadline,
                };
                scheduler
                    .readers
                    .add(job, reader, missing_ids, Some(waiting));
            }
            Err(error) => scheduler.readers.complete(read.callback, Err(error)),
        }
        true
    }

    fn begin_read_ahead(&self, scheduler: &mut Scheduler, reader: Reader, mut upcoming: Chunks) {
        upcoming.retain(|(id, _)| !self.fetch_buffer.contains(id));
        upcoming
            .truncate(MAX_READ_AHEAD_CHUNKS.saturating_sub(scheduler.readers.read_ahead_chunks()));
        if upcoming.is_empty() || scheduler.downloads.is_paused(&reader) {
            return;
        }
        let now = self.now();
        let upcoming_ids = upcoming.iter().map(|(id, _)| *id).collect();
        let transfer = TransferRequest {
            job: scheduler.new_job(),
            urgency: Urgency::ReadAhead,
            file: reader.file,
            may_share_call: false,
            chunks: upcoming,
            already_local: Amount::default(),
            deadline: Some(now.after(BACKGROUND_TIMEOUT)),
            ttl: None,
        };
        // If the planner is full, drop the hint. Readers will still request the chunks that they
        // need.
        if let Ok(job) = scheduler.transfer(now, transfer) {
            scheduler.readers.add(job, reader, upcoming_ids, None);
        }
    }
}
