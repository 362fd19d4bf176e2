//! Reports the state of a device when its server asks, and carries out the orders that its user has given
//! there. It sends nothing by itself. An order does what a command does, and none may lose content.

use crate::control::conflicts;
use crate::control::handlers::Operator;
use crate::drive::open_drive::OpenDrive;
use crate::remote::session::RemoteSession;
use larder_core::{DrivePath, Error, NodeId, Result};
use larder_drive::fetch::{FetchOrder, FileFetch, Switches};
use larder_drive::{Drive, Fetch};
use larder_messages::{
    DeviceAction, DeviceOrder, DeviceOrders, DeviceReport, REPORTED_MAX, REPORTED_TEXT_MAX_BYTES,
    ReportedConflict, ReportedFetch,
};
use larder_policy::TransferScope;
use larder_sync::conflict::{ConflictPaths, Keep};
use std::sync::Arc;
use tokio::time::Instant;

/// After a report, the pause is this many times as long as it took. With 100,000 fetches, that is seconds.
const PAUSE_SHARE: u32 = 3;
/// The most answers with orders that follow one request.
const ROUNDS_MAX: usize = 16;
/// Names the operating system. Source: os-release(5).
const OS_RELEASE: &str = "/etc/os-release";

/// Answers the requests of the server. Returns at once if the drive mirrors none.
pub async fn run(operator: Arc<Operator>) {
    let Some(mut requests) = operator.opened().sync().map(|sync| sync.http().report_requests()) else {
        return;
    };
    // The first one may have come while the drive was being mounted.
    requests.mark_changed();
    while requests.changed().await.is_ok() {
        let Some(number) = *requests.borrow_and_update() else { continue };
        let started = Instant::now();
        let operator = operator.clone();
        let answered = tokio::task::spawn_blocking(move || answer(operator.opened(), number)).await;
        if let Ok(Err(error)) = answered {
            tracing::debug!(%error, "state not reported");
        }
        tokio::time::sleep(started.elapsed() * PAUSE_SHARE).await;
    }
}

/// Sends a report. If the answer has orders, carries them out, and reports the result.
fn answer(opened: &OpenDrive, number: u64) -> Result<()> {
    let Some((sync, fetch)) = opened.sync().zip(opened.drive.fetching()) else { return Ok(()) };
    let device = MirroredProject { opened, sync, fetch };
    for _ in 0..ROUNDS_MAX {
        let DeviceOrders { orders } = sync.http().report(&device.report(number)?)?;
        if orders.is_empty() {
            break;
        }
        for order in orders {
            if let Err(error) = device.carry_out(order) {
                tracing::warn!(%error, action = ?order.action, "request of the user failed");
            }
        }
    }
    Ok(())
}

/// The parts of a drive that mirrors a server's project.
struct MirroredProject<'a> {
    opened: &'a OpenDrive,
    sync: &'a RemoteSession,
    fetch: &'a Fetch,
}

impl MirroredProject<'_> {
    fn report(&self, number: u64) -> Result<DeviceReport> {
        let drive = &*self.opened.drive;
        let conflicts = larder_sync::conflict::conflicts_below(drive, &DrivePath::default())?;
        let mut fetches = self.fetch.report(NodeId::ROOT);
        fetches.files.retain(|file| !file.progress.state.has_ended());
        Ok(DeviceReport {
            number,
            system: system(&std::fs::read_to_string(OS_RELEASE).unwrap_or_default()).to_owned(),
            kept_bytes: self.opened.store.log_bytes()?,
            free_bytes: drive.chunks().available_bytes()?.unwrap_or_default(),
            unsent: self.sync.pusher.status()?.entries,
            paused: fetches.paused != Switches::default(),
            conflicts: conflicts.len() as u64,
            conflict_files: conflicts.iter().filter_map(conflict).take(REPORTED_MAX).collect(),
            fetches: fetches.files.len() as u64,
            fetch_files: fetches
                .files
                .iter()
                .take(REPORTED_MAX)
                .filter_map(|file| fetch(drive, file))
                .collect(),
        })
    }

    fn carry_out(&self, order: DeviceOrder) -> Result<()> {
        let file = order.file.map(NodeId);
        let path = || file.map_or_else(|| Ok(DrivePath::default()), |file| self.opened.drive.path_of(file));
        let settle = |keep| conflicts::resolve(self.opened, &path()?, keep).map(drop);
        let switch = |order| {
            self.fetch.order(order, file.map_or(TransferScope::All, TransferScope::Only))?;
            // The resumed transfers may include some to the server.
            self.sync.pusher.retry_now();
            Ok(())
        };
        match order.action {
            DeviceAction::Pause => switch(FetchOrder::Pause),
            DeviceAction::Resume => switch(FetchOrder::Resume),
            DeviceAction::Cancel => switch(FetchOrder::Cancel),
            DeviceAction::Free => {
                let evictor =
                    self.opened.evictor().ok_or_else(|| Error::internal("a mirror has no evictor"))?;
                evictor.free(&path()?).map(drop)
            }
            DeviceAction::KeepLocal => settle(Keep::Local),
            DeviceAction::KeepServer => settle(Keep::Server),
            DeviceAction::KeepBoth => settle(Keep::Both),
        }
    }
}

fn conflict(paths: &ConflictPaths) -> Option<ReportedConflict> {
    let id = paths.conflict.ours.to_string();
    Some(ReportedConflict { id, path: path_text(&paths.theirs)?, copy: path_text(&paths.ours)? })
}

fn fetch(drive: &Drive, file: &FileFetch) -> Option<ReportedFetch> {
    Some(ReportedFetch {
        id: file.node.to_string(),
        path: path_text(&drive.path_of(file.node).ok()?)?,
        status: file.progress.state,
        pinned: file.priority == 0,
        bytes_transferred: file.progress.done.bytes,
        total_bytes: file.progress.total.bytes,
        speed_bytes_per_sec: file.progress.speed_bytes_per_s as u64,
    })
}

/// Returns a path as the REST API writes it; `None` if it is too long for a report.
fn path_text(path: &DrivePath) -> Option<String> {
    let names: Vec<_> = path.names().iter().map(|name| name.to_string_lossy()).collect();
    Some(names.join("/")).filter(|text| text.len() <= REPORTED_TEXT_MAX_BYTES)
}

/// Returns the name of the operating system in the text of [`OS_RELEASE`].
fn system(release: &str) -> &str {
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    name.filter(|name| name.len() <= REPORTED_TEXT_MAX_BYTES)
        .map_or("Linux", |name| name.trim_matches(['"', '\'']))
}
