//! Lets one job per user continue after its client has disconnected.
//!
//! A client that times out retries its request. Work that takes longer than the timeout would
//! restart on every retry and never finish. To avoid that, the job keeps its progress and continues
//! whenever its user has another job, such as the retried request. At other times it pauses, so
//! that it uses neither CPU time nor a slot that other users need. Such work is marked with
//! [`larder_core::stop::finish`].

use crate::FairPool;
use crate::queue::Queue;
use parking_lot::Condvar;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// How many steps (calls to [`DetachedJobPermit::may_continue`]) a job may take before its first
/// pause. A commit takes one step per manifest page, which covers 256 MiB of a file. A 10 GB file
/// is therefore committed without pausing, while a maliciously crafted file costs only a fraction
/// of a second.
pub(crate) const STEPS_BEFORE_PAUSE: usize = 100;

/// Decides whether a job may continue after its client has disconnected.
pub(crate) struct DetachedJobPermit {
    pool: FairPool,
    user: Arc<str>,
    /// Signaled when the user gets another job. Also identifies this job in the queue.
    resumed: Arc<Condvar>,
    /// The number of steps taken since the client disconnected.
    steps: AtomicUsize,
}

impl DetachedJobPermit {
    /// Creates the state for a job of `user` whose client is still connected.
    pub(crate) fn new(pool: FairPool, user: Arc<str>) -> Self {
        Self {
            pool,
            user,
            resumed: Arc::default(),
            steps: AtomicUsize::new(0),
        }
    }

    /// Returns true if the job may take another step, first pausing for as long as the user has no
    /// other job. Returns false if another of the user's jobs is already continuing without its
    /// client, if too many jobs are paused, or if the pause timed out.
    pub(crate) fn may_continue(&self) -> bool {
        let mut queue = self.pool.queue.lock();
        if !queue.claim_detached(&self.user, &self.resumed) {
            return false;
        }

        let steps_taken = self.steps.fetch_add(1, Ordering::Relaxed);
        let should_pause = steps_taken >= STEPS_BEFORE_PAUSE && queue.has_one_job(&self.user);
        if !should_pause {
            return true;
        }
        if !queue.begin_pause() {
            return false;
        }

        // Pausing has freed a slot, so start the next queued job in that slot.
        let next = queue.next();
        drop(queue);
        if let Some((user, work)) = next {
            self.pool.run_on_thread(user, work);
        }
        self.pause()
    }

    /// Waits until the user has another job. Returns false on timeout.
    fn pause(&self) -> bool {
        let has_no_other_job = |queue: &mut Queue| queue.has_one_job(&self.user);
        let mut queue = self.pool.queue.lock();
        let wait_result =
            self.resumed
                .wait_while_for(&mut queue, has_no_other_job, self.pool.max_pause);
        queue.end_pause();
        !wait_result.timed_out()
    }
}
