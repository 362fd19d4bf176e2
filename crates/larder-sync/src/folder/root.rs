//! The root of a synced local folder. Resolves paths within it, and moves replaced and deleted
//! items to its trash.
//!
//! Paths are server paths. On disk, some items are stored under [aliases](LocalAliases).
//!
//! Sync never crosses a file system boundary, so mounting or unmounting a disk below the folder has
//! no effect.

use super::entry::{EntryStat, LocalEntry, is_known_id};
use crate::chunks::disk_error;
use crate::part_file::PartFile;
use crate::part_file::{PART_SUFFIX, supports_syncfs};
use larder_core::{ChunkId, Error, ErrorKind, ManifestRoot, Result, Timestamp};
use larder_policy::folder_sync::path::{join, name, parent};
use larder_policy::folder_sync::{ChangeToken, ItemId, LocalAliases, Row, TreePath};
use larder_store::ChunkStore;
use larder_store::log::floor_bytes;
use parking_lot::{Mutex, RwLock};
use rustix::fd::OwnedFd;
use rustix::fs::{self, FileType, Mode, OFlags, RawDir};
use rustix::io::Errno;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The folder with the marker file, at the root of a synced folder.
pub const MARKER_DIR: &str = ".larder-sync";
/// The name of the marker file in [`MARKER_DIR`].
pub const MARKER_FILE: &str = "marker";
/// The file that makes git ignore [`MARKER_DIR`] and [`TRASH`] from inside. Otherwise, `git add .`
/// would commit deleted files, and `git restore .` would bring back an old marker.
pub(super) const GITIGNORE: &str = ".gitignore";
/// The folder for replaced and deleted items, at the root of a synced folder.
pub const TRASH: &str = ".larder-trash";
/// The trash subfolder for downloads in progress, which can be resumed.
pub(super) const INCOMING_DIR: &str = ".larder-trash/incoming";
/// The trash subfolder used to probe how the file system stores a name.
const PROBE_DIR: &str = ".larder-trash/names";

/// Buffer size for reading a directory, enough for about 1000 names.
const READDIR_BUFFER_BYTES: usize = 32 << 10;
/// Maximum number of attempts to find a free name in the trash.
const MAX_TRASH_ATTEMPTS: u32 = 100;
/// For more files than this, the whole file system is flushed at once instead of each file.
const MAX_INDIVIDUAL_SYNCS: usize = 16;
/// Magic numbers of the file systems that store names verbatim: ext4, XFS, Btrfs, F2FS and tmpfs.
/// See statfs(2).
const VERBATIM_FILE_SYSTEMS: [u32; 5] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010, 0x0102_1994];
/// Magic numbers of the file systems that may renumber their inodes: FAT, exFAT, FUSE, CIFS and
/// SMB2.
const RENUMBERING_FILE_SYSTEMS: [u32; 5] =
    [0x4d44, 0x2011_bab0, 0x6573_5546, 0xff53_4d42, 0xfe53_4d42];

/// A change in one folder that may also affect other folders.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum CrossFolderChange {
    /// An item is missing at this path.
    Gone(TreePath),
    /// The file at this path has changed and has other hard links.
    Linked(TreePath),
}

/// The local folder.
pub(super) struct LocalRoot {
    path: PathBuf,
    dir: OwnedFd,
    stat: EntryStat,
    /// Whether paths may lead into other file systems.
    pub(super) may_cross_mounts: bool,
    /// The device's cache, if it is on the same disk.
    pub(super) cache: Option<Arc<dyn ChunkStore>>,
    /// The name of this run's trash subfolder.
    pub(super) trash_name: String,
    /// Total size of the items that this run has moved to the trash.
    trashed_bytes: AtomicU64,
    /// The trash of earlier runs, once a lack of space has made it worth measuring.
    earlier_trash: Mutex<Option<Vec<(PathBuf, u64)>>>,
    /// Held while probing a name.
    probe_lock: Mutex<()>,
    /// Held during a change that preserves folder mtimes, so that no other thread modifies them
    /// meanwhile.
    times_lock: Mutex<()>,
    /// The old and new ctime of each hard-linked file that this run has renamed.
    renamed_ctimes: Mutex<HashMap<ItemId, [Timestamp; 2]>>,
    /// The cross-folder changes found by this run's last scan. Finding them again does not require
    /// another full scan.
    pub(super) cross_folder_changes: Mutex<HashSet<CrossFolderChange>>,
    /// The magic number of the file system, or 0 if it is unknown.
    file_system: u32,
    /// The local aliases, shared with the journal, which persists them.
    pub(super) aliases: Arc<RwLock<LocalAliases>>,
}

impl LocalRoot {
    /// Opens the folder at `path`. `trash_name` is the name of the trash subfolder for this run.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`, or any other local I/O error.
    pub(super) fn open(
        path: &Path,
        trash_name: String,
        aliases: Arc<RwLock<LocalAliases>>,
    ) -> Result<Self> {
        let io_error = |e| Error::io(path.display().to_string(), e);
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let dir = fs::open(path, flags, Mode::empty()).map_err(|e| io_error(io::Error::from(e)))?;
        let stat = EntryStat::read(&dir).map_err(io_error)?;
        let file_system = fs::fstatfs(&dir).map_or(0, |disk| disk.f_type as u32);

        Ok(Self {
            path: path.to_owned(),
            dir,
            stat,
            may_cross_mounts: false,
            cache: None,
            trash_name,
            trashed_bytes: AtomicU64::new(0),
            earlier_trash: Mutex::default(),
            probe_lock: Mutex::default(),
            times_lock: Mutex::default(),
            renamed_ctimes: Mutex::default(),
            cross_folder_changes: Mutex::default(),
            file_system,
            aliases,
        })
    }

    /// Returns true if this name is reserved for Larder and is never synced.
    pub(super) fn is_reserved(name: &[u8]) -> bool {
        let is_part = name.starts_with(b".") && name.ends_with(PART_SUFFIX.as_bytes());
        name.starts_with(MARKER_DIR.as_bytes()) || name == TRASH.as_bytes() || is_part
    }

    /// Returns true if an item is on the same file system as the synced folder.
    pub(super) fn is_same_file_system(&self, stat: &EntryStat) -> bool {
        // On overlayfs, a file reports the device number of the layer that stores it, whereas a
        // folder reports the overlay's device number. For files, compare the mount id too.
        let has_mount_id = stat.mount_id != 0;
        let is_same_mount = has_mount_id && stat.mount_id == self.stat.mount_id;
        stat.device == self.stat.device || (stat.kind != FileType::Directory && is_same_mount)
    }

    /// Returns true if two ids are known to belong to different items.
    pub(super) fn is_other_item(&self, one: ItemId, other: ItemId) -> bool {
        if !is_known_id(one) || !is_known_id(other) {
            return false;
        }
        if RENUMBERING_FILE_SYSTEMS.contains(&self.file_system) {
            one.generation != other.generation
        } else {
            one != other
        }
    }

    /// Translates a server path to the on-disk path.
    pub(super) fn disk_path<'a>(&self, path: &'a [u8]) -> Cow<'a, [u8]> {
        self.aliases.read().disk_path(path)
    }

    /// Returns the absolute path of the folder `path`.
    pub(super) fn absolute(&self, path: &[u8]) -> PathBuf {
        let disk_path = self.disk_path(path);
        if disk_path.is_empty() {
            self.path.clone()
        } else {
            self.path.join(OsStr::from_bytes(&disk_path))
        }
    }

    /// Translates an absolute local path to a server path. Returns `None` if it is outside the
    /// synced folder.
    pub(super) fn to_tree_path(&self, absolute: &Path) -> Option<TreePath> {
        let disk_path = absolute
            .strip_prefix(&self.path)
            .ok()?
            .as_os_str()
            .as_bytes();
        let aliases = self.aliases.read();
        let names = disk_path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        let mut path = TreePath::new();
        for disk_name in names {
            let listed = aliases.resolve_listing(&path, &[disk_name.to_vec()]);
            let real_name = listed
                .by_alias
                .get(disk_name)
                .map_or(disk_name, Vec::as_slice);
            path = join(&path, real_name);
        }
        Some(path)
    }

    /// Opens the folder `path` with `O_PATH`, without following a symlink.
    pub(super) fn folder(&self, path: &[u8]) -> io::Result<OwnedFd> {
        self.open_folder(&self.disk_path(path))
    }

    /// Opens the synced folder itself with `O_PATH`.
    pub(super) fn top_folder(&self) -> io::Result<OwnedFd> {
        self.folder(b"")
    }

    /// Returns the id of the folder `path`.
    pub(super) fn folder_id(&self, path: &[u8]) -> io::Result<ItemId> {
        self.folder(path)
            .and_then(EntryStat::read)
            .map(|stat| stat.change_token.id)
    }

    /// Returns the entry `path`, which need not exist.
    pub(super) fn entry(&self, path: &[u8]) -> io::Result<LocalEntry> {
        let disk_path = self.disk_path(path);
        Ok(LocalEntry {
            folder: self.open_folder(parent(&disk_path))?,
            name: name(&disk_path).to_vec(),
        })
    }

    fn open_folder(&self, disk_path: &[u8]) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut names = disk_path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty());
        let open = |parent: &OwnedFd, name: &[u8]| {
            let folder = fs::openat(parent, name, flags, Mode::empty())?;
            // The other file system may be a mount that this very process serves.
            if !self.may_cross_mounts && !self.is_same_file_system(&EntryStat::read(&folder)?) {
                return Err(io::Error::new(
                    io::ErrorKind::CrossesDevices,
                    "something is mounted there",
                ));
            }
            Ok(folder)
        };
        let first = open(&self.dir, names.next().unwrap_or(b"."))?;
        names.try_fold(first, |folder, name| open(&folder, name))
    }

    /// Opens the folder `path` and lists its names. Fails rather than returning a partial listing.
    pub(super) fn names(&self, path: &[u8]) -> io::Result<(OwnedFd, Vec<Vec<u8>>)> {
        let folder = self.folder(path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut buffer = Vec::with_capacity(READDIR_BUFFER_BYTES);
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

    /// Checks that the local item of `row` has not changed since it was compared with the server.
    ///
    /// # Errors
    /// `Conflict` if the item has changed.
    pub(super) fn check_unchanged(&self, entry: &LocalEntry, row: &Row) -> Result<()> {
        let (Some(expected), None) = (row.local_change_token(), row.local_mark()) else {
            return Err(Error::conflict("it changed during the sync"));
        };

        let is_same = entry.stat().is_ok_and(|stat| {
            let ctime = stat.change_token.ctime;
            let renamed_ctimes = self.renamed_ctimes.lock().get(&expected.id).copied();
            let is_ctime_expected =
                ctime == expected.ctime || renamed_ctimes == Some([expected.ctime, ctime]);
            is_ctime_expected && stat.change_token == ChangeToken { ctime, ..expected }
        });
        if is_same {
            Ok(())
        } else {
            Err(Error::conflict("it changed during the sync"))
        }
    }

    /// Records that this run renamed an item whose change token was `expected`. Its other hard
    /// links now show the new ctime too, and must not count as changed.
    pub(super) fn record_rename(&self, expected: &ChangeToken, renamed: &LocalEntry) {
        if is_known_id(expected.id)
            && let Ok(stat) = renamed.stat()
            && stat.is_linked
        {
            self.renamed_ctimes
                .lock()
                .insert(expected.id, [expected.ctime, stat.change_token.ctime]);
        }
    }

    /// Runs `change` and then restores the mtimes of the parent folders of `paths`. A new mtime
    /// would look like a change by the user.
    pub(super) fn preserving_times<T, const N: usize>(
        &self,
        paths: [&[u8]; N],
        change: impl FnOnce() -> T,
    ) -> T {
        let _guard = self.times_lock.lock();
        let open_with_mtime = |folder: &[u8]| {
            let folder = LocalEntry {
                folder: self.folder(folder).ok()?,
                name: b".".to_vec(),
            };
            let mtime = folder.stat().ok()?.mtime;
            Some((folder, mtime))
        };
        // The root's mtime is not synced.
        let folders = paths
            .into_iter()
            .map(parent)
            .filter(|folder| !folder.is_empty());
        let times: Vec<(LocalEntry, Timestamp)> = folders.filter_map(open_with_mtime).collect();

        let result = change();

        for (folder, mtime) in times {
            // Only set the mtime if necessary, because doing so is itself a change that triggers
            // another run.
            if folder.stat().is_ok_and(|stat| stat.mtime != mtime) {
                // This fails unless we own the folder. The new mtime then counts as a change by the
                // user.
                let _ = folder.set_mtime(mtime);
            }
        }
        result
    }

    /// Returns the staging entry for a download. Reusing a `name` resumes an interrupted download.
    pub(super) fn staging_entry(&self, name: &[u8]) -> io::Result<LocalEntry> {
        Ok(LocalEntry {
            folder: self.make_folders(INCOMING_DIR.as_bytes())?,
            name: name.to_vec(),
        })
    }

    /// Opens the file into which `content` is downloaded for `path`. Its name depends on both, so
    /// that only the same version is resumed.
    pub(super) fn open_staging_file(
        &self,
        path: &[u8],
        content: &ManifestRoot,
    ) -> Result<(LocalEntry, PartFile)> {
        let io_error = |e| Self::io_error(path, e);
        let path_hash = ChunkId::from_body(path).prefix();
        let name = format!("{path_hash:016x}-{}", &content.etag()[..16]);
        let staged = self.staging_entry(name.as_bytes()).map_err(io_error)?;

        // An interrupted run may have completed the file and made it read-only. Opening it then
        // fails, so remove it and start over.
        let open = || PartFile::open_in(&staged.folder, &staged.name);
        let partial = open()
            .or_else(|_| staged.remove().and_then(|()| open()))
            .map_err(io_error)?;
        Ok((staged, partial))
    }

    /// Moves a local item into the trash.
    pub(super) fn discard(&self, path: &[u8], entry: &LocalEntry) -> io::Result<()> {
        entry.rename(&self.trash_entry(path)?)
    }

    /// Returns the trash path that the item at `path` would get if this run removed it now, or
    /// `None` if all candidates are taken.
    fn trash_path(&self, path: &[u8]) -> Option<TreePath> {
        let mut candidates = (1..=MAX_TRASH_ATTEMPTS).map(|number| {
            let trash_name = if number == 1 {
                self.trash_name.clone()
            } else {
                format!("{} {number}", self.trash_name)
            };
            join(&join(TRASH.as_bytes(), trash_name.as_bytes()), path)
        });
        candidates.find(
            |disk_path| match self.entry(disk_path).and_then(|entry| entry.stat()) {
                Ok(_) => false,
                // The path is free, unless a file is in the way of one of its folders: for example,
                // this run has trashed the file `a`, and `path` is `a/b`.
                Err(e) => e.kind() != io::ErrorKind::NotADirectory,
            },
        )
    }

    /// Returns the total size of the items that this run has moved to the trash.
    pub(super) fn trashed_bytes(&self) -> u64 {
        self.trashed_bytes.load(Ordering::Relaxed)
    }

    /// Returns an unused trash entry for the item at `path`, and counts the item's size as trashed.
    pub(super) fn trash_entry(&self, path: &[u8]) -> io::Result<LocalEntry> {
        let stat = self.entry(path).and_then(|entry| entry.stat());
        self.trashed_bytes.fetch_add(
            stat.map_or(0, |stat| stat.change_token.size_bytes),
            Ordering::Relaxed,
        );
        let disk_path = self.trash_path(path).ok_or(io::ErrorKind::AlreadyExists)?;
        Ok(LocalEntry {
            folder: self.make_folders(parent(&disk_path))?,
            name: name(&disk_path).to_vec(),
        })
    }

    /// Creates folders in the trash, accessible only to the owner, because a trashed file may come
    /// from a private folder.
    pub(super) fn make_folders(&self, path: &[u8]) -> io::Result<OwnedFd> {
        if let Ok(folder) = self.folder(path) {
            return Ok(folder);
        }

        let mut folder = self.top_folder()?;
        for name in path
            .split(|byte| *byte == b'/')
            .filter(|name| !name.is_empty())
        {
            let entry = LocalEntry {
                folder,
                name: name.to_vec(),
            };
            let is_new = match entry.make_folder(0o700) {
                Ok(()) => true,
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => false,
                Err(e) => return Err(e),
            };
            let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            folder = fs::openat(&entry.folder, name, flags, Mode::empty())?;

            // A full disk must not keep files from being moved to the trash.
            if is_new
                && Self::is_reserved(name)
                && let Err(error) = hide_from_git(&folder)
            {
                tracing::debug!(%error, "cannot hide a folder from git");
            }
        }
        Ok(folder)
    }

    /// Returns the name under which the file system would list a file created as `name`. Some file
    /// systems drop trailing dots or normalize Unicode.
    pub(super) fn listed_name(&self, name: &[u8]) -> io::Result<Vec<u8>> {
        let is_plain = name
            .iter()
            .all(|byte| byte.is_ascii_graphic() || *byte == b' ');
        let has_plain_end = !name.ends_with(b".") && !name.ends_with(b" ");
        if VERBATIM_FILE_SYSTEMS.contains(&self.file_system) || (is_plain && has_plain_end) {
            return Ok(name.to_vec());
        }

        let _guard = self.probe_lock.lock();
        let probe = LocalEntry {
            folder: self.make_folders(PROBE_DIR.as_bytes())?,
            name: name.to_vec(),
        };
        probe.create()?;
        let created = probe.stat()?;

        let (folder, names) = self.names(PROBE_DIR.as_bytes())?;
        // An interrupted run may have left other probe files.
        let is_probe = |listed: &Vec<u8>| {
            EntryStat::read_at(&folder, listed).is_ok_and(|stat| stat == created)
        };
        let listed = names.into_iter().find(is_probe);
        probe.remove()?;
        Ok(listed.unwrap_or_else(|| name.to_vec()))
    }

    /// Checks that `size_bytes` fit above the disk's floor. If needed, evicts cached content, and
    /// then removes the oldest items from the trash.
    ///
    /// # Errors
    /// `NoSpace`, or any local I/O error.
    pub(super) fn check_space(&self, path: &[u8], size_bytes: u64) -> Result<()> {
        let disk = || fs::fstatvfs(&self.dir).map_err(|e| Self::io_error(path, e.into()));
        let disk_bytes = disk().map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize))?;
        let floor_bytes = floor_bytes(disk_bytes);
        let missing_bytes = || -> Result<u64> {
            let free_bytes = match &self.cache {
                Some(cache) => match cache.check_space(size_bytes) {
                    Ok(()) => return Ok(0),
                    Err(error) if error.kind().is_full() => cache.available_bytes()?.unwrap_or(0),
                    Err(error) => return Err(error),
                },
                // Some FUSE file systems do not report their size.
                None if disk_bytes == 0 => return Ok(0),
                None => disk()
                    .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))?
                    .saturating_sub(floor_bytes),
            };
            Ok(size_bytes.saturating_sub(free_bytes))
        };
        if missing_bytes()? == 0 {
            return Ok(());
        }

        // Another download may make room while this one waits for the lock.
        let mut earlier_trash = self.earlier_trash.lock();
        let runs = earlier_trash.get_or_insert_with(|| self.measure_earlier_trash());
        if !runs.is_empty() {
            let has_removed = remove_oldest_runs(runs, missing_bytes()?);
            if missing_bytes()? == 0 {
                return Ok(());
            }
            if has_removed {
                // A snapshot or another program holds the space, so removing more would not help.
                runs.clear();
            }
        }

        let message = format!(
            "the local disk has no space for it, because {} MiB have to stay free",
            floor_bytes >> 20
        );
        Err(Error::new(ErrorKind::NoSpace, message))
    }

    /// Returns the trash subfolder of each earlier run and its size, newest first.
    fn measure_earlier_trash(&self) -> Vec<(PathBuf, u64)> {
        let Ok((_, mut names)) = self.names(TRASH.as_bytes()) else {
            return Vec::new();
        };
        // The names are times. A background download can outlast its run, and must not remove the
        // subfolder that a later run is using.
        names.retain(|name| name.as_slice() < self.trash_name.as_bytes());
        names.sort_unstable();

        let mut runs = Vec::new();
        for name in names.iter().rev() {
            let path = self.absolute(&join(TRASH.as_bytes(), name));
            if ![INCOMING_DIR, PROBE_DIR, GITIGNORE]
                .iter()
                .any(|own| path.ends_with(own))
            {
                let bytes = tree_size(&path);
                runs.push((path, bytes));
            }
        }
        runs
    }

    /// Returns true if [`LocalRoot::sync_all`] should replace an `fsync` for each of `count` files
    /// or folders.
    pub(super) fn should_syncfs(&self, count: usize) -> bool {
        count > MAX_INDIVIDUAL_SYNCS && supports_syncfs(&self.dir)
    }

    /// Makes all files on this file system durable.
    pub(super) fn sync_all(&self) -> io::Result<()> {
        Ok(fs::syncfs(&self.dir)?)
    }

    /// Flushes the parent folders of `paths`, so that changes to the names in them are durable.
    pub(super) fn sync_names<'a>(
        &self,
        paths: impl Iterator<Item = &'a TreePath>,
    ) -> io::Result<()> {
        let mut folders: Vec<&[u8]> = paths.map(|path| parent(path)).collect();
        folders.sort_unstable();
        folders.dedup();
        if self.should_syncfs(folders.len()) {
            return self.sync_all();
        }

        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        for path in folders {
            let opened = self
                .folder(path)
                .and_then(|folder| Ok(fs::openat(folder, c".", flags, Mode::empty())?));
            match opened {
                Ok(folder) => fs::fsync(folder)?,
                Err(e) => match e.kind() {
                    // The folder has been removed or replaced since the name was changed.
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {}
                    // The folder is writable but not readable, so it cannot be opened for `fsync`.
                    io::ErrorKind::PermissionDenied => self.sync_all()?,
                    _ => return Err(e),
                },
            }
        }
        Ok(())
    }

    /// Converts an I/O error concerning `path`, like [`disk_error`]. The error is also `NotFound`
    /// if a file has replaced the item's parent folder, or a symlink has replaced the item.
    pub(super) fn io_error(path: &[u8], e: io::Error) -> Error {
        let description = String::from_utf8_lossy(path);
        match Errno::from_io_error(&e) {
            Some(Errno::NOTDIR | Errno::LOOP) => {
                Error::new(ErrorKind::NotFound, description).with_source(e)
            }
            _ => disk_error(description, e),
        }
    }
}

/// Removes trash subfolders from the end of `runs` until `wanted_bytes` are gone, unless all of them
/// together are too small for that. Returns true if it removed any.
fn remove_oldest_runs(runs: &mut Vec<(PathBuf, u64)>, wanted_bytes: u64) -> bool {
    if runs.iter().map(|(_, bytes)| bytes).sum::<u64>() < wanted_bytes {
        return false;
    }

    let mut removed_bytes = 0;
    while removed_bytes < wanted_bytes
        && let Some((oldest, bytes)) = runs.pop()
    {
        if let Err(error) = std::fs::remove_dir_all(oldest) {
            tracing::debug!(%error, "cannot clean the trash");
        }
        removed_bytes += bytes;
    }
    removed_bytes > 0
}

/// Returns the total size of the files under a folder, skipping anything that cannot be read.
pub(super) fn tree_size(folder: &Path) -> u64 {
    let mut folders = vec![folder.to_owned()];
    let mut bytes = 0;
    while let Some(folder) = folders.pop() {
        let Ok(entries) = std::fs::read_dir(folder) else {
            continue;
        };
        for entry in entries.flatten() {
            match entry.metadata() {
                Ok(found) if found.is_dir() => folders.push(entry.path()),
                Ok(found) => bytes += found.len(),
                Err(_) => {}
            }
        }
    }
    bytes
}

/// Writes a [`GITIGNORE`] file that covers all of `folder`. Source: gitignore(5).
pub(super) fn hide_from_git(folder: &OwnedFd) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let file = fs::openat(folder, GITIGNORE, flags, Mode::RUSR | Mode::WUSR)?;
    std::fs::File::from(file).write_all(b"*\n")
}

/// Returns true for the name of a synced folder's marker or trash. No command sends those, because
/// the trash holds files that their owner believes to be deleted.
pub fn is_sync_state(name: &[u8]) -> bool {
    name == MARKER_DIR.as_bytes() || name == TRASH.as_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_replaced_by_a_file_or_symlink_is_not_found() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        std::fs::write(dir.path().join("file"), "").expect("the file is written");
        std::os::unix::fs::symlink("file", dir.path().join("link")).expect("the symlink is made");
        let root =
            LocalRoot::open(dir.path(), String::new(), Arc::default()).expect("the folder opens");
        for path in ["file/in", "link"].map(str::as_bytes) {
            let opened = root.entry(path).and_then(|entry| entry.open());
            let error = opened
                .map_err(|e| LocalRoot::io_error(path, e))
                .expect_err("it is something else");
            assert_eq!(error.kind(), ErrorKind::NotFound);
        }
    }

    #[test]
    fn file_that_does_not_fit_is_rejected_before_download() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let root =
            LocalRoot::open(dir.path(), String::new(), Arc::default()).expect("the folder opens");
        root.check_space(b"a", 0).expect("an empty file has room");
        let full = root
            .check_space(b"a", u64::MAX)
            .expect_err("no disk is so large");
        assert_eq!(full.kind(), ErrorKind::NoSpace);
    }
}
