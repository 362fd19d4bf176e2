//! Beside a rewritten entry: records of conflicts, for the user. The commit that replaces a refused entry
//! also writes the record, and `settle` deletes it. Mounts write such records, too, so
//! `larder_drive::conflict` has their format.

use super::local;
use crate::mirror::Mirror;
use larder_core::{NodeId, Result};
use larder_drive::conflict::Conflict;
use larder_store::catalog::{Catalog, Op, RawTable, records};
use std::collections::HashSet;

/// The most conflict records. Further conflicts show only in the names of the copies.
const NOTED_MAX: usize = 10_000;
/// From that number on, the records are checked for missing nodes once per this many new conflicts.
const CHECK_INTERVAL: usize = 1000;

impl Mirror {
    /// Returns the recorded conflicts of which both sides still exist, in the order of the ids of `ours`.
    pub fn conflicts(&self) -> Result<Vec<Conflict>> {
        recorded(self.local())
    }

    /// Returns the keys of all conflict records.
    fn noted_keys(&self) -> Result<Vec<Vec<u8>>> {
        records(self.local(), RawTable::Conflicts).map(|record| record.map(|(key, _)| key)).collect()
    }

    /// Returns the operations that record `conflict`. If there are too many records, they also delete those
    /// of which a side is gone. If there are still too many, the conflict is not recorded.
    pub(super) fn note(&self, conflict: &Conflict) -> Result<Vec<Op>> {
        // A conflict copy that gets yet another name keeps its record.
        let key = conflict.ours.0.to_be_bytes();
        if self.local().record(RawTable::Conflicts, &key)?.is_some() {
            return Ok(Vec::new());
        }
        let mut noted = self.noted.lock();
        // Checked rarely, because many files may be in conflict at once.
        let count = noted.map_or_else(|| self.noted_keys().map(|keys| keys.len()), Ok)?;
        let mut ops = Vec::new();
        if count >= NOTED_MAX && count.is_multiple_of(CHECK_INTERVAL) {
            let there: HashSet<NodeId> = self.conflicts()?.iter().map(|conflict| conflict.ours).collect();
            let is_there =
                |key: &[u8]| key.try_into().is_ok_and(|id| there.contains(&NodeId(u64::from_be_bytes(id))));
            let gone = self.noted_keys()?.into_iter().filter(|key| !is_there(key));
            ops.extend(gone.map(|key| Op::SetRecord { table: RawTable::Conflicts, key, value: None }));
            *noted = Some(there.len());
        } else {
            *noted = Some(count);
        }
        let count = noted.unwrap_or_default();
        if count < NOTED_MAX {
            ops.push(conflict.noted());
        }
        *noted = Some(count + 1);
        Ok(ops)
    }
}

/// Does the same as [`Mirror::conflicts`].
pub(super) fn recorded(catalog: &dyn Catalog) -> Result<Vec<Conflict>> {
    let is_there = |id| local::kept_node(catalog, id).map(|node| node.is_some_and(|node| node.nlink > 0));
    let mut there = Vec::new();
    for record in records(catalog, RawTable::Conflicts) {
        let conflict = Conflict::read(&record?.1)?;
        if is_there(conflict.theirs)? && is_there(conflict.ours)? {
            there.push(conflict);
        }
    }
    Ok(there)
}
