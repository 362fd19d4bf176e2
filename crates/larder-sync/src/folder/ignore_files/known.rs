//! The ignore files that have been found, and which of them decides about a path. Does no I/O.

use super::inner::InnerPattern;
use super::memory::Memory;
use super::patterns::Patterns;
use super::renames::{FolderRename, NamedFolders};
use crate::folder::entry::is_known_id;
use larder_core::{ChunkId, Error, ErrorKind, Result, Timestamp};
use larder_policy::folder_sync::path::{ancestors, is_below, join};
use larder_policy::folder_sync::{ChangeToken, ItemId, TreePath};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Maximum number of ignore files for one top folder.
const MAX_FILES: usize = 10_000;
/// Maximum total size of those files.
const MAX_TOTAL_BYTES: usize = 16 << 20;
/// Beyond this many, the patterns of deleted folders are forgotten.
pub(super) const MAX_DELETED_FOLDERS: usize = 1000;
/// A name that only a pattern for every name matches.
pub(super) const ANY_NAME: &[u8] = b"\x01";

/// Patterns that apply inside one folder, each with the folder of its ignore file.
pub(super) type PatternsInside<'a> = BTreeSet<(TreePath, &'a InnerPattern)>;

#[derive(Default)]
pub(super) struct KnownFiles {
    pub(super) by_folder: BTreeMap<TreePath, KnownFile>,
    /// The folders above the top folder, nearest first, each with the path from there to the top.
    pub(super) above: Vec<(TreePath, TreePath)>,
    /// The folders that have left their paths, by id. Each has its former path and its file.
    pub(super) departed: HashMap<ItemId, (TreePath, KnownFile)>,
    /// See [`IgnoreFiles::adopt_published`](super::IgnoreFiles::adopt_published).
    pub(super) adopted_at: Option<Timestamp>,
    /// What the memory file contains, if it exists.
    pub(super) saved: Option<Memory>,
}

#[derive(Clone)]
pub(super) struct KnownFile {
    /// The last valid content.
    pub(super) content: Arc<Content>,
    pub(super) folder_id: ItemId,
    pub(super) presence: Presence,
    pub(super) folders: NamedFolders,
}

pub(super) struct Content {
    pub(super) text: String,
    hash: u64,
    pub(super) patterns: Patterns,
}

/// What the last attempt to read an ignore file has found.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Present(ChangeToken),
    Missing,
    /// The file cannot work, so nothing below its folder may be scanned.
    Broken,
    /// The patterns still apply to the server's folder, which stays if it has excluded items.
    FolderGone,
    /// The folder cannot be opened, or has not been tried yet.
    Unknown,
}

impl Content {
    pub(super) fn new(text: String, patterns: Patterns) -> Arc<Self> {
        Arc::new(Self {
            hash: ChunkId::from_body(text.as_bytes()).prefix(),
            text,
            patterns,
        })
    }
}

impl KnownFile {
    /// Like [`Patterns::excludes`], but an item stays excluded if a folder above it is renamed.
    fn excludes(&self, path: &[u8], is_folder: bool) -> Option<bool> {
        let patterns = &self.content.patterns;
        let mut former_paths = self.folders.former_paths(path);
        if former_paths.any(|former| patterns.excludes(&former, is_folder) == Some(true)) {
            return Some(true);
        }
        patterns.excludes(path, is_folder)
    }
}

impl KnownFiles {
    /// Returns whether the nearest matching pattern excludes `path`, or `None` if no pattern
    /// matches. Consults only the files that `counts` accepts, given their folders.
    pub(super) fn decide(
        &self,
        path: &[u8],
        is_folder: bool,
        counts: impl Fn(&[u8], &KnownFile) -> bool,
    ) -> Option<bool> {
        let (_, is_excluded) = self.deciding_file(path, is_folder, counts)?;
        Some(is_excluded)
    }

    /// Returns the folder above the top folder whose file excludes `path`, if such a file decides.
    pub(super) fn excluded_from_above(&self, path: &[u8], is_folder: bool) -> Option<TreePath> {
        let (folder, is_excluded) = self.deciding_file(path, is_folder, |_, _| true)?;
        (is_excluded && is_above(folder)).then(|| folder.to_vec())
    }

    /// Like [`KnownFiles::decide`], but also returns the folder of the file with the pattern.
    fn deciding_file<'a>(
        &'a self,
        path: &'a [u8],
        is_folder: bool,
        counts: impl Fn(&[u8], &KnownFile) -> bool,
    ) -> Option<(&'a [u8], bool)> {
        if self.by_folder.is_empty() {
            return None;
        }
        let file_in = |folder: &[u8]| {
            let file = self.by_folder.get(folder)?;
            counts(folder, file).then_some(file)
        };

        for folder in ancestors(path).chain([&b""[..]]) {
            if let Some(file) = file_in(folder)
                && let Some(is_excluded) = file.excludes(relative(path, folder), is_folder)
            {
                return Some((folder, is_excluded));
            }
        }
        for (folder, top) in &self.above {
            if let Some(file) = file_in(folder)
                && let Some(is_excluded) = file.excludes(&join(top, path), is_folder)
                && !is_overruled(&file.content.patterns, top)
            {
                return Some((folder, is_excluded));
            }
        }
        None
    }

    /// Records that a scan has found the folder with `id` at `path`.
    pub(super) fn enter_named_folder(&mut self, path: &[u8], id: ItemId) {
        for (folder, path) in self.files_above(path) {
            if let Some(file) = self.by_folder.get_mut(&folder) {
                file.folders.enter(&file.content.patterns, &path, id);
            }
        }
    }

    /// Makes the patterns above both paths follow the folder `from` to `to`.
    pub(super) fn follow_rename(&mut self, from: &[u8], to: &[u8]) {
        let sources = self.files_above(from);
        for (folder, to) in self.files_above(to) {
            if let Some(from) = sources.get(&folder)
                && let Some(file) = self.by_folder.get_mut(&folder)
            {
                file.folders.follow(&file.content.patterns, from, &to);
            }
        }
    }

    /// Returns the patterns of the files in and above the subfolder `path` that can match below it.
    pub(super) fn patterns_inside(&self, path: &[u8]) -> PatternsInside<'_> {
        let mut files = self.files_above(path);
        files.insert(path.to_vec(), TreePath::new());

        let mut found = PatternsInside::new();
        for (folder, path) in &files {
            let Some(file) = self.by_folder.get(folder) else {
                continue;
            };
            for named in file.folders.former_paths(path).chain([path.clone()]) {
                let patterns = file.content.patterns.inside(&named).into_iter();
                found.extend(patterns.map(|pattern| (folder.clone(), pattern)));
            }
        }
        found
    }

    /// Returns the renames that patterns follow, with paths that are relative to the top folder.
    pub(super) fn renames(&self) -> Vec<FolderRename> {
        let mut found = Vec::new();
        for (folder, file) in &self.by_folder {
            let from_top = |path: &[u8]| {
                if !is_above(folder) {
                    return Some(join(folder, path));
                }
                let (_, top) = self.above.iter().find(|(above, _)| above == folder)?;
                is_below(path, top).then(|| relative(path, top).to_vec())
            };
            for rename in &file.folders.renames {
                if let Some(named) = from_top(&rename.named)
                    && let Some(current) = from_top(&rename.current)
                {
                    found.push(FolderRename { named, current });
                }
            }
        }
        found
    }

    /// Returns the folders whose files apply to the subfolder `path`, each with the path from there.
    fn files_above(&self, path: &[u8]) -> BTreeMap<TreePath, TreePath> {
        let mut found = BTreeMap::new();
        for folder in ancestors(path).chain([&b""[..]]) {
            if self.by_folder.contains_key(folder) && is_below(path, folder) {
                found.insert(folder.to_vec(), relative(path, folder).to_vec());
            }
        }
        for (folder, top) in &self.above {
            if self.by_folder.contains_key(folder) && !path.is_empty() {
                found.insert(folder.clone(), join(top, path));
            }
        }
        found
    }

    /// Returns true if the subfolder `folder` is excluded, or is in an excluded folder.
    pub(super) fn excludes_folder(&self, folder: &[u8]) -> bool {
        let mut on_path = ancestors(folder).chain([folder]);
        is_subfolder(folder)
            && on_path.any(|path| self.decide(path, true, |_, _| true) == Some(true))
    }

    /// Returns true if `file` is older than `adopted_at`.
    pub(super) fn is_overlooked(&self, file: &KnownFile) -> bool {
        let Some(adopted_at) = self.adopted_at else {
            return false;
        };
        match file.presence {
            Presence::Present(token) => token.ctime < adopted_at,
            _ => true,
        }
    }

    /// Returns a hash of all that the file in `folder` contributes, or 0 if there is no file.
    pub(super) fn fingerprint(&self, folder: &[u8]) -> u64 {
        let Some(file) = self.by_folder.get(folder) else {
            return 0;
        };
        let is_broken = file.presence == Presence::Broken;
        let flags = [is_broken, self.is_overlooked(file)].map(u8::from);
        let mut hashed = [&file.content.hash.to_be_bytes()[..], &flags, folder].concat();
        for rename in &file.folders.renames {
            hashed.extend([&[0][..], &rename.named, &[0], &rename.current].concat());
        }
        ChunkId::from_body(&hashed).prefix()
    }

    /// Records what has become of a known file. `folder_id` is the folder that is at its path now.
    pub(super) fn update(&mut self, folder: &[u8], presence: Presence, folder_id: Option<ItemId>) {
        let Some(file) = self.by_folder.get_mut(folder) else {
            return;
        };
        let is_replaced = folder_id.is_some_and(|id| id != file.folder_id);
        if (is_replaced || presence == Presence::FolderGone) && is_known_id(file.folder_id) {
            let departed = (folder.to_vec(), file.clone());
            self.departed.insert(file.folder_id, departed);
        }
        file.folder_id = folder_id.unwrap_or(file.folder_id);
        file.presence = presence;

        let is_absent = matches!(presence, Presence::Missing | Presence::FolderGone);
        if is_absent && file.content.patterns.is_empty() {
            self.by_folder.remove(folder);
        }
    }

    pub(super) fn mark_broken(&mut self, folder: &[u8]) {
        let file = self.by_folder.entry(folder.to_vec());
        let file = file.or_insert_with(|| KnownFile {
            content: Content::new(String::new(), Patterns::empty()),
            folder_id: ItemId::default(),
            presence: Presence::Broken,
            folders: NamedFolders::default(),
        });
        file.presence = Presence::Broken;
    }

    /// If the folder with the id `folder_id` has moved to `folder`, moves its patterns along, and
    /// returns its former path.
    pub(super) fn follow_move(&mut self, folder: &[u8], folder_id: ItemId) -> Option<TreePath> {
        let (from, moved) = self.departed.remove(&folder_id)?;
        let is_left_behind = self.by_folder.get(&from).is_some_and(|file| {
            Arc::ptr_eq(&file.content, &moved.content)
                && !matches!(file.presence, Presence::Present(_))
        });
        if is_left_behind {
            self.by_folder.remove(&from);
        }

        let file = KnownFile {
            presence: Presence::Unknown,
            ..moved
        };
        self.by_folder.insert(folder.to_vec(), file);
        Some(from)
    }

    /// Forgets the patterns of deleted folders, once there are too many.
    pub(super) fn forget_deleted_folders(&mut self) {
        let is_gone = |file: &KnownFile| file.presence == Presence::FolderGone;
        let gone_count = self.by_folder.values().filter(|file| is_gone(file)).count();
        if gone_count.max(self.departed.len()) > MAX_DELETED_FOLDERS {
            self.by_folder.retain(|_, file| !is_gone(file));
            self.departed.clear();
        }
    }

    /// Checks that `text` may become the content of the file in `folder`.
    pub(super) fn check_room(&self, folder: &[u8], text: &str) -> Result<()> {
        let others = self.by_folder.iter().filter(|(other, _)| *other != folder);
        let other_bytes: usize = others.map(|(_, file)| file.content.text.len()).sum();
        if self.by_folder.len() <= MAX_FILES && other_bytes + text.len() <= MAX_TOTAL_BYTES {
            return Ok(());
        }
        let message = format!(
            "there are more than {MAX_FILES} ignore files, or they have more than {} MiB",
            MAX_TOTAL_BYTES >> 20
        );
        Err(Error::new(ErrorKind::TooLarge, message))
    }
}

/// Returns true if the `patterns` of a folder above exclude the top folder, which they call `top`,
/// and any name in it, as `*` does. By choosing that folder, the user has overruled them.
fn is_overruled(patterns: &Patterns, top: &[u8]) -> bool {
    let mut on_path = ancestors(top).chain([top]);
    patterns.excludes(&join(top, ANY_NAME), false) == Some(true)
        && on_path.any(|folder| patterns.excludes(folder, true) == Some(true))
}

/// Returns true for a folder above the top folder.
pub(super) fn is_above(folder: &[u8]) -> bool {
    folder.starts_with(b"/")
}

/// Returns true for a folder below the top folder.
pub(super) fn is_subfolder(folder: &[u8]) -> bool {
    !folder.is_empty() && !is_above(folder)
}

/// Returns `path` relative to its ancestor `folder`.
pub(in crate::folder) fn relative<'a>(path: &'a [u8], folder: &[u8]) -> &'a [u8] {
    if folder.is_empty() {
        path
    } else {
        &path[folder.len() + 1..]
    }
}
