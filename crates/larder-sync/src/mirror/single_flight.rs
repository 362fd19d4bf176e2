//! Single-flight requests for the contents of folders. Finds the parts of a response that the change feed has
//! overtaken.

use larder_core::{Error, Name, Node, NodeId, Result};
use larder_protocol::RemoteChange;
use larder_store::CatalogChange;
use parking_lot::{Condvar, Mutex};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// Time limit for a caller that waits for other requests about the same folder.
const WAIT: Duration = Duration::from_secs(30);
/// The most missing names that are remembered. Beyond that, callers are notified of every new name.
const MISSED_MAX: usize = 65_536;
/// The most names and nodes that are remembered for a request. If the feed reports more, its response counts
/// as overtaken.
const REPORTED_MAX: usize = 16_384;

/// What the feed has reported since a request about a folder began.
#[derive(Default)]
struct Reported {
    /// Names in the folder.
    names: HashSet<Name>,
    /// The last versions of nodes that may have a name in the folder.
    versions: HashMap<NodeId, u64>,
    /// True if there were more than [`REPORTED_MAX`], of which the first were forgotten.
    is_incomplete: bool,
}

impl Reported {
    fn limit(&mut self) {
        if self.names.len() + self.versions.len() > REPORTED_MAX {
            *self = Self { is_incomplete: true, ..Self::default() };
        }
    }
}

#[derive(Default)]
struct FlightState {
    /// Folders with a request in progress.
    folders: HashMap<NodeId, Reported>,
    /// Names that were reported missing to callers, in folders that are not fully known.
    missed: HashSet<(NodeId, Name)>,
    missed_all: bool,
}

impl FlightState {
    /// Records the version of a node for each folder that may contain it.
    fn note_version(&mut self, node: &Node) {
        // Of several names, the node has only the newest.
        let has_others = !node.is_folder() && (node.nlink > 1 || node.name.is_none());
        for (folder, reported) in &mut self.folders {
            if has_others || *folder == node.parent {
                reported.versions.insert(node.id, node.version);
                reported.limit();
            }
        }
    }
}

/// The requests in progress, at most one per folder.
#[derive(Default)]
pub(super) struct SingleFlight {
    state: Mutex<FlightState>,
    answered: Condvar,
}

/// The exclusive right to ask about a folder; dropping it admits the next caller.
pub(super) struct Turn<'a> {
    single_flight: &'a SingleFlight,
    folder: NodeId,
}

impl SingleFlight {
    /// Waits until no other caller asks about `folder`.
    ///
    /// # Errors
    /// `Unavailable` if the other requests take too long.
    pub(super) fn turn(&self, folder: NodeId) -> Result<Turn<'_>> {
        let mut state = self.state.lock();
        let others = |state: &mut FlightState| state.folders.contains_key(&folder);
        if self.answered.wait_while_for(&mut state, others, WAIT).timed_out() {
            return Err(Error::unavailable("the server did not answer in time"));
        }
        state.folders.insert(folder, Reported::default());
        Ok(Turn { single_flight: self, folder })
    }

    /// Records names and nodes that the feed reported, for callers whose response may be older.
    pub(super) fn note_news(&self, news: &[RemoteChange]) {
        let mut state = self.state.lock();
        for change in news {
            if let RemoteChange::Name { parent, name, .. } = change
                && let Some(reported) = state.folders.get_mut(parent)
            {
                reported.names.insert(name.clone());
                reported.limit();
            }
            if let RemoteChange::Node(remote) | RemoteChange::Name { node: Some(remote), .. } = change {
                state.note_version(&remote.node);
            }
        }
    }

    /// Records that a name is asked for and may be missing, which the caller may cache.
    pub(super) fn missed(&self, folder: NodeId, name: &Name) {
        let mut state = self.state.lock();
        if state.missed.len() >= MISSED_MAX {
            state.missed = HashSet::new();
            state.missed_all = true;
        }
        if !state.missed_all {
            state.missed.insert((folder, name.clone()));
        }
    }

    /// Records that the name exists.
    pub(super) fn found(&self, folder: NodeId, name: &Name) {
        self.state.lock().missed.remove(&(folder, name.clone()));
    }

    /// Returns the changes to nodes that were visible before. A new name is one of them only if it was asked
    /// for, or replaces another node.
    pub(super) fn visible_before(&self, changes: Vec<CatalogChange>) -> Vec<CatalogChange> {
        let mut state = self.state.lock();
        let mut renamed = HashSet::new();
        for change in &changes {
            if let CatalogChange::Unnamed { parent, name, .. } = change {
                renamed.insert((*parent, name.clone()));
            }
        }
        let was_seen = |change: &CatalogChange| match change {
            CatalogChange::Named { parent, name, .. } => {
                let place = (*parent, name.clone());
                state.missed.remove(&place) || state.missed_all || renamed.contains(&place)
            }
            _ => true,
        };
        changes.into_iter().filter(was_seen).collect()
    }
}

impl Turn<'_> {
    /// Returns true if the feed has reported a newer state of a node than `news`, which come from a
    /// response, or so much that this is unknown. The mirror ignores the feed's state of a node that it does
    /// not know yet. It would then take the older state from the response, as it would for a node that was
    /// marked as stale since.
    pub(super) fn is_overtaken(&self, news: &[RemoteChange]) -> bool {
        let state = self.single_flight.state.lock();
        let Some(reported) = state.folders.get(&self.folder) else { return false };
        let is_old = |change: &RemoteChange| match change {
            RemoteChange::Name { name, node: Some(remote), .. } if !reported.names.contains(name) => {
                reported.versions.get(&remote.node.id).is_some_and(|newest| *newest > remote.node.version)
            }
            _ => false,
        };
        reported.is_incomplete || news.iter().any(is_old)
    }

    /// Removes the names from a response that the feed has reported since: the feed is at least as new.
    pub(super) fn drop_overtaken(&self, news: &mut Vec<RemoteChange>) {
        let reported = self.single_flight.state.lock().folders.get_mut(&self.folder).map(std::mem::take);
        let reported = reported.unwrap_or_default();
        news.retain(|change| match change {
            RemoteChange::Name { parent, name, .. } => {
                *parent != self.folder || !reported.names.contains(name)
            }
            _ => true,
        });
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.single_flight.state.lock().folders.remove(&self.folder);
        self.single_flight.answered.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_as_overtaken_after_too_many_changes() {
        let folder = NodeId::ROOT;
        let single_flight = SingleFlight::default();
        let turn = single_flight.turn(folder).expect("no other caller has the turn");
        let change = |number: usize| {
            let name = Name::new(number.to_string()).expect("the name is valid");
            RemoteChange::Name { parent: folder, name, node: None }
        };
        let changes: Vec<RemoteChange> = (0..=REPORTED_MAX).map(change).collect();
        let (last, others) = changes.split_last().expect("there are some");
        single_flight.note_news(others);
        assert!(!turn.is_overtaken(&[]));
        single_flight.note_news(std::slice::from_ref(last));
        assert!(turn.is_overtaken(&[]));
        assert!(single_flight.state.lock().folders[&folder].names.is_empty(), "they are forgotten");
        drop(turn);
        let next = single_flight.turn(folder).expect("no other caller has the turn");
        assert!(!next.is_overtaken(&[]));
    }
}
