//! The local folder of a pair: finds entries in it, and moves replaced and deleted items to its trash.
//!
//! Paths are those at the server. On the disk, some items have [second names](SecondNames).
//!
//! It never leaves its file system: a disk that is mounted below it, or no longer mounted, changes nothing.

use super::entry::{EntryStat, LocalEntry};
use crate::chunks::disk_error;
use crate::part_file::{PART_SUFFIX, supports_syncfs};
use larder_core::{Error, ErrorKind, Result, Timestamp};
use larder_policy::folder_sync::path::{joined, name, parent};
use larder_policy::folder_sync::{ItemId, SecondNames, Stamp, TreePath};
use larder_store::log::Disk;
use parking_lot::{Mutex, RwLock};
use rustix::fd::OwnedFd;
use rustix::fs::{self, FileType, Mode, OFlags, RawDir};
use rustix::io::Errno;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The file that marks the top of a synchronised folder.
pub(super) const MARK: &str = ".larder-sync";
/// The folder for replaced and deleted items, at the top of a synchronised folder.
pub const TRASH: &str = ".larder-trash";
/// The folder in the trash with files that are being received. Each can be continued.
pub(super) const PARTS: &str = ".larder-trash/incoming";
/// The folder in the trash in which names are tried.
const TRIALS: &str = ".larder-trash/names";

/// Bytes of names that are read at once: those of about 1000 files.
const LISTED_BYTES: usize = 32 << 10;
/// Maximum number of attempts to find a free name in the trash.
const PLACES_MAX: u32 = 100;
/// Above this number of files, the whole file system is made durable at once.
const SYNC_EACH_MAX: usize = 16;
/// File systems that store each name byte by byte: ext4, XFS, Btrfs, F2FS and tmpfs. Source: statfs(2).
const EXACT_DISKS: [u32; 5] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x0102_1994];

/// A change in a folder that may also concern others.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum FarChange {
    /// An item is missing at this path.
    Gone(TreePath),
    /// A file at this path has changed, and has other names.
    Linked(TreePath),
}

/// The local folder.
pub(super) struct Root {
    path: PathBuf,
    top: OwnedFd,
    found: EntryStat,
    /// The folder in the trash for this run.
    pub(super) run: String,
    /// Bytes of the items that this run has put there.
    trashed_bytes: AtomicU64,
    /// Held while a name is tried.
    trial: Mutex<()>,
    /// Held during a change that keeps the times of folders, which others would change in between.
    keeping: Mutex<()>,
    /// The files with several names of which this run has renamed one: the ctime before, and the present one.
    renamed: Mutex<HashMap<ItemId, [Timestamp; 2]>>,
    /// The far changes that the last scan of this run has found. All folders have been compared since then.
    pub(super) far_changes: Mutex<HashSet<FarChange>>,
    /// The disk stores each name as it is.
    is_exact: bool,
    /// Shared with the journal, which stores them.
    pub(super) second_names: Arc<RwLock<SecondNames>>,
}

impl Root {
    /// Opens the folder at `path`. `run` names the folder in the trash for items that this run removes.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, and other errors of the disk.
    pub(super) fn open(path: &Path, run: String, second_names: Arc<RwLock<SecondNames>>) -> Result<Self> {
        let open = || -> io::Result<(OwnedFd, EntryStat)> {
            let top = fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
            let found = EntryStat::read(&top)?;
            Ok((top, found))
        };
        let (top, found) = open().map_err(|e| Error::io(path.display().to_string(), e))?;
        let is_exact = fs::fstatfs(&top).is_ok_and(|disk| EXACT_DISKS.contains(&(disk.f_type as u32)));
        Ok(Self {
            path: path.to_owned(),
            top,
            found,
            run,
            trashed_bytes: AtomicU64::new(0),
            trial: Mutex::default(),
            keeping: Mutex::default(),
            renamed: Mutex::default(),
            far_changes: Mutex::default(),
            is_exact,
            second_names,
        })
    }

    /// Returns the text of the mark, or `None` if there is none.
    pub(super) fn mark(&self) -> Result<Option<String>> {
        match std::fs::read_to_string(self.path.join(MARK)) {
            Ok(text) => Ok(Some(text)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Self::failed(MARK.as_bytes(), e)),
        }
    }

    /// Writes the mark.
    pub(super) fn set_mark(&self, text: &str) -> Result<()> {
        Disk::new(self.path.clone(), None).replace(MARK, text.as_bytes())
    }

    /// Returns true if an entry with this name is never synchronised.
    pub(super) fn is_reserved(name: &[u8]) -> bool {
        let is_part = name.starts_with(b".") && name.ends_with(PART_SUFFIX.as_bytes());
        name.starts_with(MARK.as_bytes()) || name == TRASH.as_bytes() || is_part
    }

    /// Returns true if an item is on the file system of the folder.
    pub(super) fn has(&self, found: &EntryStat) -> bool {
        // The files of an overlay have the numbers of its layers, unlike its folders.
        let is_in_layer = found.kind != FileType::Directory && found.mount == self.found.mount;
        found.disk == self.found.disk || is_in_layer && found.mount != 0
    }

    /// Returns the path that `path` has on the disk.
    pub(super) fn place<'a>(&self, path: &'a [u8]) -> Cow<'a, [u8]> {
        self.second_names.read().place(path)
    }

    /// Returns the absolute path of the folder `path`.
    pub(super) fn absolute(&self, path: &[u8]) -> PathBuf {
        let place = self.place(path);
        if place.is_empty() { self.path.clone() } else { self.path.join(OsStr::from_bytes(&place)) }
    }

    /// Returns the path of the local folder at `absolute`; `None` if it is not in this one.
    pub(super) fn path_of(&self, absolute: &Path) -> Option<TreePath> {
        let place = absolute.strip_prefix(&self.path).ok()?.as_os_str().as_bytes();
        let second_names = self.second_names.read();
        let names = place.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        Some(names.fold(TreePath::new(), |folder, name| {
            let listed = second_names.listed(&folder, &[name.to_vec()]);
            joined(&folder, listed.own.get(name).map_or(name, Vec::as_slice))
        }))
    }

    /// Opens the folder `path` with `O_PATH`, without following a symlink.
    pub(super) fn folder(&self, path: &[u8]) -> io::Result<OwnedFd> {
        self.open_folder(&self.place(path))
    }

    /// Returns what identifies the folder `path`.
    pub(super) fn folder_id(&self, path: &[u8]) -> io::Result<ItemId> {
        self.folder(path).and_then(EntryStat::read).map(|found| found.stamp.id)
    }

    /// Returns the entry `path`, which need not exist.
    pub(super) fn entry(&self, path: &[u8]) -> io::Result<LocalEntry> {
        let place = self.place(path);
        Ok(LocalEntry { folder: self.open_folder(parent(&place))?, name: name(&place).to_vec() })
    }

    fn open_folder(&self, place: &[u8]) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut names = place.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        let first = fs::openat(&self.top, names.next().unwrap_or(b"."), flags, Mode::empty())?;
        names.try_fold(first, |folder, name| Ok(fs::openat(&folder, name, flags, Mode::empty())?))
    }

    /// Returns the names in the folder `path`, and the folder. Nothing is returned unless all could be read.
    pub(super) fn names(&self, path: &[u8]) -> io::Result<(OwnedFd, Vec<Vec<u8>>)> {
        let folder = self.folder(path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut buffer = Vec::with_capacity(LISTED_BYTES);
        let opened = fs::openat(&folder, c".", flags, Mode::empty())?;
        let mut listing = RawDir::new(opened, buffer.spare_capacity_mut());
        let mut names = Vec::new();
        while let Some(entry) = listing.next() {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." {
                names.push(name.to_vec());
            }
        }
        Ok((folder, names))
    }

    /// Checks that an item was not changed since it was compared with the server's.
    ///
    /// # Errors
    /// `Conflict` if it was.
    pub(super) fn check(&self, entry: &LocalEntry, expected: &Stamp) -> Result<()> {
        let is_same = entry.find().is_ok_and(|found| {
            let ctime = found.stamp.ctime;
            let renamed = self.renamed.lock().get(&expected.id).copied();
            let is_renamed = ctime == expected.ctime || renamed == Some([expected.ctime, ctime]);
            is_renamed && found.stamp == Stamp { ctime, ..*expected }
        });
        if is_same { Ok(()) } else { Err(Error::conflict("it was changed meanwhile")) }
    }

    /// Notes that this run has renamed an item, which was as `expected`. If it has other names, these show
    /// the new ctime, too, and must not count as changed.
    pub(super) fn note_renamed(&self, expected: &Stamp, renamed: &LocalEntry) {
        if expected.id.number != 0
            && let Ok(found) = renamed.find()
            && found.is_linked
        {
            self.renamed.lock().insert(expected.id, [expected.ctime, found.stamp.ctime]);
        }
    }

    /// Makes a change in the folders of `paths`, which keep their times. With a new time, the change would
    /// look like one of the user.
    pub(super) fn keep_times<T, const N: usize>(&self, paths: [&[u8]; N], change: impl FnOnce() -> T) -> T {
        let _one = self.keeping.lock();
        let time = |folder: &[u8]| {
            let folder = LocalEntry { folder: self.folder(folder).ok()?, name: b".".to_vec() };
            let mtime = folder.find().ok()?.mtime;
            Some((folder, mtime))
        };
        // The time of the top is not synchronised.
        let folders = paths.into_iter().map(parent).filter(|folder| !folder.is_empty());
        let times: Vec<(LocalEntry, Timestamp)> = folders.filter_map(time).collect();
        let done = change();
        for (folder, mtime) in times {
            // Setting a time is a change, too, which would start another run.
            if folder.find().is_ok_and(|found| found.mtime != mtime) {
                // Only the owner can do that. Otherwise, the change counts as one of the user.
                let _ = folder.set_mtime(mtime);
            }
        }
        done
    }

    /// Returns the entry of a file that is being received. The same `name` continues an interrupted one.
    pub(super) fn part(&self, name: &[u8]) -> io::Result<LocalEntry> {
        Ok(LocalEntry { folder: self.make_folders(PARTS.as_bytes())?, name: name.to_vec() })
    }

    /// Moves a local item into the trash.
    pub(super) fn discard(&self, path: &[u8], entry: &LocalEntry) -> io::Result<()> {
        entry.rename(&self.place_in_trash(path)?)
    }

    /// Returns the path in the trash that the item at `path` gets if this run removes it next; `None` if too
    /// many are taken.
    pub(super) fn trashed(&self, path: &[u8]) -> Option<TreePath> {
        let mut places = (1..=PLACES_MAX).map(|number| {
            let run = if number == 1 { self.run.clone() } else { format!("{} {number}", self.run) };
            joined(&joined(TRASH.as_bytes(), run.as_bytes()), path)
        });
        places.find(|place| match self.entry(place).and_then(|entry| entry.find()) {
            Ok(_) => false,
            // The run has discarded a file with the name of a folder in this path, too.
            Err(e) => e.kind() != io::ErrorKind::NotADirectory,
        })
    }

    /// Returns the bytes of the items that this run has put into the trash.
    pub(super) fn trashed_bytes(&self) -> u64 {
        self.trashed_bytes.load(Ordering::Relaxed)
    }

    /// Returns a free place in the trash for the item at `path`.
    pub(super) fn place_in_trash(&self, path: &[u8]) -> io::Result<LocalEntry> {
        let found = self.entry(path).and_then(|entry| entry.find());
        self.trashed_bytes.fetch_add(found.map_or(0, |found| found.stamp.size_bytes), Ordering::Relaxed);
        let place = self.trashed(path).ok_or(io::ErrorKind::AlreadyExists)?;
        Ok(LocalEntry { folder: self.make_folders(parent(&place))?, name: name(&place).to_vec() })
    }

    /// Creates folders in the trash. Others may not enter them: a file may come from a folder that kept it
    /// private.
    fn make_folders(&self, path: &[u8]) -> io::Result<OwnedFd> {
        if let Ok(folder) = self.folder(path) {
            return Ok(folder);
        }
        let mut folder = self.folder(b"")?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            let entry = LocalEntry { folder, name: name.to_vec() };
            match entry.make_folder(0o700) {
                Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
                _ => {}
            }
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            folder = fs::openat(&entry.folder, name, flags, Mode::empty())?;
        }
        Ok(folder)
    }

    /// Returns the name under which the disk lists a file that gets the name `name`. Some disks drop dots at
    /// the end, or write accents differently.
    pub(super) fn listed_name(&self, name: &[u8]) -> io::Result<Vec<u8>> {
        let is_plain = name.iter().all(|byte| byte.is_ascii_graphic() || *byte == b' ');
        if self.is_exact || is_plain && !name.ends_with(b".") && !name.ends_with(b" ") {
            return Ok(name.to_vec());
        }
        let _one = self.trial.lock();
        let trial = LocalEntry { folder: self.make_folders(TRIALS.as_bytes())?, name: name.to_vec() };
        trial.create()?;
        let created = trial.find()?;
        let (folder, names) = self.names(TRIALS.as_bytes())?;
        // An interrupted run may have left another one.
        let is_trial = |listed: &Vec<u8>| EntryStat::at(&folder, listed).is_ok_and(|found| found == created);
        let listed = names.into_iter().find(is_trial);
        trial.remove()?;
        Ok(listed.unwrap_or_else(|| name.to_vec()))
    }

    /// Checks that the disk has room for a file.
    ///
    /// # Errors
    /// `NoSpace`; errors of the disk.
    pub(super) fn check_room(&self, path: &[u8], size_bytes: u64) -> Result<()> {
        let disk = fs::fstatvfs(&self.top).map_err(|e| Self::failed(path, e.into()))?;
        if size_bytes > disk.f_bavail.saturating_mul(disk.f_frsize) {
            return Err(Error::new(ErrorKind::NoSpace, "the disk here has no room for it"));
        }
        Ok(())
    }

    /// Returns true if [`Root::sync_all`] should replace an `fsync` for each of `count` files or folders.
    pub(super) fn syncs_together(&self, count: usize) -> bool {
        count > SYNC_EACH_MAX && supports_syncfs(&self.top)
    }

    /// Makes all files on this file system durable.
    pub(super) fn sync_all(&self) -> io::Result<()> {
        Ok(fs::syncfs(&self.top)?)
    }

    /// Makes the names in the folders of `paths` durable.
    pub(super) fn sync_names<'a>(&self, paths: impl Iterator<Item = &'a TreePath>) -> io::Result<()> {
        let mut folders: Vec<&[u8]> = paths.map(|path| parent(path)).collect();
        folders.sort_unstable();
        folders.dedup();
        if self.syncs_together(folders.len()) {
            return self.sync_all();
        }
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        folders.into_iter().try_for_each(|path| {
            let folder = self.folder(path);
            match folder.and_then(|folder| Ok(fs::openat(folder, c".", flags, Mode::empty())?)) {
                // It was removed or replaced afterwards.
                Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                    Ok(())
                }
                // Its owner may write into it, but not read it.
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => self.sync_all(),
                folder => Ok(fs::fsync(folder?)?),
            }
        })
    }

    /// Converts an error of the disk about `path`, as [`disk_error`] does. An item is also gone if a file has
    /// replaced its folder, or a symlink the item.
    pub(super) fn failed(path: &[u8], e: io::Error) -> Error {
        let what = String::from_utf8_lossy(path);
        match Errno::from_io_error(&e) {
            Some(Errno::NOTDIR | Errno::LOOP) => Error::new(ErrorKind::NotFound, what).with_source(e),
            _ => disk_error(what, e),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_file_or_a_symlink_has_replaced_is_gone() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(place.path().join("file"), "").expect("the file is written");
        std::os::unix::fs::symlink("file", place.path().join("link")).expect("the symlink is made");
        let root = Root::open(place.path(), String::new(), Arc::default()).expect("the folder opens");
        for path in ["file/in", "link"].map(str::as_bytes) {
            let opened = root.entry(path).and_then(|entry| entry.open());
            let error = opened.map_err(|e| Root::failed(path, e)).expect_err("it is something else");
            assert_eq!(error.kind(), ErrorKind::NotFound);
        }
    }

    #[test]
    fn a_file_without_room_is_refused_before_it_arrives() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let root = Root::open(place.path(), String::new(), Arc::default()).expect("the folder opens");
        root.check_room(b"a", 0).expect("an empty file has room");
        let full = root.check_room(b"a", u64::MAX).expect_err("no disk is so large");
        assert_eq!(full.kind(), ErrorKind::NoSpace);
    }
}
