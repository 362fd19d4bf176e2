//! Transfers over REST: their progress and event logs. No content passes here: it comes from the address in
//! the answer to a request.
//!
//! - `request` requests a file.
//! - `change` pauses, resumes and cancels, and takes reports.

mod change;
mod request;

pub(super) use change::update;
pub(super) use request::request;

use super::call::ApiCall;
use super::files;
use super::page::{LONG_ENTRIES_MAX, Section};
use super::reply::{Outcome, Reply};
use larder_api::Failure;
use larder_messages::{FileProgress, STATES, TransferEntry, time, words};
use larder_policy::transfer::{TransferEvent, TransferSource, TransferState, percent_of};
use larder_team::{LoggedTransferEvent, ProjectAction, Transfer, TransferFilter, TransferStatus};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The words for [`TransferEvent`].
const EVENTS: [&str; 6] = ["started", "progress", "paused", "completed", "failed", "cancelled"];

/// Something that happened to a transfer.
#[derive(Serialize, ToSchema)]
pub(crate) struct TransferEventEntry {
    #[schema(schema_with = event)]
    event: TransferEvent,
    /// When it happened.
    #[schema(format = DateTime)]
    time: String,
    data: TransferEventData,
}

/// The state of a transfer at an event.
#[derive(Serialize, ToSchema)]
pub(crate) struct TransferEventData {
    /// The part of the file that the receiver had, in bytes.
    bytes_transferred: u64,
    /// The device that sent the file; null for the server.
    source_device: Option<String>,
    /// Why the transfer failed.
    error_message: Option<String>,
}

fn event() -> ObjectBuilder {
    words::one_of(&EVENTS)
}

/// Lists transfers, newest first.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let status = call.query()?.text("status")?;
    let state = status.as_deref().map(state_named).transpose()?;
    let entered = files::enter(call, ProjectAction::Read)?;
    let filter = TransferFilter { project: &entered, state };
    let by = call.by()?;
    Section::from_call(call, status.as_deref().unwrap_or_default())?.at_most(LONG_ENTRIES_MAX).fill(
        |after, limit| call.team.transfers().list(by, &filter, after, limit),
        |status| Ok(shown(status)),
    )
}

/// Returns a transfer.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    let entered = files::enter(call, ProjectAction::Read)?;
    Ok(Reply::ok(&shown(call.team.transfers().status(call.by()?, &entered, call.param("id"))?)))
}

/// Lists the events of a transfer.
pub(crate) fn events(call: &ApiCall) -> Outcome {
    let entered = files::enter(call, ProjectAction::Read)?;
    let section = Section::from_call(call, "")?;
    let TransferStatus { transfer, .. } =
        call.team.transfers().status(call.by()?, &entered, call.param("id"))?;
    section.fill(
        |after, limit| call.team.transfers().events(&transfer, after, limit),
        |logged| Ok(shown_event(logged)),
    )
}

fn state_named(word: &str) -> Result<TransferState, Failure> {
    serde_json::from_value(Value::from(word))
        .map_err(|_| Failure::invalid("status", format_args!("expected one of {}", STATES.join(", "))))
}

fn shown(status: TransferStatus) -> TransferEntry {
    let TransferStatus { transfer, speed_bytes_per_s } = status;
    let id = transfer.id();
    let Transfer { path, user, device, priority, requested, started, ended, file, .. } = transfer;
    let [done_bytes, total_bytes] = [file.done_bytes(), file.total_bytes()];
    TransferEntry {
        id,
        user,
        device_id: device,
        status: file.state(),
        bytes_transferred: done_bytes,
        total_bytes,
        percent_complete: percent_of(done_bytes, total_bytes),
        speed_mbps: speed_bytes_per_s as f64 * 8.0 / 1e6,
        source_device: file.source().and_then(TransferSource::device).map(str::to_owned),
        error_message: file.reason().map(str::to_owned),
        priority,
        requested_at: time::rfc3339(requested),
        started_at: started.map(time::rfc3339),
        completed_at: ended.map(time::rfc3339),
        progress: FileProgress::new(&path, done_bytes, total_bytes, speed_bytes_per_s),
        path,
    }
}

fn shown_event(logged: LoggedTransferEvent) -> TransferEventEntry {
    let LoggedTransferEvent { at, event, done_bytes, source, reason, .. } = logged;
    let source_device = source.as_ref().and_then(TransferSource::device).map(str::to_owned);
    let data = TransferEventData { bytes_transferred: done_bytes, source_device, error_message: reason };
    TransferEventEntry { event, time: time::rfc3339(at), data }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn words_are_those_that_values_become() {
        assert_eq!(json!(TransferState::ALL), json!(STATES));
        let events = [
            TransferEvent::Started,
            TransferEvent::Progress,
            TransferEvent::Paused,
            TransferEvent::Completed,
            TransferEvent::Failed,
            TransferEvent::Cancelled,
        ];
        assert_eq!(json!(events), json!(EVENTS));
    }
}
