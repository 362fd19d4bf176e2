//! Determines from the changed names which files a commit deletes, restores or purges.

use super::Deletions;
use crate::catalog::CatalogChange;
use crate::kv_catalog::counts::bytes_of;
use crate::kv_catalog::keys;
use crate::kv_catalog::txn::Txn;
use larder_core::{Node, Result};
use std::collections::HashSet;

/// Returns the changes of this commit to the set of deleted files. Call it after the last operation.
pub(super) fn deletions(txn: &Txn<'_>) -> Result<Deletions> {
    let mut found = Deletions::default();
    let mut seen = HashSet::new();
    for change in &txn.committed.changes {
        let (CatalogChange::Named { node: id, .. } | CatalogChange::Unnamed { node: id, .. }) = change else {
            continue;
        };
        if !seen.insert(*id) {
            continue;
        }
        let before = txn.node_before(*id)?;
        found.is_unclear |= was_in_history(txn, before.as_ref())?;
        let Some(node) = txn.node_if(*id)? else { continue };
        if node.nlink > 0 {
            // The names that a file still has may be in deleted folders.
            let has_lost_one = before.is_some_and(|before| before.nlink > node.nlink);
            found.is_unclear |= has_lost_one && !node.is_folder() && !txn.is_alive(*id)?;
        } else if !node.is_folder() {
            found.bytes = found.bytes.saturating_add(bytes_of(node.head()));
        } else if !txn.keys_below(&keys::entries(node.id), 1)?.is_empty() {
            found.folders.push(node.id);
        }
    }
    Ok(found)
}

/// Returns true if a node was deleted before this commit, by itself or with a folder above it. `before`
/// is the node as it was then.
fn was_in_history(txn: &Txn<'_>, before: Option<&Node>) -> Result<bool> {
    // A file that is a draft has never been in the tree.
    let before = before.filter(|node| node.is_folder() || !node.draft);
    before.map_or(Ok(false), |node| txn.was_alive(node.id).map(|was_alive| !was_alive))
}
