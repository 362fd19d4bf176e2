//! Reports a device's status when its server requests it, and executes the commands that the user
//! issued through the server.
//!
//! The device only sends reports unprompted while it is fetching files for the server. A remote
//! command does the same as the corresponding local one, and must never lose content.

use crate::conflicts::{self, ListedConflict};
use crate::device::Device;
use crate::problems::{self, DeviceProblem};
use crate::transfers::{self, Scope, local_path, local_target, node_id, node_target};
use crate::wanted_files::WantedFiles;
use larder_core::{DrivePath, Error, Result};
use larder_drive::fetch::FetchCommand;
use larder_rest_proto::{
    DeviceAction, DeviceCommand, DeviceCommands, DeviceFolder, DeviceReport, DeviceState,
    MAX_REPORTED_FILES, MAX_REPORTED_FOLDERS, MAX_REPORTED_TEXT_BYTES, PausedPath,
    ReportedConflict, ReportedProblem, TransferTarget,
};
use larder_store::workers::Activity;
use larder_sync::conflict::Keep;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// After a report, pause for this many times as long as the report took. The pause only becomes
/// noticeable with very many fetches: with 100,000, it lasts seconds.
const PAUSE_FACTOR: u32 = 3;
/// Maximum number of rounds of reports and commands per request.
const MAX_ROUNDS: usize = 16;
/// How soon a device asks for its schedules after a report.
const SCHEDULES_DELAY: Duration = Duration::from_secs(3);
/// The file that names the operating system. Source: os-release(5).
const OS_RELEASE: &str = "/etc/os-release";

/// The files that the device fetches for the server, by project ID.
type Fetching = BTreeMap<String, WantedFiles>;

/// Responds to the server's requests for reports.
pub async fn run(device: Arc<Device>) {
    let mut projects = device.changes();
    let mut requests = device.deps.connections.report_requests();
    // The first request may have arrived while the drive was being mounted.
    requests.mark_changed();

    let mut wanted = Fetching::new();
    let activity = Activity::register("larder-report");
    loop {
        // Wait for a request or, while fetching files for the server, for the next progress report.
        let interval = wanted
            .values_mut()
            .filter_map(WantedFiles::next_report_interval)
            .min();
        tokio::select! {
            changed = requests.changed() => if changed.is_err() { return },
            // Files may be wanted in a project that has just been opened.
            _ = projects.changed() => {}
            () = tokio::time::sleep(interval.unwrap_or_default()), if interval.is_some() => {}
        }
        // The latest request names the notification stream that it arrived on.
        let Some(stream_number) = *requests.borrow_and_update() else {
            continue;
        };

        let started = Instant::now();
        let device = device.clone();
        let activity = activity.clone();
        let round = tokio::task::spawn_blocking(move || {
            let reported = activity.run(|| report_and_execute(&device, stream_number, &mut wanted));
            if let Err(error) = reported {
                tracing::debug!(%error, "failed to report device status");
            }
            wanted
        });
        wanted = round.await.unwrap_or_default();
        tokio::time::sleep(started.elapsed() * PAUSE_FACTOR).await;
    }
}

/// Sends a report. If the response contains commands, executes them and reports again.
fn report_and_execute(device: &Device, number: u64, fetching: &mut Fetching) -> Result<()> {
    for _ in 0..MAX_ROUNDS {
        let state = current_state(device)?;
        let response = device.deps.client.report(&DeviceReport { number, state })?;
        let DeviceCommands {
            commands,
            mut wanted,
        } = response;
        let has_work = !commands.is_empty() || !wanted.is_empty();

        let mut earlier = std::mem::take(fetching);
        for session in device.sessions() {
            if session.fetches_pins()
                && let Some(fetcher) = session.drive.fetcher()
            {
                let mut files = earlier.remove(&session.id).unwrap_or_default();
                let wanted = wanted.remove(&session.id).unwrap_or_default();
                files.update(&session.drive, fetcher, session.http(), wanted);
                fetching.insert(session.id.clone(), files);
            }
        }

        for command in &commands {
            if let Err(error) = execute(device, command) {
                tracing::warn!(%error, action = ?command.action, "remote command failed");
            }
        }
        if has_work {
            device.activity().send_replace(());
        }
        if commands.is_empty() {
            break;
        }
    }
    Ok(())
}

fn current_state(device: &Device) -> Result<DeviceState> {
    let mut list = transfers::list(device, None, MAX_REPORTED_FILES)?;
    list.transfers.retain(|row| row.transfer.is_within_limits());
    list.paused.retain(PausedPath::is_within_limits);

    let mut conflict_files = Vec::new();
    for session in device
        .sessions()
        .iter()
        .filter(|session| !session.is_past())
    {
        // A project that cannot be checked is among the problems.
        for conflict in conflicts::in_project(session, &DrivePath::default()).unwrap_or_default() {
            conflict_files.extend(reported_conflict(&session.id, "/", conflict));
        }
    }
    for (folder, found) in conflicts::only_in_folders(device) {
        for conflict in found {
            conflict_files.extend(reported_conflict(&folder.project, &folder.remote, conflict));
        }
    }

    // A published folder has a second mirror of its project.
    let mut seen = HashSet::new();
    conflict_files.retain(|file| seen.insert((file.project.clone(), file.id.clone())));
    let conflicts = conflict_files.len() as u64;
    conflict_files.truncate(MAX_REPORTED_FILES);

    // Someone is looking at the device in the web app, and may add or change a schedule there.
    device.folders().refresh_schedules(SCHEDULES_DELAY);
    let mut folders = device.folders().list();
    if folders.len() > MAX_REPORTED_FOLDERS {
        folders.sort_by_key(|folder| folder.state);
        folders.truncate(MAX_REPORTED_FOLDERS);
    }

    let maintenance = &device.deps.maintenance;
    let problems = problems::list(device, None).into_iter();
    Ok(DeviceState {
        system: os_name(&std::fs::read_to_string(OS_RELEASE).unwrap_or_default()).to_owned(),
        kept_bytes: maintenance.store.log_bytes()?,
        free_bytes: maintenance
            .drive
            .chunks()
            .available_bytes()?
            .unwrap_or_default(),
        transfers: list,
        conflicts,
        conflict_files,
        folders: folders.into_iter().map(reported_folder).collect(),
        problems: problems
            .take(MAX_REPORTED_FILES)
            .map(reported_problem)
            .collect(),
    })
}

fn execute(device: &Device, command: &DeviceCommand) -> Result<()> {
    let target = || match &command.target {
        Some(target) => resolve(device, target, command.levels_up.unwrap_or(0)).map(Some),
        None => Ok(None),
    };
    let control = |command| transfers::control(device, command, target()?.as_ref()).map(drop);
    let keep = match command.action {
        DeviceAction::Pause => return control(FetchCommand::Pause),
        DeviceAction::Resume => return control(FetchCommand::Resume),
        DeviceAction::Cancel => return control(FetchCommand::Cancel),
        DeviceAction::Free => return free(device, target()?.as_ref()),
        DeviceAction::KeepLocal => Keep::Copy,
        DeviceAction::KeepServer => Keep::Original,
        DeviceAction::KeepBoth => Keep::Both,
    };

    if let Some(target @ TransferTarget::Node { project, .. }) = &command.target
        && let Some(node) = node_id(target)
    {
        return conflicts::resolve_node(device, project, node, keep);
    }
    Err(Error::invalid("expected the ID of a conflict copy"))
}

fn free(device: &Device, target: Option<&TransferTarget>) -> Result<()> {
    if target.is_none() {
        return device.free_all().map(drop);
    }
    for (session, node) in Scope::new(device, target)?.nodes {
        device.free(&session, &session.drive.path_of(node)?)?;
    }
    Ok(())
}

/// Returns the file or folder that is `levels_up` above `target`.
fn resolve(device: &Device, target: &TransferTarget, levels_up: u8) -> Result<TransferTarget> {
    if let Some((session, mut node)) = Scope::new(device, Some(target))?.nodes.pop() {
        for _ in 0..levels_up {
            node = session.unfiltered_catalog().node(node)?.parent;
        }
        return Ok(node_target(&session, node));
    }

    let local = device.local_transfers();
    let mut reported = Vec::from_iter(local.paused());
    reported.extend(
        local
            .list()
            .iter()
            .filter_map(|row| local_path(&row.target)),
    );
    let folders = device.folders().list().into_iter();
    reported.extend(folders.map(|folder| PathBuf::from(folder.local_path)));
    local_path(target)
        .and_then(|path| reported_ancestor(&path, levels_up, &reported).map(local_target))
        .ok_or_else(|| Error::not_found("nothing is being transferred at this path"))
}

/// Returns the path that is `levels_up` above `path`, if it is at or above a `reported` path. This
/// never accesses the disk, so the server cannot name or discover any other local file.
fn reported_ancestor<'a>(path: &'a Path, levels_up: u8, reported: &[PathBuf]) -> Option<&'a Path> {
    let ancestor = path.ancestors().nth(levels_up.into())?;
    let is_reported = reported.iter().any(|path| path.starts_with(ancestor));
    is_reported.then_some(ancestor)
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_REPORTED_TEXT_BYTES)].to_owned()
}

fn reported_folder(folder: DeviceFolder) -> DeviceFolder {
    DeviceFolder {
        local_path: shortened(&folder.local_path),
        remote_path: shortened(&folder.remote_path),
        reason: folder.reason.as_deref().map(shortened),
        // The report's problems have it.
        next_step: None,
        ..folder
    }
}

fn reported_problem(problem: DeviceProblem) -> ReportedProblem {
    let code = serde_json::json!(problem.code);
    ReportedProblem {
        code: code.as_str().unwrap_or_default().to_owned(),
        summary: shortened(&problem.summary),
        next_step: shortened(&problem.next_step),
    }
}

/// Converts a conflict whose paths are relative to the project's folder `top`.
fn reported_conflict(
    project: &str,
    top: &str,
    conflict: ListedConflict,
) -> Option<ReportedConflict> {
    let in_project = |path: String| shortened(format!("{top}{path}").trim_start_matches('/'));
    Some(ReportedConflict {
        project: project.to_owned(),
        id: conflict.node?.to_string(),
        over: conflict.over,
        path: in_project(conflict.path),
        by: conflict.by,
        copy: conflict.copy.map(in_project),
        copy_by: conflict.copy_by,
    })
}

/// Extracts the operating system's name from the contents of [`OS_RELEASE`].
fn os_name(release: &str) -> &str {
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.filter(|name| name.len() <= MAX_REPORTED_TEXT_BYTES)
        .map_or("Linux", |name| name.trim_matches(['"', '\'']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_can_name_only_the_local_paths_that_were_reported() {
        let reported = [PathBuf::from("/home/docs/a")];
        let find = |path: &'static str, levels_up| {
            reported_ancestor(Path::new(path), levels_up, &reported).and_then(Path::to_str)
        };

        assert_eq!(find("/home/docs/a", 0), Some("/home/docs/a"));
        assert_eq!(find("/home/docs/finished", 1), Some("/home/docs"));
        for other in ["/etc/passwd", "/home/docs/b", "/home/docs/a/../../.ssh"] {
            assert_eq!(find(other, 0), None, "{other}");
        }
    }
}
