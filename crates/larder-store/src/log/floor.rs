//! The floor of free space that a device leaves on a disk.
//!
//! New content stops at the floor. The space below it is a reserve: small saves may use a half,
//! commits of accepted data three quarters, and deletions all of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The floor is the size of the disk divided by this, within the limits below.
const DISK_DIVISOR: u64 = 100;
/// Leaves room for a few documents and a checkpoint.
const MIN_FLOOR_BYTES: u64 = 32 << 20;
/// Enough for a desktop session to keep working.
const MAX_FLOOR_BYTES: u64 = 512 << 20;
/// On a tiny disk, the floor is at most its size divided by this.
const TINY_DISK_DIVISOR: u64 = 5;

/// Returns the free space in bytes that new content leaves on a file system of `disk_bytes`: 1% of
/// its size, at least 32 MiB and at most 512 MiB, but never more than a fifth.
pub fn floor_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / DISK_DIVISOR)
        .clamp(MIN_FLOOR_BYTES, MAX_FLOOR_BYTES)
        .min(disk_bytes / TINY_DISK_DIVISOR)
}

/// How close a disk is to its floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headroom {
    /// The free space in bytes, less the space that accepted data and the store still need.
    pub free_bytes: u64,
    /// The free space in bytes at which new content stops.
    pub floor_bytes: u64,
}

impl Headroom {
    /// Returns how many bytes of new content fit.
    pub fn above_floor(self) -> u64 {
        self.free_bytes.saturating_sub(self.floor_bytes)
    }

    /// Returns how many bytes of small saves fit.
    pub fn for_small_saves(self) -> u64 {
        self.free_bytes.saturating_sub(self.floor_bytes / 2)
    }
}

/// The data that a measurement of the disk may not include.
#[derive(Default)]
pub(super) struct PendingSpace {
    /// The sum of all [`SpaceReservation`]s.
    pub(super) reserved_bytes: AtomicU64,
    /// An upper bound for the bytes written since the file system was last flushed.
    pub(super) unflushed_bytes: AtomicU64,
}

/// Sets disk space aside for data that has been accepted but not stored, until it is dropped.
#[derive(Default)]
pub struct SpaceReservation {
    pending: Arc<PendingSpace>,
    bytes: AtomicU64,
}

impl SpaceReservation {
    pub(super) fn new(pending: Arc<PendingSpace>) -> Self {
        let bytes = AtomicU64::new(0);
        Self { pending, bytes }
    }

    /// Changes the size of the reservation. Calls must not overlap.
    pub fn set(&self, bytes: u64) {
        let previous = self.bytes.swap(bytes, Ordering::Relaxed);
        // The addition wraps around, so it also subtracts.
        self.pending
            .reserved_bytes
            .fetch_add(bytes.wrapping_sub(previous), Ordering::Relaxed);
        // The new data may be in a staging file.
        self.pending
            .unflushed_bytes
            .fetch_add(bytes.saturating_sub(previous), Ordering::Relaxed);
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
