//! Decides a folder's mtime. A new mtime, whether set by a user or caused by a change inside the
//! folder, propagates to the other side. If both sides have a new mtime, the later one wins.
//!
//! Changes made by the sync run itself must not count, so the run restores the folder's mtime
//! afterward.

use crate::conflict::Side;
use larder_core::Timestamp;
use serde::{Deserialize, Serialize};

/// The modification times of a folder on both sides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderTimes {
    wanted: Timestamp,
    /// The mtime last seen on each side. It may differ from `wanted` if the file system rounds
    /// times.
    seen: [Timestamp; 2],
    /// For each side, whether the wanted mtime still has to be applied.
    #[serde(rename = "is_late")]
    needs_update: [bool; 2],
}

impl FolderTimes {
    /// Returns the times of a folder that has `time` on both sides.
    pub fn equal(time: Timestamp) -> Self {
        Self {
            wanted: time,
            seen: [time; 2],
            needs_update: [false; 2],
        }
    }

    /// Returns the time that both sides should have.
    pub fn wanted(&self) -> Timestamp {
        self.wanted
    }

    /// Returns the mtime last seen on a side.
    pub fn seen(&self, side: Side) -> Timestamp {
        self.seen[side as usize]
    }

    /// Returns true if the wanted mtime still has to be applied to a side.
    pub fn needs_update(&self, side: Side) -> bool {
        self.needs_update[side as usize]
    }

    /// Records the current local and remote mtimes. `None` means unknown or unchanged.
    pub fn observe(&mut self, mtimes: [Option<Timestamp>; 2]) {
        let changed_time = |side: Side| match mtimes[side as usize] {
            Some(mtime) if mtime != self.seen(side) => Some(mtime),
            // The previous change has not reached the other side yet.
            _ if self.needs_update(side.other()) => Some(self.wanted),
            _ => None,
        };
        let Some(newest) = changed_time(Side::Local).max(changed_time(Side::Remote)) else {
            return;
        };
        self.wanted = newest;
        for (side, mtime) in mtimes.into_iter().enumerate() {
            self.seen[side] = mtime.unwrap_or(self.seen[side]);
            self.needs_update[side] = self.seen[side] != newest;
        }
    }

    /// Records that the wanted mtime was applied to a side. `reported` is the mtime that the side
    /// now reports, which may be rounded.
    pub fn record_applied(&mut self, side: Side, reported: Timestamp) {
        self.seen[side as usize] = reported;
        self.needs_update[side as usize] = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records both sides' mtimes. Returns which sides need an update, and the wanted mtime.
    fn observe_times(times: &mut FolderTimes, now: [i64; 2]) -> ([bool; 2], i64) {
        times.observe(now.map(|time| Some(Timestamp(time))));
        (
            Side::BOTH.map(|side| times.needs_update(side)),
            times.wanted().0,
        )
    }

    #[test]
    fn new_mtime_propagates_even_if_earlier() {
        let mut times = FolderTimes::equal(Timestamp(5));
        assert_eq!(observe_times(&mut times, [5, 5]), ([false, false], 5));
        assert_eq!(observe_times(&mut times, [3, 5]), ([false, true], 3));
        // The mtime changed again before it reached the server.
        assert_eq!(observe_times(&mut times, [2, 5]), ([false, true], 2));
        times.record_applied(Side::Remote, Timestamp(2));
        assert_eq!(observe_times(&mut times, [2, 4]), ([true, false], 4));
    }

    #[test]
    fn later_of_two_new_mtimes_wins() {
        let mut times = FolderTimes::default();
        assert_eq!(observe_times(&mut times, [7, 8]), ([true, false], 8));
        // The user changed the folder before the server's mtime was applied.
        assert_eq!(observe_times(&mut times, [6, 8]), ([true, false], 8));
        assert_eq!(observe_times(&mut times, [9, 8]), ([false, true], 9));
    }

    #[test]
    fn rounded_mtime_is_not_a_change() {
        let mut times = FolderTimes::default();
        observe_times(&mut times, [10, 25]);
        times.record_applied(Side::Local, Timestamp(20));
        assert_eq!(observe_times(&mut times, [20, 25]), ([false, false], 25));
    }
}
