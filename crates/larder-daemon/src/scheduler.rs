//! Runs a server's scheduled tasks, one at a time. Schedules are stored as records, so a task that
//! is interrupted by shutdown runs again after the next start. A scrub continues where it stopped.

use crate::control::handlers::RequestHandler;
use crate::control::protocol::{BackupRequest, ControlRequest, StoreRequest, encode};
use crate::control::store::ScrubResponse;
use larder_core::{Error, ErrorKind, Result, Stop, Timestamp};
use larder_drive::maintenance::SCRUB_RATE;
use larder_services::{ClaimedRun, RunOutcome, RunReport, ScheduledTask, ServerTask, Services};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior};

/// How often the server checks for a task that is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long to back off after a store error.
const ERROR_BACKOFF: Duration = Duration::from_secs(60);
/// How often a running task sends a heartbeat. A canceled task stops at its next heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A backward jump of more than this many nanoseconds means that the clock was set back.
const CLOCK_JUMP_THRESHOLD_NS: i64 = 60_000_000_000;

/// Runs tasks whenever they are due.
pub async fn run(handler: Arc<RequestHandler>) {
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Treat the first check as a clock change: the clock or the time zone rules may have changed
    // while the server was down.
    let mut last_check: Option<Timestamp> = None;

    loop {
        ticks.tick().await;
        let now = handler.drive().clock().now();
        let has_clock_changed =
            last_check.is_none_or(|last| last.0.saturating_sub(now.0) > CLOCK_JUMP_THRESHOLD_NS);
        last_check = Some(now);

        let claim = move |services: &Services| {
            if has_clock_changed {
                services.schedules().reschedule_all()?;
            }
            let device = None;
            services.schedules().claim_run(device)
        };
        match with_services(&handler, claim).await.map(|claim| claim.run) {
            Ok(Some(run)) => run_task(&handler, run).await,
            Ok(None) => {}
            Err(error) => {
                tracing::error!(%error, "failed to read scheduled tasks");
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
        }
    }
}

/// Returns true if `task` has a schedule.
pub async fn is_scheduled(handler: &Arc<RequestHandler>, task: ServerTask) -> bool {
    with_services(handler, move |services| {
        services.schedules().is_scheduled(task)
    })
    .await
    .unwrap_or(false)
}

/// Sets its flag when dropped, so that shutting down the process also stops the task.
pub struct StopOnDrop(pub Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}

async fn run_task(handler: &Arc<RequestHandler>, run: ClaimedRun) {
    let ClaimedRun {
        lease, schedule, ..
    } = run;
    let ScheduledTask::Server(task) = schedule.task else {
        return;
    };
    let since = schedule
        .last_run
        .map_or(schedule.created_at, |last| last.started_at);
    let id = schedule.id;

    let stop = StopOnDrop(Stop::new());
    let stop_flag = stop.0.clone();
    let task_handler = handler.clone();
    let mut work = tokio::task::spawn_blocking(move || {
        stop_flag.scope(|| execute(&task_handler, task, since))
    });

    let mut heartbeats =
        tokio::time::interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    let result = loop {
        tokio::select! {
            result = &mut work => break result,
            _ = heartbeats.tick() => {
                let heartbeat = RunReport { lease: lease.clone(), ..RunReport::default() };
                let reported = report(handler, &id, heartbeat).await;
                if let Err(error) = reported
                    && error.kind() == ErrorKind::NotFound
                {
                    // The schedule was disabled or removed, or the task timed out.
                    stop.0.set();
                }
            }
        }
    };

    let result = result.unwrap_or_else(|_| Err(Error::internal("a scheduled task panicked")));
    let may_retry = result
        .as_ref()
        .is_err_and(|error| error.kind() == ErrorKind::Unavailable);
    let outcome = result.unwrap_or_else(|error| {
        tracing::error!(%error, ?task, "scheduled task failed");
        RunOutcome {
            error: Some(error.to_string()),
            ..RunOutcome::default()
        }
    });

    let final_report = RunReport {
        lease,
        is_finished: true,
        outcome,
        may_retry,
    };
    if let Err(error) = report(handler, &id, final_report).await {
        tracing::debug!(%error, ?task, "failed to record the result of a scheduled task");
    }
}

/// Runs a task and returns its result. `since` is the start of its previous run or, if it has never
/// run, the time when its schedule was created.
fn execute(handler: &RequestHandler, task: ServerTask, since: Timestamp) -> Result<RunOutcome> {
    let request = match task {
        ServerTask::AuditReport => {
            let counts = handler.opened().services()?.audit().event_counts(since)?;
            return Ok(RunOutcome {
                counts,
                error: None,
            });
        }
        ServerTask::GarbageCollection => StoreRequest::Gc {
            accept_clock: false,
        }
        .into(),
        ServerTask::Scrub => return scrub(handler),
        ServerTask::RestoreDrill => ControlRequest::Backup {
            request: BackupRequest::Drill,
        },
    };

    let response = handler.execute(None, request, &|_| {})?;
    Ok(RunOutcome::from_response(&response))
}

fn scrub(handler: &RequestHandler) -> Result<RunOutcome> {
    let opened = handler.opened();
    let report = opened.scrub_resumably(Some(SCRUB_RATE), &|_| {})?;
    let response = ScrubResponse::new(opened, report);

    let problem = response.problem();
    let error = problem.map(|error| format!("{error}: run `larder admin scrub` for details"));
    Ok(RunOutcome {
        error,
        ..RunOutcome::from_response(&encode(Ok(response))?)
    })
}

async fn report(handler: &Arc<RequestHandler>, id: &str, report: RunReport) -> Result<()> {
    let id = id.to_owned();
    with_services(handler, move |services| {
        let device = None;
        services.schedules().report_run(device, &id, &report)
    })
    .await
}

/// Runs `work` on a blocking thread.
async fn with_services<T: Send + 'static>(
    handler: &Arc<RequestHandler>,
    work: impl FnOnce(&Services) -> Result<T> + Send + 'static,
) -> Result<T> {
    let handler = handler.clone();
    let work = move || {
        let services = handler.opened().services()?;
        work(&services)
    };
    let result = tokio::task::spawn_blocking(work).await;
    result.unwrap_or_else(|_| Err(Error::internal("checking the schedules panicked")))
}
