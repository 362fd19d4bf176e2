//! Assigns due runs to runners, and records their results. A runner is the device or server that
//! executes a run.
//!
//! A runner claims a run with a five-minute lease, which its reports renew. This ensures that a run
//! never has two runners, and is retried if its runner dies. Missed runs are coalesced, so a device
//! that slept for a week runs the schedule only once.
//!
//! A *watched* schedule has no fixed times. Its run lasts for as long as the device watches its
//! folder, and each sync is reported as progress.

use super::{CLOCK_SETBACK_TOLERANCE_NS, Schedules};
use crate::callers::{Caller, SERVER};
use crate::records::{
    AuditEvent, LastRun, Precondition, RecordChanges, RunOutcome, Schedule, ScheduledRun, Token,
    TokenKind, Versioned,
};
use crate::retry;
use larder_core::{Error, MINUTE_NS, Result, Timestamp};
use larder_policy::retry::delay;
use larder_policy::schedule::Timing;
use larder_store::Durability;
use larder_store::catalog::{RecordRange, RecordVersion};
use std::time::Duration;

/// How long a lease lasts after the claim or the latest renewal.
const LEASE_NS: i64 = 5 * MINUTE_NS;
/// The shortest time between two stored renewals of a lease.
const MIN_RENEWAL_INTERVAL_NS: i64 = MINUTE_NS;
/// The maximum duration of a run. It does not apply to watched folders.
const MAX_RUN_NS: i64 = 24 * 60 * MINUTE_NS;
/// The maximum number of attempts per run.
const MAX_ATTEMPTS: u32 = 12;
/// The maximum delay between attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15 * 60);
/// The maximum number of schedules that one claim examines. Schedules outside their time window are
/// postponed.
const MAX_SCHEDULES_PER_CLAIM: usize = 100;

/// The response to a runner that polls for work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunClaim {
    /// The run to execute now, if any.
    pub run: Option<ClaimedRun>,
    /// When the next run is due, if none is due now and the time is known.
    pub next_due_at: Option<Timestamp>,
}

/// A run that a runner has claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedRun {
    /// The ID of the lease, which the runner sends with each report.
    pub lease: String,
    /// The deadline at which the run is canceled, or `None` for a watched folder.
    pub deadline: Option<Timestamp>,
    /// The schedule, including its previous run.
    pub schedule: Schedule,
}

/// A runner's report about its run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunReport {
    /// [`ClaimedRun::lease`].
    pub lease: String,
    /// False while the run is still in progress.
    pub is_finished: bool,
    /// The progress since the last report.
    pub outcome: RunOutcome,
    /// True if another attempt may succeed after a failure.
    pub may_retry: bool,
}

impl Schedules {
    /// Claims the next run that is due: for the calling device, or for the server itself if
    /// `caller` is `None`. This only reads the first entries of an index, so its cost does not
    /// depend on the number of schedules.
    ///
    /// # Errors
    /// `Invalid` for a caller that is not a device; `Corrupt` for a damaged record; catalog errors.
    pub fn claim_run(&self, caller: Option<&Caller>) -> Result<RunClaim> {
        let device = runner_device(caller)?;
        for _ in 0..MAX_SCHEDULES_PER_CLAIM {
            if let Some(claim) = retry(|| self.try_claim(caller, device))? {
                return Ok(claim);
            }
        }
        Ok(RunClaim::default())
    }

    /// Tries to claim a run of the schedule that is due first. Returns `None` if that schedule was
    /// postponed or its run was given up, in which case the caller should try again with the next
    /// schedule.
    fn try_claim(&self, caller: Option<&Caller>, device: Option<&str>) -> Result<Option<RunClaim>> {
        let range = RecordRange::StartsWith(Schedule::runner_prefix(device));
        let found = self
            .records
            .first_page::<Schedule>(Some(Schedule::BY_RUNNER), range, 1)?;
        let Some(stored) = found.into_iter().next() else {
            return Ok(Some(RunClaim::default()));
        };

        let now = self.clock.now();
        if let Some(next) = stored.record.due_at()
            && next > now
        {
            return Ok(Some(RunClaim {
                run: None,
                next_due_at: Some(next),
            }));
        }

        let is_watched = stored.record.is_watched();
        let current_run = &stored.record.current_run;
        // Postpone the run if it is outside the schedule's time window. This does not apply to a
        // run that has already begun, or that a user has triggered.
        if current_run.is_none() {
            let rescheduled = with_next_run(stored.record.clone(), now);
            if rescheduled.next_run.is_none_or(|next| next > now) {
                self.store_schedule(
                    &rescheduled,
                    stored.version,
                    RecordChanges::default(),
                    Durability::Process,
                )?;
                return Ok(None);
            }
        }

        let failures = match current_run {
            // A leased run is due only once its lease has expired. Count the lost attempt.
            Some(run) if run.lease_id.is_some() => run.failures + 1,
            Some(run) => run.failures,
            None => 0,
        };
        if failures >= MAX_ATTEMPTS && !is_watched {
            let error = Some("the runner stopped without reporting a result".to_owned());
            let outcome = RunOutcome {
                error,
                ..RunOutcome::default()
            };
            let may_retry = false;
            self.finish_attempt(caller, stored, outcome, may_retry)?;
            return Ok(None);
        }

        let lease = Token::new_id(self.random);
        let due_at = add_ns(now, LEASE_NS);
        let started = ScheduledRun {
            lease_id: Some(lease.clone()),
            started_at: now,
            failures,
            due_at,
        };
        let deadline = if is_watched {
            None
        } else {
            Some(add_ns(now, MAX_RUN_NS))
        };
        let schedule = Schedule {
            started_up_to: now,
            next_run: None,
            current_run: Some(started),
            ..stored.record
        };
        let schedule = with_next_run(schedule, now);

        self.store_schedule(
            &schedule,
            stored.version,
            RecordChanges::default(),
            Durability::Power,
        )?;
        Ok(Some(RunClaim {
            run: Some(ClaimedRun {
                lease,
                deadline,
                schedule,
            }),
            next_due_at: None,
        }))
    }

    /// Records the report of a runner about its run.
    ///
    /// # Errors
    /// `NotFound` if the runner has to stop: the run was canceled, took too long, or has another
    /// runner; errors from [`Schedules::claim_run`].
    pub fn report_run(&self, caller: Option<&Caller>, id: &str, report: &RunReport) -> Result<()> {
        let device = runner_device(caller)?;
        let outcome = crate::records::truncate_outcome(&report.outcome);
        retry(|| {
            let found: Option<Versioned<Schedule>> = self.records.find(id.as_bytes())?;
            let has_lease = |run: &ScheduledRun| run.lease_id.as_ref() == Some(&report.lease);
            let is_own = |schedule: &Schedule| {
                schedule.task.device() == device
                    && schedule.current_run.as_ref().is_some_and(has_lease)
            };
            let stored = found
                .filter(|stored| is_own(&stored.record))
                .ok_or_else(cancelled_error)?;
            if report.is_finished {
                return self.finish_attempt(caller, stored, outcome.clone(), report.may_retry);
            }
            self.renew_lease(caller, stored, &outcome)
        })
    }

    fn renew_lease(
        &self,
        caller: Option<&Caller>,
        stored: Versioned<Schedule>,
        progress: &RunOutcome,
    ) -> Result<()> {
        let Versioned {
            version,
            record: mut schedule,
        } = stored.clone();
        let Some(run) = &mut schedule.current_run else {
            return Err(cancelled_error());
        };

        let now = self.clock.now();
        if !stored.record.is_watched() && now > add_ns(run.started_at, MAX_RUN_NS) {
            let outcome = RunOutcome {
                error: Some("it took longer than a day".to_owned()),
                ..progress.clone()
            };
            let may_retry = false;
            self.finish_attempt(caller, stored, outcome, may_retry)?;
            return Err(cancelled_error());
        }

        let remaining_ns = run.due_at.0.saturating_sub(now.0);
        let was_just_renewed =
            (LEASE_NS - MIN_RENEWAL_INTERVAL_NS..=LEASE_NS).contains(&remaining_ns);
        let has_progress = *progress != RunOutcome::default();
        if was_just_renewed && !has_progress {
            return Ok(());
        }

        run.due_at = add_ns(now, LEASE_NS);
        let mut changes = RecordChanges::default();
        if has_progress {
            schedule.last_run = Some(LastRun {
                started_at: now,
                outcome: progress.clone(),
            });
            changes.audit(run_event(caller, &schedule.id, progress));
        }

        // This does not need to be durable. After a server crash, the lease just expires earlier.
        self.store_schedule(&schedule, version, changes, Durability::Process)
    }

    /// Finishes an attempt. This also finishes the run, unless the attempt failed and will be
    /// retried.
    fn finish_attempt(
        &self,
        caller: Option<&Caller>,
        stored: Versioned<Schedule>,
        outcome: RunOutcome,
        may_retry: bool,
    ) -> Result<()> {
        let Versioned {
            version,
            record: mut schedule,
        } = stored;
        let Some(run) = schedule.current_run.take() else {
            return Err(cancelled_error());
        };

        let now = self.clock.now();
        let max_delay_ns = i64::try_from(MAX_RETRY_DELAY.as_nanos()).unwrap_or(i64::MAX);
        // If the folder has been watched for a long time, treat this failure as unrelated to the
        // previous one.
        let resets_failures = schedule.is_watched() && now > add_ns(run.started_at, max_delay_ns);
        let failures = if resets_failures { 1 } else { run.failures + 1 };

        let mut changes = RecordChanges::default();
        if outcome.error.is_some() && may_retry && failures < MAX_ATTEMPTS {
            let wait = delay(failures, MAX_RETRY_DELAY, self.home.jitter());
            let due_at = add_ns(now, i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX));
            schedule.current_run = Some(ScheduledRun {
                lease_id: None,
                failures,
                due_at,
                ..run
            });
        } else {
            if schedule.is_watched() {
                // `may_retry` without an error means that the watcher was merely stopped, so it may
                // resume as soon as it restarts. Otherwise, it waits for the maximum retry delay.
                let was_stopped = outcome.error.is_none() && may_retry;
                schedule.next_run = Some(if was_stopped {
                    now
                } else {
                    add_ns(now, max_delay_ns)
                });
            }
            changes.audit(run_event(caller, &schedule.id, &outcome));
        }

        schedule.last_run = Some(LastRun {
            started_at: run.started_at,
            outcome,
        });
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
        self.records.commit_with(changes, durability)
    }
}

/// Recomputes a schedule's next run using the current clock and time zone rules.
pub(super) fn with_next_run(mut schedule: Schedule, now: Timestamp) -> Schedule {
    if !schedule.is_enabled {
        return schedule;
    }

    // A stored time beyond `latest` means that the clock has been set back since.
    let latest = add_ns(now, CLOCK_SETBACK_TOLERANCE_NS);
    if schedule.started_up_to > latest {
        schedule.started_up_to = now;
    }
    if let Some(run) = &mut schedule.current_run
        && run.started_at > latest
    {
        run.started_at = now;
        run.due_at = add_ns(now, LEASE_NS);
    }
    schedule.next_run = match &schedule.timing {
        Some(timing) => next_run(&schedule, timing, now),
        None => schedule.next_run.map(|next| next.min(latest)),
    };
    schedule
}

/// Returns the time of the first run that has not started. A missed run waits until its window
/// opens again.
fn next_run(schedule: &Schedule, timing: &Timing, now: Timestamp) -> Option<Timestamp> {
    let zone = schedule.zone();
    let next = timing.next_after(schedule.started_up_to, &zone)?;
    // If the run is overdue and may start now, it keeps its original time, which is in the past.
    let opening = timing.earliest_start(next.max(now), &zone)?;
    Some(if opening > now { opening } else { next })
}

/// Adds an audit event to `changes` which records that `caller` canceled a schedule's current run
/// or pending retry. Returns the run's result, or `None` if there is nothing to cancel. Watched
/// folders are skipped, because the device has already reported its work.
pub(super) fn audit_cancellation(
    caller: &Caller,
    schedule: &Schedule,
    changes: &mut RecordChanges,
) -> Option<LastRun> {
    if schedule.is_watched() {
        return None;
    }
    let run = schedule.current_run.as_ref()?;

    let last_run = if run.lease_id.is_some() {
        let error = Some("it was canceled".to_owned());
        LastRun {
            started_at: run.started_at,
            outcome: RunOutcome {
                error,
                ..RunOutcome::default()
            },
        }
    } else if run.failures > 0 {
        // The run is waiting for a retry, so report the last failed attempt.
        schedule.last_run.clone()?
    } else {
        // A user has just triggered the run, and no attempt has been made.
        return None;
    };

    changes.audit(run_event(Some(caller), &schedule.id, &last_run.outcome));
    Some(last_run)
}

/// Returns the ID of the calling device; `None` for the server.
fn runner_device(caller: Option<&Caller>) -> Result<Option<&str>> {
    let Some(caller) = caller else {
        return Ok(None);
    };
    let device = caller
        .token()
        .filter(|token| token.kind == TokenKind::Device);
    let device = device
        .ok_or_else(|| Error::invalid("only devices can run schedules: use a device token"))?;
    Ok(Some(device.id.as_str()))
}

/// Returns the audit event for the end of a run, or for a sync of a watched folder.
fn run_event(caller: Option<&Caller>, id: &str, outcome: &RunOutcome) -> AuditEvent {
    let kind = if outcome.error.is_none() {
        "schedule-run"
    } else {
        "schedule-failed"
    };
    let base = match caller {
        Some(caller) => caller.audit_event(kind, id),
        None => AuditEvent {
            actor: SERVER.to_owned(),
            event: kind,
            object: id.to_owned(),
            ..AuditEvent::default()
        },
    };
    AuditEvent {
        outcome: Some(outcome.clone()),
        ..base
    }
}

fn add_ns(at: Timestamp, ns: i64) -> Timestamp {
    Timestamp(at.0.saturating_add(ns))
}

fn cancelled_error() -> Error {
    Error::not_found("this run was canceled, or another runner has claimed it")
}
