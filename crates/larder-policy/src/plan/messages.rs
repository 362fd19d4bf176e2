//! The inputs and outputs of the planner: events, actions, settings and progress.

use crate::{Amount, Tick, TransferScope};
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use std::time::Duration;

/// The id of a job, chosen by the caller. It may be reused once the job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(pub u64);

/// The id of one request for one chunk, chosen by the planner. Never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The priority of a fetch that a user requested: 1 to 10, where 10 is the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Priority(u8);

impl Priority {
    /// Creates a priority from its number.
    ///
    /// # Errors
    /// `Invalid` if the number is not between 1 and 10.
    pub fn new(number: u8) -> Result<Self> {
        match number {
            1..=10 => Ok(Self(number)),
            _ => Err(Error::invalid(format!("invalid priority {number}: expected 1 to 10 (most urgent)"))),
        }
    }

    /// Returns the number.
    pub fn number(self) -> u8 {
        self.0
    }
}

/// The urgency of a job. Each variant is served before those below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Urgency {
    /// An application is blocked in a read.
    Reader,
    /// Prefetch for a sequential reader.
    Readahead,
    /// A user requested the file.
    Requested(Priority),
    /// A rule pins the file to this device.
    Pin,
}

/// A new job: the chunks to fetch, why, and for how long to try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferRequest {
    /// The id of the job. No running job may have it.
    pub job: JobId,
    /// The urgency of the job.
    pub urgency: Urgency,
    /// The file that contains the chunks. One call to a server asks for chunks of one file only.
    pub of: NodeId,
    /// The chunks to fetch, in order, with their sizes in bytes. Leave out chunks that are already there
    /// and count them in `here`. Repeated chunks count once; holes are ignored.
    pub chunks: Vec<(ChunkId, u32)>,
    /// The part that is already there. Progress starts from it.
    pub here: Amount,
    /// The job fails if it has not ended by then. A Reader without a deadline gets
    /// [`PlannerSettings::reader_wait`].
    pub deadline: Option<Tick>,
    /// The job expires if no chunk arrives for this time, even while it is paused.
    pub ttl: Option<Duration>,
}

/// An input of the planner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlannerEvent {
    /// Adds a job.
    TransferRequest(TransferRequest),
    /// Has the chunks of a new job requested in one call, however many they are, because their source is
    /// near. That happens once: a chunk that is requested again gets an ordinary call. The call is
    /// abandoned if a program wants one of its chunks.
    Together(JobId),
    /// Changes the urgency of a job.
    Reprioritize(JobId, Urgency),
    /// Starts nothing more in this scope and abandons its requests in flight. A job and the whole planner are
    /// paused independently: resuming all does not resume a job that was paused on its own. An unknown id is
    /// ignored, because the job may just have ended.
    Pause(TransferScope<JobId>),
    /// Ends the pause of this job, or of the whole planner.
    Resume(TransferScope<JobId>),
    /// Ends a job. An unknown id is ignored, because the job may just have ended.
    Cancel(JobId),
    /// The chunk is verified and stored here.
    Arrived(RequestId),
    /// The chunk is verified, but could not be stored, for this reason. Reads and read-ahead use it from
    /// memory; the other jobs that want it fail.
    NotStored(RequestId, ErrorKind),
    /// The chunk is verified and stored here, although its request was abandoned.
    Stored(ChunkId),
    /// The request failed. The number is random jitter, from 0 to `u32::MAX`.
    Failed(RequestId, RequestFailure, u32),
    /// The request was not answered, which is not a failure. Its chunk is requested again next.
    Returned(RequestId),
    /// The server cannot be reached, or must not be. Nothing starts until [`PlannerEvent::Online`].
    Offline,
    /// The server can be reached again. All back-offs end at once.
    Online,
    /// Replaces the settings.
    Set(PlannerSettings),
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// The server or the network failed: no response, an incomplete response, 429 or 5xx. Retried without
    /// limit.
    Unavailable {
        /// The value of the server's Retry-After header.
        retry_after: Option<Duration>,
    },
    /// The machine that has the chunk is away, while others may have the rest. Delays no other chunk, and is
    /// retried without limit.
    Absent,
    /// The body does not match the chunk's hash, or the server found damage, perhaps at another chunk of the
    /// call. Retried in a call of its own until it has happened
    /// [`WRONG_BODIES_MAX`](super::WRONG_BODIES_MAX) times.
    WrongBody,
    /// A retry would not help: the chunk was refused or not found. The jobs that want it fail.
    Refused(ErrorKind),
}

/// An output of the planner, for the caller to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannerAction {
    /// Request this chunk, and report `Arrived` or `Failed`. The caller must enforce a timeout: a request
    /// that is never reported occupies its call forever.
    Start(ChunkRequest),
    /// The urgency of a request in flight has changed. The throttle needs to know.
    Reprioritize(RequestId, Urgency),
    /// Drop this request. The planner has already freed its call and ignores later events for it.
    Abandon(RequestId),
    /// The job has ended, and the planner has forgotten it.
    Ended(JobId, JobOutcome),
}

/// A request for one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkRequest {
    /// The id of the request.
    pub id: RequestId,
    /// The chunk to fetch.
    pub chunk: ChunkId,
    /// The highest urgency among the jobs that want the chunk.
    pub urgency: Urgency,
    /// A file that contains the chunk.
    pub of: NodeId,
    /// The first request of the call that this one belongs to: itself, or an earlier request for the same
    /// file. The call ends when each of its requests has been answered or abandoned.
    pub with: RequestId,
    /// True in the call for [`PlannerEvent::Together`].
    pub is_together: bool,
}

/// The outcome of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// All chunks are there.
    Done,
    /// The job was cancelled.
    Cancelled,
    /// The deadline passed.
    TimedOut,
    /// The job made no progress for its `ttl`.
    Expired,
    /// A chunk arrived with wrong bytes too often.
    Corrupt,
    /// A chunk was refused, for this reason.
    Refused(ErrorKind),
}

impl JobOutcome {
    /// Returns the kind of error for callers that waited for the job; `None` for [`JobOutcome::Done`].
    pub fn kind(self) -> Option<ErrorKind> {
        match self {
            JobOutcome::Done => None,
            JobOutcome::Cancelled | JobOutcome::TimedOut | JobOutcome::Expired => {
                Some(ErrorKind::Unavailable)
            }
            JobOutcome::Corrupt => Some(ErrorKind::Corrupt),
            JobOutcome::Refused(kind) => Some(kind),
        }
    }
}

/// Settings that a user can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannerSettings {
    /// True if a pause also stops reads of applications.
    pub pause_holds_readers: bool,
    /// The deadline of Readers that have none.
    pub reader_wait: Duration,
    /// The most chunks in one call. A call takes chunks of one file that are next to each other in the queue.
    pub batch: usize,
}

impl Default for PlannerSettings {
    fn default() -> Self {
        Self { pause_holds_readers: false, reader_wait: Duration::from_secs(30), batch: 1 }
    }
}

/// Counts of the planner's contents, for status pages and for tests that check for leaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Jobs that have not ended.
    pub jobs: usize,
    /// Chunks that any job wants, including those in flight.
    pub chunks: usize,
    /// Chunks that wait for a retry.
    pub waiting: usize,
    /// Calls in flight.
    pub in_flight: usize,
    /// Bodies that did not match the chunk's hash, since the start.
    pub wrong_bodies: u64,
}
