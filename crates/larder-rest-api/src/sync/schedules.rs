//! Schedules: when devices synchronise their folders, and when the server does its own tasks.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_api::Failure;
use larder_core::Result;
use larder_messages::{DayOfWeek, NewSchedule, RunResult, ScheduleEntry, ScheduleType, time};
use larder_policy::schedule::{Days, Timing};
use larder_team::{FolderPair, HOME, Schedule, ScheduledTask};
use serde::Deserialize;
use utoipa::ToSchema;

/// How many of the next runs an answer contains.
const RUNS_SHOWN: usize = 5;

/// A change of a schedule.
#[derive(Deserialize, ToSchema)]
pub(crate) struct ScheduleChange {
    /// False stops it, and cancels its run. True lets it run again.
    enabled: bool,
}

/// Makes a schedule.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let new: NewSchedule = call.json()?;
    let by = call.by()?;
    if new.task.is_some() {
        by.must_be_admin()?;
    }
    let timing = timing(&new)?;
    let time_zone = new.time_zone.clone().unwrap_or_else(|| "UTC".to_owned());
    let new = larder_team::NewSchedule { task: scheduled(new, call)?, timing, time_zone };
    create(
        call,
        || call.team.schedules().make(by, &new),
        |schedule| Reply::json(StatusCode::CREATED, &shown(schedule)),
    )
}

/// Lists the schedules of the caller's user, or the server's own schedules.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let of_server = call.query()?.flag("server")?;
    let by = call.by()?;
    by.must_open_all_projects()?;
    let filter = if of_server { "server" } else { "" };
    Section::from_call(call, filter)?.fill(
        |after, limit| call.team.schedules().list(by, of_server, after, limit),
        |schedule| Ok(shown(&schedule)),
    )
}

/// Stops a schedule, or lets it run again.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let ScheduleChange { enabled } = call.json()?;
    switch(call, enabled)
}

/// Stops a schedule, and cancels its run.
pub(crate) fn disable(call: &ApiCall) -> Outcome {
    switch(call, false)
}

fn switch(call: &ApiCall, is_enabled: bool) -> Outcome {
    let schedule = call.team.schedules().switch(call.by()?, call.param("id"), is_enabled)?;
    Ok(Reply::ok(&shown(&schedule)))
}

/// Lets a schedule run now.
pub(crate) fn run(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    create(call, || call.team.schedules().hurry(by, call.param("id")), |schedule| Reply::ok(&shown(schedule)))
}

/// Removes a schedule, and cancels its run.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    call.team.schedules().remove(call.by()?, call.param("id"))?;
    Ok(Reply::empty())
}

/// Returns when a schedule runs.
fn timing(new: &NewSchedule) -> Result<Option<Timing>, Failure> {
    let days = match new.schedule_type {
        ScheduleType::OnChange if new.window.is_some() => {
            return Err(Failure::invalid("window", "a schedule without a time has none"));
        }
        ScheduleType::OnChange => return Ok(None),
        ScheduleType::Daily => Days::Daily,
        ScheduleType::Weekly => match &new.day_of_week {
            Some(DayOfWeek::Name(name)) => Days::weekly(name)?,
            Some(DayOfWeek::Number(number)) => Days::weekly(&number.to_string())?,
            None => return Err(Failure::invalid("day_of_week", "missing")),
        },
        ScheduleType::Monthly => {
            let day = new.day_of_month.ok_or_else(|| Failure::invalid("day_of_month", "missing"))?;
            Days::monthly(day, new.short_month.unwrap_or_default())?
        }
    };
    let at = new.time_of_day.as_ref().ok_or_else(|| Failure::invalid("time_of_day", "missing"))?;
    Ok(Some(Timing::new(days, at.parse()?, new.window.clone())?))
}

/// Returns the task that a schedule runs.
fn scheduled(new: NewSchedule, call: &ApiCall) -> Result<ScheduledTask, Failure> {
    let device = match (new.device_id, new.task) {
        (None, Some(task)) => return Ok(ScheduledTask::Server(task)),
        (Some(id), None) => call.team.tokens().device_named(call.by()?, &id)?.id,
        _ => return Err(Failure::invalid("device_id", "expected a device, or a task of the server")),
    };
    let remote_path = new.remote_path.unwrap_or_else(|| HOME.to_owned());
    let name = remote_path.rsplit('/').find(|name| !name.is_empty()).unwrap_or_default();
    let local_path = new.local_path.unwrap_or_else(|| format!("~/{name}"));
    Ok(ScheduledTask::Sync(FolderPair {
        device,
        local_path,
        remote_path,
        sync_deletions: new.sync_deletions.unwrap_or_default(),
        resolution: new.resolve_conflicts,
    }))
}

/// Describes a schedule.
pub(super) fn shown(schedule: &Schedule) -> ScheduleEntry {
    let Schedule { id, task, timing, time_zone, is_enabled, run, last, .. } = schedule;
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
    let next_runs: Vec<String> = schedule.next_runs(RUNS_SHOWN).into_iter().map(time::rfc3339).collect();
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
        running: run.as_ref().is_some_and(|run| run.lease.is_some()),
        next_run_at: next_runs.first().cloned(),
        next_runs,
        last_run_at: last.as_ref().map(|last| time::rfc3339(last.began)),
        last_result: last.as_ref().map(|last| RunResult::from(last.outcome.clone())),
    }
}
