//! Bounds the blocking threads and the memory that requests use, and shares both fairly among users. It does
//! not know what the requests are about.
//!
//! A [`Gate`] runs jobs on a limited number of threads. One user gets at most a quarter of them.
//! Further jobs wait in a queue per user, and free threads go round-robin to the waiting users.
//! Dropping a [`Job`] stops it: a waiting job leaves the queue, a running one sees the flag of
//! [`larder_core::stop`]. A [`MemoryBudget`] limits the bytes that the bodies of requests hold, and an
//! [`Intake`] writes a body in jobs while it arrives. [`Coding`] compresses answers.
//!
//! [`client`] is the HTTP client for all outbound requests.
//!
//! See `docs/design/http.md` and `docs/decisions/0080-users-share-threads-and-memory-fairly.md`.

#![warn(unreachable_pub)]

mod account_check;
mod budget;
pub mod client;
mod coding;
mod finish_turn;
mod intake;
mod job;
mod queue;

pub use account_check::AccountCheck;
pub use budget::{BODIES_MAX_BYTES, MemoryBudget, Reservation};
pub use coding::{Coding, Encoder, PLAIN_MAX_BYTES};
pub use intake::{INTAKE_BYTES, Intake, ReceivedBody, Sink};
pub use job::Job;

use finish_turn::FinishTurn;
use job::Work;
use larder_core::{Error, Result, Stop};
use parking_lot::Mutex;
use queue::Queue;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tracing::Span;

/// The most jobs of one user that may wait; further ones are refused. Each holds at most one batch
/// of a body, which the [`MemoryBudget`] counts.
pub const WAITING_MAX: usize = 1024;
/// The number of shares: one user gets at most 1/4 of the threads, and of the bytes.
pub const SHARES: usize = 4;
/// The longest pause of a job whose client has left. A device repeats a request after 35 s at most: it waits
/// for 20 s, and then pauses for up to 15 s.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A bounded pool of blocking threads. Clones share it.
#[derive(Clone)]
pub struct Gate {
    queue: Arc<Mutex<Queue>>,
    budget: MemoryBudget,
    /// [`PAUSE_MAX`], or less in tests.
    pause_max: Duration,
}

/// The gate as one user sees it: its jobs count against that user's share.
#[derive(Clone)]
pub struct Lane {
    gate: Gate,
    user: Arc<str>,
    account_check: AccountCheck,
    /// The span of the request that the jobs belong to.
    span: Span,
}

impl Gate {
    /// Creates a gate that runs `places` jobs at a time. Reservations for bodies come from `budget`.
    pub fn new(places: usize, budget: MemoryBudget) -> Self {
        let queue = Arc::new(Mutex::new(Queue::new(places, places.div_ceil(SHARES))));
        Self { queue, budget, pause_max: PAUSE_MAX }
    }

    /// Returns the access of `user` to this gate. Its jobs run in the current span.
    pub fn lane(&self, user: &str) -> Lane {
        let user = user.into();
        let account_check = AccountCheck::default();
        Lane { gate: self.clone(), user, account_check, span: Span::current() }
    }

    /// Runs `work` of `user`, which has a place, on a blocking thread. Must be called within a tokio runtime,
    /// and without the lock of the queue: if the runtime ends, this drops the work.
    fn run_on_thread(&self, user: Arc<str>, work: Work) {
        let gate = self.clone();
        Handle::current().spawn_blocking(move || gate.run(user, work));
    }

    /// Runs `work` of `user` on this thread, and then waiting jobs until none is left.
    fn run(&self, mut user: Arc<str>, mut work: Work) {
        loop {
            work();
            let next = self.queue.lock().next_after(&user);
            let Some(next) = next else { return };
            (user, work) = next;
        }
    }

    /// Drops the waiting jobs that were stopped. They are dropped outside of the lock, because dropping their
    /// captured values may stop other jobs.
    fn forget_stopped(&self, user: &Arc<str>) {
        let stopped = self.queue.lock().take_stopped(user);
        drop(stopped);
    }
}

impl Lane {
    /// Returns this lane with `account_check` as the check that the user and the device still exist.
    pub fn with_account_check(self, account_check: AccountCheck) -> Self {
        Self { account_check, ..self }
    }

    /// Checks that the user and the device still exist.
    ///
    /// # Errors
    /// `Denied` if one of them was removed since the request began.
    pub fn check_account(&self) -> Result<()> {
        self.account_check.check()
    }

    /// Starts `job` on a blocking thread, or queues it until a thread is free for its user. Must be
    /// called within a tokio runtime. Dropping the [`Job`] stops it.
    pub fn spawn<T, E>(&self, job: impl FnOnce() -> Result<T, E> + Send + 'static) -> Job<T, E>
    where
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        let turn = FinishTurn::new(self.gate.clone(), self.user.clone());
        let stop = Stop::with_finish(move || turn.may_go_on());
        let (work, answer) = job::work(self.span.clone(), stop.clone(), job);
        let is_taken = self.start(stop.clone(), work);
        Job::new(self.clone(), stop, is_taken.then_some(answer))
    }

    /// Runs `job` and returns its result.
    ///
    /// # Errors
    /// Errors of `job`; `Unavailable` if [`WAITING_MAX`] jobs of the user are already waiting;
    /// `Internal` if the job panicked.
    ///
    /// # Cancel safety
    /// Dropping the future stops the job. A waiting job never starts; a running one ends at its
    /// next call of [`larder_core::stop::check`].
    pub async fn call<T, E>(&self, job: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<Error> + Send + 'static,
    {
        self.spawn(job).await
    }

    /// Runs `job`, which changes something, if the user and the device still exist when it begins:
    /// reading the body of the request may have taken long.
    ///
    /// # Errors
    /// Errors of [`Lane::call`]; `Denied` if the user or the device was removed.
    ///
    /// # Cancel safety
    /// As [`Lane::call`].
    pub async fn change<T, E>(&self, job: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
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

    /// Starts `work` in the background, without a result and without a way to stop it: it must be
    /// short. Dropped if [`WAITING_MAX`] jobs of the user are already waiting.
    pub fn spawn_detached(&self, work: impl FnOnce() + Send + 'static) {
        let stop = Stop::new();
        let (work, _) = job::work(self.span.clone(), stop.clone(), move || {
            work();
            Ok::<_, Error>(())
        });
        self.start(stop, work);
    }

    /// Reserves `bytes` for a body, until the returned [`Reservation`] is dropped. A request must reserve
    /// only once.
    ///
    /// # Errors
    /// `Unavailable` if they do not become free within 30 s.
    pub async fn room(&self, bytes: usize) -> Result<Reservation> {
        self.gate.budget.room(&self.user, bytes).await
    }

    /// Starts or queues the work. Returns false if the queue of the user is full.
    fn start(&self, stop: Stop, work: Work) -> bool {
        let mut queue = self.gate.queue.lock();
        if queue.enter(&self.user) {
            drop(queue);
            self.gate.run_on_thread(self.user.clone(), work);
            return true;
        }
        let refused = queue.wait(&self.user, stop, work);
        drop(queue);
        // Dropped outside of the lock: dropping its captured values may stop other jobs.
        refused.is_none()
    }

    fn forget_stopped(&self) {
        self.gate.forget_stopped(&self.user);
    }
}

#[cfg(test)]
mod tests;
