//! Schedules: when devices synchronise their folders, and when the server does its own tasks.

use crate::call::ApiCall;
use crate::create::create;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use crate::{time, words};
use http::StatusCode;
use larder_api::Failure;
use larder_core::Result;
use larder_policy::schedule::{Days, ShortMonth, Timing};
use larder_team::{FolderPair, HOME, Resolution, RunOutcome, Schedule, ScheduledTask, ServerTask};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

/// How many of the next runs an answer contains.
const RUNS_SHOWN: usize = 5;

/// How often something runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleType {
    /// Each day.
    #[default]
    Daily,
    /// On one day of each week.
    Weekly,
    /// On one day of each month.
    Monthly,
    /// Whenever a file changes.
    OnChange,
}

/// A day of the week, as clients write it.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum DayOfWeek {
    Name(String),
    Number(u8),
}

/// A schedule to make, for a folder of a device, or for a task of the server.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewSchedule {
    /// The device: its name, its id, or `current` for the one that sends this.
    device_id: Option<String>,
    #[schema(schema_with = words::server_task_or_null)]
    task: Option<ServerTask>,
    #[schema(schema_with = words::schedule_type)]
    schedule_type: ScheduleType,
    /// The time at which it runs, such as `02:00`. Only `on_change` has none.
    time_of_day: Option<String>,
    #[schema(schema_with = day_of_week)]
    day_of_week: Option<DayOfWeek>,
    /// For `monthly`: 1 to 31, or -1 for the last day.
    day_of_month: Option<i8>,
    #[schema(schema_with = words::short_month_or_null)]
    short_month: Option<ShortMonth>,
    /// The name of the time zone, such as `Europe/Berlin`; `UTC` without it.
    time_zone: Option<String>,
    /// True if files that were deleted on one side are deleted on the other one, too.
    sync_deletions: Option<bool>,
    #[schema(schema_with = words::resolution_or_null)]
    resolve_conflicts: Option<Resolution>,
    /// The folder on the device. Without it, one in the home directory with the name of the other folder.
    local_path: Option<String>,
    /// The project, and a folder in it, such as `photos/2026`; `home` without it.
    remote_path: Option<String>,
    /// The only times at which a run may begin, such as `mon-fri 20:00-06:00`.
    window: Option<String>,
}

/// A schedule.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ScheduleEntry {
    /// 16 hexadecimal digits.
    #[serde(default)]
    #[schema(required = true)]
    id: String,
    /// The same, for earlier clients.
    pub schedule_id: String,
    /// The id of the device that runs it; null for the server.
    device_id: Option<String>,
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::server_task_or_null)]
    task: Option<ServerTask>,
    /// How often it runs. The server decides when that is, unless it is `on_change`.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::schedule_type)]
    pub schedule_type: ScheduleType,
    /// The time at which it runs; null for `on_change`.
    time_of_day: Option<String>,
    /// The name of the day in lower case; null unless it is `weekly`.
    day_of_week: Option<String>,
    /// The day, and -1 for the last one; null unless it is `monthly`.
    day_of_month: Option<i8>,
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::short_month_or_null)]
    short_month: Option<ShortMonth>,
    /// The name of the time zone.
    time_zone: String,
    /// The only times at which a run may begin; null for any.
    window: Option<String>,
    /// The folder on the device. One that begins with `~/` is in the home directory of its user.
    pub local_path: Option<String>,
    /// The project, and the folder in it.
    pub remote_path: Option<String>,
    /// True if deletions are synchronised, too.
    pub sync_deletions: bool,
    /// What a file contains that was changed on both sides; null for the default of the device.
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::resolution_or_null)]
    pub resolve_conflicts: Option<Resolution>,
    /// False while it does not run.
    enabled: bool,
    /// True while it runs.
    running: bool,
    /// The next run; null while it is disabled, and for `on_change`.
    #[schema(format = DateTime)]
    next_run_at: Option<String>,
    /// The next five runs.
    next_runs: Vec<String>,
    /// When the last run began; null if there was none.
    #[schema(format = DateTime)]
    last_run_at: Option<String>,
    /// How it ended.
    last_result: Option<RunResult>,
}

/// A change of a schedule.
#[derive(Deserialize, ToSchema)]
pub(crate) struct ScheduleChange {
    /// False stops it, and cancels its run. True lets it run again.
    enabled: bool,
}

/// How a run ended.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct RunResult {
    /// False if it failed.
    success: bool,
    /// Statistics: numbers by name.
    counts: BTreeMap<String, u64>,
    /// Why it failed.
    error: Option<String>,
}

/// Returns the schema of a day of the week in a request.
fn day_of_week() -> ObjectBuilder {
    let about = "For `weekly`: a name such as `monday`, or a number from 1 for Monday to 7 for Sunday";
    let kinds = SchemaType::from_iter([Type::String, Type::Integer, Type::Null]);
    ObjectBuilder::new().schema_type(kinds).description(Some(about))
}

/// Makes a schedule.
pub(crate) fn add(call: &ApiCall) -> Outcome {
    let new: NewSchedule = call.json()?;
    let by = call.by()?;
    if new.task.is_some() {
        by.must_be_admin()?;
    }
    let timing = new.timing()?;
    let time_zone = new.time_zone.clone().unwrap_or_else(|| "UTC".to_owned());
    let new = larder_team::NewSchedule { task: new.scheduled(call)?, timing, time_zone };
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

/// Lets a schedule run again.
pub(crate) fn enable(call: &ApiCall) -> Outcome {
    switch(call, true)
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

impl NewSchedule {
    /// Returns when it runs.
    fn timing(&self) -> Result<Option<Timing>, Failure> {
        let days = match self.schedule_type {
            ScheduleType::OnChange if self.window.is_some() => {
                return Err(Failure::invalid("window", "a schedule without a time has none"));
            }
            ScheduleType::OnChange => return Ok(None),
            ScheduleType::Daily => Days::Daily,
            ScheduleType::Weekly => match &self.day_of_week {
                Some(DayOfWeek::Name(name)) => Days::weekly(name)?,
                Some(DayOfWeek::Number(number)) => Days::weekly(&number.to_string())?,
                None => return Err(Failure::invalid("day_of_week", "missing")),
            },
            ScheduleType::Monthly => {
                let day = self.day_of_month.ok_or_else(|| Failure::invalid("day_of_month", "missing"))?;
                Days::monthly(day, self.short_month.unwrap_or_default())?
            }
        };
        let at = self.time_of_day.as_ref().ok_or_else(|| Failure::invalid("time_of_day", "missing"))?;
        Ok(Some(Timing::new(days, at.parse()?, self.window.clone())?))
    }

    /// Returns the task that it runs.
    fn scheduled(self, call: &ApiCall) -> Result<ScheduledTask, Failure> {
        let device = match (self.device_id, self.task) {
            (None, Some(task)) => return Ok(ScheduledTask::Server(task)),
            (Some(id), None) => call.team.tokens().device_named(call.by()?, &id)?.id,
            _ => return Err(Failure::invalid("device_id", "expected a device, or a task of the server")),
        };
        let remote_path = self.remote_path.unwrap_or_else(|| HOME.to_owned());
        let name = remote_path.rsplit('/').find(|name| !name.is_empty()).unwrap_or_default();
        let local_path = self.local_path.unwrap_or_else(|| format!("~/{name}"));
        Ok(ScheduledTask::Sync(FolderPair {
            device,
            local_path,
            remote_path,
            sync_deletions: self.sync_deletions.unwrap_or_default(),
            resolution: self.resolve_conflicts,
        }))
    }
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

impl From<RunOutcome> for RunResult {
    fn from(outcome: RunOutcome) -> Self {
        let RunOutcome { counts, error } = outcome;
        Self { success: error.is_none(), counts, error }
    }
}
