//! Single-flight requests for the contents of folders. Also detects the parts of a response that
//! the change feed has superseded.

use larder_core::{Error, Name, Node, NodeId, Result};
use larder_device_proto::RemoteChange;
use larder_store::CatalogChange;
use parking_lot::{Condvar, Mutex};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The longest time that a caller waits for other requests about the same folder.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Maximum number of negative lookups tracked. Beyond this, callers are notified of every new name.
const MAX_MISSES: usize = 65_536;
/// Maximum number of names and nodes tracked per request. If the feed reports more, the response
/// counts as superseded.
const MAX_REPORTED: usize = 16_384;

/// What the feed has reported since a request about a folder began.
#[derive(Default)]
struct FeedReports {
    /// Names in the folder.
    names: HashSet<Name>,
    /// The last versions of nodes that may have a name in the folder.
    versions: HashMap<NodeId, u64>,
    /// Whether the feed reported more than [`MAX_REPORTED`] items, so that the earliest were
    /// dropped.
    is_incomplete: bool,
}

impl FeedReports {
    fn enforce_limit(&mut self) {
        if self.names.len() + self.versions.len() > MAX_REPORTED {
            *self = Self {
                is_incomplete: true,
                ..Self::default()
            };
        }
    }
}

#[derive(Default)]
struct FlightState {
    /// Folders with a request in progress.
    folders: HashMap<NodeId, FeedReports>,
    /// Names that were reported missing to callers, in folders that are not fully known.
    misses: HashSet<(NodeId, Name)>,
    misses_overflowed: bool,
}

impl FlightState {
    /// Records the version of a node for each folder that may contain it.
    fn record_version(&mut self, node: &Node) {
        // A node with several hard links records only its newest name, so it may also be in any
        // other folder.
        let may_have_other_names = !node.is_folder() && (node.nlink > 1 || node.name.is_none());
        for (folder, reported) in &mut self.folders {
            if may_have_other_names || *folder == node.parent {
                reported.versions.insert(node.id, node.version);
                reported.enforce_limit();
            }
        }
    }
}

/// The requests in progress, at most one per folder.
pub(super) struct SingleFlight {
    state: Mutex<FlightState>,
    finished: Condvar,
    max_wait: Duration,
}

impl Default for SingleFlight {
    fn default() -> Self {
        Self::with_deadline(MAX_WAIT)
    }
}

/// The exclusive right to query a folder. Dropping it admits the next caller.
pub(super) struct FlightGuard<'a> {
    single_flight: &'a SingleFlight,
    pub(super) folder: NodeId,
}

impl SingleFlight {
    /// Creates an instance whose callers wait for up to `deadline`, or [`MAX_WAIT`] if that is
    /// shorter.
    pub(super) fn with_deadline(deadline: Duration) -> Self {
        Self {
            state: Mutex::default(),
            finished: Condvar::new(),
            max_wait: deadline.min(MAX_WAIT),
        }
    }

    /// Waits until no other caller is querying `folder`.
    ///
    /// # Errors
    /// `Unavailable` if the other requests take too long.
    pub(super) fn acquire(&self, folder: NodeId) -> Result<FlightGuard<'_>> {
        let mut state = self.state.lock();
        let is_in_flight = |state: &mut FlightState| state.folders.contains_key(&folder);
        if self
            .finished
            .wait_while_for(&mut state, is_in_flight, self.max_wait)
            .timed_out()
        {
            return Err(Error::unavailable("the server did not respond in time"));
        }
        state.folders.insert(folder, FeedReports::default());
        Ok(FlightGuard {
            single_flight: self,
            folder,
        })
    }

    /// Like [`SingleFlight::acquire`], but returns `None` instead of waiting.
    pub(super) fn try_acquire(&self, folder: NodeId) -> Option<FlightGuard<'_>> {
        let mut state = self.state.lock();
        if state.folders.contains_key(&folder) {
            return None;
        }
        state.folders.insert(folder, FeedReports::default());
        Some(FlightGuard {
            single_flight: self,
            folder,
        })
    }

    /// Records names and nodes that the feed reported, for callers whose response may be older.
    pub(super) fn record_feed_changes(&self, changes: &[RemoteChange]) {
        let mut state = self.state.lock();
        for change in changes {
            if let RemoteChange::Name { parent, name, .. } = change
                && let Some(reported) = state.folders.get_mut(parent)
            {
                reported.names.insert(name.clone());
                reported.enforce_limit();
            }
            if let RemoteChange::Node(remote)
            | RemoteChange::Name {
                node: Some(remote), ..
            } = change
            {
                state.record_version(&remote.node);
            }
        }
    }

    /// Records a lookup that may find nothing, since the caller may cache that result.
    pub(super) fn record_miss(&self, folder: NodeId, name: &Name) {
        let mut state = self.state.lock();
        if state.misses.len() >= MAX_MISSES {
            state.misses = HashSet::new();
            state.misses_overflowed = true;
        }
        if !state.misses_overflowed {
            state.misses.insert((folder, name.clone()));
        }
    }

    /// Records that the name exists.
    pub(super) fn clear_miss(&self, folder: NodeId, name: &Name) {
        self.state.lock().misses.remove(&(folder, name.clone()));
    }

    /// Keeps only the changes that affect something callers have already seen. A new name counts
    /// only if it was looked up before, replaces another node, or `affects_rules`.
    pub(super) fn filter_observed(
        &self,
        changes: Vec<CatalogChange>,
        affects_rules: impl Fn(&CatalogChange) -> bool,
    ) -> Vec<CatalogChange> {
        let mut state = self.state.lock();
        let mut unlinked_names = HashSet::new();
        for change in &changes {
            if let CatalogChange::Unlinked { parent, name, .. } = change {
                unlinked_names.insert((*parent, name.clone()));
            }
        }

        let mut observed = Vec::new();
        for change in changes {
            if let CatalogChange::Linked { parent, name, .. } = &change {
                let location = (*parent, name.clone());
                let was_missed = state.misses.remove(&location);
                let was_seen =
                    was_missed || state.misses_overflowed || unlinked_names.contains(&location);
                if !was_seen && !affects_rules(&change) {
                    continue;
                }
            }
            observed.push(change);
        }
        observed
    }
}

impl FlightGuard<'_> {
    /// Returns true if the feed has reported a newer state of a node than the response `changes`,
    /// or has reported too much to tell.
    ///
    /// This check is needed because the mirror ignores feed updates for nodes that it does not know
    /// yet, and would then store the older state from the response. The same applies to a node that
    /// has since been marked stale.
    pub(super) fn is_superseded(&self, changes: &[RemoteChange]) -> bool {
        let state = self.single_flight.state.lock();
        let Some(reported) = state.folders.get(&self.folder) else {
            return false;
        };
        let is_old = |change: &RemoteChange| match change {
            RemoteChange::Name {
                name,
                node: Some(remote),
                ..
            } if !reported.names.contains(name) => reported
                .versions
                .get(&remote.node.id)
                .is_some_and(|newest| *newest > remote.node.version),
            _ => false,
        };
        reported.is_incomplete || changes.iter().any(is_old)
    }

    /// Removes from a response the names that the feed has since reported, because the feed is at
    /// least as recent.
    pub(super) fn drop_superseded(&self, changes: &mut Vec<RemoteChange>) {
        let reported = self
            .single_flight
            .state
            .lock()
            .folders
            .get_mut(&self.folder)
            .map(std::mem::take);
        let reported = reported.unwrap_or_default();
        changes.retain(|change| match change {
            RemoteChange::Name { parent, name, .. } => {
                *parent != self.folder || !reported.names.contains(name)
            }
            _ => true,
        });
    }
}

impl Drop for FlightGuard<'_> {
    fn drop(&mut self) {
        self.single_flight.state.lock().folders.remove(&self.folder);
        self.single_flight.finished.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_another_caller_ends_at_the_deadline() {
        let single_flight = SingleFlight::with_deadline(Duration::from_millis(1));
        assert_eq!(single_flight.max_wait, Duration::from_millis(1));
        let _flight = single_flight
            .acquire(NodeId::ROOT)
            .expect("no other caller is querying the folder");
        assert!(single_flight.acquire(NodeId::ROOT).is_err());
    }

    #[test]
    fn response_is_superseded_after_too_many_changes() {
        let folder = NodeId::ROOT;
        let single_flight = SingleFlight::default();
        let flight = single_flight
            .acquire(folder)
            .expect("no other caller is querying the folder");
        let change = |number: usize| {
            let name = Name::new(number.to_string()).expect("the name is valid");
            RemoteChange::Name {
                parent: folder,
                name,
                node: None,
            }
        };
        let changes: Vec<RemoteChange> = (0..=MAX_REPORTED).map(change).collect();
        let (last, others) = changes.split_last().expect("there are some");
        single_flight.record_feed_changes(others);
        assert!(!flight.is_superseded(&[]));
        single_flight.record_feed_changes(std::slice::from_ref(last));
        assert!(flight.is_superseded(&[]));
        assert!(
            single_flight.state.lock().folders[&folder].names.is_empty(),
            "they are forgotten"
        );
        drop(flight);
        let next = single_flight
            .acquire(folder)
            .expect("no other caller is querying the folder");
        assert!(!next.is_superseded(&[]));
    }
}
