//! Pauses, resumes and cancels transfers, and accepts progress reports. `larder-services` decides
//! who may do so, and `larder-policy` defines the state transitions.

use super::describe;
use super::request::{validate_hash, wake_receiver};
use crate::call::ApiCall;
use crate::files;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_api_common::Failure;
use larder_core::{Error, ErrorKind, Result};
use larder_policy::transfer::{TransferInput, TransferState};
use larder_rest_proto::{TransferAction, TransferChange};
use larder_services::{ProjectAction, TransferReport, TransferStatus};

/// Maximum length of an error message, in bytes.
const MAX_MESSAGE_BYTES: usize = 1000;

/// Updates a transfer, or records its progress.
pub(crate) fn update(call: &ApiCall) -> HandlerResult {
    let mut change: TransferChange = call.json()?;
    let handle = files::open_project(call, ProjectAction::Read)?;
    let caller = call.require_caller()?;
    let id = call.param("id");
    if let Some(status) = change.status.take() {
        let TransferStatus { transfer, .. } =
            call.services.transfers().status(caller, &handle, id)?;
        change = status_to_action(change, status, transfer.file.total_bytes())?;
    }
    let input = to_input(change, |report| {
        call.services
            .transfers()
            .find_mismatch(caller, &handle, id, report)
    })?;
    let changed = call
        .services
        .transfers()
        .change(caller, &handle, id, &input)
        .map_err(update_failure)?;
    let is_progress_report = matches!(input, TransferInput::Arrived(_));
    if !is_progress_report {
        wake_receiver(call, &changed.transfer);
    }
    Ok(Reply::ok(&describe(changed)))
}

/// Translates a requested `status` into the action that leads to it. If the status is "in
/// progress", the reported byte count is capped below `total_bytes`, so that the report cannot
/// complete the transfer.
fn status_to_action(
    change: TransferChange,
    status: TransferState,
    total_bytes: u64,
) -> Result<TransferChange, Failure> {
    if change.action.is_some() {
        return Err(Failure::invalid(
            "status",
            "cannot be combined with `action`",
        ));
    }

    let cap = |bytes: u64| bytes.min(total_bytes.saturating_sub(1));
    Ok(match status {
        TransferState::InProgress => {
            let bytes_transferred = change.bytes_transferred.map(cap);
            TransferChange {
                action: Some(TransferAction::Progress),
                bytes_transferred,
                ..change
            }
        }
        TransferState::Completed => {
            let bytes_transferred = Some(total_bytes);
            TransferChange {
                action: Some(TransferAction::Progress),
                bytes_transferred,
                ..change
            }
        }
        TransferState::Failed => {
            let message = change
                .error_message
                .unwrap_or_else(|| "the transfer has failed".to_owned());
            TransferChange {
                error_message: Some(message),
                ..TransferChange::new(TransferAction::Fail)
            }
        }
        TransferState::Pending => TransferChange::new(TransferAction::Resume),
        TransferState::Paused => TransferChange::new(TransferAction::Pause),
        TransferState::Cancelled => TransferChange::new(TransferAction::Cancel),
    })
}

/// Converts a change to an input for the transfer's state machine. `find_mismatch` returns what is
/// wrong with the content that a receiver reports, if anything.
fn to_input(
    change: TransferChange,
    find_mismatch: impl FnOnce(TransferReport<'_>) -> Result<Option<String>>,
) -> Result<TransferInput, Failure> {
    let TransferChange {
        action,
        bytes_transferred,
        file_hash,
        error_message,
        ..
    } = change;

    let action = action.ok_or_else(|| Failure::invalid("action", "missing"))?;
    let has_progress = bytes_transferred.is_some() || file_hash.is_some();
    if action != TransferAction::Progress && has_progress {
        return Err(Failure::invalid(
            "action",
            "only `progress` takes a progress report",
        ));
    }
    let is_report = matches!(action, TransferAction::Progress | TransferAction::Fail);
    if !is_report && error_message.is_some() {
        return Err(Failure::invalid(
            "action",
            "only `progress` and `fail` take a message",
        ));
    }

    let reason = error_message.map(validate_reason).transpose()?;
    Ok(match action {
        TransferAction::Pause => TransferInput::Pause,
        TransferAction::Resume => TransferInput::Resume,
        TransferAction::Cancel => TransferInput::Cancel,
        TransferAction::Fail => TransferInput::Aborted(
            reason.ok_or_else(|| Failure::invalid("error_message", "missing"))?,
        ),
        TransferAction::Progress => {
            let hash = file_hash.as_deref().map(validate_hash).transpose()?;
            if let Some(message) = reason {
                return Ok(TransferInput::Rejected(message));
            }

            let done_bytes = bytes_transferred
                .ok_or_else(|| Failure::invalid("bytes_transferred", "missing"))?;
            let report = TransferReport {
                done_bytes,
                hash: hash.as_deref(),
            };
            match find_mismatch(report)? {
                Some(message) => TransferInput::Rejected(message),
                None => TransferInput::Arrived(done_bytes),
            }
        }
    })
}

fn validate_reason(message: String) -> Result<String, Failure> {
    if message.len() > MAX_MESSAGE_BYTES {
        let rule = format!("expected at most {MAX_MESSAGE_BYTES} bytes");
        return Err(Failure::invalid("error_message", rule));
    }
    Ok(message)
}

/// Converts an update error to a response. A command that arrives too late conflicts with the
/// transfer's state, not with a request precondition, so it gets 409 instead of 412.
fn update_failure(error: Error) -> Failure {
    let is_late = error.kind() == ErrorKind::Conflict;
    let failure = Failure::from(error);
    if is_late {
        failure.status(StatusCode::CONFLICT)
    } else {
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn status_maps_to_an_action() {
        let input = |change: Value| {
            let mut change: TransferChange =
                serde_json::from_value(change).expect("the change is valid");
            let status = change.status.take().expect("there is a status");
            status_to_action(change, status, 10)
                .and_then(|change| to_input(change, |_| Ok(None)))
                .ok()
        };
        for (change, expected) in [
            (
                json!({ "status": "in_progress", "bytes_transferred": 5 }),
                Some(TransferInput::Arrived(5)),
            ),
            (
                json!({ "status": "in_progress", "bytes_transferred": 99 }),
                Some(TransferInput::Arrived(9)),
            ),
            (json!({ "status": "in_progress" }), None),
            (
                json!({ "status": "completed", "completed_at": "now" }),
                Some(TransferInput::Arrived(10)),
            ),
            (json!({ "status": "pending" }), Some(TransferInput::Resume)),
            (
                json!({ "status": "paused", "bytes_transferred": 5 }),
                Some(TransferInput::Pause),
            ),
            (
                json!({ "status": "cancelled" }),
                Some(TransferInput::Cancel),
            ),
            (json!({ "status": "paused", "action": "cancel" }), None),
        ] {
            assert_eq!(input(change.clone()), expected, "{change}");
        }
        assert!(matches!(
            input(json!({ "status": "failed" })),
            Some(TransferInput::Aborted(_))
        ));
    }

    #[test]
    fn report_with_a_wrong_hash_rejects_the_source() {
        let [right, wrong] = ["a", "B"].map(|digit| digit.repeat(64));
        let input = |change: Value| {
            let change: TransferChange =
                serde_json::from_value(change).expect("the change is valid");
            let is_wrong =
                |report: TransferReport<'_>| report.hash.is_some_and(|hash| hash != right);
            to_input(change, |report| {
                Ok(is_wrong(report).then(|| "another hash".to_owned()))
            })
            .ok()
        };
        let report =
            |hash: &str| json!({ "action": "progress", "bytes_transferred": 7, "file_hash": hash });
        assert_eq!(
            input(report(&right.to_uppercase())),
            Some(TransferInput::Arrived(7))
        );
        assert!(matches!(
            input(report(&wrong)),
            Some(TransferInput::Rejected(_))
        ));
        assert_eq!(input(report("a")), None, "not a hash");
        let full = json!({ "action": "fail", "error_message": "full" });
        assert_eq!(input(full), Some(TransferInput::Aborted("full".to_owned())));
        for bad in [
            json!({ "bytes_transferred": 7 }),
            json!({ "action": "progress" }),
            json!({ "action": "fail" }),
            json!({ "action": "fail", "error_message": "full", "bytes_transferred": 7 }),
            json!({ "action": "pause", "bytes_transferred": 7 }),
            json!({ "action": "pause", "error_message": "full" }),
            json!({ "action": "progress", "error_message": "x".repeat(MAX_MESSAGE_BYTES + 1) }),
        ] {
            assert_eq!(input(bad.clone()), None, "{bad}");
        }
    }
}
