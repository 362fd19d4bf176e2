//! The planner: its jobs, and how events change them.

use super::chunk::Chunk;
use super::class::Class;
use super::dispatcher::{Admission, Dispatcher};
use super::job::Job;
use super::messages::{
    Census, JobId, JobOutcome, PlannerAction, PlannerEvent, PlannerSettings, RequestFailure, RequestId,
    TransferRequest, Urgency,
};
use super::{CHUNKS_MAX, JOBS_MAX, URGENT_ROOM, WRONG_BODIES_MAX};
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
///     of: NodeId(7),
///     chunks: vec![(ChunkId::from_body(b"hello"), 5)],
///     here: Amount::default(),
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
///         PlannerAction::Ended(job, outcome) => ended.push((job, outcome)),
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
    /// Actions to return before anything new starts. Bounded by [`JOBS_MAX`] and the requests in flight: each
    /// job ends once, and each request is abandoned at most once before a poll starts new ones.
    out: VecDeque<PlannerAction>,
    is_offline: bool,
    is_paused: bool,
    wrong_bodies: u64,
    /// The latest time that the caller has passed.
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
            out: VecDeque::new(),
            is_offline: false,
            is_paused: false,
            wrong_bodies: 0,
            now: Tick(0),
        }
    }

    /// Applies an event that happened at `now`. Takes time proportional to the number of chunks of the
    /// affected jobs; constant time otherwise.
    ///
    /// # Errors
    /// Only for [`PlannerEvent::TransferRequest`], which then changes nothing: `Exists` if a job with this id
    /// is running; `Unavailable` if the planner is full. Offer the job again when another one has ended.
    pub fn handle(&mut self, now: Tick, event: PlannerEvent) -> Result<()> {
        self.now = self.now.max(now);
        self.dispatcher.close();
        match event {
            PlannerEvent::TransferRequest(transfer) => return self.transfer(transfer),
            PlannerEvent::Together(id) => self.gather(id),
            PlannerEvent::Reprioritize(id, urgency) => self.reprioritize(id, urgency),
            PlannerEvent::Pause(scope) => self.pause(scope, true),
            PlannerEvent::Resume(scope) => self.pause(scope, false),
            PlannerEvent::Cancel(id) => self.end(id, JobOutcome::Cancelled),
            PlannerEvent::Arrived(request) => self.arrived(request, None),
            PlannerEvent::NotStored(request, kind) => self.arrived(request, Some(kind)),
            PlannerEvent::Stored(chunk) => self.stored(&chunk),
            PlannerEvent::Failed(request, failure, jitter) => self.failed(request, failure, jitter),
            PlannerEvent::Returned(request) => self.dispatcher.put_back(request),
            PlannerEvent::Offline => {
                self.is_offline = true;
                self.update_admission();
            }
            PlannerEvent::Online => {
                self.is_offline = false;
                self.dispatcher.server_backoff.reset();
                self.dispatcher.queue_due(Tick(u64::MAX));
                self.update_admission();
            }
            PlannerEvent::Set(settings) => self.set(settings),
        }
        Ok(())
    }

    /// Returns the next action at `now`. Call it until it returns `None`. Takes constant time, except for
    /// jobs that time out and retries that are due.
    pub fn poll(&mut self, now: Tick) -> Option<PlannerAction> {
        self.now = self.now.max(now);
        self.end_overdue();
        if let Some(action) = self.out.pop_front() {
            return Some(action);
        }
        self.dispatcher.queue_due(self.now);
        if let Some(action) = self.dispatcher.report_class() {
            return Some(action);
        }
        self.dispatcher.abandon_less_urgent(self.now, &mut self.out);
        let abandoned = self.out.pop_front();
        abandoned.or_else(|| self.dispatcher.start(self.now, self.settings.batch).map(PlannerAction::Start))
    }

    /// Returns when to poll again if no event comes first; `None` if only an event can lead to new actions.
    /// After a poll that returned `None`, the result is later than that poll.
    pub fn wake_at(&self) -> Option<Tick> {
        if !self.out.is_empty() || self.dispatcher.unreported().is_some() {
            return Some(self.now);
        }
        let timer = self.timers.first().map(|(at, _)| *at);
        let earliest = [self.dispatcher.wake_at(), timer].into_iter().flatten().min()?;
        Some(earliest.max(self.now))
    }

    /// Returns the progress of a job at `now`; `None` once it has ended.
    pub fn progress(&self, id: JobId, now: Tick) -> Option<TransferProgress> {
        let job = self.jobs.get(&id)?;
        let state = if (job.is_paused || self.is_paused) && !job.ignores_pauses(&self.settings) {
            TransferState::Paused
        } else if self.dispatcher.is_active(id) {
            TransferState::InProgress
        } else {
            TransferState::Pending
        };
        Some(job.progress(state, now.max(self.now)))
    }

    /// Returns counts of jobs, chunks and calls.
    pub fn census(&self) -> Census {
        Census {
            jobs: self.jobs.len(),
            chunks: self.dispatcher.chunks.len(),
            waiting: self.dispatcher.waiting(),
            in_flight: self.dispatcher.calls_in_flight(),
            wrong_bodies: self.wrong_bodies,
        }
    }

    fn transfer(&mut self, transfer: TransferRequest) -> Result<()> {
        let TransferRequest { job: id, urgency, of, chunks, here, deadline, ttl } = transfer;
        if self.jobs.contains_key(&id) {
            return Err(Error::exists(format!("transfer {} already exists", id.0)));
        }
        let is_bulk = matches!(urgency, Urgency::Requested(_) | Urgency::Pin);
        let room = if is_bulk { 0 } else { URGENT_ROOM };
        let dispatcher = &mut self.dispatcher;
        if self.jobs.len() + self.out.len() >= JOBS_MAX + room
            || dispatcher.chunks.len() + chunks.len() > CHUNKS_MAX + room
        {
            return Err(Error::unavailable("too many transfers are queued"));
        }
        let mut job = Job {
            class: Class::from_urgency(urgency),
            is_paused: false,
            slots: Vec::with_capacity(chunks.len()),
            done: here,
            total: here,
            deadline,
            ttl,
            moved_at: self.now,
            timer: None,
            speed: Speed::default(),
        };
        job.wait_as_reader(self.now, &self.settings);
        for (chunk, size_bytes) in chunks.into_iter().filter(|(chunk, _)| !chunk.is_hole()) {
            if let Some(slot) = dispatcher.chunks.want(chunk, size_bytes, of, id) {
                dispatcher.raise_class(slot, job.class, self.now, &mut self.out);
                let size_bytes = u64::from(dispatcher.chunks.at(slot).size_bytes);
                job.total = job.total.plus(Amount { bytes: size_bytes, chunks: 1 });
                job.slots.push(slot);
            }
        }
        let is_done = job.is_done();
        self.jobs.insert(id, job);
        if is_done {
            self.end(id, JobOutcome::Done);
        } else {
            self.set_timer(id);
        }
        Ok(())
    }

    fn gather(&mut self, id: JobId) {
        let chunks = &mut self.dispatcher.chunks;
        for slot in self.jobs.get(&id).map_or(&[][..], |job| &job.slots) {
            // Those of other jobs keep their place.
            if chunks.is_wanted(*slot, id) && chunks.at(*slot).wanted_by.jobs().len() == 1 {
                chunks.at_mut(*slot).is_together = true;
            }
        }
    }

    fn reprioritize(&mut self, id: JobId, urgency: Urgency) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        job.class = Class::from_urgency(urgency);
        job.wait_as_reader(self.now, &self.settings);
        self.set_timer(id);
        self.update_class(id);
    }

    fn pause(&mut self, scope: TransferScope<JobId>, is_paused: bool) {
        match scope {
            TransferScope::Only(id) => {
                let Some(job) = self.jobs.get_mut(&id) else { return };
                job.is_paused = is_paused;
                self.update_class(id);
            }
            TransferScope::All | TransferScope::Down => self.is_paused = is_paused,
            TransferScope::Up => {}
        }
        self.update_admission();
    }

    fn set(&mut self, settings: PlannerSettings) {
        self.settings = settings;
        let paused: Vec<JobId> =
            self.jobs.iter().filter(|(_, job)| job.is_paused).map(|(id, _)| *id).collect();
        paused.into_iter().for_each(|id| self.update_class(id));
        self.update_admission();
    }

    /// Handles a chunk that has arrived. `unstored` is the reason if it could not be stored.
    fn arrived(&mut self, request: RequestId, unstored: Option<ErrorKind>) {
        if let Some(chunk) = self.dispatcher.arrived(request, self.now) {
            self.count(&chunk, unstored);
        }
    }

    /// Handles a chunk that is here although it was not requested, or is requested again.
    fn stored(&mut self, id: &ChunkId) {
        if let Some(slot) = self.dispatcher.chunks.slot(id) {
            let chunk = self.dispatcher.remove(slot, &mut self.out);
            self.count(&chunk, None);
        }
    }

    /// Counts a chunk for the jobs that want it. `unstored` is the reason if it could not be stored.
    fn count(&mut self, chunk: &Chunk, unstored: Option<ErrorKind>) {
        for id in chunk.wanted_by.jobs().iter().copied() {
            let Some(job) = self.jobs.get_mut(&id) else { continue };
            let needs_storage = matches!(job.class.urgency(), Urgency::Requested(_) | Urgency::Pin);
            if let Some(kind) = unstored.filter(|_| needs_storage) {
                self.end(id, JobOutcome::Refused(kind));
                continue;
            }
            job.arrived(self.now, chunk.size_bytes);
            if job.is_done() {
                self.end(id, JobOutcome::Done);
            } else {
                self.set_timer(id);
            }
        }
    }

    fn failed(&mut self, request: RequestId, failure: RequestFailure, jitter: u32) {
        let dispatcher = &mut self.dispatcher;
        let Some(flight) = dispatcher.remove_request(|flight| flight.request == request) else { return };
        let outcome = match failure {
            RequestFailure::Unavailable { retry_after } => {
                dispatcher.server_failed(request, self.now, retry_after, jitter);
                None
            }
            RequestFailure::Absent => None,
            RequestFailure::WrongBody => {
                self.wrong_bodies += 1;
                let chunk = dispatcher.chunks.at_mut(flight.slot);
                chunk.wrong_bodies += 1;
                (chunk.wrong_bodies >= WRONG_BODIES_MAX).then_some(JobOutcome::Corrupt)
            }
            RequestFailure::Refused(kind) => Some(JobOutcome::Refused(kind)),
        };
        match outcome {
            None => dispatcher.try_again(flight.slot, self.now, jitter, failure == RequestFailure::WrongBody),
            Some(outcome) => {
                let chunk = dispatcher.remove(flight.slot, &mut self.out);
                chunk.wanted_by.jobs().iter().for_each(|id| self.end(*id, outcome));
            }
        }
    }

    /// Ends a job and removes the chunks that no other job wants.
    fn end(&mut self, id: JobId, outcome: JobOutcome) {
        let Some(job) = self.jobs.remove(&id) else { return };
        if let Some(timer) = job.timer {
            self.timers.remove(&(timer, id));
        }
        if !job.is_done() {
            let dispatcher = &mut self.dispatcher;
            for slot in job.slots {
                if !dispatcher.chunks.is_wanted(slot, id) {
                    continue;
                }
                if dispatcher.chunks.unwant(slot, id) {
                    dispatcher.remove(slot, &mut self.out);
                } else {
                    let class = highest(dispatcher.chunks.at(slot), &self.jobs, &self.settings);
                    dispatcher.update_class(slot, class, self.now, &mut self.out);
                }
            }
        }
        self.out.push_back(PlannerAction::Ended(id, outcome));
    }

    /// Updates the class of each chunk of a job.
    fn update_class(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else { return };
        let dispatcher = &mut self.dispatcher;
        for slot in job.slots.iter().copied() {
            if dispatcher.chunks.is_wanted(slot, id) {
                let class = highest(dispatcher.chunks.at(slot), &self.jobs, &self.settings);
                dispatcher.update_class(slot, class, self.now, &mut self.out);
            }
        }
    }

    fn end_overdue(&mut self) {
        while self.timers.first().is_some_and(|(at, _)| *at <= self.now) {
            let Some((_, id)) = self.timers.pop_first() else { return };
            let deadline = self.jobs.get(&id).and_then(|job| job.deadline);
            let is_late = deadline.is_some_and(|deadline| deadline <= self.now);
            self.end(id, if is_late { JobOutcome::TimedOut } else { JobOutcome::Expired });
        }
    }

    fn set_timer(&mut self, id: JobId) {
        let Some(job) = self.jobs.get_mut(&id) else { return };
        let ends_at = job.ends_at();
        if let Some(old) = job.timer.filter(|old| Some(*old) != ends_at) {
            self.timers.remove(&(old, id));
        }
        job.timer = ends_at;
        self.timers.extend(ends_at.map(|at| (at, id)));
    }

    fn update_admission(&mut self) {
        let admission = match (self.is_paused, self.settings.pause_holds_readers) {
            _ if self.is_offline => Admission::Shut,
            (false, _) => Admission::Open,
            (true, false) => Admission::Readers,
            (true, true) => Admission::Shut,
        };
        self.dispatcher.set_admission(admission, &mut self.out);
    }
}

/// Returns the highest class among the jobs that want the chunk and are not paused.
fn highest(chunk: &Chunk, jobs: &BTreeMap<JobId, Job>, settings: &PlannerSettings) -> Option<Class> {
    let jobs = chunk.wanted_by.jobs().iter().filter_map(|id| jobs.get(id));
    jobs.filter_map(|job| job.served_as(settings)).min()
}
