//! Write-ahead intent records for sync steps. After an interruption, they keep the next run from
//! mistaking this device's own changes for another client's changes.

use crate::folder::journal::{JournalRecord, PendingStep, StepKind};
use crate::folder::root::TRASH;
use crate::folder::round::Round;
use crate::folder::summary::is_server_failure;
use larder_core::{OutboxEntry, Result};
use larder_policy::folder_sync::path::{join, parent};
use larder_policy::folder_sync::{ChangeToken, ItemId, TreePath};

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
        // Deleting an item that is then gone on both sides needs no intent record.
        let needs_intent = changes
            .iter()
            .filter(|change| !matches!(change.on_success[..], [JournalRecord::Forgotten(_)]));
        let intents = needs_intent.map(
            |ServerChange {
                 path,
                 entry,
                 on_success,
             }| {
                let kind = StepKind::Commit(entry.op_id, entry.steps.clone());
                JournalRecord::Begun(
                    path.clone(),
                    PendingStep {
                        kind,
                        on_completion: on_success.clone(),
                    },
                )
            },
        );
        self.record(intents.collect())?;
        let entries: Vec<OutboxEntry> = changes.iter().map(|change| change.entry.clone()).collect();
        let outcomes = self.writer.commit(&entries)?;
        let ended = changes
            .iter()
            .map(|change| JournalRecord::Ended(change.path.clone()));
        let applied = changes
            .iter()
            .zip(&outcomes)
            .filter(|(_, outcome)| outcome.is_ok());
        self.record(
            ended
                .chain(applied.flat_map(|(change, _)| change.on_success.clone()))
                .collect(),
        )?;
        Ok(outcomes)
    }

    /// Determines which steps of an interrupted run completed, and records them.
    pub(crate) fn recover_intents(&self) -> Result<()> {
        let intents = self.journal.lock().pending_steps().clone();
        let mut records = Vec::new();
        let mut changes = Vec::new();
        for (
            path,
            PendingStep {
                kind,
                on_completion: on_success,
            },
        ) in intents
        {
            records.push(JournalRecord::Ended(path.clone()));
            match kind {
                // Resend with fresh timestamps, because the server may not have received the entry.
                StepKind::Commit(op_id, steps) => {
                    changes.push(ServerChange {
                        path,
                        entry: OutboxEntry {
                            op_id,
                            ..self.writer.entry(steps)
                        },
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
                let applied = changes
                    .into_iter()
                    .zip(outcomes)
                    .filter(|(_, outcome)| outcome.is_ok());
                records.extend(applied.flat_map(|(change, _)| change.on_success));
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
        if id.number != 0 && found(path).is_some_and(|found| found.change_token.id == *id) {
            return true;
        }
        let is_same_folder = self
            .root
            .folder_id(parent(from))
            .is_ok_and(|id| id == *folder);
        let is_still_staged = found(from).is_some_and(|found| found.change_token.id == *id);
        let still_has_old_item = |old: &ChangeToken| {
            let is_same = |now: ChangeToken| {
                if old.id.number == 0 {
                    now == *old
                } else {
                    now.id == old.id
                }
            };
            found(path).is_some_and(|found| is_same(found.change_token))
        };
        let is_same_boot = !boot_id.is_empty() && boot_id == self.boot_id;
        let was_not_replaced =
            |old: &ChangeToken| still_has_old_item(old) || self.is_trashed(path, *id);
        is_same_boot
            && is_same_folder
            && !is_still_staged
            && !replaces.as_ref().is_some_and(was_not_replaced)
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
        id.number != 0
            && runs.iter().any(|run| {
                let trash_path = join(&join(TRASH.as_bytes(), run), path);
                let found = self.root.entry(&trash_path).and_then(|entry| entry.stat());
                found.is_ok_and(|found| found.change_token.id == id)
            })
    }
}
