//! Preserves both versions of a conflicting file, and records the conflict in a small file until
//! the user resolves it.
//!
//! `larder_policy::folder_sync` decides which version keeps the path. The names of copies, the
//! conflicts that are listed and the ways to resolve them are the same as in a mount.

use super::entry::is_known_id;
use super::in_use::{Treatment, exists, has_writer, read_header};
use super::journal::JournalRecord;
use super::root::{LocalRoot, MARKER_DIR};
use super::round::Round;
use crate::conflict::{Keep, not_two_files_error, only_conflict};
use larder_core::{ChunkId, Error, ErrorKind, Name, NodeId, Result, Timestamp};
use larder_device_proto::{NewPlace, escape_bytes, unescape_bytes};
use larder_drive::conflict::{ConflictAuthors, copy_name};
use larder_drive::{database, git};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{below, join, name, parent};
use larder_policy::folder_sync::{ItemContent, SideState, SyncAction, SyncPlan, TreePath};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum number of conflict copies of one item with the same label.
const MAX_COPIES: u32 = 1000;

/// The subdirectory of a synced folder's data directory that holds one file per conflict.
pub(super) const CONFLICTS_DIR: &str = "conflicts";
/// The file name suffix of conflict records.
const SUFFIX: &str = ".json";

/// An item that was changed on both sides. No content was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderConflict {
    /// The path of the file, with `%` and any byte that is not valid UTF-8 escaped as `%XX`.
    pub path: String,
    /// The path of the conflict copy, escaped in the same way, or `path` if there is only one file.
    pub copy: String,
    /// When the conflict was found.
    #[serde(rename = "at")]
    pub found_at: Timestamp,
    /// What happened to the item.
    #[serde(default)]
    pub kind: FolderConflictKind,
    /// Whose version is which.
    #[serde(default)]
    pub authors: ConflictAuthors,
    #[serde(default)]
    pub(super) sharing: Sharing,
}

/// What happened to the item of a [`FolderConflict`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FolderConflictKind {
    /// The item has two versions.
    #[default]
    Content,
    /// A mount put the item into its recovery folder.
    Recovered,
    /// A change brought the item back after it was deleted, or had moved to this project.
    Deleted(Option<NewPlace>),
}

/// What the server knows about a [`FolderConflict`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Sharing {
    /// Nothing.
    #[default]
    Local,
    /// The server has the conflict on this node.
    Shared(NodeId),
    /// The server still has the conflict on this node, but the user has resolved it here.
    Resolved(NodeId),
}

impl FolderConflict {
    pub(super) fn new(path: &[u8], copy: &[u8], found_at: Timestamp) -> Self {
        Self {
            path: escape_bytes(path),
            copy: escape_bytes(copy),
            found_at,
            authors: ConflictAuthors::default(),
            sharing: Sharing::Local,
            kind: FolderConflictKind::Content,
        }
    }

    /// Returns the node on which the server has the conflict, unless it is unsent or resolved.
    pub fn node(&self) -> Option<NodeId> {
        match self.sharing {
            Sharing::Shared(node) => Some(node),
            Sharing::Local | Sharing::Resolved(_) => None,
        }
    }

    /// Returns true if the user has decided, and only other devices have yet to learn of that.
    pub fn is_resolved(&self) -> bool {
        matches!(self.sharing, Sharing::Resolved(_))
    }

    /// Applies the user's decision to the files in `folder`, whose data directory is `data`. The
    /// other version moves to the trash subfolder named `run`. The next run tells other devices.
    ///
    /// # Errors
    /// `Unsupported` for a choice between anything but two files, `Locked` if one of them is open
    /// for writing, `NotFound` if it was modified concurrently, or any local I/O error.
    pub fn resolve(&self, data: &Path, folder: &Path, keep: Keep, run: String) -> Result<()> {
        if keep != Keep::Both && !matches!(self.kind, FolderConflictKind::Deleted(_)) {
            let root = LocalRoot::open(folder, run, Arc::default())?;
            let [path, copy] = self.paths();
            if path == copy || !is_file(&root, &path) || !is_file(&root, &copy) {
                return Err(not_two_files_error(root.absolute(&path).display()));
            }

            check_closed(&root, &copy)?;
            if keep == Keep::Copy {
                self.replace_with_copy(&root)?;
            } else {
                discard_files(&root, &database::files(&copy))?;
            }
        }

        let Some(node) = self.node() else {
            return self.delete_record(data);
        };
        let resolved = Self {
            sharing: Sharing::Resolved(node),
            ..self.clone()
        };
        resolved.save(&data.join(CONFLICTS_DIR))
    }

    /// Returns the paths of the file and its conflict copy, joined to `folder`.
    pub fn local_paths(&self, folder: &Path) -> [PathBuf; 2] {
        self.paths()
            .map(|path| folder.join(OsStr::from_bytes(&path)))
    }

    /// Returns the paths of the file and its conflict copy, relative to the synced folder.
    fn paths(&self) -> [TreePath; 2] {
        [&self.path, &self.copy].map(|text| unescape_bytes(text).unwrap_or_default())
    }

    /// Replaces the file with its conflict copy, atomically if the file system can exchange names.
    /// The journals of a database move along with it.
    fn replace_with_copy(&self, root: &LocalRoot) -> Result<()> {
        let [path, copy] = self.paths();
        check_closed(root, &path)?;

        // The old journals go first, so that an interruption cannot leave them next to the copy.
        // A document such as `travel-journal` stays, unless the copy has its own version of it.
        let [_, log, journal, index] = database::files(&path);
        let [_, _, copied_journal, _] = database::files(&copy);
        discard_files(root, &[log, index])?;
        if read_header(root, &path) == Some(*database::HEADER) || is_file(root, &copied_journal) {
            discard_files(root, &[journal])?;
        }

        let replace = || {
            let target = root.entry(&path)?;
            let copy = root.entry(&copy)?;
            let expected = target.stat()?.change_token;
            let old = root.trash_entry(&path)?;
            let outcome = copy.replace(&target, &old, &expected);
            // After a concurrent change, the copy is left under the trash name, so move it back.
            if outcome.is_err() && copy.stat().is_err() {
                let _ = old.rename(&copy);
            }
            outcome
        };
        replace().map_err(|e| LocalRoot::io_error(&path, e))?;

        for (from, to) in database::files(&copy)
            .iter()
            .zip(&database::files(&path))
            .skip(1)
        {
            if is_file(root, from) {
                let moved = root
                    .entry(from)
                    .and_then(|journal| journal.rename(&root.entry(to)?));
                moved.map_err(|e| LocalRoot::io_error(from, e))?;
            }
        }
        Ok(())
    }

    /// Durably saves the conflict record in `folder`, which is the [`CONFLICTS_DIR`] in the synced
    /// folder's data directory.
    pub(super) fn save(&self, folder: &Path) -> Result<()> {
        let json = serde_json::to_vec(self).expect("plain values always serialize");
        let disk = Disk::new(folder.to_owned(), None);
        let saved = disk
            .create_root()
            .and_then(|()| disk.replace(&self.file_name(), &json));
        saved.map_err(|error| error.context(folder.display()))
    }

    pub(super) fn delete_record(&self, data: &Path) -> Result<()> {
        let file = data.join(CONFLICTS_DIR).join(self.file_name());
        match std::fs::remove_file(&file) {
            // A run and `larder conflicts` may both delete the record.
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(|e| Error::io(file.display().to_string(), e)),
        }
    }

    fn file_name(&self) -> String {
        let name = ChunkId::from_body(format!("{}\0{}", self.path, self.copy).as_bytes()).prefix();
        format!("{name:016x}{SUFFIX}")
    }
}

/// Fails with `Locked` if the file at `path`, or one of its journals, is open for writing.
fn check_closed(root: &LocalRoot, path: &[u8]) -> Result<()> {
    if database::files(path)
        .iter()
        .any(|file| has_writer(root, file))
    {
        let message = format!("{} is open for writing", String::from_utf8_lossy(path));
        return Err(Error::new(ErrorKind::Locked, message).with_hint("close it, and try again"));
    }
    Ok(())
}

/// Moves those of `files` that exist to the trash.
fn discard_files(root: &LocalRoot, files: &[TreePath]) -> Result<()> {
    for file in files.iter().filter(|file| is_file(root, file)) {
        let discarded = root
            .entry(file)
            .and_then(|entry| root.discard(file, &entry));
        discarded.map_err(|e| LocalRoot::io_error(file, e))?;
    }
    Ok(())
}

fn is_file(root: &LocalRoot, path: &[u8]) -> bool {
    let found = root.entry(path).and_then(|entry| entry.stat());
    found.is_ok_and(|found| found.kind.is_file())
}

/// Returns the conflicts of the local `folder`, sorted by path. `data` is the data directory that
/// holds the folder's sync state.
pub fn folder_conflicts(data: &Path, folder: &Path) -> Vec<FolderConflict> {
    prune_records(data, folder);

    let mut conflicts = conflict_records(data);
    conflicts.retain(|conflict| {
        !conflict.is_resolved() && conflict.paths().iter().all(|path| is_present(folder, path))
    });
    conflicts.sort_by(|one, other| one.path.cmp(&other.path));
    conflicts
}

/// Deletes the unresolved records whose copy has been removed, unless `folder` is unavailable.
pub(super) fn prune_records(data: &Path, folder: &Path) {
    // If the disk is not mounted, every file appears to be missing.
    if !folder.join(MARKER_DIR).exists() {
        return;
    }

    for conflict in conflict_records(data) {
        let [_, copy] = conflict.paths();
        let has_copy = database::files(&copy)
            .iter()
            .any(|file| is_present(folder, file));
        if !has_copy && !conflict.is_resolved() {
            // If this fails, the next call tries again.
            let _ = conflict.delete_record(data);
        }
    }
}

fn is_present(folder: &Path, path: &[u8]) -> bool {
    let path = folder.join(OsStr::from_bytes(path));
    path.symlink_metadata().is_ok()
}

/// Returns the conflict in `folder` that the absolute `path` is a side of.
///
/// # Errors
/// `NotFound` if there is no such conflict, and `Invalid` if `path` has several conflict copies.
pub fn folder_conflict_at(data: &Path, folder: &Path, path: &Path) -> Result<FolderConflict> {
    let mut matching = folder_conflicts(data, folder);
    matching.retain(|conflict| conflict.local_paths(folder).iter().any(|side| side == path));
    only_conflict(matching, path.display())
}

/// Returns all readable conflict records in a synced folder's data directory. Does not touch the
/// folder itself, which may hang.
pub fn conflict_records(data: &Path) -> Vec<FolderConflict> {
    let Ok(files) = std::fs::read_dir(data.join(CONFLICTS_DIR)) else {
        return Vec::new();
    };
    files
        .flatten()
        // Skip temporary files left by an interrupted run.
        .filter(|file| file.file_name().as_bytes().ends_with(SUFFIX.as_bytes()))
        .filter_map(|file| serde_json::from_slice(&std::fs::read(file.path()).ok()?).ok())
        .collect()
}

/// Moves the conflict copies that `plan` would make inside a git directory to the top of that
/// directory. See [`git`].
pub(super) fn relocate_git_copies(root: &LocalRoot, plan: &mut SyncPlan) {
    let is_git_dir = |folder: &[u8]| {
        git::GIT_DIR_NAMES
            .iter()
            .all(|name| exists(root, &join(folder, name.as_bytes())))
    };

    for action in &mut plan.actions {
        let SyncAction::SetAside { to, .. } = action else {
            continue;
        };
        let mut copy = to.clone();
        while !parent(&copy).is_empty() && !is_git_dir(parent(&copy)) {
            let folder = parent(&copy);
            copy = join(parent(folder), &git::prefixed(name(folder), name(&copy)));
        }
        if is_git_dir(parent(&copy)) {
            *to = copy;
        }
    }
}

/// Returns the path of another conflict copy, given the `first` one, whose name has `label`.
fn numbered_copy_path(first: &[u8], label: &str, number: u32) -> Result<TreePath> {
    let infix = format!(" ({label})").into_bytes();
    let mut original = name(first).to_vec();
    if let Some(start) = original
        .windows(infix.len())
        .rposition(|part| part == infix)
    {
        original.drain(start..start + infix.len());
    }

    let numbered = copy_name(&Name::new(original)?, label, number)?;
    Ok(join(parent(first), numbered.as_bytes()))
}

impl Round<'_> {
    /// Records a conflict for each item that `actions` keep although one side has deleted it.
    pub(super) fn record_survivors(&self, actions: &[SyncAction]) -> Result<()> {
        let survivors = self.survivors(actions);
        if survivors.is_empty() {
            return Ok(());
        }

        let nodes: Vec<NodeId> = survivors.values().copied().collect();
        let departures = self.origin.departures(&nodes)?;
        for (path, node) in survivors {
            let disk_path = self.root.disk_path(path);
            let place = departures.get(&node).map(|moved| moved.place.clone());
            let conflict = FolderConflict {
                kind: FolderConflictKind::Deleted(place),
                ..FolderConflict::new(&disk_path, &disk_path, (self.now)())
            };
            conflict.save(self.conflicts_dir)?;
            self.tracker.update(|summary| {
                summary
                    .revived
                    .insert(String::from_utf8_lossy(path).into_owned());
            });
        }
        Ok(())
    }

    /// Returns the paths and former nodes of the items that outlive their deletion.
    ///
    /// For example, the phone deletes `a` while this device edits `a/b/x` and moves `a/c` to `c`.
    /// The survivors are the file `a/b/x`, its folder `a/b`, and `c`, which stands for its
    /// contents.
    fn survivors<'p>(&self, actions: &'p [SyncAction]) -> BTreeMap<&'p [u8], NodeId> {
        let deleted_node = |path: &[u8]| {
            let row = self.rows.get(path)?;
            let node = NodeId(row.base.as_ref()?.remote.id.number);
            (row.remote == SideState::Gone).then_some(node)
        };
        let moved = Side::BOTH.map(|side| self.moved_and_deleted(side));
        let moved_node = |side: Side, path: &[u8]| {
            let moved = &moved[side as usize];
            moved
                .get(path)
                .filter(|_| !moved.contains_key(parent(path)))
                .copied()
        };

        let mut survivors = BTreeMap::new();
        for action in actions {
            let (path, node) = match action {
                SyncAction::MakeFolder(Side::Local, path) if self.options.sync_deletions => {
                    survivors.extend(moved_node(Side::Remote, path).map(|node| (&path[..], node)));
                    continue;
                }
                // This folder only comes back as the path to another change.
                SyncAction::MakeFolder(Side::Remote, path) if deleted_node(path).is_some() => {
                    continue;
                }
                SyncAction::MakeFolder(Side::Remote, path)
                | SyncAction::Copy(Side::Remote, path) => {
                    (path, deleted_node(path).or(moved_node(Side::Local, path)))
                }
                SyncAction::Forget(path)
                    if self
                        .databases
                        .with_treatment(path, Treatment::Revive)
                        .is_some() =>
                {
                    // Either side may have removed the database. A local rename looks the same,
                    // and leaves a second database that lacks the rows in the server's journal.
                    let base = self.rows.get(path).and_then(|row| row.base.as_ref());
                    (path, base.map(|base| NodeId(base.remote.id.number)))
                }
                SyncAction::Rename {
                    on: Side::Remote,
                    to,
                    ..
                } => (to, None),
                _ => continue,
            };
            survivors.extend(node.map(|node| (&path[..], node)));
            survivors.extend(deleted_node(parent(path)).map(|node| (parent(path), node)));
        }
        survivors
    }

    /// Returns the new paths and the nodes of the items that `side` has moved, and that the other
    /// side has deleted or replaced.
    fn moved_and_deleted(&self, side: Side) -> HashMap<&[u8], NodeId> {
        let other = side.other();
        let mut left = HashMap::new();
        for row in self.rows.values() {
            if let Some(base) = &row.base
                && is_known_id(base.id(side))
                && *row.state(side) == SideState::Gone
                && matches!(row.state(other), SideState::Gone | SideState::Present(_))
            {
                left.insert(base.id(side), base);
            }
        }

        let mut moved = HashMap::new();
        if left.is_empty() {
            return moved;
        }
        let mut alive = HashSet::new();
        for row in self.rows.values() {
            if let SideState::Present(item) = row.state(other) {
                alive.insert(item.id);
            }
        }
        for (path, row) in self.rows {
            if let SideState::Present(item) = row.state(side)
                && let Some(base) = left.get(&item.id)
                && !alive.contains(&base.id(other))
            {
                moved.insert(&path[..], NodeId(base.remote.id.number));
            }
        }
        moved
    }

    /// Names `path` as a conflict in the summary of the run.
    pub(super) fn report_conflict(&self, path: &[u8]) {
        self.tracker.update(|summary| {
            summary
                .conflicts
                .insert(String::from_utf8_lossy(path).into_owned());
        });
    }

    /// Records that `copy` holds the other version of `path`.
    pub(super) fn record_conflict(&self, path: &[u8], copy: &[u8]) -> Result<()> {
        self.report_conflict(path);
        let path = self.root.disk_path(path);
        let copy = self.root.disk_path(copy);
        FolderConflict::new(&path, &copy, (self.now)()).save(self.conflicts_dir)
    }

    /// Returns the recorded conflict copies of `path` that the server does not know about yet.
    pub(super) fn unsent_copies(&self, path: &[u8]) -> Vec<TreePath> {
        let records = conflict_records(self.journal.lock().data_dir());
        records
            .iter()
            .filter(|record| record.sharing == Sharing::Local)
            .map(|record| record.local_paths(&self.root.absolute(b"")))
            .filter(|[file, _]| *file == self.root.absolute(path))
            .filter_map(|[_, copy]| self.root.to_tree_path(&copy))
            .collect()
    }

    /// Returns `first` if it is suitable for a conflict copy, or else a numbered path.
    pub(super) fn find_copy_path(
        &self,
        first: &TreePath,
        is_suitable: impl Fn(&TreePath) -> bool,
    ) -> Result<TreePath> {
        let mut path = first.clone();
        for number in 2..=MAX_COPIES {
            if is_suitable(&path) {
                return Ok(path);
            }
            path = numbered_copy_path(first, &self.options.label, number)?;
        }
        Err(Error::exists("it has too many conflict copies"))
    }

    /// Returns true if neither side has an item at `path`, or had one at the last sync.
    pub(super) fn is_unused(&self, path: &TreePath) -> bool {
        !exists(self.root, path)
            && !self.rows.contains_key(path)
            && self.journal.lock().synced(path).is_none()
    }

    /// Returns true if both sides already have the content of the local file `path` at `copy`.
    fn is_copied(&self, path: &TreePath, copy: &TreePath) -> bool {
        let Some(synced) = self.journal.lock().synced(copy).cloned() else {
            return false;
        };
        let found = self.root.entry(copy).and_then(|entry| entry.stat());
        !synced.remote.content.is_folder()
            && self.rows[path].content(Side::Local) == Some(&synced.remote.content)
            && !self.rows.contains_key(copy)
            && found.is_ok_and(|found| synced.matches_local(&found.change_token))
    }

    /// Renames the local item to a conflict copy, freeing its path for the server's item.
    pub(super) fn set_aside(&self, path: &TreePath, to: &TreePath) -> Result<()> {
        let row = &self.rows[path];
        let to = &match self.find_copy_path(to, |to| self.is_unused(to) || self.is_copied(path, to))
        {
            Ok(to) => to,
            Err(error) => return self.tracker.record_failure(path, error),
        };
        self.record_conflict(path, to)?;

        // Mark the item's last synced state (`base`) as gone, or forget it. Otherwise the next scan
        // would find the item's id at `to`, and take the conflict copy for a rename.
        let record = match &row.base {
            Some(base) if row.remote == SideState::Same => {
                JournalRecord::Synced(path.clone(), base.clone().mark_gone(Side::Local))
            }
            _ => JournalRecord::Forgotten(path.clone()),
        };

        // If the server's file is about to replace a local folder, forget the folder's contents
        // now. Once a file occupies the path, no scan would notice that they are gone.
        let is_remote_folder = row
            .content(Side::Remote)
            .is_some_and(ItemContent::is_folder);
        let mut gone = Vec::new();
        if !is_remote_folder {
            gone.extend(self.rows.range(below(path)));
        }
        let forgotten = gone
            .into_iter()
            .filter(|(_, row)| row.base.is_some())
            .map(|(path, _)| JournalRecord::Forgotten(path.clone()));
        self.record(forgotten.chain([record]).collect())?;

        if let Err(error) = self.rename_to_copy(path, to) {
            self.tracker.record_failure(path, error)?;
        }
        Ok(())
    }

    fn rename_to_copy(&self, path: &TreePath, to: &TreePath) -> Result<()> {
        let row = &self.rows[path];
        let io_error = |e| LocalRoot::io_error(path, e);
        let source = self.root.entry(path).map_err(io_error)?;
        let change_token = row.local_change_token().unwrap_or_default();
        self.root.check_unchanged(&source, row)?;

        if self.is_copied(path, to) {
            check_closed(self.root, path)?;
            return self.root.discard(path, &source).map_err(io_error);
        }

        // The parent folder's mtime is not restored, because the copy is new to both sides.
        let copy = self.create_new(to, |copy| source.rename(copy))?;
        self.root.record_rename(&change_token, &copy);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder::root::TRASH;
    use larder_core::name::MAX_NAME_BYTES;

    #[test]
    fn resolving_a_conflict_loses_no_content() {
        for (keep, kept, lost) in [(Keep::Copy, "b", "a"), (Keep::Original, "a", "b")] {
            let dir = tempfile::tempdir().expect("the temporary folder is created");
            let dir = dir.path();
            for name in ["a", "b"] {
                std::fs::write(dir.join(name), name).expect("the file is written");
            }
            let resolve = |copy| {
                FolderConflict::new(b"a", copy, Timestamp(1)).resolve(
                    dir,
                    dir,
                    keep,
                    "today".into(),
                )
            };

            resolve(b"a").expect_err("a recovered file may have no other version");
            resolve(b"b").expect("the conflict is resolved");
            let found = ["a", "b", &format!("{TRASH}/today/{lost}")]
                .map(|path| std::fs::read_to_string(dir.join(path)).ok());
            assert_eq!(found, [Some(kept.into()), None, Some(lost.into())]);
        }
    }

    #[test]
    fn conflicts_survive_an_unmounted_disk() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let [data, folder, disk] = ["data", "notes", "disk"].map(|name| dir.path().join(name));
        std::fs::create_dir(&folder).expect("the folder is created");
        for name in [MARKER_DIR, "a", "a (copy)"] {
            std::fs::write(folder.join(name), "").expect("the file is written");
        }
        let conflict = FolderConflict::new(b"a", b"a (copy)", Timestamp(1));
        conflict
            .save(&data.join(CONFLICTS_DIR))
            .expect("the conflict is saved");
        let listed = || folder_conflicts(&data, &folder).len();
        std::fs::rename(&folder, &disk).expect("the folder is renamed");
        assert_eq!(listed(), 0);
        std::fs::rename(&disk, &folder).expect("the folder is renamed");
        assert_eq!(listed(), 1);
        std::fs::remove_file(folder.join("a (copy)")).expect("the file is removed");
        assert_eq!(listed(), 0);
        std::fs::write(folder.join("a (copy)"), "").expect("the file is written");
        assert_eq!(listed(), 0, "a resolved conflict does not come back");
    }

    #[test]
    fn conflict_records_survive_a_power_failure() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let folder = dir.path().join(CONFLICTS_DIR);
        let saved = |at| {
            let conflict = FolderConflict::new(b"a", b"b", Timestamp(at));
            conflict.save(&folder).expect("the conflict is saved");
            std::fs::File::open(folder.join(conflict.file_name())).expect("the file exists")
        };
        let first = saved(1);
        saved(2);
        // A power failure during the second write leaves the first file intact.
        let kept: FolderConflict =
            serde_json::from_reader(first).expect("it was not written again");
        assert_eq!(kept.found_at, Timestamp(1));
        // A power failure during the third write also leaves a temporary file.
        let json = serde_json::to_vec(&kept).expect("plain values always serialize");
        std::fs::write(folder.join("0.json.new"), json).expect("the file is written");
        assert_eq!(conflict_records(dir.path()).len(), 1);
    }

    #[test]
    fn numbered_copy_names_fit_the_length_limit() {
        let numbered = |path: &[u8], number| {
            numbered_copy_path(path, "conflict from laptop", number).expect("the name is valid")
        };
        // The longest name that a copy can have.
        let longest = format!("in/{} (conflict from laptop)", "ä".repeat(116));
        assert_eq!(longest.len(), "in/".len() + MAX_NAME_BYTES);
        for (number, characters) in [(2, 115), (10, 114)] {
            let expected = format!(
                "in/{} (conflict from laptop {number})",
                "ä".repeat(characters)
            );
            assert_eq!(numbered(longest.as_bytes(), number), expected.as_bytes());
        }
        assert_eq!(
            numbered(b"a (conflict from laptop).txt", 2),
            b"a (conflict from laptop 2).txt"
        );
    }
}
