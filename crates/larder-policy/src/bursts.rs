//! Detects when one author replaces or deletes unusually many old files, as ransomware does.
//!
//! Each author has a leaky bucket. Every lost old file adds one to it, and it drains by
//! [`BURST_FILES`] per hour. A *burst* lasts from the first loss until the bucket is empty again,
//! and is reported once if it fills the bucket. Occasional edits and steady clean-ups drain away,
//! however long they continue.
//!
//! Content is not inspected, because photos and archives already look random, and deletions have no
//! content. A burst blocks nobody, because deleting a large folder on purpose looks the same.

use crate::Tick;
use larder_core::{DAY_NS, Node, NodeId, SECOND_NS, Timestamp};
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::time::Duration;

/// The number of lost old files that fills an author's bucket.
pub const BURST_FILES: usize = 200;
/// A file is old after this many days. Build output and caches are usually rewritten sooner, even
/// after a long weekend.
pub const OLD_AFTER_DAYS: i64 = 7;
/// The time in which one file drains from a bucket.
const DRAIN_TIME: Duration = Duration::from_secs(3600 / BURST_FILES as u64);
/// The level at which a bucket is full: anything above `BURST_FILES - 1` files.
const FULL_LEVEL: Duration = DRAIN_TIME.saturating_mul(BURST_FILES as u32 - 1);
/// Changes belong to the same run unless there is a longer pause between them.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How much of the run before the first loss belongs to a burst. Ransomware renames a file or
/// writes its encrypted copy before it destroys the original, but the limit protects the work of a
/// device that never pauses.
const MAX_LEAD_NS: i64 = 600 * SECOND_NS;
/// Maximum number of tracked authors. Each takes up to 2 KiB.
const MAX_AUTHORS: usize = 1024;

/// Returns true if `node` is a file that has been neither created nor written recently. The
/// creation time matters because extracting an archive creates new files with old modification
/// times.
pub fn is_old_file(node: &Node, now: Timestamp) -> bool {
    let touched_at = node.mtime.max(node.btime);
    node.is_file() && now.0.saturating_sub(touched_at.0) >= OLD_AFTER_DAYS * DAY_NS
}

/// Tracks the recent changes of authors, which are identified by a `K`.
#[derive(Debug)]
pub struct BurstDetector<K> {
    authors: HashMap<K, Activity>,
}

/// The recent changes of one author.
#[derive(Debug, Default)]
struct Activity {
    /// When the bucket will be empty. The level of the bucket is the time that is left until then.
    empty_at: Tick,
    last_change: Tick,
    /// The time of the first change of the current run.
    run_start: Timestamp,
    /// The time of the first change of the current burst.
    burst_start: Timestamp,
    is_reported: bool,
    /// The last files that the burst has counted. Some applications save a file again and again and
    /// keep its modification time, so that it stays old.
    counted: VecDeque<NodeId>,
}

impl<K> Default for BurstDetector<K> {
    fn default() -> Self {
        Self {
            authors: HashMap::new(),
        }
    }
}

impl<K: Clone + Eq + Hash> BurstDetector<K> {
    /// Records a commit by `author` that replaced or deleted `lost_files`, which may be empty. `at`
    /// is the commit's wall-clock time.
    ///
    /// If this commit makes the burst large enough to report, returns the time from which the
    /// author's changes have to be undone.
    pub fn record(
        &mut self,
        author: K,
        lost_files: &[NodeId],
        at: Timestamp,
        now: Tick,
    ) -> Option<Timestamp> {
        if self.authors.len() >= MAX_AUTHORS && !self.authors.contains_key(&author) {
            self.forget_least_suspicious();
        }
        let activity = self.authors.entry(author).or_insert_with(|| Activity {
            run_start: at,
            ..Activity::default()
        });

        if now.since(activity.last_change) > MAX_PAUSE {
            activity.run_start = at;
        }
        activity.last_change = now;
        if lost_files.is_empty() {
            return None;
        }

        let starts_burst = activity.empty_at <= now;
        if starts_burst {
            activity.empty_at = now;
            activity.burst_start = activity
                .run_start
                .max(Timestamp(at.0.saturating_sub(MAX_LEAD_NS)));
            activity.is_reported = false;
            activity.counted.clear();
        }
        // The clock may have been set back.
        activity.burst_start = activity.burst_start.min(at);
        for file in lost_files {
            activity.count(*file, now);
        }

        let is_full = activity.empty_at.since(now) > FULL_LEVEL;
        if activity.is_reported || !is_full {
            return None;
        }
        activity.is_reported = true;
        Some(activity.burst_start)
    }

    fn forget_least_suspicious(&mut self) {
        let least = self
            .authors
            .iter()
            .min_by_key(|(_, activity)| (activity.empty_at, activity.last_change));
        if let Some(author) = least.map(|(author, _)| author.clone()) {
            self.authors.remove(&author);
        }
    }
}

impl Activity {
    fn count(&mut self, file: NodeId, now: Tick) {
        if self.counted.contains(&file) {
            return;
        }
        if self.counted.len() == BURST_FILES {
            self.counted.pop_front();
        }
        self.counted.push_back(file);

        // Raise the level by one file, up to the capacity of the bucket.
        self.empty_at = self
            .empty_at
            .after(DRAIN_TIME)
            .min(now.after(FULL_LEVEL + DRAIN_TIME));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A detector with a clock in seconds. `reports` has the start of each reported burst.
    #[derive(Default)]
    struct Fixture {
        detector: BurstDetector<usize>,
        now_s: i64,
        last_file: u64,
        reports: Vec<i64>,
    }

    impl Fixture {
        fn commit(&mut self, author: usize, lost_files: &[NodeId]) {
            let at = Timestamp::new(self.now_s, 0);
            let report = self
                .detector
                .record(author, lost_files, at, Tick(at.0 as u64));
            self.reports.extend(report.map(Timestamp::secs));
        }

        /// Loses `count` different files, with a pause after each.
        fn lose(&mut self, author: usize, count: usize, pause_s: i64) {
            for _ in 0..count {
                self.last_file += 1;
                self.commit(author, &[NodeId(self.last_file)]);
                self.now_s += pause_s;
            }
        }
    }

    #[test]
    fn each_burst_is_reported_once() {
        let mut f = Fixture::default();
        f.lose(1, BURST_FILES - 1, 0);
        f.lose(2, BURST_FILES - 1, 0);
        assert!(f.reports.is_empty());
        f.lose(1, 1, 0);
        assert_eq!(f.reports, [0]);
        for _ in 0..3 {
            f.lose(1, 5000, 1);
            f.now_s += 3000;
        }
        assert_eq!(f.reports, [0]);
        f.now_s += 600;
        let second_start = f.now_s;
        f.lose(1, 1000, 10);
        assert_eq!(f.reports, [0, second_start]);
    }

    #[test]
    fn steady_work_and_repeated_saves_are_not_bursts() {
        let mut f = Fixture::default();
        f.lose(1, 10_000, 20);
        for _ in 0..10_000 {
            f.commit(1, &[NodeId(1), NodeId(2)]);
            f.commit(1, &[]);
        }
        assert!(f.reports.is_empty());
    }

    #[test]
    fn a_burst_includes_the_changes_just_before_it() {
        for (run_s, pause_s, start_s) in [(90, 0, 1000), (90, 100, 1190), (6000, 0, 6400)] {
            let mut f = Fixture::default();
            f.lose(1, 1, 1000);
            while f.now_s < 1000 + run_s {
                f.commit(1, &[]);
                f.now_s += 30;
            }
            f.now_s += pause_s;
            f.lose(1, BURST_FILES, 0);
            assert_eq!(f.reports, [start_s]);
        }
    }

    #[test]
    fn many_authors_neither_exhaust_memory_nor_hide_a_burst() {
        let mut f = Fixture::default();
        f.lose(0, BURST_FILES - 1, 0);
        for author in 1..MAX_AUTHORS + 100 {
            f.lose(author, 1, 0);
        }
        f.lose(0, 1000, 0);
        assert_eq!(f.reports, [0]);
        assert_eq!(f.detector.authors.len(), MAX_AUTHORS);
        assert_eq!(f.detector.authors[&0].counted.len(), BURST_FILES);
    }
}
