//! Finds synced items whose local path now belongs to an unrelated item.
//!
//! Share links follow nodes, so the newcomer must not inherit the node on the server. The node is
//! *parked* under a temporary name instead. That leaves a missing item and a new item, which the
//! next round renames, deletes or creates as usual. Swaps and chains need no special handling.

use super::entry::is_known_id;
use super::root::LocalRoot;
use larder_core::{Name, NodeId, Result};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, below, join, name, parent};
use larder_policy::folder_sync::{
    CommonState, ItemContent, ItemId, Rows, SideState, SyncAction, TreePath,
};
use larder_store::kv_catalog::documents::is_backup_name;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The displaced items by their path in the common state, each with its new local path, if any.
pub(super) struct Displaced(BTreeMap<TreePath, Option<TreePath>>);

/// Returns the name under which `node` is parked when it has to give up `name`.
pub(crate) fn parked_name(name: &Name, node: NodeId) -> Result<Name> {
    name.with_label(&format!("replaced {:x}", node.0))
}

impl Displaced {
    /// Finds the folders that were replaced, and the files that were renamed and replaced. If the
    /// old file is gone or has a backup name, the new file is its next version, as in a mount.
    pub(super) fn find(
        rows: &Rows,
        synced: &BTreeMap<TreePath, CommonState>,
        root: &LocalRoot,
    ) -> Self {
        let mut arrivals: HashMap<ItemId, &TreePath> = HashMap::new();
        for (path, row) in rows {
            let id = row.change_token.id;
            if is_known_id(id) && row.base.as_ref().is_none_or(|base| base.local.id != id) {
                arrivals.insert(id, path);
            }
        }

        let mut displaced = BTreeMap::new();
        for (path, row) in rows {
            let (Some(base), Some(remote)) = (&row.base, row.remote_item()) else {
                continue;
            };
            if !root.is_other_item(base.local.id, row.change_token.id)
                || remote.id.number != base.remote.id.number
                || ancestors(path).any(|folder| displaced.contains_key(folder))
            {
                continue;
            }

            let moved_to = arrivals.get(&base.local.id).copied();
            let is_displaced = match (base.remote.content.is_folder(), moved_to) {
                (true, Some(_)) => true,
                (true, None) => {
                    // On overlayfs, the first change in a folder gives it a new birth time. An
                    // untouched file proves that the folder is still the same.
                    let has_untouched_file = synced.range(below(path)).any(|(child, base)| {
                        parent(child) == &path[..]
                            && !base.remote.content.is_folder()
                            && rows
                                .get(child)
                                .is_none_or(|row| row.local == SideState::Same)
                    });
                    row.content(Side::Local).is_none_or(ItemContent::is_folder)
                        && !has_untouched_file
                }
                (false, Some(to)) => !is_backup_path(to, path),
                (false, None) => false,
            };
            if is_displaced {
                displaced.insert(path.clone(), moved_to.cloned());
            }
        }
        Self(displaced)
    }

    /// Returns the renames that park the nodes.
    pub(super) fn parking_actions(&self, rows: &Rows) -> Result<Vec<SyncAction>> {
        let mut actions = Vec::new();
        for path in self.0.keys() {
            let Some(base) = &rows[path].base else {
                continue;
            };
            let parked = parked_name(&Name::new(name(path))?, NodeId(base.remote.id.number))?;
            actions.push(SyncAction::Rename {
                on: Side::Remote,
                base_path: path.clone(),
                from: path.clone(),
                to: join(parent(path), parked.as_bytes()),
            });
        }
        Ok(actions)
    }

    /// Skips the local changes at both ends of each move, so that a later round finds the move
    /// again. Returns the paths of the displaced items.
    pub(super) fn postpone(self, rows: &mut Rows) -> Vec<TreePath> {
        for path in self.0.keys().chain(self.0.values().flatten()) {
            if let Some(row) = rows.get_mut(path) {
                row.local = SideState::Unknown;
            }
            for (_, row) in rows.range_mut(below(path)) {
                if row.local != SideState::Same {
                    row.local = SideState::Unknown;
                }
            }
        }

        // An item that has moved to a skipped path must not count as deleted.
        let skipped = rows.values().filter(|row| row.local == SideState::Unknown);
        let skipped_ids: HashSet<ItemId> = skipped.map(|row| row.change_token.id).collect();
        for row in rows.values_mut() {
            if row.local == SideState::Gone
                && row
                    .base
                    .as_ref()
                    .is_some_and(|base| skipped_ids.contains(&base.local.id))
            {
                row.local = SideState::Unknown;
            }
        }
        self.0.into_keys().collect()
    }
}

fn is_backup_path(path: &[u8], original: &[u8]) -> bool {
    match (Name::new(name(path)), Name::new(name(original))) {
        (Ok(name), Ok(original)) => is_backup_name(&name, &original),
        _ => false,
    }
}
