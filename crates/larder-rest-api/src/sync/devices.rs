//! The status of devices, and remote commands for them.
//!
//! Only a device's own user can see its reports, because they contain paths and program names.
//! Likewise, only that user can send it commands.

use crate::call::ApiCall;
use crate::page::PageRequest;
use crate::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_api_common::Failure;
use larder_api_common::notifications::OnlineDevices;
use larder_core::{Error, ErrorCode, ErrorKind, Result};
use larder_rest_proto::{
    DeviceAction, DeviceCommand, DeviceCommands, DeviceReport, DeviceState, time,
};
use larder_services::{Caller, ProjectAction, Token, TokenKind};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Maximum size of a report in bytes. This allows for the longest possible strings, with room for
/// JSON escapes.
pub(crate) const MAX_REPORT_BYTES: usize = 128 << 10;
/// Memory needed for a report's text and parsed values, in bytes.
pub(crate) const MEMORY_BYTES: usize = 4 * MAX_REPORT_BYTES;

/// A device.
#[derive(Serialize, ToSchema)]
pub(crate) struct Device {
    /// The device's ID, which is a UUID.
    id: String,
    name: String,
    /// The user that the device acts for.
    user: String,
    /// When the device was registered.
    #[schema(format = DateTime)]
    created_at: String,
    /// True for the device that sent the request.
    current: bool,
    /// True while the device is connected.
    online: bool,
    /// True if the device runs a release of Larder that is too old for this server, and cannot
    /// send its changes. Omitted otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    needs_upgrade: bool,
    /// When the device was last online, accurate to a few minutes. Null if it has never been
    /// online.
    #[schema(format = DateTime)]
    last_seen_at: Option<String>,
    /// The state that the device last reported. Each request asks the device for a fresh report,
    /// which appears in later responses. Null before the first report, while the device is offline,
    /// and for other users.
    state: Option<DeviceState>,
}

/// Lists the devices of the user in the query. By default, lists the calling user's devices, or all
/// devices if the caller is allowed to manage them.
pub(crate) fn list(call: &ApiCall) -> HandlerResult {
    let caller = call.require_caller()?;
    caller.require_all_projects()?;
    let requested_user = call.query()?.non_empty("user")?;
    let is_other_user = requested_user
        .as_ref()
        .is_some_and(|user| *user != caller.user);
    if is_other_user && !caller.manages_all_tokens() {
        return Err(Error::denied("only admins may list the devices of other users").into());
    }
    let user = if caller.manages_all_tokens() {
        requested_user.as_deref()
    } else {
        Some(caller.user.as_str())
    };
    PageRequest::from_call(call, user.unwrap_or_default())?.fill(
        |after, limit| call.services.tokens().devices(user, after, limit),
        |device| describe(call, caller, device),
    )
}

/// Returns a device.
pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&describe(
        call,
        call.require_caller()?,
        device(call)?,
    )?))
}

/// Sends a command to an online device.
pub(crate) fn send_command(call: &ApiCall) -> HandlerResult {
    let command: DeviceCommand = call.json()?;
    let caller = call.require_caller()?;
    let device = device(call)?;
    if device.user != caller.user {
        return Err(Error::denied("only a device's own user may send it commands").into());
    }

    let works_without_target = matches!(
        command.action,
        DeviceAction::Pause | DeviceAction::Resume | DeviceAction::Free
    );
    match &command.target {
        None if !works_without_target => return Err(Failure::invalid("target", "missing")),
        Some(target) if !target.is_within_limits() => {
            return Err(Failure::invalid("target", "expected at most 512 bytes"));
        }
        _ => {}
    }

    if let Some(online) = online(call) {
        let is_sent = online.send_command(&device.id, &command);
        if is_sent {
            return Ok(Reply::empty());
        }
    }

    if call.services.outdated_devices().contains(&device.id) {
        let message = format!("{} needs an upgrade", device.name);
        let failure = Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, message);
        return Err(failure
            .code(ErrorCode::DeviceTooOld)
            .hint("install the server's version of Larder on that device"));
    }

    let failure = Failure::new(
        StatusCode::CONFLICT,
        ErrorKind::Conflict,
        format!("{} is not responding", device.name),
    );
    Err(failure.hint("try again when it is online"))
}

/// Receives the calling device's report, and returns the commands and wanted files for it.
pub(crate) fn report(call: &ApiCall) -> HandlerResult {
    let report: DeviceReport = call.json()?;
    if !report.state.is_within_limits() {
        return Err(Failure::invalid(
            "body",
            "expected at most 10 files per list, and 512 bytes per string",
        ));
    }

    let caller = call.require_caller()?;
    let commands = match (online(call), caller.token()) {
        (Some(online), Some(device)) => online.store_report(&device.id, report),
        _ => None,
    };
    let commands = commands.ok_or_else(|| Error::not_found("this report was not requested"))?;

    let services = &call.services;
    let mut wanted = BTreeMap::new();
    for (project, files) in services.transfers().wanted_by(caller)? {
        if services
            .access()
            .still_permits(caller, project, ProjectAction::Read)
            && let Some(id) = services.projects().project_id(project)?
        {
            wanted.insert(id, files);
        }
    }
    Ok(Reply::ok(&DeviceCommands { commands, wanted }))
}

/// Returns the device named in the path.
fn device(call: &ApiCall) -> Result<Token, Failure> {
    let caller = call.require_caller()?;
    caller.require_all_projects()?;
    let token = call.services.tokens().matching(caller, call.param("id"))?;
    if token.kind == TokenKind::Device {
        return Ok(token);
    }
    Err(Error::not_found(format!("{} is an app password, not a device", token.name)).into())
}

/// Returns the registry of online devices, or `None` for a command on the server's machine.
fn online(call: &ApiCall) -> Option<&OnlineDevices> {
    call.api
        .as_ref()
        .map(|api| &api.state.api.streams().devices)
}

fn describe(call: &ApiCall, caller: &Caller, device: Token) -> Result<Device> {
    let is_online = online(call).is_some_and(|online| online.is_online(&device.id));
    let last_seen = if is_online {
        Some(call.services.home().now())
    } else {
        call.services
            .records()
            .last_use(&device)?
            .map(|last| last.at)
    };

    let reports = match online(call) {
        Some(online) if device.user == caller.user => online.reports(&device.id),
        _ => Vec::new(),
    };
    let state = reports.into_iter().reduce(|mut state, other| {
        state.add(other);
        state
    });

    Ok(Device {
        current: caller.token().is_some_and(|own| own.id == device.id),
        needs_upgrade: call.services.outdated_devices().contains(&device.id),
        id: device.id,
        name: device.name,
        user: device.user,
        created_at: time::rfc3339(device.created_at),
        online: is_online,
        last_seen_at: last_seen.map(time::rfc3339),
        state,
    })
}
