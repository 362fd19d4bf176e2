//! Preserves both versions of a conflicting file, and records the conflict in a small file until
//! the user resolves it.
//!
//! `larder_policy::folder_sync` decides which version keeps the path. The other version becomes a
//! conflict copy, a file in the trash, or a version in the server's history.

use super::in_use::{exists, has_writer, read_header};
use super::journal::JournalRecord;
use super::root::{LocalRoot, MARKER_FILE, TRASH};
use super::round::Round;
use larder_core::name::MAX_NAME_BYTES;
use larder_core::{ChunkId, DAY_NS, Error, ErrorKind, NodeId, Result, Timestamp};
use larder_device_proto::{SplitProject, escape_bytes, unescape_bytes};
use larder_drive::{database, git};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{below, is_below, join, name, parent};
use larder_policy::folder_sync::{
    ItemContent, Row, Rows, SideState, SyncAction, SyncPlan, TreePath,
};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum number of conflict copies of a folder.
pub(super) const MAX_COPIES: u32 = 100;

/// The subdirectory of a synced folder's data directory that holds one file per conflict.
pub(super) const CONFLICTS_DIR: &str = "conflicts";
/// The file name suffix of conflict records.
const SUFFIX: &str = ".json";
/// How long a conflict stays listed if the losing content is in the server's history.
const LISTING_TTL_NS: i64 = 30 * DAY_NS;

/// An item that was changed on both sides. No content was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderConflict {
    /// The path of the file, with `%` and any byte that is not valid UTF-8 escaped as `%XX`.
    pub path: String,
    /// The path of the losing content within the folder, escaped in the same way. Empty if that
    /// content is in the server's history, and equal to `path` for a conflict with only one file.
    pub copy: String,
    /// When the conflict was found.
    #[serde(rename = "at")]
    pub found_at: Timestamp,
    /// What happened to the item.
    #[serde(default)]
    pub kind: FolderConflictKind,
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
    Deleted(Option<SplitProject>),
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
            sharing: Sharing::Local,
            kind: FolderConflictKind::Content,
        }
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

    /// Replaces the file in `folder` with its conflict copy. The previous content moves to the
    /// trash subfolder named `run`. The replacement is atomic if the file system can exchange
    /// names. The journals of a database move along with it.
    ///
    /// # Errors
    /// `NotFound` if either file is missing or was modified concurrently, `Locked` if it is open
    /// for writing, or any local I/O error.
    pub fn replace_with_copy(&self, folder: &Path, run: String) -> Result<()> {
        let root = LocalRoot::open(folder, run, Arc::default())?;
        let [path, copy] = self.paths();
        check_closed(&root, &path)?;
        check_closed(&root, &copy)?;

        // The old journals go first, so that an interruption cannot leave them next to the copy.
        // A document such as `travel-journal` stays, unless the copy has its own version of it.
        let [_, log, journal, index] = database::files(&path);
        let [_, _, copied_journal, _] = database::files(&copy);
        if is_file(&root, &copy) {
            discard_files(&root, &[log, index])?;
            if read_header(&root, &path) == Some(*database::HEADER)
                || is_file(&root, &copied_journal)
            {
                discard_files(&root, &[journal])?;
            }
        }

        let replace = || {
            let target = root.entry(&path)?;
            let copy = root.entry(&copy)?;
            let expected = target.stat()?.change_token;
            // The copy may itself be in the trash, under the name that the file would normally get
            // there.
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
            if is_file(&root, from) {
                let moved = root
                    .entry(from)
                    .and_then(|journal| journal.rename(&root.entry(to)?));
                moved.map_err(|e| LocalRoot::io_error(from, e))?;
            }
        }
        Ok(())
    }

    /// Moves the conflict copy to the trash subfolder named `run`, unless it is already in the
    /// trash.
    pub fn discard_copy(&self, folder: &Path, run: String) -> Result<()> {
        let [_, copy] = self.paths();
        if is_below(&copy, TRASH.as_bytes()) {
            return Ok(());
        }
        let root = LocalRoot::open(folder, run, Arc::default())?;
        check_closed(&root, &copy)?;

        let discarded = root
            .entry(&copy)
            .and_then(|entry| root.discard(&copy, &entry));
        discarded.map_err(|e| LocalRoot::io_error(&copy, e))?;
        discard_files(&root, &database::files(&copy)[1..])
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

    /// Stops listing the conflict, and leaves it to the next run to tell other devices. `data` is
    /// the synced folder's data directory.
    pub fn mark_resolved(&self, data: &Path) -> Result<()> {
        let Sharing::Shared(node) = self.sharing else {
            return self.delete_record(data);
        };
        let resolved = Self {
            sharing: Sharing::Resolved(node),
            ..self.clone()
        };
        resolved.save(&data.join(CONFLICTS_DIR))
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

/// Moves those of `journals` that exist to the trash.
fn discard_files(root: &LocalRoot, journals: &[TreePath]) -> Result<()> {
    for journal in journals {
        if is_file(root, journal) {
            let discarded = root
                .entry(journal)
                .and_then(|entry| root.discard(journal, &entry));
            discarded.map_err(|e| LocalRoot::io_error(journal, e))?;
        }
    }
    Ok(())
}

fn is_file(root: &LocalRoot, path: &[u8]) -> bool {
    let found = root.entry(path).and_then(|entry| entry.stat());
    found.is_ok_and(|found| found.kind.is_file())
}

/// Returns the conflicts of the local `folder`, sorted by path. `data` is the data directory that
/// holds the folder's sync state.
///
/// Records are deleted once either version has been removed, except while the folder itself is
/// unavailable.
pub fn folder_conflicts(data: &Path, folder: &Path, now: Timestamp) -> Vec<FolderConflict> {
    // If the disk is not mounted, every file appears to be missing.
    let has_marker = folder.join(MARKER_FILE).exists();

    let mut conflicts = Vec::new();
    for conflict in read_records(data) {
        if matches!(conflict.sharing, Sharing::Resolved(_)) {
            continue;
        }

        let is_in_server_history = conflict.copy.is_empty();
        let is_current = if is_in_server_history {
            now.0.saturating_sub(conflict.found_at.0) < LISTING_TTL_NS
        } else {
            conflict
                .local_paths(folder)
                .iter()
                .all(|path| path.symlink_metadata().is_ok())
        };
        if is_current {
            conflicts.push(conflict);
        } else if has_marker {
            // If this fails, the next call tries again.
            let _ = conflict.delete_record(data);
        }
    }

    conflicts.sort_by(|one, other| one.path.cmp(&other.path));
    conflicts
}

/// Returns all readable conflict records in a synced folder's data directory.
pub(super) fn read_records(data: &Path) -> Vec<FolderConflict> {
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
pub(super) fn relocate_git_copies(root: &LocalRoot, rows: &Rows, plan: &mut SyncPlan) {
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
        if copy == *to || !is_git_dir(parent(&copy)) {
            continue;
        }

        // The plan may have another action for any path in `rows`.
        let numbered = (2..MAX_COPIES).map(|number| numbered_copy_path(&copy, number));
        let mut candidates = std::iter::once(copy.clone()).chain(numbered);
        if let Some(unused) =
            candidates.find(|path| !rows.contains_key(path) && !exists(root, path))
        {
            *to = unused;
        }
    }
}

/// Appends a number to the name of a conflict copy. If the result is too long, the part before the
/// label is truncated.
pub(super) fn numbered_copy_path(path: &[u8], number: u32) -> TreePath {
    let name = name(path);
    let suffix = format!(" {number}");
    let label_start = name
        .windows(2)
        .rposition(|pair| pair == b" (")
        .unwrap_or(name.len());
    let excess = (name.len() + suffix.len()).saturating_sub(MAX_NAME_BYTES);
    let mut len = label_start.saturating_sub(excess);
    // Cutting a character in half would make the name invalid UTF-8.
    while std::str::from_utf8(name).is_ok_and(|text| !text.is_char_boundary(len)) {
        len -= 1;
    }
    join(
        parent(path),
        &[&name[..len], &name[label_start..], suffix.as_bytes()].concat(),
    )
}

impl Round<'_> {
    /// Records the conflicts in which the content on `side` is overwritten.
    pub(super) fn record_conflicts(
        &self,
        side: Side,
        paths: &[TreePath],
        conflicts: &BTreeSet<TreePath>,
    ) -> Result<()> {
        for path in paths.iter().filter(|path| conflicts.contains(*path)) {
            let copy = match side {
                Side::Local => self.root.trash_path(path).unwrap_or_default(),
                // An empty path means that the losing content is in the server's history.
                Side::Remote => TreePath::new(),
            };
            self.record_conflict(path, &copy)?;
        }
        Ok(())
    }

    /// Records a conflict if sending `path` brings back an item that the server has deleted. The
    /// record of a folder also covers its contents.
    pub(super) fn record_if_deleted(&self, path: &[u8]) -> Result<()> {
        let deleted_node = |path: &[u8]| match self.rows.get(path)? {
            Row {
                base: Some(base),
                remote: SideState::Gone,
                ..
            } => Some(NodeId(base.remote.id.number)),
            _ => None,
        };
        let (Some(node), None) = (deleted_node(path), deleted_node(parent(path))) else {
            return Ok(());
        };

        let disk_path = self.root.disk_path(path);
        let conflict = FolderConflict {
            kind: FolderConflictKind::Deleted(self.origin.split_project(node)?),
            ..FolderConflict::new(&disk_path, &disk_path, (self.now)())
        };
        self.tracker.update(|summary| {
            summary
                .revived
                .insert(String::from_utf8_lossy(path).into_owned());
        });
        conflict.save(self.conflicts_dir)
    }

    /// Records that `copy` holds the other version of `path`.
    pub(super) fn record_conflict(&self, path: &[u8], copy: &[u8]) -> Result<()> {
        self.tracker.update(|summary| {
            summary
                .conflicts
                .insert(String::from_utf8_lossy(path).into_owned());
        });
        let path = self.root.disk_path(path);
        let copy = self.root.disk_path(copy);
        FolderConflict::new(&path, &copy, (self.now)()).save(self.conflicts_dir)
    }

    /// Returns an unused path for a conflict copy, preferring `to`. Unlike a file's conflict copy,
    /// a folder's is not named after its content, so an earlier copy may already have that name.
    fn unused_copy_path(&self, row: &Row, to: &TreePath) -> TreePath {
        if !row.content(Side::Local).is_some_and(ItemContent::is_folder) {
            return to.clone();
        }
        let numbered_paths = (2..MAX_COPIES).map(|number| numbered_copy_path(to, number));
        let is_taken = |path: &TreePath| {
            let exists_locally = self
                .root
                .entry(path)
                .is_ok_and(|entry| entry.stat().is_ok());
            exists_locally
                || self.rows.contains_key(path)
                || self.journal.lock().synced(path).is_some()
        };
        std::iter::once(to.clone())
            .chain(numbered_paths)
            .find(|path| !is_taken(path))
            .unwrap_or_else(|| to.clone())
    }

    /// Renames the local item to a conflict copy, freeing its path for the server's item.
    pub(super) fn set_aside(&self, path: &TreePath, to: &TreePath) -> Result<()> {
        let row = &self.rows[path];
        let to = &self.unused_copy_path(row, to);
        self.record_conflict(path, to)?;

        // Mark the item's last synced state (`base`) as gone, or forget it. Otherwise the next scan
        // would find the item's id at `to`, and take the conflict copy for a rename.
        let record = match &row.base {
            Some(base) if row.remote == SideState::Same => {
                JournalRecord::Synced(path.clone(), base.clone().mark_gone(Side::Local))
            }
            _ => JournalRecord::Forgotten(path.clone()),
        };

        // Forget any earlier item at `to`. Such an item is gone locally, so this run may delete it
        // on the server. After an interruption, the next run would otherwise mistake the copy for
        // that item and delete the copy too.
        let mut gone: Vec<_> = self
            .rows
            .range(below(to))
            .chain(self.rows.get_key_value(to))
            .collect();
        // If the server's file is about to replace a local folder, forget the folder's contents
        // now. Once a file occupies the path, no scan would notice that they are gone.
        let is_remote_folder = row
            .content(Side::Remote)
            .is_some_and(ItemContent::is_folder);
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
        self.root.check_unchanged(&source, &change_token)?;

        // The parent folder's mtime is not restored, because the copy is new to both sides.
        match self.create_new(to, |copy| source.rename(copy)) {
            Ok(copy) => {
                self.root.record_rename(&change_token, &copy);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::Exists => match row.content(Side::Local) {
                // The name contains the content hash, so an interrupted run must already have made
                // an identical copy.
                Some(ItemContent::File(_) | ItemContent::Symlink(_)) => {
                    check_closed(self.root, path)?;
                    self.root.discard(path, &source).map_err(io_error)
                }
                _ => Err(Error::exists(
                    "rename its earlier conflict copy, whose name the new copy needs",
                )),
            },
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolving_a_conflict_loses_no_content() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            let folder = path.parent().expect("there is a parent");
            std::fs::create_dir_all(folder)
                .and_then(|()| std::fs::write(&path, text))
                .expect("the file is written");
        };
        let read = |path: &str| std::fs::read_to_string(dir.path().join(path)).ok();
        let run = || "today".to_owned();
        let trashed = |path: &str| format!("{TRASH}/today{path}");
        // The second copy was put into the trash within the same second.
        for (copy, old) in [
            ("a (copy)".to_owned(), trashed("/a")),
            (trashed("/a"), trashed(" 2/a")),
        ] {
            write("a", "server");
            write(&copy, "device");
            let conflict = FolderConflict::new(b"a", copy.as_bytes(), Timestamp::default());
            conflict
                .replace_with_copy(dir.path(), run())
                .expect("the copy is there");
            let found = ["a", &copy, &old].map(read);
            assert_eq!(
                found,
                [Some("device".to_owned()), None, Some("server".to_owned())],
                "{copy}"
            );
        }
        write("a (copy)", "device");
        let [beside, in_trash] = ["a (copy)".to_owned(), trashed("/a (copy)")];
        for copy in [&beside, &in_trash] {
            let conflict = FolderConflict::new(b"a", copy.as_bytes(), Timestamp::default());
            conflict
                .discard_copy(dir.path(), run())
                .expect("the copy is there");
            assert_eq!(
                [&beside, &in_trash].map(|path| read(path)),
                [None, Some("device".to_owned())]
            );
        }
    }

    #[test]
    fn conflicts_survive_an_unmounted_disk() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let [data, folder, disk] = ["data", "notes", "disk"].map(|name| dir.path().join(name));
        std::fs::create_dir(&folder).expect("the folder is created");
        for name in [MARKER_FILE, "a", "a (copy)"] {
            std::fs::write(folder.join(name), "").expect("the file is written");
        }
        let conflict = FolderConflict::new(b"a", b"a (copy)", Timestamp(1));
        conflict
            .save(&data.join(CONFLICTS_DIR))
            .expect("the conflict is saved");
        let listed = || folder_conflicts(&data, &folder, Timestamp(1)).len();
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
            let conflict = FolderConflict::new(b"a", b"", Timestamp(at));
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
        assert_eq!(
            folder_conflicts(dir.path(), dir.path(), Timestamp(2)).len(),
            1
        );
    }

    #[test]
    fn numbered_copy_names_fit_the_length_limit() {
        // The longest name that a copy can have.
        let longest = format!("in/{} (conflict from laptop)", "ä".repeat(116));
        assert_eq!(longest.len(), "in/".len() + MAX_NAME_BYTES);
        for (number, characters) in [(2, 115), (10, 114)] {
            let expected = format!(
                "in/{} (conflict from laptop) {number}",
                "ä".repeat(characters)
            );
            assert_eq!(
                numbered_copy_path(longest.as_bytes(), number),
                expected.as_bytes()
            );
        }
        assert_eq!(
            numbered_copy_path(b"a (conflict from laptop)", 2),
            b"a (conflict from laptop) 2"
        );
    }
}
