//! The queues of waiting jobs: one per user, served round-robin.

use crate::MAX_QUEUED_JOBS;
use crate::job::Work;
use larder_core::Stop;
use parking_lot::Condvar;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

/// The running and waiting jobs of each user.
pub(crate) struct Queue {
    /// The maximum number of running jobs, and also the maximum number of paused jobs.
    slots: usize,
    /// The maximum number of running or paused jobs per user.
    slots_per_user: usize,
    /// The number of running jobs. It can exceed `slots`, because paused jobs resume without
    /// waiting for a slot.
    running: usize,
    /// The number of paused jobs, whose threads are asleep.
    paused: usize,
    /// The jobs by user. Users without jobs have no entry.
    queues: HashMap<Arc<str>, UserJobs>,
    /// Users with waiting jobs, each once, in the order in which they get a thread.
    round_robin: VecDeque<Arc<str>>,
}

/// The jobs of one user.
#[derive(Default)]
struct UserJobs {
    /// The number of running or paused jobs.
    running: usize,
    waiting: VecDeque<WaitingJob>,
    /// Wakes the job that is continuing without its client. The weak reference can no longer be
    /// upgraded once that job has finished.
    detached: Weak<Condvar>,
}

impl UserJobs {
    /// Wakes the job that is continuing without its client. Called when the user gets another job.
    fn resume(&self) {
        if let Some(detached) = self.detached.upgrade() {
            detached.notify_one();
        }
    }
}

struct WaitingJob {
    stop: Stop,
    work: Work,
}

impl Queue {
    /// Creates a queue for `slots` jobs at a time, of which one user gets at most `slots_per_user`.
    pub(crate) fn new(slots: usize, slots_per_user: usize) -> Self {
        Self {
            slots,
            slots_per_user,
            running: 0,
            paused: 0,
            queues: HashMap::new(),
            round_robin: VecDeque::new(),
        }
    }

    /// Tries to acquire a slot for `user` without waiting. Returns true on success.
    pub(crate) fn try_acquire(&mut self, user: &Arc<str>) -> bool {
        let jobs = self.queues.get(user);
        let running = jobs.map_or(0, |jobs| jobs.running);
        let has_waiting = jobs.is_some_and(|jobs| !jobs.waiting.is_empty());
        if self.running >= self.slots || running >= self.slots_per_user || has_waiting {
            return false;
        }
        self.acquire_slot(user);
        true
    }

    fn acquire_slot(&mut self, user: &Arc<str>) {
        self.running += 1;
        let jobs = self.queues.entry(user.clone()).or_default();
        jobs.running += 1;
        jobs.resume();
    }

    /// Queues work for `user`. Hands the work back if the user's queue is full.
    pub(crate) fn enqueue(&mut self, user: &Arc<str>, stop: Stop, work: Work) -> Option<Work> {
        let jobs = self.queues.entry(user.clone()).or_default();
        if jobs.waiting.len() >= MAX_QUEUED_JOBS {
            return Some(work);
        }
        if jobs.waiting.is_empty() {
            self.round_robin.push_back(user.clone());
        }
        jobs.waiting.push_back(WaitingJob { stop, work });
        jobs.resume();
        None
    }

    /// Returns true if this running job may continue without its client. The first of the user's
    /// jobs to ask holds that right until it finishes. `resumed` identifies the job and is signaled
    /// when the user gets another job.
    pub(crate) fn claim_detached(&mut self, user: &Arc<str>, resumed: &Arc<Condvar>) -> bool {
        let Some(jobs) = self.queues.get_mut(user) else {
            return false;
        };
        if let Some(detached) = jobs.detached.upgrade() {
            return Arc::ptr_eq(&detached, resumed);
        }
        jobs.detached = Arc::downgrade(resumed);
        true
    }

    /// Returns true if `user` has at most one running job and no queued jobs.
    pub(crate) fn has_one_job(&self, user: &str) -> bool {
        self.queues
            .get(user)
            .is_none_or(|jobs| jobs.running <= 1 && jobs.waiting.is_empty())
    }

    /// Releases the slot of a running job that is pausing until [`Queue::end_pause`]. The job still
    /// counts against its user's share. Returns false if too many jobs are already paused.
    pub(crate) fn begin_pause(&mut self) -> bool {
        if self.paused >= self.slots {
            return false;
        }
        self.paused += 1;
        self.running -= 1;
        true
    }

    /// Counts a paused job as running again, even if no slot is free.
    pub(crate) fn end_pause(&mut self) {
        self.paused -= 1;
        self.running += 1;
    }

    /// Releases the slot of a finished job of `user`, and returns the next job to run on the same
    /// thread.
    pub(crate) fn next_after(&mut self, user: &Arc<str>) -> Option<(Arc<str>, Work)> {
        self.running -= 1;
        if let Some(jobs) = self.queues.get_mut(user) {
            jobs.running -= 1;
        }
        let next = self.next();
        self.remove_if_idle(user);
        next
    }

    /// If a slot is free, acquires it for the next queued job and returns that job. Must be called
    /// whenever a slot is released.
    pub(crate) fn next(&mut self) -> Option<(Arc<str>, Work)> {
        if self.running >= self.slots {
            return None;
        }
        for _ in 0..self.round_robin.len() {
            let user = self.round_robin.pop_front()?;
            let Some(jobs) = self.queues.get_mut(&user) else {
                continue;
            };
            let work = if jobs.running < self.slots_per_user {
                jobs.waiting.pop_front()
            } else {
                None
            };
            if !jobs.waiting.is_empty() {
                self.round_robin.push_back(user.clone());
            }
            if let Some(WaitingJob { work, .. }) = work {
                self.acquire_slot(&user);
                return Some((user, work));
            }
        }
        None
    }

    /// Removes and returns the queued jobs of `user` that were canceled.
    pub(crate) fn take_canceled(&mut self, user: &Arc<str>) -> Vec<Work> {
        let Some(jobs) = self.queues.get_mut(user) else {
            return Vec::new();
        };
        let (canceled, kept): (Vec<_>, Vec<_>) = std::mem::take(&mut jobs.waiting)
            .into_iter()
            .partition(|waiting| waiting.stop.is_set());
        jobs.waiting = kept.into();
        if jobs.waiting.is_empty() {
            self.round_robin.retain(|waiting| waiting != user);
        }
        self.remove_if_idle(user);
        canceled.into_iter().map(|waiting| waiting.work).collect()
    }

    /// Returns true if no job is running or queued.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.queues.is_empty() && self.round_robin.is_empty()
    }

    /// Returns true if a job of `user` is paused because its client has disconnected.
    #[cfg(test)]
    pub(crate) fn has_paused_job(&self, user: &str) -> bool {
        // `notify_one` returns true only if the job is paused. The woken job then pauses again.
        let detached = self
            .queues
            .get(user)
            .and_then(|jobs| jobs.detached.upgrade());
        detached.is_some_and(|detached| detached.notify_one())
    }

    fn remove_if_idle(&mut self, user: &Arc<str>) {
        if self
            .queues
            .get(user)
            .is_some_and(|jobs| jobs.running == 0 && jobs.waiting.is_empty())
        {
            self.queues.remove(user);
        }
    }
}
