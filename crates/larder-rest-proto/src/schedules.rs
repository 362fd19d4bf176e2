//! Schedules and their runs.

use crate::words;
use larder_policy::schedule::ShortMonth;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType, Type};

/// A maintenance task of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerTask {
    /// Verifies every stored byte.
    Scrub,
    /// Deletes history that is past its end, and chunks that nothing refers to.
    GarbageCollection,
    /// Counts the events of the audit log since the last report.
    AuditReport,
    /// Tries a restore from the copy of the drive.
    RestoreDrill,
}

/// The resolution of a conflict: the content of a file that was changed on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    /// Both contents are kept, in two files.
    KeepBoth,
    /// The content that was modified last.
    KeepNewest,
    /// That of the device.
    KeepLocal,
    /// That of the server.
    KeepServer,
}

impl Resolution {
    /// Returns the name in the REST API, which is also an argument of `larder sync`.
    pub fn name(self) -> &'static str {
        match self {
            Resolution::KeepBoth => "keep_both",
            Resolution::KeepNewest => "keep_newest",
            Resolution::KeepLocal => "keep_local",
            Resolution::KeepServer => "keep_server",
        }
    }
}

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
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DayOfWeek {
    Name(String),
    Number(u8),
}

/// A schedule to make, for a folder of a device, or for a task of the server.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct NewSchedule {
    /// The device: its name, its id, or `current` for the one that sends this.
    pub device_id: Option<String>,
    #[schema(schema_with = words::server_task_or_null)]
    pub task: Option<ServerTask>,
    #[schema(schema_with = words::schedule_type)]
    pub schedule_type: ScheduleType,
    /// The time at which it runs, such as `02:00`. Only `on_change` has none.
    pub time_of_day: Option<String>,
    #[schema(schema_with = day_of_week)]
    pub day_of_week: Option<DayOfWeek>,
    /// For `monthly`: 1 to 31, or -1 for the last day.
    pub day_of_month: Option<i8>,
    #[schema(schema_with = words::short_month_or_null)]
    pub short_month: Option<ShortMonth>,
    /// The name of the time zone, such as `Europe/Berlin`; `UTC` without it.
    pub time_zone: Option<String>,
    /// True if files that were deleted on one side are deleted on the other one, too.
    pub sync_deletions: Option<bool>,
    #[schema(schema_with = words::resolution_or_null)]
    pub resolve_conflicts: Option<Resolution>,
    /// The folder on the device. Without it, one in the home directory with the name of the other folder.
    pub local_path: Option<String>,
    /// The project, and a folder in it, such as `photos/2026`; `home` without it.
    pub remote_path: Option<String>,
    /// The only times at which a run may begin, such as `mon-fri 20:00-06:00`.
    pub window: Option<String>,
}

/// Returns the schema of a day of the week in a request.
fn day_of_week() -> ObjectBuilder {
    let about = "For `weekly`: a name such as `monday`, or a number from 1 for Monday to 7 for Sunday";
    let kinds = SchemaType::from_iter([Type::String, Type::Integer, Type::Null]);
    ObjectBuilder::new().schema_type(kinds).description(Some(about))
}

/// A schedule.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ScheduleEntry {
    /// 16 hexadecimal digits.
    #[serde(default)]
    #[schema(required = true)]
    pub id: String,
    /// The same, for earlier clients.
    pub schedule_id: String,
    /// The id of the device that runs it; null for the server.
    pub device_id: Option<String>,
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::server_task_or_null)]
    pub task: Option<ServerTask>,
    /// How often it runs. The server decides when that is, unless it is `on_change`.
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::schedule_type)]
    pub schedule_type: ScheduleType,
    /// The time at which it runs; null for `on_change`.
    pub time_of_day: Option<String>,
    /// The name of the day in lower case; null unless it is `weekly`.
    pub day_of_week: Option<String>,
    /// The day, and -1 for the last one; null unless it is `monthly`.
    pub day_of_month: Option<i8>,
    #[serde(default, deserialize_with = "words::known")]
    #[schema(schema_with = words::short_month_or_null)]
    pub short_month: Option<ShortMonth>,
    /// The name of the time zone.
    pub time_zone: String,
    /// The only times at which a run may begin; null for any.
    pub window: Option<String>,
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
    pub enabled: bool,
    /// True while it runs.
    pub running: bool,
    /// The next run; null while it is disabled, and for `on_change`.
    #[schema(format = DateTime)]
    pub next_run_at: Option<String>,
    /// The next five runs.
    pub next_runs: Vec<String>,
    /// When the last run began; null if there was none.
    #[schema(format = DateTime)]
    pub last_run_at: Option<String>,
    /// How it ended.
    pub last_result: Option<RunResult>,
}

/// How a run ended.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RunResult {
    /// False if it failed.
    pub success: bool,
    /// Statistics: numbers by name.
    pub counts: BTreeMap<String, u64>,
    /// Why it failed.
    pub error: Option<String>,
}

impl From<RunOutcome> for RunResult {
    fn from(outcome: RunOutcome) -> Self {
        let RunOutcome { counts, error } = outcome;
        Self { success: error.is_none(), counts, error }
    }
}

/// The result of a run, or its progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunOutcome {
    /// Statistics by name, such as `uploaded` or `freed_bytes`.
    #[serde(default)]
    pub counts: BTreeMap<String, u64>,
    /// Why it failed; `None` if it succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl RunOutcome {
    /// Returns the statistics of a command, from its answer in JSON: the numbers in it, and the lengths of
    /// its lists.
    pub fn from_answer(answer: &Value) -> Self {
        let amount = |value: &Value| value.as_u64().or_else(|| Some(value.as_array()?.len() as u64));
        let fields = answer.as_object().into_iter().flatten();
        let counts = fields.filter_map(|(name, value)| Some((name.clone(), amount(value)?))).collect();
        Self { counts, error: None }
    }
}

/// The answer to a device that asks for a run.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NextRun {
    /// The run that the device has to carry out now; null if none is due.
    pub run: Option<DueRun>,
    /// When the next one is due; null if that is unknown.
    #[schema(format = DateTime)]
    pub next_at: Option<String>,
}

/// A run that is due. Its lease ends five minutes after the last report.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct DueRun {
    /// The id of the lease, which each report contains.
    pub lease: String,
    /// When the run is cancelled; null for `on_change`, which has no end.
    #[schema(format = DateTime)]
    pub ends_at: Option<String>,
    /// The schedule, with the result of the run before this one.
    pub schedule: ScheduleEntry,
}

/// A report about a run.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct NewRunReport {
    /// The `lease` of the run.
    pub lease: String,
    /// True if the run has ended, false if it goes on.
    pub done: bool,
    /// The progress since the last report: numbers by name.
    #[serde(default)]
    pub counts: BTreeMap<String, u64>,
    /// Why it failed; null if it did not.
    pub error: Option<String>,
    /// True if another attempt may succeed.
    #[serde(default)]
    pub retry: bool,
}
