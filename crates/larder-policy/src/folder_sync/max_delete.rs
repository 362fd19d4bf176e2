//! A safeguard against mass deletion or overwriting. The effects of an unmounted disk, or of
//! ransomware that encrypted every file, must not propagate to the other side.
//!
//! See `docs/decisions/0435-folder-sync-propagates-deletions.md`.

use super::path::{ancestors, join, name};
use super::row::{CommonState, ItemChange, ItemContent, Row, Rows, SideState};
use super::{SyncAction, SyncPlan, TreePath};
use crate::conflict::Side;
use larder_core::{Error, Result};
use std::collections::BTreeMap;

/// Default maximum percentage of files that a run may delete on one side.
const DEFAULT_MAX_PERCENT: u64 = 50;
/// Maximum number of files that a run may delete on one side, unless the user sets a percentage.
const DEFAULT_MAX_FILES: u64 = 1000;
/// Deleting up to this many files is always allowed, unless the user sets a percentage.
const ALWAYS_ALLOWED_FILES: u64 = 20;
/// Tells the user how to confirm that the deletions are intended. `--watch` is excluded because a
/// watching process would keep the override for all later runs.
const CONFIRMATION_HINT: &str = "if that is right, run the same sync once with --max-delete 100 and without --watch, which \
     replaces or deletes these files on the other side";
/// A run aborts if every file has changed since the last run and there are at least this many
/// files.
const ALL_CHANGED_THRESHOLD: u64 = 100;

/// The limit on deletions per run. It also protects published folders, whose disk may be unmounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaxDelete {
    /// The maximum percentage of files, if the user set one. 100 disables all checks.
    pub percent: Option<u8>,
}

impl MaxDelete {
    /// Removes a side's deletions from `plan` if there are too many, or if the other side is empty,
    /// which may be temporary. Returns the reasons for holding deletions back. The counts refer to
    /// the last common state.
    ///
    /// `is_replaced` tells whether a file that is deleted on a side makes room for another file,
    /// as in a folder that was recreated. Such a file counts as changed instead of deleted.
    ///
    /// Deletions inside a git repository's own folder neither count nor wait, unless the repository
    /// itself is deleted. For example, `git gc` replaces thousands of objects and branch files with
    /// packs, and a branch file that stayed behind would rewind its branch.
    ///
    /// # Errors
    /// `Conflict` if every file changed on one side. The plan must not be executed in that case.
    pub fn hold_back(
        &self,
        rows: &Rows,
        plan: &mut SyncPlan,
        base_counts: &ItemCounts,
        is_replaced: &dyn Fn(Side, &[u8]) -> bool,
    ) -> Result<Vec<String>> {
        let mut reasons = Vec::new();
        if self.percent == Some(100) || base_counts.items == 0 {
            return Ok(reasons);
        }

        for side in Side::BOTH {
            let source = side.other();
            let mut changed = rows
                .values()
                .filter(|row| is_rewritten(row, source))
                .count() as u64;
            let is_guarded = |path: &[u8]| !is_in_repository(rows, source, path);
            let mut deleted = 0;
            for action in &plan.actions {
                match deleted_file(action, side, rows) {
                    Some(path) if is_replaced(side, path) => changed += 1,
                    Some(path) if is_guarded(path) => deleted += 1,
                    _ => {}
                }
            }

            if changed == base_counts.files && changed >= ALL_CHANGED_THRESHOLD {
                let message = format!("all {changed} files were changed {}", describe_side(source));
                return Err(Error::conflict(message).with_hint(CONFIRMATION_HINT));
            }

            let is_always_allowed = self.percent.is_none() && deleted <= ALWAYS_ALLOWED_FILES;
            let is_deleted_here = |action: &SyncAction| match action {
                SyncAction::Delete(on, path) => *on == side && is_guarded(path),
                _ => false,
            };

            if plan.actions.iter().any(is_deleted_here) && is_empty(rows, side.other(), base_counts)
            {
                reasons.push(format!(
                    "the folder {} is empty now; {CONFIRMATION_HINT}",
                    describe_side(side.other())
                ));
            } else if !is_always_allowed && !self.allows(deleted, base_counts.files) {
                let files = base_counts.files;
                reasons.push(format!(
                    "{deleted} of {files} files would be deleted {}; {CONFIRMATION_HINT}",
                    describe_side(side)
                ));
            } else {
                continue;
            }
            plan.actions.retain(|action| !is_deleted_here(action));
        }
        Ok(reasons)
    }

    /// Returns true if a run may delete `deleted` files out of a total of `files`.
    pub fn allows(&self, deleted: u64, files: u64) -> bool {
        let exceeds_file_limit = self.percent.is_none() && deleted > DEFAULT_MAX_FILES;
        let max_percent = self.percent.map_or(DEFAULT_MAX_PERCENT, u64::from);
        !exceeds_file_limit && deleted * 100 <= files * max_percent
    }
}

/// The size of the last common state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ItemCounts {
    /// Files, folders and symlinks.
    pub items: u64,
    /// All items except folders.
    pub files: u64,
}

impl ItemCounts {
    /// Counts the items of a common state.
    pub fn of(synced: &BTreeMap<TreePath, CommonState>) -> Self {
        let files = synced
            .values()
            .filter(|base| !base.remote.content.is_folder());
        Self {
            items: synced.len() as u64,
            files: files.count() as u64,
        }
    }
}

fn describe_side(side: Side) -> &'static str {
    match side {
        Side::Local => "on this device",
        Side::Remote => "at the server",
    }
}

/// Returns true if `side` has lost every item of the last common state and has no new items.
fn is_empty(rows: &Rows, side: Side, base_counts: &ItemCounts) -> bool {
    let has_item =
        |row: &Row| matches!(row.state(side), SideState::Present(_) | SideState::Unknown);
    let lost = rows
        .values()
        .filter(|row| row.base.is_some() && *row.state(side) == SideState::Gone);
    !rows.values().any(has_item) && lost.count() as u64 == base_counts.items
}

/// Returns true if `path` is inside a git folder that `side` has not deleted. `HEAD` alone would
/// not tell, because it comes back if the other side has switched branches.
fn is_in_repository(rows: &Rows, side: Side, path: &[u8]) -> bool {
    let Some(dir) = ancestors(path).find(|dir| name(dir) == b".git") else {
        return false;
    };

    // Every repository has these items. Source: gitrepository-layout(5).
    let essential = [
        dir.to_vec(),
        join(dir, b"HEAD"),
        join(dir, b"config"),
        join(dir, b"objects"),
        join(dir, b"refs"),
    ];
    let mut found = essential.iter().filter_map(|path| rows.get(path));
    found.all(|row| *row.state(side) != SideState::Gone)
}

/// Returns the path of the file that `action` deletes on `side`, if any.
fn deleted_file<'a>(action: &'a SyncAction, side: Side, rows: &Rows) -> Option<&'a TreePath> {
    let SyncAction::Delete(on, path) = action else {
        return None;
    };
    let is_folder = rows[path].content(side).is_some_and(ItemContent::is_folder);
    (*on == side && !is_folder).then_some(path)
}

/// Returns true if a file's content changed on `side`. A file that has not been hashed yet counts
/// only if its mtime also changed.
fn is_rewritten(row: &Row, side: Side) -> bool {
    let (Some(base), SideState::Present(item)) = (&row.base, row.state(side)) else {
        return false;
    };
    let may_be_same =
        matches!(item.content, ItemContent::Unread(_)) && item.attributes.mtime == base.local.mtime;
    row.change(side) == ItemChange::Content && !may_be_same
}
