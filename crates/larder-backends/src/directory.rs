//! An object store in a directory, on a second disk or a mounted network share. Each object is a
//! file with the object's name, so a backup can be moved between a directory and a bucket by
//! copying it.
//!
//! Only `mkdir`, `rename`, `unlink` and `fsync` are used, because exFAT and SMB have no hard links,
//! locks or anonymous files.
//!
//! A disk that is not mounted looks like an empty directory. The store therefore has a *marker*, an
//! empty file with a random name, and every call fails unless it finds that marker. The call then
//! works relative to the open directory, so it cannot reach the file system under the mount point
//! even if the disk is unmounted in the meantime. No file stays open between calls, so the disk can
//! be unmounted while a server is running.

use bytes::Bytes;
use larder_core::{Error, Result, hex, stop};
use larder_store::log::backup::{ObjectStore, StoreSpace};
use parking_lot::Mutex;
use rustix::fs::{
    AtFlags, CWD, Mode, OFlags, fstatvfs, fsync, mkdirat, openat, renameat, statat, unlinkat,
};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The start of a marker's name.
const MARKER_PREFIX: &str = "larder-backup-";
/// The only object outside [`OBJECT_FOLDERS`]. Without it, a server checks all other objects.
const CHECK_OBJECT: &str = "checked";
/// The folders of a backup, from `docs/format/backup.md`. The epoch markers are last, so that a
/// directory that is being erased does not look empty before it is.
const OBJECT_FOLDERS: [&str; 9] = [
    "log", "head", "file", "state", "newest", "last", "asked", "taken", "owner",
];
/// How long a call may take. This is generous, because the progress of `fsync` cannot be observed.
const TIMEOUT: Duration = Duration::from_secs(300);
/// How often a waiting call checks whether it has been canceled.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Calls fail immediately while this many earlier calls are still blocked in the kernel.
const MAX_ABANDONED_CALLS: usize = 16;
/// The number of names that a write tries for its temporary file.
const MAX_TEMP_NAMES: usize = 1000;
const FOLDER_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

/// The objects in a directory.
///
/// Calls return early when the thread's work is [canceled](stop), even if the file system hangs. A
/// range that extends past the end of an object is truncated.
pub struct Directory {
    root: Arc<Root>,
    /// The threads of calls that timed out or were canceled.
    abandoned: Mutex<Vec<JoinHandle<()>>>,
}

struct Root {
    path: PathBuf,
    marker: String,
}

impl Directory {
    /// Returns the store in `path` whose marker is named `marker`. Does no I/O.
    pub fn new(path: &Path, marker: &str) -> Self {
        let root = Root {
            path: path.to_owned(),
            marker: marker.to_owned(),
        };
        Self {
            root: Arc::new(root),
            abandoned: Mutex::default(),
        }
    }

    /// Makes `path` a store, and returns the name of its marker. Creates the directory if
    /// necessary, but not its parent. `id` must be random.
    ///
    /// # Errors
    /// `Denied` if this user may not write there; `Unavailable` for other failures.
    pub fn create(path: &Path, id: [u8; 8]) -> Result<String> {
        let marker = format!("{MARKER_PREFIX}{}", hex::encode(&id));
        let create = || {
            if !path.is_dir() {
                std::fs::create_dir(path)?;
                sync_folder(&openat(CWD, path.join(".."), FOLDER_FLAGS, Mode::empty())?)?;
            }
            File::create(path.join(&marker))?.sync_all()?;
            sync_folder(&openat(CWD, path, FOLDER_FLAGS, Mode::empty())?)
        };
        create()
            .map_err(|error| store_error(format!("cannot write to {}", path.display()), error))?;
        Ok(marker)
    }

    /// Returns the name of the marker in `path`, or `None` if `path` is not a store.
    ///
    /// # Errors
    /// `Denied` if this user may not read the directory; `Unavailable` for other failures.
    pub fn find_marker(path: &Path) -> Result<Option<String>> {
        let failed = |error| store_error(format!("cannot read {}", path.display()), error);
        let entries = match std::fs::read_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            let name = entry.map_err(failed)?.file_name();
            if let Some(name) = name.to_str().filter(|name| name.starts_with(MARKER_PREFIX)) {
                return Ok(Some(name.to_owned()));
            }
        }
        Ok(None)
    }

    /// Deletes all objects, including those that no manifest lists. Other files in the directory
    /// stay, and so does the marker.
    ///
    /// # Errors
    /// Same as [`ObjectStore::delete`].
    pub fn erase(&self) -> Result<()> {
        self.delete(CHECK_OBJECT)?;
        for folder in OBJECT_FOLDERS {
            // This can take longer than a call may, so it runs on the caller's thread.
            stop::check()?;
            let path = self.root.path.join(folder);
            self.root.run("delete", folder, |root, _| {
                if_exists(std::fs::remove_dir_all(path))?;
                sync_folder(root)
            })?;
        }
        Ok(())
    }

    /// Returns how many bytes of the disk [`Directory::erase`] would free.
    ///
    /// # Errors
    /// Same as [`ObjectStore::get`].
    pub fn erasable_bytes(&self) -> Result<u64> {
        let mut bytes = 0;
        for folder in OBJECT_FOLDERS {
            let path = self.root.path.join(folder);
            bytes += self.call("measure", folder, move |_, _| unshared_bytes(path))?;
        }
        Ok(bytes)
    }

    /// Runs `work` on its own thread, because system calls on an NFS mount block until its server
    /// is back. `work` receives the open directory and the object's name.
    fn call<T: Send + 'static>(
        &self,
        verb: &'static str,
        name: &str,
        work: impl FnOnce(&OwnedFd, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        stop::check()?;
        // Rejecting a leading dot rules out both `..` and the names of temporary files.
        let has_invalid_part = name
            .split('/')
            .any(|part| part.is_empty() || part.starts_with('.'));
        if has_invalid_part {
            return Err(Error::invalid(format!(
                "{name:?} is not a valid object name"
            )));
        }

        let not_responding =
            || Error::unavailable(format!("{} is not responding", self.root.path.display()));
        let mut abandoned = self.abandoned.lock();
        abandoned.retain(|thread| !thread.is_finished());
        if abandoned.len() >= MAX_ABANDONED_CALLS {
            return Err(not_responding());
        }
        drop(abandoned);

        let (sender, receiver) = mpsc::sync_channel(1);
        let root = self.root.clone();
        let name = name.to_owned();
        let thread = std::thread::Builder::new()
            .name("larder-backup".into())
            .spawn(move || {
                let result = root.run(verb, &name, work);
                // The caller may have given up.
                let _ = sender.send(result);
            })
            .map_err(|error| Error::unavailable("cannot start a thread").with_source(error))?;

        let deadline = Instant::now() + TIMEOUT;
        let error = loop {
            match receiver.recv_timeout(CANCEL_POLL_INTERVAL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => {
                    break Error::internal("a backup thread panicked");
                }
                Err(RecvTimeoutError::Timeout) if Instant::now() > deadline => {
                    break not_responding();
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            if let Err(error) = stop::check() {
                break error;
            }
        };

        self.abandoned.lock().push(thread);
        Err(error)
    }
}

impl ObjectStore for Directory {
    fn put(&self, name: &str, body: Bytes) -> Result<()> {
        self.call("write", name, move |root, name| {
            write_object(root, name, &body)
        })
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        if range.as_ref().is_some_and(Range::is_empty) {
            return Err(Error::invalid("cannot read an empty range of an object"));
        }
        self.call("read", name, |root, name| {
            if_exists(read_object(root, name, range.unwrap_or(0..u64::MAX)))
        })
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.call("delete", name, |root, name| {
            if_exists(delete_object(root, name)).map(drop)
        })
    }

    fn space(&self) -> Option<StoreSpace> {
        let measured = self.call("measure", &self.root.marker, |root, _| Ok(fstatvfs(root)?));
        let stat = measured.ok()?;
        // Some network file systems report no size at all.
        if stat.f_blocks == 0 {
            return None;
        }
        Some(StoreSpace {
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            size_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        })
    }
}

impl Root {
    fn run<T>(
        &self,
        verb: &str,
        name: &str,
        work: impl FnOnce(&OwnedFd, &str) -> io::Result<T>,
    ) -> Result<T> {
        let root = openat(CWD, &self.path, FOLDER_FLAGS, Mode::empty())
            .map_err(|e| self.absent_error(e))?;
        let check_marker =
            || statat(&root, &self.marker, AtFlags::empty()).map_err(|e| self.absent_error(e));
        check_marker()?;
        let result = work(&root, name);
        // Check again, because an object also seems to be missing if the disk was removed during
        // the call.
        check_marker()?;
        result.map_err(|error| {
            store_error(
                format!("cannot {verb} {}", self.path.join(name).display()),
                error,
            )
        })
    }

    fn absent_error(&self, errno: Errno) -> Error {
        let path = self.path.display();
        if errno != Errno::NOENT {
            return store_error(format!("cannot open {path}"), errno.into());
        }
        Error::unavailable(format!("the backup is not at {path}")).with_hint(format!(
            "connect and mount the disk that has the file {} there; to move the backup to another \
             disk, run `larder backup restart DIRECTORY`",
            self.marker
        ))
    }
}

/// Returns the disk usage of the files below `top` that have no other hard links.
fn unshared_bytes(top: PathBuf) -> io::Result<u64> {
    let mut bytes = 0;
    let mut folders = vec![top];
    while let Some(folder) = folders.pop() {
        let Some(entries) = if_exists(folder.read_dir())? else {
            continue;
        };
        for entry in entries {
            let entry = entry?;
            match if_exists(entry.metadata())? {
                Some(metadata) if metadata.is_dir() => folders.push(entry.path()),
                // Source: st_blocks in stat(2).
                Some(metadata) if metadata.nlink() == 1 => bytes += metadata.blocks() * 512,
                _ => {}
            }
        }
    }
    Ok(bytes)
}

/// Writes a temporary file, and renames it once it is durable.
fn write_object(root: &OwnedFd, name: &str, body: &[u8]) -> io::Result<()> {
    let (folders, file_name) = open_folders(root, name, IfMissing::Create)?;
    let folder = folders.last().unwrap_or(root);
    let (mut file, temp_name) = create_temp_file(folder)?;
    let written = file.write_all(body).and_then(|()| file.sync_all());
    // SMB servers may refuse to rename an open file.
    drop(file);
    let renamed = written.and_then(|()| Ok(renameat(folder, &temp_name, folder, file_name)?));
    if let Err(error) = renamed {
        let _ = unlinkat(folder, &temp_name, AtFlags::empty());
        return Err(error);
    }
    // Sync all ancestors, because a concurrent or failed write may have created them without
    // syncing.
    folders.iter().rev().chain([root]).try_for_each(sync_folder)
}

fn read_object(root: &OwnedFd, name: &str, range: Range<u64>) -> io::Result<Bytes> {
    let (folders, file_name) = open_folders(root, name, IfMissing::Fail)?;
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut file = File::from(openat(
        folders.last().unwrap_or(root),
        file_name,
        flags,
        Mode::empty(),
    )?);
    let len = range
        .end
        .min(file.metadata()?.len())
        .saturating_sub(range.start);
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len as usize)?;
    file.seek(SeekFrom::Start(range.start))?;
    file.take(len).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Deletes an object. Its folder stays even if it is empty, because a concurrent write may have
/// opened it.
fn delete_object(root: &OwnedFd, name: &str) -> io::Result<()> {
    let (folders, file_name) = open_folders(root, name, IfMissing::Fail)?;
    let folder = folders.last().unwrap_or(root);
    unlinkat(folder, file_name, AtFlags::empty())?;
    sync_folder(folder)
}

#[derive(Clone, Copy, PartialEq)]
enum IfMissing {
    Create,
    Fail,
}

/// Opens the folders between `root` and the object `name`, and returns them with the object's file
/// name. Symlinks are not followed, because whoever can write to a share could point them at this
/// machine's files.
fn open_folders<'a>(
    root: &OwnedFd,
    name: &'a str,
    if_missing: IfMissing,
) -> io::Result<(Vec<OwnedFd>, &'a str)> {
    let Some((path, file_name)) = name.rsplit_once('/') else {
        return Ok((Vec::new(), name));
    };

    let mut folders = Vec::new();
    for part in path.split('/') {
        let parent = folders.last().unwrap_or(root);
        if if_missing == IfMissing::Create {
            match mkdirat(parent, part, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        let folder = openat(parent, part, FOLDER_FLAGS | OFlags::NOFOLLOW, Mode::empty())?;
        folders.push(folder);
    }
    Ok((folders, file_name))
}

/// Creates a file that no other writer uses, not even one on another machine.
fn create_temp_file(folder: &OwnedFd) -> io::Result<(File, String)> {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    for _ in 0..MAX_TEMP_NAMES {
        let name = format!(
            ".{}-{}.tmp",
            std::process::id(),
            COUNTER.fetch_add(1, Ordering::Relaxed)
        );
        match openat(folder, &name, flags, Mode::from_raw_mode(0o666)) {
            Err(Errno::EXIST) => {}
            file => return Ok((file?.into(), name)),
        }
    }
    Err(Errno::EXIST.into())
}

fn sync_folder(folder: &OwnedFd) -> io::Result<()> {
    match fsync(folder) {
        // Some network file systems cannot sync a folder, because their server commits each change
        // itself.
        Err(Errno::INVAL | Errno::NOTSUP | Errno::NOSYS) => Ok(()),
        synced => Ok(synced?),
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Converts an I/O error to one of the two kinds that [`ObjectStore`] allows. Callers would take
/// any other kind, such as `NoSpace`, for a problem with the drive's own disk.
fn store_error(message: String, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::PermissionDenied => Error::denied(message).with_source(error).with_hint(
            "the directory must belong to the user that runs Larder; for the service, that is \
             `larder`",
        ),
        io::ErrorKind::ReadOnlyFilesystem => {
            Error::unavailable(message).with_source(error).with_hint(
                "mount the disk read-write; a sandboxed service also needs it in \
                 ReadWritePaths=",
            )
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            Error::unavailable(message).with_source(error).with_hint(
                "free up space on that disk, or use a larger one; see `larder backup status`",
            )
        }
        _ => Error::unavailable(message).with_source(error),
    }
}
