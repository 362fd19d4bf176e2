//! Stops a run before it deletes or replaces too much: a disk that is not mounted, or a program that has
//! encrypted all files, must not reach the other side.
//!
//! See `docs/decisions/0435-folder-sync-deletes-on-both-sides.md`.

use super::row::{ItemChange, ItemContent, Row, Rows, SideState};
use super::{SyncAction, SyncPlan};
use crate::conflict::Side;
use larder_core::{Error, Result};

/// Maximum share of the files that a run deletes on a side, in percent.
const PERCENT_MAX: u64 = 50;
/// Maximum number of files that a run deletes on a side, unless the user gives a share.
const FILES_MAX: u64 = 1000;
/// Up to this number of files may always be deleted, unless the user gives a share.
const FEW_FILES: u64 = 20;
/// What a user does if the deletions are right. A watching process would keep the exception for all later
/// runs.
pub const CONFIRMATION: &str =
    "if that is right, run the same sync once with --max-delete 100 and without --watch";
/// A run stops if all files were changed since the last one, and there are at least this many.
const ALL_CHANGED_MIN: u64 = 100;

/// The limit for the deletions of a run. It also applies to a published folder that may not be mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaxDelete {
    /// The maximum share of the files in percent, if the user gives one. With 100, nothing is checked.
    pub percent: Option<u8>,
}

impl MaxDelete {
    /// Takes the deletions on a side out of a plan for `rows` if they are too many, or if the other side is
    /// empty: that may be so for a moment only. Returns the reasons. `known` are all items in the last common
    /// state: how many, and how many of them are files.
    ///
    /// # Errors
    /// `Conflict` if all files were changed on a side. Then the plan must not be carried out.
    pub fn hold_back(&self, rows: &Rows, plan: &mut SyncPlan, known: &ItemCounts) -> Result<Vec<String>> {
        let mut reasons = Vec::new();
        if self.percent == Some(100) || known.items == 0 {
            return Ok(reasons);
        }
        for side in Side::BOTH {
            let changed = rows.values().filter(|row| is_rewritten(row, side)).count() as u64;
            if changed == known.files && changed >= ALL_CHANGED_MIN {
                let what = format!("all {changed} files were changed {}", place(side));
                return Err(Error::conflict(what).advise(CONFIRMATION));
            }
            let deleted = plan.actions.iter().filter(|action| is_deletion(action, side, rows)).count() as u64;
            let is_few = self.percent.is_none() && deleted <= FEW_FILES;
            let is_deleted_here =
                |action: &SyncAction| matches!(action, SyncAction::Delete(on, _) if *on == side);
            if plan.actions.iter().any(is_deleted_here) && is_empty(rows, side.other(), known) {
                reasons.push(format!("the folder {} is empty now", place(side.other())));
            } else if !is_few && !self.allows(deleted, known.files) {
                let files = known.files;
                reasons.push(format!("{deleted} of {files} files would be deleted {}", place(side)));
            } else {
                continue;
            }
            plan.actions.retain(|action| !is_deleted_here(action));
        }
        Ok(reasons)
    }

    /// Returns true if `deleted` of `files` files may be deleted.
    pub fn allows(&self, deleted: u64, files: u64) -> bool {
        let is_many = self.percent.is_none() && deleted > FILES_MAX;
        !is_many && deleted * 100 <= files * self.percent.map_or(PERCENT_MAX, u64::from)
    }
}

/// The size of the last common state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ItemCounts {
    /// Files, folders and symlinks.
    pub items: u64,
    /// All but the folders.
    pub files: u64,
}

fn place(side: Side) -> &'static str {
    match side {
        Side::Local => "on this device",
        Side::Remote => "at the server",
    }
}

/// Returns true if nothing is left on `side` of the last common state, and nothing is new.
fn is_empty(rows: &Rows, side: Side, known: &ItemCounts) -> bool {
    let has_item = |row: &Row| matches!(row.now(side), SideState::Is(_) | SideState::Unknown);
    !rows.values().any(has_item)
        && rows.values().filter(|row| row.base.is_some() && *row.now(side) == SideState::Gone).count() as u64
            == known.items
}

fn is_deletion(action: &SyncAction, side: Side, rows: &Rows) -> bool {
    let SyncAction::Delete(on, path) = action else { return false };
    *on == side && !rows[path].content(side).is_some_and(ItemContent::is_folder)
}

/// Returns true if a file has another content on `side`. One that was not read must also have another time.
fn is_rewritten(row: &Row, side: Side) -> bool {
    let (Some(base), SideState::Is(item)) = (&row.base, row.now(side)) else { return false };
    let may_be_same =
        matches!(item.content, ItemContent::Unread(_)) && item.attributes.mtime == base.local.mtime;
    row.change(side) == ItemChange::Content && !may_be_same
}
