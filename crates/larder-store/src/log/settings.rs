//! Settings of a store, and the dependencies that the program must provide. A server uses the defaults,
//! and a device the settings of `larder_sync::evictor::log_settings`.

use super::io_trace::IoTrace;
use std::sync::Arc;

/// The settings that a user can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Maximum length of a segment in bytes. On a small file system the limit is a sixteenth of its size, so
    /// that there is space to compact a segment even when little is free.
    pub segment_bytes: u32,
    /// Memory size of the memtable that triggers a checkpoint, in bytes. A second memtable of this size takes
    /// writes during the checkpoint.
    pub memtable_bytes: usize,
    /// Growth of the log that triggers a checkpoint, in bytes. It bounds how much a start has to replay.
    pub checkpoint_log_bytes: u64,
    /// Time after which a checkpoint is due, in nanoseconds. See [`super::LogStore::checkpoint_if_due`].
    pub checkpoint_ns: i64,
    /// Maximum size of the block cache of the index in bytes.
    pub index_cache_bytes: u64,
    /// Free disk space below which chunks are refused, in bytes; at least a segment, and at most an eighth of
    /// the file system. Deletions and garbage collection need some space, too.
    pub reserve_bytes: u64,
    /// True if a server has the content of the store, too, except for local changes that were not sent yet.
    pub is_cache: bool,
}

/// On a small file system, a segment takes at most the size of the file system divided by this, but at least
/// [`SEGMENT_MIN_BYTES`].
const SEGMENT_SHARE_OF_DISK: u64 = 16;
/// The minimum segment size on a small file system. Shorter segments would cost too many open files.
const SEGMENT_MIN_BYTES: u64 = 4 << 20;

impl LogSettings {
    /// Returns these settings, adapted to a file system of `disk_bytes`.
    pub(crate) fn on_disk_of(self, disk_bytes: u64) -> Self {
        let fitting = (disk_bytes / SEGMENT_SHARE_OF_DISK).max(SEGMENT_MIN_BYTES);
        let fitting = u32::try_from(fitting).unwrap_or(u32::MAX);
        Self { segment_bytes: self.segment_bytes.min(fitting), ..self }
    }
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            segment_bytes: 256 << 20,
            memtable_bytes: 24 << 20,
            checkpoint_log_bytes: 2 << 30,
            checkpoint_ns: 300_000_000_000,
            index_cache_bytes: 64 << 20,
            reserve_bytes: 64 << 20,
            is_cache: false,
        }
    }
}

/// Dependencies that the program provides to a store.
#[derive(Clone)]
pub struct LogParts {
    /// Identifies the boot of the machine (Linux: /proc/sys/kernel/random/boot_id). During one boot no write
    /// is lost. If it is empty, each start is as careful as after a power cut.
    pub boot_id: String,
    /// Fills the buffer with random bytes.
    pub random: fn(&mut [u8]),
    /// The key of the encryption at rest, or `None`. It is chosen when the store is created and cannot
    /// change.
    pub key: Option<[u8; 32]>,
    /// Records or fails file operations in tests.
    pub trace: Option<Arc<IoTrace>>,
}
