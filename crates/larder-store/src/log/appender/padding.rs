//! Zero padding after the last record of the current segment, which later records overwrite.
//!
//! Overwriting padding changes neither the file's length nor its blocks, so the sync does not wait
//! for the file system journal. For 4 KiB on ext4, that takes 0.33 ms instead of 0.62 ms. This is
//! purely an optimization: nothing may rely on the padding, and it is invisible outside the
//! appender.
//!
//! A sync that has to extend the file anyway also writes new padding, whose length is the total
//! size of the recent consecutive small syncs, up to a limit. A large sync writes no padding, so
//! bulk data is written only once.
//!
//! During bulk appends, blocks are also preallocated ahead of the records, which only saves CPU
//! time. They are released when the padding is truncated.
//!
//! fallocate(2) cannot replace the zeros, because the first write to an allocated block also
//! updates the journal.

use crate::log::disk::DiskFile;
use crate::log::format::position::LogPosition;
use larder_core::Result;
use std::io::IoSlice;

/// The maximum size of a small sync. Beyond this, writing the bytes twice (as zeros, then as
/// records) costs as much as waiting for the file system journal.
const SMALL_SYNC_BYTES: u64 = 64 << 10;
/// The maximum length of the padding.
const MAX_PADDING_BYTES: u64 = 1 << 20;
/// Padding is limited to the segment size divided by this, so that it uses little of a small disk's
/// reserved space.
const SEGMENT_DIVISOR: u64 = 16;
/// The number of bytes to preallocate. This must last until the next preallocation, which happens
/// after 8 MiB have been appended, plus up to 2 MiB if several chunks are stored at once.
const PREALLOCATE_BYTES: u64 = 10 << 20;
/// The file system block size. Files occupy whole blocks, so padding to the end of a block uses no
/// extra space.
const BLOCK_BYTES: u64 = 4 << 10;
/// A block of zeros that is written repeatedly. Filling a buffer as long as the padding would take
/// a third as long as the write itself.
static ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];

/// The padding of the current segment.
pub(super) struct Padding {
    /// The position after the padding. If there is no padding, this is before the end of the log.
    pub end: LogPosition,
    /// The position after the preallocated blocks. If there are none, this is before the end of the
    /// log.
    allocated_end: LogPosition,
    segment_bytes: u64,
    max_bytes: u64,
    /// End of the log at the last sync.
    last_sync_end: LogPosition,
    /// The total size of the last consecutive small syncs, in bytes, at most `max_bytes`.
    small_sync_bytes: u64,
}

impl Padding {
    /// Creates the state for an unpadded log that ends at `log_end`.
    pub(super) fn new(segment_bytes: u32, log_end: LogPosition) -> Self {
        let segment_bytes = u64::from(segment_bytes);
        let max_bytes = MAX_PADDING_BYTES.min(segment_bytes / SEGMENT_DIVISOR);
        let none = LogPosition::default();
        Self {
            end: none,
            allocated_end: none,
            segment_bytes,
            max_bytes,
            last_sync_end: log_end,
            small_sync_bytes: 0,
        }
    }

    /// Writes new padding, if needed, before a sync of the current segment `file`. The log ends at
    /// `log_end`, and the caller must hold the log lock.
    pub(super) fn extend(&mut self, file: &DiskFile, log_end: LogPosition) {
        // The high bits of a position are the segment number. If a new segment was started since
        // the last sync, the difference is therefore huge, and the sync does not count as small.
        let appended = log_end.0.saturating_sub(self.last_sync_end.0);
        self.last_sync_end = log_end;
        let is_small = appended <= SMALL_SYNC_BYTES;
        self.small_sync_bytes = if is_small {
            self.max_bytes.min(self.small_sync_bytes + appended)
        } else {
            0
        };

        let from = u64::from(log_end.offset());
        let to = (from + self.small_sync_bytes)
            .next_multiple_of(BLOCK_BYTES)
            .min(self.segment_bytes);
        let is_within_padding = log_end <= self.end;
        let is_segment_full = to <= from;
        if self.small_sync_bytes == 0 || is_within_padding || is_segment_full {
            return;
        }

        // Set this first, because the write may fail partway.
        self.end = LogPosition(log_end.0 + (to - from));
        let len = (to - from) as usize;
        let mut zeros = vec![IoSlice::new(&ZEROS); len / ZEROS.len()];
        zeros.push(IoSlice::new(&ZEROS[..len % ZEROS.len()]));
        if let Err(error) = file.write_at(&mut zeros, from) {
            // The disk is full, for instance.
            let truncated = self.truncate(file, log_end);
            tracing::debug!(
                %error,
                ?truncated,
                "writing log padding failed; continuing without it"
            );
        }
    }

    /// Preallocates the next blocks of the current segment `file`. The log ends at `log_end`, and
    /// the caller must hold the log lock.
    pub(super) fn preallocate(&mut self, file: &DiskFile, log_end: LogPosition) {
        let from = u64::from(log_end.offset());
        let len = PREALLOCATE_BYTES.min(self.segment_bytes / SEGMENT_DIVISOR);
        // Skip preallocation if the segment is almost full, or if padding is disabled because the
        // store is closing.
        let is_useful = self.max_bytes > 0 && from + len <= self.segment_bytes;
        if !is_useful {
            return;
        }
        let is_allocated = file.preallocate(from, len);
        if is_allocated {
            self.allocated_end = LogPosition(log_end.0 + len);
        }
    }

    /// Truncates the current segment `file` to `log_end`, removing the padding. This also releases
    /// preallocated blocks, which ftruncate(2) does even if the length is unchanged.
    pub(super) fn truncate(&mut self, file: &DiskFile, log_end: LogPosition) -> Result<()> {
        if self.end.max(self.allocated_end) > log_end {
            file.truncate(log_end.offset().into())?;
        }
        self.end = LogPosition::default();
        self.allocated_end = LogPosition::default();
        Ok(())
    }

    /// Disables further padding.
    pub(super) fn disable(&mut self) {
        self.max_bytes = 0;
    }
}
