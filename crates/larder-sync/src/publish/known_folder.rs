//! Detects when the published folder is no longer the same folder as in the last scan. Its disk may
//! be unmounted, and a stray file in the mount point must not make all the other files look
//! deleted.

use super::PublishState;
use super::records::{
    all_items, had_ignore_file, item_by_node, items, last_folder, mark_ignore_file, set_last_folder,
};
use crate::folder::tree::LocalTree;
use larder_core::{Error, NodeId, Result};
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{ItemId, MaxDelete, TreePath};
use std::collections::HashSet;

impl PublishState {
    /// Returns true if the local folder is the same as in the last scan. A different folder that
    /// has most of the published files, for example after a move to a larger disk, is recorded as
    /// the replacement, and the result is false.
    ///
    /// # Errors
    /// Same as [`PublishState::check_missing`], or any local I/O error.
    pub(super) fn is_same_folder(&self, tree: &LocalTree, root_node: NodeId) -> Result<bool> {
        let folder_id = tree.id()?;
        if last_folder(self.deps.drive.catalog())? == Some(folder_id) {
            return Ok(true);
        }
        self.check_missing(tree, root_node)?;

        // Every subfolder of a copy has a new id, so match the subfolders by path, once.
        for record in all_items(self.deps.drive.catalog()) {
            let item = record?;
            if item.is_folder
                && let Some((folder, mut item)) =
                    item_by_node(self.deps.drive.catalog(), item.node)?
            {
                item.change_token.id = ItemId::default();
                self.commit(item.store_ops(folder).into())?;
            }
        }
        self.commit(vec![set_last_folder(&folder_id)])?;
        Ok(false)
    }

    /// Checks that the local folder has not lost its ignore file. For example, a restore with
    /// `cp -a backup/*` brings back the private files, but not the hidden file that excludes them.
    /// That is harmless if the file's patterns are remembered, which they are not after an upgrade
    /// or on a restored server.
    ///
    /// # Errors
    /// `Conflict` if the file is gone, or any error from the index.
    pub(super) fn check_ignore_file(&self, is_present: bool, is_remembered: bool) -> Result<()> {
        match (had_ignore_file(self.deps.drive.catalog())?, is_present) {
            (true, false) if !is_remembered => Err(Error::conflict(
                ".larderignore is missing: put it back, or create an empty one to include all files",
            )),
            (false, true) => self.commit(vec![mark_ignore_file()]),
            _ => Ok(()),
        }
    }

    /// Checks that the local folder has most of the published files.
    ///
    /// # Errors
    /// `Conflict` if too many files are missing, `Unavailable` if publishing has stopped, or any
    /// error from the index. For a folder that is shown in place, missing files are `NotFound`.
    pub(super) fn check_missing(&self, tree: &LocalTree, root_node: NodeId) -> Result<()> {
        let mut files = 0_u64;
        let mut missing = 0_u64;
        let mut folders = vec![(TreePath::new(), root_node)];
        // Guard against cycles, which the records can form if another client moved a folder into a
        // former descendant.
        let mut seen = HashSet::from([root_node]);
        while let Some((path, folder)) = folders.pop() {
            self.check_stopped()?;
            for item in items(self.deps.drive.catalog(), folder)? {
                let path = join(&path, item.name.as_bytes());
                if item.is_folder {
                    let is_first_visit = seen.insert(item.node);
                    if is_first_visit {
                        folders.push((path, item.node));
                    }
                } else {
                    files += 1;
                    if !tree.exists(&path) {
                        missing += 1;
                    }
                }
            }
        }

        // The user's override of the limit applies only once, not for the lifetime of the process.
        let is_first_scan = !self.outcome.lock().is_complete;
        let max_delete = if is_first_scan {
            self.settings.max_delete
        } else {
            MaxDelete::default()
        };
        if max_delete.allows(missing, files) {
            return Ok(());
        }

        if self.is_in_place() {
            let message =
                format!("{missing} of {files} files are missing: mount the folder's disk");
            return Err(Error::not_found(message));
        }
        let dir = self.settings.dir.display();
        Err(Error::conflict(format!(
            "{missing} of {files} published files are missing from {dir}: mount its disk, or, if \
             they were deleted, run `larder publish` once with --max-delete 100 to remove them \
             from the project"
        )))
    }
}
