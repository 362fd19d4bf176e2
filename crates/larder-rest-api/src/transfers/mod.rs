//! Transfers over REST: their progress and event logs. File content does not pass through here. It
//! is downloaded from the URL returned when the file is requested.
//!
//! - `request` requests a file.
//! - `change` pauses, resumes and cancels transfers, and accepts progress reports.

mod change;
mod request;

pub(super) use change::update;
pub(super) use request::request;

use super::call::ApiCall;
use super::files;
use super::page::{MAX_LONG_ENTRIES, PageRequest};
use super::reply::{HandlerResult, Reply};
use larder_api_common::Failure;
use larder_core::ErrorCode;
use larder_policy::transfer::{TransferEvent, TransferSource, TransferState, percent_of};
use larder_rest_proto::{FileProgress, TRANSFER_STATES, TransferEntry, time, words};
use larder_services::{
    LoggedTransferEvent, ProjectAction, Transfer, TransferFilter, TransferStatus,
};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The wire names of the [`TransferEvent`] variants.
const EVENTS: [&str; 6] = [
    "started",
    "progress",
    "paused",
    "completed",
    "failed",
    "cancelled",
];

/// An event in a transfer's log.
#[derive(Serialize, ToSchema)]
pub(crate) struct TransferEventEntry {
    #[schema(schema_with = event)]
    event: TransferEvent,
    /// When the event happened.
    #[schema(format = DateTime)]
    time: String,
    data: TransferEventData,
}

/// The state of a transfer at the time of an event.
#[derive(Serialize, ToSchema)]
pub(crate) struct TransferEventData {
    /// The number of bytes that the receiver had.
    bytes_transferred: u64,
    /// The device that sent the file. Null if the server sent it.
    source_device: Option<String>,
    /// Why the transfer failed.
    error_message: Option<String>,
    /// Why the transfer failed or was canceled, in machine-readable form. See `ErrorCode`.
    #[schema(value_type = Option<String>)]
    error_code: Option<ErrorCode>,
}

fn event() -> ObjectBuilder {
    words::one_of(&EVENTS)
}

/// Lists transfers, newest first.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let status = call.query()?.text("status")?;
    let state = status.as_deref().map(parse_state).transpose()?;
    let handle = files::open_project(call, ProjectAction::Read)?;
    let filter = TransferFilter {
        project: &handle,
        state,
    };
    let caller = call.require_caller()?;
    PageRequest::from_call(call, status.as_deref().unwrap_or_default())?
        .at_most(MAX_LONG_ENTRIES)
        .fill(
            |after, limit| {
                call.services
                    .transfers()
                    .list(caller, &filter, after, limit)
            },
            |status| Ok(describe(status)),
        )
}

/// Returns a transfer.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    let handle = files::open_project(call, ProjectAction::Read)?;
    Ok(Reply::ok(&describe(call.services.transfers().status(
        call.require_caller()?,
        &handle,
        call.param("id"),
    )?)))
}

/// Lists the events of a transfer.
pub(crate) fn events(call: &ApiCall) -> HandlerResult {
    let handle = files::open_project(call, ProjectAction::Read)?;
    let page_request = PageRequest::unfiltered(call)?;
    let TransferStatus { transfer, .. } =
        call.services
            .transfers()
            .status(call.require_caller()?, &handle, call.param("id"))?;
    page_request.fill(
        |after, limit| call.services.transfers().events(&transfer, after, limit),
        |logged| Ok(describe_event(logged, &transfer)),
    )
}

fn parse_state(name: &str) -> Result<TransferState, Failure> {
    serde_json::from_value(Value::from(name)).map_err(|_| {
        Failure::invalid(
            "status",
            format_args!("expected one of {}", TRANSFER_STATES.join(", ")),
        )
    })
}

fn describe(status: TransferStatus) -> TransferEntry {
    let TransferStatus {
        transfer,
        speed_bytes_per_s,
    } = status;
    let id = transfer.id();
    let Transfer {
        path,
        user,
        device,
        priority,
        requested_at,
        started_at,
        finished_at,
        file,
        ..
    } = transfer;
    let done_bytes = file.done_bytes();
    let total_bytes = file.total_bytes();

    TransferEntry {
        id,
        user,
        device_id: device,
        status: file.state(),
        bytes_transferred: done_bytes,
        total_bytes,
        percent_complete: percent_of(done_bytes, total_bytes),
        speed_mbps: speed_bytes_per_s as f64 * 8.0 / 1e6,
        source_device: file
            .source()
            .and_then(TransferSource::device)
            .map(str::to_owned),
        error_message: file.reason().map(str::to_owned),
        error_code: file.error_code(),
        priority,
        requested_at: time::rfc3339(requested_at),
        started_at: started_at.map(time::rfc3339),
        completed_at: finished_at.map(time::rfc3339),
        progress: FileProgress::new(&path, done_bytes, total_bytes, speed_bytes_per_s),
        path,
    }
}

fn describe_event(logged: LoggedTransferEvent, transfer: &Transfer) -> TransferEventEntry {
    let LoggedTransferEvent {
        at,
        event,
        done_bytes,
        source,
        reason,
        ..
    } = logged;
    let source_device = source
        .as_ref()
        .and_then(TransferSource::device)
        .map(str::to_owned);
    // The log does not store the error code. These events are always a transfer's last, so its
    // current code is the one that they had.
    let error_code = match event {
        TransferEvent::Failed | TransferEvent::Cancelled => transfer.file.error_code(),
        _ => None,
    };

    let data = TransferEventData {
        bytes_transferred: done_bytes,
        source_device,
        error_message: reason,
        error_code,
    };
    TransferEventEntry {
        event,
        time: time::rfc3339(at),
        data,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wire_names_match_the_serialized_values() {
        assert_eq!(json!(TransferState::ALL), json!(TRANSFER_STATES));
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
