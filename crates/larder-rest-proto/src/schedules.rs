//! Schedules and their runs.

use crate::words;
use larder_policy::schedule::ShortMonth;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

/// A server maintenance task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerTask {
    /// Verifies every stored byte.
    Scrub,
    /// Deletes expired history and unreferenced chunks.
    GarbageCollection,
    /// Counts the audit log events since the last report.
    AuditReport,
    /// Performs a test restore from the backup.
    RestoreDrill,
}

/// How to resolve a conflict, that is, which content to keep when a file was changed on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    /// Keep both versions as separate files.
    KeepBoth,
    /// Keep the most recently modified version.
    KeepNewest,
    /// Keep the device's version.
    KeepLocal,
    /// Keep the server's version.
    KeepServer,
}

impl Resolution {
    /// Returns the name used in the REST API and as an argument of `larder sync`.
    pub fn name(self) -> &'static str {
        match self {
            Resolution::KeepBoth => "keep_both",
            Resolution::KeepNewest => "keep_newest",
            Resolution::KeepLocal => "keep_local",
            Resolution::KeepServer => "keep_server",
        }
    }
}

/// How often a schedule runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleType {
    /// Every day.
    #[default]
    Daily,
    /// Once a week.
    Weekly,
    /// Once a month.
    Monthly,
    /// Whenever a file changes.
    OnChange,
}

/// A day of the week in a request, given by name or by number.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DayOfWeek {
    Name(String),
    Number(u8),
}

/// A request to create a schedule that either syncs a folder on a device or runs a server task.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct NewSchedule {
    /// The name or ID of the device, or `current` for the device making the request.
    pub device_id: Option<String>,
    #[schema(schema_with = words::server_task_or_null)]
    pub task: Option<ServerTask>,
    #[schema(schema_with = words::schedule_type)]
    pub schedule_type: ScheduleType,
    /// The time of day to run at, such as `02:00`. Required except for `on_change`.
    pub time_of_day: Option<String>,
    #[schema(schema_with = day_of_week)]
    pub day_of_week: Option<DayOfWeek>,
    /// For `monthly`: 1 to 31, or -1 for the last day.
    pub day_of_month: Option<i8>,
    #[schema(schema_with = words::short_month_or_null)]
    pub short_month: Option<ShortMonth>,
    /// The time zone name, such as `Europe/Berlin`. Defaults to `UTC`.
    pub time_zone: Option<String>,
    /// If true, files deleted on one side are also deleted on the other.
    pub sync_deletions: Option<bool>,
    #[schema(schema_with = words::resolution_or_null)]
    pub resolve_conflicts: Option<Resolution>,
    /// The folder on the device. Defaults to a folder in the home directory with the same name as
    /// the remote folder.
    pub local_path: Option<String>,
    /// The project and a folder in it, such as `photos/2026`. Defaults to `home`.
    pub remote_path: Option<String>,
    /// The time window in which a run may start, such as `mon-fri 20:00-06:00`.
    pub window: Option<String>,
}

/// Returns the schema of a day of the week in a request.
fn day_of_week() -> ObjectBuilder {
    let description =
        "For `weekly`: a name such as `monday`, or a number from 1 for Monday to 7 for Sunday";
    let kinds = SchemaType::from_iter([Type::String, Type::Integer, Type::Null]);
    ObjectBuilder::new()
        .schema_type(kinds)
        .description(Some(description))
}

/// A schedule.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ScheduleEntry {
    /// The schedule ID: 16 hexadecimal digits.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// Same as `id`, for the Progressive Sync specification.
    pub schedule_id: String,
    /// The ID of the device that runs the schedule, or null for a server task.
    pub device_id: Option<String>,
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::server_task_or_null)]
    pub task: Option<ServerTask>,
    /// How often the schedule runs. The server determines the run times, except for `on_change`.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::schedule_type)]
    pub schedule_type: ScheduleType,
    /// The time of day at which the schedule runs. Null for `on_change`.
    pub time_of_day: Option<String>,
    /// The lowercase name of the weekday. Only set for `weekly`.
    pub day_of_week: Option<String>,
    /// The day of the month, or -1 for the last day. Only set for `monthly`.
    pub day_of_month: Option<i8>,
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::short_month_or_null)]
    pub short_month: Option<ShortMonth>,
    /// The time zone name.
    pub time_zone: String,
    /// The time window in which a run may start, or null for any time.
    pub window: Option<String>,
    /// The folder on the device. A leading `~/` refers to the home directory of the device's user.
    pub local_path: Option<String>,
    /// The project and the folder in it.
    pub remote_path: Option<String>,
    /// True if deletions are also synced.
    pub sync_deletions: bool,
    /// Which content to keep when a file was changed on both sides. Null means the device's
    /// default.
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::resolution_or_null)]
    pub resolve_conflicts: Option<Resolution>,
    /// False if the schedule is disabled.
    pub enabled: bool,
    /// True while a run is in progress.
    pub running: bool,
    /// The time of the next run. Null if the schedule is disabled, and for `on_change`.
    #[schema(format = DateTime)]
    pub next_run_at: Option<String>,
    /// The times of the next five runs.
    pub next_runs: Vec<String>,
    /// When the last run started, or null if the schedule has never run.
    #[schema(format = DateTime)]
    pub last_run_at: Option<String>,
    /// The result of the last run.
    pub last_result: Option<RunResult>,
}

/// The result of a run.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RunResult {
    /// False if the run failed.
    pub success: bool,
    /// Statistics, as a map from counter name to value.
    pub counts: BTreeMap<String, u64>,
    /// Why the run failed.
    pub error: Option<String>,
}

impl From<RunOutcome> for RunResult {
    fn from(outcome: RunOutcome) -> Self {
        let RunOutcome { counts, error } = outcome;
        Self {
            success: error.is_none(),
            counts,
            error,
        }
    }
}

/// The result or progress of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOutcome {
    /// Statistics by name, such as `uploaded` or `freed_bytes`.
    #[serde(default)]
    pub counts: BTreeMap<String, u64>,
    /// Why the run failed, or `None` if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl RunOutcome {
    /// Extracts statistics from a command's JSON output: the value of each numeric field and the
    /// length of each array.
    pub fn from_response(response: &Value) -> Self {
        let amount = |value: &Value| match value {
            Value::Array(items) => Some(items.len() as u64),
            _ => value.as_u64(),
        };
        let fields = response.as_object().into_iter().flatten();
        let counts = fields
            .filter_map(|(name, value)| Some((name.clone(), amount(value)?)))
            .collect();
        Self {
            counts,
            error: None,
        }
    }
}

/// The response to a device that polls for its next run.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NextRun {
    /// The run that the device should execute now, or null if none is due.
    pub run: Option<DueRun>,
    /// When the next run is due, or null if unknown.
    #[schema(format = DateTime)]
    pub next_at: Option<String>,
}

/// A run that is due. Its lease expires five minutes after the last report.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DueRun {
    /// The lease ID, which must be included in every report.
    pub lease: String,
    /// The deadline at which the run is canceled. Null for `on_change`, which runs indefinitely.
    #[schema(format = DateTime)]
    pub ends_at: Option<String>,
    /// The schedule, including the result of the previous run.
    pub schedule: ScheduleEntry,
}

/// A progress report or final report for a run.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewRunReport {
    /// The `lease` of the run.
    pub lease: String,
    /// True if the run has finished, false if it is still in progress.
    pub done: bool,
    /// The progress since the last report, as a map from counter name to value.
    #[serde(default)]
    pub counts: BTreeMap<String, u64>,
    /// Why the run failed, or null if it has not failed.
    pub error: Option<String>,
    /// True if a retry might succeed.
    #[serde(default)]
    pub retry: bool,
}
