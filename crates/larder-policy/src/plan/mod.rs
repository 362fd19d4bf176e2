//! The transfer planner: decides which chunk is fetched next, and how many requests run at once.
//!
//! A pure state machine, driven by larder-drive. The caller reports what happened with [`Planner::handle`],
//! carries out the actions of [`Planner::poll`] until it returns `None`, and polls again at
//! [`Planner::wake_at`] or after the next event. The planner does not limit bandwidth; the
//! [`throttle`](crate::throttle) does.
//!
//! A *job* asks for a list of chunks. A chunk that several jobs want is fetched once, in the highest
//! class among them. The classes are, in order: Reader, Readahead, user requests by priority from 10 to 1,
//! Pin. Within a class, chunks are served first come, first served; a job that is resumed or becomes more
//! urgent goes to the end. The number of calls in flight is limited (`concurrency_window`), and bulk work
//! always leaves one of them free for Readers.
//!
//! A call asks for one chunk, or for several chunks of one file that are next to each other in the queue
//! ([`PlannerSettings::batch`]). Each chunk of a call is started, answered and abandoned separately. No more
//! is requested at once than arrives within about a second (`request_budget`). If that would delay a more
//! urgent chunk over a slow connection, all but one of the less urgent chunks are abandoned (`precedence`).
//!
//! Failures are retried at two levels. The failed chunk has its own back-off. After a failure of the server
//! or the network, all requests wait (`server_backoff`), because the next one would fail the same way. An
//! application waits at most two seconds for either, unless a server's Retry-After is longer.
//!
//! Changes of this device are not pushed through the planner: the outbox keeps their order.
//!
//! The caller enforces the other bounds: it sets the timeout of each request, and it splits work of more than
//! [`CHUNKS_MAX`] chunks into several jobs.

mod chunk;
mod class;
mod concurrency_window;
mod dispatcher;
mod job;
mod messages;
mod planner;
mod precedence;
mod queue;
mod request_budget;
mod server_backoff;

pub use concurrency_window::{IN_FLIGHT_MAX, IN_FLIGHT_MIN};
pub use messages::{
    Census, ChunkRequest, JobId, JobOutcome, PlannerAction, PlannerEvent, PlannerSettings, Priority,
    RequestFailure, RequestId, TransferRequest, Urgency,
};
pub use planner::Planner;

/// The most chunks wanted at a time: 256 GiB at their mean size, in about 170 MB of memory.
pub const CHUNKS_MAX: usize = 1 << 20;
/// The most jobs at a time.
pub const JOBS_MAX: usize = 100_000;
/// Extra jobs and chunks that applications may add beyond [`JOBS_MAX`] and [`CHUNKS_MAX`], so that a long
/// queue of bulk work never causes a read to be refused.
pub const URGENT_ROOM: usize = 1 << 16;
/// The number of times that a chunk may arrive with wrong bytes before the jobs that want it fail.
pub const WRONG_BODIES_MAX: u32 = 8;
