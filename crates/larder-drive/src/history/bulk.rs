//! Restores many deleted files at once, in as few commits as possible.

use super::problems::{Problems, affects_one_path};
use super::restore::restore_actor;
use super::tree::TreeRestore;
use crate::{Actor, History};
use larder_core::{DrivePath, Error, Result, existing};
use larder_store::catalog::Deleted;
use std::collections::BTreeMap;

/// The result of restoring many deletions.
#[derive(Debug, Default)]
pub struct BulkRestore {
    /// The paths of the files and folders that were restored.
    pub paths: Vec<DrivePath>,
    /// Number of additional nodes restored inside those folders.
    pub descendants: u64,
    /// The paths that could not be restored.
    pub problems: Problems,
}

impl History<'_> {
    /// Restores these deletions. [`History::revert_last_undo`] deletes them again.
    ///
    /// # Errors
    /// Catalog errors, including a commit that runs out of space.
    pub fn undelete_many(&self, actor: &Actor, deletions: Vec<Deleted>) -> Result<BulkRestore> {
        let mut result = BulkRestore::default();
        let mut by_path = BTreeMap::new();
        for deletion in deletions {
            let Some(folder) = existing(self.tree.path_of(deletion.parent))? else {
                let message = format!(
                    "the folder of {} was also deleted: restore it first",
                    deletion.name
                );
                result.problems.add(
                    DrivePath::from(vec![deletion.name]),
                    Error::not_found(message),
                )?;
                continue;
            };
            let path = folder.join(deletion.name.clone());
            let duplicate = by_path.insert(path.clone(), deletion);
            if duplicate.is_some() {
                let message =
                    format!("{path} was deleted more than once: choose which deletion to restore");
                result.problems.add(path, Error::exists(message))?;
            }
        }

        self.commits.retry_rollbacks();
        let _pin = self.commits.pin_snapshot();
        let actor = &restore_actor(actor);
        let started_at = self.commits.now();

        // If a batch is rejected, bisect it to isolate the failing entries.
        let mut batches = vec![Vec::from_iter(by_path)];
        while let Some(mut batch) = batches.pop() {
            match self.undelete_atomically(actor, &batch) {
                Ok(restored) => {
                    result.descendants += restored.descendants;
                    result.paths.extend(restored.paths);
                    result.problems.append(restored.problems);
                }
                Err(error) if batch.len() > 1 && affects_one_path(&error) => {
                    let rest = batch.split_off(batch.len() / 2);
                    batches.extend([rest, batch]);
                }
                // Either a single path has failed, which `add` records, or the error affects all
                // paths, in which case `add` returns it.
                Err(error) => match batch.pop() {
                    Some((path, _)) => result.problems.add(path, error)?,
                    None => return Err(error),
                },
            }
        }

        if !result.paths.is_empty() {
            self.save_last_undo(actor, started_at)?;
        }
        Ok(result)
    }

    fn undelete_atomically(
        &self,
        actor: &Actor,
        batch: &[(DrivePath, Deleted)],
    ) -> Result<BulkRestore> {
        let mut restored = BulkRestore::default();
        let mut tree = TreeRestore::new(*self, actor);
        for (path, deletion) in batch {
            match tree.restore_deletion(deletion) {
                Ok(()) => restored.paths.push(path.clone()),
                Err(error) => restored.problems.add(path.clone(), error)?,
            }
        }

        let op_id = None;
        let recreated = tree.finish(op_id)?.recreated;
        restored.descendants = recreated.saturating_sub(restored.paths.len() as u64);
        Ok(restored)
    }
}
