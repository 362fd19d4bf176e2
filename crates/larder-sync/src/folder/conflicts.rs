//! Keeps both contents of a conflict, and remembers it in a small file until the user has dealt with it.
//! `larder_policy::folder_sync` decides which content keeps the path. The other one becomes a copy beside it,
//! a file in the trash, or a version at the server.

use super::journal::JournalRecord;
use super::root::{MARK, Root, TRASH};
use super::round::Round;
use larder_core::name::NAME_MAX_BYTES;
use larder_core::{ChunkId, DAY_NS, Error, ErrorKind, Result, Timestamp};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{below, is_below, joined, name, parent};
use larder_policy::folder_sync::{ItemContent, Row, SideState, TreePath};
use larder_protocol::{bytes_of, text_of};
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum number of conflict copies of a folder.
const COPIES_MAX: u32 = 100;

/// The folder with a file for each conflict, in the data folder of a pair.
pub(super) const FOLDER: &str = "conflicts";
/// The end of the names of these files.
const SUFFIX: &str = ".json";
/// How long a conflict is listed if its other content is a version at the server.
const LISTED_NS: i64 = 30 * DAY_NS;

/// A file that was changed on both sides. Both contents were kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderConflict {
    /// Path of the file, in which `%` and all bytes that are not UTF-8 are written as `%XX`.
    pub path: String,
    /// Path of the other content in the folder, written in the same way. Empty if it is a version of the file
    /// at the server.
    pub copy: String,
    /// When the conflict was found.
    pub at: Timestamp,
}

impl FolderConflict {
    pub(super) fn new(path: &[u8], copy: &[u8], at: Timestamp) -> Self {
        Self { path: text_of(path), copy: text_of(copy), at }
    }

    /// Returns the paths of the file and of the other content in `folder`.
    pub fn places(&self, folder: &Path) -> [PathBuf; 2] {
        self.paths().map(|path| folder.join(OsStr::from_bytes(&path)))
    }

    /// Returns the same paths below the folder.
    fn paths(&self) -> [TreePath; 2] {
        [&self.path, &self.copy].map(|text| bytes_of(text).unwrap_or_default())
    }

    /// Gives the file in `folder` the other content. What it had goes to the trash, where `run` names the
    /// folder for it. Where the disk can exchange names, the file is there at any time.
    ///
    /// # Errors
    /// `NotFound` if one of them is gone or was changed at the same time; errors of the disk.
    pub fn take_copy(&self, folder: &Path, run: String) -> Result<()> {
        let root = Root::open(folder, run, Arc::default())?;
        let [path, copy] = self.paths();
        let replace = || {
            let place = root.entry(&path)?;
            let copy = root.entry(&copy)?;
            let expected = place.find()?.stamp;
            // The copy may be in the trash under the name that the file would usually get there.
            let old = root.place_in_trash(&path)?;
            copy.replace(&place, &old, &expected).inspect_err(|_| {
                // After a change at the same time, it has the name in the trash.
                if copy.find().is_err() {
                    let _ = old.rename(&copy);
                }
            })
        };
        replace().map_err(|e| Root::failed(&path, e))
    }

    /// Moves the other content to the trash, unless it is there. `run` names the folder for it.
    pub fn discard_copy(&self, folder: &Path, run: String) -> Result<()> {
        let [_, copy] = self.paths();
        if is_below(&copy, TRASH.as_bytes()) {
            return Ok(());
        }
        let root = Root::open(folder, run, Arc::default())?;
        let discarded = root.entry(&copy).and_then(|entry| root.discard(&copy, &entry));
        discarded.map_err(|e| Root::failed(&copy, e))
    }

    /// Saves the conflict in `folder`, which is [`FOLDER`] of the pair. After a power cut, it is there.
    pub(super) fn save(&self, folder: &Path) -> Result<()> {
        let json = serde_json::to_vec(self).expect("plain values always serialize");
        let disk = Disk::new(folder.to_owned(), None);
        let saved = disk.make_root().and_then(|()| disk.replace(&self.file_name(), &json));
        saved.map_err(|error| error.about(folder.display()))
    }

    /// Forgets the conflict. `data` is the data folder of the pair.
    pub fn forget(&self, data: &Path) -> Result<()> {
        let file = data.join(FOLDER).join(self.file_name());
        std::fs::remove_file(&file).map_err(|e| Error::io(file.display().to_string(), e))
    }

    fn file_name(&self) -> String {
        let name = ChunkId::from_body(format!("{}\0{}", self.path, self.copy).as_bytes()).prefix();
        format!("{name:016x}{SUFFIX}")
    }
}

/// Returns the conflicts of the local folder `folder`, whose state is in `data`, in the order of their paths.
/// Those of which a content was removed are forgotten. While the folder is not there, none is.
pub fn folder_conflicts(data: &Path, folder: &Path, now: Timestamp) -> Vec<FolderConflict> {
    // If its disk is not mounted, no content is found.
    let has_mark = folder.join(MARK).exists();
    let mut all = Vec::new();
    for file in std::fs::read_dir(data.join(FOLDER)).into_iter().flatten().flatten() {
        // An interrupted run may have left another one.
        if !file.file_name().as_bytes().ends_with(SUFFIX.as_bytes()) {
            continue;
        }
        let json = std::fs::read(file.path()).unwrap_or_default();
        let Ok(conflict) = serde_json::from_slice::<FolderConflict>(&json) else { continue };
        let is_there = if conflict.copy.is_empty() {
            now.0.saturating_sub(conflict.at.0) < LISTED_NS
        } else {
            conflict.places(folder).iter().all(|path| path.symlink_metadata().is_ok())
        };
        if is_there {
            all.push(conflict);
        } else if has_mark {
            // If this fails, the next call tries again.
            let _ = std::fs::remove_file(file.path());
        }
    }
    all.sort_by(|one, other| one.path.cmp(&other.path));
    all
}

/// Returns the path of a conflict copy with a number behind its name. If that is too long, the part before
/// the label is cut.
fn numbered(path: &[u8], number: u32) -> TreePath {
    let name = name(path);
    let end = format!(" {number}");
    let label = name.windows(2).rposition(|pair| pair == b" (").unwrap_or(name.len());
    let excess = (name.len() + end.len()).saturating_sub(NAME_MAX_BYTES);
    let mut len = label.saturating_sub(excess);
    // Cutting a character in half would make the name invalid UTF-8.
    while std::str::from_utf8(name).is_ok_and(|text| !text.is_char_boundary(len)) {
        len -= 1;
    }
    joined(parent(path), &[&name[..len], &name[label..], end.as_bytes()].concat())
}

impl Round<'_> {
    /// Records the conflicts of which one content replaces the other one on `side`.
    pub(super) fn note_conflicts(
        &self,
        side: Side,
        paths: &[TreePath],
        conflicts: &BTreeSet<TreePath>,
    ) -> Result<()> {
        for path in paths.iter().filter(|path| conflicts.contains(*path)) {
            let copy = match side {
                Side::Local => self.root.trashed(path).unwrap_or_default(),
                Side::Remote => TreePath::new(),
            };
            self.note_conflict(path, &copy)?;
        }
        Ok(())
    }

    fn note_conflict(&self, path: &[u8], copy: &[u8]) -> Result<()> {
        self.tally.count(|summary| {
            summary.conflicts.insert(String::from_utf8_lossy(path).into_owned());
        });
        let [path, copy] = [path, copy].map(|path| self.root.place(path));
        FolderConflict::new(&path, &copy, (self.now)()).save(self.conflicts)
    }

    /// Returns the path for a conflict copy. The name of a folder does not depend on its content, so an
    /// earlier copy may have it.
    fn free_copy(&self, row: &Row, to: &TreePath) -> TreePath {
        if !row.content(Side::Local).is_some_and(ItemContent::is_folder) {
            return to.clone();
        }
        let others = (2..COPIES_MAX).map(|number| numbered(to, number));
        let is_taken = |path: &TreePath| {
            let is_here = self.root.entry(path).is_ok_and(|entry| entry.find().is_ok());
            is_here || self.rows.contains_key(path) || self.journal.lock().synced(path).is_some()
        };
        std::iter::once(to.clone()).chain(others).find(|path| !is_taken(path)).unwrap_or_else(|| to.clone())
    }

    /// Renames the local item, so that the server's can have the path.
    pub(super) fn set_aside(&self, path: &TreePath, to: &TreePath) -> Result<()> {
        let row = &self.rows[path];
        let to = &self.free_copy(row, to);
        self.note_conflict(path, to)?;
        // If the common state kept the id of the item, the new name would look like a rename.
        let record = match &row.base {
            Some(base) if row.remote == SideState::Same => {
                JournalRecord::Synced(path.clone(), base.clone().gone_on(Side::Local))
            }
            _ => JournalRecord::Forgotten(path.clone()),
        };
        // An item that had the name of the copy is gone here, and this run may delete it at the server. If
        // the run is then interrupted, the next one must not take the copy for that item and delete it, too.
        let replaced = self.rows.range(below(to)).chain(self.rows.get_key_value(to));
        // Once a file has the path, no scan finds that the contents of the old folder are gone.
        let is_file = !row.content(Side::Remote).is_some_and(ItemContent::is_folder);
        let inside = self.rows.range(below(path)).filter(|_| is_file);
        let gone = replaced.chain(inside).filter(|(_, row)| row.base.is_some());
        let gone = gone.map(|(path, _)| JournalRecord::Forgotten(path.clone()));
        self.note(gone.chain([record]).collect())?;
        let failed = |e| Root::failed(path, e);
        let rename = || {
            let place = self.root.entry(path).map_err(failed)?;
            let stamp = row.local_stamp().unwrap_or_default();
            self.root.check(&place, &stamp)?;
            // The folder does not keep its time: the copy is new to both sides.
            match (self.make_new(to, |copy| place.rename(copy)), row.content(Side::Local)) {
                // The name has the hash of the content, so an interrupted run has made the same copy.
                (Err(e), Some(ItemContent::File(_) | ItemContent::Symlink(_)))
                    if e.kind() == ErrorKind::Exists =>
                {
                    self.root.discard(path, &place).map_err(failed)
                }
                (Err(e), _) if e.kind() == ErrorKind::Exists => {
                    Err(Error::exists("rename its earlier conflict copy, which has the name of the new one"))
                }
                (done, _) => done.map(|copy| self.root.note_renamed(&stamp, &copy)),
            }
        };
        rename().or_else(|error| self.tally.failed(path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settled_conflict_loses_no_content() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let write = |path: &str, text: &str| {
            let path = place.path().join(path);
            let folder = path.parent().expect("there is a parent");
            std::fs::create_dir_all(folder)
                .and_then(|()| std::fs::write(&path, text))
                .expect("the file is written");
        };
        let read = |path: &str| std::fs::read_to_string(place.path().join(path)).ok();
        let run = || "today".to_owned();
        let trashed = |path: &str| format!("{TRASH}/today{path}");
        // The second copy was put into the trash within the same second.
        for (copy, old) in [("a (copy)".to_owned(), trashed("/a")), (trashed("/a"), trashed(" 2/a"))] {
            write("a", "server");
            write(&copy, "device");
            let conflict = FolderConflict::new(b"a", copy.as_bytes(), Timestamp::default());
            conflict.take_copy(place.path(), run()).expect("the copy is there");
            let found = ["a", &copy, &old].map(read);
            assert_eq!(found, [Some("device".to_owned()), None, Some("server".to_owned())], "{copy}");
        }
        write("a (copy)", "device");
        let [beside, in_trash] = ["a (copy)".to_owned(), trashed("/a (copy)")];
        for copy in [&beside, &in_trash] {
            let conflict = FolderConflict::new(b"a", copy.as_bytes(), Timestamp::default());
            conflict.discard_copy(place.path(), run()).expect("the copy is there");
            assert_eq!([&beside, &in_trash].map(|path| read(path)), [None, Some("device".to_owned())]);
        }
    }

    #[test]
    fn conflicts_outlast_the_absence_of_their_disk() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let [data, folder, disk] = ["data", "notes", "disk"].map(|name| place.path().join(name));
        std::fs::create_dir(&folder).expect("the folder is created");
        for name in [MARK, "a", "a (copy)"] {
            std::fs::write(folder.join(name), "").expect("the file is written");
        }
        let conflict = FolderConflict::new(b"a", b"a (copy)", Timestamp(1));
        conflict.save(&data.join(FOLDER)).expect("the conflict is saved");
        let listed = || folder_conflicts(&data, &folder, Timestamp(1)).len();
        std::fs::rename(&folder, &disk).expect("the folder is renamed");
        assert_eq!(listed(), 0);
        std::fs::rename(&disk, &folder).expect("the folder is renamed");
        assert_eq!(listed(), 1);
        std::fs::remove_file(folder.join("a (copy)")).expect("the file is removed");
        assert_eq!(listed(), 0);
        std::fs::write(folder.join("a (copy)"), "").expect("the file is written");
        assert_eq!(listed(), 0, "a settled conflict does not come back");
    }

    #[test]
    fn a_power_cut_unlists_no_conflict() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let folder = place.path().join(FOLDER);
        let saved = |at| {
            let conflict = FolderConflict::new(b"a", b"", Timestamp(at));
            conflict.save(&folder).expect("the conflict is saved");
            std::fs::File::open(folder.join(conflict.file_name())).expect("the file exists")
        };
        let first = saved(1);
        saved(2);
        // A power cut during the second write leaves the first file.
        let kept: FolderConflict = serde_json::from_reader(first).expect("it was not written again");
        assert_eq!(kept.at, Timestamp(1));
        // One during the third write also leaves the next file.
        let json = serde_json::to_vec(&kept).expect("plain values always serialize");
        std::fs::write(folder.join("0.json.new"), json).expect("the file is written");
        assert_eq!(folder_conflicts(place.path(), place.path(), Timestamp(2)).len(), 1);
    }

    #[test]
    fn the_name_of_a_numbered_conflict_copy_is_not_too_long() {
        // The longest name that a copy can have.
        let longest = format!("in/{} (conflict from laptop)", "ä".repeat(116));
        assert_eq!(longest.len(), "in/".len() + NAME_MAX_BYTES);
        for (number, letters) in [(2, 115), (10, 114)] {
            let expected = format!("in/{} (conflict from laptop) {number}", "ä".repeat(letters));
            assert_eq!(numbered(longest.as_bytes(), number), expected.as_bytes());
        }
        assert_eq!(numbered(b"a (conflict from laptop)", 2), b"a (conflict from laptop) 2");
    }
}
