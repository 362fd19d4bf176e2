//! File access within a data directory. Everything that must survive a power loss is written
//! through this module, so that tests can record it in an [`IoTrace`] and simulate a power loss at
//! any point.

mod file;

pub(crate) use file::{BLOCK_BYTES, DiskFile, FAILING_DISK_HINT};

use super::format::superblock::{self, DecodedSuperblock, Superblock};
use super::io_trace::{IoEvent, IoOperation, IoTrace};
use larder_core::{Error, ErrorKind, Result};
use rustix::fs::{self, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use std::fs::{DirBuilder, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The name of the data directory, relative to itself.
const ROOT: &str = "";

/// A data directory, or another folder with files that must survive a power cut.
#[derive(Clone, Debug)]
pub struct Disk {
    root: PathBuf,
    /// A directory that supplies the files that `root` lacks, and is never written to.
    base: Option<PathBuf>,
    trace: Option<Arc<IoTrace>>,
    /// See [`Disk::take_errors`]. Clones and open files share the count.
    errors: Arc<AtomicU64>,
}

/// Returns the free bytes that this process may use, and the size of the file system of `path` in
/// bytes.
pub(crate) fn free_bytes(path: &Path) -> io::Result<(u64, u64)> {
    let stat = fs::statvfs(path)?;
    Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
}

/// Converts the error for a missing data directory to `Unavailable`. Callers would take `NotFound`
/// to mean that a user's file does not exist.
fn unavailable_if_missing(error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => {
            Error::unavailable("the data directory is missing").with_source(error)
        }
        _ => error,
    }
}

impl Disk {
    /// Creates a handle for the data directory `root`.
    pub fn new(root: PathBuf, trace: Option<Arc<IoTrace>>) -> Self {
        Self {
            root,
            base: None,
            trace,
            errors: Arc::default(),
        }
    }

    /// Creates a handle that reads the data directory `base`, and directs all writes to `scratch`.
    /// Files in `base` can be shadowed, but not modified or removed.
    pub(crate) fn overlay(base: PathBuf, scratch: PathBuf) -> Self {
        Self {
            root: scratch,
            base: Some(base),
            trace: None,
            errors: Arc::default(),
        }
    }

    /// Records that the disk has returned something other than what was written to it.
    pub(crate) fn record_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of I/O errors and [recorded](Disk::record_error) errors since the last
    /// call.
    pub(crate) fn take_errors(&self) -> u64 {
        self.errors.swap(0, Ordering::Relaxed)
    }

    /// Returns true for a handle from [`Disk::overlay`].
    pub(crate) fn is_overlay(&self) -> bool {
        self.base.is_some()
    }

    /// Returns the directory that an overlay reads, or `None` if this is not an overlay.
    pub(crate) fn base(&self) -> Option<&Path> {
        self.base.as_deref()
    }

    /// Returns the path of `name` in the base, if this is an overlay that does not shadow `name`.
    fn path_in_base(&self, name: &str) -> Option<PathBuf> {
        let base = self.base()?;
        if self.path(name).exists() {
            return None;
        }
        Some(base.join(name))
    }

    /// Returns the full path of `name`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Durably creates the data directory and any missing parents. New directories are accessible
    /// only to the current user.
    pub fn create_root(&self) -> Result<()> {
        let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
        let missing = self.root.ancestors().take_while(is_missing).count();
        let created = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.root);
        created.map_err(|e| self.io_error("create", ROOT, e))?;

        // Sync the parent of each new directory.
        (1..=missing).try_for_each(|levels| match self.sync_folder(&"../".repeat(levels)) {
            // The user may be allowed to create directories there, but not to read the parent.
            Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
            synced => synced,
        })
    }

    /// Creates the folder `name` if it does not exist. The new folder becomes durable with the next
    /// [`Disk::replace`], which syncs the data directory.
    pub(crate) fn create_folder(&self, name: &str) -> Result<()> {
        std::fs::create_dir_all(self.path(name)).map_err(|e| self.io_error("create", name, e))
    }

    /// Creates the empty file `name`, or empties an existing one.
    ///
    /// # Errors
    /// `NoSpace` and other errors of open(2); `Unavailable` if the folder is missing.
    pub(crate) fn create(&self, name: &str) -> Result<DiskFile> {
        self.create_with(name, OFlags::TRUNC)
            .map_err(unavailable_if_missing)
    }

    fn create_with(&self, name: &str, extra_flags: OFlags) -> Result<DiskFile> {
        self.check_injected_fault(IoOperation::Create)
            .map_err(|e| self.io_error("create", name, e))?;
        let flags = OFlags::RDWR | OFlags::CREATE | extra_flags;
        let file = self
            .open_with(name, flags)
            .map_err(|e| self.io_error("create", name, e))?;
        self.record(|| IoEvent::Create(name.to_owned()));
        Ok(file)
    }

    /// Opens the file `name` for reading and writing.
    ///
    /// # Errors
    /// `NotFound` and other errors of open(2).
    pub(crate) fn open(&self, name: &str) -> Result<DiskFile> {
        let opened = match self.path_in_base(name) {
            Some(path) => File::open(&path).map(|file| DiskFile {
                file,
                name: name.to_owned(),
                path,
                trace: None,
                errors: self.errors.clone(),
            }),
            None => self.open_with(name, OFlags::RDWR),
        };
        opened.map_err(|e| self.io_error("open", name, e))
    }

    /// Returns the content of the file `name`, or `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match std::fs::read(self.path_in_base(name).unwrap_or_else(|| self.path(name))) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(self.io_error("read", name, e)),
        }
    }

    /// Returns the superblock, if it exists, is intact and has a supported format.
    pub(crate) fn superblock(&self) -> Result<Option<Superblock>> {
        let Some(bytes) = self.read(superblock::FILE_NAME)? else {
            return Ok(None);
        };
        match Superblock::decode(&bytes) {
            DecodedSuperblock::Valid(found) => Ok(Some(found)),
            _ => Ok(None),
        }
    }

    /// Replaces the content of the file `name` atomically: after a power cut the file has the old
    /// or the new content.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk. After an error the old file remains.
    pub fn replace(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let temp_name = format!("{name}.new");
        // Remove any leftover temporary file instead of overwriting it, because it could be a hard
        // link or a symlink to another file.
        self.remove(&temp_name)?;
        let file = self.create_with(&temp_name, OFlags::EXCL)?;
        file.write_at(&mut [IoSlice::new(bytes)], 0)?;
        file.sync()?;
        self.rename(&temp_name, name)?;
        self.sync_root()
    }

    /// Renames `from` to `to`.
    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<()> {
        std::fs::rename(self.path(from), self.path(to))
            .map_err(|e| self.io_error("rename", from, e))?;
        self.record(|| IoEvent::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    /// Deletes the file `name` if it exists.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        match std::fs::remove_file(self.path(name)) {
            Ok(()) => self.record(|| IoEvent::Remove(name.to_owned())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(self.io_error("remove", name, e)),
        }
        Ok(())
    }

    /// Like [`Disk::sync_folder`], for the data directory itself.
    pub(crate) fn sync_root(&self) -> Result<()> {
        self.sync_folder(ROOT)
    }

    /// Makes the directory entries in `name` durable.
    ///
    /// # Errors
    /// `Unavailable` if the folder is missing; any error from fsync(2).
    pub(crate) fn sync_folder(&self, name: &str) -> Result<()> {
        let sync = || {
            self.check_injected_fault(IoOperation::Sync)?;
            File::open(self.path(name))?.sync_all()
        };
        sync().map_err(|e| unavailable_if_missing(self.io_error("sync", name, e)))?;
        self.record(|| IoEvent::SyncFolder(name.to_owned()));
        Ok(())
    }

    /// Creates the data directory if there is none, and locks it for this process. An overlay locks
    /// its base instead, but only against writers.
    ///
    /// # Errors
    /// Same as [`Disk::lock`].
    pub(crate) fn lock_root(&self) -> Result<DataDirLock> {
        // Everything that changes a store takes this lock first, so this is where a newer store is
        // refused. An unreadable superblock is left for recovery to report.
        if let Ok(Some(bytes)) = self.read(superblock::FILE_NAME)
            && Superblock::decode(&bytes) == DecodedSuperblock::Unsupported
        {
            return Err(superblock::unsupported_error());
        }

        self.create_root()?;
        if let Some(Ok(file)) = self.path_in_base("lock").map(File::open) {
            return match fs::flock(&file, FlockOperation::NonBlockingLockShared) {
                Err(Errno::WOULDBLOCK) => Err(Error::conflict("in use by another process")),
                // Some read-only file systems have no locks, and nobody can write to those.
                _ => Ok(DataDirLock(file)),
            };
        }
        self.lock("lock", &std::process::id().to_string())
    }

    /// Locks the file `name` for this process and writes `holder` into it.
    ///
    /// # Errors
    /// `Conflict` if another process has the lock (the message has that process's `holder`), and
    /// errors of the disk.
    pub(crate) fn lock(&self, name: &str, holder: &str) -> Result<DataDirLock> {
        let file = self
            .open_with(name, OFlags::RDWR | OFlags::CREATE)
            .map_err(|e| self.io_error("open", name, e))?;
        match fs::flock(&file.file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let other = std::fs::read_to_string(self.path(name)).unwrap_or_default();
                return Err(Error::conflict(format!(
                    "in use by process {}",
                    other.trim()
                )));
            }
            Err(e) => return Err(self.io_error("lock", name, e.into())),
        }
        let write = || {
            file.file.set_len(0)?;
            std::os::unix::fs::FileExt::write_all_at(&file.file, holder.as_bytes(), 0)
        };
        // A full disk must not prevent opening the store: the lock works without the text.
        if let Err(error) = write() {
            tracing::debug!(%error, "cannot write the process id to the lock file");
        }
        Ok(DataDirLock(file.file))
    }

    /// Returns the free bytes that this process may use, and the size of the file system in bytes.
    ///
    /// # Errors
    /// `Unavailable` if the data directory is missing; any error from statvfs(2).
    pub(crate) fn free_and_size_bytes(&self) -> Result<(u64, u64)> {
        if let Some(simulated) = self.trace.as_deref().and_then(IoTrace::free_and_size_bytes) {
            return Ok(simulated);
        }
        let free =
            free_bytes(&self.root).map_err(|e| self.io_error("measure the free space of", ROOT, e));
        free.map_err(unavailable_if_missing)
    }

    pub(crate) fn free_bytes(&self) -> Result<u64> {
        self.free_and_size_bytes().map(|(free, _)| free)
    }

    pub(crate) fn size_bytes(&self) -> Result<u64> {
        self.free_and_size_bytes().map(|(_, size)| size)
    }

    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<DiskFile> {
        let mode = Mode::RUSR | Mode::WUSR;
        let path = self.path(name);
        let file = fs::open(&path, flags | OFlags::CLOEXEC | OFlags::NOFOLLOW, mode)?.into();
        Ok(DiskFile {
            file,
            name: name.to_owned(),
            path,
            trace: self.trace.clone(),
            errors: self.errors.clone(),
        })
    }

    /// Creates an error without the path of the data directory, because errors are also sent to
    /// clients.
    fn io_error(&self, action: &str, name: &str, e: io::Error) -> Error {
        let name = if name.is_empty() {
            "the data directory"
        } else {
            name
        };
        Error::io(format!("{action} {name}"), e)
    }

    fn record(&self, event: impl FnOnce() -> IoEvent) {
        if let Some(trace) = &self.trace {
            trace.record(event);
        }
    }

    fn check_injected_fault(&self, action: IoOperation) -> io::Result<()> {
        match &self.trace {
            Some(trace) => trace.check(action),
            None => Ok(()),
        }
    }
}

/// The lock on a data directory. Dropping it unlocks.
#[derive(Debug)]
pub(crate) struct DataDirLock(File);

impl Drop for DataDirLock {
    fn drop(&mut self) {
        // Closing the file is not enough, because a forked child holds the descriptor until it
        // calls exec(2).
        if let Err(error) = fs::flock(&self.0, FlockOperation::Unlock) {
            tracing::warn!(%error, "cannot unlock the data directory");
        }
    }
}
