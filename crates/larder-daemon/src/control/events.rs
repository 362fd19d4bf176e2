//! Streams events for `larder admin events`: changes in a drive, and the progress of fetches and pushes.
//!
//! Each commit puts its changes into a bounded queue. The listener's own thread looks up their paths and
//! sends them, as fast as the client reads. A client that is too slow gets the number of changes that it
//! missed.

use super::fetches::{self, TransferAnswer};
use crate::drive::open_drive::OpenDrive;
use larder_core::{DrivePath, Name, NodeId, Result};
use larder_drive::fetch::FileFetch;
use larder_drive::{Door, Drive};
use larder_policy::NetworkMode;
use larder_store::CatalogChange;
use larder_sync::PushStatus;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of changes in the queue of a slow listener. Further ones are only counted.
const CHANGES_MAX: usize = 4096;
/// Interval at which the progress of fetches and pushes is checked.
const LOOK: Duration = Duration::from_millis(500);
/// Maximum number of fetches that one check reports. The next check reports the others.
const FETCHES_MAX: usize = 10_000;

/// An event, as `larder admin events` prints it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum DriveEvent {
    /// The subscription is active: no later change is missed.
    Ready,
    /// The client was too slow and missed this number of changes.
    Missed { changes: u64 },
    /// A name leads to a node now.
    Named(NodeEvent),
    /// A name is gone.
    Unnamed(NodeEvent),
    /// The content of a node changed.
    Content(NodeEvent),
    /// Attributes of a node changed.
    Attributes(NodeEvent),
    /// The progress of a fetch changed.
    Fetch(Box<TransferAnswer>),
    /// The outbox changed.
    Push(PushEvent),
    /// The network mode changed.
    Link { link: NetworkMode },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEvent {
    pub path: String,
    /// The id of the node, decimal.
    pub node: String,
    /// The door through which the change came.
    pub through: String,
}

/// The state of the outbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushEvent {
    /// Changes that are not sent.
    pub changes: u64,
    /// Bytes sent since the start.
    pub sent_bytes: u64,
    /// Why the changes wait.
    pub trouble: Option<String>,
}

#[derive(Default)]
pub struct EventSubscription {
    pending: Mutex<EventQueue>,
    arrived: Condvar,
}

#[derive(Default)]
struct EventQueue {
    changes: VecDeque<(Door, CatalogChange)>,
    missed: u64,
    ended: bool,
}

impl EventSubscription {
    /// Makes [`send_events`] return.
    pub fn end(&self) {
        self.pending.lock().ended = true;
        self.arrived.notify_all();
    }

    fn enqueue(&self, door: Door, changes: &[CatalogChange]) {
        let mut pending = self.pending.lock();
        for change in changes {
            if pending.changes.len() < CHANGES_MAX {
                pending.changes.push_back((door, change.clone()));
            } else {
                pending.missed += 1;
            }
        }
        self.arrived.notify_all();
    }

    /// Waits for changes, at most until the next progress check is due. Returns `None` at the end.
    fn next(&self) -> Option<(VecDeque<(Door, CatalogChange)>, u64)> {
        let mut pending = self.pending.lock();
        let idle = |pending: &mut EventQueue| pending.changes.is_empty() && !pending.ended;
        self.arrived.wait_while_for(&mut pending, idle, LOOK);
        let missed = std::mem::take(&mut pending.missed);
        (!pending.ended).then(|| (std::mem::take(&mut pending.changes), missed))
    }
}

/// Sends events at and below `top`, until `listener` is ended or `send` returns false because the client is
/// gone.
///
/// # Errors
/// `NotFound` if the path does not exist; errors of the index.
pub fn send_events(
    opened: &OpenDrive,
    top: &DrivePath,
    listener: &Arc<EventSubscription>,
    send: &mut dyn FnMut(DriveEvent) -> bool,
) -> Result<()> {
    opened.drive.resolve(top)?;
    let subscriber = listener.clone();
    let enqueue = move |event: &larder_drive::CommitEvent<'_>| subscriber.enqueue(event.door, event.changes);
    let _subscription = opened.drive.subscribers().subscribe(Box::new(enqueue), None);
    let mut going = ReportedState::read(opened, top);
    // The subscription is active, so no later change is missed.
    if !send(DriveEvent::Ready) {
        return Ok(());
    }
    while let Some((changes, missed)) = listener.next() {
        let changes =
            changes.into_iter().filter_map(|(door, change)| changed(&opened.drive, top, door, &change));
        let left_out = (missed > 0).then_some(DriveEvent::Missed { changes: missed });
        let all = changes.chain(left_out).chain(going.poll(opened, top));
        for event in all {
            if !send(event) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Describes a change. Returns `None` if it is outside `top`, or if its folder no longer exists.
fn changed(drive: &Drive, top: &DrivePath, door: Door, change: &CatalogChange) -> Option<DriveEvent> {
    let below = |folder: NodeId, name: &Name| {
        let mut names = drive.path_of(folder).ok()?.names().to_vec();
        names.push(name.clone());
        Some(DrivePath::from(names))
    };
    let (kind, node, path): (fn(NodeEvent) -> DriveEvent, _, _) = match change {
        CatalogChange::Named { parent, name, node } => (DriveEvent::Named, node, below(*parent, name)?),
        CatalogChange::Unnamed { parent, name, node } => (DriveEvent::Unnamed, node, below(*parent, name)?),
        CatalogChange::Content(node) => (DriveEvent::Content, node, drive.path_of(*node).ok()?),
        CatalogChange::Attrs(node) => (DriveEvent::Attributes, node, drive.path_of(*node).ok()?),
        CatalogChange::Record { .. } | CatalogChange::Lock(_) => return None,
    };
    let through = match door {
        Door::Mount => "mount",
        Door::Dav => "webdav",
        Door::Api => "server",
    };
    let event = NodeEvent { path: path.to_string(), node: node.0.to_string(), through: through.to_owned() };
    path.names().starts_with(top.names()).then(|| kind(event))
}

/// The state of transfers that was reported last.
#[derive(Default)]
struct ReportedState {
    fetches: HashMap<NodeId, FileFetch>,
    push: Option<PushEvent>,
    link: Option<NetworkMode>,
}

impl ReportedState {
    /// Returns the state at the start. Fetches that ended earlier are not news.
    fn read(opened: &OpenDrive, top: &DrivePath) -> Self {
        let mut files = fetches::below(&opened.drive, top).unwrap_or_default();
        files.retain(|file| file.progress.state.has_ended());
        let fetches = files.into_iter().map(|file| (file.node, file)).collect();
        Self { fetches, ..Self::default() }
    }

    /// Returns events for the changes since the last call.
    fn poll(&mut self, opened: &OpenDrive, top: &DrivePath) -> Vec<DriveEvent> {
        let mut events = Vec::new();
        let Some(sync) = opened.sync() else { return events };
        if let Ok(files) = fetches::below(&opened.drive, top) {
            let files = files.into_iter().map(|file| (file.node, file)).collect();
            let news = unreported(&mut self.fetches, files);
            events.extend(
                news.iter().map(|file| DriveEvent::Fetch(Box::new(fetches::progress(&opened.drive, file)))),
            );
        }
        if let Ok(PushStatus { entries, sent_bytes, trouble, .. }) = sync.pusher.status() {
            let push = Some(PushEvent { changes: entries, sent_bytes, trouble });
            if push != self.push {
                events.extend(push.clone().map(DriveEvent::Push));
                self.push = push;
            }
        }
        let link = sync.network_mode();
        if self.link.replace(link) != Some(link) {
            events.push(DriveEvent::Link { link });
        }
        events
    }
}

/// Returns the states in `now` that differ from those in `reported`, at most [`FETCHES_MAX`], and adds them
/// there.
fn unreported<T: Clone + PartialEq>(reported: &mut HashMap<NodeId, T>, now: Vec<(NodeId, T)>) -> Vec<T> {
    let mut before = std::mem::take(reported);
    let mut news = Vec::new();
    for (node, state) in now {
        let old = before.remove(&node);
        if old.as_ref() == Some(&state) || news.len() == FETCHES_MAX {
            reported.extend(old.map(|old| (node, old)));
        } else {
            news.push(state.clone());
            reported.insert(node, state);
        }
    }
    news
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_listener_gets_the_number_of_missed_changes() {
        let listener = EventSubscription::default();
        (0..CHANGES_MAX as u64 + 17)
            .for_each(|id| listener.enqueue(Door::Dav, &[CatalogChange::Content(NodeId(id))]));
        let (changes, missed) = listener.next().expect("the listener is open");
        assert_eq!((changes.len(), missed), (CHANGES_MAX, 17));
        listener.enqueue(Door::Dav, &[CatalogChange::Content(NodeId(1))]);
        let (changes, missed) = listener.next().expect("the listener is open");
        assert_eq!((changes.len(), missed), (1, 0), "later changes arrive again");
        listener.end();
        assert!(listener.next().is_none());
    }

    #[test]
    fn each_change_of_a_fetch_is_reported_once() {
        let mut reported = HashMap::new();
        for state in ["queued", "done"] {
            let counts = [(); 4].map(|()| {
                let now = (0..2 * FETCHES_MAX as u64 + 1).map(|id| (NodeId(id), state)).collect();
                unreported(&mut reported, now).len()
            });
            assert_eq!(counts, [FETCHES_MAX, FETCHES_MAX, 1, 0], "{state}");
        }
        assert!(unreported(&mut reported, Vec::new()).is_empty() && reported.is_empty(), "all are forgotten");
    }
}
