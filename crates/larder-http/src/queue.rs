//! The queues of waiting jobs: one per user, served round-robin.

use crate::WAITING_MAX;
use crate::job::Work;
use larder_core::Stop;
use parking_lot::Condvar;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

/// The running and waiting jobs of each user.
pub(crate) struct Queue {
    /// The most jobs that run at a time, and the most that pause.
    places: usize,
    /// The most jobs of one user that run or pause.
    own: usize,
    /// The jobs that run now. There may be more than `places`, because paused jobs go on at once.
    running: usize,
    /// The jobs that pause. Their threads sleep.
    paused: usize,
    /// The jobs of each user that has some.
    lanes: HashMap<Arc<str>, Jobs>,
    /// Users with waiting jobs, each once, in the order in which they get a thread.
    turns: VecDeque<Arc<str>>,
}

/// The jobs of one user.
#[derive(Default)]
struct Jobs {
    /// The jobs that run or pause.
    running: usize,
    waiting: VecDeque<WaitingJob>,
    /// Wakes the job that goes on without its client. It is gone once that job has ended.
    finishing: Weak<Condvar>,
}

impl Jobs {
    /// Resumes the job that goes on without its client, because there is another one.
    fn resume(&self) {
        if let Some(finishing) = self.finishing.upgrade() {
            finishing.notify_one();
        }
    }
}

struct WaitingJob {
    stop: Stop,
    work: Work,
}

impl Queue {
    /// Creates a queue for `places` jobs at a time, of which one user gets at most `own`.
    pub(crate) fn new(places: usize, own: usize) -> Self {
        Self { places, own, running: 0, paused: 0, lanes: HashMap::new(), turns: VecDeque::new() }
    }

    /// Takes a place for `user` and returns true, if one is free for that user now.
    pub(crate) fn enter(&mut self, user: &Arc<str>) -> bool {
        let (running, waits) =
            self.lanes.get(user).map_or((0, false), |l| (l.running, !l.waiting.is_empty()));
        if self.running >= self.places || running >= self.own || waits {
            return false;
        }
        self.take_place(user);
        true
    }

    fn take_place(&mut self, user: &Arc<str>) {
        self.running += 1;
        let jobs = self.lanes.entry(user.clone()).or_default();
        jobs.running += 1;
        jobs.resume();
    }

    /// Queues work of `user`. Returns the work if the queue is full.
    pub(crate) fn wait(&mut self, user: &Arc<str>, stop: Stop, work: Work) -> Option<Work> {
        let jobs = self.lanes.entry(user.clone()).or_default();
        if jobs.waiting.len() >= WAITING_MAX {
            return Some(work);
        }
        if jobs.waiting.is_empty() {
            self.turns.push_back(user.clone());
        }
        jobs.waiting.push_back(WaitingJob { stop, work });
        jobs.resume();
        None
    }

    /// Returns true if this running job of `user` is the one that may go on without its client: the first
    /// that asks, until it ends. `resumed` identifies it, and is signalled when the user gets another job.
    pub(crate) fn take_turn(&mut self, user: &Arc<str>, resumed: &Arc<Condvar>) -> bool {
        let Some(jobs) = self.lanes.get_mut(user) else { return false };
        if let Some(finishing) = jobs.finishing.upgrade() {
            return Arc::ptr_eq(&finishing, resumed);
        }
        jobs.finishing = Arc::downgrade(resumed);
        true
    }

    /// Returns true if one job of `user` runs, and none waits.
    pub(crate) fn has_one_job(&self, user: &str) -> bool {
        self.lanes.get(user).is_none_or(|jobs| jobs.running <= 1 && jobs.waiting.is_empty())
    }

    /// Frees the place of a running job that pauses until [`Queue::end_pause`]. It still counts against the
    /// share of its user. Returns false if too many jobs pause already.
    pub(crate) fn begin_pause(&mut self) -> bool {
        if self.paused >= self.places {
            return false;
        }
        self.paused += 1;
        self.running -= 1;
        true
    }

    /// Gives a paused job a place again, even if none is free.
    pub(crate) fn end_pause(&mut self) {
        self.paused -= 1;
        self.running += 1;
    }

    /// Frees the place of a finished job of `user`, and returns the next job to run on its thread.
    pub(crate) fn next_after(&mut self, user: &Arc<str>) -> Option<(Arc<str>, Work)> {
        self.running -= 1;
        if let Some(jobs) = self.lanes.get_mut(user) {
            jobs.running -= 1;
        }
        let next = self.next();
        self.forget_idle(user);
        next
    }

    /// Takes a place for the next waiting job and returns it, if one is free. Must be called each time that a
    /// place becomes free.
    pub(crate) fn next(&mut self) -> Option<(Arc<str>, Work)> {
        if self.running >= self.places {
            return None;
        }
        for _ in 0..self.turns.len() {
            let user = self.turns.pop_front()?;
            let Some(jobs) = self.lanes.get_mut(&user) else { continue };
            let work = if jobs.running < self.own { jobs.waiting.pop_front() } else { None };
            if !jobs.waiting.is_empty() {
                self.turns.push_back(user.clone());
            }
            if let Some(WaitingJob { work, .. }) = work {
                self.take_place(&user);
                return Some((user, work));
            }
        }
        None
    }

    /// Removes the waiting jobs of `user` that were stopped, and returns them.
    pub(crate) fn take_stopped(&mut self, user: &Arc<str>) -> Vec<Work> {
        let Some(jobs) = self.lanes.get_mut(user) else { return Vec::new() };
        let (stopped, kept): (Vec<_>, Vec<_>) =
            std::mem::take(&mut jobs.waiting).into_iter().partition(|waiting| waiting.stop.is_set());
        jobs.waiting = kept.into();
        if jobs.waiting.is_empty() {
            self.turns.retain(|waiting| waiting != user);
        }
        self.forget_idle(user);
        stopped.into_iter().map(|waiting| waiting.work).collect()
    }

    /// Returns true if no job runs or waits.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.lanes.is_empty() && self.turns.is_empty()
    }

    /// Returns true if a job of `user` pauses, because its client has left.
    #[cfg(test)]
    pub(crate) fn has_paused_job(&self, user: &str) -> bool {
        // Only a paused job is notified. It then pauses again.
        let finishing = self.lanes.get(user).and_then(|jobs| jobs.finishing.upgrade());
        finishing.is_some_and(|finishing| finishing.notify_one())
    }

    fn forget_idle(&mut self, user: &Arc<str>) {
        if self.lanes.get(user).is_some_and(|jobs| jobs.running == 0 && jobs.waiting.is_empty()) {
            self.lanes.remove(user);
        }
    }
}
