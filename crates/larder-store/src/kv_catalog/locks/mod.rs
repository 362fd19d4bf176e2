//! Locks in commits: which ones refuse a commit, and which ones it takes and ends.
//!
//! [`LockTable`](crate::locks::LockTable) changes with the records in the index, while no other commit is
//! made.
//!
//! See `docs/decisions/0274-locks-are-checked-in-the-commit.md`.

use super::keys;
use super::txn::Txn;
use crate::catalog::{Catalog, CatalogChange, Commit, Expect, RawTable, folders_above};
use crate::locks::{HeldLock, LockChanges, LockOp, PlacedLock};
use larder_core::{NodeId, Result};
use std::collections::HashSet;

/// Checks that no lock prevents a commit, if it expects that.
///
/// # Errors
/// `Locked`; errors from the index.
pub(super) fn check_locks(catalog: &dyn Catalog, commit: &Commit) -> Result<()> {
    commit.expect.iter().try_for_each(|expect| match expect {
        Expect::Unlocked(by) => by.may_commit(catalog, &commit.ops),
        _ => Ok(()),
    })
}

/// Finds the changes of a commit to locks, and changes their records. Without locks, this reads only a
/// flag.
///
/// # Errors
/// Those of [`LockOp`]; errors from the index.
pub(super) fn lock_changes(catalog: &dyn Catalog, txn: &mut Txn<'_>) -> Result<LockChanges> {
    let mut changes = LockChanges::default();
    if txn.lock_ops.is_empty() && catalog.locks().is_empty() {
        return Ok(changes);
    }
    let placed =
        |held: HeldLock| folders_above(catalog, held.lock.root).map(|above| PlacedLock { held, above });
    for op in std::mem::take(&mut txn.lock_ops) {
        match op {
            LockOp::Take { lock, uptime } => {
                catalog.node(lock.lock.root)?;
                let lock = placed(*lock)?;
                catalog.locks().check_new(&lock, uptime)?;
                txn.report(CatalogChange::Lock(lock.held.lock.root));
                changes.taken.push(lock);
            }
            LockOp::Renew(lock) => {
                catalog.locks().check_held(&lock.lock.token)?;
                changes.taken.push(placed(*lock)?);
            }
            LockOp::End(token) => {
                txn.committed.changes.extend(catalog.locks().node_of(&token).map(CatalogChange::Lock));
                changes.ended.push(token);
            }
        }
    }
    changes.ended.extend(catalog.locks().tokens_within(deleted_or_renamed(txn)?.into_iter()));
    if !changes.is_empty() {
        changes.ended.extend(catalog.locks().take_expired());
    }
    let record = |token: &str| keys::record(RawTable::Locks, token.as_bytes());
    for token in &changes.ended {
        txn.write(record(token), None);
    }
    for PlacedLock { held, .. } in &changes.taken {
        txn.write(record(&held.lock.token), Some(held.encode()));
    }
    Ok(changes)
}

/// Updates the table of locks after a commit.
pub(super) fn follow_locks(catalog: &dyn Catalog, locks: LockChanges, changes: &[CatalogChange]) {
    catalog.locks().apply(locks);
    if catalog.locks().is_empty() {
        return;
    }
    // A file that got one more name keeps its locks, and may lie in another folder now.
    for node in catalog.locks().locked_among(named(changes)) {
        match folders_above(catalog, node) {
            Ok(above) => catalog.locks().follow(node, &above),
            Err(error) => tracing::warn!(%error, %node, "updating the locks of a moved node failed"),
        }
    }
}

/// Returns the nodes that got a name.
fn named(changes: &[CatalogChange]) -> impl Iterator<Item = NodeId> {
    changes.iter().filter_map(|change| match change {
        CatalogChange::Named { node, .. } => Some(*node),
        _ => None,
    })
}

/// Returns the nodes that a commit has deleted or renamed. A lock does not move with its node, but stays
/// while a file keeps another name. Source: RFC 4918 § 9.6.1 and § 9.9.
fn deleted_or_renamed(txn: &Txn<'_>) -> Result<Vec<NodeId>> {
    let changes = &txn.committed.changes;
    let named: HashSet<NodeId> = named(changes).collect();
    let mut found = Vec::new();
    for change in changes {
        let CatalogChange::Unnamed { node, .. } = change else { continue };
        if named.contains(node) || !txn.node_if(*node)?.is_some_and(|left| left.nlink > 0 && !left.draft) {
            found.push(*node);
        }
    }
    Ok(found)
}
