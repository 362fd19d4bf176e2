//! Compares the published items with the disk while no scan can, because the device is offline or
//! paused, or because a scan is still busy with new files.

use super::records::{self, PublishedItem};
use super::{PublishState, PublishedFiles};
use crate::folder::UnsentAt;
use crate::folder::scanner::Presence;
use crate::folder::tree::LocalTree;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{Name, NodeId, Result};
use larder_policy::folder_sync::path::join;
use larder_policy::folder_sync::{ChangeToken, TreePath};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

impl PublishedFiles {
    /// Returns the local folder.
    pub fn dir(&self) -> &Path {
        &self.0.settings.dir
    }

    /// Returns what no scan has found yet at or below `path` in the local folder. A folder whose
    /// disk is missing has no changes. May block on disk I/O.
    ///
    /// # Errors
    /// Errors from the store.
    pub fn find_unsent(&self, path: &[u8]) -> Result<UnsentAt> {
        let state = &self.0;
        let Some((tree, root)) = state.open_known_tree()? else {
            return Ok(UnsentAt::NewItem);
        };

        let mut pending = if path.is_empty() {
            state.items_in(path, root)?
        } else if let Some(item) = state.item_at(root, path)? {
            vec![(path.to_vec(), item)]
        } else {
            return Ok(UnsentAt::NewItem);
        };
        while let Some((path, item)) = pending.pop() {
            match tree.presence(&path, &item.change_token) {
                Presence::Unchanged if item.is_folder => {
                    pending.extend(state.items_in(&path, item.node)?);
                }
                Presence::Unchanged | Presence::Unknown => {}
                Presence::Edited | Presence::Replaced | Presence::Gone => {
                    return Ok(UnsentAt::in_file(&state.local_path(&path)));
                }
            }
        }
        Ok(UnsentAt::Nothing)
    }

    /// Returns the tokens of up to `limit` published items that have left the local folder. A folder
    /// whose disk is missing has none. May block on disk I/O.
    ///
    /// # Errors
    /// Errors from the store.
    pub fn missing_items(&self, limit: usize) -> Result<Vec<ChangeToken>> {
        let state = &self.0;
        let Some((tree, root)) = state.open_known_tree()? else {
            return Ok(Vec::new());
        };

        let mut missing = Vec::new();
        let mut pending = state.items_in(b"", root)?;
        while let Some((path, item)) = pending.pop()
            && missing.len() < limit
        {
            if tree.presence(&path, &item.change_token) == Presence::Gone {
                missing.push(item.change_token);
            }
            if item.is_folder {
                pending.extend(state.items_in(&path, item.node)?);
            }
        }
        Ok(missing)
    }
}

impl PublishState {
    /// Records the files that are missing from the `changed` folders, and watches those folders.
    pub(super) fn look_for_missing(
        &self,
        watcher: &FolderWatcher,
        changed: &ChangedFolders,
    ) -> Result<()> {
        let Some((tree, root)) = self.open_known_tree()? else {
            return Ok(());
        };

        let mut folders = Vec::new();
        match changed {
            ChangedFolders::All => folders.push((TreePath::new(), root)),
            ChangedFolders::Some(changed) => {
                for folder in changed {
                    let Ok(path) = folder.strip_prefix(&self.settings.dir) else {
                        continue;
                    };
                    let path = path.as_os_str().as_bytes();
                    if path.is_empty() {
                        folders.push((TreePath::new(), root));
                    } else if let Some(item) = self.item_at(root, path)?
                        && tree.presence(path, &item.change_token) == Presence::Unchanged
                    {
                        folders.push((path.to_vec(), item.node));
                    }
                }
            }
        }

        let mut absences = self.absences.lock();
        absences.review(|path, token| tree.presence(path, token));
        while let Some((folder, node)) = folders.pop() {
            watcher.watch(&self.local_path(&folder));
            for (path, item) in self.items_in(&folder, node)? {
                match (item.is_folder, tree.presence(&path, &item.change_token)) {
                    (true, Presence::Unchanged) if *changed == ChangedFolders::All => {
                        folders.push((path, item.node));
                    }
                    (false, Presence::Gone) => absences.record(item.node, &path, item.change_token),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Opens the local folder, and returns it with its node. Returns `None` if the folder has not
    /// been published yet, or if another folder has its path, such as an empty mount point.
    fn open_known_tree(&self) -> Result<Option<(LocalTree, NodeId)>> {
        let catalog = self.deps.drive.catalog();
        let Ok(tree) = self.open_tree() else {
            return Ok(None);
        };
        if records::last_folder(catalog)? != Some(tree.id()?) {
            return Ok(None);
        }

        let root = if self.settings.folder.is_root() {
            Some(NodeId::ROOT)
        } else {
            records::target(catalog, &self.settings.folder)?
        };
        Ok(root.map(|root| (tree, root)))
    }

    /// Returns the published item at `path`, which is not empty.
    pub(super) fn item_at(&self, root: NodeId, path: &[u8]) -> Result<Option<PublishedItem>> {
        let mut found: Option<PublishedItem> = None;
        for name in path.split(|byte| *byte == b'/') {
            let Ok(name) = Name::new(name) else {
                return Ok(None);
            };
            let folder = found.map_or(root, |item| item.node);
            found = records::item(self.deps.drive.catalog(), folder, &name)?;
            if found.is_none() {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the published items of the folder `node` at `path`, with their paths.
    fn items_in(&self, path: &[u8], node: NodeId) -> Result<Vec<(TreePath, PublishedItem)>> {
        let items = records::items(self.deps.drive.catalog(), node)?.into_iter();
        Ok(items
            .map(|item| (join(path, item.name.as_bytes()), item))
            .collect())
    }
}
