//! Conflict records, which tell the user about conflicts. A record is written in the same commit
//! that rewrites the rejected entry, and is deleted by `settle`. Mounts write these records too, so
//! their format is defined in `larder_drive::conflict`. The outbox shares them with other devices.

use super::local;
use crate::mirror::Mirror;
use larder_core::{NodeId, Result};
use larder_drive::conflict::{Conflict, ConflictKind, MAX_CONFLICTS, SharedConflict};
use larder_store::catalog::{Catalog, Op, RawTable, records};
use std::collections::HashSet;

/// Once the limit is reached, records for deleted nodes are pruned once per this many new
/// conflicts.
const PRUNE_INTERVAL: usize = 1000;

impl Mirror {
    /// Returns the recorded conflicts for which both sides still exist, sorted by the id of `ours`.
    pub fn conflicts(&self) -> Result<Vec<Conflict>> {
        let recorded = recorded_conflicts(self.local())?;
        Ok(recorded.into_iter().map(|shared| shared.conflict).collect())
    }

    /// Returns the keys of all conflict records.
    fn conflict_keys(&self) -> Result<Vec<Vec<u8>>> {
        records(self.local(), RawTable::Conflicts)
            .map(|record| record.map(|(key, _)| key))
            .collect()
    }

    /// Returns the operations that record `conflict`. If there are too many records, the operations
    /// also prune records where one side no longer exists. If there are still too many, the
    /// conflict is not recorded.
    pub(super) fn record_conflict_ops(&self, conflict: &Conflict) -> Result<Vec<Op>> {
        // A conflict copy that gets yet another name keeps its record.
        let key = conflict.ours.0.to_be_bytes();
        if let Some(record) = self.local().record(RawTable::Conflicts, &key)? {
            // A record that only reports a deletion gives way to one that says more.
            let old = Conflict::decode(&record)?.kind;
            if old == (ConflictKind::Deleted { project: None }) && old != conflict.kind {
                return Ok(vec![conflict.record_op()]);
            }
            return Ok(Vec::new());
        }

        let mut cached_count = self.conflict_count.lock();
        // The count is cached, because many files may be in conflict at once and counting reads
        // every record.
        let mut count = match *cached_count {
            Some(count) => count,
            None => self.conflict_keys()?.len(),
        };

        let mut ops = Vec::new();
        if count >= MAX_CONFLICTS && count.is_multiple_of(PRUNE_INTERVAL) {
            let live: HashSet<NodeId> = self
                .conflicts()?
                .iter()
                .map(|conflict| conflict.ours)
                .collect();
            let is_live = |key: &[u8]| {
                key.try_into()
                    .is_ok_and(|id| live.contains(&NodeId(u64::from_be_bytes(id))))
            };
            for key in self.conflict_keys()? {
                if !is_live(&key) {
                    ops.push(Op::SetRecord {
                        table: RawTable::Conflicts,
                        key,
                        value: None,
                    });
                }
            }
            count = live.len();
        }

        if count < MAX_CONFLICTS {
            ops.push(conflict.record_op());
        }
        // Count the conflict even if it was not recorded. A count that stayed at `MAX_CONFLICTS`
        // would prune on every conflict, instead of once per `PRUNE_INTERVAL`.
        *cached_count = Some(count + 1);
        Ok(ops)
    }
}

/// Implements [`Mirror::conflicts`] for any catalog.
pub(super) fn recorded_conflicts(catalog: &dyn Catalog) -> Result<Vec<SharedConflict>> {
    let is_live =
        |id| local::local_node(catalog, id).map(|node| node.is_some_and(|node| node.nlink > 0));
    let mut live = Vec::new();
    for record in records(catalog, RawTable::Conflicts) {
        let (_, value) = record?;
        let mut shared = SharedConflict::decode(&value)?;
        let conflict = &mut shared.conflict;

        // Saving the original does not resolve the conflict, even if the save replaces its node.
        if let ConflictKind::BothKept { theirs } = &mut conflict.kind
            && !is_live(*theirs)?
            && let Some((parent, name)) = &shared.original
            && let Ok(successor) = catalog.lookup_local(*parent, name)
            && successor.id != conflict.ours
        {
            *theirs = successor.id;
        }

        if conflict.theirs().map_or(Ok(true), is_live)? && is_live(conflict.ours)? {
            live.push(shared);
        }
        if live.len() == MAX_CONFLICTS {
            break;
        }
    }
    Ok(live)
}
