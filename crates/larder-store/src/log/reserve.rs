//! Reserved disk space, so that a store on a full disk can still be opened, cleaned up and closed.
//!
//! Chunks are refused while some space is still free. But other programs can fill the disk completely, so a
//! file named `reserve` occupies some more. Changes and garbage collection may use half of it, so that users
//! can delete files and the space can be freed. The other half is for opening and checkpoints.

use super::disk::Disk;
use super::format::position::LogPosition;
use super::settings::LogSettings;
use larder_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const NAME: &str = "reserve";
/// At most the size of the file system divided by this is kept free.
const SHARE_OF_DISK: u64 = 8;
/// The number of measurements of the free space for changes while the log grows by the size that is kept
/// free.
const MEASUREMENTS: u64 = 32;
/// The number of measurements of the free space for chunks while they take the size that is kept free.
const CHUNK_MEASUREMENTS: u64 = 8;
/// The file has the size that is kept free, divided by this.
const SHARE_OF_FILE: u64 = 2;

/// The basis on which [`Reserve::check`] decided that a chunk fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceCheck {
    /// By the last measurement of the free space.
    Estimated,
    /// By a new measurement of the free space.
    Measured,
}

/// The reserved space of a store.
pub(crate) struct Reserve {
    disk: Arc<Disk>,
    /// The space that changes and checkpoints need: the size of the file follows from it.
    bytes: u64,
    /// Free space that chunks must leave.
    free_min_bytes: u64,
    /// Bytes that may be appended before the free space is measured again.
    unchecked: AtomicU64,
    /// The last measurement of [`Reserve::room`]: the end of the log and the space in bytes.
    measured: Mutex<Option<(LogPosition, u64)>>,
}

impl Reserve {
    /// Computes the size of the reserve. Deletes the file if too little space is free to open the store.
    pub(crate) fn open(disk: Arc<Disk>, settings: &LogSettings) -> Result<Self> {
        let (free, size) = disk.free_bytes()?;
        let max_bytes = size / SHARE_OF_DISK;
        let bytes = settings.reserve_bytes.min(max_bytes);
        // Compaction moves the live records of a segment before it deletes the segment. Without this space, a
        // full disk whose segments are all half full would stay full.
        let free_min_bytes = bytes.max(settings.segment_bytes.into()).min(max_bytes);
        let unchecked = AtomicU64::new(0);
        let reserve = Self { disk, bytes, free_min_bytes, unchecked, measured: Mutex::new(None) };
        if free < bytes / SHARE_OF_FILE {
            reserve.release();
        }
        Ok(reserve)
    }

    /// Checks that a chunk of `len` bytes leaves enough free space.
    ///
    /// # Errors
    /// `NoSpace` if the disk is nearly full, and errors of statvfs(2).
    pub(crate) fn check(&self, len: u64) -> Result<SpaceCheck> {
        let spend = |left: u64| left.checked_sub(len);
        if self.unchecked.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok() {
            return Ok(SpaceCheck::Estimated);
        }
        let (free, _) = self.disk.free_bytes()?;
        if free < self.free_min_bytes + len {
            tracing::debug!(store = %self.disk.root().display(), free, "disk full");
            return Err(full(free));
        }
        self.unchecked.store(self.bytes / CHUNK_MEASUREMENTS, Ordering::Relaxed);
        Ok(SpaceCheck::Measured)
    }

    /// Returns the error for a chunk that did not fit although [`Reserve::check`] accepted it, because
    /// another program took the space. The next check measures the free space again.
    pub(crate) fn refused(&self, error: Error) -> Error {
        self.unchecked.store(0, Ordering::Relaxed);
        match self.disk.free_bytes() {
            Ok((free, _)) => full(free).with_source(error),
            Err(_) => error,
        }
    }

    /// Returns how many bytes of chunks [`Reserve::check`] still accepts.
    pub(crate) fn available_bytes(&self) -> Result<u64> {
        Ok(self.disk.free_bytes()?.0.saturating_sub(self.free_min_bytes))
    }

    /// Returns how many bytes have to be freed before [`Reserve::check`] accepts `len` more bytes of chunks.
    pub(crate) fn lacking_bytes(&self, len: u64) -> Result<u64> {
        // Freed space first fills the reserve file, if that is too short.
        let needed = self.free_min_bytes + self.bytes / SHARE_OF_FILE + len;
        Ok(needed.saturating_sub(self.disk.free_bytes()?.0 + self.file_bytes()))
    }

    /// Returns the space in bytes that a compaction can use for the records that it moves.
    pub(crate) fn bytes_for_moves(&self) -> Result<u64> {
        let releasable = self.file_bytes().saturating_sub(self.kept_for_collections());
        Ok(self.disk.free_bytes()?.0 + releasable)
    }

    /// Returns the space in bytes that changes must leave to garbage collection: half of the file.
    pub(crate) fn kept_for_collections(&self) -> u64 {
        self.bytes / SHARE_OF_FILE / 2
    }

    /// Returns the approximate space in bytes that is free or occupied by the file, for a log that ends at
    /// `end`.
    pub(crate) fn room(&self, end: LogPosition) -> Result<u64> {
        let mut measured = self.measured.lock();
        if let Some((at, room)) = *measured {
            let appended = end.0.saturating_sub(at.0);
            if appended <= self.bytes / MEASUREMENTS {
                return Ok(room.saturating_sub(appended));
            }
        }
        let room = self.disk.free_bytes()?.0 + self.file_bytes();
        *measured = Some((end, room));
        Ok(room)
    }

    /// Makes the next [`Reserve::room`] measure the free space again.
    pub(crate) fn measure_again(&self) {
        *self.measured.lock() = None;
    }

    /// Runs `append`. If the disk is full, releases half of the file and runs it once more.
    pub(crate) fn with_reserve<T>(&self, mut append: impl FnMut() -> Result<T>) -> Result<T> {
        match append() {
            Err(error) if error.kind().is_full() && self.release_half() => append(),
            outcome => outcome,
        }
    }

    /// Releases half of the file. Returns true if the file was complete.
    fn release_half(&self) -> bool {
        let half = self.kept_for_collections();
        let release = || {
            let file = std::fs::File::options()
                .write(true)
                .custom_flags(libc::O_NOFOLLOW)
                .open(self.disk.path(NAME))?;
            let whole = file.metadata()?.len() > half;
            if whole {
                file.set_len(half)?;
            }
            Ok::<bool, std::io::Error>(whole)
        };
        release().unwrap_or(false)
    }

    /// Returns the length of the file in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        std::fs::metadata(self.disk.path(NAME)).map_or(0, |file| file.len())
    }

    /// Deletes the file. Returns true if it existed.
    pub(crate) fn release(&self) -> bool {
        let there = std::fs::remove_file(self.disk.path(NAME)).is_ok();
        if there {
            tracing::warn!("disk full; reserve released");
        }
        there
    }

    /// Restores the file to its full size if there is enough space. If the file was deleted for a checkpoint
    /// and the disk is still full, reserves the space that the checkpoint left.
    pub(crate) fn renew(&self) {
        self.measure_again();
        let Ok((free, _)) = self.disk.free_bytes() else { return };
        let have = self.file_bytes();
        let whole = self.bytes / SHARE_OF_FILE;
        let room = free + have > self.bytes + whole;
        if have == whole || (have > 0 && !room) {
            return;
        }
        let wanted = whole.min(free + have);
        let mut options = std::fs::File::options();
        options.write(true).create(true).truncate(true).custom_flags(libc::O_NOFOLLOW);
        let made = options.open(self.disk.path(NAME)).and_then(|file| {
            let flags = rustix::fs::FallocateFlags::empty();
            rustix::fs::fallocate(file, flags, 0, wanted).map_err(Into::into)
        });
        if let Err(error) = made {
            // Some file systems do not support fallocate(2). An empty file would pretend that there is a
            // reserve.
            tracing::debug!(%error, "cannot allocate the reserve");
            self.release();
        }
    }
}

/// Returns the error of a disk with `free` bytes.
fn full(free: u64) -> Error {
    Error::new(ErrorKind::NoSpace, format!("the drive's disk has only {free} bytes free"))
}
