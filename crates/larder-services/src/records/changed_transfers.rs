//! Notes which transfers have changed, so that what is known of them in memory can follow.

use super::{Records, Stored, Transfer};
use larder_core::ProjectNumber;
use larder_store::Op;
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};

/// The most changes that are noted: about a MB. If more were made since the transfers of a project were last
/// looked at, all of them count as changed, because reading them again costs little more.
const NOTED_MAX: usize = 10_000;

/// The last changes of transfers. Each project follows them at its own pace.
#[derive(Default)]
pub(super) struct ChangedTransfers(Mutex<NotedChanges>);

#[derive(Default)]
struct NotedChanges {
    /// The last of them, oldest first.
    last: VecDeque<TransferChange>,
    /// The number of all of them since the start.
    count: u64,
}

/// A change of a transfer.
pub(super) struct TransferChange {
    key: Vec<u8>,
    /// The project of the transfer; `None` if the transfer was removed.
    project: Option<ProjectNumber>,
}

impl ChangedTransfers {
    /// Notes these changes.
    pub(super) fn note(&self, changes: Vec<TransferChange>) {
        if changes.is_empty() {
            return;
        }
        let mut noted = self.0.lock();
        noted.count += changes.len() as u64;
        noted.last.extend(changes);
        let excess = noted.last.len().saturating_sub(NOTED_MAX);
        noted.last.drain(..excess);
    }
}

impl Records {
    /// Returns the number of changes of transfers by now, for the next call, and the keys of the transfers in
    /// a project that were created, changed or removed since an earlier call returned `since`. The keys are
    /// `None` if any transfer may have changed, as before the first call. A change is noted before it is
    /// acknowledged.
    pub(crate) fn changed_transfers(
        &self,
        project: ProjectNumber,
        since: Option<u64>,
    ) -> (u64, Option<HashSet<Vec<u8>>>) {
        let noted = self.transfers.0.lock();
        let new = since.and_then(|since| usize::try_from(noted.count - since).ok());
        let first = new.and_then(|new| noted.last.len().checked_sub(new));
        let keys = first.map(|first| {
            let new = noted.last.range(first..);
            let own = new.filter(|change| change.project.is_none_or(|changed| changed == project));
            own.map(|change| change.key.clone()).collect()
        });
        (noted.count, keys)
    }
}

/// Returns the changes of transfers that `ops` make.
pub(super) fn transfers_in(ops: &[Op]) -> Vec<TransferChange> {
    let changes = ops.iter().filter_map(|op| match op {
        Op::Put(record) if record.table == Transfer::TABLE => {
            Some(TransferChange { key: record.key.clone(), project: Transfer::project_in(&record.indexes) })
        }
        Op::Remove { table, key } if *table == Transfer::TABLE => {
            Some(TransferChange { key: key.clone(), project: None })
        }
        _ => None,
    });
    changes.collect()
}
