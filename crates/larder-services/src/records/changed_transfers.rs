//! Tracks which transfers have changed, so that in-memory indexes can be updated incrementally.

use super::{Records, Stored, Transfer};
use larder_core::ProjectNumber;
use larder_store::Op;
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};

/// The maximum number of tracked changes, about 1 MB. If a project falls further behind, all of its
/// transfers count as changed, since reloading them costs little more.
const MAX_TRACKED_CHANGES: usize = 10_000;

/// The recent transfer changes. Each project consumes them at its own pace.
#[derive(Default)]
pub(super) struct ChangedTransfers(Mutex<ChangeLog>);

#[derive(Default)]
struct ChangeLog {
    /// The most recent changes, oldest first.
    recent: VecDeque<ChangedTransfer>,
    /// The total number of changes since startup.
    count: u64,
}

impl ChangeLog {
    /// Returns the keys that may have changed in `project` since the count was `since`, or `None`
    /// if the log does not reach back that far.
    fn keys_since(&self, since: u64, project: ProjectNumber) -> Option<HashSet<Vec<u8>>> {
        let unseen_count = usize::try_from(self.count - since).ok()?;
        let first_unseen = self.recent.len().checked_sub(unseen_count)?;
        let relevant = self
            .recent
            .range(first_unseen..)
            .filter(|change| change.project.is_none_or(|changed| changed == project));
        Some(relevant.map(|change| change.key.clone()).collect())
    }
}

/// A change of a transfer.
pub(super) struct ChangedTransfer {
    key: Vec<u8>,
    /// The project of the transfer; `None` if the transfer was removed.
    project: Option<ProjectNumber>,
}

impl ChangedTransfers {
    /// Appends changes to the log.
    pub(super) fn record(&self, changes: Vec<ChangedTransfer>) {
        if changes.is_empty() {
            return;
        }
        let mut log = self.0.lock();
        log.count += changes.len() as u64;
        log.recent.extend(changes);
        let excess = log.recent.len().saturating_sub(MAX_TRACKED_CHANGES);
        log.recent.drain(..excess);
    }
}

impl Records {
    /// Returns the current change counter, and the keys of the project's transfers that were
    /// created, updated or removed since the counter was `since`. The keys are `None` if any
    /// transfer may have changed, as on the first call. A change is visible here before its commit
    /// returns to the caller.
    pub(crate) fn changed_transfers(
        &self,
        project: ProjectNumber,
        since: Option<u64>,
    ) -> (u64, Option<HashSet<Vec<u8>>>) {
        let log = self.changed_transfers_log.0.lock();
        let keys = since.and_then(|since| log.keys_since(since, project));
        (log.count, keys)
    }
}

/// Returns the changes that `ops` make to transfers.
pub(super) fn transfer_changes(ops: &[Op]) -> Vec<ChangedTransfer> {
    let changes = ops.iter().filter_map(|op| match op {
        Op::Put(record) if record.table == Transfer::TABLE => Some(ChangedTransfer {
            key: record.key.clone(),
            project: Transfer::project_from_indexes(&record.indexes),
        }),
        Op::Remove { table, key } if *table == Transfer::TABLE => Some(ChangedTransfer {
            key: key.clone(),
            project: None,
        }),
        _ => None,
    });
    changes.collect()
}
