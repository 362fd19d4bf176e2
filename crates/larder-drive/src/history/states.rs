//! Collects the states of a path. A file that a program saves every few seconds has hundreds of thousands, so
//! memory only holds those around the wanted one.

use super::VersionEntry;
use larder_core::Timestamp;

/// How many states are kept before the wanted one, and how many after it. No page of a list is longer.
const KEPT_MAX: usize = 2000;

/// Selects the state that [`History::restore`](crate::History::restore) brings back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest state that is not the current one.
    Latest,
    /// The state with this number.
    Version(u64),
    /// The state at this time. A folder gets back the contents that it had then.
    At(Timestamp),
}

/// The states of a path around a wanted one.
pub(super) struct States {
    wanted: RestorePoint,
    states: Vec<VersionEntry>,
    /// How many versions the older states that were dropped would be for a user.
    older: u64,
}

impl States {
    /// Creates an empty collection. The newest state is wanted for [`RestorePoint::Latest`].
    pub(super) fn around(wanted: RestorePoint) -> Self {
        Self { wanted, states: Vec::new(), older: 0 }
    }

    /// Returns true if no state was added.
    pub(super) fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// Adds a state. Those of one file come in order.
    pub(super) fn push(&mut self, state: VersionEntry) {
        self.states.push(state);
        if self.states.len() >= 3 * KEPT_MAX {
            self.drop_distant();
        }
    }

    /// Returns the states, sorted by their ends.
    pub(super) fn sorted(mut self) -> Vec<VersionEntry> {
        self.drop_distant();
        self.states
    }

    /// Returns the state that was current at `time`. If two states seem to overlap, returns the one that
    /// ended first, because the other one replaced it.
    pub(super) fn current_at(self, time: Timestamp) -> Option<VersionEntry> {
        self.sorted()
            .into_iter()
            .find(|state| state.since <= time && state.until.is_none_or(|until| until > time))
    }

    /// Returns the states as a user sees them, sorted by their ends: numbered, and without repetitions. A
    /// merged entry also spans the time that its node was away, so this list is wrong for lookups by time.
    pub(super) fn shown(mut self) -> Vec<VersionEntry> {
        self.drop_distant();
        let mut shown = merged(self.states);
        for (number, state) in (self.older + 1..).zip(&mut shown) {
            state.number = number;
        }
        shown
    }

    /// Sorts the states, and drops those that are far from the wanted one.
    fn drop_distant(&mut self) {
        self.states.sort_by_key(end_of);
        let before = match self.wanted {
            RestorePoint::Latest => self.states.len(),
            RestorePoint::Version(number) => {
                let shown = usize::try_from(number.saturating_sub(self.older)).unwrap_or(usize::MAX);
                self.states.chunk_by(is_unchanged).take(shown).map(<[_]>::len).sum::<usize>()
            }
            RestorePoint::At(time) => self.states.partition_point(|state| end_of(state) <= time),
        };
        self.states.truncate(before.saturating_add(KEPT_MAX));
        let dropped = before.saturating_sub(KEPT_MAX);
        if dropped > 0 {
            // The last one that goes and the first one that stays may be one for a user.
            self.older += self.states[..=dropped].chunk_by(is_unchanged).count() as u64 - 1;
            self.states.drain(..dropped);
        }
    }
}

/// Returns true if two states are one for a user: a node may have left the path for a while and come back
/// unchanged, or what was between them was purged.
pub(super) fn is_unchanged(one: &VersionEntry, next: &VersionEntry) -> bool {
    one.node.id == next.node.id && one.node.content == next.node.content
}

/// Merges neighbours that are one for a user.
fn merged(states: Vec<VersionEntry>) -> Vec<VersionEntry> {
    let mut ordered: Vec<VersionEntry> = Vec::with_capacity(states.len());
    for mut state in states {
        if let Some(last) = ordered.pop_if(|last| is_unchanged(last, &state)) {
            state.since = state.since.min(last.since);
        }
        ordered.push(state);
    }
    ordered
}

/// Returns the end of a state. The present one ends last.
fn end_of(state: &VersionEntry) -> Timestamp {
    state.until.unwrap_or(Timestamp(i64::MAX))
}
