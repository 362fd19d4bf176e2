//! Drives the planner: feeds it events, and hands the calls that it starts to workers.

use super::downloads::Downloads;
use super::readers::{PendingRead, Readers};
use super::reading_process::ReadingProcess;
use super::requested_files::RequestedFiles;
use super::slices::RequestedSlices;
use super::{BACKGROUND_TIMEOUT, CHUNKS_PER_CALL, FetchSettings, FetchState};
use larder_core::{Error, NodeId, Result};
use larder_device_proto::{Cancel, ChunkSlice, FileChunk};
use larder_policy::bandwidth_delay::BandwidthDelay;
use larder_policy::plan::{
    ChunkRequest, JobId, JobOutcome, Planner, PlannerAction, PlannerEvent, PlannerSettings,
    RequestId, TransferRequest, Urgency,
};
use larder_policy::{Hold, NetworkMode, ServerOutage, Tick, TransferScope};
use larder_store::workers::Task;
use parking_lot::MutexGuard;
use std::collections::{HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// How often to check that the processes of waiting reads are still alive. Reads of killed
/// processes are dropped. The progress of reads is sampled just as often.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The planner, together with its jobs and calls.
pub(super) struct Scheduler {
    pub(super) planner: Planner,
    pub(super) readers: Readers,
    /// The files that are being prefetched, and the programs expected to read them.
    pub(super) prefetches: Readers,
    /// True if prefetches have timed out, which the prefetch policy does not know yet.
    pub(super) has_lost_prefetches: bool,
    pub(super) requested: RequestedFiles,
    pub(super) downloads: Downloads,
    /// When each file or folder was paused. Files that were open by then wait.
    pub(super) paused_since: HashMap<NodeId, Instant>,
    pub(super) slices: RequestedSlices,
    pub(super) bandwidth_delay: BandwidthDelay,
    next_job: u64,
    /// Calls waiting for a worker, bounded by the planner's number of slots.
    ready_calls: VecDeque<Call>,
    /// Maps requests in flight (neither completed nor abandoned) to the call that each is part of.
    in_flight: HashMap<RequestId, RequestId>,
    /// The cancel handle of each call, and its number of requests in flight. A call is identified
    /// by the id of its first request. The handle also serves to mark the call as urgent.
    calls: HashMap<RequestId, (Cancel, usize)>,
    /// When the timer task runs next.
    next_timer: Option<Tick>,
    /// Reads are rejected until this time, because the machine is going to sleep.
    pub(super) sleeps_until: Tick,
    pub(super) is_shut_down: bool,
    pub(super) network_mode: NetworkMode,
    pub(super) outage: ServerOutage,
}

/// The scheduler, locked.
pub(super) type SchedulerGuard<'a> = MutexGuard<'a, Scheduler>;

/// The workers that execute a call. Each lane has its own threads, so that background fetches in
/// many projects cannot take those that a read needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// Reads, read-ahead and prefetching.
    Read,
    /// Pins and requested files.
    Bulk,
}

/// Chunks to request in one call.
pub(super) struct Call {
    call_id: RequestId,
    lane: Lane,
    /// True if a worker of `lane` has been woken for this call.
    is_announced: bool,
    /// The file of the first chunk.
    pub(super) file: NodeId,
    pub(super) requests: Vec<(RequestId, FileChunk)>,
    /// The requests that are for slices.
    pub(super) slices: HashMap<RequestId, ChunkSlice>,
    /// True if the call covers several files or has slices, which only the server can send.
    pub(super) is_shared: bool,
    /// True if the chunks are being prefetched.
    pub(super) is_prefetch: bool,
    pub(super) cancel: Cancel,
    /// True if this call is a focused sync for a requested file's missing chunks.
    pub(super) is_focused: bool,
}

impl Call {
    fn move_to_read_lane(&mut self) {
        if self.lane != Lane::Read {
            self.lane = Lane::Read;
            self.is_announced = false;
        }
    }
}

impl Scheduler {
    pub(super) fn new(
        settings: FetchSettings,
        network_mode: NetworkMode,
        requested: RequestedFiles,
    ) -> Self {
        let planner_settings = PlannerSettings {
            reader_timeout: settings.deadline,
            batch_size: CHUNKS_PER_CALL,
        };
        let mut scheduler = Self {
            planner: Planner::new(planner_settings),
            readers: Readers::default(),
            prefetches: Readers::default(),
            has_lost_prefetches: false,
            requested,
            downloads: Downloads::default(),
            paused_since: HashMap::new(),
            slices: RequestedSlices::default(),
            bandwidth_delay: BandwidthDelay::default(),
            next_job: 0,
            ready_calls: VecDeque::new(),
            in_flight: HashMap::new(),
            calls: HashMap::new(),
            next_timer: None,
            sleeps_until: Tick::default(),
            is_shut_down: false,
            network_mode,
            outage: ServerOutage::default(),
        };

        if network_mode == NetworkMode::Paused {
            scheduler.dispatch(Tick(0), PlannerEvent::Offline);
        }
        scheduler.update_pause(Tick(0));
        scheduler
    }

    /// Returns an error if the network mode forbids fetching even for a waiting read.
    pub(super) fn read_rejection(&self) -> Option<Error> {
        (self.network_mode == NetworkMode::Paused).then(|| Hold::Paused.error())
    }

    /// Returns true if background fetches, which no reader needs, must be paused. Call
    /// [`Self::update_pause`] whenever this changes.
    pub(super) fn should_pause_fetches(&self) -> bool {
        self.network_mode != NetworkMode::Online
    }

    /// Pauses all fetches if the network mode requires it, and resumes them otherwise.
    pub(super) fn update_pause(&mut self, now: Tick) {
        let event = if self.should_pause_fetches() {
            PlannerEvent::Pause(TransferScope::All)
        } else {
            PlannerEvent::Resume(TransferScope::All)
        };
        self.dispatch(now, event);
    }

    /// Passes an event to the planner. Chunk requests must use `transfer` instead.
    pub(super) fn dispatch(&mut self, now: Tick, event: PlannerEvent) {
        self.planner
            .handle(now, event)
            .expect("the planner rejects only chunk requests");
    }

    /// Returns the id for a new job.
    pub(super) fn new_job(&mut self) -> JobId {
        self.next_job += 1;
        JobId(self.next_job)
    }

    /// Makes the keys of `slices` valid in the next call of [`Scheduler::transfer`].
    pub(super) fn register_slices(&mut self, slices: &[ChunkSlice]) {
        self.slices.add(slices, &self.planner);
    }

    /// Requests chunks from the planner and returns the job.
    pub(super) fn transfer(&mut self, now: Tick, request: TransferRequest) -> Result<JobId> {
        let job = request.job;
        self.planner
            .handle(now, PlannerEvent::TransferRequest(request))
            .map(|()| job)
    }

    pub(super) fn cancel(&mut self, now: Tick, job: JobId) {
        self.dispatch(now, PlannerEvent::Cancel(job));
    }

    /// Returns true if a request is in flight.
    pub(super) fn has_requests_in_flight(&self) -> bool {
        !self.calls.is_empty()
    }

    /// Fails the reads selected by `is_selected` with `error`, or with a timeout error if `error`
    /// is `None`. Their chunks are still fetched, at a lower priority.
    pub(super) fn fail_reads(
        &mut self,
        now: Tick,
        error: Option<&Error>,
        is_selected: impl Fn(JobId) -> bool,
    ) {
        for event in self.readers.fail_reads(error, is_selected) {
            self.dispatch(now, event);
        }
    }

    /// Ends the pause of the selected programs, and fails their held reads with `error`.
    pub(super) fn fail_held_reads(
        &mut self,
        error: &Error,
        is_selected: impl Fn(&ReadingProcess) -> bool,
    ) {
        let reads = self.downloads.release(is_selected);
        self.fail_pending(reads, error);
    }

    /// Fails reads that have no job with `error`.
    pub(super) fn fail_pending(&mut self, reads: Vec<PendingRead>, error: &Error) {
        for read in reads {
            let error = Error::new(error.kind(), error.to_string());
            self.readers.complete(read.callback, Err(error));
        }
    }

    fn start(&mut self, request: ChunkRequest) {
        let ChunkRequest {
            id,
            chunk,
            file,
            call_id,
            urgency,
            is_grouped,
        } = request;

        self.in_flight.insert(id, call_id);
        let (cancel, in_flight) = self.calls.entry(call_id).or_default();
        *in_flight += 1;
        if has_reader(urgency) {
            cancel.mark_urgent();
        } else if urgency != Urgency::Pin {
            cancel.mark_requested();
        }

        if self
            .ready_calls
            .back()
            .is_none_or(|call| call.call_id != call_id)
        {
            self.ready_calls.push_back(Call {
                call_id,
                lane: Lane::Bulk,
                is_announced: false,
                file,
                requests: Vec::new(),
                slices: HashMap::new(),
                is_shared: false,
                is_prefetch: urgency == Urgency::Prefetch,
                cancel: cancel.clone(),
                is_focused: is_grouped,
            });
        }
        let call = self.ready_calls.back_mut().expect("the call is queued");
        if has_reader(urgency) || call.is_prefetch {
            call.move_to_read_lane();
        }

        let mut wanted = FileChunk::whole(file, chunk);
        if let Some(slice) = self.slices.get(&chunk) {
            wanted.id = slice.chunk;
            wanted.slice = Some(slice.index);
            call.slices.insert(id, slice);
        }
        call.is_shared |= file != call.file || wanted.slice.is_some();
        call.requests.push((id, wanted));
    }

    /// Returns the time of the next planner timer, read deadline or process liveness check.
    fn wake_at(&self, now: Tick) -> Option<Tick> {
        let has_readers = self.readers.has_known_processes()
            || self.readers.next_deadline().is_some()
            || self.downloads.paused_processes().next().is_some();
        let liveness_check = has_readers.then(|| now.after(LIVENESS_CHECK_INTERVAL));
        [
            self.planner.wake_at(),
            self.readers.next_deadline(),
            liveness_check,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Prioritizes the call containing `request`, because an application is waiting for it.
    fn prioritize(&mut self, request: RequestId) {
        for call in &mut self.ready_calls {
            if self.in_flight.get(&request) == Some(&call.call_id) {
                call.move_to_read_lane();
            }
        }

        if let Some((cancel, _)) = self
            .in_flight
            .get(&request)
            .and_then(|call_id| self.calls.get(call_id))
        {
            cancel.mark_urgent();
        }
    }

    /// Marks a request as no longer in flight, and returns true if it was in flight before. Cancels
    /// the call if this was its last request in flight.
    pub(super) fn close_request(&mut self, request: RequestId) -> bool {
        let Some(call_id) = self.in_flight.remove(&request) else {
            return false;
        };
        if let Some((cancel, in_flight)) = self.calls.get_mut(&call_id) {
            *in_flight -= 1;
            if *in_flight == 0 {
                cancel.cancel();
                self.calls.remove(&call_id);
                self.ready_calls.retain(|call| call.call_id != call_id);
            }
        }
        true
    }
}

impl FetchState {
    /// Executes the planner's pending actions, then runs the callbacks of finished reads with the
    /// lock released.
    pub(super) fn pump(&self, scheduler: &mut SchedulerGuard<'_>) {
        self.pump_with_cause(scheduler, None);
    }

    /// Like [`Self::pump`]. `cause` is the error of the most recently reported chunk failure.
    pub(super) fn pump_with_cause(
        &self,
        scheduler: &mut SchedulerGuard<'_>,
        cause: Option<&Error>,
    ) {
        let now = self.now();
        while let Some(action) = scheduler.planner.poll(now) {
            match action {
                PlannerAction::Start(request) => scheduler.start(request),
                PlannerAction::Reprioritize(request, urgency) if has_reader(urgency) => {
                    scheduler.prioritize(request)
                }
                PlannerAction::Reprioritize(..) => {}
                PlannerAction::Abandon(request) => _ = scheduler.close_request(request),
                PlannerAction::Finished(job, outcome) => {
                    // Each `finish_job` returns true if the job was its own.
                    if scheduler.prefetches.finish_job(job, outcome, cause) {
                        scheduler.has_lost_prefetches |= outcome == JobOutcome::TimedOut;
                    } else if scheduler.readers.finish_job(job, outcome, cause) {
                        // The read's callback runs below.
                    } else if scheduler.requested.finish_job(job, outcome, cause, now) {
                        for held in scheduler.requested.hold_for_space(now) {
                            scheduler.cancel(now, held);
                        }
                        self.feed_task.wake();
                    }
                }
            }
        }

        if let Some(wake_at) = scheduler.wake_at(now)
            && scheduler.next_timer.is_none_or(|next| wake_at < next)
        {
            self.timer_task.wake();
        }
        for call in &mut scheduler.ready_calls {
            if !call.is_announced {
                call.is_announced = true;
                Task::wake_one(self.call_tasks(call.lane));
            }
        }
        self.run_callbacks(scheduler);
    }

    /// Runs the callbacks of finished reads, releasing the lock while they run.
    pub(super) fn run_callbacks(&self, scheduler: &mut SchedulerGuard<'_>) {
        let completed = scheduler.readers.take_completed();
        if completed.is_empty() {
            return;
        }
        MutexGuard::unlocked(scheduler, || {
            for (callback, outcome) in completed {
                // Catch panics, because other reads depend on this thread.
                if catch_unwind(AssertUnwindSafe(|| callback(outcome))).is_err() {
                    tracing::error!("a read callback panicked");
                }
            }
        });
    }

    pub(super) fn call_tasks(&self, lane: Lane) -> &[Task] {
        match lane {
            Lane::Read => &self.read_tasks,
            Lane::Bulk => &self.bulk_tasks,
        }
    }

    /// Executes the next call of `lane`, if there is one. Other projects then get their turn.
    pub(super) fn run_next_call(&self, lane: Lane) -> Option<Instant> {
        let mut scheduler = self.scheduler.lock();
        if scheduler.is_shut_down {
            return None;
        }
        let calls = &mut scheduler.ready_calls;
        let index = calls.iter().position(|call| call.lane == lane)?;
        let call = calls.remove(index)?;
        drop(scheduler);

        self.run_call(&call);
        Some(Instant::now())
    }

    /// Fires planner timers and enforces read deadlines. Returns when the next one is due.
    pub(super) fn fire_timers(&self) -> Option<Instant> {
        let mut scheduler = self.scheduler.lock();
        if scheduler.is_shut_down {
            return None;
        }

        self.fail_overdue_reads(&mut scheduler);
        self.cancel_exited_readers(&mut scheduler);
        self.pump(&mut scheduler);

        scheduler.next_timer = scheduler.wake_at(self.now());
        scheduler.next_timer.map(|at| self.instant(at))
    }

    /// Fails the reads whose deadline has passed. If nothing was received for half of the read
    /// timeout, an outage begins and later reads fail faster.
    fn fail_overdue_reads(&self, scheduler: &mut Scheduler) {
        let now = self.now();

        // On a slow line, a few chunks that share it can take longer than the read timeout.
        let mut is_flowing = false;
        for (call, _) in scheduler.calls.values() {
            let has_progressed = call.take_progress();
            is_flowing |= has_progressed && call.is_urgent();
        }
        if is_flowing {
            let deadline = now.after(self.deadline);
            for job in scheduler.readers.extend_deadlines(deadline) {
                scheduler
                    .planner
                    .set_deadline(job, deadline.after(BACKGROUND_TIMEOUT));
            }
        }

        let is_silent = scheduler.outage.update(now, self.received()).is_active();
        let overdue = scheduler.readers.overdue(now, is_silent);
        // Host devices have no common outage, because if one fails, the others may still work.
        if self.is_device() && !overdue.is_empty() {
            scheduler.outage.record_timeout(now, self.deadline / 2);
        }
        scheduler.fail_reads(now, None, |job| overdue.contains(&job));
    }

    /// Cancels the fetches of processes that have exited.
    fn cancel_exited_readers(&self, scheduler: &mut SchedulerGuard<'_>) {
        let mut processes = scheduler.readers.processes();
        processes.extend(scheduler.downloads.paused_processes());
        let exited: Vec<u32> = MutexGuard::unlocked(scheduler, || {
            let exited = processes
                .iter()
                .filter(|(process, context)| context.has_exited(process));
            exited.map(|(process, _)| process.pid).collect()
        });

        let error = Error::unavailable("the reading process has exited");
        scheduler.fail_held_reads(&error, |process| exited.contains(&process.pid));

        let events = scheduler
            .readers
            .cancel(|reader| reader.pid().is_some_and(|pid| exited.contains(&pid)));
        let now = self.now();
        for event in events {
            scheduler.dispatch(now, event);
        }
    }
}

/// Returns true if an application is reading the chunk or is about to.
fn has_reader(urgency: Urgency) -> bool {
    matches!(urgency, Urgency::Reader | Urgency::ReadAhead)
}
