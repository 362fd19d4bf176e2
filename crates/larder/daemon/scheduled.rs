//! Carries out the scheduled tasks of a server, one after the other. The schedules are records of the server,
//! so a task that the end of the process interrupts begins again after the next start.

use crate::control::client::decoded;
use crate::control::handlers::Operator;
use crate::control::protocol::{ControlRequest, CopyRequest, StoreRequest};
use crate::control::store::ScrubAnswer;
use larder_core::{Error, ErrorKind, Result, Stop, Timestamp};
use larder_team::{ClaimedRun, RunOutcome, RunReport, ScheduledTask, ServerTask, Team};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// Interval at which the server looks for a task that is due.
const LOOK_PERIOD: Duration = Duration::from_secs(5);
/// Pause after an error of the store.
const ERROR_PAUSE: Duration = Duration::from_secs(60);
/// Interval at which a running task is reported. A cancelled task stops at its next report.
const REPORT_PERIOD: Duration = Duration::from_secs(10);
/// The clock was set back if it is behind an earlier time by more than this, in nanoseconds.
const SET_BACK_NS: i64 = 60_000_000_000;

/// Runs tasks whenever they are due.
pub async fn run(operator: Arc<Operator>) {
    let mut looks = tokio::time::interval(LOOK_PERIOD);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // While the server was off, the clock and the rules of time zones may have changed.
    let mut seen = Timestamp(i64::MAX);
    loop {
        looks.tick().await;
        let earlier = std::mem::replace(&mut seen, operator.drive().clock().now());
        let is_set_back = earlier.0.saturating_sub(seen.0) > SET_BACK_NS;
        let claim = move |team: &Team| {
            if is_set_back {
                team.schedules().renew_all()?;
            }
            team.schedules().claim_run(None)
        };
        match with_team(&operator, claim).await.map(|claim| claim.run) {
            Ok(Some(run)) => carry_out(&operator, run).await,
            Ok(None) => {}
            Err(error) => {
                tracing::error!(%error, "scheduled tasks not found");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// Returns true if a schedule says when the server does this.
pub async fn is_scheduled(operator: &Arc<Operator>, task: ServerTask) -> bool {
    with_team(operator, move |team| team.schedules().is_scheduled(task)).await.unwrap_or(false)
}

/// Sets its flag when it is dropped, so that the end of the process also ends the task.
struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

async fn carry_out(operator: &Arc<Operator>, run: ClaimedRun) {
    let ClaimedRun { lease, schedule, .. } = run;
    let ScheduledTask::Server(task) = schedule.task else { return };
    let since = schedule.last.map_or(schedule.made, |last| last.began);
    let id = schedule.id;
    let stop = StopOnDrop(Stop::new());
    let flag = stop.0.clone();
    let working = operator.clone();
    let mut work = tokio::task::spawn_blocking(move || flag.during(|| execute(&working, task, since)));
    let mut reports = tokio::time::interval_at(Instant::now() + REPORT_PERIOD, REPORT_PERIOD);
    let done = loop {
        tokio::select! {
            done = &mut work => break done,
            _ = reports.tick() => {
                let going_on = RunReport { lease: lease.clone(), ..RunReport::default() };
                if let Err(error) = report(operator, &id, going_on).await
                    && error.kind() == ErrorKind::NotFound
                {
                    // It was disabled or removed, or takes too long.
                    stop.0.set();
                }
            }
        }
    };
    let done = done.unwrap_or_else(|_| Err(Error::internal("a scheduled task panicked")));
    let may_retry = done.as_ref().is_err_and(|error| error.kind() == ErrorKind::Unavailable);
    let outcome = done.unwrap_or_else(|error| {
        tracing::error!(%error, ?task, "scheduled task failed");
        RunOutcome { error: Some(error.to_string()), ..RunOutcome::default() }
    });
    let over = RunReport { lease, is_over: true, outcome, may_retry };
    if let Err(error) = report(operator, &id, over).await {
        tracing::debug!(%error, ?task, "end of a scheduled task not recorded");
    }
}

/// Carries out a task, and returns its result. `since` is when it ran last.
fn execute(operator: &Operator, task: ServerTask, since: Timestamp) -> Result<RunOutcome> {
    let request = match task {
        ServerTask::AuditReport => {
            let counts = operator.opened().team()?.audit().report(since)?;
            return Ok(RunOutcome { counts, error: None });
        }
        ServerTask::GarbageCollection => StoreRequest::Gc { accept_clock: false }.into(),
        ServerTask::Scrub => StoreRequest::Scrub { rate: None }.into(),
        ServerTask::RestoreDrill => ControlRequest::Copy { request: CopyRequest::Drill },
    };
    let answer = operator.execute(request, &|_| {})?;
    let trouble = match task {
        ServerTask::Scrub => decoded::<ScrubAnswer>(&answer)?.trouble(),
        ServerTask::AuditReport | ServerTask::GarbageCollection | ServerTask::RestoreDrill => None,
    };
    let error = trouble.map(|error| format!("{error}: `larder admin scrub` says more"));
    Ok(RunOutcome { error, ..RunOutcome::from_answer(&answer) })
}

async fn report(operator: &Arc<Operator>, id: &str, report: RunReport) -> Result<()> {
    let id = id.to_owned();
    with_team(operator, move |team| team.schedules().report_run(None, &id, &report)).await
}

/// Runs `work` on a thread that may block.
async fn with_team<T: Send + 'static>(
    operator: &Arc<Operator>,
    work: impl FnOnce(&Team) -> Result<T> + Send + 'static,
) -> Result<T> {
    let operator = operator.clone();
    let work = move || {
        let team = operator.opened().team()?;
        work(&team)
    };
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err(Error::internal("a look at the schedules panicked")))
}
