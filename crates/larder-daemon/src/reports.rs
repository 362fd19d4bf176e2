//! Reports a device's status when its server requests it, and executes the commands that the user
//! issued through the server.
//!
//! The device only sends reports unprompted while it is fetching files for the server. A remote
//! command does the same as the corresponding local one, and must never lose content.

use crate::control::handlers::RequestHandler;
use crate::control::{conflicts, residency};
use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, NodeId, Result};
use larder_device::problems::{self, DeviceProblem};
use larder_device::session::RemoteSession;
use larder_device::wanted_files::WantedFiles;
use larder_drive::fetch::{FetchCommand, FileFetch};
use larder_drive::{Drive, Fetcher};
use larder_policy::NetworkMode;
use larder_rest_proto::{
    DeviceAction, DeviceCommand, DeviceCommands, DeviceReport, MAX_REPORTED_FILES,
    MAX_REPORTED_TEXT_BYTES, ReportedConflict, ReportedFetch, ReportedProblem,
};
use larder_store::workers::Activity;
use larder_sync::conflict::{ConflictPaths, Keep};
use std::sync::Arc;
use tokio::time::Instant;

/// After a report, pause for this many times as long as the report took. The pause only becomes
/// noticeable with very many fetches: with 100,000, it lasts seconds.
const PAUSE_FACTOR: u32 = 3;
/// Maximum number of rounds of reports and commands per request.
const MAX_ROUNDS: usize = 16;
/// The file that names the operating system. Source: os-release(5).
const OS_RELEASE: &str = "/etc/os-release";

/// Responds to the server's requests for reports about one project.
pub async fn run(handler: Arc<RequestHandler>, session: Arc<RemoteSession>) {
    let mut requests = session.http().report_requests();
    // The first request may have arrived while the drive was being mounted.
    requests.mark_changed();

    let mut wanted = WantedFiles::default();
    let activity = Activity::register("larder-report");
    loop {
        // Wait for a request or, while fetching files for the server, for the next progress report.
        let interval = wanted.next_report_interval();
        tokio::select! {
            changed = requests.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(interval.unwrap_or_default()), if interval.is_some() => {}
        }
        // The latest request names the notification stream that it arrived on.
        let Some(stream_number) = *requests.borrow_and_update() else {
            continue;
        };

        let started = Instant::now();
        let handler = handler.clone();
        let activity = activity.clone();
        let session = session.clone();
        let round = tokio::task::spawn_blocking(move || {
            let project = OpenProject::mirror(handler.opened(), session);
            let reported =
                activity.run(|| report_and_execute(&project, stream_number, &mut wanted));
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
fn report_and_execute(
    project: &OpenProject<'_>,
    stream_number: u64,
    fetching: &mut WantedFiles,
) -> Result<()> {
    let (Some(session), Some(fetcher)) = (project.remote_session(), project.drive.fetcher()) else {
        return Ok(());
    };
    let device = MirroredProject {
        project,
        session,
        fetcher,
    };

    for _ in 0..MAX_ROUNDS {
        let report = device.report(stream_number)?;
        let DeviceCommands { commands, wanted } = session.http().report(&report)?;
        // Fetch the wanted files only if this mirror also fetches pinned files. For example, the
        // mirror behind a published folder sends reports too, but keeps no fetched files.
        if project.opened.settings.fetch_pinned {
            fetching.update(&project.drive, fetcher, session.http(), wanted);
        }

        if commands.is_empty() {
            break;
        }
        for command in commands {
            if let Err(error) = device.execute(command) {
                tracing::warn!(%error, action = ?command.action, "remote command failed");
            }
        }
    }
    Ok(())
}

/// The parts of a drive that mirrors a server's project.
struct MirroredProject<'a> {
    project: &'a OpenProject<'a>,
    session: &'a RemoteSession,
    fetcher: &'a Fetcher,
}

impl MirroredProject<'_> {
    fn report(&self, stream_number: u64) -> Result<DeviceReport> {
        let drive = &*self.project.drive;
        let conflicts = larder_sync::conflict::conflicts_below(drive, &DrivePath::default())?;
        let mut fetches = self.fetcher.report(NodeId::ROOT);
        fetches
            .files
            .retain(|file| !file.progress.state.is_finished());
        let unsent =
            self.session.pusher.status()?.entries + drive.unpublished_files()?.len() as u64;
        let problems = match self.project.opened.device() {
            Some(device) => problems::list(device, None),
            None => Vec::new(),
        };

        Ok(DeviceReport {
            number: stream_number,
            system: os_name(&std::fs::read_to_string(OS_RELEASE).unwrap_or_default()).to_owned(),
            kept_bytes: self.project.opened.store.log_bytes()?,
            free_bytes: drive.chunks().available_bytes()?.unwrap_or_default(),
            unsent,
            paused: self.session.network_mode() == NetworkMode::Paused,
            conflicts: conflicts.len() as u64,
            conflict_files: conflicts
                .iter()
                .filter_map(reported_conflict)
                .take(MAX_REPORTED_FILES)
                .collect(),
            fetches: fetches.files.len() as u64,
            fetch_files: fetches
                .files
                .iter()
                .take(MAX_REPORTED_FILES)
                .filter_map(|file| reported_fetch(drive, file))
                .collect(),
            problems: problems
                .into_iter()
                .take(MAX_REPORTED_FILES)
                .map(reported_problem)
                .collect(),
        })
    }

    fn execute(&self, command: DeviceCommand) -> Result<()> {
        let file = command.file.map(NodeId);
        let path = || match file {
            Some(file) => self.project.drive.path_of(file),
            None => Ok(DrivePath::default()),
        };
        let resolve = |keep| conflicts::resolve(self.project, &path()?, keep).map(drop);
        let control_transfers = |command| match (file, self.project.opened.device()) {
            (None, Some(device)) => {
                larder_device::transfers::control(device, command, None).map(drop)
            }
            (file, _) => self
                .fetcher
                .command(command, file.unwrap_or(NodeId::ROOT))
                .map(drop),
        };

        match command.action {
            DeviceAction::Pause => control_transfers(FetchCommand::Pause),
            DeviceAction::Resume => control_transfers(FetchCommand::Resume),
            DeviceAction::Cancel => control_transfers(FetchCommand::Cancel),
            DeviceAction::Free => residency::free(self.project, &path()?).map(drop),
            DeviceAction::KeepLocal => resolve(Keep::Copy),
            DeviceAction::KeepServer => resolve(Keep::File),
            DeviceAction::KeepBoth => resolve(Keep::Both),
        }
    }
}

fn reported_problem(problem: DeviceProblem) -> ReportedProblem {
    let shortened =
        |text: &str| text[..text.floor_char_boundary(MAX_REPORTED_TEXT_BYTES)].to_owned();
    let code = serde_json::json!(problem.code);
    ReportedProblem {
        code: code.as_str().unwrap_or_default().to_owned(),
        summary: shortened(&problem.summary),
        next_step: shortened(&problem.next_step),
    }
}

fn reported_conflict(paths: &ConflictPaths) -> Option<ReportedConflict> {
    let id = paths.conflict.ours.to_string();
    Some(ReportedConflict {
        id,
        path: path_text(&paths.theirs)?,
        copy: path_text(&paths.ours)?,
    })
}

fn reported_fetch(drive: &Drive, file: &FileFetch) -> Option<ReportedFetch> {
    Some(ReportedFetch {
        id: file.node.to_string(),
        path: path_text(&drive.path_of(file.node).ok()?)?,
        status: file.progress.state,
        // Priority 0 means that nobody requested the file, so it is fetched because of a pin.
        pinned: file.priority == 0,
        bytes_transferred: file.progress.done.bytes,
        total_bytes: file.progress.total.bytes,
        speed_bytes_per_sec: file.progress.speed_bytes_per_s as u64,
    })
}

/// Formats a path for the REST API. Returns `None` if it is too long for a report.
fn path_text(path: &DrivePath) -> Option<String> {
    let names: Vec<_> = path
        .names()
        .iter()
        .map(|name| name.to_string_lossy())
        .collect();
    Some(names.join("/")).filter(|text| text.len() <= MAX_REPORTED_TEXT_BYTES)
}

/// Extracts the operating system's name from the contents of [`OS_RELEASE`].
fn os_name(release: &str) -> &str {
    let name = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.filter(|name| name.len() <= MAX_REPORTED_TEXT_BYTES)
        .map_or("Linux", |name| name.trim_matches(['"', '\'']))
}
