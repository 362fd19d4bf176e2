//! The inputs and outputs of the planner: events, actions, settings and progress.

use crate::{Amount, Tick, TransferScope};
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use std::time::Duration;

/// A job id, chosen by the caller. An id may be reused once its job has finished.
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
            _ => Err(Error::invalid(format!(
                "invalid priority {number}: expected 1 to 10 (most urgent)"
            ))),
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
    /// A sequential reader will probably need this part of its file next.
    ReadAhead,
    /// An application will probably open this file next.
    Prefetch,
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
    /// The file that contains the chunks.
    pub file: NodeId,
    /// Whether the chunks may be requested in one call with the chunks of other files.
    pub may_share_call: bool,
    /// The chunks to fetch, in order, with their sizes in bytes. Omit chunks that are already
    /// stored locally, and count them in `already_local` instead. Duplicates are fetched once, and
    /// holes are ignored.
    pub chunks: Vec<(ChunkId, u32)>,
    /// The amount already stored locally, used as the initial progress.
    pub already_local: Amount,
    /// The job fails if it has not finished by this time. A Reader without a deadline gets
    /// [`PlannerSettings::reader_timeout`].
    pub deadline: Option<Tick>,
    /// The job expires if no chunk arrives for this long, even while it is paused.
    pub ttl: Option<Duration>,
}

/// An input to the planner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlannerEvent {
    /// Adds a job.
    TransferRequest(TransferRequest),
    /// Requests all chunks of a new job in a single call of unlimited size, because their source is
    /// nearby. This applies only to the first attempt; retried chunks use ordinary calls. The call
    /// is abandoned if an application needs one of its chunks.
    Group(JobId),
    /// Changes the urgency of a job.
    Reprioritize(JobId, Urgency),
    /// Stops starting requests in this scope and abandons those in flight. Jobs and the planner as
    /// a whole are paused independently, so resuming everything does not resume an individually
    /// paused job. An unknown id is ignored, because the job may have just finished. Reader jobs
    /// ignore all pauses.
    Pause(TransferScope<JobId>),
    /// Resumes a job or the whole planner.
    Resume(TransferScope<JobId>),
    /// Cancels a job. An unknown id is ignored, because the job may have just finished.
    Cancel(JobId),
    /// The chunk was verified and stored locally.
    Arrived(RequestId),
    /// The chunk was verified but could not be stored, for the given reason. Reads and read-ahead
    /// use it from memory, and user requests and pins that want it fail.
    NotStored(RequestId, ErrorKind),
    /// The chunk was verified and stored locally, even though its request was abandoned.
    Stored(ChunkId),
    /// The request failed. The number is random jitter, from 0 to `u32::MAX`.
    Failed(RequestId, RequestFailure, u32),
    /// The request got no response, but this does not count as a failure. The chunk returns to the
    /// front of its queue, and no longer shares calls with other files.
    Requeued(RequestId),
    /// The server is unreachable or must not be contacted. No requests start until
    /// [`PlannerEvent::Online`].
    Offline,
    /// The server is reachable again. All backoffs are reset immediately.
    Online,
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// The server or the network failed: no response, an incomplete response, 429 or 5xx. Retried
    /// without limit.
    Unavailable {
        /// The value of the server's Retry-After header.
        retry_after: Option<Duration>,
    },
    /// The machine that has this chunk is unreachable, but other chunks may still be available.
    /// Retried indefinitely, without delaying other chunks.
    HostUnreachable,
    /// The data does not match the chunk's hash, or the server detected corruption, possibly in
    /// another chunk of the call. The chunk is retried in a separate call until it has failed this
    /// way [`MAX_HASH_MISMATCHES`](super::MAX_HASH_MISMATCHES) times.
    HashMismatch,
    /// A permanent failure: the request was rejected or the chunk was not found. All jobs that want
    /// the chunk fail.
    Rejected(ErrorKind),
}

/// An output of the planner, for the caller to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlannerAction {
    /// Request this chunk, and report `Arrived` or `Failed`. The caller must enforce a timeout: a
    /// request that is never reported occupies its call forever.
    Start(ChunkRequest),
    /// The urgency of a request in flight has changed. The caller must pass this on to the
    /// throttle.
    Reprioritize(RequestId, Urgency),
    /// Drop this request. The planner has already freed its call and ignores later events for it.
    Abandon(RequestId),
    /// The job has finished and has been removed from the planner.
    Finished(JobId, JobOutcome),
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
    pub file: NodeId,
    /// Identifies the call that this request belongs to by the id of the call's first request,
    /// which is either this request or an earlier one. A call is complete once all of its requests
    /// have received a response or been abandoned.
    pub call_id: RequestId,
    /// Whether the request belongs to the call created by [`PlannerEvent::Group`].
    pub is_grouped: bool,
}

/// The outcome of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// All chunks have arrived.
    Done,
    /// The job was canceled.
    Cancelled,
    /// The deadline passed.
    TimedOut,
    /// The job made no progress for its `ttl`.
    Expired,
    /// A chunk failed verification too many times.
    Corrupt,
    /// A chunk was rejected, for the given reason.
    Rejected(ErrorKind),
}

impl JobOutcome {
    /// Returns the kind of error for callers that waited for the job; `None` for
    /// [`JobOutcome::Done`].
    pub fn error_kind(self) -> Option<ErrorKind> {
        match self {
            JobOutcome::Done => None,
            JobOutcome::Cancelled | JobOutcome::TimedOut | JobOutcome::Expired => {
                Some(ErrorKind::Unavailable)
            }
            JobOutcome::Corrupt => Some(ErrorKind::Corrupt),
            JobOutcome::Rejected(error_kind) => Some(error_kind),
        }
    }
}

/// Settings that a user can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannerSettings {
    /// The default timeout for Reader jobs that have no deadline.
    pub reader_timeout: Duration,
    /// Maximum number of chunks in a call for a single file.
    pub batch_size: usize,
}

impl Default for PlannerSettings {
    fn default() -> Self {
        Self {
            reader_timeout: Duration::from_secs(30),
            batch_size: 1,
        }
    }
}

/// Planner statistics, used by status pages and by tests that check for leaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlannerStats {
    /// The number of active jobs.
    pub jobs: usize,
    /// Chunks that any job wants, including those in flight.
    pub chunks: usize,
    /// Chunks waiting for a retry.
    pub waiting: usize,
    /// Calls in flight.
    pub in_flight: usize,
    /// The total number of hash mismatches since the planner was created.
    pub hash_mismatches: u64,
}
