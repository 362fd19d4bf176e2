//! Collects the states of a path. A file that an application saves every few seconds has hundreds
//! of thousands of states, so only a window around the requested state is kept in memory.

use super::VersionEntry;
use larder_core::Timestamp;

/// Number of states kept on each side of the requested state. No result page is longer than this.
const WINDOW_SIZE: usize = 2000;

/// Selects the state that [`History::restore`](crate::History::restore) restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest state that is not the current one.
    Latest,
    /// The state with this number.
    Version(u64),
    /// The state at this time. A folder's contents are rolled back to that time.
    At(Timestamp),
}

/// A window of a path's states around the requested state.
pub(super) struct StateWindow {
    wanted: RestorePoint,
    states: Vec<VersionEntry>,
    /// Number of user-visible versions among the older states that were dropped.
    dropped_versions: u64,
    /// The end times of the states that were thinned out.
    thinned: Vec<Timestamp>,
}

impl StateWindow {
    /// Creates an empty window around `wanted`. For [`RestorePoint::Latest`], the window is around
    /// the newest state.
    pub(super) fn around(wanted: RestorePoint) -> Self {
        Self {
            wanted,
            states: Vec::new(),
            dropped_versions: 0,
            thinned: Vec::new(),
        }
    }

    /// Returns true if no state was added.
    pub(super) fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// Adds a state. The states of each file must be added in order.
    pub(super) fn push(&mut self, state: VersionEntry) {
        self.states.push(state);
        // Trimming leaves up to two window sizes, so this sorts only once per `WINDOW_SIZE` states.
        if self.states.len() >= 3 * WINDOW_SIZE {
            self.drop_distant();
        }
    }

    /// Counts a state that was thinned out.
    pub(super) fn push_thinned(&mut self, state: &VersionEntry) {
        self.thinned.push(end_time(state));
    }

    /// Returns the states, sorted by end time.
    pub(super) fn into_sorted(mut self) -> Vec<VersionEntry> {
        self.drop_distant();
        self.states
    }

    /// Returns the states for display: sorted by end time, numbered, and with duplicates merged. A
    /// merged entry also spans the time during which its node was elsewhere, so do not use this
    /// list for lookups by time.
    pub(super) fn into_versions(mut self) -> Vec<VersionEntry> {
        self.drop_distant();
        let mut shown = merge_duplicates(self.states);
        for (number, state) in (self.dropped_versions + 1..).zip(&mut shown) {
            state.number = number;
        }

        self.thinned.sort_unstable();
        let mut counted = 0;
        for (index, state) in shown.iter_mut().enumerate() {
            let earlier = self.thinned.partition_point(|end| *end < end_time(state));
            // The entry before the window is unknown, and so is the size of that gap.
            if index > 0 || self.dropped_versions == 0 {
                state.thinned_before = (earlier - counted) as u64;
            }
            counted = earlier;
        }
        shown
    }

    /// Sorts the states, and drops the states that are far from the wanted state.
    fn drop_distant(&mut self) {
        self.states.sort_by_key(end_time);
        let wanted_position = match self.wanted {
            RestorePoint::Latest => self.states.len(),
            RestorePoint::Version(number) => {
                let version_count = usize::try_from(number.saturating_sub(self.dropped_versions))
                    .unwrap_or(usize::MAX);
                self.states
                    .chunk_by(is_same_version)
                    .take(version_count)
                    .map(<[_]>::len)
                    .sum::<usize>()
            }
            RestorePoint::At(time) => self.states.partition_point(|state| end_time(state) <= time),
        };
        self.states
            .truncate(wanted_position.saturating_add(WINDOW_SIZE));
        let dropped = wanted_position.saturating_sub(WINDOW_SIZE);
        if dropped > 0 {
            // The last dropped state and the first kept state may be the same user-visible version.
            let versions_through_first_kept =
                self.states[..=dropped].chunk_by(is_same_version).count() as u64;
            self.dropped_versions += versions_through_first_kept - 1;
            self.states.drain(..dropped);
        }
    }
}

/// Returns true if two adjacent states are the same user-visible version. This happens when a node
/// leaves the path and returns unchanged, or when the states between them were purged.
pub(super) fn is_same_version(state: &VersionEntry, next: &VersionEntry) -> bool {
    state.node.id == next.node.id && state.node.content == next.node.content
}

/// Merges adjacent states that are the same user-visible version.
fn merge_duplicates(states: Vec<VersionEntry>) -> Vec<VersionEntry> {
    let mut merged: Vec<VersionEntry> = Vec::with_capacity(states.len());
    for mut state in states {
        if let Some(last) = merged.pop_if(|last| is_same_version(last, &state)) {
            state.since = state.since.min(last.since);
        }
        merged.push(state);
    }
    merged
}

/// Returns the end time of a state. The current state sorts last.
fn end_time(state: &VersionEntry) -> Timestamp {
    state.until.unwrap_or(Timestamp(i64::MAX))
}
