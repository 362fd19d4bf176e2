//! Endpoints for the devices that run schedules: a device claims its next run, and then reports its
//! progress. The device's process is the client.

use super::schedules::describe;
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use larder_rest_proto::{DueRun, NewRunReport, NextRun, time};
use larder_services::{ClaimedRun, RunClaim, RunOutcome, RunReport};

/// Assigns a device its next run, if one is due.
pub(crate) fn claim(call: &ApiCall) -> HandlerResult {
    let RunClaim { run, next_due_at } = call
        .services
        .schedules()
        .claim_run(Some(call.require_caller()?))?;
    let run = run.map(|claimed: ClaimedRun| DueRun {
        lease: claimed.lease,
        ends_at: claimed.deadline.map(time::rfc3339),
        schedule: describe(&claimed.schedule),
    });
    Ok(Reply::ok(&NextRun {
        run,
        next_at: next_due_at.map(time::rfc3339),
    }))
}

/// Records a progress report for a run.
pub(crate) fn report(call: &ApiCall) -> HandlerResult {
    let NewRunReport {
        lease,
        done,
        counts,
        error,
        retry,
    } = call.json()?;
    let outcome = RunOutcome { counts, error };
    let report = RunReport {
        lease,
        is_finished: done,
        outcome,
        may_retry: retry,
    };
    call.services.schedules().report_run(
        Some(call.require_caller()?),
        call.param("id"),
        &report,
    )?;
    Ok(Reply::empty())
}
