//! The runs of schedules, for the devices that carry them out: a device claims its next run, and reports its
//! progress. `larder admin schedule serve` does that.

use super::schedules::shown;
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use larder_messages::{DueRun, NewRunReport, NextRun, time};
use larder_team::{ClaimedRun, RunClaim, RunOutcome, RunReport};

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
