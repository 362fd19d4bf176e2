//! Reserves disk space so that a store on a full disk can still be opened, cleaned up and closed.
//!
//! Chunks are rejected while some space is still free. Other applications can still fill the disk
//! completely, so a file named `reserve` holds additional space. Catalog writes and garbage
//! collection may use half of it, which lets users delete files and reclaim the space. The other
//! half is for opening the store and for checkpoints.

use super::disk::Disk;
use super::floor::{Headroom, PendingSpace, SpaceReservation, floor_bytes};
use super::format::position::LogPosition;
use super::settings::LogSettings;
use larder_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const FILE_NAME: &str = "reserve";
/// The space kept free is capped at the file system size divided by this.
const DISK_DIVISOR: u64 = 8;
/// How many times free space is measured for catalog writes while the log grows by the reserve
/// size.
const CATALOG_CHECKS_PER_RESERVE: u64 = 32;
/// How many times free space is measured for chunk writes while they add up to the reserve size.
const CHUNK_CHECKS_PER_RESERVE: u64 = 8;
/// The size of the reserve file is the reserve size divided by this.
const FILE_DIVISOR: u64 = 2;
/// A cache rejects chunks once the free space is down to its floor divided by this.
const FLOOR_DIVISOR: u64 = 4;
/// Near its floor, a cache flushes Btrfs whenever it has written the floor divided by this.
const FLUSH_DIVISOR: u64 = 16;
/// A cache releases half of the reserve file in this many steps, because the program that has filled
/// the disk may take whatever is released.
const RELEASE_STEPS: u64 = 32;
/// Source: BTRFS_SUPER_MAGIC in statfs(2).
const BTRFS_MAGIC: u32 = 0x9123_683e;

/// The basis on which [`Reserve::check`] decided that a chunk fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceCheck {
    /// Estimated from the last measurement of free space.
    Estimated,
    /// Confirmed by a new measurement of free space.
    Measured,
}

/// The reserved space of a store.
pub(crate) struct Reserve {
    disk: Arc<Disk>,
    /// The reserve size: the space that catalog writes and checkpoints need. It determines the size
    /// of the file.
    reserve_bytes: u64,
    /// The free space that must remain after a chunk is written.
    min_free_bytes: u64,
    /// For a cache, the free space at which new content stops. Its writers check this themselves,
    /// because chunks of accepted data may go below it.
    floor_bytes: Option<u64>,
    pending: Arc<PendingSpace>,
    is_btrfs: bool,
    /// Bytes that may be appended before the free space is measured again.
    bytes_until_check: AtomicU64,
    /// The last measurement of [`Reserve::usable_bytes`]: the end of the log and the space in
    /// bytes.
    last_measurement: Mutex<Option<(LogPosition, u64)>>,
}

impl Reserve {
    /// Computes the size of the reserve. Deletes the reserve file if too little space is free to
    /// open the store.
    pub(crate) fn open(disk: Arc<Disk>, settings: &LogSettings) -> Result<Self> {
        let (free, size) = disk.free_and_size_bytes()?;
        let max_bytes = size / DISK_DIVISOR;
        let reserve_bytes = settings.reserve_bytes.min(max_bytes);

        // Compaction moves the live records of a segment before it deletes the segment. Without
        // this space, a full disk whose segments are all half full would stay full.
        let compaction_bytes = u64::from(settings.segment_bytes);
        let floor_bytes = settings
            .is_cache
            .then(|| floor_bytes(size) + compaction_bytes);
        let min_free_bytes = match floor_bytes {
            Some(floor_bytes) => floor_bytes / FLOOR_DIVISOR,
            None => reserve_bytes.max(compaction_bytes).min(max_bytes),
        };

        let bytes_until_check = AtomicU64::new(0);
        let is_btrfs =
            rustix::fs::statfs(disk.root()).is_ok_and(|stat| stat.f_type as u32 == BTRFS_MAGIC);
        let reserve = Self {
            disk,
            reserve_bytes,
            min_free_bytes,
            floor_bytes,
            pending: Arc::default(),
            is_btrfs,
            bytes_until_check,
            last_measurement: Mutex::new(None),
        };
        if free < reserve_bytes / FILE_DIVISOR {
            reserve.release();
        }
        Ok(reserve)
    }

    /// Checks that a chunk of `len` bytes leaves enough free space.
    ///
    /// # Errors
    /// `NoSpace` if the disk is nearly full, and errors of statvfs(2).
    pub(crate) fn check(&self, len: u64) -> Result<SpaceCheck> {
        self.expect_write(len);
        let spend = |remaining: u64| remaining.checked_sub(len);
        let is_check_due = self
            .bytes_until_check
            .try_update(Ordering::Relaxed, Ordering::Relaxed, spend)
            .is_err();
        if !is_check_due {
            return Ok(SpaceCheck::Estimated);
        }
        let free = self.disk.free_bytes()?;
        if free < self.min_free_bytes + len {
            tracing::debug!(store = %self.disk.root().display(), free, "disk full");
            return Err(disk_full_error(free));
        }
        self.bytes_until_check.store(
            self.reserve_bytes / CHUNK_CHECKS_PER_RESERVE,
            Ordering::Relaxed,
        );
        Ok(SpaceCheck::Measured)
    }

    /// Returns the error for a chunk that did not fit although [`Reserve::check`] accepted it,
    /// because another program took the space. The next check measures the free space again.
    pub(crate) fn on_disk_full(&self, error: Error) -> Error {
        self.bytes_until_check.store(0, Ordering::Relaxed);
        match self.disk.free_bytes() {
            Ok(free) => disk_full_error(free).with_source(error),
            Err(_) => error,
        }
    }

    /// Returns how many more bytes of new content fit.
    pub(crate) fn available_bytes(&self) -> Result<u64> {
        Ok(self.headroom()?.above_floor())
    }

    /// Measures how close the disk is to the point at which new content stops.
    pub(crate) fn headroom(&self) -> Result<Headroom> {
        let Some(floor_bytes) = self.floor_bytes else {
            return Ok(Headroom {
                free_bytes: self.disk.free_bytes()?,
                floor_bytes: self.min_free_bytes,
            });
        };

        // Btrfs counts dirty pages as free space, so flush them before they could reach the floor.
        let unflushed_bytes = self.pending.unflushed_bytes.load(Ordering::Relaxed);
        if self.is_btrfs
            && unflushed_bytes >= floor_bytes / FLUSH_DIVISOR
            && unflushed_bytes >= self.disk.free_bytes()?.saturating_sub(floor_bytes) / 2
        {
            self.flush_file_system();
        }

        // In this order, data that is stored in between counts twice instead of not at all.
        let accepted_bytes = self.pending.reserved_bytes.load(Ordering::Relaxed);
        let refill_bytes = (self.reserve_bytes / FILE_DIVISOR).saturating_sub(self.file_bytes());
        let free_bytes = self.disk.free_bytes()?;
        Ok(Headroom {
            free_bytes: free_bytes.saturating_sub(accepted_bytes + refill_bytes),
            floor_bytes,
        })
    }

    /// Makes the file system release the space of deleted segments, if `len` bytes do not fit yet.
    /// Btrfs and XFS would otherwise do that up to half a minute later.
    pub(crate) fn await_freed_space(&self, len: u64) -> Result<()> {
        if self.shortfall(len)? > 0 {
            self.flush_file_system();
        }
        Ok(())
    }

    /// Records that `len` bytes are about to be written to this disk.
    pub(crate) fn expect_write(&self, len: u64) {
        self.pending
            .unflushed_bytes
            .fetch_add(len, Ordering::Relaxed);
    }

    fn flush_file_system(&self) {
        self.pending.unflushed_bytes.store(0, Ordering::Relaxed);
        if let Ok(folder) = std::fs::File::open(self.disk.root()) {
            // An error may be about any file on the disk.
            let _ = rustix::fs::syncfs(folder);
        }
    }

    pub(crate) fn reservation(&self) -> SpaceReservation {
        SpaceReservation::new(self.pending.clone())
    }

    /// Returns how many bytes have to be freed before `len` more bytes of new content fit.
    pub(crate) fn shortfall(&self, len: u64) -> Result<u64> {
        // Freed space first fills the reserve file, if that is too short.
        let kept_bytes = self.floor_bytes.unwrap_or(self.min_free_bytes)
            + self.pending.reserved_bytes.load(Ordering::Relaxed)
            + self.reserve_bytes / FILE_DIVISOR;
        let needed = kept_bytes.saturating_add(len);
        Ok(needed.saturating_sub(self.disk.free_bytes()? + self.file_bytes()))
    }

    /// Returns the space in bytes that a compaction can use for the records that it moves.
    pub(crate) fn bytes_for_moves(&self) -> Result<u64> {
        let releasable = self.file_bytes().saturating_sub(self.gc_reserve_bytes());
        Ok(self.disk.free_bytes()? + releasable)
    }

    /// Returns the space in bytes that catalog writes must leave for garbage collection, which is
    /// half the size of the reserve file.
    pub(crate) fn gc_reserve_bytes(&self) -> u64 {
        self.reserve_bytes / FILE_DIVISOR / 2
    }

    /// Returns the approximate space in bytes that is either free or occupied by the reserve file.
    /// `end` is the current end of the log, which is used to estimate the space consumed since the
    /// last measurement.
    pub(crate) fn usable_bytes(&self, end: LogPosition) -> Result<u64> {
        let mut last_measurement = self.last_measurement.lock();
        if let Some((at, usable_bytes)) = *last_measurement {
            let appended = end.0.saturating_sub(at.0);
            if appended <= self.reserve_bytes / CATALOG_CHECKS_PER_RESERVE {
                return Ok(usable_bytes.saturating_sub(appended));
            }
        }
        let usable_bytes = self.disk.free_bytes()? + self.file_bytes();
        *last_measurement = Some((end, usable_bytes));
        Ok(usable_bytes)
    }

    /// Makes the next [`Reserve::usable_bytes`] measure the free space again.
    pub(crate) fn invalidate_measurement(&self) {
        *self.last_measurement.lock() = None;
    }

    /// Runs `append`. While the disk is full, releases up to half of the reserve file and retries.
    pub(crate) fn with_reserve<T>(&self, mut append: impl FnMut() -> Result<T>) -> Result<T> {
        loop {
            let error = match append() {
                Err(error) if error.kind().is_full() => error,
                outcome => return outcome,
            };
            let has_freed_space = self.release_some().unwrap_or(false);
            if !has_freed_space {
                return Err(error);
            }
        }
    }

    /// Shortens the file, but not below half its full size. Returns true if that freed any space.
    fn release_some(&self) -> std::io::Result<bool> {
        let file = std::fs::File::options()
            .write(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(self.disk.path(FILE_NAME))?;
        let len = file.metadata()?.len();
        let half = self.gc_reserve_bytes();
        if len <= half {
            return Ok(false);
        }

        let new_len = match self.floor_bytes {
            Some(_) if half > 0 => half.max(len - half.div_ceil(RELEASE_STEPS)),
            _ => half,
        };
        if self.is_btrfs {
            // Btrfs frees no part of an extent while another part is in use.
            file.set_len(0)?;
            self.flush_file_system();
            let _ = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, new_len);
        } else {
            file.set_len(new_len)?;
        }
        Ok(true)
    }

    /// Returns the length of the file in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        std::fs::metadata(self.disk.path(FILE_NAME)).map_or(0, |file| file.len())
    }

    /// Deletes the reserve file. Returns true if it existed.
    pub(crate) fn release(&self) -> bool {
        let existed = std::fs::remove_file(self.disk.path(FILE_NAME)).is_ok();
        if existed {
            tracing::warn!("disk full; reserve released");
        }
        existed
    }

    /// Restores the file to its full size if there is enough space. If the file was deleted for a
    /// checkpoint and the disk is still full, reserves whatever space is left.
    pub(crate) fn replenish(&self) {
        self.invalidate_measurement();
        let Ok(free) = self.disk.free_bytes() else {
            return;
        };

        let current_size = self.file_bytes();
        let full_size = self.reserve_bytes / FILE_DIVISOR;
        let has_space = free + current_size > self.reserve_bytes + full_size;
        if current_size == full_size || (current_size > 0 && !has_space) {
            return;
        }

        let wanted = full_size.min(free + current_size);
        let mut options = std::fs::File::options();
        options
            .write(true)
            .create(true)
            .truncate(true)
            .custom_flags(libc::O_NOFOLLOW);
        let allocated = options.open(self.disk.path(FILE_NAME)).and_then(|file| {
            let flags = rustix::fs::FallocateFlags::empty();
            rustix::fs::fallocate(file, flags, 0, wanted).map_err(Into::into)
        });
        if let Err(error) = allocated {
            // Some file systems do not support fallocate(2). Delete the empty file so that it is
            // not mistaken for a reserve.
            tracing::debug!(%error, "cannot allocate the reserve");
            self.release();
        }
    }
}

/// Returns the error for a full disk with only `free` bytes left.
fn disk_full_error(free: u64) -> Error {
    Error::new(
        ErrorKind::NoSpace,
        format!("the drive's disk has only {free} bytes free"),
    )
}
