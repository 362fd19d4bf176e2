//! Determines from the changed names which files a commit deletes, restores or purges.

use super::Deletions;
use crate::catalog::CatalogChange;
use crate::kv_catalog::counts::allocated_bytes_in;
use crate::kv_catalog::keys;
use crate::kv_catalog::txn::Txn;
use larder_core::{Node, Result};
use std::collections::HashSet;

/// Returns how this commit changes the set of deleted files. Call this after the commit's last
/// operation.
pub(super) fn deletions(txn: &Txn<'_>) -> Result<Deletions> {
    let mut result = Deletions::default();
    let mut seen = HashSet::new();
    for (index, change) in txn.committed.changes.iter().enumerate() {
        // The entries that stay behind when a folder is revived already count as deleted.
        if txn
            .earlier_deletions
            .iter()
            .any(|range| range.contains(&index))
        {
            continue;
        }
        let (CatalogChange::Linked { node: id, .. } | CatalogChange::Unlinked { node: id, .. }) =
            change
        else {
            continue;
        };
        let is_first_change = seen.insert(*id);
        if !is_first_change {
            continue;
        }

        let before = txn.node_before(*id)?;
        result.needs_recount |= was_in_history(txn, before.as_ref())?;
        let Some(node) = txn.find_node(*id)? else {
            continue;
        };

        if node.nlink > 0 {
            // The file's remaining names may all be in deleted folders.
            let lost_a_link = before.is_some_and(|before| before.nlink > node.nlink);
            result.needs_recount |= lost_a_link && !node.is_folder() && !txn.is_alive(*id)?;
        } else if !node.is_folder() {
            result.bytes = result
                .bytes
                .saturating_add(allocated_bytes_in(node.manifest_root()));
        } else if !txn.keys_with_prefix(&keys::entries(node.id), 1)?.is_empty() {
            result.folders.push(node.id);
        }
    }
    Ok(result)
}

/// Returns true if a node or one of its ancestors was already deleted before this commit. `before`
/// is the node's state at that point.
fn was_in_history(txn: &Txn<'_>, before: Option<&Node>) -> Result<bool> {
    // A draft file has never been in the tree.
    match before {
        Some(node) if node.is_folder() || !node.draft => Ok(!txn.was_alive(node.id)?),
        _ => Ok(false),
    }
}
