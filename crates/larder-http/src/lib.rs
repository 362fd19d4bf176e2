//! Shared HTTP building blocks for Larder's frontends and clients. Nothing in this crate knows what
//! a request is about.
//!
//! # Fair use of threads and memory
//!
//! - [`FairPool`] is a bounded pool of blocking threads, of which one user gets at most a quarter.
//!   Further jobs wait in per-user queues that are served round-robin.
//! - [`UserQueue`] is one user's handle to the pool, and the best place to start reading. It can
//!   carry a [`larder_core::AccountCheck`], so that a long request fails once its user or device
//!   has been removed.
//! - [`Job`] is the future for a submitted job. Dropping it cancels the job: a queued job is
//!   removed, and a running job sees the flag from [`larder_core::stop`].
//! - [`MemoryBudget`] limits the memory held by request and response bodies.
//! - [`BodyWriter`] streams a request body into a blocking [`Sink`].
//!
//! # Responses
//!
//! - [`Coding`] negotiates and applies compression.
//! - [`media_type()`] derives the media type of a file from its name.
//! - [`pages`] has the security headers, the content security policies and the layout of
//!   server-rendered pages.
//! - [`ranges`] parses the Range header.
//! - [`zip`] encodes the records of a streamed zip archive.
//!
//! # Outbound requests
//!
//! [`client`] is the HTTP client used for all outbound requests. [`tcp`] measures the line of a
//! connection in either direction.
//!
//! See also `docs/design/http.md` and `docs/decisions/0080-fair-threads-and-memory.md`.
//!
//! # Example
//!
//! ```
//! use larder_http::{FairPool, MemoryBudget};
//!
//! async fn handle_request(pool: &FairPool) -> larder_core::Result<u64> {
//!     let queue = pool.queue("alice");
//!     // Reserve memory first, then do the blocking work on the pool.
//!     let _reservation = queue.reserve(1 << 20).await?;
//!     queue.call(|| Ok(42)).await
//! }
//!
//! // Runs 16 jobs at a time, at most 4 of them for any one user.
//! let pool = FairPool::new(16, MemoryBudget::default());
//! ```

#![warn(unreachable_pub)]

mod body_writer;
pub mod client;
mod coding;
mod detached;
#[cfg(fuzzing)]
pub mod fuzzing;
mod job;
mod media_type;
pub mod pages;
mod queue;
pub mod ranges;
pub mod tcp;
pub mod zip;

pub use body_writer::{BODY_WRITER_BYTES, BodyWriter, ReceivedBody, Sink};
pub use coding::{Coding, Encoder, MAX_UNCOMPRESSED_BYTES};
pub use job::Job;
pub use larder_core::{MemoryBudget, Reservation};
pub use media_type::media_type;

use detached::DetachedJobPermit;
use job::Work;
use larder_core::{AccountCheck, Error, Result, Stop};
use parking_lot::Mutex;
use queue::Queue;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tracing::Span;

/// The maximum number of queued jobs per user. Further jobs are rejected. Each job holds at most
/// one batch of a body, which is counted by the [`MemoryBudget`].
pub const MAX_QUEUED_JOBS: usize = 1024;
/// The divisor for a user's share: one user gets at most 1/4 of the threads and 1/4 of the memory.
pub const USER_SHARE_DIVISOR: usize = 4;
/// How long a request waits for memory before it fails.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a job whose client has disconnected may stay paused. A device retries within 35 s: it
/// times out after 20 s and then backs off for up to 15 s.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A bounded pool of blocking threads, shared fairly among users. Clones refer to the same pool.
#[derive(Clone)]
pub struct FairPool {
    queue: Arc<Mutex<Queue>>,
    budget: MemoryBudget,
    /// [`MAX_PAUSE`], or less in tests.
    max_pause: Duration,
}

/// One user's handle to the thread pool. Jobs submitted through it count against that user's share.
#[derive(Clone)]
pub struct UserQueue {
    pool: FairPool,
    user: Arc<str>,
    account_check: AccountCheck,
    /// The span of the request that the jobs belong to.
    span: Span,
}

impl FairPool {
    /// Creates a pool that runs up to `slots` jobs at a time and reserves memory for bodies from
    /// `budget`.
    pub fn new(slots: usize, budget: MemoryBudget) -> Self {
        let queue = Arc::new(Mutex::new(Queue::new(
            slots,
            slots.div_ceil(USER_SHARE_DIVISOR),
        )));
        Self {
            queue,
            budget,
            max_pause: MAX_PAUSE,
        }
    }

    /// Returns a handle for submitting jobs on behalf of `user`. The jobs run in the current
    /// tracing span.
    pub fn queue(&self, user: &str) -> UserQueue {
        let user = user.into();
        let account_check = AccountCheck::default();
        UserQueue {
            pool: self.clone(),
            user,
            account_check,
            span: Span::current(),
        }
    }

    /// Runs `work` on a blocking thread. The caller must have acquired a slot for `user`. Must be
    /// called within a tokio runtime and without holding the queue lock, because the work is
    /// dropped right here if the runtime is shutting down.
    fn run_on_thread(&self, user: Arc<str>, work: Work) {
        let pool = self.clone();
        Handle::current().spawn_blocking(move || pool.run(user, work));
    }

    /// Runs `work` for `user` on this thread, then keeps running queued jobs until none is ready.
    fn run(&self, mut user: Arc<str>, mut work: Work) {
        loop {
            work();
            let next = self.queue.lock().next_after(&user);
            let Some(next) = next else { return };
            (user, work) = next;
        }
    }

    /// Removes the user's canceled jobs from the queue. They are dropped outside the lock, because
    /// dropping their captured values may cancel other jobs.
    fn remove_canceled(&self, user: &Arc<str>) {
        let canceled = self.queue.lock().take_canceled(user);
        drop(canceled);
    }
}

impl UserQueue {
    /// Sets the check that verifies that the user and the device still exist.
    pub fn with_account_check(self, account_check: AccountCheck) -> Self {
        Self {
            account_check,
            ..self
        }
    }

    /// Checks that the user and the device still exist.
    ///
    /// # Errors
    /// `Denied` if one of them was removed since the request began.
    pub fn check_account(&self) -> Result<()> {
        self.account_check.check()
    }

    /// Starts `job` on a blocking thread, or queues it until a thread is available to this user.
    /// Must be called within a tokio runtime. Dropping the [`Job`] cancels it.
    pub fn spawn<T, E>(&self, job: impl FnOnce() -> Result<T, E> + Send + 'static) -> Job<T, E>
    where
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        // The permit decides whether work marked with `stop::finish` continues after cancellation.
        let permit = DetachedJobPermit::new(self.pool.clone(), self.user.clone());
        let stop = Stop::with_finish(move || permit.may_continue());
        let (work, receiver) = job::work(self.span.clone(), stop.clone(), job);
        let is_accepted = self.start(stop.clone(), work);
        Job::new(self.clone(), stop, is_accepted.then_some(receiver))
    }

    /// Runs `job` and returns its result.
    ///
    /// # Errors
    /// Errors from `job`; `Unavailable` if the user already has [`MAX_QUEUED_JOBS`] queued jobs;
    /// `Internal` if the job panicked.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the job. A queued job never starts, and a running job stops at
    /// its next call to [`larder_core::stop::check`].
    pub async fn call<T, E>(
        &self,
        job: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.spawn(job).await
    }

    /// Runs a `job` that modifies data. The user and the device are checked again just before the
    /// job starts, because reading the request body may have taken a long time.
    ///
    /// # Errors
    /// Errors from [`UserQueue::call`]; `Denied` if the user or the device was removed.
    ///
    /// # Cancel safety
    /// Same as [`UserQueue::call`].
    pub async fn call_checked<T, E>(
        &self,
        job: impl FnOnce() -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let account_check = self.account_check.clone();
        self.call(move || {
            account_check.check()?;
            job()
        })
        .await
    }

    /// Runs `work` in the background. It returns no result and cannot be canceled, so it must be
    /// short. The work is discarded if the user already has [`MAX_QUEUED_JOBS`] queued jobs.
    pub fn spawn_detached(&self, work: impl FnOnce() + Send + 'static) {
        let stop = Stop::new();
        let (work, _) = job::work(self.span.clone(), stop.clone(), move || {
            work();
            Ok::<_, Error>(())
        });
        self.start(stop, work);
    }

    /// Reserves `bytes` of memory for a body until the returned [`Reservation`] is dropped. The
    /// amount is capped at one user's share. A request must reserve only once, because requests
    /// that hold some memory while waiting for more could deadlock.
    ///
    /// # Errors
    /// `Unavailable` if the memory does not become available within 30 s.
    pub async fn reserve(&self, bytes: usize) -> Result<Reservation> {
        let budget = &self.pool.budget;
        let share = budget.share(&self.user, budget.max_bytes() / USER_SHARE_DIVISOR);
        let reserved = tokio::time::timeout(RESERVE_TIMEOUT, share.reserve(bytes)).await;
        reserved.map_err(|_| {
            Error::unavailable("the server does not have enough free memory for this request")
        })
    }

    /// Starts or queues the work. Returns false if the queue of the user is full.
    fn start(&self, stop: Stop, work: Work) -> bool {
        let mut queue = self.pool.queue.lock();
        if queue.try_acquire(&self.user) {
            drop(queue);
            self.pool.run_on_thread(self.user.clone(), work);
            return true;
        }
        let rejected = queue.enqueue(&self.user, stop, work);
        drop(queue);
        // Rejected work is dropped outside the lock, because dropping its captured values may
        // cancel other jobs.
        rejected.is_none()
    }

    fn remove_canceled(&self) {
        self.pool.remove_canceled(&self.user);
    }
}

#[cfg(test)]
mod tests;
