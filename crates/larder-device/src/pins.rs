//! Answers for a whole device whether everything that is pinned is on it.

use crate::device::Device;
use larder_core::{ProjectNumber, Result};
use larder_drive::Placements;
use larder_rest_proto::PinState;
use std::collections::HashMap;

/// Returns the state of the pins of all projects, including those that are not open. Sends no
/// request to the server.
pub fn state(device: &Device) -> PinState {
    let projects = device.projects().into_iter();
    let sessions: HashMap<_, _> = projects
        .map(|project| (project.known.number, project.session))
        .collect();

    let mut total = PinState::None;
    for known in device.known().projects {
        let state = match sessions.get(&known.number) {
            _ if known.is_past() => PinState::None,
            Some(Ok(session)) if known.is_shown() => session.pin_state(),
            _ if !has_stored_pins(device, known.number).unwrap_or(true) => PinState::None,
            // The project has no folder, which is among the device's problems.
            Some(_) => PinState::Blocked,
            None => PinState::Checking,
        };
        total = total.max(state);
    }
    total
}

fn has_stored_pins(device: &Device, project: ProjectNumber) -> Result<bool> {
    let jobs = &device.deps.maintenance;
    let catalog = jobs.projects.other_catalog(project, jobs.drive.now())?;
    Ok(Placements::load(catalog)?.current().has_pins())
}
