//! Compares the planner with a simple model after each step of random histories.

use super::world::{chunk, number, requested, transfer};
use larder_core::{ErrorKind, NodeId};
use larder_policy::plan::{
    JobId, JobOutcome, MAX_IN_FLIGHT, Planner, PlannerAction, PlannerEvent, PlannerSettings,
    RequestFailure, RequestId, TransferRequest, Urgency,
};
use larder_policy::{Tick, TransferScope, retry};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Debug)]
enum Step {
    Submit {
        job: u64,
        urgency: u8,
        chunks: u16,
        wait_ms: Option<u64>,
        ttl_ms: Option<u64>,
    },
    Reprioritize(u64, u8),
    Pause(u8, bool),
    Cancel(u64),
    Arrive(u8),
    Fail(u8, u8, u32),
    Store(u8),
    Online(bool),
    Advance(u64),
    AdvanceToWake,
}

fn step() -> impl Strategy<Value = Step> {
    let wait = || prop::option::weighted(0.3, 1..20_000u64);
    prop_oneof![
        6 => (0..7u64, 0..14u8, any::<u16>(), wait(), wait()).prop_map(
            |(job, urgency, chunks, wait_ms, ttl_ms)| Step::Submit { job, urgency, chunks, wait_ms, ttl_ms }),
        1 => (0..7u64, 0..14u8).prop_map(|(job, urgency)| Step::Reprioritize(job, urgency)),
        3 => (0..8u8, any::<bool>()).prop_map(|(scope, is_paused)| Step::Pause(scope, is_paused)),
        1 => (0..7u64).prop_map(Step::Cancel),
        8 => any::<u8>().prop_map(Step::Arrive),
        3 => (any::<u8>(), 0..8u8, any::<u32>())
            .prop_map(|(index, failure_kind, jitter)| Step::Fail(index, failure_kind, jitter)),
        2 => any::<u8>().prop_map(Step::Store),
        1 => any::<bool>().prop_map(Step::Online),
        3 => (0..5000u64).prop_map(Step::Advance),
        3 => Just(Step::AdvanceToWake),
    ]
}

fn urgency_for_rank(rank: u8) -> Urgency {
    match rank {
        0 => Urgency::Reader,
        1 => Urgency::ReadAhead,
        2 => Urgency::Prefetch,
        3..=12 => requested(13 - rank),
        _ => Urgency::Pin,
    }
}

/// Maps a rank to reads (0), fetches (1) or pins (2).
fn group_of(rank: u8) -> usize {
    match rank {
        0..=2 => 0,
        3..=12 => 1,
        _ => 2,
    }
}

/// Maps a number to a scope: 0 to 6 are jobs, 7 is all.
fn scope_of(number: u8) -> TransferScope<JobId> {
    match number {
        0..=6 => TransferScope::Only(JobId(u64::from(number))),
        _ => TransferScope::All,
    }
}

struct Job {
    rank: u8,
    missing: BTreeSet<u32>,
    is_paused: bool,
    deadline: Option<Tick>,
    ttl: Option<Duration>,
    last_progress_at: Tick,
    /// The outcome with which the job must end at the next poll.
    expected_outcome: Option<JobOutcome>,
}

struct Machine {
    planner: Planner,
    now: Tick,
    settings: PlannerSettings,
    jobs: BTreeMap<u64, Job>,
    /// For each request: its chunk, its rank, and the first request of its call.
    in_flight: BTreeMap<RequestId, (u32, u8, RequestId)>,
    /// Chunks that may be waiting for a retry until this tick.
    retrying_until: BTreeMap<u32, Tick>,
    /// The chunks that have started since the last chunk of each [`group_of`].
    starts_since: [u32; 3],
    is_offline: bool,
    is_paused: bool,
}

impl Machine {
    fn effective_rank(&self, job: &Job) -> Option<u8> {
        let ignores_pause = job.rank == 0;
        (ignores_pause || !job.is_paused).then_some(job.rank)
    }

    /// Returns the most urgent (numerically lowest) rank among the jobs that want the chunk and are
    /// not paused.
    fn rank(&self, chunk: u32) -> Option<u8> {
        let wants = |job: &&Job| job.missing.contains(&chunk);
        self.jobs
            .values()
            .filter(wants)
            .filter_map(|job| self.effective_rank(job))
            .min()
    }

    fn admits(&self, rank: u8) -> bool {
        !self.is_offline && (!self.is_paused || rank == 0)
    }

    fn wanted(&self) -> BTreeSet<u32> {
        self.jobs
            .values()
            .flat_map(|job| job.missing.iter().copied())
            .collect()
    }

    fn is_in_flight(&self, chunk: u32) -> bool {
        self.in_flight.values().any(|(other, ..)| *other == chunk)
    }

    /// Performs and checks all of the planner's pending actions.
    fn drain(&mut self) {
        while let Some(action) = self.planner.poll(self.now) {
            match action {
                PlannerAction::Start(request) => {
                    let chunk = number(request.chunk);
                    let rank = self.rank(chunk).expect("an active job wants the chunk");
                    assert_eq!(request.urgency, urgency_for_rank(rank));
                    assert!(self.admits(rank), "{request:?} may not start now");
                    assert!(
                        !self.is_in_flight(chunk),
                        "{request:?} is already in flight"
                    );

                    // After 16 other chunks, one chunk may pass the other groups, but no reader.
                    let group = group_of(rank);
                    let is_overdue = self.starts_since[group] >= 16;
                    self.starts_since = self.starts_since.map(|count| count + 1);
                    self.starts_since[group] = 0;
                    let may_pass = |other| is_overdue && other > 0 && group_of(other) != group;

                    for other in self.wanted() {
                        let is_higher = self
                            .rank(other)
                            .is_some_and(|other| other < rank && !may_pass(other));
                        let may_wait = self
                            .retrying_until
                            .get(&other)
                            .is_some_and(|until| *until > self.now);
                        assert!(
                            !is_higher || may_wait || self.is_in_flight(other),
                            "{request:?} before chunk {other}"
                        );
                    }
                    self.in_flight
                        .insert(request.id, (chunk, rank, request.call_id));
                    self.check_calls();
                }
                PlannerAction::Abandon(request) => {
                    _ = self.in_flight.remove(&request).expect("in flight")
                }
                PlannerAction::Reprioritize(request, urgency) => {
                    let (chunk, _, call_id) = self.in_flight[&request];
                    let rank = self.rank(chunk).expect("an active job wants the chunk");
                    assert_eq!(urgency, urgency_for_rank(rank));
                    self.in_flight.insert(request, (chunk, rank, call_id));
                }
                PlannerAction::Finished(id, outcome) => {
                    let job = self.jobs.remove(&id.0).expect("the job exists");
                    let expired = job
                        .ttl
                        .is_some_and(|ttl| job.last_progress_at.after(ttl) <= self.now);
                    let timed_out = job.deadline.is_some_and(|deadline| deadline <= self.now);
                    let expected = job
                        .expected_outcome
                        .or(timed_out.then_some(JobOutcome::TimedOut));
                    assert_eq!(
                        Some(outcome),
                        expected.or(expired.then_some(JobOutcome::Expired)),
                        "{id:?}"
                    );
                }
            }
        }
    }

    /// Returns the calls in flight, with the ranks of their chunks.
    fn calls(&self) -> BTreeMap<RequestId, Vec<u8>> {
        let mut calls: BTreeMap<RequestId, Vec<u8>> = BTreeMap::new();
        for (chunk, _, call_id) in self.in_flight.values() {
            calls
                .entry(*call_id)
                .or_default()
                .push(self.rank(*chunk).expect("an active job wants the chunk"));
        }
        calls
    }

    fn check_calls(&self) {
        let calls = self.calls();
        assert!(calls.len() <= MAX_IN_FLIGHT);
        assert!(
            calls
                .values()
                .all(|ranks| ranks.len() <= self.settings.batch_size)
        );
        let bulk = calls
            .values()
            .filter(|ranks| ranks.iter().any(|rank| *rank > 0))
            .count();
        assert!(bulk < MAX_IN_FLIGHT, "no call is reserved for readers");
    }

    fn check(&self) {
        for (chunk, rank, _) in self.in_flight.values() {
            assert_eq!(
                self.rank(*chunk),
                Some(*rank),
                "chunk {chunk} in flight as {rank}"
            );
            assert!(
                self.admits(*rank),
                "chunk {chunk} is in flight but may not run now"
            );
        }
        for (id, job) in &self.jobs {
            let is_over = job.deadline.is_some_and(|deadline| deadline <= self.now)
                || job
                    .ttl
                    .is_some_and(|ttl| job.last_progress_at.after(ttl) <= self.now);
            assert!(
                job.expected_outcome.is_none() && !is_over && !job.missing.is_empty(),
                "job {id} did not end"
            );
            let progress = self
                .planner
                .progress(JobId(*id), self.now)
                .expect("the job exists");
            assert_eq!(
                progress.total.chunks - progress.done.chunks,
                job.missing.len() as u64
            );
        }
        let stats = self.planner.stats();
        assert_eq!(
            (stats.jobs, stats.chunks, stats.in_flight),
            (self.jobs.len(), self.wanted().len(), self.calls().len())
        );
        let wake_at = self.planner.wake_at();
        assert!(
            wake_at.is_none_or(|at| at > self.now),
            "a busy loop: {wake_at:?} at {:?}",
            self.now
        );
        for chunk in self.wanted() {
            let may_start = self.rank(chunk).is_some_and(|rank| self.admits(rank));
            let is_idle = self.in_flight.is_empty();
            assert!(
                !may_start || !is_idle || wake_at.is_some(),
                "chunk {chunk} waits without a wake-up"
            );
        }
    }

    fn fail_jobs_wanting(&mut self, chunk: u32, outcome: JobOutcome) {
        let wants = |job: &&mut Job| job.missing.contains(&chunk);
        self.jobs
            .values_mut()
            .filter(wants)
            .for_each(|job| job.expected_outcome = Some(outcome));
    }

    fn transfer(&mut self, job: u64, rank: u8, chunks: u16, wait: [Option<u64>; 2]) {
        let missing: BTreeSet<u32> = (0..16).filter(|bit| chunks >> bit & 1 == 1).collect();
        let [wait, ttl] = wait.map(|ms| ms.map(Duration::from_millis));
        let deadline = wait.map(|wait| self.now.after(wait));
        let file = NodeId(job % 2);
        let transfer = TransferRequest {
            file,
            deadline,
            ttl,
            ..transfer(job, urgency_for_rank(rank), missing.iter().copied())
        };
        let accepted = self
            .planner
            .handle(self.now, PlannerEvent::TransferRequest(transfer));
        assert_eq!(accepted.is_err(), self.jobs.contains_key(&job));
        if accepted.is_ok() {
            let expected_outcome = missing.is_empty().then_some(JobOutcome::Done);
            let reader_deadline = (rank == 0).then(|| self.now.after(self.settings.reader_timeout));
            let deadline = deadline.or(reader_deadline);
            let model_job = Job {
                rank,
                missing,
                is_paused: false,
                deadline,
                ttl,
                last_progress_at: self.now,
                expected_outcome,
            };
            self.jobs.insert(job, model_job);
        }
    }

    fn pick_request(&self, index: u8) -> Option<(RequestId, u32)> {
        let count = self.in_flight.len().max(1);
        self.in_flight
            .iter()
            .nth(usize::from(index) % count)
            .map(|(id, (chunk, ..))| (*id, *chunk))
    }

    fn arrive(&mut self, chunk: u32) {
        for job in self.jobs.values_mut() {
            if job.missing.remove(&chunk) {
                job.last_progress_at = self.now;
                job.expected_outcome = job.missing.is_empty().then_some(JobOutcome::Done);
            }
        }
    }

    fn respond(&mut self, step: &Step, request: RequestId, chunk: u32) -> PlannerEvent {
        match *step {
            Step::Arrive(_) => {
                self.arrive(chunk);
                self.in_flight.remove(&request);
                self.retrying_until.remove(&chunk);
                PlannerEvent::Arrived(request)
            }
            Step::Fail(_, failure_kind, jitter) => {
                self.in_flight.remove(&request);
                self.retrying_until
                    .insert(chunk, self.now.after(retry::MAX_DELAY));
                let retry_after = (failure_kind == 1).then_some(Duration::from_secs(7));
                let failure = match failure_kind {
                    0..=4 => RequestFailure::Unavailable { retry_after },
                    5 | 6 => RequestFailure::HashMismatch,
                    _ => RequestFailure::Rejected(ErrorKind::Denied),
                };
                if failure_kind == 7 {
                    self.fail_jobs_wanting(chunk, JobOutcome::Rejected(ErrorKind::Denied));
                }
                PlannerEvent::Failed(request, failure, jitter)
            }
            _ => unreachable!("the step is not a response to a request"),
        }
    }

    fn apply(&mut self, step: &Step) {
        let event = match *step {
            Step::Submit {
                job,
                urgency,
                chunks,
                wait_ms,
                ttl_ms,
            } => {
                return self.transfer(job, urgency, chunks, [wait_ms, ttl_ms]);
            }
            Step::Reprioritize(id, rank) => {
                let reader_deadline = self.now.after(self.settings.reader_timeout);
                if let Some(job) = self.jobs.get_mut(&id) {
                    job.rank = rank;
                    if rank == 0 {
                        job.deadline.get_or_insert(reader_deadline);
                    }
                }
                PlannerEvent::Reprioritize(JobId(id), urgency_for_rank(rank))
            }
            Step::Pause(scope, is_paused) => {
                let scope = scope_of(scope);
                match scope {
                    TransferScope::Only(id) => {
                        if let Some(job) = self.jobs.get_mut(&id.0) {
                            job.is_paused = is_paused;
                        }
                    }
                    _ => self.is_paused = is_paused,
                }
                if is_paused {
                    PlannerEvent::Pause(scope)
                } else {
                    PlannerEvent::Resume(scope)
                }
            }
            Step::Cancel(id) => {
                if let Some(job) = self.jobs.get_mut(&id) {
                    job.expected_outcome = Some(JobOutcome::Cancelled);
                }
                PlannerEvent::Cancel(JobId(id))
            }
            Step::Arrive(index) | Step::Fail(index, ..) => {
                let Some((request, chunk)) = self.pick_request(index) else {
                    return;
                };
                self.respond(step, request, chunk)
            }
            Step::Store(index) => {
                let wanted = self.wanted();
                let stored = wanted.iter().nth(usize::from(index) % wanted.len().max(1));
                let Some(stored) = stored.copied() else {
                    return;
                };
                self.arrive(stored);
                self.retrying_until.remove(&stored);
                PlannerEvent::Stored(chunk(stored))
            }
            Step::Online(is_online) => {
                self.is_offline = !is_online;
                if is_online {
                    self.retrying_until.clear();
                }
                if is_online {
                    PlannerEvent::Online
                } else {
                    PlannerEvent::Offline
                }
            }
            Step::Advance(ms) => return self.now = self.now.after(Duration::from_millis(ms)),
            Step::AdvanceToWake => return self.now = self.planner.wake_at().unwrap_or(self.now),
        };
        self.planner
            .handle(self.now, event)
            .expect("only new jobs can be rejected");
    }

    /// Resumes everything and completes all requests. Every job must finish.
    fn finish(&mut self) {
        self.apply(&Step::Online(true));
        (0..8).for_each(|scope| self.apply(&Step::Pause(scope, false)));
        for _ in 0..1000 {
            self.drain();
            self.check();
            if !self.in_flight.is_empty() {
                self.apply(&Step::Arrive(0));
            } else if self.jobs.is_empty() {
                break;
            } else {
                self.apply(&Step::AdvanceToWake);
            }
        }
        assert_eq!(
            self.planner.stats().chunks + self.planner.stats().jobs,
            0,
            "a job did not end"
        );
        assert_eq!(self.planner.stats().waiting, 0);
        assert_eq!(self.planner.wake_at(), None);
    }
}

fn run_history(batch_size: usize, steps: &[Step]) {
    let settings = PlannerSettings {
        batch_size,
        ..PlannerSettings::default()
    };
    let mut machine = Machine {
        planner: Planner::new(settings),
        now: Tick(1),
        settings,
        jobs: BTreeMap::new(),
        in_flight: BTreeMap::new(),
        starts_since: [0; 3],
        retrying_until: BTreeMap::new(),
        is_offline: false,
        is_paused: false,
    };
    for step in steps {
        machine.apply(step);
        machine.drain();
        machine.check();
    }
    machine.finish();
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20_000, ..property_config(100) })]

    #[test]
    fn planner_agrees_with_a_naive_model(
        batch in 1..4usize,
        steps in prop::collection::vec(step(), 1..120),
    ) {
        run_history(batch, &steps);
    }
}
