//! The transfer planner, which decides which chunk to fetch next and how many requests run
//! concurrently.
//!
//! The planner is a pure state machine driven by `larder-drive`. The caller reports events with
//! [`Planner::handle`], executes the actions from [`Planner::poll`] until it returns `None`, and
//! polls again at [`Planner::wake_at`] or after the next event. Bandwidth is limited separately, by
//! the [`rate_limit`](crate::rate_limit).
//!
//! A *job* is a list of chunks to fetch. A chunk wanted by several jobs is fetched once, in the
//! highest class among them. From highest to lowest, the classes are Reader, ReadAhead, Prefetch,
//! user requests with priority 10 down to 1, and Pin. Each class is a FIFO queue, and a job that is
//! resumed or promoted goes to the back. The number of calls in flight is limited
//! (`concurrency_window`), and bulk work always leaves one slot free for Readers. Fetches and pins
//! that more urgent work keeps waiting still get a chunk now and then (`starvation`).
//!
//! A *call* requests one chunk, or several chunks of one file that are adjacent in the queue
//! ([`PlannerSettings::batch_size`]). Small files share calls
//! ([`TransferRequest::may_share_call`]), so that they do not cost a round trip each. Each chunk in
//! a call is started, completed and abandoned individually. The bytes in flight are limited to
//! about one second's worth (`request_budget`). If they would still delay a more urgent chunk on a
//! slow connection, all but one of the less urgent chunks are abandoned (`preemption`).
//!
//! Retries happen at two levels. Each failed chunk has its own backoff. In addition, a server or
//! network failure delays all requests (`server_backoff`), because they would fail the same way.
//! Neither backoff delays an application by more than two seconds, unless the server sends a longer
//! `Retry-After`.
//!
//! Local changes are not uploaded through the planner. They go through the outbox, which preserves
//! their order.
//!
//! The caller is responsible for setting a timeout on each request, and for splitting work of more
//! than [`MAX_CHUNKS`] chunks into several jobs.

mod chunk;
mod class;
mod concurrency_window;
mod dispatcher;
mod job;
mod messages;
mod planner;
mod preemption;
mod queue;
mod request_budget;
mod server_backoff;
mod starvation;

pub use concurrency_window::{MAX_IN_FLIGHT, MIN_IN_FLIGHT};
pub use messages::{
    ChunkRequest, JobId, JobOutcome, PlannerAction, PlannerEvent, PlannerSettings, PlannerStats,
    Priority, RequestFailure, RequestId, TransferRequest, Urgency,
};
pub use planner::Planner;

/// Maximum number of wanted chunks. This is 256 GiB at the mean chunk size, and takes about 170 MB
/// of memory.
pub const MAX_CHUNKS: usize = 1 << 20;
/// Maximum number of chunks in a call that several files share.
pub const MAX_SHARED_CALL_CHUNKS: usize = 256;
/// Maximum number of active jobs.
pub const MAX_JOBS: usize = 100_000;
/// Headroom beyond [`MAX_JOBS`] and [`MAX_CHUNKS`] that is reserved for application reads, so that
/// a long queue of bulk work never causes a read to be rejected.
pub const URGENT_HEADROOM: usize = 1 << 16;
/// The number of failed verifications of a chunk after which the jobs that want it fail.
pub const MAX_HASH_MISMATCHES: u32 = 8;
