//! Keeps items excluded when a move on the server takes their folder out of the reach of a pattern.
//!
//! For example, Anna ignores `.env` in `app/.larderignore`, and Ben moves `app/api` to `public`. Anna
//! has not chosen to upload `public/.env`, so the items in `public` are also matched as if they were
//! still in `app/api`. That ends once she repeats, negates or removes the pattern.
//!
//! Paths are relative to the top folder.

use super::known::{KnownFile, KnownFiles, MAX_DELETED_FOLDERS, PatternsInside};
use super::memory::{read_json, write_json};
use super::patterns::Patterns;
use super::renames::{FolderRename, is_within};
use crate::folder::entry::is_known_id;
use larder_core::{ChunkId, Result};
use larder_policy::folder_sync::path::{is_below, rebase};
use larder_policy::folder_sync::{ItemId, TreePath};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file in a pair's data directory that lists each [`MovedFolder`].
const MOVED_FOLDERS_FILE: &str = "moved-folders.json";

/// The folders that the patterns for an earlier path apply to.
#[derive(Default)]
pub(super) struct MovedFolders {
    /// Where the folders are stored. Only a synced folder follows the server's moves.
    file: Option<PathBuf>,
    folders: BTreeSet<MovedFolder>,
    /// What `file` contains.
    saved: BTreeSet<MovedFolder>,
    /// The patterns of the user's exclude list, which a move must not get around either.
    exclude_list: Option<Arc<Patterns>>,
}

/// A folder, and one of its earlier paths.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct MovedFolder {
    pub(super) current: TreePath,
    pub(super) former: TreePath,
    /// The id of the local folder, once a scan has found it at its new path.
    pub(super) id: Option<ItemId>,
}

impl MovedFolder {
    fn new(former: TreePath, current: TreePath) -> Self {
        let id = None;
        Self {
            current,
            former,
            id,
        }
    }

    /// Returns the former path of the item at `path`, which is in this folder.
    fn former_path(&self, path: &[u8]) -> TreePath {
        rebase(path, &self.current, &self.former)
    }
}

impl MovedFolders {
    /// Reads the folders that were saved in a pair's `data_dir`.
    pub(super) fn open(data_dir: &Path) -> Result<Self> {
        let file = data_dir.join(MOVED_FOLDERS_FILE);
        let saved: BTreeSet<MovedFolder> = read_json(&file)?.unwrap_or_default();
        Ok(Self {
            file: Some(file),
            folders: saved.clone(),
            saved,
            exclude_list: None,
        })
    }

    /// Saves the folders, unless they are unchanged.
    pub(super) fn save(&mut self) -> Result<()> {
        if let Some(file) = &self.file
            && self.folders != self.saved
        {
            write_json(file, &self.folders)?;
            self.saved.clone_from(&self.folders);
        }
        Ok(())
    }

    /// Returns a hash of the paths, or 0 if there are none.
    pub(super) fn hash(&self) -> u64 {
        if self.folders.is_empty() {
            return 0;
        }
        let folders = self.folders.iter();
        let paths = folders.flat_map(|moved| [&moved.current[..], &moved.former[..]]);
        ChunkId::from_body(&Vec::from_iter(paths).join(&0)).prefix()
    }

    /// Returns true if `path` would be excluded if a folder above it had not been moved. The ignore
    /// files inside that folder come first.
    pub(super) fn excludes(&self, known: &KnownFiles, path: &[u8], is_folder: bool) -> bool {
        self.above(path).any(|moved| {
            let is_inside = |folder: &[u8], _: &KnownFile| is_within(folder, &moved.current);
            if known.decide(path, is_folder, is_inside).is_some() {
                return false;
            }
            let former = moved.former_path(path);
            let list = self.exclude_list.as_ref();
            known.decide(&former, is_folder, |_, _| true) == Some(true)
                || list.is_some_and(|list| list.excludes(&former, is_folder) == Some(true))
        })
    }

    /// Records that the server has moved the folder `from` to `to`. If the local folder follows as a
    /// whole, so do the ignore files inside it. The patterns keep applying at `from` too, because the
    /// local move may fail.
    pub(super) fn follow(&mut self, known: &KnownFiles, from: &[u8], to: &[u8], is_whole: bool) {
        let mut earlier = Vec::from_iter(self.folders.iter().cloned());
        for FolderRename { named, current } in known.renames() {
            if !is_whole || !is_below(&named, from) {
                earlier.push(MovedFolder::new(named, current));
            }
        }

        let mut moves = vec![MovedFolder::new(from.to_vec(), to.to_vec())];
        for moved in earlier {
            if is_within(from, &moved.current) {
                moves.push(MovedFolder::new(moved.former_path(from), to.to_vec()));
            } else if is_below(&moved.current, from) {
                let current = rebase(&moved.current, from, to);
                moves.push(MovedFolder::new(moved.former, current));
            }
        }

        for moved in moves {
            let own = if is_whole {
                rebase(&moved.current, to, from)
            } else {
                moved.current.clone()
            };
            let mut recorded = self.folders.iter();
            if !recorded.any(|it| it.current == moved.current && it.former == moved.former)
                && self.is_needed(known, &moved, &own)
            {
                self.folders.insert(moved);
            }
        }
    }

    /// Records that a scan has found the folder with `id` at `path`.
    pub(super) fn enter(&mut self, path: &[u8], id: ItemId) {
        if !is_known_id(id) {
            return;
        }
        let found = self.folders.iter();
        let changed = found.filter(|moved| (moved.current == path) != (moved.id == Some(id)));
        for mut moved in Vec::from_iter(changed.cloned()) {
            // If another folder has taken the path, the first one may still turn up elsewhere.
            if moved.id.is_none_or(|known| known == id) {
                self.folders.remove(&moved);
            }
            moved.current = path.to_vec();
            moved.id = Some(id);
            self.folders.insert(moved);
        }
    }

    /// Records that the folder `from` has moved to `to` with its ignore file.
    pub(super) fn follow_ignore_file(&mut self, from: &[u8], to: &[u8]) {
        let folders = self.folders.iter();
        let affected = folders.filter(|moved| is_within(&moved.former, from));
        for mut moved in Vec::from_iter(affected.cloned()) {
            moved.former = rebase(&moved.former, from, to);
            if moved.former != moved.current {
                self.folders.insert(moved);
            }
        }
    }

    /// Ends the moves that no pattern needs, or that never happened here. A folder that is gone may
    /// have been renamed, so it is forgotten only once there are too many.
    pub(super) fn refresh(
        &mut self,
        known: &KnownFiles,
        exclude_list: &Arc<Patterns>,
        is_absent: impl Fn(&[u8]) -> bool,
    ) {
        self.exclude_list = Some(exclude_list.clone());
        let is_full = self.folders.len() > MAX_DELETED_FOLDERS;
        self.folders.retain(|moved| {
            let may_forget = is_full || moved.id.is_none();
            !may_forget || !is_absent(&moved.current)
        });
        self.folders = self.needed(known).cloned().collect();
    }

    /// Returns the moves without which more items could be uploaded.
    pub(super) fn needed<'a>(
        &'a self,
        known: &'a KnownFiles,
    ) -> impl Iterator<Item = &'a MovedFolder> {
        let folders = self.folders.iter();
        folders.filter(move |moved| self.is_needed(known, moved, &moved.current))
    }

    /// Returns true unless each pattern from the former path applies at the new one too, or the
    /// folder's own ignore file decides about its items. That file is in the folder `own` for now.
    fn is_needed(&self, known: &KnownFiles, moved: &MovedFolder, own: &[u8]) -> bool {
        let before = self.patterns_inside(known, &moved.former);
        let mut own_patterns = known.patterns_inside(own);
        own_patterns.retain(|(folder, _)| folder == own);
        let mut now = self.patterns_inside(known, &moved.current);
        now.retain(|(folder, _)| *folder != moved.current);
        for outer in self.above(&moved.current) {
            now.extend(self.patterns_inside(known, &outer.former_path(&moved.current)));
        }

        let has_exception = now.iter().any(|(_, pattern)| pattern.is_exception);
        let has_new_exception = now.difference(&before).any(|(_, it)| it.is_exception);
        let mut exclusions = before.iter().filter(|(_, pattern)| !pattern.is_exception);
        exclusions.any(|exclusion| {
            let is_covered_by = |others: &PatternsInside<'_>| {
                others.iter().any(|(_, other)| other.covers(exclusion.1))
            };
            let still_applies = if now.contains(exclusion) {
                !has_new_exception
            } else {
                !has_exception && is_covered_by(&now)
            };
            !still_applies && !is_covered_by(&own_patterns)
        })
    }

    /// Like [`KnownFiles::patterns_inside`]. The exclude list counts as a file in the top folder.
    fn patterns_inside<'a>(&'a self, known: &'a KnownFiles, path: &[u8]) -> PatternsInside<'a> {
        let mut found = known.patterns_inside(path);
        if let Some(list) = &self.exclude_list {
            let patterns = list.inside(path).into_iter();
            found.extend(patterns.map(|pattern| (TreePath::new(), pattern)));
        }
        found
    }

    /// Returns the moved folders that contain `path`.
    fn above(&self, path: &[u8]) -> impl Iterator<Item = &MovedFolder> {
        let folders = self.folders.iter();
        folders.filter(move |moved| is_below(path, &moved.current))
    }
}
