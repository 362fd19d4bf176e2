//! The one list of a device's transfers, and the commands that pause, resume and cancel them.
//!
//! Each source reports its own rows. This module adds the reasons for which the whole device waits,
//! and the totals. The command line, the desktop and the web app only display the result.

use crate::device::Device;
use crate::known_projects::KnownProjects;
use crate::paused_paths::still_paused_error;
use crate::pins;
use crate::session::RemoteSession;
use larder_bandwidth::limit_table::ModeChoice;
use larder_core::{Error, NodeId, Result, existing};
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_drive::fetch::{FetchCommand, PausedPaths, is_at_or_below};
use larder_policy::{Direction, Gate, Hold, NetworkMode, TransferState};
use larder_rest_proto::{
    DeviceTransfer, ListedTransfer, PausedPath, PinState, TransferActivity, TransferCause,
    TransferDirection, TransferList, TransferTarget, TransferTotals,
};
use larder_sync::UploadState;
use std::collections::HashSet;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Returns the target for a file or folder in the project of `session`.
pub fn node_target(session: &RemoteSession, node: NodeId) -> TransferTarget {
    TransferTarget::Node {
        project: session.id.clone(),
        node: node.0.to_string(),
    }
}

/// Returns the target for an absolute path outside the mounts.
pub fn local_target(path: &Path) -> TransferTarget {
    TransferTarget::Local {
        path: escape_bytes(path.as_os_str().as_bytes()),
    }
}

/// Returns the path of a local target.
pub(crate) fn local_path(target: &TransferTarget) -> Option<PathBuf> {
    let TransferTarget::Local { path } = target else {
        return None;
    };
    let path = PathBuf::from(OsString::from_vec(unescape_bytes(path).ok()?));
    path.is_absolute().then_some(path)
}

/// Returns the node of a target in a project.
pub(crate) fn node_id(target: &TransferTarget) -> Option<NodeId> {
    match target {
        TransferTarget::Node { node, .. } => node.parse().ok().map(NodeId),
        TransferTarget::Local { .. } => None,
    }
}

/// The files and folders that a request covers.
pub(crate) struct Scope {
    /// The projects, each with the node at or below which it is covered.
    pub nodes: Vec<(Arc<RemoteSession>, NodeId)>,
    /// The path at or below which files outside the mounts are covered.
    local: Option<PathBuf>,
}

impl Scope {
    /// Covers `target`, or else the whole device.
    pub fn new(device: &Device, target: Option<&TransferTarget>) -> Result<Self> {
        let invalid = || Error::invalid("expected a file ID or an absolute path");
        let (nodes, local) = match target {
            None => {
                let sessions = device.sessions().into_iter();
                let roots = sessions.map(|session| (session, NodeId::ROOT));
                (roots.collect(), Some(PathBuf::from("/")))
            }
            Some(target @ TransferTarget::Node { project, .. }) => {
                let node = node_id(target).ok_or_else(invalid)?;
                (vec![(device.session(Some(project))?, node)], None)
            }
            Some(target) => (Vec::new(), Some(local_path(target).ok_or_else(invalid)?)),
        };
        Ok(Self { nodes, local })
    }

    /// Returns the rows as their sources report them. Rows in projects may lack their paths.
    fn rows(&self, device: &Device) -> Result<Vec<DeviceTransfer>> {
        let mut rows = Vec::new();
        for mut row in device.local_transfers().list() {
            match &row.target {
                TransferTarget::Local { .. } => {
                    if let (Some(root), Some(path)) = (&self.local, local_path(&row.target))
                        && path.starts_with(root)
                    {
                        rows.push(row);
                    }
                }
                // A peer is reading a cached file.
                TransferTarget::Node { project, .. } => {
                    let scope = self
                        .nodes
                        .iter()
                        .find(|(session, _)| session.id == *project);
                    let (Some((session, root)), Some(file)) = (scope, node_id(&row.target)) else {
                        continue;
                    };
                    let catalog = session.unfiltered_catalog();
                    if PausedPaths::load(catalog)?.covers(catalog, file)? {
                        row.state = TransferActivity::Paused;
                    }
                    if is_at_or_below(catalog, file, *root) {
                        rows.push(row);
                    }
                }
            }
        }

        for (session, root) in &self.nodes {
            rows.extend(uploads(session, *root)?);
            rows.extend(downloads(session, *root)?);
        }
        Ok(rows)
    }

    /// Returns the paused files and folders in the scope, and the paused folders above it.
    fn paused(&self, device: &Device) -> Result<Vec<TransferTarget>> {
        let mut paused = Vec::new();
        if let Some(root) = &self.local {
            for path in device.local_transfers().paused() {
                if path.starts_with(root) || root.starts_with(&path) {
                    paused.push(local_target(&path));
                }
            }
        }
        for (session, root) in &self.nodes {
            let catalog = session.unfiltered_catalog();
            for node in session.pusher.uploads().paused_nodes()? {
                if is_at_or_below(catalog, node, *root) || is_at_or_below(catalog, *root, node) {
                    paused.push(node_target(session, node));
                }
            }
        }
        Ok(paused)
    }
}

/// Counts the local folders at, below or above `root` that may have unsent changes. A folder that is
/// stuck, for example, has no transfers to show for them.
pub fn unsettled_folders(device: &Device, root: &Path) -> u64 {
    let mut count = 0;
    for folder in device.folders().list() {
        let local = Path::new(&folder.local_path);
        if !folder.state.is_settled() && (local.starts_with(root) || root.starts_with(local)) {
            count += 1;
        }
    }
    count
}

/// Returns the transfers at or below `target`, or else those of the whole device. At most
/// `max_rows` are listed for each direction, but the totals cover all of them.
///
/// # Errors
/// `Invalid` for a malformed target, `NotFound` for an unknown project, and index errors.
pub fn list(
    device: &Device,
    target: Option<&TransferTarget>,
    max_rows: usize,
) -> Result<TransferList> {
    let scope = Scope::new(device, target)?;
    let rows = scope.rows(device)?;

    let mut unsent_changes = rows.iter().filter(|row| row.is_unsent_local_file()).count() as u64;
    if let Some(root) = &scope.local
        && unsent_changes == 0
    {
        unsent_changes = unsettled_folders(device, root);
    }
    let mut is_counting = false;
    for (session, root) in &scope.nodes {
        is_counting |= session.fetches_pins() && !session.are_pins_queued();
        if *root == NodeId::ROOT {
            // Read the open files first, because closing a file moves its changes to the outbox.
            unsent_changes += session.drive.unpublished_files()?.len() as u64;
            unsent_changes += session.pusher.status()?.entries;
        }
    }

    let limiter = device.limiter();
    let mut network = Network {
        gate: limiter.gate(),
        is_offline: device.connection_failure().is_some(),
        ..Network::default()
    };
    if target.is_none() {
        network.up_bytes_per_s = limiter.speed_bytes_per_s(Direction::Up);
        network.down_bytes_per_s = limiter.speed_bytes_per_s(Direction::Down);
    }

    let mut list = summarize(rows, &network, max_rows);
    list.unsent_changes = unsent_changes;
    list.pins = match (target, &scope.nodes[..]) {
        (None, _) => pins::state(device),
        (Some(_), [(session, root)]) if *root == NodeId::ROOT => session.pin_state(),
        (Some(_), _) => PinState::None,
    };
    if is_counting && list.down.files > 0 {
        list.down.is_counting = true;
        list.down.left_s = None;
    }

    // Finding a path takes several lookups, so only the listed rows get one.
    let known = device.known();
    for ListedTransfer { transfer, .. } in &mut list.transfers {
        if let Some(path) = shown_path(device, &known, &transfer.target) {
            transfer.path = path;
        }
    }
    for target in scope.paused(device)?.into_iter().take(max_rows) {
        if let Some(path) = shown_path(device, &known, &target) {
            list.paused.push(PausedPath { target, path });
        }
    }
    Ok(list)
}

/// Returns the number of files outside the mounts that remain to be uploaded.
pub fn unsent_local_files(device: &Device) -> u64 {
    let rows = device.local_transfers().list();
    rows.iter().filter(|row| row.is_unsent_local_file()).count() as u64
}

fn shown_path(device: &Device, known: &KnownProjects, target: &TransferTarget) -> Option<String> {
    let TransferTarget::Node { project, node } = target else {
        return Some(local_path(target)?.display().to_string());
    };
    let name = &known.find(project)?.name;
    let session = device.session(Some(project)).ok()?;
    Some(match session.drive.path_of(node_id(target)?) {
        Ok(path) if path.is_root() => name.clone(),
        Ok(path) => format!("{name}{path}"),
        Err(_) => format!("{name}/(removed file {node})"),
    })
}

/// Returns a row for each unsent file at or below `root`.
fn uploads(session: &RemoteSession, root: NodeId) -> Result<Vec<DeviceTransfer>> {
    let files = session.pusher.uploads().list(root)?;
    let rows = files.into_iter().map(|file| DeviceTransfer {
        direction: TransferDirection::Up,
        cause: TransferCause::Save,
        target: node_target(session, file.node),
        path: String::new(),
        reader: None,
        done_bytes: file.done_bytes,
        total_bytes: file.total_bytes,
        speed_bytes_per_s: file.speed_bytes_per_s,
        state: match file.state {
            UploadState::Active => TransferActivity::Active,
            UploadState::Queued => TransferActivity::Queued,
            UploadState::Paused | UploadState::BehindPaused => TransferActivity::Paused,
            UploadState::Blocked => TransferActivity::Blocked,
        },
    });
    Ok(rows.collect())
}

/// Returns a row for each file at or below `root` that is being read or fetched.
fn downloads(session: &RemoteSession, root: NodeId) -> Result<Vec<DeviceTransfer>> {
    let drive = &session.drive;
    let Some(fetcher) = drive.fetcher() else {
        return Ok(Vec::new());
    };

    let mut rows = Vec::new();
    let mut read_files = HashSet::new();
    for download in fetcher.downloads(root) {
        let Some(file) = existing(session.unfiltered_catalog().node(download.files[0]))? else {
            continue;
        };
        let is_first_reader = read_files.insert(file.id);
        if !is_first_reader {
            continue;
        }
        rows.push(DeviceTransfer {
            direction: TransferDirection::Down,
            cause: TransferCause::Read,
            target: node_target(session, file.id),
            path: String::new(),
            reader: Some(download.process.name.clone()),
            done_bytes: drive.contents().residency(&file)?.bytes,
            total_bytes: file.size_bytes(),
            speed_bytes_per_s: download.speed_bytes_per_s,
            state: if download.is_paused {
                TransferActivity::Paused
            } else {
                TransferActivity::Active
            },
        });
    }

    let failed: HashSet<_> = fetcher.failures().iter().map(|file| file.node).collect();
    for file in fetcher.report(root).files {
        let state = match file.progress.state {
            _ if read_files.contains(&file.node) => continue,
            _ if failed.contains(&file.node) => TransferActivity::Blocked,
            state if state.is_finished() => continue,
            _ if file.is_paused => TransferActivity::Paused,
            TransferState::InProgress => TransferActivity::Active,
            _ => TransferActivity::Queued,
        };
        rows.push(DeviceTransfer {
            direction: TransferDirection::Down,
            cause: match file.priority {
                0 if file.is_pinned => TransferCause::Pin,
                0 => TransferCause::Read,
                _ => TransferCause::Fetch,
            },
            target: node_target(session, file.node),
            path: String::new(),
            reader: None,
            done_bytes: file.progress.done.bytes,
            total_bytes: file.progress.total.bytes,
            speed_bytes_per_s: file.progress.speed_bytes_per_s as u64,
            state,
        });
    }
    Ok(rows)
}

/// The conditions that apply to all transfers of a device.
#[derive(Default)]
struct Network {
    gate: Gate,
    is_offline: bool,
    up_bytes_per_s: u64,
    down_bytes_per_s: u64,
}

impl Network {
    /// Returns the state of `row`, or the reason for which the device holds it up. `is_syncing` is
    /// true if a synced file is moving. When metered, only a single `larder sync` does that.
    fn state_of(&self, row: &DeviceTransfer, is_syncing: bool) -> TransferActivity {
        use TransferCause::{Copy, Fetch, Peer, Pin, Publish, Read, Receive, Save, Send, Sync};
        let is_explicit = match row.cause {
            Read | Copy | Send | Receive => true,
            Sync => is_syncing,
            Save | Fetch | Pin | Publish | Peer => false,
        };
        let direction = match row.direction {
            TransferDirection::Up => Direction::Up,
            TransferDirection::Down => Direction::Down,
        };

        match self.gate.hold(direction, is_explicit) {
            _ if !row.state.is_running() => row.state,
            Some(Hold::Paused) => TransferActivity::Paused,
            Some(Hold::Metered) => TransferActivity::Metered,
            Some(Hold::OutsideWindow) => TransferActivity::OutsideWindow,
            // Peers can keep a transfer moving without the server.
            None if self.is_offline && row.speed_bytes_per_s == 0 => TransferActivity::Offline,
            None => row.state,
        }
    }
}

/// Applies `network` to `rows`, adds them up, and keeps the first `max_rows` of each direction.
fn summarize(mut rows: Vec<DeviceTransfer>, network: &Network, max_rows: usize) -> TransferList {
    let is_syncing = rows
        .iter()
        .any(|row| row.cause == TransferCause::Sync && row.state == TransferActivity::Active);
    for row in &mut rows {
        row.state = network.state_of(row, is_syncing);
        if row.state != TransferActivity::Active {
            row.speed_bytes_per_s = 0;
        }
    }
    rows.sort_by_key(|row| row.state);

    let (up, down): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|row| row.direction == TransferDirection::Up);
    let mut list = TransferList {
        mode: network.gate.mode,
        up: totals(&up, network.up_bytes_per_s),
        down: totals(&down, network.down_bytes_per_s),
        ..TransferList::default()
    };

    for rows in [up, down] {
        for transfer in rows.into_iter().take(max_rows) {
            let left_s = totals(std::slice::from_ref(&transfer), 0).left_s;
            list.transfers.push(ListedTransfer { transfer, left_s });
        }
    }
    list.transfers.sort_by_key(|row| row.transfer.state);
    list
}

/// Adds up sorted rows, which share a line that is measured at `line_bytes_per_s`.
fn totals(rows: &[DeviceTransfer], line_bytes_per_s: u64) -> TransferTotals {
    let sum =
        |amount: fn(&DeviceTransfer) -> u64| rows.iter().map(amount).fold(0, u64::saturating_add);
    let done_bytes = sum(|row| row.done_bytes);
    let total_bytes = sum(|row| row.total_bytes);

    // Small files are gone before they have a speed of their own, and an upload has none until its
    // first request ends.
    let mut state = rows.first().map(|row| row.state);
    let mut speed_bytes_per_s = sum(|row| row.speed_bytes_per_s);
    let is_unmeasured = state == Some(TransferActivity::Active) && speed_bytes_per_s == 0;
    let is_shared = rows.len() > 1 && rows[0].state.is_running();
    if (is_unmeasured || is_shared) && line_bytes_per_s > speed_bytes_per_s {
        state = Some(TransferActivity::Active);
        speed_bytes_per_s = line_bytes_per_s;
    }

    let will_finish = speed_bytes_per_s > 0 && rows.iter().all(|row| row.state.is_running());
    let left_bytes = total_bytes.saturating_sub(done_bytes);
    TransferTotals {
        files: rows.len() as u64,
        done_bytes,
        total_bytes,
        speed_bytes_per_s,
        left_s: will_finish.then(|| left_bytes.div_ceil(speed_bytes_per_s)),
        state,
        is_counting: false,
    }
}

/// Pauses, resumes or cancels the transfers at or below `target`, and returns their number. Without
/// a target, pauses the device, resumes the device and all paths, or cancels whatever can be.
///
/// # Errors
/// `Conflict` for resuming a target while the device or a folder above it is paused, and for
/// canceling what can only be paused. `NotFound` if there is nothing to cancel. Storage errors.
pub fn control(
    device: &Device,
    command: FetchCommand,
    target: Option<&TransferTarget>,
) -> Result<usize> {
    let scope = Scope::new(device, target)?;
    let listed = scope.rows(device)?.len();

    let is_paused = device.network_mode() == NetworkMode::Paused;
    match (command, target) {
        (FetchCommand::Cancel, _) => {
            return match cancel(device, &scope)? {
                0 if target.is_some() => Err(not_canceled_error(listed > 0)),
                canceled => Ok(canceled),
            };
        }
        (FetchCommand::Pause, None) => {
            device.set_network_mode(ModeChoice::Paused)?;
            return Ok(listed);
        }
        (FetchCommand::Resume, None) if is_paused => {
            device.set_network_mode(device.limiter().table().resumed_mode)?;
        }
        (FetchCommand::Resume, Some(_)) if is_paused => {
            return Err(Error::conflict("the whole device is still paused")
                .with_hint("run `larder resume` without a path"));
        }
        _ => {}
    }

    match &scope.local {
        Some(path) if command == FetchCommand::Pause => device.paused_paths().pause(path)?,
        Some(path) => device.paused_paths().resume(path)?,
        None => {}
    }
    for (session, root) in &scope.nodes {
        if command == FetchCommand::Pause {
            session.pusher.uploads().pause(*root)?;
        } else {
            check_no_pause_above(device, session, *root)?;
            session.pusher.uploads().resume(*root)?;
        }
        session.pusher.retry_now();

        if let Some(fetcher) = session.drive.fetcher() {
            existing(fetcher.command(command, *root))?;
        }
    }
    Ok(listed)
}

fn check_no_pause_above(device: &Device, session: &RemoteSession, node: NodeId) -> Result<()> {
    for folder in session.pusher.uploads().paused_nodes()? {
        if folder != node && is_at_or_below(session.unfiltered_catalog(), node, folder) {
            let path = shown_path(device, &device.known(), &node_target(session, folder));
            return Err(still_paused_error(&path.unwrap_or_default()));
        }
    }
    Ok(())
}

/// Cancels fetches and commands. Saved files stay queued, because the device has their only copy.
fn cancel(device: &Device, scope: &Scope) -> Result<usize> {
    let mut canceled = 0;
    if let Some(root) = &scope.local {
        canceled += device.local_transfers().cancel(root);
    }
    for (session, root) in &scope.nodes {
        if let Some(fetcher) = session.drive.fetcher() {
            canceled += fetcher.cancel_failures(*root);
            canceled += existing(fetcher.command(FetchCommand::Cancel, *root))?.unwrap_or(0);
        }
    }
    Ok(canceled)
}

fn not_canceled_error(has_transfers: bool) -> Error {
    if !has_transfers {
        return Error::not_found("nothing is being fetched at this path");
    }
    Error::conflict("only fetches, `copy`, `send` and `receive` can be canceled").with_hint(
        "hold the other transfers with `larder pause PATH`, end a pin with `larder unpin PATH`, \
         or end an upload by moving its file out of the drive",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransferActivity::{Active, Blocked, Metered, Offline, OutsideWindow, Paused, Queued};
    use TransferCause::{Copy, Pin, Read, Save};

    fn row(cause: TransferCause, state: TransferActivity) -> DeviceTransfer {
        DeviceTransfer {
            direction: match cause {
                Save | Copy => TransferDirection::Up,
                _ => TransferDirection::Down,
            },
            cause,
            target: local_target(Path::new("/a")),
            path: "/a".to_owned(),
            reader: None,
            done_bytes: 20,
            total_bytes: 100,
            speed_bytes_per_s: if state == Active { 10 } else { 0 },
            state,
        }
    }

    #[test]
    fn totals_cover_the_rows_that_are_not_listed() {
        let mut rows = vec![row(Save, Queued); 9];
        rows.extend([row(Save, Active), row(Pin, Paused), row(Pin, Active)]);
        let list = summarize(rows, &Network::default(), 1);

        let left: Vec<_> = list.transfers.iter().map(|row| row.left_s).collect();
        assert_eq!(left, [Some(8), Some(8)], "active rows come first");
        assert_eq!((list.up.files, list.up.left_s), (10, Some(80)));
        assert_eq!(list.down.left_s, None, "a paused file never ends");
    }

    #[test]
    fn time_left_for_small_files_follows_the_line() {
        assert_eq!(totals(&vec![row(Save, Queued); 10], 400).left_s, Some(2));
        assert_eq!(
            totals(&vec![row(Save, Paused); 10], 400).speed_bytes_per_s,
            0
        );
    }

    #[test]
    fn an_upload_has_the_speed_of_the_line_during_its_first_request() {
        let first = DeviceTransfer {
            speed_bytes_per_s: 0,
            ..row(Save, Active)
        };
        assert_eq!(totals(&[first], 40).left_s, Some(2));
    }

    #[test]
    fn rows_say_why_the_device_holds_them_up() {
        let states = |mode, is_offline, is_outside_window: bool| {
            let uploads_resume_at = is_outside_window.then_some(larder_core::Timestamp(1));
            let network = Network {
                gate: Gate {
                    mode,
                    uploads_resume_at,
                },
                is_offline,
                ..Network::default()
            };
            [
                (Save, Queued),
                (Copy, Queued),
                (Read, Active),
                (Pin, Blocked),
            ]
            .map(|(cause, state)| network.state_of(&row(cause, state), false))
        };

        let paused = states(NetworkMode::Paused, true, true);
        assert_eq!(paused, [Paused, Paused, Paused, Blocked]);
        let metered = states(NetworkMode::Metered, false, false);
        assert_eq!(metered, [Metered, Queued, Active, Blocked]);
        let offline = states(NetworkMode::Online, true, false);
        assert_eq!(offline, [Offline, Offline, Active, Blocked]);
        let closed = states(NetworkMode::Online, false, true);
        assert_eq!(closed, [OutsideWindow, OutsideWindow, Active, Blocked]);
    }
}
