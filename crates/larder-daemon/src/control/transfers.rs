//! Implements `transfers`, `pause`, `resume`, `cancel` and `pin --check`. `larder_device` does the
//! work, and this module translates between its targets and the paths in the mounts.

use super::fetches::not_remote_error;
use super::handlers::RequestHandler;
use super::protocol::TransferPath;
use larder_core::{DrivePath, Error, NodeId, NodeKind, Result};
use larder_device::device::Device;
use larder_device::problems::{self, DeviceProblem};
use larder_device::transfers::{self, local_target, node_target};
use larder_drive::fetch::FetchCommand;
use larder_rest_proto::{PinState, TransferList, TransferTarget, TransferTotals};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// Maximum number of transfers listed for each direction. Any further ones are only counted.
const MAX_ROWS: usize = 500;

/// The response to `larder pause`, `resume` and `cancel`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferCommandResponse {
    /// Number of files affected.
    pub files: u64,
    /// The device's data directory.
    pub data: String,
}

/// The response to `larder pin --check` and `larder pin --wait`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PinsResponse {
    /// Whether all pinned files are on the device.
    pub state: PinState,
    /// The device's downloads. Pinned files come last among them.
    pub down: TransferTotals,
    /// Why the server cannot be reached. It may then have versions that the device does not know.
    pub server_error: Option<String>,
    /// The device's problems, unless all pinned files are there.
    pub problems: Vec<DeviceProblem>,
}

impl PinsResponse {
    /// Adds the response of another device.
    pub fn add(&mut self, other: Self) {
        self.state = self.state.max(other.state);
        self.down.add(other.down);
        self.server_error = self.server_error.take().or(other.server_error);
        self.problems.extend(other.problems);
    }
}

impl RequestHandler {
    /// Reports whether the pinned files of all projects are on the device.
    pub(super) fn check_pins(&self, should_refresh: bool) -> Result<PinsResponse> {
        let device = self.transferring_device()?;
        if should_refresh {
            for session in device.sessions() {
                session.refresh_pins();
            }
        }

        // A project may have got its first pin in the web app while the device was off.
        let sessions = device.sessions();
        let is_catching_up = sessions.iter().any(|session| session.is_catching_up());
        let mut list = transfers::list(device, None, 0)?;
        if is_catching_up {
            list.pins = list.pins.max(PinState::Checking);
        }

        let mut response = PinsResponse {
            state: list.pins,
            ..PinsResponse::default()
        };
        if list.pins != PinState::None {
            response.server_error = device.connection_failure().map(|failure| failure.message);
        }
        if !list.pins.is_settled() {
            response.down = list.down;
            response.problems = problems::list(device, None);
        }
        Ok(response)
    }

    /// Lists the transfers at or below `path`, or else those of the selected project or the device.
    pub(super) fn transfers(
        &self,
        selected: Option<&str>,
        path: Option<&TransferPath>,
    ) -> Result<TransferList> {
        self.transfers_at(self.transfer_target(selected, path)?.as_ref())
    }

    /// Lists the transfers at or below `target`. Files in mounted projects get their local paths.
    pub(super) fn transfers_at(&self, target: Option<&TransferTarget>) -> Result<TransferList> {
        let mut list = transfers::list(self.transferring_device()?, target, MAX_ROWS)?;

        let rows = list.transfers.iter_mut();
        let rows = rows.map(|row| (&row.transfer.target, &mut row.transfer.path));
        let paused = list.paused.iter_mut();
        let paused = paused.map(|paused| (&paused.target, &mut paused.path));
        let mut mount_points = HashMap::new();
        for (target, path) in rows.chain(paused) {
            let TransferTarget::Node { project, .. } = target else {
                continue;
            };
            let find = || self.mount_point(&self.opened().project(Some(project)).ok()?);
            if let Some(dir) = mount_points.entry(project.clone()).or_insert_with(find) {
                let name_len = path.find('/').unwrap_or(path.len());
                path.replace_range(..name_len, &dir.to_string_lossy());
            }
        }
        Ok(list)
    }

    /// Pauses, resumes or cancels the transfers at or below `path`, or else those of the device.
    pub(super) fn control_transfers(
        &self,
        selected: Option<&str>,
        command: FetchCommand,
        path: Option<&TransferPath>,
    ) -> Result<TransferCommandResponse> {
        let device = self.transferring_device()?;
        let target = match path {
            Some(_) => self.transfer_target(selected, path)?,
            None => None,
        };
        Ok(TransferCommandResponse {
            files: transfers::control(device, command, target.as_ref())? as u64,
            data: device.data().display().to_string(),
        })
    }

    fn transfer_target(
        &self,
        selected: Option<&str>,
        path: Option<&TransferPath>,
    ) -> Result<Option<TransferTarget>> {
        let session = || self.transferring_device()?.session(selected);
        Ok(match path {
            Some(TransferPath::Local(path)) => Some(local_target(path)),
            Some(TransferPath::Drive(path)) => {
                let session = session()?;
                let node = session.drive.resolve(&DrivePath::parse(path.clone())?)?;
                if node.kind == NodeKind::Symlink {
                    return Err(Error::invalid("a symlink has no transfers")
                        .with_hint("give the path that it points to"));
                }
                Some(node_target(&session, node.id))
            }
            None if selected.is_some() => Some(node_target(&*session()?, NodeId::ROOT)),
            None => None,
        })
    }

    fn transferring_device(&self) -> Result<&Device> {
        let device = self.opened().device();
        device.ok_or_else(|| not_remote_error("the drive"))
    }
}
