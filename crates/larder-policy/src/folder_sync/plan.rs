//! Decides about each path that differs between the two sides.
//!
//! - Without a common state, nothing is deleted: items that one side lacks are copied, and two different
//!   contents are a conflict.
//! - A change wins over a deletion, and over that of a folder above it.
//! - Only the common state of an item is replaced or deleted, unless the [`ConflictPolicy`] says otherwise.
//! - An item that was moved to a path is new there, even if the path had the same content before. Its old
//!   path may be deleted at the same time, so this may be the only place that is left for it.

use super::TreePath;
use super::path::{ancestors, joined, name, parent};
use super::row::{ItemChange, ItemContent, ItemId, Row, Rows, SideState};
use crate::conflict::{ConflictPolicy, Side};
use larder_core::{ChunkId, Name};
use std::collections::{BTreeSet, HashSet};

/// Options for the plan.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The policy that chooses a file's content if both sides changed it.
    pub policy: ConflictPolicy,
    /// Delete items on one side that were deleted on the other. Without it, such files stay where they are.
    pub sync_deletions: bool,
    /// The name of this device, for the names of conflict copies.
    pub device: String,
    /// Both sides are compared for the first time. Then equal items keep their modes and times: the server's
    /// need not be the right ones, because an upload by a browser has neither.
    pub is_first: bool,
}

/// A step that makes both sides more alike. `Side` is the side that changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncAction {
    /// Both sides agree: makes that the common state.
    Adopt(TreePath),
    /// Neither side has the item of the common state any more: forgets that state.
    Forget(TreePath),
    /// Creates a folder.
    MakeFolder(Side, TreePath),
    /// Gives this side the content and the attributes that the other one has.
    Copy(Side, TreePath),
    /// Deletes a file or an empty folder.
    Delete(Side, TreePath),
    /// Renames the local item, so that the server's can have the path.
    SetAside {
        /// The path that both sides use.
        path: TreePath,
        /// The name of the conflict copy.
        to: TreePath,
    },
    /// Renames an item as the other side did.
    Rename {
        /// The side that changes.
        on: Side,
        /// The path in the common state.
        was: TreePath,
        /// The path that the item has on this side. If it equals `to`, only the common state changes.
        from: TreePath,
        /// The path that it gets.
        to: TreePath,
    },
}

/// The steps that make both sides equal.
#[derive(Debug, Default)]
pub struct SyncPlan {
    /// The steps in a possible order.
    pub actions: Vec<SyncAction>,
    /// The paths among them whose contents are in conflict.
    pub conflicts: BTreeSet<TreePath>,
    /// Files that one side has deleted and the other keeps, because deletions are not synchronised.
    pub kept_files: u64,
}

/// Decides about all `rows`.
pub fn plan(rows: &Rows, options: &Options) -> SyncPlan {
    let mut plan = SyncPlan::default();
    let mut folders = Vec::new();
    let mut copies = Vec::new();
    let mut deletions = Vec::new();
    let gone_ids = Side::BOTH.map(|side| gone_ids(rows, side));
    // The folders in which something stays or arrives.
    let mut needed: HashSet<(Side, &[u8])> = HashSet::new();
    // The contents of a folder come before the folder.
    for (path, row) in rows.iter().rev() {
        let is_needed = Side::BOTH.map(|side| needed.contains(&(side, &path[..])));
        let differing = DifferingPath { path, row, options, gone_ids: &gone_ids, is_needed };
        let action = differing.decide(&mut plan);
        for side in Side::BOTH {
            let stays = match &action {
                Some(SyncAction::MakeFolder(on, _) | SyncAction::Copy(on, _)) if *on == side => true,
                Some(SyncAction::Delete(on, _)) if *on == side => false,
                _ => row.has(side),
            };
            if stays {
                needed.insert((side, parent(path)));
            }
        }
        match action {
            Some(action @ SyncAction::MakeFolder(..)) => folders.push(action),
            Some(action @ SyncAction::Copy(..)) => copies.push(action),
            Some(action @ SyncAction::Delete(..)) => deletions.push(action),
            other => plan.actions.extend(other),
        }
    }
    plan.actions.extend(folders.into_iter().rev());
    plan.actions.extend(copies.into_iter().rev());
    plan.actions.extend(deletions);
    wait_for_copies(&mut plan.actions);
    plan
}

/// Leaves the other steps at and below the paths of conflict copies to the next round. A copy may have got
/// the place of an item that this plan deletes.
fn wait_for_copies(actions: &mut Vec<SyncAction>) {
    // A folder first loses what is deleted in it. So its copy has only what was changed.
    let deleted = actions.iter().filter_map(|action| match action {
        SyncAction::Delete(_, path) => Some(path.clone()),
        _ => None,
    });
    let shrinking: HashSet<TreePath> =
        deleted.flat_map(|path| ancestors(&path).map(<[u8]>::to_vec).collect::<Vec<_>>()).collect();
    actions.retain(|action| !matches!(action, SyncAction::SetAside { path, .. } if shrinking.contains(path)));
    let aside = actions.iter().filter_map(|action| match action {
        SyncAction::SetAside { path, to } => Some([path.clone(), to.clone()]),
        _ => None,
    });
    let aside: HashSet<TreePath> = aside.flatten().collect();
    actions.retain(|action| match action {
        SyncAction::MakeFolder(_, path)
        | SyncAction::Copy(_, path)
        | SyncAction::Delete(_, path)
        | SyncAction::Adopt(path)
        | SyncAction::Forget(path) => {
            !aside.contains(path) && !ancestors(path).any(|folder| aside.contains(folder))
        }
        SyncAction::SetAside { .. } | SyncAction::Rename { .. } => true,
    });
}

/// Returns the ids of the items that are no longer at their paths on `side`.
fn gone_ids(rows: &Rows, side: Side) -> HashSet<ItemId> {
    let gone = rows.values().filter_map(|row| {
        let id = row.base.as_ref()?.id(side);
        let is_gone = match row.now(side) {
            SideState::Gone => true,
            SideState::Is(item) => item.id != id,
            SideState::Same | SideState::Unknown => false,
        };
        (is_gone && id.number != 0).then_some(id)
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
    /// For the local and the remote side: something in this folder stays or arrives there.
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
            (Content, Gone | Same | Attributes) | (Attributes, Same) => self.copy(Side::Remote, plan),
            (Gone | Same | Attributes, Content) | (Same, Attributes) => self.copy(Side::Local, plan),
            (Content, Content) | (Attributes, Attributes) => self.merge(plan),
        }
    }

    /// Returns how a side has changed. An item that was moved here counts as new content.
    fn change(&self, side: Side) -> ItemChange {
        let was_moved_here = match self.row.now(side) {
            SideState::Is(item) => self.is_replaced(side) && self.gone_ids[side as usize].contains(&item.id),
            _ => false,
        };
        if was_moved_here { ItemChange::Content } else { self.row.change(side) }
    }

    /// Returns true if a side has another item here than in the common state.
    fn is_replaced(&self, side: Side) -> bool {
        match (self.row.now(side), &self.row.base) {
            (SideState::Is(item), Some(base)) => item.id != base.id(side),
            _ => false,
        }
    }

    /// Deletes the item on side `on` that the other one has deleted, unless something in this folder is
    /// needed.
    fn delete(&self, on: Side, plan: &mut SyncPlan) -> Option<SyncAction> {
        if self.is_needed(on.other()) {
            return self.copy(on.other(), plan);
        }
        if self.is_needed(on) {
            return None;
        }
        if self.options.sync_deletions {
            return Some(SyncAction::Delete(on, self.path.clone()));
        }
        plan.kept_files += u64::from(!self.row.content(on).is_some_and(ItemContent::is_folder));
        None
    }

    /// Copies the other side's item to side `on`.
    fn copy(&self, on: Side, plan: &mut SyncPlan) -> Option<SyncAction> {
        let is_folder = self.row.content(on.other())?.is_folder();
        let was_folder = self.row.base.as_ref().is_some_and(|base| base.remote.content.is_folder());
        if *self.row.now(on) == SideState::Gone && self.is_replaced(on.other()) && !(is_folder && was_folder)
        {
            // The path has a new item. The old one may still come back here, and must not count as unchanged
            // then.
            plan.actions.push(SyncAction::Forget(self.path.clone()));
        }
        match self.row.content(on).map(ItemContent::is_folder) {
            None if is_folder => Some(SyncAction::MakeFolder(on, self.path.clone())),
            // A file takes the place of a folder in which something stays.
            Some(true) if !is_folder && self.is_needed(on) => self.set_aside(plan),
            // The other kind follows when the path is free.
            Some(was_folder) if was_folder != is_folder => Some(SyncAction::Delete(on, self.path.clone())),
            _ => Some(SyncAction::Copy(on, self.path.clone())),
        }
    }

    /// Decides about a path that both sides have changed.
    fn merge(&self, plan: &mut SyncPlan) -> Option<SyncAction> {
        let (SideState::Is(local), SideState::Is(remote)) = (&self.row.local, &self.row.remote) else {
            return None;
        };
        if local.content == remote.content {
            let path = self.path.clone();
            let is_new = self.row.base.is_none();
            let has_same = local.attributes.xattrs == remote.attributes.xattrs;
            if is_new && self.options.is_first && has_same || local.attributes == remote.attributes {
                return Some(SyncAction::Adopt(path));
            }
            let winner = self.options.policy.choose(local.attributes.mtime, remote.attributes.mtime);
            // An interrupted run may have copied a new item, which a user of this device has changed since.
            let winner = winner.unwrap_or(if is_new { Side::Local } else { Side::Remote });
            return Some(SyncAction::Copy(winner.other(), path));
        }
        if local.content.is_folder() || remote.content.is_folder() {
            return self.set_aside(plan);
        }
        match self.options.policy.choose(local.attributes.mtime, remote.attributes.mtime) {
            None => self.set_aside(plan),
            Some(winner) => {
                plan.conflicts.insert(self.path.clone());
                Some(SyncAction::Copy(winner.other(), self.path.clone()))
            }
        }
    }

    fn set_aside(&self, plan: &mut SyncPlan) -> Option<SyncAction> {
        let to = copy_name(self.path, self.row.content(Side::Local)?, &self.options.device)?;
        plan.conflicts.insert(self.path.clone());
        Some(SyncAction::SetAside { path: self.path.clone(), to })
    }

    fn is_needed(&self, side: Side) -> bool {
        self.is_needed[side as usize]
    }
}

/// Returns the path of a conflict copy. It depends only on the path, the content and the device, so that an
/// interrupted run makes no second copy. `None` if there is no valid name.
fn copy_name(path: &[u8], content: &ItemContent, device: &str) -> Option<TreePath> {
    let hash = match content {
        ItemContent::Folder | ItemContent::Unread(_) => String::new(),
        ItemContent::File(head) => format!(", {}", &head.etag()[..8]),
        ItemContent::Symlink(target) => format!(", {:08x}", ChunkId::from_body(target).prefix() >> 32),
    };
    let label = format!("conflict from {device}{hash}");
    let name = Name::new(name(path)).and_then(|name| name.labelled(&label)).ok()?;
    Some(joined(parent(path), name.as_bytes()))
}
