//! Assigns due runs to runners, and records their results.
//!
//! A runner claims a run with a lease of five minutes, which its reports renew. So a run never has two
//! runners, and is tried again if its runner dies. Missed runs are merged into one: a device that slept for a
//! week runs once.

use super::{SET_BACK_NS, Schedules};
use crate::callers::{Caller, SERVER};
use crate::records::{
    AuditEvent, LastRun, Precondition, RecordChanges, RunOutcome, Schedule, ScheduledRun, Token, TokenKind,
    Versioned,
};
use crate::retry;
use larder_core::{Error, MINUTE_NS, Result, Timestamp};
use larder_policy::retry::delay;
use larder_policy::schedule::Timing;
use larder_store::Durability;
use larder_store::catalog::{RecordRange, RecordVersion};
use std::time::Duration;

/// The duration of a lease after a report.
const LEASE_NS: i64 = 5 * MINUTE_NS;
/// The shortest time between two stored renewals of a lease.
const RENEWAL_NS: i64 = MINUTE_NS;
/// The longest run. A device may watch a folder forever.
const RUN_MAX_NS: i64 = 24 * 60 * MINUTE_NS;
/// The most attempts of a run.
const ATTEMPTS_MAX: u32 = 12;
/// The longest wait between two attempts.
const RETRY_CEILING: Duration = Duration::from_secs(15 * 60);
/// The most schedules that one claim looks at. Those whose window is closed are put off.
const LOOKS_MAX: usize = 100;

/// The answer to a runner that asks for work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunClaim {
    /// The run that it has to carry out now.
    pub run: Option<ClaimedRun>,
    /// When the next run is due, if none is due now and the time is known.
    pub next: Option<Timestamp>,
}

/// A run that a runner has claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedRun {
    /// The id of the lease, which the runner sends with each report.
    pub lease: String,
    /// When the run is cancelled; `None` for a device that watches its folder.
    pub ends: Option<Timestamp>,
    /// The schedule, with the run before this one.
    pub schedule: Schedule,
}

/// A report of a runner about its run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunReport {
    /// [`ClaimedRun::lease`].
    pub lease: String,
    /// False while the run goes on.
    pub is_over: bool,
    /// The progress since the last report.
    pub outcome: RunOutcome,
    /// True if another attempt may succeed after a failure.
    pub may_retry: bool,
}

impl Schedules {
    /// Claims the next run that is due: for the calling device, or for the server itself if `by` is `None`.
    /// It reads only the first entries of an index, however many schedules there are.
    ///
    /// # Errors
    /// `Invalid` for a caller that is not a device; `Corrupt` for a damaged record; errors of the catalog.
    pub fn claim_run(&self, by: Option<&Caller>) -> Result<RunClaim> {
        let device = runner(by)?;
        for _ in 0..LOOKS_MAX {
            if let Some(claim) = retry(|| self.try_claim(by, device))? {
                return Ok(claim);
            }
        }
        Ok(RunClaim::default())
    }

    /// Tries to claim a run of the schedule that is due first. Returns `None` if another one may be due.
    fn try_claim(&self, by: Option<&Caller>, device: Option<&str>) -> Result<Option<RunClaim>> {
        let range = RecordRange::StartsWith(Schedule::of_runner(device));
        let (found, _) = self.records.page::<Schedule>(Some(Schedule::BY_RUNNER), range, None, 1)?;
        let Some(kept) = found.into_iter().next() else { return Ok(Some(RunClaim::default())) };
        let now = self.clock.now();
        if let Some(next) = kept.record.due().filter(|due| *due > now) {
            return Ok(Some(RunClaim { run: None, next: Some(next) }));
        }
        let Schedule { timing, run, .. } = &kept.record;
        // A run that has begun, or that a user has started, does not wait for the window.
        if run.is_none() {
            let missed = renewed(kept.record.clone(), now);
            if missed.next_run.is_none_or(|next| next > now) {
                self.store_schedule(&missed, kept.version, RecordChanges::default(), Durability::Process)?;
                return Ok(None);
            }
        }
        let is_lost = run.as_ref().is_some_and(|run| run.lease.is_some());
        let failures = run.as_ref().map_or(0, |run| run.failures) + u32::from(is_lost);
        if failures >= ATTEMPTS_MAX && timing.is_some() {
            let error = Some("what ran it has ended without a report".to_owned());
            let outcome = RunOutcome { error, ..RunOutcome::default() };
            return self.end_attempt(by, kept, outcome, false).map(|()| None);
        }
        let lease = Token::new_id(self.random);
        let until = later(now, LEASE_NS);
        let begun = ScheduledRun { lease: Some(lease.clone()), began: now, failures, until };
        let ends = timing.is_some().then(|| later(now, RUN_MAX_NS));
        let schedule = Schedule { begun_until: now, next_run: None, run: Some(begun), ..kept.record };
        let schedule = renewed(schedule, now);
        self.store_schedule(&schedule, kept.version, RecordChanges::default(), Durability::Power)?;
        Ok(Some(RunClaim { run: Some(ClaimedRun { lease, ends, schedule }), next: None }))
    }

    /// Records the report of a runner about its run.
    ///
    /// # Errors
    /// `NotFound` if the runner has to stop: the run was cancelled, took too long, or has another runner;
    /// errors of [`Schedules::claim_run`].
    pub fn report_run(&self, by: Option<&Caller>, id: &str, report: &RunReport) -> Result<()> {
        let device = runner(by)?;
        let outcome = crate::records::shortened_outcome(&report.outcome);
        retry(|| {
            let found: Option<Versioned<Schedule>> = self.records.find(id.as_bytes())?;
            let has_lease = |run: &ScheduledRun| run.lease.as_ref() == Some(&report.lease);
            let is_own = |schedule: &Schedule| {
                schedule.task.device() == device && schedule.run.as_ref().is_some_and(has_lease)
            };
            let kept = found.filter(|kept| is_own(&kept.record)).ok_or_else(cancelled)?;
            if report.is_over {
                return self.end_attempt(by, kept, outcome.clone(), report.may_retry);
            }
            self.renew_lease(by, kept, &outcome)
        })
    }

    fn renew_lease(&self, by: Option<&Caller>, kept: Versioned<Schedule>, done: &RunOutcome) -> Result<()> {
        let Versioned { version, record: mut schedule } = kept.clone();
        let Some(run) = &mut schedule.run else { return Err(cancelled()) };
        let now = self.clock.now();
        if schedule.timing.is_some() && now > later(run.began, RUN_MAX_NS) {
            let error = Some("it took longer than a day".to_owned());
            self.end_attempt(by, kept, RunOutcome { error, ..done.clone() }, false)?;
            return Err(cancelled());
        }
        let left_ns = run.until.0.saturating_sub(now.0);
        let is_fresh = (LEASE_NS - RENEWAL_NS..=LEASE_NS).contains(&left_ns);
        let has_news = *done != RunOutcome::default();
        if is_fresh && !has_news {
            return Ok(());
        }
        run.until = later(now, LEASE_NS);
        let mut changes = RecordChanges::default();
        if has_news {
            schedule.last = Some(LastRun { began: now, outcome: done.clone() });
            changes.note(event(by, &schedule.id, done));
        }
        // This need not be durable: after a crash of the server, the lease ends earlier.
        self.store_schedule(&schedule, version, changes, Durability::Process)
    }

    /// Ends an attempt. The run is over, unless it has failed and another attempt follows.
    fn end_attempt(
        &self,
        by: Option<&Caller>,
        kept: Versioned<Schedule>,
        outcome: RunOutcome,
        may_retry: bool,
    ) -> Result<()> {
        let Versioned { version, record: mut schedule } = kept;
        let Some(run) = schedule.run.take() else { return Err(cancelled()) };
        let now = self.clock.now();
        let ceiling_ns = i64::try_from(RETRY_CEILING.as_nanos()).unwrap_or(i64::MAX);
        // If a folder was watched for a long time, the failure has another reason than the last one.
        let is_first = schedule.timing.is_none() && now > later(run.began, ceiling_ns);
        let failures = if is_first { 1 } else { run.failures + 1 };
        let mut changes = RecordChanges::default();
        if outcome.error.is_some() && may_retry && failures < ATTEMPTS_MAX {
            let wait = delay(failures, RETRY_CEILING, self.home.jitter());
            let until = later(now, i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX));
            schedule.run = Some(ScheduledRun { lease: None, failures, until, ..run });
        } else {
            if schedule.timing.is_none() {
                // A device that was stopped, and has not failed, goes on with its next start.
                let was_stopped = outcome.error.is_none() && may_retry;
                schedule.next_run = Some(if was_stopped { now } else { later(now, ceiling_ns) });
            }
            changes.note(event(by, &schedule.id, &outcome));
        }
        schedule.last = Some(LastRun { began: run.began, outcome });
        self.store_schedule(&schedule, version, changes, Durability::Power)
    }

    fn store_schedule(
        &self,
        schedule: &Schedule,
        version: RecordVersion,
        mut changes: RecordChanges,
        durability: Durability,
    ) -> Result<()> {
        changes.put(schedule, Precondition::Version(version));
        self.records.apply(changes, durability)
    }
}

/// Returns a schedule with its next run by the present clock and the present rules of its time zone.
pub(super) fn renewed(mut schedule: Schedule, now: Timestamp) -> Schedule {
    if !schedule.is_enabled {
        return schedule;
    }
    let latest = later(now, SET_BACK_NS);
    if schedule.begun_until > latest {
        schedule.begun_until = now;
    }
    if let Some(run) = &mut schedule.run
        && run.began > latest
    {
        run.began = now;
        run.until = later(now, LEASE_NS);
    }
    schedule.next_run = match &schedule.timing {
        Some(timing) => next_run(&schedule, timing, now),
        None => schedule.next_run.map(|next| next.min(latest)),
    };
    schedule
}

/// Returns the first run that has not begun. One that was missed waits until its window opens again.
fn next_run(schedule: &Schedule, timing: &Timing, now: Timestamp) -> Option<Timestamp> {
    let zone = schedule.zone();
    let next = timing.next_after(schedule.begun_until, &zone)?;
    let opening = timing.opening(next.max(now), &zone)?;
    Some(if opening > now { opening } else { next })
}

/// Notes in `changes` that `by` ends the run of a schedule, or the wait for another attempt. Returns its
/// result; `None` if nothing runs or waits. A device that watches its folder has already reported its work.
pub(super) fn note_cancelled(
    by: &Caller,
    schedule: &Schedule,
    changes: &mut RecordChanges,
) -> Option<LastRun> {
    let run = schedule.run.as_ref().filter(|_| schedule.timing.is_some())?;
    let cancelled = if run.lease.is_some() {
        let error = Some("it was cancelled".to_owned());
        LastRun { began: run.began, outcome: RunOutcome { error, ..RunOutcome::default() } }
    } else {
        // The last attempt has failed, unless a user has just asked for the run.
        schedule.last.clone().filter(|_| run.failures > 0)?
    };
    changes.note(event(Some(by), &schedule.id, &cancelled.outcome));
    Some(cancelled)
}

/// Returns the id of the calling device; `None` for the server.
fn runner(by: Option<&Caller>) -> Result<Option<&str>> {
    let Some(by) = by else { return Ok(None) };
    let device = by.token().filter(|token| token.kind == TokenKind::Device);
    let device = device.ok_or_else(|| Error::invalid("only a device runs schedules: send its token"))?;
    Ok(Some(device.id.as_str()))
}

/// Returns the audit event for the end of a run, or for a sync of a watched folder.
fn event(by: Option<&Caller>, id: &str, outcome: &RunOutcome) -> AuditEvent {
    let event = if outcome.error.is_none() { "schedule-run" } else { "schedule-failed" };
    let about = by.map_or_else(
        || AuditEvent { actor: SERVER.to_owned(), event, object: id.to_owned(), ..AuditEvent::default() },
        |by| by.event(event, id),
    );
    AuditEvent { outcome: Some(outcome.clone()), ..about }
}

fn later(at: Timestamp, ns: i64) -> Timestamp {
    Timestamp(at.0.saturating_add(ns))
}

fn cancelled() -> Error {
    Error::not_found("this run was cancelled, or something else runs it now")
}
