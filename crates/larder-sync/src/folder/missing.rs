//! Keeps track of a synced folder's missing files, also while the folder cannot be synced. See
//! [`Absences`](super::scanner::Absences).

use super::journal::Journal;
use super::pair::check_marker;
use super::root::LocalRoot;
use super::run::FolderSync;
use super::scan::Scan;
use super::scanner::Presence;
use crate::watcher::ChangedFolders;
use larder_core::NodeId;
use larder_policy::folder_sync::path::{join, name, parent};
use larder_policy::folder_sync::{SideState, TreePath};
use std::collections::{HashMap, HashSet};

impl FolderSync {
    /// Records the files that `scan` has found missing. A folder stands for its contents, because
    /// another folder at its path never inherits a node.
    pub(super) fn record_missing(&self, root: &LocalRoot, journal: &Journal, scan: &Scan) {
        let gone: HashSet<&[u8]> = scan
            .changes
            .iter()
            .filter(|(_, state, _)| *state == SideState::Gone)
            .map(|(path, ..)| &path[..])
            .collect();

        let mut absences = self.absences.lock();
        absences.review(|path, token| Presence::of(root, path, token));
        for path in &gone {
            if let Some(base) = journal.synced(path)
                && !base.remote.content.is_folder()
                && !gone.contains(parent(path))
            {
                absences.record(NodeId(base.remote.id.number), path, base.local);
            }
        }
    }

    /// Looks for missing files in the `changed` folders, for a run that may not have scanned them.
    pub(super) fn look_for_missing(&self, changed: &ChangedFolders) {
        let unused_trash_name = String::new();
        let Ok(root) = self.open_root(unused_trash_name) else {
            return;
        };
        let journal = self.journal.lock();
        // If the disk is not mounted, every file appears to be missing.
        if check_marker(&journal, &root).is_err() {
            return;
        }

        let folders: Vec<TreePath> = match changed {
            ChangedFolders::Some(folders) => folders
                .iter()
                .filter_map(|folder| root.to_tree_path(folder))
                .collect(),
            ChangedFolders::All => journal
                .all()
                .filter(|(_, base)| base.remote.content.is_folder())
                .map(|(path, _)| path.clone())
                .chain([TreePath::new()])
                .collect(),
        };

        let mut absences = self.absences.lock();
        absences.review(|path, token| Presence::of(&root, path, token));
        for folder in folders {
            if root.folder(&folder).is_err() {
                continue;
            }
            self.watch_without_scan(root.absolute(&folder));

            for (name, base) in journal.entries(&folder) {
                let path = join(&folder, name);
                if !base.remote.content.is_folder()
                    && Presence::of(&root, &path, &base.local) == Presence::Gone
                {
                    absences.record(NodeId(base.remote.id.number), &path, base.local);
                }
            }
        }
    }

    /// Forgets the missing files that a run has dealt with, and stores the others.
    pub(super) fn save_missing(&self) {
        let journal = self.journal.lock();
        let mut absences = self.absences.lock();

        // Only needed if a file is no longer at its path, because its folder may have been renamed.
        let mut by_node = None;
        absences.retain(|node, path, token| {
            if journal
                .synced(path)
                .is_some_and(|base| base.local == *token)
            {
                return true;
            }
            let by_node: &HashMap<_, _> = by_node.get_or_insert_with(|| {
                let items = journal.all();
                items
                    .map(|(path, base)| (base.remote.id.number, (name(path), &base.local)))
                    .collect()
            });
            by_node.get(&node.0) == Some(&(name(path), token))
        });

        if let Err(error) = absences.save(&self.deps.data_dir) {
            tracing::warn!(%error, "cannot store the list of missing files");
        }
    }
}
