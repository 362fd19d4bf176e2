//! Records steps in the journal before they are done. So a run that follows an interrupted one takes nothing
//! that this device has done for a change of another client.

use crate::folder::journal::{BegunStep, JournalRecord, StepKind};
use crate::folder::root::TRASH;
use crate::folder::round::Round;
use crate::folder::summary::concerns_server;
use larder_core::{OutboxEntry, Result};
use larder_policy::folder_sync::path::{joined, parent};
use larder_policy::folder_sync::{ItemId, Stamp, TreePath};

/// A change at the server.
pub(crate) struct Change {
    /// The path that a failure is reported for.
    pub(crate) path: TreePath,
    pub(crate) entry: OutboxEntry,
    /// The records that follow.
    pub(crate) then: Vec<JournalRecord>,
}

impl Round<'_> {
    /// Commits changes at the server, and records those that it has applied. Returns the result of each.
    ///
    /// # Errors
    /// Errors of the journal and from the server. Then the next round finds out which changes took effect.
    pub(crate) fn commit(&self, changes: &[Change]) -> Result<Vec<Result<()>>> {
        // What is deleted on both sides needs no record.
        let lasting =
            changes.iter().filter(|change| !matches!(change.then[..], [JournalRecord::Forgotten(_)]));
        let begun = lasting.map(|Change { path, entry, then }| {
            let kind = StepKind::Commit(entry.op_id, entry.steps.clone());
            JournalRecord::Begun(path.clone(), BegunStep { kind, then: then.clone() })
        });
        self.note(begun.collect())?;
        let entries: Vec<OutboxEntry> = changes.iter().map(|change| change.entry.clone()).collect();
        let outcomes = self.writer.commit(&entries)?;
        let ended = changes.iter().map(|change| JournalRecord::Ended(change.path.clone()));
        let done = changes.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
        self.note(ended.chain(done.flat_map(|(change, _)| change.then.clone())).collect())?;
        Ok(outcomes)
    }

    /// Finds out which steps an interrupted run has done, and records these.
    pub(crate) fn settle_begun(&self) -> Result<()> {
        let begun = self.journal.lock().begun().clone();
        let mut records = Vec::new();
        let mut changes = Vec::new();
        for (path, BegunStep { kind, then }) in begun {
            records.push(JournalRecord::Ended(path.clone()));
            match kind {
                // With new times: the server may not have received the entry.
                StepKind::Commit(op_id, steps) => {
                    changes.push(Change {
                        path,
                        entry: OutboxEntry { op_id, ..self.writer.entry(steps) },
                        then,
                    });
                }
                kind if self.is_placed(&path, &kind) => records.extend(then),
                StepKind::Place { .. } => {}
            }
        }
        // In the order in which they were made.
        changes.sort_by_key(|change| change.entry.op_id.0);
        let entries: Vec<OutboxEntry> = changes.iter().map(|change| change.entry.clone()).collect();
        match self.writer.commit(&entries) {
            Ok(outcomes) => {
                let done = changes.into_iter().zip(outcomes).filter(|(_, outcome)| outcome.is_ok());
                records.extend(done.flat_map(|(change, _)| change.then));
            }
            Err(error) if concerns_server(&error) => return Err(error),
            // This device may no longer write. What it has sent counts as new.
            Err(error) => tracing::debug!(%error, "interrupted changes are unknown"),
        }
        self.note(records)
    }

    /// Returns true if a local item got its path. If it is not there, a user may have moved or deleted it
    /// since. But after a crash of the machine, or if the folder in which it was before is another one by
    /// now, it may just be lost.
    fn is_placed(&self, path: &[u8], kind: &StepKind) -> bool {
        let StepKind::Place { id, from, folder, over, boot } = kind else { return false };
        let found = |path: &[u8]| self.root.entry(path).and_then(|entry| entry.find()).ok();
        if id.number != 0 && found(path).is_some_and(|found| found.stamp.id == *id) {
            return true;
        }
        let is_there = self.root.folder_id(parent(from)).is_ok_and(|id| id == *folder);
        let is_waiting = found(from).is_some_and(|found| found.stamp.id == *id);
        let has_old = |old: &Stamp| {
            let is_same = |now: Stamp| if old.id.number == 0 { now == *old } else { now.id == old.id };
            found(path).is_some_and(|found| is_same(found.stamp))
        };
        let is_same_boot = !boot.is_empty() && boot == self.boot;
        let is_left = |old: &Stamp| has_old(old) || self.is_trashed(path, *id);
        is_same_boot && is_there && !is_waiting && !over.as_ref().is_some_and(is_left)
    }

    /// Returns true if the trash has an item as one that was at `path`. A received item that replaces another
    /// one is there for a moment before, and stays there if a user has just saved the other one.
    fn is_trashed(&self, path: &[u8], id: ItemId) -> bool {
        let runs = self.root.names(TRASH.as_bytes()).map(|(_, names)| names).unwrap_or_default();
        id.number != 0
            && runs.iter().any(|run| {
                let place = joined(&joined(TRASH.as_bytes(), run), path);
                let found = self.root.entry(&place).and_then(|entry| entry.find());
                found.is_ok_and(|found| found.stamp.id == id)
            })
    }
}
