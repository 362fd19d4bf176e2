//! The state of devices, and orders for them. Only the user of a device learns what it reports, because that
//! has paths of projects, and only this user gives orders.

use crate::call::ApiCall;
use crate::page::Section;
use crate::reply::{Outcome, Reply};
use http::StatusCode;
use larder_api::Failure;
use larder_api::news::OnlineDevices;
use larder_core::{Error, ErrorKind, Result};
use larder_messages::{
    DeviceAction, DeviceOrder, DeviceOrders, DeviceReport, ReportedConflict, ReportedFetch, time,
};
use larder_team::{Caller, ProjectAction, Token, TokenKind};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The longest report, in bytes: its longest texts, with room for escapes.
pub(crate) const REPORT_BYTES: usize = 128 << 10;
/// Memory for the text of a report and for its values, in bytes.
pub(crate) const MEMORY_BYTES: usize = 4 * REPORT_BYTES;

/// A device.
#[derive(Serialize, ToSchema)]
pub(crate) struct Device {
    /// 16 hexadecimal digits.
    id: String,
    name: String,
    /// The user for whom it acts.
    user: String,
    /// When it was registered.
    #[schema(format = DateTime)]
    made: String,
    /// True for the device that sent the request.
    current: bool,
    /// True while it is connected, and follows the changes of a project.
    online: bool,
    /// When it was last online, to some minutes; null if it never was.
    #[schema(format = DateTime)]
    last_seen_at: Option<String>,
    /// What it has reported. Each request asks it for a new report, which later answers have. It is null
    /// before the first one, while the device is offline, and for other users.
    state: Option<DeviceState>,
}

/// The state of a device, in all projects that it has mounted or published.
#[derive(Serialize, ToSchema)]
pub(crate) struct DeviceState {
    /// The operating system.
    system: String,
    /// What it stores, in bytes.
    kept_bytes: u64,
    /// The free space of its disk, in bytes.
    free_bytes: u64,
    /// The number of changes that it has not sent yet.
    unsent: u64,
    /// True if it pauses something.
    paused: bool,
    /// The number of files that were changed both there and elsewhere.
    conflicts: u64,
    /// The number of files that it is fetching.
    fetches: u64,
    /// The projects, with some of these files.
    projects: Vec<ProjectOnDevice>,
}

/// What a device reports about one project.
#[derive(Serialize, ToSchema)]
pub(crate) struct ProjectOnDevice {
    /// The id of the project.
    id: String,
    /// Up to 10 files that were changed both there and elsewhere.
    conflicts: Vec<ReportedConflict>,
    /// Up to 10 files that it is fetching.
    fetches: Vec<ReportedFetch>,
}

/// An order for a device.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewOrder {
    action: DeviceAction,
    /// The id or the name of the project; all projects without it.
    project: Option<String>,
    /// The id of a fetch or of a conflict in `project`, as the device has reported it.
    file: Option<String>,
}

/// Lists the devices of the user in the query. Without one, lists those of the caller's user, or all devices
/// if the caller may manage them.
pub(crate) fn list(call: &ApiCall) -> Outcome {
    let by = call.by()?;
    by.must_open_all_projects()?;
    let named = call.query()?.filled("user")?;
    if named.as_ref().is_some_and(|user| *user != by.user) && !by.manages_all_tokens() {
        return Err(Error::denied("only admins list the devices of others").into());
    }
    let user = if by.manages_all_tokens() { named.as_deref() } else { Some(by.user.as_str()) };
    Section::from_call(call, user.unwrap_or_default())?
        .fill(|after, limit| call.team.tokens().devices(user, after, limit), |device| shown(call, by, device))
}

/// Returns a device.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&shown(call, call.by()?, device(call)?)?))
}

/// Passes an order to a device that is online.
pub(crate) fn order(call: &ApiCall) -> Outcome {
    let NewOrder { action, project, file } = call.json()?;
    let by = call.by()?;
    let device = device(call)?;
    if device.user != by.user {
        return Err(Error::denied("only the user of a device gives it orders").into());
    }
    let file = file.map(|id| id.parse::<u64>()).transpose();
    let file = file.map_err(|_| Failure::invalid("file", "expected the id of a file"))?;
    let is_for_all = matches!(action, DeviceAction::Pause | DeviceAction::Resume | DeviceAction::Free);
    if file.is_none() && !is_for_all {
        return Err(Failure::invalid("file", "missing"));
    }
    if file.is_some() && project.is_none() {
        return Err(Failure::invalid("project", "missing"));
    }
    let entered =
        project.map(|project| call.team.access().enter(by, &project, ProjectAction::Read)).transpose()?;
    let project = entered.map(|entered| entered.number);
    if online(call).is_some_and(|online| online.order(&device.id, project, DeviceOrder { action, file })) {
        return Ok(Reply::empty());
    }
    let failure =
        Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, format!("{} does not answer", device.name));
    Err(failure.hint("try again when it is online"))
}

/// Takes the report of the device that sends it, and returns the orders for that device.
pub(crate) fn report(call: &ApiCall) -> Outcome {
    let report: DeviceReport = call.json()?;
    if !report.is_short() {
        return Err(Failure::invalid("body", "expected at most 10 files in a list, and 512 bytes in a text"));
    }
    let sender = online(call).zip(call.by()?.token());
    let orders = sender.and_then(|(online, device)| online.note_report(&device.id, report));
    let orders = orders.ok_or_else(|| Error::not_found("this report was not requested"))?;
    Ok(Reply::ok(&DeviceOrders { orders }))
}

/// Returns the device that the path names.
fn device(call: &ApiCall) -> Result<Token, Failure> {
    let by = call.by()?;
    by.must_open_all_projects()?;
    let token = call.team.tokens().named(by, call.param("id"))?;
    if token.kind == TokenKind::Device {
        return Ok(token);
    }
    Err(Error::not_found(format!("{} is an app password, not a device", token.name)).into())
}

/// Returns the devices that are online; `None` for a command on the server's machine.
fn online(call: &ApiCall) -> Option<&OnlineDevices> {
    call.api.as_ref().map(|api| &api.0.api.streams().devices)
}

fn shown(call: &ApiCall, by: &Caller, device: Token) -> Result<Device> {
    let is_online = online(call).is_some_and(|online| online.has(&device.id));
    let last_seen = if is_online {
        Some(call.team.home().now())
    } else {
        call.team.records().last_use(&device)?.map(|last| last.at)
    };
    let mut state = None;
    let own = online(call).filter(|_| device.user == by.user);
    for (project, report) in own.map(|online| online.reports(&device.id)).unwrap_or_default() {
        let Some(project) = call.team.projects().id_of(project)? else { continue };
        state.get_or_insert_with(|| DeviceState::empty(&report)).add(project, report);
    }
    Ok(Device {
        current: by.token().is_some_and(|own| own.id == device.id),
        id: device.id,
        name: device.name,
        user: device.user,
        made: time::rfc3339(device.made),
        online: is_online,
        last_seen_at: last_seen.map(time::rfc3339),
        state,
    })
}

impl DeviceState {
    /// Returns the state of the machine that has sent `report`, without any project.
    fn empty(report: &DeviceReport) -> Self {
        Self {
            system: report.system.clone(),
            kept_bytes: 0,
            free_bytes: report.free_bytes,
            unsent: 0,
            paused: false,
            conflicts: 0,
            fetches: 0,
            projects: Vec::new(),
        }
    }

    fn add(&mut self, id: String, report: DeviceReport) {
        self.kept_bytes = self.kept_bytes.saturating_add(report.kept_bytes);
        self.free_bytes = self.free_bytes.min(report.free_bytes);
        self.unsent = self.unsent.saturating_add(report.unsent);
        self.paused |= report.paused;
        self.conflicts = self.conflicts.saturating_add(report.conflicts);
        self.fetches = self.fetches.saturating_add(report.fetches);
        self.projects.push(ProjectOnDevice {
            id,
            conflicts: report.conflict_files,
            fetches: report.fetch_files,
        });
    }
}
