//! Chooses an action for each path that differs between the two sides.
//!
//! - Without a common state, nothing is deleted. Items missing on one side are copied, and
//!   differing content is a conflict.
//! - A modification wins over a deletion, including the deletion of a parent folder.
//! - An item is replaced or deleted only if it still matches the common state, unless the
//!   [`ConflictPolicy`] says otherwise.
//! - An item moved to a path counts as new there, even if that path had the same content before.
//!   Its old path may be deleted in the same run, which would leave this as the only copy.
//! - So does a file with another node on the server. That file may be someone's copy, or have its
//!   own share links.

use super::TreePath;
use super::path::{ancestors, join, name, parent};
use super::row::{ItemChange, ItemContent, ItemId, Row, Rows, SideState};
use crate::conflict::{ConflictPolicy, Side};
use larder_core::Name;
use std::collections::{BTreeSet, HashSet};

/// Options for the plan.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
    /// Whether to propagate deletions. If false, a file deleted on one side is left in place on the
    /// other.
    pub sync_deletions: bool,
    /// The label in the names of conflict copies.
    pub label: String,
    /// Whether this is the first sync. If so, items with equal content keep their own modes and
    /// mtimes. The server's values may be meaningless, because browser uploads carry neither.
    pub is_first_sync: bool,
}

/// One step toward bringing both sides in sync. The `Side` is the side being modified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncAction {
    /// Records an item on which both sides agree as the common state.
    Adopt(TreePath),
    /// Drops the common state of an item that neither side has anymore.
    Forget(TreePath),
    /// Creates a folder.
    MakeFolder(Side, TreePath),
    /// Copies content and attributes from the other side to this side.
    Copy(Side, TreePath),
    /// Deletes a file or an empty folder.
    Delete(Side, TreePath),
    /// Renames the local item to a conflict copy, freeing its path for the server's item.
    SetAside {
        /// The path that both sides use.
        path: TreePath,
        /// The path of the conflict copy, which gets a number if an earlier copy has that path.
        to: TreePath,
    },
    /// Renames an item as the other side did. On the server, this may replace an unchanged file.
    Rename {
        /// The side that changes.
        on: Side,
        /// The path in the common state.
        base_path: TreePath,
        /// The item's current path on this side. If it equals `to`, only the common state changes.
        from: TreePath,
        /// The item's new path.
        to: TreePath,
    },
}

/// The steps that make both sides equal.
#[derive(Debug, Default)]
pub struct SyncPlan {
    /// The actions, in a valid execution order.
    pub actions: Vec<SyncAction>,
    /// The paths whose content is in conflict.
    pub conflicts: BTreeSet<TreePath>,
    /// The number of files deleted on one side but kept on the other, because deletions are not
    /// synced.
    pub kept_files: u64,
}

/// Builds the plan for all `rows`.
pub fn plan(rows: &Rows, options: &Options) -> SyncPlan {
    let mut plan = SyncPlan::default();
    let mut folders = Vec::new();
    let mut copies = Vec::new();
    let mut deletions = Vec::new();
    let gone_ids = Side::BOTH.map(|side| gone_ids(rows, side));
    // Folders that must exist on a side, because an item inside them is kept or created.
    let mut needed: HashSet<(Side, &[u8])> = HashSet::new();

    // Iterate in reverse, so that the contents of a folder are decided before the folder itself.
    for (path, row) in rows.iter().rev() {
        let is_needed = Side::BOTH.map(|side| needed.contains(&(side, &path[..])));
        let differing = DifferingPath {
            path,
            row,
            options,
            gone_ids: &gone_ids,
            is_needed,
        };
        let action = differing.decide(&mut plan);

        for side in Side::BOTH {
            let stays = match &action {
                Some(SyncAction::MakeFolder(on, _) | SyncAction::Copy(on, _)) if *on == side => {
                    true
                }
                Some(SyncAction::Delete(on, _)) if *on == side => false,
                _ => row.exists_on(side),
            };
            if stays {
                needed.insert((side, parent(path)));
            }
        }

        match action {
            Some(action @ SyncAction::MakeFolder(..)) => folders.push(action),
            Some(action @ SyncAction::Copy(..)) => copies.push(action),
            Some(action @ SyncAction::Delete(..)) => deletions.push(action),
            Some(action) => plan.actions.push(action),
            None => {}
        }
    }

    // A folder is created before its contents, and deleted after them.
    plan.actions.extend(folders.into_iter().rev());
    plan.actions.extend(copies.into_iter().rev());
    plan.actions.extend(deletions);
    defer_around_conflict_copies(&mut plan.actions);
    plan
}

/// Defers to the next round all other actions at or below the old and new path of a conflict copy.
/// This is needed because the conflict copy may take the place of an item that this plan deletes.
fn defer_around_conflict_copies(actions: &mut Vec<SyncAction>) {
    // If the plan deletes items inside a folder, the folder's conflict copy is deferred instead, so
    // that the copy will contain only the changed items.
    let mut folders_with_deletions: HashSet<TreePath> = HashSet::new();
    for action in actions.iter() {
        if let SyncAction::Delete(_, path) = action {
            folders_with_deletions.extend(ancestors(path).map(<[u8]>::to_vec));
        }
    }
    actions.retain(|action| match action {
        SyncAction::SetAside { path, .. } => !folders_with_deletions.contains(path),
        _ => true,
    });

    let mut conflict_paths: HashSet<TreePath> = HashSet::new();
    for action in actions.iter() {
        if let SyncAction::SetAside { path, to } = action {
            conflict_paths.extend([path.clone(), to.clone()]);
        }
    }

    actions.retain(|action| match action {
        SyncAction::MakeFolder(_, path)
        | SyncAction::Copy(_, path)
        | SyncAction::Delete(_, path)
        | SyncAction::Adopt(path)
        | SyncAction::Forget(path) => {
            !conflict_paths.contains(path)
                && !ancestors(path).any(|folder| conflict_paths.contains(folder))
        }
        SyncAction::SetAside { .. } | SyncAction::Rename { .. } => true,
    });
}

/// Returns the ids of the items that are no longer at their paths on `side`.
fn gone_ids(rows: &Rows, side: Side) -> HashSet<ItemId> {
    let gone = rows.values().filter_map(|row| {
        let id = row.base.as_ref()?.id(side);
        let is_gone = match row.state(side) {
            SideState::Gone => true,
            SideState::Present(item) => item.id != id,
            SideState::Same | SideState::Unknown => false,
        };
        (is_gone && id.is_known()).then_some(id)
    });
    gone.collect()
}

/// A path that differs between the two sides.
struct DifferingPath<'a> {
    path: &'a TreePath,
    row: &'a Row,
    options: &'a Options,
    /// For the local and the remote side: the items that are no longer at their paths.
    gone_ids: &'a [HashSet<ItemId>; 2],
    /// For the local and the remote side: whether an item inside this folder is kept or created.
    is_needed: [bool; 2],
}

impl DifferingPath<'_> {
    fn decide(&self, plan: &mut SyncPlan) -> Option<SyncAction> {
        use ItemChange::{Attributes, Content, Gone, Same, Unknown};
        match (self.change(Side::Local), self.change(Side::Remote)) {
            (Unknown, _) | (_, Unknown) => None,
            (Same, Same) => Some(SyncAction::Adopt(self.path.clone())),
            (Gone, Gone) => Some(SyncAction::Forget(self.path.clone())),
            (Gone, Same | Attributes) => self.delete(Side::Remote, plan),
            (Same | Attributes, Gone) => self.delete(Side::Local, plan),
            (Content, Gone | Same | Attributes) | (Attributes, Same) => {
                self.copy(Side::Remote, plan)
            }
            (Gone | Same | Attributes, Content) | (Same, Attributes) => {
                self.copy(Side::Local, plan)
            }
            (Content, Content) | (Attributes, Attributes) => self.merge(plan),
        }
    }

    /// Returns how a side has changed. An unrelated item at this path counts as new content.
    fn change(&self, side: Side) -> ItemChange {
        let is_unrelated = match self.row.state(side) {
            SideState::Present(item) if self.is_replaced(side) => {
                let is_remote_file = side == Side::Remote && !item.content.is_folder();
                is_remote_file || self.gone_ids[side as usize].contains(&item.id)
            }
            _ => false,
        };
        if is_unrelated {
            ItemChange::Content
        } else {
            self.row.change(side)
        }
    }

    /// Returns true if the item at this path on `side` is not the one recorded in the common state.
    fn is_replaced(&self, side: Side) -> bool {
        match (self.row.state(side), &self.row.base) {
            (SideState::Present(item), Some(base)) => item.id != base.id(side),
            _ => false,
        }
    }

    /// Propagates a deletion to side `on`, unless the item is a folder with contents that are still
    /// needed.
    fn delete(&self, on: Side, plan: &mut SyncPlan) -> Option<SyncAction> {
        if self.is_needed(on.other()) {
            // An item is being copied into the deleted folder, so recreate the folder.
            return self.copy(on.other(), plan);
        }
        if self.is_needed(on) {
            return None;
        }
        if self.options.sync_deletions {
            return Some(SyncAction::Delete(on, self.path.clone()));
        }
        if !self.row.content(on).is_some_and(ItemContent::is_folder) {
            plan.kept_files += 1;
        }
        None
    }

    /// Copies the other side's item to side `on`.
    fn copy(&self, on: Side, plan: &mut SyncPlan) -> Option<SyncAction> {
        let is_folder = self.row.content(on.other())?.is_folder();
        let was_folder = self
            .row
            .base
            .as_ref()
            .is_some_and(|base| base.remote.content.is_folder());
        let stays_folder = is_folder && was_folder;
        if *self.row.state(on) == SideState::Gone && self.is_replaced(on.other()) && !stays_folder {
            // Side `on` removed the old item, and the other side replaced it. Forget the old item,
            // so that it counts as new rather than unchanged if a user moves it back here.
            plan.actions.push(SyncAction::Forget(self.path.clone()));
        }

        match self.row.content(on) {
            None if is_folder => Some(SyncAction::MakeFolder(on, self.path.clone())),
            // A file is replacing a folder whose contents are still needed.
            Some(ItemContent::Folder) if !is_folder && self.is_needed(on) => self.set_aside(plan),
            // The item type changed. Delete now, and create the new item once the path is free.
            Some(existing) if existing.is_folder() != is_folder => {
                Some(SyncAction::Delete(on, self.path.clone()))
            }
            _ => Some(SyncAction::Copy(on, self.path.clone())),
        }
    }

    /// Chooses the action for a path that changed on both sides.
    fn merge(&self, plan: &mut SyncPlan) -> Option<SyncAction> {
        let (SideState::Present(local), SideState::Present(remote)) =
            (&self.row.local, &self.row.remote)
        else {
            return None;
        };

        let policy = &self.options.policy;
        let winner = policy.choose(local.attributes.mtime, remote.attributes.mtime);

        if local.content == remote.content {
            let path = self.path.clone();
            let is_new = self.row.base.is_none();
            let same_xattrs = local.attributes.xattrs == remote.attributes.xattrs;
            let keeps_own_attributes = is_new && self.options.is_first_sync && same_xattrs;
            if keeps_own_attributes || local.attributes == remote.attributes {
                return Some(SyncAction::Adopt(path));
            }
            // If the policy picks no winner, the local attributes of a new item win: an interrupted
            // run may have copied the item, and a user of this device may have changed it since.
            let winner = winner.unwrap_or(if is_new { Side::Local } else { Side::Remote });
            return Some(SyncAction::Copy(winner.other(), path));
        }

        if local.content.is_folder() || remote.content.is_folder() {
            return self.set_aside(plan);
        }
        match winner {
            None => self.set_aside(plan),
            Some(winner) => {
                plan.conflicts.insert(self.path.clone());
                Some(SyncAction::Copy(winner.other(), self.path.clone()))
            }
        }
    }

    fn set_aside(&self, plan: &mut SyncPlan) -> Option<SyncAction> {
        let to = conflict_copy_path(self.path, &self.options.label)?;
        plan.conflicts.insert(self.path.clone());
        Some(SyncAction::SetAside {
            path: self.path.clone(),
            to,
        })
    }

    fn is_needed(&self, side: Side) -> bool {
        self.is_needed[side as usize]
    }
}

/// Returns the preferred path for a conflict copy, or `None` if no valid name exists.
pub fn conflict_copy_path(path: &[u8], label: &str) -> Option<TreePath> {
    let name = Name::new(name(path))
        .and_then(|name| name.with_label(label))
        .ok()?;
    Some(join(parent(path), name.as_bytes()))
}
