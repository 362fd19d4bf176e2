//! The planner's job table and event handling.

use super::chunk::Chunk;
use super::class::Class;
use super::dispatcher::{Admission, Dispatcher};
use super::job::Job;
use super::messages::{
    JobId, JobOutcome, PlannerAction, PlannerEvent, PlannerSettings, PlannerStats, RequestFailure,
    RequestId, TransferRequest, Urgency,
};
use super::{MAX_CHUNKS, MAX_HASH_MISMATCHES, MAX_JOBS, URGENT_HEADROOM};
use crate::speed::Speed;
use crate::{Amount, Tick, TransferProgress, TransferScope, TransferState};
use larder_core::{ChunkId, Error, ErrorKind, Result};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Decides what is fetched next.
///
/// # Examples
/// ```rust
/// use larder_core::{ChunkId, NodeId};
/// use larder_policy::{Amount, Tick};
/// use larder_policy::plan::{
///     JobId, JobOutcome, Planner, PlannerAction, PlannerEvent, PlannerSettings, TransferRequest, Urgency,
/// };
///
/// let now = Tick(0);
/// let mut planner = Planner::new(PlannerSettings::default());
/// let transfer = TransferRequest {
///     job: JobId(1),
///     urgency: Urgency::Reader,
///     file: NodeId(7),
///     may_share_call: true,
///     chunks: vec![(ChunkId::from_body(b"hello"), 5)],
///     already_local: Amount::default(),
///     deadline: None,
///     ttl: None,
/// };
/// planner.handle(now, PlannerEvent::TransferRequest(transfer))?;
///
/// let mut ended = Vec::new();
/// while let Some(action) = planner.poll(now) {
///     match action {
///         // Fetch and store `request.chunk` here.
///         PlannerAction::Start(request) => planner.handle(now, PlannerEvent::Arrived(request.id))?,
///         PlannerAction::Finished(job, outcome) => ended.push((job, outcome)),
///         PlannerAction::Reprioritize(..) | PlannerAction::Abandon(_) => {}
///     }
/// }
/// assert_eq!(ended, [(JobId(1), JobOutcome::Done)]);
/// # Ok::<(), larder_core::Error>(())
/// ```
pub struct Planner {
    settings: PlannerSettings,
    jobs: BTreeMap<JobId, Job>,
    /// The timeouts of the jobs.
    timers: BTreeSet<(Tick, JobId)>,
    dispatcher: Dispatcher,
    /// Actions to return before anything new starts. Bounded by [`MAX_JOBS`] and the requests in
    /// flight: each job ends once, and each request is abandoned at most once before a poll starts
    /// new ones.
    pending_actions: VecDeque<PlannerAction>,
    is_offline: bool,
    is_paused: bool,
    hash_mismatches: u64,
    /// The latest time that the caller has passed in.
    now: Tick,
}

impl Planner {
    /// Creates a planner without jobs. It assumes that the server can be reached.
    pub fn new(settings: PlannerSettings) -> Self {
        Self {
            settings,
            jobs: BTreeMap::new(),
            timers: BTreeSet::new(),
            dispatcher: Dispatcher::new(),
            pending_actions: VecDeque::new(),
            is_offline: false,
            is_paused: false,
            hash_mismatches: 0,
            now: Tick(0),
        }
    }

    /// Applies an event that happened at `now`. Runs in time proportional to the number of chunks
    /// in the affected jobs, or in constant time if there are none.
    ///
    /// # Errors
    /// Only [`PlannerEvent::TransferRequest`] can fail, in which case nothing changes: `Exists` if
    /// a job with this id is active, or `Unavailable` if the planner is full. Resubmit the job
    /// after another job has finished.
    pub fn handle(&mut self, now: Tick, event: PlannerEvent) -> Result<()> {
        self.now = self.now.max(now);
        self.dispatcher.close_call();

        match event {
            PlannerEvent::TransferRequest(request) => return self.add_job(request),
            PlannerEvent::Group(id) => self.group_chunks(id),
            PlannerEvent::Reprioritize(id, urgency) => self.reprioritize(id, urgency),
            PlannerEvent::Pause(scope) => self.set_paused(scope, true),
            PlannerEvent::Resume(scope) => self.set_paused(scope, false),
            PlannerEvent::Cancel(id) => self.finish_job(id, JobOutcome::Cancelled),
            PlannerEvent::Arrived(request) => self.on_arrived(request, None),
            PlannerEvent::NotStored(request, kind) => self.on_arrived(request, Some(kind)),
            PlannerEvent::Stored(chunk) => self.on_stored(&chunk),
            PlannerEvent::Failed(request, failure, jitter) => {
                self.on_failed(request, failure, jitter)
            }
            PlannerEvent::Requeued(request) => self.dispatcher.requeue(request),
            PlannerEvent::Offline => {
                self.is_offline = true;
                self.update_admission();
            }
            PlannerEvent::Online => {
                self.is_offline = false;
                self.dispatcher.server_backoff.reset();
                // Retry every failed chunk now, whenever it is due.
                self.dispatcher.queue_due_retries(Tick(u64::MAX));
                self.update_admission();
            }
        }
        Ok(())
    }

    /// Returns the next action at `now`. Call it until it returns `None`. Takes constant time,
    /// except for jobs that time out and retries that are due.
    pub fn poll(&mut self, now: Tick) -> Option<PlannerAction> {
        self.now = self.now.max(now);
        self.expire_overdue_jobs();
        if let Some(action) = self.pending_actions.pop_front() {
            return Some(action);
        }
        self.dispatcher.queue_due_retries(self.now);
        if let Some(action) = self.dispatcher.report_class() {
            return Some(action);
        }
        self.dispatcher
            .preempt_less_urgent(self.now, &mut self.pending_actions);
        if let Some(abandon) = self.pending_actions.pop_front() {
            return Some(abandon);
        }
        self.dispatcher
            .start(self.now, self.settings.batch_size)
            .map(PlannerAction::Start)
    }

    /// Returns when to poll again if no event comes first, or `None` if only an event can lead to
    /// new actions. After a poll that returned `None`, the result is always later than the time of
    /// that poll.
    pub fn wake_at(&self) -> Option<Tick> {
        if !self.pending_actions.is_empty() || self.dispatcher.unreported_class_change().is_some() {
            return Some(self.now);
        }
        let timer = self.timers.first().map(|(at, _)| *at);
        let earliest = [self.dispatcher.wake_at(), timer]
            .into_iter()
            .flatten()
            .min()?;
        Some(earliest.max(self.now))
    }

    /// Returns the progress of a job at `now`, or `None` once the job has finished.
    pub fn progress(&self, id: JobId, now: Tick) -> Option<TransferProgress> {
        let job = self.jobs.get(&id)?;
        let state = if (job.is_paused || self.is_paused) && !job.ignores_pauses() {
            TransferState::Paused
        } else if self.dispatcher.is_active(id) {
            TransferState::InProgress
        } else {
            TransferState::Pending
        };
        Some(job.progress(state, now.max(self.now)))
    }

    /// Moves the deadline of a job, unless the job has finished.
    pub fn set_deadline(&mut self, id: JobId, deadline: Tick) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.deadline = Some(deadline);
            self.set_timer(id);
        }
    }

    /// Returns true if any job wants the chunk.
    pub fn is_wanted(&self, id: &ChunkId) -> bool {
        self.dispatcher.chunks.slot(id).is_some()
    }

    /// Returns the total size of the prefetches in flight.
    pub fn prefetching_bytes(&self) -> u64 {
        let in_flight = self.dispatcher.in_flight();
        let prefetches = in_flight.filter(|chunk| chunk.class == Some(Class::PREFETCH));
        prefetches.map(|chunk| u64::from(chunk.size_bytes)).sum()
    }

    /// Returns true if a job other than a [`Urgency::Prefetch`] wants the chunk.
    pub fn is_needed(&self, id: &ChunkId) -> bool {
        let chunks = &self.dispatcher.chunks;
        let Some(slot) = chunks.slot(id) else {
            return false;
        };
        let mut jobs = chunks
            .get(slot)
            .wanted_by
            .jobs()
            .iter()
            .filter_map(|job| self.jobs.get(job));
        jobs.any(|job| job.class != Class::PREFETCH)
    }

    /// Returns counts of jobs, chunks and calls.
    pub fn stats(&self) -> PlannerStats {
        PlannerStats {
            jobs: self.jobs.len(),
            chunks: self.dispatcher.chunks.len(),
            waiting: self.dispatcher.waiting_count(),
            in_flight: self.dispatcher.calls_in_flight(),
            hash_mismatches: self.hash_mismatches,
        }
    }

    fn add_job(&mut self, transfer: TransferRequest) -> Result<()> {
        let TransferRequest {
            job: id,
            urgency,
            ref chunks,
            already_local,
            deadline,
            ttl,
            ..
        } = transfer;
        if self.jobs.contains_key(&id) {
            return Err(Error::exists(format!("transfer {} already exists", id.0)));
        }

        let is_bulk = matches!(
            urgency,
            Urgency::Prefetch | Urgency::Requested(_) | Urgency::Pin
        );
        let headroom = if is_bulk { 0 } else { URGENT_HEADROOM };
        let dispatcher = &mut self.dispatcher;
        if self.jobs.len() + self.pending_actions.len() >= MAX_JOBS + headroom
            || dispatcher.chunks.len() + chunks.len() > MAX_CHUNKS + headroom
        {
            return Err(Error::unavailable("too many transfers are queued"));
        }

        let mut job = Job {
            class: Class::from_urgency(urgency),
            is_paused: false,
            slots: Vec::with_capacity(chunks.len()),
            done: already_local,
            total: already_local,
            deadline,
            ttl,
            last_progress_at: self.now,
            timer: None,
            speed: Speed::default(),
        };
        job.apply_reader_deadline(self.now, &self.settings);

        for (chunk, size_bytes) in chunks.iter().copied().filter(|(chunk, _)| !chunk.is_hole()) {
            if let Some(slot) = dispatcher.chunks.add_job(chunk, size_bytes, &transfer) {
                dispatcher.raise_class(slot, job.class, self.now, &mut self.pending_actions);
                let size_bytes = u64::from(dispatcher.chunks.get(slot).size_bytes);
                job.total = job.total.plus(Amount {
                    bytes: size_bytes,
                    chunks: 1,
                });
                job.slots.push(slot);
            }
        }

        let is_done = job.is_done();
        self.jobs.insert(id, job);
        if is_done {
            self.finish_job(id, JobOutcome::Done);
        } else {
            self.set_timer(id);
        }
        Ok(())
    }

    fn group_chunks(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let chunks = &mut self.dispatcher.chunks;
        for slot in &job.slots {
            // Chunks shared with other jobs keep their place in the queue.
            if chunks.is_wanted_by(*slot, id) && chunks.get(*slot).wanted_by.jobs().len() == 1 {
                chunks.get_mut(*slot).is_grouped = true;
            }
        }
    }

    fn reprioritize(&mut self, id: JobId, urgency: Urgency) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.class = Class::from_urgency(urgency);
        job.apply_reader_deadline(self.now, &self.settings);
        self.set_timer(id);
        self.update_class(id);
    }

    fn set_paused(&mut self, scope: TransferScope<JobId>, is_paused: bool) {
        match scope {
            TransferScope::Only(id) => {
                let Some(job) = self.jobs.get_mut(&id) else {
                    return;
                };
                job.is_paused = is_paused;
                self.update_class(id);
            }
            TransferScope::All => self.is_paused = is_paused,
        }
        self.update_admission();
    }

    /// Handles a chunk that has arrived. `store_error` is the reason if it could not be stored.
    fn on_arrived(&mut self, request: RequestId, store_error: Option<ErrorKind>) {
        if let Some(chunk) = self.dispatcher.record_arrival(request, self.now) {
            self.credit_jobs(&chunk, store_error);
        }
    }

    /// Handles a chunk that was stored by an abandoned request. If a newer request for the chunk is
    /// in flight, that request is abandoned too.
    fn on_stored(&mut self, id: &ChunkId) {
        if let Some(slot) = self.dispatcher.chunks.slot(id) {
            let chunk = self.dispatcher.remove(slot, &mut self.pending_actions);
            self.credit_jobs(&chunk, None);
        }
    }

    /// Adds an arrived chunk to the progress of the jobs that want it. `store_error` is the reason
    /// if it could not be stored.
    fn credit_jobs(&mut self, chunk: &Chunk, store_error: Option<ErrorKind>) {
        for id in chunk.wanted_by.jobs().iter().copied() {
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            let needs_storage = matches!(job.class.urgency(), Urgency::Requested(_) | Urgency::Pin);
            if needs_storage && let Some(kind) = store_error {
                self.finish_job(id, JobOutcome::Rejected(kind));
                continue;
            }

            job.record_arrival(self.now, chunk.size_bytes);
            if job.is_done() {
                self.finish_job(id, JobOutcome::Done);
            } else {
                self.set_timer(id);
            }
        }
    }

    fn on_failed(&mut self, request: RequestId, failure: RequestFailure, jitter: u32) {
        let dispatcher = &mut self.dispatcher;
        let Some(flight) = dispatcher.remove_request(|flight| flight.request == request) else {
            return;
        };

        let fatal_outcome = match failure {
            RequestFailure::Unavailable { retry_after } => {
                dispatcher.record_server_failure(request, self.now, retry_after, jitter);
                None
            }
            RequestFailure::HostUnreachable => None,
            RequestFailure::HashMismatch => {
                self.hash_mismatches += 1;
                let chunk = dispatcher.chunks.get_mut(flight.slot);
                chunk.hash_mismatches += 1;
                (chunk.hash_mismatches >= MAX_HASH_MISMATCHES).then_some(JobOutcome::Corrupt)
            }
            RequestFailure::Rejected(kind) => Some(JobOutcome::Rejected(kind)),
        };

        match fatal_outcome {
            None => dispatcher.schedule_retry(
                flight.slot,
                self.now,
                jitter,
                failure == RequestFailure::HashMismatch,
            ),
            Some(outcome) => {
                let chunk = dispatcher.remove(flight.slot, &mut self.pending_actions);
                for id in chunk.wanted_by.jobs() {
                    self.finish_job(*id, outcome);
                }
            }
        }
    }

    /// Ends a job and removes the chunks that no other job wants.
    fn finish_job(&mut self, id: JobId, outcome: JobOutcome) {
        let Some(job) = self.jobs.remove(&id) else {
            return;
        };
        if let Some(timer) = job.timer {
            self.timers.remove(&(timer, id));
        }
        if !job.is_done() {
            let dispatcher = &mut self.dispatcher;
            for slot in job.slots {
                if !dispatcher.chunks.is_wanted_by(slot, id) {
                    continue;
                }
                let was_last_job = dispatcher.chunks.remove_job(slot, id);
                if was_last_job {
                    dispatcher.remove(slot, &mut self.pending_actions);
                } else {
                    let class = highest_class(dispatcher.chunks.get(slot), &self.jobs);
                    dispatcher.update_class(slot, class, self.now, &mut self.pending_actions);
                }
            }
        }
        self.pending_actions
            .push_back(PlannerAction::Finished(id, outcome));
    }

    /// Updates the class of each chunk of a job.
    fn update_class(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let dispatcher = &mut self.dispatcher;
        for slot in job.slots.iter().copied() {
            if dispatcher.chunks.is_wanted_by(slot, id) {
                let class = highest_class(dispatcher.chunks.get(slot), &self.jobs);
                dispatcher.update_class(slot, class, self.now, &mut self.pending_actions);
            }
        }
    }

    fn expire_overdue_jobs(&mut self) {
        while self.timers.first().is_some_and(|(at, _)| *at <= self.now) {
            let Some((_, id)) = self.timers.pop_first() else {
                return;
            };
            let deadline = self.jobs.get(&id).and_then(|job| job.deadline);
            let is_past_deadline = deadline.is_some_and(|deadline| deadline <= self.now);
            self.finish_job(
                id,
                if is_past_deadline {
                    JobOutcome::TimedOut
                } else {
                    JobOutcome::Expired
                },
            );
        }
    }

    fn set_timer(&mut self, id: JobId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let times_out_at = job.times_out_at();
        if let Some(old) = job.timer
            && times_out_at != Some(old)
        {
            self.timers.remove(&(old, id));
        }
        job.timer = times_out_at;
        if let Some(at) = times_out_at {
            self.timers.insert((at, id));
        }
    }

    fn update_admission(&mut self) {
        let admission = if self.is_offline {
            Admission::Closed
        } else if self.is_paused {
            Admission::ReadersOnly
        } else {
            Admission::Open
        };
        self.dispatcher
            .set_admission(admission, &mut self.pending_actions);
    }
}

/// Returns the highest class among the jobs that want the chunk and are not paused.
fn highest_class(chunk: &Chunk, jobs: &BTreeMap<JobId, Job>) -> Option<Class> {
    let jobs = chunk.wanted_by.jobs().iter().filter_map(|id| jobs.get(id));
    // The highest class has the lowest number.
    jobs.filter_map(|job| job.effective_class()).min()
}
