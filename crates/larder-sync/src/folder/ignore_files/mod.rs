//! Tracks the `.larderignore` files in and above a local folder, for syncing, publishing, showing
//! and copying.
//!
//! As in git, a file's patterns are relative to its folder, and the nearest file with a matching
//! pattern decides. Files are found in the listings that a scan makes anyway, so a folder without
//! one costs no system call. The known files are read again before each scan.
//!
//! A file that disappears keeps its patterns until a file takes its place, which may be empty.
//!
//! - `patterns` parses and matches the lines of a file, and `file` reads it.
//! - `known` decides which file applies to a path, and `memory` stores the files across restarts.
//! - `renames` makes patterns follow the folders on their paths.
//! - `moves` keeps them applying to a folder that the server has moved out of their reach. `inner`
//!   tells which patterns reach into a folder.

mod file;
mod inner;
mod known;
mod memory;
mod moves;
mod patterns;
mod renames;

pub(super) use file::{IGNORE_FILE, MAX_IGNORE_FILE_BYTES, is_ignore_file};
pub(super) use known::relative;
pub use memory::IGNORE_MEMORY_DIR;
pub(super) use patterns::{Patterns, pattern_for};

use super::entry::{EntryStat, is_known_id};
use super::root::LocalRoot;
use file::{Found, check_spelling, is_misspelled};
use known::{
    ANY_NAME, Content, KnownFile, KnownFiles, MAX_DELETED_FOLDERS, Presence, is_above, is_subfolder,
};
use larder_core::{Result, Timestamp};
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_policy::folder_sync::path::{ancestors, join, rebase};
use larder_policy::folder_sync::{ItemId, TreePath};
use memory::{IGNORE_MEMORY_FILE, Memory, RememberedFile, read_json, write_json};
use moves::MovedFolders;
use parking_lot::RwLock;
use renames::{FolderRename, is_within};
use rustix::fs::{CWD, FileType, Mode, OFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The ignore files that apply to a top folder and its subfolders.
///
/// A folder is identified by its path relative to the top folder, or by its absolute path if it is
/// above the top folder.
#[derive(Default)]
pub(crate) struct IgnoreFiles {
    /// Where the patterns are stored, unless they are needed only once.
    memory_file: Option<PathBuf>,
    state: RwLock<KnownFiles>,
    /// Is locked after `state`.
    moves: RwLock<MovedFolders>,
}

impl IgnoreFiles {
    /// Reads the patterns that were saved in `memory_file`, which need not exist.
    ///
    /// # Errors
    /// `Corrupt`, or any local I/O error.
    pub(crate) fn open(memory_file: PathBuf) -> Result<Self> {
        let mut known = KnownFiles::default();
        if let Some(memory) = read_json::<Memory>(&memory_file)? {
            let shown = memory_file.display().to_string();
            for (folder, remembered) in &memory.files {
                let text = &remembered.text;
                let file = KnownFile {
                    content: Content::new(text.clone(), Patterns::parse(&shown, text, None)?),
                    folder_id: remembered.folder_id,
                    folders: remembered.folders.clone(),
                    presence: Presence::Unknown,
                };
                known.by_folder.insert(unescape_bytes(folder)?, file);
            }
            known.adopted_at = memory.adopted_at;
            known.saved = Some(memory);
        }

        Ok(Self {
            memory_file: Some(memory_file),
            state: RwLock::new(known),
            moves: RwLock::default(),
        })
    }

    /// Like [`IgnoreFiles::open`], for the synced folder whose state is in `data_dir`.
    pub(super) fn open_synced(data_dir: &Path) -> Result<Self> {
        Ok(Self {
            moves: RwLock::new(MovedFolders::open(data_dir)?),
            ..Self::open(data_dir.join(IGNORE_MEMORY_FILE))?
        })
    }

    /// Returns true if the patterns have ever been saved.
    pub(crate) fn is_saved(&self) -> bool {
        self.state.read().saved.is_some()
    }

    /// Saves the patterns, unless they are unchanged.
    pub(crate) fn save(&self) -> Result<()> {
        let Some(path) = &self.memory_file else {
            return Ok(());
        };
        self.moves.write().save()?;

        let mut known = self.state.write();
        let mut memory = Memory {
            files: BTreeMap::new(),
            adopted_at: known.adopted_at,
        };
        for (folder, file) in &known.by_folder {
            let remembered = RememberedFile {
                text: file.content.text.clone(),
                folder_id: file.folder_id,
                folders: file.folders.clone(),
            };
            memory.files.insert(escape_bytes(folder), remembered);
        }

        if known.saved.as_ref() != Some(&memory) {
            write_json(path, &memory)?;
            known.saved = Some(memory);
        }
        Ok(())
    }

    /// Like [`IgnoreFiles::save`], for a memory file that other processes write too, and whose
    /// folders are never [refreshed](IgnoreFiles::refresh). The caller must hold a lock.
    pub(super) fn save_shared(&self, root: &LocalRoot) -> Result<()> {
        let Some(path) = &self.memory_file else {
            return Ok(());
        };
        let latest = Self::open(path.clone())?.state.into_inner();

        let mut known = self.state.write();
        known.saved = latest.saved;
        let mut read_ids = BTreeSet::new();
        let mut others = latest.by_folder;
        for (folder, file) in &mut known.by_folder {
            if file.presence == Presence::Unknown {
                continue;
            }
            if let Some(other) = others.remove(folder) {
                file.folders.merge(other.folders);
            }
            end_renames(root, folder, file);
            if is_known_id(file.folder_id) {
                read_ids.insert(file.folder_id);
            }
        }
        // A file that has moved with its folder no longer applies at the old path.
        others.retain(|_, file| !read_ids.contains(&file.folder_id));
        known.by_folder.extend(others);

        if known.by_folder.len() > MAX_DELETED_FOLDERS {
            let files = &mut known.by_folder;
            files.retain(|folder, _| !is_absent(&local_path(root, folder)));
        }
        drop(known);
        self.save()
    }

    /// Records that items were published before `now` by a scan that may have read only the top
    /// folder's file, and matched fewer names. See [`IgnoreFiles::spares_published`].
    pub(crate) fn adopt_published(&self, now: Timestamp) {
        self.state.write().adopted_at.get_or_insert(now);
    }

    /// Reads the known files again, and looks for files in and above the top folder. The patterns in
    /// `exclude_list` follow the server's moves too.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if a file in or above the top folder cannot work. A file in a
    /// subfolder fails only once a scan gets there, because that folder may be ignored by now.
    pub(super) fn refresh(&self, root: &LocalRoot, exclude_list: &Arc<Patterns>) -> Result<()> {
        let above = folders_above(&root.absolute(b""));
        let mut known = self.state.write();
        let is_new_place = known.above != above;
        known.above.clone_from(&above);
        known.forget_deleted_folders();
        let folders = known.by_folder.keys();
        let subfolders: Vec<TreePath> = folders
            .filter(|folder| is_subfolder(folder))
            .cloned()
            .collect();
        drop(known);

        if is_new_place {
            for (folder, _) in &above {
                if check_spelling(&local_path(root, folder)).is_err() {
                    self.state.write().mark_broken(folder);
                }
            }
        }
        for (folder, _) in &above {
            self.read(root, folder)?;
        }
        self.read(root, b"")?;
        for folder in subfolders {
            let _ = self.read(root, &folder);
        }

        let mut known = self.state.write();
        for (folder, file) in &mut known.by_folder {
            end_renames(root, folder, file);
        }
        let is_gone = |folder: &[u8]| is_absent(&local_path(root, folder));
        self.moves.write().refresh(&known, exclude_list, is_gone);
        Ok(())
    }

    /// Looks at the path where the folder with `id` was last seen with a file, unless that is `path`.
    /// Without a [refresh](IgnoreFiles::refresh), this lets [`IgnoreFiles::enter`] notice a move.
    pub(super) fn check_last_path(&self, root: &LocalRoot, path: &[u8], id: ItemId) {
        let known = self.state.read();
        let mut files = known.by_folder.iter();
        let last = files.find(|(folder, file)| file.folder_id == id && *folder != path);
        let last = last.map(|(folder, _)| folder.clone());
        drop(known);

        if let Some(folder) = last
            && is_known_id(id)
        {
            // A file that cannot work fails only once its own folder is entered.
            let _ = self.read(root, &folder);
        }
    }

    /// Reads the file of a folder that has just been listed, if `names` includes one. If the folder
    /// has been renamed, the patterns above it follow.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if the file cannot work.
    pub(super) fn enter(
        &self,
        root: &LocalRoot,
        folder: &[u8],
        id: ItemId,
        names: &[Vec<u8>],
    ) -> Result<()> {
        let mut known = self.state.write();
        known.enter_named_folder(folder, id);
        self.moves.write().enter(folder, id);
        let is_known = known.by_folder.contains_key(folder) || known.departed.contains_key(&id);
        drop(known);
        if !is_known && !names.iter().any(|name| is_ignore_file(name)) {
            return Ok(());
        }

        let mut known = self.state.write();
        if let Some(from) = known.follow_move(folder, id) {
            self.moves.write().follow_ignore_file(&from, folder);
        }
        if names.iter().any(|name| is_misspelled(name)) {
            known.mark_broken(folder);
        }
        drop(known);
        self.read(root, folder)
    }

    /// Makes the patterns follow the folder `from`, which the server has moved to `to`.
    pub(super) fn follow_rename(&self, from: &[u8], to: &[u8]) {
        self.state.write().follow_rename(from, to);
    }

    /// Keeps the patterns that [`IgnoreFiles::follow_rename`] has left behind applying to the folder
    /// `to`. `is_whole` is true if the local folder moves with its ignore files.
    pub(super) fn follow_server_move(&self, from: &[u8], to: &[u8], is_whole: bool) {
        let known = self.state.read();
        self.moves.write().follow(&known, from, to, is_whole);
    }

    /// Looks for changes to the files that apply to the entries of `folders`. Returns true if that
    /// has changed any patterns.
    ///
    /// Call this after listing the entries and before sending them. A pattern that was written
    /// before an entry was created then applies to it, in whatever order the scan met them.
    ///
    /// # Errors
    /// `Invalid` or `TooLarge` if one of the files cannot work.
    pub(super) fn recheck<'a>(
        &self,
        root: &LocalRoot,
        folders: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<bool> {
        let above = self.state.read().above.clone();
        let mut on_paths: BTreeSet<&[u8]> = above.iter().map(|(folder, _)| &folder[..]).collect();
        on_paths.insert(b"");
        for folder in folders {
            if on_paths.insert(folder) {
                on_paths.extend(ancestors(folder));
            }
        }

        let mut has_changed = false;
        for folder in on_paths {
            let path = local_path(root, folder).join(IGNORE_FILE);
            let found = EntryStat::read_at(CWD, path.as_os_str().as_bytes());
            let is_current = match (self.presence(folder), found) {
                (Some(Presence::Present(token)), Ok(stat)) => token == stat.change_token,
                (None | Some(Presence::Missing), Err(e)) => e.kind() == io::ErrorKind::NotFound,
                _ => false,
            };
            if !is_current {
                let before = self.state.read().fingerprint(folder);
                self.read(root, folder)?;
                has_changed |= self.state.read().fingerprint(folder) != before;
            }
        }
        Ok(has_changed)
    }

    /// Reads the file in `folder`, and records the outcome.
    fn read(&self, root: &LocalRoot, folder: &[u8]) -> Result<()> {
        let outcome = self.try_read(root, folder);
        if outcome.is_err() {
            self.state.write().mark_broken(folder);
        }
        outcome
    }

    fn try_read(&self, root: &LocalRoot, folder: &[u8]) -> Result<()> {
        use io::ErrorKind::{NotADirectory, NotFound};

        let path = local_path(root, folder);
        let opened = if is_above(folder) {
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
            rustix::fs::open(&path, flags, Mode::empty()).map_err(io::Error::from)
        } else {
            root.folder(folder)
        };
        let (stat, dir) = match opened.and_then(|dir| Ok((EntryStat::read(&dir)?, dir))) {
            Ok(opened) => opened,
            Err(e) => {
                let presence = match e.kind() {
                    NotFound | NotADirectory => Presence::FolderGone,
                    _ => Presence::Unknown,
                };
                self.state.write().update(folder, presence, None);
                return Ok(());
            }
        };
        let folder_id = stat.change_token.id;

        let last = self.state.read().by_folder.get(folder).cloned();
        if self.presence(folder) == Some(Presence::Broken) {
            check_spelling(&path)?;
        }
        let shown = path.join(IGNORE_FILE).display().to_string();
        let (text, token) = match file::read(&dir, &shown)? {
            Found::File(text, token) => (text, token),
            Found::Nothing => {
                let mut known = self.state.write();
                known.update(folder, Presence::Missing, Some(folder_id));
                return Ok(());
            }
            Found::Unknown => {
                self.state.write().update(folder, Presence::Unknown, None);
                return Ok(());
            }
        };

        let content = match last {
            Some(last) if last.content.text == text => last.content,
            _ => {
                self.state.read().check_room(folder, &text)?;
                let patterns = Patterns::parse(&shown, &text, Some(&path))?;
                Content::new(text, patterns)
            }
        };
        let presence = Presence::Present(token);
        let mut known = self.state.write();
        known.update(folder, presence, Some(folder_id));
        let earlier = known.by_folder.remove(folder);
        let mut folders = earlier.map(|file| file.folders).unwrap_or_default();
        folders.retain_needed(&content.patterns);
        let file = KnownFile {
            content,
            folder_id,
            presence,
            folders,
        };
        known.by_folder.insert(folder.to_vec(), file);
        Ok(())
    }

    fn presence(&self, folder: &[u8]) -> Option<Presence> {
        Some(self.state.read().by_folder.get(folder)?.presence)
    }

    /// Returns true if the file in `folder`, or in a folder above it, cannot work.
    pub(crate) fn is_broken_at(&self, folder: &[u8]) -> bool {
        let mut on_path = ancestors(folder).chain([folder]);
        on_path.any(|folder| self.presence(folder) == Some(Presence::Broken))
    }

    /// Returns true if there are no ignore files.
    pub(super) fn is_empty(&self) -> bool {
        self.state.read().by_folder.is_empty()
    }

    /// Returns a hash that changes whenever other items may be excluded.
    pub(crate) fn hash(&self) -> u64 {
        let known = self.state.read();
        let folders = known.by_folder.keys();
        let moves_hash = self.moves.read().hash();
        folders.fold(moves_hash, |hash, folder| hash ^ known.fingerprint(folder))
    }

    /// Returns true if `path` is excluded. Assumes that none of its ancestors is excluded.
    pub(super) fn excludes(&self, path: &[u8], is_folder: bool) -> bool {
        let known = self.state.read();
        known.decide(path, is_folder, |_, _| true) == Some(true)
            || self.moves.read().excludes(&known, path, is_folder)
    }

    /// Like [`IgnoreFiles::excludes`], once the folder `from`, which contains `path`, has moved to
    /// `to` with its ignore files. What an earlier move on the server excludes stays excluded, but the
    /// patterns that this move leaves behind do not count, because their items should stay with them.
    pub(super) fn excludes_after_move(
        &self,
        path: &[u8],
        is_folder: bool,
        (from, to): (&[u8], &[u8]),
    ) -> bool {
        let known = self.state.read();
        if self.moves.read().excludes(&known, path, is_folder) {
            return true;
        }

        let inside = known.decide(path, is_folder, |folder, file| {
            is_within(folder, from) && matches!(file.presence, Presence::Present(_))
        });
        let outside = || {
            let moved = rebase(path, from, to);
            known.decide(&moved, is_folder, |folder, _| !is_within(folder, to))
        };
        inside.or_else(outside) == Some(true)
    }

    /// Returns true if `path` is excluded, but only by patterns that a scan before
    /// [`IgnoreFiles::adopt_published`] may have overlooked. Such an item stays published until their
    /// file is saved again, so that an upgrade removes nothing.
    pub(crate) fn spares_published(&self, path: &[u8], is_folder: bool) -> bool {
        let known = self.state.read();
        let is_recent = |_: &[u8], file: &KnownFile| !known.is_overlooked(file);
        known.decide(path, is_folder, |_, _| true) == Some(true)
            && known.decide(path, is_folder, is_recent) != Some(true)
    }

    /// Returns the nearest folder above `path` that has an ignore file, or else the top folder. A
    /// pattern that is added there overrides all others.
    pub(super) fn nearest_folder(&self, path: &[u8]) -> TreePath {
        let known = self.state.read();
        let nearest = ancestors(path).find(|folder| known.by_folder.contains_key(*folder));
        nearest.unwrap_or_default().to_vec()
    }

    /// Returns the last valid text of the file in `folder`, which is empty if there is none.
    pub(super) fn text(&self, folder: &[u8]) -> String {
        let known = self.state.read();
        let file = known.by_folder.get(folder);
        file.map_or_else(String::new, |file| file.content.text.clone())
    }

    /// Returns a warning for each file that is missing, and whose patterns therefore still apply,
    /// for each renamed or moved folder that patterns follow, and for a file above that excludes the
    /// contents of the top folder.
    pub(super) fn warnings(&self, root: &LocalRoot) -> Vec<String> {
        self.warnings_within(root, |_| true)
    }

    /// Like [`IgnoreFiles::warnings`], but only for the renamed folders that `is_visited` accepts.
    pub(super) fn warnings_within(
        &self,
        root: &LocalRoot,
        is_visited: impl Fn(&[u8]) -> bool,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        let known = self.state.read();
        for (folder, file) in &known.by_folder {
            if file.presence == Presence::Missing && !known.excludes_folder(folder) {
                warnings.push(format!(
                    "{} is missing, so its last patterns still apply; put it back, or create an \
                     empty one to include the items that it excluded",
                    local_path(root, folder).join(IGNORE_FILE).display()
                ));
            }

            for FolderRename { named, current } in &file.folders.renames {
                // A pattern such as `day*/raw` may cover the new path by itself.
                let patterns = &file.content.patterns;
                if patterns.pattern_through(named) != patterns.pattern_through(current)
                    && is_visited(&join(folder, current))
                {
                    let [named, current] = [named, current].map(|it| String::from_utf8_lossy(it));
                    warnings.push(format!(
                        "{} has patterns for {named}, which was renamed to {current}, so they apply \
                         there too; change them to the new path, or remove them to include the items",
                        local_path(root, folder).join(IGNORE_FILE).display()
                    ));
                }
            }
        }

        let mut reported = BTreeSet::new();
        for moved in self.moves.read().needed(&known) {
            let path = local_path(root, &moved.current);
            let is_deleted = moved.id.is_some() && is_absent(&path);
            if !is_deleted && reported.insert(path.clone()) {
                let [former, current] =
                    [&moved.former, &moved.current].map(|it| String::from_utf8_lossy(it));
                warnings.push(format!(
                    "{former} was moved to {current} on the server, so the ignore patterns for the old \
                     path apply there too; repeat them in {}, with ! in front to include the items",
                    path.join(IGNORE_FILE).display()
                ));
            }
        }
        drop(known);

        if let Some(folder) = self.find_blocking_file(root) {
            warnings.push(format!(
                "{} excludes the contents of {}; change its pattern to name only the folder, as in \
                 /Videos/ instead of /Videos/*, or, if this is intended, repeat the pattern in a \
                 {IGNORE_FILE} inside the folder",
                local_path(root, &folder).join(IGNORE_FILE).display(),
                root.absolute(b"").components().as_path().display()
            ));
        }
        warnings
    }

    /// Returns the folder of a file above the top folder that excludes any name in the top folder, or
    /// all the items that are there. Hidden items do not count, because a new folder may contain
    /// nothing but a `.DS_Store`.
    fn find_blocking_file(&self, root: &LocalRoot) -> Option<TreePath> {
        let known = self.state.read();
        if !known.by_folder.keys().any(|folder| is_above(folder)) {
            return None;
        }
        if let Some(folder) = known.excluded_from_above(ANY_NAME, false) {
            return Some(folder);
        }
        drop(known);

        let (dir, names) = root.names(b"").ok()?;
        let mut blocking = None;
        for name in names.iter().filter(|name| !name.starts_with(b".")) {
            let [as_file, as_folder] =
                [false, true].map(|kind| self.state.read().excluded_from_above(name, kind));
            // Touch the item only if its kind matters, because it may be a mount that hangs.
            let is_folder = as_file != as_folder
                && EntryStat::read_at(&dir, name).is_ok_and(|it| it.kind == FileType::Directory);
            blocking = Some(if is_folder { as_folder? } else { as_file? });
        }
        blocking
    }
}

/// Returns the value of [`KnownFiles::above`] for the top folder `top`.
fn folders_above(top: &Path) -> Vec<(TreePath, TreePath)> {
    let top = top.canonicalize().unwrap_or_else(|_| top.to_owned());
    let bytes = |path: &Path| path.as_os_str().as_bytes().to_vec();
    let folders = top.ancestors().skip(1).filter(|path| path.is_absolute());
    folders
        .filter_map(|folder| Some((bytes(folder), bytes(top.strip_prefix(folder).ok()?))))
        .collect()
}

/// Ends each rename of the `file` in `folder` with its folder, or with the last pattern that needs it.
fn end_renames(root: &LocalRoot, folder: &[u8], file: &mut KnownFile) {
    file.folders.retain_needed(&file.content.patterns);
    file.folders.renames.retain(|rename| {
        !is_absent(&local_path(root, folder).join(OsStr::from_bytes(&rename.current)))
    });
}

fn is_absent(path: &Path) -> bool {
    let found = path.symlink_metadata();
    found.is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
}

fn local_path(root: &LocalRoot, folder: &[u8]) -> PathBuf {
    if is_above(folder) {
        OsStr::from_bytes(folder).into()
    } else {
        root.absolute(folder)
    }
}
