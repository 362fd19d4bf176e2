//! Drives the planner: feeds it events, and hands the calls that it starts to threads.

use super::readers::Readers;
use super::requested_files::RequestedFiles;
use super::{BATCH, FetchSettings, FetchState};
use larder_core::{ChunkId, Error, NodeId, Result};
use larder_policy::plan::{
    ChunkRequest, JobId, Planner, PlannerAction, PlannerEvent, PlannerSettings, RequestId, TransferRequest,
    Urgency,
};
use larder_policy::{NetworkMode, ServerOutage, Tick, TransferScope, TransferState};
use larder_protocol::Cancel;
use parking_lot::MutexGuard;
use std::collections::{HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// Interval at which the processes of waiting reads are checked. Reads of killed processes are dropped.
const LOOK: Duration = Duration::from_millis(500);

/// The planner with the jobs and calls that it knows.
pub(super) struct Scheduler {
    pub(super) planner: Planner,
    pub(super) readers: Readers,
    pub(super) requested: RequestedFiles,
    /// The present settings.
    pub(super) settings: FetchSettings,
    next_job: u64,
    /// Calls that wait for a thread: at most as many as the planner has places.
    ready: VecDeque<Call>,
    /// Maps requests in flight (neither completed nor abandoned) to the call that each is part of.
    live: HashMap<RequestId, RequestId>,
    /// The cancel handle of each call, and its number of requests in flight.
    calls: HashMap<RequestId, (Cancel, usize)>,
    /// When the timer thread wakes next.
    next_timer: Option<Tick>,
    pub(super) ended: bool,
    pub(super) network_mode: NetworkMode,
    pub(super) outage: ServerOutage,
}

/// The scheduler, locked.
pub(super) type SchedulerGuard<'a> = MutexGuard<'a, Scheduler>;

/// Chunks to request in one call.
pub(super) struct Call {
    with: RequestId,
    pub(super) of: NodeId,
    pub(super) parts: Vec<(RequestId, ChunkId)>,
    pub(super) cancel: Cancel,
    /// It has what a requested file lacks, for a focused sync.
    pub(super) is_focused: bool,
}

impl Scheduler {
    pub(super) fn new(settings: FetchSettings, requested: RequestedFiles) -> Self {
        let mut scheduler = Self {
            planner: Planner::new(PlannerSettings::default()),
            readers: Readers::default(),
            requested,
            settings,
            next_job: 0,
            ready: VecDeque::new(),
            live: HashMap::new(),
            calls: HashMap::new(),
            next_timer: None,
            ended: false,
            network_mode: NetworkMode::default(),
            outage: ServerOutage::default(),
        };
        scheduler.apply_settings(Tick(0));
        scheduler.hold_fetches(Tick(0));
        scheduler
    }

    /// Passes the settings to the planner. A pause by the user may block readers; a metered network never
    /// does.
    pub(super) fn apply_settings(&mut self, now: Tick) {
        let pause_holds_readers =
            self.settings.pause_holds_readers && self.network_mode != NetworkMode::Metered;
        let settings =
            PlannerSettings { pause_holds_readers, reader_wait: self.settings.deadline, batch: BATCH };
        self.dispatch(now, PlannerEvent::Set(settings));
    }

    /// Returns true if reads of file `of` have to wait because its fetch is paused.
    pub(super) fn holds_readers_of(&self, of: NodeId) -> bool {
        self.settings.pause_holds_readers && self.requested.is_held(of)
    }

    /// Returns true if there is a reason for all to wait that no reader needs. [`Self::hold_fetches`] must
    /// follow a change of it.
    pub(super) fn holds_fetches(&self) -> bool {
        self.requested.switches.is_fetching_paused() || self.network_mode == NetworkMode::Metered
    }

    /// Pauses all fetches if the user or a metered network requires it, and resumes them otherwise.
    pub(super) fn hold_fetches(&mut self, now: Tick) {
        let all = TransferScope::All;
        self.dispatch(
            now,
            if self.holds_fetches() { PlannerEvent::Pause(all) } else { PlannerEvent::Resume(all) },
        );
    }

    /// Passes the planner any event but a request for chunks.
    pub(super) fn dispatch(&mut self, now: Tick, event: PlannerEvent) {
        self.planner.handle(now, event).expect("the planner refuses only requests for chunks");
    }

    /// Returns the id for a new job.
    pub(super) fn new_job(&mut self) -> JobId {
        self.next_job += 1;
        JobId(self.next_job)
    }

    /// Requests chunks from the planner and returns the job.
    pub(super) fn transfer(&mut self, now: Tick, request: TransferRequest) -> Result<JobId> {
        let job = request.job;
        self.planner.handle(now, PlannerEvent::TransferRequest(request)).map(|()| job)
    }

    pub(super) fn cancel(&mut self, now: Tick, job: JobId) {
        self.dispatch(now, PlannerEvent::Cancel(job));
    }

    /// Returns true if a request is in flight.
    pub(super) fn is_asking(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Answers the reads for which `is_meant` returns true with an error; by default, that their chunks are
    /// late. Their chunks are still fetched, at lower priority.
    pub(super) fn give_up(&mut self, now: Tick, error: Option<&Error>, is_meant: impl Fn(JobId) -> bool) {
        let events = self.readers.give_up(error, is_meant);
        events.into_iter().for_each(|event| self.dispatch(now, event));
    }

    fn start(&mut self, request: ChunkRequest) {
        let ChunkRequest { id, chunk, of, with, urgency, is_together } = request;
        self.live.insert(id, with);
        let (cancel, live) = self.calls.entry(with).or_default();
        *live += 1;
        if has_reader(urgency) {
            cancel.hurry();
        }
        match self.ready.back_mut().filter(|call| call.with == with) {
            Some(call) => call.parts.push((id, chunk)),
            None => {
                let parts = vec![(id, chunk)];
                let cancel = cancel.clone();
                self.ready.push_back(Call { with, of, parts, cancel, is_focused: is_together });
            }
        }
    }

    /// Returns when the planner, the deadline of a read, or the process of a reader needs attention.
    fn wake_at(&self, now: Tick) -> Option<Tick> {
        let looks_at = self.readers.has_programs().then(|| now.after(LOOK));
        [self.planner.wake_at(), self.readers.next_deadline(), looks_at].into_iter().flatten().min()
    }

    /// Gives the call of a request precedence, because a program waits for its result.
    fn hurry(&self, request: RequestId) {
        if let Some((cancel, _)) = self.live.get(&request).and_then(|with| self.calls.get(with)) {
            cancel.hurry();
        }
    }

    /// Ends a request. Returns true if it was in flight. A call without requests in flight is cancelled.
    pub(super) fn close(&mut self, request: RequestId) -> bool {
        let Some(with) = self.live.remove(&request) else { return false };
        if let Some((cancel, live)) = self.calls.get_mut(&with) {
            *live -= 1;
            if *live == 0 {
                cancel.cancel();
                self.calls.remove(&with);
                self.ready.retain(|call| call.with != with);
            }
        }
        true
    }
}

impl FetchState {
    /// Carries out the planner's actions, and answers the reads that ended; the lock is released for that.
    /// `cause` is the error of the chunk whose failure was reported last.
    pub(super) fn pump(&self, scheduler: &mut SchedulerGuard<'_>, cause: Option<&Error>) {
        let now = self.now();
        let mut starts = 0;
        while let Some(action) = scheduler.planner.poll(now) {
            match action {
                PlannerAction::Start(request) => {
                    starts += usize::from(request.with == request.id);
                    scheduler.start(request);
                }
                PlannerAction::Reprioritize(request, urgency) if has_reader(urgency) => {
                    scheduler.hurry(request)
                }
                PlannerAction::Reprioritize(..) => {}
                PlannerAction::Abandon(request) => _ = scheduler.close(request),
                PlannerAction::Ended(job, outcome) => {
                    if !scheduler.readers.ended(job, outcome, cause)
                        && scheduler.requested.ended(job, outcome, cause, now)
                    {
                        self.feed_cv.notify_one();
                    }
                }
            }
        }
        let wake_at = scheduler.wake_at(now);
        if wake_at.is_some_and(|at| scheduler.next_timer.is_none_or(|next_timer| at < next_timer)) {
            self.timer_cv.notify_one();
        }
        (0..starts.min(scheduler.ready.len())).for_each(|_| self.idle.wake_one());
        self.answer(scheduler);
    }

    /// Answers the reads that ended. Releases the lock meanwhile.
    pub(super) fn answer(&self, scheduler: &mut SchedulerGuard<'_>) {
        let answers = scheduler.readers.take_answers();
        if answers.is_empty() {
            return;
        }
        MutexGuard::unlocked(scheduler, || {
            for (answer, outcome) in answers {
                // Other reads need this thread.
                if catch_unwind(AssertUnwindSafe(|| answer(outcome))).is_err() {
                    tracing::error!("a read panicked");
                }
            }
        });
    }

    /// Carries out calls until fetching ends.
    pub(super) fn work(&self) {
        let mut scheduler = self.scheduler.lock();
        while !scheduler.ended {
            match scheduler.ready.pop_front() {
                Some(call) => MutexGuard::unlocked(&mut scheduler, || self.run_call(&call)),
                None => self.idle.wait(&mut scheduler),
            }
        }
    }

    /// Wakes the planner when its timers are due, and ends reads in time, until fetching ends.
    pub(super) fn run_timers(&self) {
        let mut scheduler = self.scheduler.lock();
        while !scheduler.ended {
            self.end_overdue_reads(&mut scheduler);
            self.drop_ended_programs(&mut scheduler);
            self.pump(&mut scheduler, None);
            if scheduler.ended {
                break;
            }
            scheduler.next_timer = scheduler.wake_at(self.now());
            match scheduler.next_timer {
                Some(at) => _ = self.timer_cv.wait_until(&mut scheduler, self.instant(at)),
                None => self.timer_cv.wait(&mut scheduler),
            }
        }
    }

    /// Ends the reads whose deadline has passed. If nothing was received for half of their time, further
    /// reads do not wait as long.
    fn end_overdue_reads(&self, scheduler: &mut Scheduler) {
        let now = self.now();
        let is_silent = scheduler.outage.update(now, self.source.received()).lasts();
        let overdue = scheduler.readers.overdue(now, is_silent);
        let is_asked = |job: &JobId| {
            scheduler
                .planner
                .progress(*job, now)
                .is_some_and(|progress| progress.state != TransferState::Paused)
        };
        if !self.source.is_many() && overdue.iter().any(is_asked) {
            scheduler.outage.begin(now, self.deadline / 2);
        }
        scheduler.give_up(now, None, |job| overdue.contains(&job));
    }

    /// Cancels fetches for processes that have ended.
    fn drop_ended_programs(&self, scheduler: &mut SchedulerGuard<'_>) {
        let programs = scheduler.readers.programs();
        let ended: Vec<u32> = MutexGuard::unlocked(scheduler, || {
            let ended = programs.iter().filter(|(program, context)| context.has_ended(program));
            ended.map(|(program, _)| program.pid).collect()
        });
        let events = scheduler
            .readers
            .cancel(|reader| reader.program.as_ref().is_some_and(|program| ended.contains(&program.pid)));
        let now = self.now();
        events.into_iter().for_each(|event| scheduler.dispatch(now, event));
    }
}

/// Returns true if a program reads the chunk, or is about to.
fn has_reader(urgency: Urgency) -> bool {
    matches!(urgency, Urgency::Reader | Urgency::Readahead)
}
