//! The runs of schedules, for the devices that carry them out: a device claims its next run, and reports its
//! progress. `larder admin schedule serve` does that.

use super::schedules::{ScheduleEntry, shown};
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use crate::time;
use larder_team::{ClaimedRun, RunClaim, RunOutcome, RunReport};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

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
    ends_at: Option<String>,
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

/// Gives a device its next run, if that is due.
pub(crate) fn claim(call: &ApiCall) -> Outcome {
    let RunClaim { run, next } = call.team.schedules().claim_run(Some(call.by()?))?;
    let run = run.map(|ClaimedRun { lease, ends, schedule }| DueRun {
        lease,
        ends_at: ends.map(time::rfc3339),
        schedule: shown(&schedule),
    });
    Ok(Reply::ok(&NextRun { run, next_at: next.map(time::rfc3339) }))
}

/// Records a report about a run.
pub(crate) fn report(call: &ApiCall) -> Outcome {
    let NewRunReport { lease, done, counts, error, retry } = call.json()?;
    let outcome = RunOutcome { counts, error };
    let report = RunReport { lease, is_over: done, outcome, may_retry: retry };
    call.team.schedules().report_run(Some(call.by()?), call.param("id"), &report)?;
    Ok(Reply::empty())
}
