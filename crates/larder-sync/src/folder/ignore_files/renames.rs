//! Makes the patterns of an ignore file follow the folders on their paths. Does no I/O.
//!
//! For example, Anna ignores `work/*.key`, and she or Ben renames `work` to `job`. Neither has chosen
//! to upload her keys, so the pattern also applies to `job/*.key` until she changes it.
//!
//! Paths are relative to the folder of the ignore file.

use super::patterns::Patterns;
use crate::folder::entry::is_known_id;
use larder_policy::folder_sync::path::{is_below, rebase};
use larder_policy::folder_sync::{ItemId, TreePath};
use serde::{Deserialize, Serialize};

/// Maximum length of each list of one ignore file. The oldest element makes room for a new one.
const MAX_FOLDERS: usize = 1000;

/// The folders that the patterns of one file lead through.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamedFolders {
    /// The id of each folder, with the path that the patterns use for it.
    ids: Vec<(ItemId, TreePath)>,
    pub(super) renames: Vec<FolderRename>,
}

/// A folder that is no longer where the patterns expect it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FolderRename {
    /// The path in the patterns.
    pub(super) named: TreePath,
    pub(super) current: TreePath,
}

impl NamedFolders {
    /// Returns the paths that the item at `path` would have without the renames above it.
    pub(super) fn former_paths(&self, path: &[u8]) -> impl Iterator<Item = TreePath> {
        let renames = self.renames.iter();
        renames
            .filter(|rename| is_within(path, &rename.current))
            .map(|rename| rebase(path, &rename.current, &rename.named))
    }

    /// Records that a scan has found the folder with `id` at `path`.
    pub(super) fn enter(&mut self, patterns: &Patterns, path: &[u8], id: ItemId) {
        if !is_known_id(id) {
            return;
        }
        for named in self.named_paths(patterns, path) {
            push_new(&mut self.ids, (id, named));
        }

        let known = self.ids.iter().filter(|(other, _)| *other == id);
        for named in Vec::from_iter(known.map(|(_, named)| named.clone())) {
            if patterns.lead_through(&named) {
                self.add_rename(named, path.to_vec());
            }
        }
    }

    /// Records that the folder `from` is about to move to `to`. Its patterns keep applying at `from`
    /// too, because the move may fail.
    pub(super) fn follow(&mut self, patterns: &Patterns, from: &[u8], to: &[u8]) {
        let earlier = self.renames.clone();
        for named in self.named_paths(patterns, from) {
            self.add_rename(named, to.to_vec());
        }
        for FolderRename { named, current } in earlier {
            if is_below(&current, from) {
                self.add_rename(named, rebase(&current, from, to));
            }
        }
    }

    /// Adds the folders that another process has recorded.
    pub(super) fn merge(&mut self, other: Self) {
        for id in other.ids {
            push_new(&mut self.ids, id);
        }
        for rename in other.renames {
            push_new(&mut self.renames, rename);
        }
    }

    /// Ends the renames that `patterns` no longer need.
    pub(super) fn retain_needed(&mut self, patterns: &Patterns) {
        self.renames
            .retain(|rename| patterns.lead_through(&rename.named));
    }

    /// Returns the paths by which `patterns` lead through the folder at `path`.
    fn named_paths(&self, patterns: &Patterns, path: &[u8]) -> Vec<TreePath> {
        let paths = self.former_paths(path).chain([path.to_vec()]);
        paths.filter(|path| patterns.lead_through(path)).collect()
    }

    fn add_rename(&mut self, named: TreePath, current: TreePath) {
        if named != current && !self.former_paths(&current).any(|path| path == named) {
            push_new(&mut self.renames, FolderRename { named, current });
        }
    }
}

/// Returns true if `path` is `folder`, or is below it.
pub(super) fn is_within(path: &[u8], folder: &[u8]) -> bool {
    path == folder || is_below(path, folder)
}

fn push_new<T: PartialEq>(list: &mut Vec<T>, element: T) {
    if list.contains(&element) {
        return;
    }
    if list.len() == MAX_FOLDERS {
        list.remove(0);
    }
    list.push(element);
}
