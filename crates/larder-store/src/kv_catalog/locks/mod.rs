//! Lock handling in commits: checking the locks that block a commit, and applying the locks it
//! acquires and releases.
//!
//! The in-memory [`LockTable`](crate::locks::LockTable) is updated together with the records in the
//! index, while other commits are excluded.
//!
//! Because the check is part of the commit, a name cannot come to refer to another node between the
//! check and the change, and a crash cannot leave a lock on a deleted file.

use super::keys;
use super::txn::Txn;
use crate::catalog::{Catalog, CatalogChange, Commit, Expect, RawTable, ancestors};
use crate::locks::{HeldLock, LockChanges, LockOp, LockWithAncestors};
use larder_core::{Node, NodeId, Result};
use std::collections::HashSet;

/// Checks a commit's `Expect::Unlocked` preconditions.
///
/// # Errors
/// `Locked`; index errors.
pub(super) fn check_locks(catalog: &dyn Catalog, commit: &Commit) -> Result<()> {
    commit
        .preconditions
        .iter()
        .try_for_each(|expect| match expect {
            Expect::Unlocked(holder) => holder.check_commit(catalog, &commit.ops),
            _ => Ok(()),
        })
}

/// Computes a commit's lock changes and updates the lock records. If no locks are involved, this
/// returns after checking a single flag.
///
/// # Errors
/// See [`LockOp`]; index errors.
pub(super) fn lock_changes(catalog: &dyn Catalog, txn: &mut Txn<'_>) -> Result<LockChanges> {
    let mut changes = LockChanges::default();
    if txn.lock_ops.is_empty() && catalog.locks().is_empty() {
        return Ok(changes);
    }

    let with_ancestors = |held: HeldLock| {
        ancestors(catalog, held.lock.root).map(|ancestors| LockWithAncestors { held, ancestors })
    };
    for op in std::mem::take(&mut txn.lock_ops) {
        match op {
            LockOp::Acquire { lock, uptime } => {
                // Check that the node exists.
                catalog.node(lock.lock.root)?;
                let lock = with_ancestors(*lock)?;
                catalog.locks().check_new(&lock, uptime)?;
                txn.report(CatalogChange::Lock(lock.held.lock.root));
                changes.acquired.push(lock);
            }
            LockOp::Renew(lock) => {
                catalog.locks().check_held(&lock.lock.token)?;
                changes.acquired.push(with_ancestors(*lock)?);
            }
            LockOp::Release(token) => {
                if let Some(node) = catalog.locks().locked_node(&token) {
                    txn.committed.changes.push(CatalogChange::Lock(node));
                }
                changes.released.push(token);
            }
        }
    }

    let unlinked = deleted_or_renamed(txn)?;
    let ended_locks = catalog.locks().tokens_within(unlinked.into_iter());
    changes.released.extend(ended_locks);
    if !changes.is_empty() {
        changes.released.extend(catalog.locks().take_expired());
    }

    let record = |token: &str| keys::record(RawTable::Locks, token.as_bytes());
    for token in &changes.released {
        txn.write(record(token), None);
    }
    for LockWithAncestors { held, .. } in &changes.acquired {
        txn.write(record(&held.lock.token), Some(held.encode()));
    }
    Ok(changes)
}

/// Updates the table of locks after a commit.
pub(super) fn apply_lock_changes(
    catalog: &dyn Catalog,
    locks: LockChanges,
    changes: &[CatalogChange],
) {
    catalog.locks().apply(locks);
    if catalog.locks().is_empty() {
        return;
    }
    // A file that gained a hard link keeps its locks, but its parent folder may have changed.
    for node in catalog.locks().locked_among(linked_nodes(changes)) {
        match ancestors(catalog, node) {
            Ok(ancestors) => catalog.locks().reparent(node, &ancestors),
            Err(error) => {
                tracing::warn!(%error, %node, "updating the locks of a moved node failed")
            }
        }
    }
}

/// Returns the nodes that `changes` link under a name.
fn linked_nodes(changes: &[CatalogChange]) -> impl Iterator<Item = NodeId> {
    changes.iter().filter_map(|change| match change {
        CatalogChange::Linked { node, .. } => Some(*node),
        _ => None,
    })
}

/// Returns the nodes that a commit deleted or renamed. A lock does not move with its node, but it
/// survives as long as the file has another name. Source: RFC 4918 § 9.6.1 and § 9.9.
fn deleted_or_renamed(txn: &Txn<'_>) -> Result<Vec<NodeId>> {
    let changes = &txn.committed.changes;
    let linked_nodes: HashSet<NodeId> = linked_nodes(changes).collect();
    let mut found = Vec::new();
    for change in changes {
        let CatalogChange::Unlinked { node, .. } = change else {
            continue;
        };
        let is_renamed = linked_nodes.contains(node);
        let has_name = |current: Node| current.nlink > 0 && !current.draft;
        if is_renamed || !txn.find_node(*node)?.is_some_and(has_name) {
            found.push(*node);
        }
    }
    Ok(found)
}
