//! The tail: zeros behind the last record of the current segment, which later records replace.
//!
//! A sync of such a record need not wait for the journal of the file system, because neither the length of
//! the file nor its blocks have changed: with 4 KiB on ext4 it takes 0.33 ms, not 0.62 ms. Only this speed
//! depends on the tail. Nothing may rely on it, and nothing outside of the appender sees it.
//!
//! A sync that has to store a new length anyway also stores a new tail. Its length is the total size of the
//! last consecutive small syncs, up to a limit. A large sync writes no tail, so large amounts of data are
//! written only once.
//!
//! While much is appended, the next blocks are allocated before records need them. That saves processor time,
//! and nothing else depends on it. They are given back when the tail is cut off.
//!
//! See `docs/decisions/0338-small-commits-replace-zeros.md`.

use crate::log::disk::DiskFile;
use crate::log::format::position::LogPosition;
use larder_core::Result;
use std::io::IoSlice;

/// A sync of more bytes is not small. Writing them twice would take as long as the journal.
const SMALL_SYNC_BYTES: u64 = 64 << 10;
/// The maximum length of a tail.
const MAX_BYTES: u64 = 1 << 20;
/// A tail has at most the maximum length of a segment divided by this. So on a small disk it takes little of
/// the space that is kept free.
const SHARE_OF_SEGMENT: u64 = 16;
/// The length of the blocks that are allocated ahead. The next ones follow after 8 MiB, or up to 2 MiB more:
/// chunks that are stored together.
const ALLOCATED_BYTES: u64 = 10 << 20;
/// Files take whole blocks, so the rest of the last one costs nothing.
const BLOCK_BYTES: u64 = 4 << 10;
/// Written again and again. To fill a buffer as long as the tail would take a third of the time of the write.
static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

/// The tail of the current segment.
pub(super) struct Tail {
    /// Position after its last byte, or an earlier one than the end of the log if there is no tail.
    pub end: LogPosition,
    /// The same for the blocks that were allocated ahead.
    allocated_end: LogPosition,
    segment_bytes: u64,
    max_bytes: u64,
    /// End of the log at the last sync.
    synced: LogPosition,
    /// The total size of the last consecutive small syncs, in bytes, at most `max_bytes`.
    small_bytes: u64,
}

impl Tail {
    /// Creates the state of a log without a tail that ends at `log_end`.
    pub(super) fn new(segment_bytes: u32, log_end: LogPosition) -> Self {
        let segment_bytes = u64::from(segment_bytes);
        let max_bytes = MAX_BYTES.min(segment_bytes / SHARE_OF_SEGMENT);
        let none = LogPosition::default();
        Self { end: none, allocated_end: none, segment_bytes, max_bytes, synced: log_end, small_bytes: 0 }
    }

    /// Prepares a sync of `file`, the current segment, in which the log ends at `log_end`: writes a new tail
    /// if one is due. The caller holds the lock on the end of the log.
    pub(super) fn renew(&mut self, file: &DiskFile, log_end: LogPosition) {
        // If a segment was begun since the last sync, this is more than 1 GiB, which is not small either.
        let stored = log_end.0.saturating_sub(self.synced.0);
        self.synced = log_end;
        let is_small = stored <= SMALL_SYNC_BYTES;
        self.small_bytes = if is_small { self.max_bytes.min(self.small_bytes + stored) } else { 0 };
        let from = u64::from(log_end.offset());
        let to = (from + self.small_bytes).next_multiple_of(BLOCK_BYTES).min(self.segment_bytes);
        if self.small_bytes == 0 || log_end <= self.end || to <= from {
            return;
        }
        // Before the write, which may fail after a part.
        self.end = LogPosition(log_end.0 + (to - from));
        let len = (to - from) as usize;
        let mut zeros = vec![IoSlice::new(&ZEROS); len / ZEROS.len()];
        zeros.push(IoSlice::new(&ZEROS[..len % ZEROS.len()]));
        if let Err(error) = file.write_at(&mut zeros, from) {
            // The disk is full, for instance.
            let cut = self.cut(file, log_end);
            tracing::debug!(%error, ?cut, "log continues without a tail");
        }
    }

    /// Allocates the next blocks of `file`, the current segment, in which the log ends at `log_end`. The
    /// caller holds the lock on the end of the log.
    pub(super) fn allocate(&mut self, file: &DiskFile, log_end: LogPosition) {
        let from = u64::from(log_end.offset());
        let len = ALLOCATED_BYTES.min(self.segment_bytes / SHARE_OF_SEGMENT);
        // The segment may be almost full, and a store that is being closed needs none.
        let is_useful = self.max_bytes > 0 && from + len <= self.segment_bytes;
        if is_useful && file.allocate(from, len) {
            self.allocated_end = LogPosition(log_end.0 + len);
        }
    }

    /// Cuts the tail off `file`, the current segment, in which the log ends at `log_end`. Also gives back the
    /// blocks that were allocated ahead: ftruncate(2) does so even if the length stays the same.
    pub(super) fn cut(&mut self, file: &DiskFile, log_end: LogPosition) -> Result<()> {
        if self.end.max(self.allocated_end) > log_end {
            file.truncate(log_end.offset().into())?;
        }
        self.end = LogPosition::default();
        self.allocated_end = LogPosition::default();
        Ok(())
    }

    /// Prevents further tails.
    pub(super) fn finish(&mut self) {
        self.max_bytes = 0;
    }
}
