//! Takes back the changes of one user or device, and keeps everyone else's work.
//!
//! An undo works on nodes rather than paths, so a renamed file gets its name back and keeps its
//! share links. It has three steps:
//!
//! 1. `reversals` reads the history. If a node's most recent changes are selected, the node has to
//!    return to the names and content that it had before them.
//! 2. `plan` drops the reversals that conflict with other people's changes, until the rest form a
//!    valid tree. A preview stops here.
//! 3. `apply` commits the remaining reversals.
//!
//! The steps report their progress to [`larder_core::stop`] as the phases `reading`, `checking` and
//! `applying`. These names are part of the REST API.
//!
//! An undo is an ordinary change, so the history keeps whatever it replaces and another undo takes
//! it back.
//!
//! See `docs/design/catalog.md`.

mod apply;
mod plan;
mod reversals;

use super::batches::RestoreBatches;
use super::filter::ChangeFilter;
use super::problems::Problems;
use super::restore::restore_actor;
use crate::{Actor, History};
use larder_core::{DrivePath, Error, ErrorKind, Result, Timestamp};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Cursor, PAGE_SIZE, RawTable};
use larder_store::{CatalogChange, Durability, Op};
use plan::{Plan, Position};
use serde::{Deserialize, Serialize};

/// What an undo does to one file or folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndoAction {
    /// A deleted file or folder comes back.
    Restore,
    /// A file gets its earlier content, and its earlier path if it was moved too.
    Revert,
    /// A file or folder gets its earlier path.
    Move,
    /// A new file or folder is deleted.
    Remove,
}

/// One file or folder that an undo changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoneChange {
    /// What happens.
    pub action: UndoAction,
    /// The path after the undo, or the path that is removed.
    pub path: DrivePath,
    /// The path before the undo, if the file or folder is moved.
    pub from: Option<DrivePath>,
}

/// What an undo has done, or what it would do. A folder that is restored, moved or removed in one
/// step counts once, whatever it contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoReport {
    /// The start of the period. It is later than requested if the history does not go back that
    /// far.
    pub since: Timestamp,
    /// Number of changes with [`UndoAction::Restore`].
    pub restored: u64,
    /// Number of changes with [`UndoAction::Revert`].
    pub reverted: u64,
    /// Number of changes with [`UndoAction::Move`].
    pub moved: u64,
    /// Number of changes with [`UndoAction::Remove`].
    pub removed: u64,
    /// The first 1,000 changes.
    pub changes: Vec<UndoneChange>,
    /// The files and folders that are left alone, usually because someone else has changed them
    /// since.
    pub problems: Problems,
}

/// The device and period of the commits of a user's last undo or bulk restore.
#[derive(Serialize, Deserialize)]
struct LastUndo {
    device: String,
    since: Timestamp,
    until: Timestamp,
}

/// Whether an undo is recorded for [`History::revert_last_undo`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Revertible {
    Yes,
    No,
}

impl History<'_> {
    /// Returns what [`History::undo`] would do now, and changes nothing.
    ///
    /// # Errors
    /// `Unsupported` on a device; `Invalid` if the period contains millions of changes; catalog
    /// errors.
    pub fn preview_undo(&self, actor: &Actor, filter: &ChangeFilter) -> Result<UndoReport> {
        // Allow one plan per user at a time, as `take_back` does.
        let _lock = self.commits.lock_copies(actor)?;
        Plan::new(*self, actor, filter)?.report()
    }

    /// Takes back the changes that match `filter`: overwrites, moves, deletions and new files.
    /// Attributes such as permissions have no history, and stay as they are.
    ///
    /// A file whose last change does not match is left alone and reported. If a file has matching
    /// changes both before and after someone else's change, it returns to the state after that
    /// other change. A new folder stays if others have put something into it.
    ///
    /// Reads the whole history of the project. An undo of up to about 25,000 files is atomic.
    ///
    /// # Errors
    /// Same as [`History::preview_undo`]; `Conflict` if one of the files changes meanwhile;
    /// `QuotaExceeded`.
    pub fn undo(&self, actor: &Actor, filter: &ChangeFilter) -> Result<UndoReport> {
        self.take_back(actor, filter, Revertible::Yes)
    }

    /// Takes back the last undo or bulk restore of the actor's user, like any other change.
    ///
    /// # Errors
    /// `NotFound` if there is none; otherwise the same as [`History::undo`].
    pub fn revert_last_undo(&self, actor: &Actor) -> Result<UndoReport> {
        let record = self
            .catalog()
            .record(RawTable::Settings, &settings::last_undo(&actor.user))?;
        let record = record
            .ok_or_else(|| Error::not_found("you have no undo to take back in this project"))?;
        let LastUndo {
            device,
            since,
            until,
        } = postcard::from_bytes(&record).map_err(|error| {
            Error::corrupt("invalid record of the last undo").with_source(error)
        })?;

        let filter = ChangeFilter {
            path: DrivePath::default(),
            user: Some(actor.user.clone()),
            device: Some(device),
            since: Some(since),
            until: Some(until),
        };
        let report = self.take_back(actor, &filter, Revertible::No)?;
        // Keep the record if files were skipped, because they may only have been locked.
        if report.problems.count == 0 {
            self.set_last_undo(actor, None)?;
        }
        Ok(report)
    }

    fn take_back(
        &self,
        actor: &Actor,
        filter: &ChangeFilter,
        revertible: Revertible,
    ) -> Result<UndoReport> {
        // A plan holds every change in memory, so each user may run only one undo at a time. The
        // lock for large copies enforces that.
        let _lock = self.commits.lock_copies(actor)?;
        self.commits.retry_rollbacks();
        let _pin = self.commits.pin_snapshot();
        let actor = &restore_actor(actor);

        let cursor = self.catalog().latest_cursor()?;
        let plan = Plan::new(*self, actor, filter)?;
        let report = plan.report()?;
        if report.changes.is_empty() {
            return Ok(report);
        }
        self.check_unchanged_since(cursor, &plan)
            .map_err(with_retry_hint)?;

        let started_at = self.commits.now();
        let mut batches = RestoreBatches::new(self.commits, actor);
        let applied = apply::apply(&plan, &mut batches);
        // Record the undo even if it has failed, because its earlier batches stay committed.
        if revertible == Revertible::Yes && batches.has_committed {
            self.save_last_undo(actor, started_at)?;
        }
        applied.map_err(with_retry_hint)?;
        Ok(report)
    }

    /// Checks that no node of `plan` has changed while the history was being read. The commits have
    /// preconditions for later changes.
    fn check_unchanged_since(&self, mut cursor: Cursor, plan: &Plan<'_>) -> Result<()> {
        loop {
            let (changes, next) = self.catalog().changes(&cursor, PAGE_SIZE)?;
            for change in &changes {
                let is_affected = match change {
                    CatalogChange::Linked { parent, node, .. } => {
                        plan.reversals.contains_key(node)
                            || plan.position(*parent)? == Position::Removed
                    }
                    CatalogChange::Unlinked { node, .. } | CatalogChange::Content(node) => {
                        plan.reversals.contains_key(node)
                    }
                    CatalogChange::Attrs(_)
                    | CatalogChange::Record { .. }
                    | CatalogChange::Lock(_)
                    | CatalogChange::Purged => false,
                };
                if is_affected {
                    return Err(Error::conflict(
                        "a file changed while the history was being read",
                    ));
                }
            }

            if changes.len() < PAGE_SIZE {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Records the commits of `actor` since `since` for [`History::revert_last_undo`].
    pub(super) fn save_last_undo(&self, actor: &Actor, since: Timestamp) -> Result<()> {
        let last = LastUndo {
            device: actor.device.clone().unwrap_or_default(),
            since,
            until: self.commits.now(),
        };
        self.set_last_undo(
            actor,
            Some(postcard::to_vec(&last).expect("plain records always encode")),
        )
    }

    fn set_last_undo(&self, actor: &Actor, value: Option<Vec<u8>>) -> Result<()> {
        let ops = vec![Op::SetRecord {
            table: RawTable::Settings,
            key: settings::last_undo(&actor.user),
            value,
        }];
        self.commits
            .commit(actor, Vec::new(), ops, Durability::Power)
            .map(drop)
    }
}

fn with_retry_hint(error: Error) -> Error {
    if error.kind() != ErrorKind::Conflict {
        return error;
    }
    Error::conflict("files are still being changed")
        .with_source(error)
        .with_hint("stop or revoke the device that changes them, and try again")
}
