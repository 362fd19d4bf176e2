//! Pauses, resumes and cancels transfers, and takes reports of their progress. `larder-team` decides who may
//! do that, and `larder-policy` what follows from it in each state.

use super::request::checked_hash;
use super::shown;
use crate::call::ApiCall;
use crate::files;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_api::Failure;
use larder_core::{Error, ErrorKind, Result};
use larder_messages::{TransferAction, TransferChange};
use larder_policy::transfer::{TransferInput, TransferState};
use larder_team::{ProjectAction, TransferReport, TransferStatus};

/// The longest message about an error, in bytes.
const MESSAGE_MAX_BYTES: usize = 1000;

/// Changes a transfer, or reports its progress.
pub(crate) fn update(call: &ApiCall) -> Outcome {
    let mut change: TransferChange = call.json()?;
    let entered = files::enter(call, ProjectAction::Read)?;
    let by = call.by()?;
    let id = call.param("id");
    if let Some(status) = change.status.take() {
        let TransferStatus { transfer, .. } = call.team.transfers().status(by, &entered, id)?;
        change = for_status(change, status, transfer.file.total_bytes())?;
    }
    let input = input_of(change, |report| call.team.transfers().fault_of(by, &entered, id, report))?;
    let changed = call.team.transfers().change(by, &entered, id, &input).map_err(refused)?;
    Ok(Reply::ok(&shown(changed)))
}

/// Returns the change with the action that leads to `status`. A file of `total_bytes` that is still in
/// progress is not complete, whatever its sender has counted.
fn for_status(
    change: TransferChange,
    status: TransferState,
    total_bytes: u64,
) -> Result<TransferChange, Failure> {
    if change.action.is_some() {
        return Err(Failure::invalid("status", "there is an `action`, too"));
    }
    let last = |bytes: u64| bytes.min(total_bytes.saturating_sub(1));
    Ok(match status {
        TransferState::InProgress => {
            let bytes_transferred = change.bytes_transferred.map(last);
            TransferChange { action: Some(TransferAction::Progress), bytes_transferred, ..change }
        }
        TransferState::Completed => {
            let bytes_transferred = Some(total_bytes);
            TransferChange { action: Some(TransferAction::Progress), bytes_transferred, ..change }
        }
        TransferState::Failed => {
            let why = change.error_message.unwrap_or_else(|| "the transfer has failed".to_owned());
            TransferChange { error_message: Some(why), ..TransferChange::new(TransferAction::Fail) }
        }
        TransferState::Pending => TransferChange::new(TransferAction::Resume),
        TransferState::Paused => TransferChange::new(TransferAction::Pause),
        TransferState::Cancelled => TransferChange::new(TransferAction::Cancel),
    })
}

/// Returns the input of the transfer for this change. `fault` returns what is wrong with the content that
/// a receiver reports.
fn input_of(
    change: TransferChange,
    fault: impl FnOnce(TransferReport<'_>) -> Result<Option<String>>,
) -> Result<TransferInput, Failure> {
    let TransferChange { action, bytes_transferred, file_hash, error_message, .. } = change;
    let action = action.ok_or_else(|| Failure::invalid("action", "missing"))?;
    let has_progress = bytes_transferred.is_some() || file_hash.is_some();
    if action != TransferAction::Progress && has_progress {
        return Err(Failure::invalid("action", "only `progress` has a report"));
    }
    let is_report = matches!(action, TransferAction::Progress | TransferAction::Fail);
    if !is_report && error_message.is_some() {
        return Err(Failure::invalid("action", "only `progress` and `fail` have a message"));
    }
    let reason = error_message.map(checked_reason).transpose()?;
    Ok(match action {
        TransferAction::Pause => TransferInput::Pause,
        TransferAction::Resume => TransferInput::Resume,
        TransferAction::Cancel => TransferInput::Cancel,
        TransferAction::Fail => {
            TransferInput::GivenUp(reason.ok_or_else(|| Failure::invalid("error_message", "missing"))?)
        }
        TransferAction::Progress => {
            let hash = file_hash.as_deref().map(checked_hash).transpose()?;
            if let Some(why) = reason {
                return Ok(TransferInput::Rejected(why));
            }
            let done_bytes =
                bytes_transferred.ok_or_else(|| Failure::invalid("bytes_transferred", "missing"))?;
            match fault(TransferReport { done_bytes, hash: hash.as_deref() })? {
                Some(why) => TransferInput::Rejected(why),
                None => TransferInput::Arrived(done_bytes),
            }
        }
    })
}

fn checked_reason(why: String) -> Result<String, Failure> {
    if why.len() > MESSAGE_MAX_BYTES {
        let rule = format!("expected at most {MESSAGE_MAX_BYTES} bytes");
        return Err(Failure::invalid("error_message", rule));
    }
    Ok(why)
}

/// Maps the error of a change. A command that comes too late conflicts with the state of the transfer, and
/// not with a precondition of the request: 409 instead of 412.
fn refused(error: Error) -> Failure {
    let is_late = error.kind() == ErrorKind::Conflict;
    let failure = Failure::from(error);
    if is_late { failure.status(StatusCode::CONFLICT) } else { failure }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_status_is_another_way_to_write_an_action() {
        let input = |change: Value| {
            let mut change: TransferChange = serde_json::from_value(change).expect("the change is valid");
            let status = change.status.take().expect("there is a status");
            for_status(change, status, 10).and_then(|change| input_of(change, |_| Ok(None))).ok()
        };
        for (change, expected) in [
            (json!({ "status": "in_progress", "bytes_transferred": 5 }), Some(TransferInput::Arrived(5))),
            (json!({ "status": "in_progress", "bytes_transferred": 99 }), Some(TransferInput::Arrived(9))),
            (json!({ "status": "in_progress" }), None),
            (json!({ "status": "completed", "completed_at": "now" }), Some(TransferInput::Arrived(10))),
            (json!({ "status": "pending" }), Some(TransferInput::Resume)),
            (json!({ "status": "paused", "bytes_transferred": 5 }), Some(TransferInput::Pause)),
            (json!({ "status": "cancelled" }), Some(TransferInput::Cancel)),
            (json!({ "status": "paused", "action": "cancel" }), None),
        ] {
            assert_eq!(input(change.clone()), expected, "{change}");
        }
        assert!(matches!(input(json!({ "status": "failed" })), Some(TransferInput::GivenUp(_))));
    }

    #[test]
    fn a_report_with_another_hash_rejects_the_source() {
        let [right, wrong] = ["a", "B"].map(|digit| digit.repeat(64));
        let input = |change: Value| {
            let change: TransferChange = serde_json::from_value(change).expect("the change is valid");
            let is_wrong = |report: TransferReport<'_>| report.hash.is_some_and(|hash| hash != right);
            input_of(change, |report| Ok(is_wrong(report).then(|| "another hash".to_owned()))).ok()
        };
        let report = |hash: &str| json!({ "action": "progress", "bytes_transferred": 7, "file_hash": hash });
        assert_eq!(input(report(&right.to_uppercase())), Some(TransferInput::Arrived(7)));
        assert!(matches!(input(report(&wrong)), Some(TransferInput::Rejected(_))));
        assert_eq!(input(report("a")), None, "not a hash");
        let full = json!({ "action": "fail", "error_message": "full" });
        assert_eq!(input(full), Some(TransferInput::GivenUp("full".to_owned())));
        for bad in [
            json!({ "bytes_transferred": 7 }),
            json!({ "action": "progress" }),
            json!({ "action": "fail" }),
            json!({ "action": "fail", "error_message": "full", "bytes_transferred": 7 }),
            json!({ "action": "pause", "bytes_transferred": 7 }),
            json!({ "action": "pause", "error_message": "full" }),
            json!({ "action": "progress", "error_message": "x".repeat(MESSAGE_MAX_BYTES + 1) }),
        ] {
            assert_eq!(input(bad.clone()), None, "{bad}");
        }
    }
}
