//! The low watermark of active readers: how far back history may still be in use.
//!
//! A reader keeps the version that it started with. History that ended before the oldest reader
//! began can be purged; later history may be in use and must stay.

use larder_core::{NodeId, Timestamp};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

#[derive(Clone, Default)]
pub(crate) struct Horizon(Arc<Mutex<HorizonState>>);

/// The pins and the commits that protect versions.
#[derive(Default)]
struct HorizonState {
    last_id: u64,
    /// Pins, ordered by the time from which they protect versions.
    pins_by_time: BTreeSet<(Timestamp, u64)>,
    /// Each pin's current time, which `cover` may move back.
    pins: HashMap<u64, Timestamp>,
    /// The file of each pin that belongs to an open file.
    files: HashMap<u64, NodeId>,
    /// The times of commits that are in progress.
    pending: BTreeSet<(Timestamp, u64)>,
}

impl HorizonState {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn pin(&mut self, id: u64, time: Timestamp) {
        self.pins_by_time.insert((time, id));
        self.pins.insert(id, time);
    }

    fn unpin(&mut self, id: u64) {
        if let Some(time) = self.pins.remove(&id) {
            self.pins_by_time.remove(&(time, id));
        }
    }

    /// Moves pins back so that they protect the versions replaced by a commit at `at`. A commit can
    /// be earlier than a pin if the clock was set back.
    fn cover(&mut self, at: Timestamp) {
        while let Some(&(time, id)) = self.pins_by_time.last()
            && time > at
        {
            self.unpin(id);
            self.pin(id, at);
        }
    }
}

/// Protects versions from being purged. While the pin exists, every version that has been current
/// since the pin was taken is retained.
pub struct SnapshotPin {
    horizon: Horizon,
    id: u64,
}

/// A commit in progress. The version that it replaces is recorded as ending at the commit's time,
/// but readers can still open that version until the commit has been applied.
pub(crate) struct PendingCommit<'a> {
    horizon: &'a Horizon,
    key: (Timestamp, u64),
}

impl PendingCommit<'_> {
    /// Returns the time of the commit.
    pub(crate) fn at(&self) -> Timestamp {
        self.key.0
    }
}

impl Horizon {
    /// Pins all versions that are current now, and the versions that commits in progress are about
    /// to replace.
    pub(crate) fn pin(&self, now: impl FnOnce() -> Timestamp) -> SnapshotPin {
        let mut state = self.0.lock();
        let now = now();
        let at = state
            .pending
            .first()
            .map_or(now, |(oldest, _)| now.min(*oldest));
        let id = state.next_id();
        state.pin(id, at);
        SnapshotPin {
            horizon: self.clone(),
            id,
        }
    }

    /// Like [`Horizon::pin`], and lists `file` as open until the pin is dropped.
    pub(crate) fn pin_file(&self, file: NodeId, now: impl FnOnce() -> Timestamp) -> SnapshotPin {
        let pin = self.pin(now);
        self.0.lock().files.insert(pin.id, file);
        pin
    }

    /// Returns the open files, each with the time of its oldest pin.
    pub(crate) fn open_files(&self) -> HashMap<NodeId, Timestamp> {
        let state = self.0.lock();
        let mut files = HashMap::new();
        for (time, id) in &state.pins_by_time {
            if let Some(file) = state.files.get(id) {
                files.entry(*file).or_insert(*time);
            }
        }
        files
    }

    /// Assigns a commit its timestamp, and registers it as in progress until the guard is dropped.
    pub(crate) fn begin(&self, now: impl FnOnce() -> Timestamp) -> PendingCommit<'_> {
        let mut state = self.0.lock();
        let at = now();
        let key = (at, state.next_id());
        state.cover(at);
        state.pending.insert(key);
        PendingCommit { horizon: self, key }
    }

    /// Returns true if a commit with a timestamp up to `time` is in progress.
    pub(crate) fn has_pending_until(&self, time: Timestamp) -> bool {
        self.0
            .lock()
            .pending
            .first()
            .is_some_and(|(oldest, _)| *oldest <= time)
    }

    /// Returns the earlier of `limit` and the start of the oldest pin.
    pub(crate) fn cap(&self, limit: Timestamp) -> Timestamp {
        let state = self.0.lock();
        state
            .pins_by_time
            .first()
            .map_or(limit, |(oldest, _)| limit.min(*oldest))
    }
}

impl Drop for SnapshotPin {
    fn drop(&mut self) {
        let mut state = self.horizon.0.lock();
        state.unpin(self.id);
        state.files.remove(&self.id);
    }
}

impl Drop for PendingCommit<'_> {
    fn drop(&mut self) {
        self.horizon.0.lock().pending.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_covers_commits_in_progress() {
        let horizon = Horizon::default();
        let end = Timestamp(10);
        let slow = horizon.begin(|| Timestamp(3));
        assert_eq!((slow.at(), horizon.cap(end)), (Timestamp(3), end));
        assert!(
            horizon.has_pending_until(Timestamp(3)) && !horizon.has_pending_until(Timestamp(2))
        );
        let hold = horizon.pin(|| Timestamp(5));
        drop(slow);
        assert_eq!(
            horizon.cap(end),
            Timestamp(3),
            "the pin protects the replaced version"
        );
        drop(hold);
        let hold = horizon.pin(|| Timestamp(6));
        assert_eq!(horizon.cap(end), Timestamp(6));
        drop(hold);
        assert_eq!(horizon.cap(end), end);
    }

    #[test]
    fn pin_covers_commits_after_the_clock_is_set_back() {
        let horizon = Horizon::default();
        let first = horizon.pin(|| Timestamp(5));
        let second = horizon.pin(|| Timestamp(8));
        drop(horizon.begin(|| Timestamp(6)));
        assert_eq!(horizon.cap(Timestamp(10)), Timestamp(5));
        drop(first);
        assert_eq!(
            horizon.cap(Timestamp(10)),
            Timestamp(6),
            "the second pin protects the replaced version"
        );
        drop(horizon.begin(|| Timestamp(-3)));
        assert_eq!(horizon.cap(Timestamp(10)), Timestamp(-3));
        drop(second);
        assert_eq!(horizon.cap(Timestamp(10)), Timestamp(10));
    }
}
