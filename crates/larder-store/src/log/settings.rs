//! A store's settings, and the dependencies that the application must provide. Servers use the
//! defaults, and devices use `larder_sync::evictor::log_settings`.

use super::floor::floor_bytes;
use super::io_trace::IoTrace;
use std::sync::Arc;

/// The settings that a user can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Maximum length of a segment in bytes. On a small file system the limit is at most a
    /// sixteenth of its size, so that there is space to compact a segment even when little is free.
    pub segment_bytes: u32,
    /// Memory size of the memtable that triggers a checkpoint, in bytes. A second memtable of this
    /// size takes writes during the checkpoint.
    pub memtable_bytes: usize,
    /// The log growth in bytes that triggers a checkpoint. It bounds how much has to be replayed at
    /// startup.
    pub checkpoint_log_bytes: u64,
    /// Time after which a checkpoint is due, in nanoseconds. See
    /// [`super::LogStore::checkpoint_if_due`].
    pub checkpoint_interval_ns: i64,
    /// Maximum size of the block cache of the index in bytes.
    pub index_cache_bytes: u64,
    /// The free disk space in bytes below which chunks are rejected, leaving room for deletions and
    /// garbage collection. The effective value is at least one segment and at most an eighth of the
    /// file system.
    pub reserve_bytes: u64,
    /// True if the store is a cache: a server also has its content, except for unsent local
    /// changes. A cache leaves a [floor](floor_bytes) of free space for other programs.
    pub is_cache: bool,
}

/// On a small file system, the segment size is limited to the size of the file system divided by
/// this, but never to less than [`MIN_SEGMENT_BYTES`].
const SEGMENT_DISK_DIVISOR: u64 = 16;
/// The minimum segment size on a small file system. Shorter segments would cost too many open
/// files.
const MIN_SEGMENT_BYTES: u64 = 4 << 20;
/// A segment and the reserve are each limited to the size of the file system divided by this, so
/// that a disk that is 90% full still accepts files.
const HEADROOM_DISK_DIVISOR: u64 = 64;
/// The limit from [`HEADROOM_DISK_DIVISOR`] is never less than this, because checkpoints need space
/// too.
const MIN_HEADROOM_BYTES: u64 = 20 << 20;
/// A segment of a cache is limited to the size of the file system divided by this, because room
/// to compact one segment stays free on top of the floor.
const CACHE_SEGMENT_DISK_DIVISOR: u64 = 400;
/// Uploads are confirmed in batches of this size. On a full disk, freeing one batch from a larger
/// segment would rewrite several times as much.
const MAX_CACHE_SEGMENT_BYTES: u64 = 64 << 20;

impl LogSettings {
    /// Returns these settings, adapted to a file system of `disk_bytes`.
    pub(crate) fn for_file_system(self, disk_bytes: u64) -> Self {
        let mut max_bytes = (disk_bytes / HEADROOM_DISK_DIVISOR).max(MIN_HEADROOM_BYTES);
        let mut reserve_bytes = self.reserve_bytes.min(max_bytes);
        if self.is_cache {
            max_bytes = (disk_bytes / CACHE_SEGMENT_DISK_DIVISOR)
                .clamp(MIN_SEGMENT_BYTES, MAX_CACHE_SEGMENT_BYTES);
            reserve_bytes = reserve_bytes.min(floor_bytes(disk_bytes));
        }

        let segment_bytes = self
            .segment_bytes
            .min(u32::try_from(max_bytes).unwrap_or(u32::MAX));
        Self {
            segment_bytes,
            reserve_bytes,
            ..self
        }
        .for_disk_size(disk_bytes)
    }

    /// Returns these settings, adapted to a log that may take up `disk_bytes`.
    pub(crate) fn for_disk_size(self, disk_bytes: u64) -> Self {
        let max_bytes = (disk_bytes / SEGMENT_DISK_DIVISOR).max(MIN_SEGMENT_BYTES);
        let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        Self {
            segment_bytes: self.segment_bytes.min(max_bytes),
            ..self
        }
    }
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            segment_bytes: 256 << 20,
            memtable_bytes: 24 << 20,
            checkpoint_log_bytes: 2 << 30,
            checkpoint_interval_ns: 300_000_000_000,
            index_cache_bytes: 64 << 20,
            reserve_bytes: 64 << 20,
            is_cache: false,
        }
    }
}

/// Dependencies that the application provides to a store.
#[derive(Clone)]
pub struct LogDeps {
    /// The machine's boot id (`/proc/sys/kernel/random/boot_id` on Linux). Unsynced writes cannot
    /// be lost within one boot. If this is empty, every startup recovers as if power had been lost.
    pub boot_id: String,
    /// Fills the buffer with random bytes.
    pub random: fn(&mut [u8]),
    /// The key for encryption at rest, if any. It is set when the store is created and cannot be
    /// changed.
    pub key: Option<[u8; 32]>,
    /// Records file operations and injects faults, for tests.
    pub trace: Option<Arc<IoTrace>>,
}
