//! Sends, replaces and sets aside a database together with its journals, as `in_use` has planned.

use super::in_use::{Database, Treatment, exists, is_live_journal};
use super::journal::JournalRecord;
use super::root::LocalRoot;
use super::round::Round;
use super::steps::ServerChange;
use super::writer::{node_name, unlink_file_step};
use larder_core::{Error, NodeId, OutboxStep, Result};
use larder_drive::database;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{ItemContent, TreePath};
use std::collections::HashMap;

impl Round<'_> {
    /// Merges the changes of each database into one entry, which the server applies only if none of
    /// the database's files has changed there. Drops the changes of a database if one of its files
    /// is missing from both `changes` and `already_synced`.
    pub(super) fn merge_database_changes(
        &self,
        changes: &mut Vec<ServerChange>,
        already_synced: &[JournalRecord],
    ) -> Result<()> {
        for database in self
            .databases
            .among(changes.iter().map(|change| &change.path))
        {
            let Treatment::Transfer { copies, removals } = &database.treatment else {
                continue;
            };
            let parts: Vec<_> = changes
                .extract_if(.., |change| copies.contains(&change.path))
                .collect();
            let synced_count = already_synced
                .iter()
                .filter(|record| match record {
                    JournalRecord::Synced(path, _) => copies.contains(path),
                    _ => false,
                })
                .count();
            if parts.len() + synced_count < copies.len() {
                continue;
            }

            match self.database_change(database, parts, removals) {
                Ok(change) => changes.push(change),
                Err(error) => self
                    .tracker
                    .record_failure(&database.files[0].path, error)?,
            }
        }
        Ok(())
    }

    fn database_change(
        &self,
        database: &Database,
        parts: Vec<ServerChange>,
        removals: &[TreePath],
    ) -> Result<ServerChange> {
        // The files were read one after another, and only match if none has changed since.
        self.check_database_unchanged(database)?;

        let mut steps = Vec::new();
        let mut on_success = Vec::new();
        for part in parts {
            steps.extend(part.entry.steps);
            on_success.extend(part.on_success);
        }

        let path = database.files[0].path.clone();
        let folder = self
            .remote_folder(parent(&path), &HashMap::new())
            .ok_or_else(changed_error)?;
        for file in database.files.iter().filter(|file| !file.is_excluded) {
            // A journal whose name would be too long cannot exist.
            let Ok(name) = node_name(&file.path) else {
                continue;
            };
            let at = (folder, name);
            match file.row.remote_item() {
                Some(remote) if removals.contains(&file.path) => {
                    steps.push(unlink_file_step(at, remote));
                    on_success.push(JournalRecord::Forgotten(file.path.clone()));
                }
                remote => {
                    let file = remote.map(|remote| match &remote.content {
                        ItemContent::File(root) => (NodeId(remote.id.number), Some(root.clone())),
                        _ => (NodeId(remote.id.number), None),
                    });
                    steps.push(OutboxStep::Expect { at, file });
                }
            }
        }
        Ok(ServerChange {
            path,
            entry: self.writer.entry(steps),
            on_success,
        })
    }

    /// Moves a database's outdated journals to the trash, right before its other files are
    /// replaced.
    ///
    /// # Errors
    /// `Conflict` if the database has been opened or changed since the comparison.
    pub(super) fn prepare_replacement(
        &self,
        database: &Database,
        removals: &[TreePath],
    ) -> Result<()> {
        self.check_database_unused(database)?;

        for path in removals {
            let discard = || self.root.discard(path, &self.root.entry(path)?);
            self.root
                .preserving_times([path], discard)
                .map_err(|e| LocalRoot::io_error(path, e))?;
            self.tracker.update(|summary| summary.deleted += 1);
        }
        Ok(())
    }

    /// Renames a database to a conflict copy, preferably `to`, and its journals to match.
    pub(super) fn set_database_aside(&self, database: &Database, to: &TreePath) -> Result<()> {
        // An interrupted run may already have moved the journals, even on another day.
        let can_resume = |copy: &TreePath| {
            let mut pairs = database.files.iter().zip(database::files(copy));
            !self.rows.contains_key(copy)
                && pairs.all(|(file, copy)| {
                    !file.row.exists_on(Side::Local) || !exists(self.root, &copy)
                })
        };
        let recorded = self.unsent_copies(&database.files[0].path);
        let copy = match recorded.into_iter().find(can_resume) {
            Some(copy) => copy,
            None => self.find_copy_path(to, |copy| {
                database::files(copy)
                    .iter()
                    .all(|file| self.is_unused(file))
            })?,
        };
        let copies = database::files(&copy);
        for copy in &copies {
            node_name(copy)?;
        }

        // Without a common state, the next round receives all of the server's files.
        self.record_conflict(&database.files[0].path, &copy)?;
        let paths = database.files.iter().map(|file| file.path.clone());
        self.record(paths.map(JournalRecord::Forgotten).collect())?;

        // The database goes last, so that the server's version never finds a local journal.
        self.check_database_unused(database)?;
        for (file, copy) in database.files.iter().zip(&copies).rev() {
            if file.row.exists_on(Side::Local) {
                let source = self
                    .root
                    .entry(&file.path)
                    .map_err(|e| LocalRoot::io_error(&file.path, e))?;
                self.create_new(copy, |target| source.rename(target))?;
            }
        }
        Ok(())
    }

    fn check_database_unused(&self, database: &Database) -> Result<()> {
        if database.is_open(self.root) {
            return Err(changed_error());
        }
        self.check_database_unchanged(database)
    }

    fn check_database_unchanged(&self, database: &Database) -> Result<()> {
        for file in database.data_files() {
            if file.row.local_change_token().is_some() {
                let entry = self
                    .root
                    .entry(&file.path)
                    .map_err(|e| LocalRoot::io_error(&file.path, e))?;
                self.root.check_unchanged(&entry, &file.row)?;
            } else if is_live_journal(self.root, &file.path) {
                return Err(changed_error());
            }
        }
        Ok(())
    }
}

fn changed_error() -> Error {
    Error::conflict("it changed during the sync")
}
