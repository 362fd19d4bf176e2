//! Write-ahead intent records for sync steps. After an interruption, they keep the next run from
//! mistaking this device's own changes for another client's changes.

use crate::folder::entry::is_known_id;
use crate::folder::journal::{JournalRecord, PendingStep, StepKind};
use crate::folder::root::TRASH;
use crate::folder::round::Round;
use crate::folder::summary::is_server_failure;
use crate::folder::writer::not_a_save;
use larder_core::{OutboxEntry, OutboxStep, Result};
use larder_policy::folder_sync::path::{join, parent};
use larder_policy::folder_sync::{ItemId, TreePath};

/// A change to make on the server.
pub(crate) struct ServerChange {
    /// The path that a failure is reported for.
    pub(crate) path: TreePath,
    pub(crate) entry: OutboxEntry,
    /// The records to commit once the change has been applied.
    pub(crate) on_success: Vec<JournalRecord>,
}

impl Round<'_> {
    /// Commits changes on the server, and records the applied changes. Returns one result per
    /// change.
    ///
    /// # Errors
    /// Any error from the journal or the server. The next round then determines which changes took
    /// effect.
    pub(crate) fn commit(&self, changes: &[ServerChange]) -> Result<Vec<Result<()>>> {
        let mut intents = Vec::new();
        for change in changes {
            // Deleting an item that is then gone on both sides needs no intent record.
            if matches!(change.on_success[..], [JournalRecord::Forgotten(_)]) {
                continue;
            }
            let step = PendingStep {
                kind: StepKind::Commit(change.entry.op_id, change.entry.steps.clone()),
                on_completion: change.on_success.clone(),
            };
            intents.push(JournalRecord::Begun(change.path.clone(), step));
        }
        self.record(intents)?;

        let entries: Vec<OutboxEntry> = changes.iter().map(|change| change.entry.clone()).collect();
        let outcomes = self.writer.commit(&entries)?;

        let mut records: Vec<_> = changes
            .iter()
            .map(|change| JournalRecord::Ended(change.path.clone()))
            .collect();
        for (change, outcome) in changes.iter().zip(&outcomes) {
            if outcome.is_ok() {
                records.extend_from_slice(&change.on_success);
            }
        }
        self.record(records)?;
        Ok(outcomes)
    }

    /// Determines which steps of an interrupted run completed, and records them.
    pub(crate) fn recover_intents(&self) -> Result<()> {
        let intents = self.journal.lock().pending_steps().clone();
        let mut records = Vec::new();
        let mut changes = Vec::new();
        for (path, step) in intents {
            records.push(JournalRecord::Ended(path.clone()));
            let on_success = step.on_completion;
            match step.kind {
                // Resend the entry under its old `op_id`. The server applies the entry if it never
                // arrived, and otherwise only confirms it.
                StepKind::Commit(op_id, steps) => {
                    let mut entry = OutboxEntry {
                        op_id,
                        ..self.writer.entry(steps)
                    };

                    // The journal does not say whether a deletion was part of a move.
                    if let [OutboxStep::Unlink { node, .. }] = entry.steps[..] {
                        entry.name_changes.push(not_a_save(node));
                    }
                    changes.push(ServerChange {
                        path,
                        entry,
                        on_success,
                    });
                }
                kind if self.was_moved_into_place(&path, &kind) => records.extend(on_success),
                StepKind::Place { .. } => {}
            }
        }

        // Resend the changes in the order in which they were originally made.
        changes.sort_by_key(|change| change.entry.op_id.0);
        let entries: Vec<OutboxEntry> = changes.iter().map(|change| change.entry.clone()).collect();
        match self.writer.commit(&entries) {
            Ok(outcomes) => {
                for (change, outcome) in changes.into_iter().zip(outcomes) {
                    if outcome.is_ok() {
                        records.extend(change.on_success);
                    }
                }
            }
            Err(error) if is_server_failure(&error) => return Err(error),
            // This device no longer has write access, so it cannot find out which changes were
            // applied. Any that were applied are treated as new changes on the server.
            Err(error) => tracing::debug!(%error, "the outcome of interrupted changes is unknown"),
        }
        self.record(records)
    }

    /// Returns true if a staged item was moved into place.
    ///
    /// If the item is not at its path, it may still have been moved there, and then moved or
    /// deleted by the user. However, after a reboot, or if the staging folder has been replaced,
    /// the item may simply have been lost.
    fn was_moved_into_place(&self, path: &[u8], kind: &StepKind) -> bool {
        let StepKind::Place {
            id,
            from,
            folder,
            replaces,
            boot_id,
        } = kind
        else {
            return false;
        };
        let found = |path: &[u8]| self.root.entry(path).and_then(|entry| entry.stat()).ok();
        if is_known_id(*id) && found(path).is_some_and(|found| found.change_token.id == *id) {
            return true;
        }

        let is_same_folder = self
            .root
            .folder_id(parent(from))
            .is_ok_and(|id| id == *folder);
        let is_still_staged = found(from).is_some_and(|found| found.change_token.id == *id);
        let is_same_boot = !boot_id.is_empty() && boot_id == self.boot_id;
        if !is_same_boot || !is_same_folder || is_still_staged {
            return false;
        }

        // The item has left `from`. A plain move is then complete, but a replacement takes a second
        // rename, which may not have happened or may have been undone.
        let Some(old) = replaces else { return true };
        let still_has_old_item = match found(path) {
            Some(current) if is_known_id(old.id) => current.change_token.id == old.id,
            Some(current) => current.change_token == *old,
            None => false,
        };
        !still_has_old_item && !self.is_trashed(path, *id)
    }

    /// Returns true if the trash holds the item `id` under `path`. A downloaded item passes through
    /// the trash when it replaces another item. It stays there if the replacement is undone because
    /// the user has just saved that other item.
    fn is_trashed(&self, path: &[u8], id: ItemId) -> bool {
        let runs = self
            .root
            .names(TRASH.as_bytes())
            .map(|(_, names)| names)
            .unwrap_or_default();
        is_known_id(id)
            && runs.iter().any(|run| {
                let trash_path = join(&join(TRASH.as_bytes(), run), path);
                let found = self.root.entry(&trash_path).and_then(|entry| entry.stat());
                found.is_ok_and(|found| found.change_token.id == id)
            })
    }
}
