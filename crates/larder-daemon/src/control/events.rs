//! Streams events for `larder admin events`: changes to the drive, and a device's transfers and
//! problems.
//!
//! Each commit appends its changes to a bounded queue. The subscriber's own thread resolves their
//! paths and sends them as fast as the client reads. A client that falls behind is told how many
//! changes it missed.

use super::fetches::{self, TransferResponse};
use super::handlers::RequestHandler;
use crate::drive::open_drive::OpenDrive;
use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, Name, NodeId, ProjectNumber, Result};
use larder_device::device::Device;
use larder_device::problems::{self, DeviceProblem};
use larder_device::transfers::{node_target, unsent_local_files, unsettled_folders};
use larder_drive::fetch::FileFetch;
use larder_drive::{CommitEvent, Frontend, Subscription};
use larder_policy::NetworkMode;
use larder_rest_proto::{TransferList, TransferTarget};
use larder_store::CatalogChange;
use larder_system::clock::tick;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum number of changes queued for a slow subscriber. Further changes are counted and dropped.
const MAX_QUEUED_CHANGES: usize = 4096;
/// The time between polls of a device whose state is changing. It doubles after each poll that
/// finds no change.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The longest time between polls while transfers or changes are waiting.
const WAITING_INTERVAL: Duration = Duration::from_secs(2);
/// The time between checks of an idle device, for problems that only the passing of time causes.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of fetches reported per poll. The rest are reported by the next poll.
const MAX_FETCHES_PER_POLL: usize = 10_000;

/// An event, as printed by `larder admin events`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum DriveEvent {
    /// The subscription is active, and covers every change from this point on.
    Ready,
    /// The client fell behind, and `changes` changes were dropped.
    Missed {
        /// Number of changes that were dropped.
        changes: u64,
    },
    /// A directory entry was added for a node.
    Named(NodeEvent),
    /// A directory entry was removed.
    Unnamed(NodeEvent),
    /// The content of a node changed.
    Content(NodeEvent),
    /// Attributes of a node changed.
    Attributes(NodeEvent),
    /// The progress of a fetch changed.
    Fetch(Box<TransferResponse>),
    /// The device's list of transfers changed.
    Transfers(Box<TransferList>),
    /// The outbox changed.
    Push(PushEvent),
    /// The device's list of problems changed.
    Problems {
        /// The whole list, most urgent first.
        problems: Vec<DeviceProblem>,
    },
    /// The network mode changed.
    Link {
        /// The new network mode.
        link: NetworkMode,
    },
}

/// The node affected by a change, and where the change came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEvent {
    /// The affected path in the drive.
    pub path: String,
    /// The node ID, in decimal.
    pub node: String,
    /// The frontend that the change came through: `mount`, `webdav` or `server`.
    pub through: String,
}

/// The state of the outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushEvent {
    /// Number of changes not yet sent to the server.
    pub changes: u64,
    /// Bytes sent since the process started.
    pub sent_bytes: u64,
    /// Why the changes cannot currently be sent, if there is a problem.
    pub error: Option<String>,
}

/// One client's event subscription: a bounded queue that commits fill and [`send_events`] drains.
#[derive(Default)]
pub struct EventSubscription {
    pending: Mutex<EventQueue>,
    wakeup: Condvar,
}

/// A change, with its project and the frontend that it came through.
type QueuedChange = (ProjectNumber, Frontend, CatalogChange);

#[derive(Default)]
struct EventQueue {
    changes: VecDeque<QueuedChange>,
    missed: u64,
    /// True if the state of the drive may have changed since the last batch.
    has_activity: bool,
    is_closed: bool,
}

impl EventSubscription {
    /// Closes the subscription, which makes [`send_events`] return.
    pub fn close(&self) {
        self.pending.lock().is_closed = true;
        self.wakeup.notify_all();
    }

    /// Wakes [`send_events`] when the projects, transfers or problems may have changed. Never
    /// returns.
    pub async fn follow_activity(&self, opened: &OpenDrive) {
        if let Some(device) = opened.device() {
            tokio::join!(
                self.follow(device.activity().subscribe()),
                self.follow(device.changes())
            );
        } else if let Some(services) = opened.open_services() {
            self.follow(services.records().access_changes()).await;
        }
        std::future::pending().await
    }

    async fn follow(&self, mut signal: watch::Receiver<()>) {
        while signal.changed().await.is_ok() {
            self.pending.lock().has_activity = true;
            self.wakeup.notify_all();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn enqueue(&self, project: ProjectNumber, event: &CommitEvent<'_>) {
        let mut pending = self.pending.lock();
        pending.has_activity = true;
        for change in event.changes {
            if pending.changes.len() < MAX_QUEUED_CHANGES {
                pending
                    .changes
                    .push_back((project, event.frontend, change.clone()));
            } else {
                pending.missed += 1;
            }
        }
        self.wakeup.notify_all();
    }

    /// Waits up to `timeout` for activity, and takes what has been queued. Returns `None` once the
    /// subscription is closed.
    fn next_batch(&self, timeout: Duration) -> Option<EventQueue> {
        let mut pending = self.pending.lock();
        let idle = |pending: &mut EventQueue| !pending.has_activity && !pending.is_closed;
        self.wakeup.wait_while_for(&mut pending, idle, timeout);
        if pending.is_closed {
            return None;
        }
        Some(std::mem::take(&mut *pending))
    }
}

/// A project whose events are being streamed.
struct WatchedProject<'a> {
    project: OpenProject<'a>,
    /// What comes before the project's paths: nothing, or its folder in a mount of all projects.
    prefix: String,
    /// The state of the fetches that was last reported to the client.
    fetches: HashMap<NodeId, FileFetch>,
    _changes: Subscription,
}

impl<'a> WatchedProject<'a> {
    /// Starts queuing the changes of `project`. Fetches that have already finished count as
    /// reported.
    fn new(
        project: OpenProject<'a>,
        root: &DrivePath,
        subscription: &Arc<EventSubscription>,
    ) -> Self {
        let subscriber = subscription.clone();
        let number = project.number;
        let enqueue = move |event: &CommitEvent<'_>| subscriber.enqueue(number, event);
        let changes = project
            .drive
            .subscribers()
            .subscribe(Box::new(enqueue), None);

        let mut files = fetches::list_under(&project.drive, root).unwrap_or_default();
        files.retain(|file| file.progress.state.is_finished());
        Self {
            project,
            prefix: String::new(),
            fetches: files.into_iter().map(|file| (file.node, file)).collect(),
            _changes: changes,
        }
    }

    /// Returns events for the fetches that have changed since the last call.
    fn poll_fetches(&mut self, root: &DrivePath) -> Vec<DriveEvent> {
        let drive = &self.project.drive;
        let Ok(files) = fetches::list_under(drive, root) else {
            return Vec::new();
        };
        let files = files.into_iter().map(|file| (file.node, file)).collect();

        let mut events = Vec::new();
        for file in take_unreported(&mut self.fetches, files) {
            let mut progress = fetches::progress(drive, &file);
            progress.path.insert_str(0, &self.prefix);
            events.push(DriveEvent::Fetch(Box::new(progress)));
        }
        events
    }
}

/// Streams the events at or under `root` in `project` to `send`. Without a root, or on a device
/// without a project, streams the events of all projects. Returns when `subscription` is closed, or
/// when `send` returns false because the client has disconnected.
///
/// # Errors
/// `NotFound` if the project or the path does not exist, and index errors.
pub fn send_events(
    handler: &RequestHandler,
    (project, root): (Option<&str>, Option<DrivePath>),
    subscription: &Arc<EventSubscription>,
    send: &mut dyn FnMut(DriveEvent) -> bool,
) -> Result<()> {
    let opened = handler.opened();
    let has_several = opened
        .device()
        .is_some_and(|device| device.known().only().is_none());
    let watches_all = root
        .as_ref()
        .is_none_or(|root| root.is_root() && project.is_none() && has_several);
    let root = &root.unwrap_or_default();

    let mut watched = Vec::new();
    let mut reported = ReportedState::default();
    if watches_all {
        watch_all_projects(opened, &mut watched, subscription)?;
    } else {
        let is_limited = project.is_some() || !root.is_root();
        let project = opened.project(project)?;
        let node = project.drive.resolve(root)?;
        if is_limited && let Some(session) = project.remote_session() {
            reported.only = Some((project.number, node_target(session, node.id)));
        }
        watched.push(WatchedProject::new(project, root, subscription));
    }

    // Only announce readiness after subscribing, so that the client misses no later change.
    if !send(DriveEvent::Ready) {
        return Ok(());
    }

    let mut next_poll = tick();
    let mut interval = Duration::ZERO;
    while let Some(batch) = subscription.next_batch(interval) {
        let EventQueue {
            changes,
            missed,
            has_activity,
            ..
        } = batch;
        let mut events = Vec::new();
        for (number, frontend, change) in changes {
            if let Some(from) = watched.iter().find(|from| from.project.number == number) {
                events.extend(change_to_event(from, root, frontend, &change));
            }
        }
        if missed > 0 {
            events.push(DriveEvent::Missed { changes: missed });
        }

        // Polling after each batch would slow down a program that changes many files.
        if tick() >= next_poll {
            next_poll = tick().after(POLL_INTERVAL / 2);
            if watches_all {
                watch_all_projects(opened, &mut watched, subscription)?;
            }
            if let Some(device) = opened.device() {
                for project in &mut watched {
                    events.extend(project.poll_fetches(root));
                }
                events.extend(reported.poll(handler, device));
            }
        }
        interval = if has_activity || !events.is_empty() {
            POLL_INTERVAL
        } else {
            (interval * 2).clamp(POLL_INTERVAL, reported.max_interval())
        };

        for event in events {
            if !send(event) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Brings `watched` up to date with the projects of a drive and their names.
fn watch_all_projects<'a>(
    opened: &'a OpenDrive,
    watched: &mut Vec<WatchedProject<'a>>,
    subscription: &Arc<EventSubscription>,
) -> Result<()> {
    let mut before = std::mem::take(watched);
    for project in opened.shown_projects()? {
        let prefix = format!("/{}", project.name);
        let is_same = |old: &WatchedProject<'_>| Arc::ptr_eq(&old.project.drive, &project.drive);
        let kept = match before.iter().position(is_same) {
            Some(index) => before.swap_remove(index),
            None => WatchedProject::new(project, &DrivePath::default(), subscription),
        };
        watched.push(WatchedProject { prefix, ..kept });
    }
    Ok(())
}

/// Converts a catalog change to an event. Returns `None` if the change is outside `root`, or if its
/// folder no longer exists.
fn change_to_event(
    from: &WatchedProject<'_>,
    root: &DrivePath,
    frontend: Frontend,
    change: &CatalogChange,
) -> Option<DriveEvent> {
    let drive = &from.project.drive;
    let child_path = |folder: NodeId, name: &Name| {
        let mut names = drive.path_of(folder).ok()?.names().to_vec();
        names.push(name.clone());
        Some(DrivePath::from(names))
    };
    let (make_event, node, path): (fn(NodeEvent) -> DriveEvent, _, _) = match change {
        CatalogChange::Linked { parent, name, node } => {
            (DriveEvent::Named, node, child_path(*parent, name)?)
        }
        CatalogChange::Unlinked { parent, name, node } => {
            (DriveEvent::Unnamed, node, child_path(*parent, name)?)
        }
        CatalogChange::Content(node) => (DriveEvent::Content, node, drive.path_of(*node).ok()?),
        CatalogChange::Attrs(node) => (DriveEvent::Attributes, node, drive.path_of(*node).ok()?),
        CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged => {
            return None;
        }
    };
    if !path.names().starts_with(root.names()) {
        return None;
    }

    let through = match frontend {
        Frontend::Mount => "mount",
        Frontend::Dav => "webdav",
        Frontend::Api => "server",
    };
    Some(make_event(NodeEvent {
        path: format!("{}{path}", from.prefix),
        node: node.0.to_string(),
        through: through.to_owned(),
    }))
}

/// The state of a device that was last reported to the client.
#[derive(Default)]
struct ReportedState {
    /// The project and the folder to which the client has limited its events.
    only: Option<(ProjectNumber, TransferTarget)>,
    transfers: Option<TransferList>,
    push: Option<PushEvent>,
    problems: Option<Vec<DeviceProblem>>,
    network_mode: Option<NetworkMode>,
}

impl ReportedState {
    /// Returns the longest time until the next poll.
    fn max_interval(&self) -> Duration {
        match &self.transfers {
            Some(list) if !list.transfers.is_empty() || list.unsent_changes > 0 => WAITING_INTERVAL,
            Some(list) if !list.pins.is_settled() => WAITING_INTERVAL,
            _ => IDLE_INTERVAL,
        }
    }

    /// Returns events for the changes since the last call.
    fn poll(&mut self, handler: &RequestHandler, device: &Device) -> Vec<DriveEvent> {
        let (only, target) = self.only.clone().unzip();

        let mut events = Vec::new();
        if let Ok(list) = handler.transfers_at(target.as_ref())
            && self.transfers.as_ref() != Some(&list)
        {
            self.transfers = Some(list.clone());
            events.push(DriveEvent::Transfers(Box::new(list)));
        }

        if let Ok(push) = push_event(device, only)
            && self.push.as_ref() != Some(&push)
        {
            self.push = Some(push.clone());
            events.push(DriveEvent::Push(push));
        }

        let problems = problems::list(device, only);
        if self.problems.as_ref() != Some(&problems) {
            self.problems = Some(problems.clone());
            events.push(DriveEvent::Problems { problems });
        }

        let network_mode = device.network_mode();
        if self.network_mode != Some(network_mode) {
            self.network_mode = Some(network_mode);
            events.push(DriveEvent::Link { link: network_mode });
        }
        events
    }
}

/// Sums up what the device, or `only` one of its projects, has not sent.
fn push_event(device: &Device, only: Option<ProjectNumber>) -> Result<PushEvent> {
    let mut total = PushEvent::default();
    if only.is_none() {
        total.changes = unsent_local_files(device).max(unsettled_folders(device, Path::new("/")));
    }
    for session in device.sessions() {
        if only.is_none_or(|only| only == session.number) {
            let status = session.pusher.status()?;
            total.changes += status.entries;
            total.sent_bytes += status.sent_bytes;
            total.error = total.error.or(status.stall_reason);
        }
    }
    Ok(total)
}

/// Returns up to [`MAX_FETCHES_PER_POLL`] states from `current` that differ from `reported`, and
/// records them in `reported`. Further changed nodes keep their old state in `reported`, so that a
/// later call returns them. Nodes that are not in `current` are removed from `reported`.
fn take_unreported<T: Clone + PartialEq>(
    reported: &mut HashMap<NodeId, T>,
    current: Vec<(NodeId, T)>,
) -> Vec<T> {
    let mut previously_reported = std::mem::take(reported);
    let mut updates = Vec::new();
    for (node, state) in current {
        let old = previously_reported.remove(&node);
        let has_changed = old.as_ref() != Some(&state);
        if has_changed && updates.len() < MAX_FETCHES_PER_POLL {
            updates.push(state.clone());
            reported.insert(node, state);
        } else if let Some(old) = old {
            reported.insert(node, old);
        }
    }
    updates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_subscriber_is_told_how_many_changes_it_missed() {
        let subscription = EventSubscription::default();
        let enqueue = |id| {
            let event = CommitEvent {
                frontend: Frontend::Dav,
                mount: 0,
                changes: &[CatalogChange::Content(NodeId(id))],
            };
            subscription.enqueue(ProjectNumber::HOME, &event);
        };
        (0..MAX_QUEUED_CHANGES as u64 + 17).for_each(enqueue);
        let EventQueue {
            changes, missed, ..
        } = subscription
            .next_batch(IDLE_INTERVAL)
            .expect("the listener is open");
        assert_eq!((changes.len(), missed), (MAX_QUEUED_CHANGES, 17));
        enqueue(1);
        let EventQueue {
            changes, missed, ..
        } = subscription
            .next_batch(IDLE_INTERVAL)
            .expect("the listener is open");
        assert_eq!(
            (changes.len(), missed),
            (1, 0),
            "later changes are delivered"
        );
        subscription.close();
        assert!(subscription.next_batch(IDLE_INTERVAL).is_none());
    }

    #[test]
    fn fetch_updates_are_reported_once() {
        let mut reported = HashMap::new();
        for state in ["queued", "done"] {
            let counts = [(); 4].map(|()| {
                let current = (0..2 * MAX_FETCHES_PER_POLL as u64 + 1)
                    .map(|id| (NodeId(id), state))
                    .collect();
                take_unreported(&mut reported, current).len()
            });
            assert_eq!(
                counts,
                [MAX_FETCHES_PER_POLL, MAX_FETCHES_PER_POLL, 1, 0],
                "{state}"
            );
        }
        assert!(
            take_unreported(&mut reported, Vec::new()).is_empty() && reported.is_empty(),
            "finished fetches are forgotten"
        );
    }
}
