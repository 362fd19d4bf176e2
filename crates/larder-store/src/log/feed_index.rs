//! An in-memory index of the log positions of each project's recent changes. It lets a feed reader
//! skip chunks and other projects' changes.
//!
//! The index is empty at startup, and readers with older cursors scan the log instead.

use super::format::position::LogPosition;
use larder_core::ProjectNumber;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of records indexed (1 MiB).
const MAX_RECORDS: usize = 65_536;

/// The positions of the newest log records that contain feed entries.
pub(crate) struct FeedIndex(Mutex<Records>);

#[derive(Default)]
struct Records {
    /// Every record with changes at or after this position is indexed.
    complete_from: LogPosition,
    /// The positions of the records, oldest first.
    by_project: BTreeMap<ProjectNumber, VecDeque<LogPosition>>,
    /// The project of each record, oldest first.
    order: VecDeque<ProjectNumber>,
}

impl FeedIndex {
    /// Creates the index for a log that ends at `end`.
    pub(crate) fn new(end: LogPosition) -> Self {
        Self(Mutex::new(Records {
            complete_from: end,
            ..Records::default()
        }))
    }

    /// Returns the position from which the index is complete.
    pub(crate) fn complete_from(&self) -> LogPosition {
        self.0.lock().complete_from
    }

    /// Adds the positions of records with changes for `project`. The caller must have held the log
    /// lock since appending them.
    pub(crate) fn add(&self, project: ProjectNumber, positions: impl Iterator<Item = LogPosition>) {
        let mut records = self.0.lock();
        for position in positions {
            records.add(project, position);
        }
    }

    /// Returns the position of the first record with changes for `project` at or after `from`, or
    /// [`LogPosition::MAX`] if there is none. Returns `None` if `from` predates the index, so the
    /// log must be scanned.
    pub(crate) fn next(&self, project: ProjectNumber, from: LogPosition) -> Option<LogPosition> {
        let records = self.0.lock();
        if from < records.complete_from {
            return None;
        }
        let Some(positions) = records.by_project.get(&project) else {
            return Some(LogPosition::MAX);
        };
        let next = positions.partition_point(|position| *position < from);
        Some(positions.get(next).copied().unwrap_or(LogPosition::MAX))
    }
}

impl Records {
    fn add(&mut self, project: ProjectNumber, position: LogPosition) {
        if self.order.len() == MAX_RECORDS {
            self.forget_oldest();
        }
        self.order.push_back(project);
        self.by_project
            .entry(project)
            .or_default()
            .push_back(position);
    }

    fn forget_oldest(&mut self) {
        let Some(project) = self.order.pop_front() else {
            return;
        };
        let Some(positions) = self.by_project.get_mut(&project) else {
            return;
        };
        if let Some(oldest) = positions.pop_front() {
            self.complete_from = LogPosition(oldest.0 + 1);
        }
        if positions.is_empty() {
            self.by_project.remove(&project);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: ProjectNumber = ProjectNumber::HOME;
    const OTHER: ProjectNumber = ProjectNumber(7);

    fn at(offset: usize) -> LogPosition {
        LogPosition::new(1, offset as u32)
    }

    #[test]
    fn finds_the_next_record_per_project() {
        let feeds = FeedIndex::new(at(200));
        feeds.add(OTHER, [at(200), at(300)].into_iter());
        feeds.add(HOME, [at(400)].into_iter());
        feeds.add(OTHER, [at(500)].into_iter());
        assert_eq!(
            feeds.next(OTHER, at(199)),
            None,
            "older changes are unknown"
        );
        for (from, other, home) in [
            (200, 200, 400),
            (201, 300, 400),
            (400, 500, 400),
            (401, 500, 0),
        ] {
            let expected = |offset| {
                if offset == 0 {
                    LogPosition::MAX
                } else {
                    at(offset)
                }
            };
            assert_eq!(
                feeds.next(OTHER, at(from)),
                Some(expected(other)),
                "from {from}"
            );
            assert_eq!(
                feeds.next(HOME, at(from)),
                Some(expected(home)),
                "from {from}"
            );
        }
        assert_eq!(
            feeds.next(ProjectNumber(9), at(200)),
            Some(LogPosition::MAX)
        );
    }

    #[test]
    fn evicts_the_oldest_records() {
        let feeds = FeedIndex::new(at(1));
        feeds.add(OTHER, [at(1)].into_iter());
        feeds.add(HOME, (2..MAX_RECORDS + 2).map(at));
        assert_eq!(feeds.next(OTHER, at(1)), None);
        assert_eq!(feeds.next(OTHER, at(2)), Some(LogPosition::MAX));
        assert_eq!(feeds.next(HOME, at(2)), Some(at(2)));
        assert_eq!(
            feeds.0.lock().by_project.len(),
            1,
            "projects without changes take no memory"
        );
    }
}
