//! File access to a data directory. Everything that must survive a power cut is written through this module,
//! so that a test can record it on a [`IoTrace`] and simulate a power cut at any point.

mod file;

pub(crate) use file::DiskFile;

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

/// A data directory, or another folder with files that must survive a power cut.
#[derive(Clone, Debug)]
pub struct Disk {
    root: PathBuf,
    trace: Option<Arc<IoTrace>>,
}

/// Returns the free bytes that this process may use, and the size of the file system of `path` in bytes.
pub(crate) fn free_bytes(path: &Path) -> io::Result<(u64, u64)> {
    let stat = fs::statvfs(path)?;
    Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
}

/// Converts the error of a data directory that is missing. Callers would take `NotFound` for the answer that
/// a file of a user does not exist.
fn unavailable_if_missing(error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::unavailable("the data directory is missing").with_source(error),
        _ => error,
    }
}

impl Disk {
    /// Creates the accessor of the data directory `root`.
    pub fn new(root: PathBuf, trace: Option<Arc<IoTrace>>) -> Self {
        Self { root, trace }
    }

    /// Returns the full path of `name`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns the path of the data directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Creates the data directory, and those above it, where they do not exist. Only this user can enter new
    /// ones. Their names survive a power cut.
    pub fn make_root(&self) -> Result<()> {
        let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
        let missing = self.root.ancestors().take_while(is_missing).count();
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.root);
        made.map_err(|e| self.failed("create", "", e))?;
        (1..=missing).try_for_each(|levels| match self.sync_folder(&"../".repeat(levels)) {
            // This user may create folders there, but not list them.
            Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
            synced => synced,
        })
    }

    /// Creates the folder `name` if it does not exist. [`Disk::replace`] makes its name durable.
    pub(crate) fn make_folder(&self, name: &str) -> Result<()> {
        std::fs::create_dir_all(self.path(name)).map_err(|e| self.failed("create", name, e))
    }

    /// Creates the empty file `name`, or empties an existing one.
    ///
    /// # Errors
    /// `NoSpace` and other errors of open(2); `Unavailable` if the folder is missing.
    pub(crate) fn create(&self, name: &str) -> Result<DiskFile> {
        self.create_with(name, OFlags::TRUNC).map_err(unavailable_if_missing)
    }

    fn create_with(&self, name: &str, how: OFlags) -> Result<DiskFile> {
        self.check(IoOperation::Create).map_err(|e| self.failed("create", name, e))?;
        let flags = OFlags::RDWR | OFlags::CREATE | how;
        let file = self.open_with(name, flags).map_err(|e| self.failed("create", name, e))?;
        self.record(|| IoEvent::Create(name.to_owned()));
        Ok(file)
    }

    /// Opens the file `name` for reading and writing.
    ///
    /// # Errors
    /// `NotFound` and other errors of open(2).
    pub(crate) fn open(&self, name: &str) -> Result<DiskFile> {
        self.open_with(name, OFlags::RDWR).map_err(|e| self.failed("open", name, e))
    }

    /// Returns the content of the file `name`, or `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match std::fs::read(self.path(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(self.failed("read", name, e)),
        }
    }

    /// Returns the superblock, if there is an intact one that this program knows.
    pub(crate) fn superblock(&self) -> Result<Option<Superblock>> {
        Ok(match self.read(superblock::NAME)?.map(|bytes| Superblock::decode(&bytes)) {
            Some(DecodedSuperblock::Whole(found)) => Some(found),
            _ => None,
        })
    }

    /// Replaces the content of the file `name` atomically: after a power cut the file has the old or the new
    /// content.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk. After an error the old file remains.
    pub fn replace(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let fresh = format!("{name}.new");
        // An existing file could be a hard link or a symlink to another file.
        self.remove(&fresh)?;
        let file = self.create_with(&fresh, OFlags::EXCL)?;
        file.write_at(&mut [IoSlice::new(bytes)], 0)?;
        file.sync()?;
        self.rename(&fresh, name)?;
        self.sync_folder("")
    }

    /// Renames `from` to `to`.
    pub(crate) fn rename(&self, from: &str, to: &str) -> Result<()> {
        std::fs::rename(self.path(from), self.path(to)).map_err(|e| self.failed("rename", from, e))?;
        self.record(|| IoEvent::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }

    /// Deletes the file `name` if it exists.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        match std::fs::remove_file(self.path(name)) {
            Ok(()) => self.record(|| IoEvent::Remove(name.to_owned())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(self.failed("remove", name, e)),
        }
        Ok(())
    }

    /// Makes the entries of the folder `name` durable.
    ///
    /// # Errors
    /// Returns errors of fsync(2); `Unavailable` if the folder is missing.
    pub(crate) fn sync_folder(&self, name: &str) -> Result<()> {
        let sync = || {
            self.check(IoOperation::Sync)?;
            File::open(self.path(name))?.sync_all()
        };
        sync().map_err(|e| unavailable_if_missing(self.failed("sync", name, e)))?;
        self.record(|| IoEvent::SyncFolder(name.to_owned()));
        Ok(())
    }

    /// Creates the data directory if there is none, and locks it for this process.
    ///
    /// # Errors
    /// Same as [`Disk::lock`].
    pub(crate) fn lock_root(&self) -> Result<DataDirLock> {
        self.make_root()?;
        self.lock("lock", &std::process::id().to_string())
    }

    /// Locks the file `name` for this process and writes `holder` into it.
    ///
    /// # Errors
    /// `Conflict` if another process has the lock (the message has that process's `holder`), and errors of
    /// the disk.
    pub(crate) fn lock(&self, name: &str, holder: &str) -> Result<DataDirLock> {
        let file =
            self.open_with(name, OFlags::RDWR | OFlags::CREATE).map_err(|e| self.failed("open", name, e))?;
        match fs::flock(&file.file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let other = std::fs::read_to_string(self.path(name)).unwrap_or_default();
                return Err(Error::conflict(format!("in use by process {}", other.trim())));
            }
            Err(e) => return Err(self.failed("lock", name, e.into())),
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
    /// Returns errors of statvfs(2); `Unavailable` if the data directory is missing.
    pub(crate) fn free_bytes(&self) -> Result<(u64, u64)> {
        let free = free_bytes(&self.root).map_err(|e| self.failed("measure the free space of", "", e));
        free.map_err(unavailable_if_missing)
    }

    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<DiskFile> {
        let mode = Mode::RUSR | Mode::WUSR;
        let path = self.path(name);
        let file = fs::open(&path, flags | OFlags::CLOEXEC | OFlags::NOFOLLOW, mode)?.into();
        Ok(DiskFile { file, name: name.to_owned(), path, trace: self.trace.clone() })
    }

    /// Creates an error without the path of the data directory, because errors are also sent to clients.
    fn failed(&self, what: &str, name: &str, e: io::Error) -> Error {
        let name = if name.is_empty() { "the data directory" } else { name };
        Error::io(format!("{what} {name}"), e)
    }

    fn record(&self, event: impl FnOnce() -> IoEvent) {
        if let Some(trace) = &self.trace {
            trace.record(event);
        }
    }

    fn check(&self, action: IoOperation) -> io::Result<()> {
        self.trace.as_ref().map_or(Ok(()), |trace| trace.check(action))
    }
}

/// The lock on a data directory. Dropping it unlocks.
#[derive(Debug)]
pub(crate) struct DataDirLock(File);

impl Drop for DataDirLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that is being started has the descriptor until its
        // exec(2).
        if let Err(error) = fs::flock(&self.0, FlockOperation::Unlock) {
            tracing::warn!(%error, "cannot unlock the data directory");
        }
    }
}
