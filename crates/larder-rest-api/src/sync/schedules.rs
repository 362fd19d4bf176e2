//! Schedules, which determine when devices sync their folders and when the server runs its own
//! tasks.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_api_common::Failure;
use larder_core::Result;
use larder_policy::schedule::{Days, Timing};
use larder_rest_proto::{DayOfWeek, NewSchedule, RunResult, ScheduleEntry, ScheduleType, time};
use larder_services::{FolderPair, HOME, Schedule, ScheduledTask};
use serde::Deserialize;
use utoipa::ToSchema;

/// Number of upcoming runs included in a response.
const UPCOMING_RUNS: usize = 5;

/// An update to a schedule.
#[derive(Deserialize, ToSchema)]
pub(crate) struct ScheduleChange {
    /// False disables the schedule and cancels its current run. True enables it again.
    enabled: bool,
}

/// Creates a schedule.
pub(crate) fn add(call: &ApiCall) -> HandlerResult {
    let request: NewSchedule = call.json()?;
    let caller = call.require_caller()?;
    call.services.schedules().require_manager(caller)?;
    let is_server_task = request.task.is_some();
    if is_server_task {
        caller.require_admin()?;
    }
    let timing = timing(&request)?;
    let time_zone = request
        .time_zone
        .clone()
        .unwrap_or_else(|| "UTC".to_owned());
    let spec = larder_services::ScheduleSpec {
        task: scheduled_task(request, call)?,
        timing,
        time_zone,
    };
    create(
        call,
        || call.services.schedules().create(caller, &spec),
        |schedule| Reply::json(StatusCode::CREATED, &describe(schedule)),
    )
}

/// Lists the calling user's schedules, or the server's own.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let for_server = call.query()?.flag("server")?;
    let caller = call.require_caller()?;
    caller.require_all_projects()?;
    let filter = if for_server { "server" } else { "" };
    PageRequest::from_call(call, filter)?.fill(
        |after, limit| {
            call.services
                .schedules()
                .list(caller, for_server, after, limit)
        },
        |schedule| Ok(describe(&schedule)),
    )
}

/// Enables or disables a schedule.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let ScheduleChange { enabled } = call.json()?;
    set_enabled(call, enabled)
}

/// Disables a schedule and cancels its current run.
pub(crate) fn disable(call: &ApiCall) -> HandlerResult {
    set_enabled(call, false)
}

fn set_enabled(call: &ApiCall, is_enabled: bool) -> HandlerResult {
    let schedule = call.services.schedules().set_enabled(
        call.require_caller()?,
        call.param("id"),
        is_enabled,
    )?;
    Ok(Reply::ok(&describe(&schedule)))
}

/// Triggers a run of a schedule now.
pub(crate) fn run(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    call.services.schedules().require_manager(caller)?;
    create(
        call,
        || call.services.schedules().run_now(caller, call.param("id")),
        |schedule| Reply::ok(&describe(schedule)),
    )
}

/// Removes a schedule and cancels its current run.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    call.services
        .schedules()
        .remove(call.require_caller()?, call.param("id"))?;
    Ok(Reply::empty())
}

/// Parses when a schedule runs. Returns `None` for a schedule that runs whenever its folder
/// changes.
fn timing(request: &NewSchedule) -> Result<Option<Timing>, Failure> {
    let days = match request.schedule_type {
        ScheduleType::OnChange if request.window.is_some() => {
            return Err(Failure::invalid(
                "window",
                "not allowed for a schedule without a time",
            ));
        }
        ScheduleType::OnChange => return Ok(None),
        ScheduleType::Daily => Days::Daily,
        ScheduleType::Weekly => match &request.day_of_week {
            Some(DayOfWeek::Name(name)) => Days::weekly(name)?,
            Some(DayOfWeek::Number(number)) => Days::weekly(&number.to_string())?,
            None => return Err(Failure::invalid("day_of_week", "missing")),
        },
        ScheduleType::Monthly => {
            let day = request
                .day_of_month
                .ok_or_else(|| Failure::invalid("day_of_month", "missing"))?;
            Days::monthly(day, request.short_month.unwrap_or_default())?
        }
    };

    let at = request
        .time_of_day
        .as_ref()
        .ok_or_else(|| Failure::invalid("time_of_day", "missing"))?;
    Ok(Some(Timing::new(
        days,
        at.parse()?,
        request.window.clone(),
    )?))
}

/// Returns the task that a schedule runs.
fn scheduled_task(request: NewSchedule, call: &ApiCall) -> Result<ScheduledTask, Failure> {
    let device = match (request.device_id, request.task) {
        (None, Some(task)) => return Ok(ScheduledTask::Server(task)),
        (Some(id), None) => {
            call.services
                .tokens()
                .matching(call.require_caller()?, &id)?
                .id
        }
        _ => {
            return Err(Failure::invalid(
                "device_id",
                "expected either a device or a server task",
            ));
        }
    };

    let remote_path = request.remote_path.unwrap_or_else(|| HOME.to_owned());
    let name = remote_path
        .rsplit('/')
        .find(|name| !name.is_empty())
        .unwrap_or_default();
    let local_path = request.local_path.unwrap_or_else(|| format!("~/{name}"));
    Ok(ScheduledTask::Sync(FolderPair {
        device,
        local_path,
        remote_path,
        sync_deletions: request.sync_deletions.unwrap_or_default(),
        resolution: request.resolve_conflicts,
    }))
}

/// Describes a schedule.
pub(super) fn describe(schedule: &Schedule) -> ScheduleEntry {
    let Schedule {
        id,
        task,
        timing,
        time_zone,
        is_enabled,
        current_run,
        last_run,
        ..
    } = schedule;

    let days = timing.as_ref().map(|timing| timing.days);
    let (schedule_type, short_month) = match days {
        None => (ScheduleType::OnChange, None),
        Some(Days::Daily) => (ScheduleType::Daily, None),
        Some(Days::Weekly(_)) => (ScheduleType::Weekly, None),
        Some(Days::Monthly { short_month, .. }) => (ScheduleType::Monthly, Some(short_month)),
    };
    let (folders, server_task) = match task {
        ScheduledTask::Sync(folders) => (Some(folders), None),
        ScheduledTask::Server(task) => (None, Some(*task)),
    };
    let next_runs: Vec<String> = schedule
        .next_runs(UPCOMING_RUNS)
        .into_iter()
        .map(time::rfc3339)
        .collect();

    ScheduleEntry {
        id: id.clone(),
        schedule_id: id.clone(),
        device_id: task.device().map(str::to_owned),
        task: server_task,
        schedule_type,
        time_of_day: timing.as_ref().map(|timing| timing.at.to_string()),
        day_of_week: days.and_then(Days::day_of_week),
        day_of_month: days.and_then(Days::day_of_month),
        short_month,
        time_zone: time_zone.clone(),
        window: timing.as_ref().and_then(Timing::window).map(str::to_owned),
        local_path: folders.map(|folders| folders.local_path.clone()),
        remote_path: folders.map(|folders| folders.remote_path.clone()),
        sync_deletions: folders.is_some_and(|folders| folders.sync_deletions),
        resolve_conflicts: folders.and_then(|folders| folders.resolution),
        enabled: *is_enabled,
        running: current_run
            .as_ref()
            .is_some_and(|run| run.lease_id.is_some()),
        next_run_at: next_runs.first().cloned(),
        next_runs,
        last_run_at: last_run.as_ref().map(|last| time::rfc3339(last.started_at)),
        last_result: last_run
            .as_ref()
            .map(|last| RunResult::from(last.outcome.clone())),
    }
}
