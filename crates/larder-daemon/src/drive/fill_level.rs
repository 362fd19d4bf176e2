//! How full a server's drive is, and what follows from that.
//!
//! The operator is warned first, and can add space. Histories are thinned only after that.

use larder_core::{Error, Result};
use larder_drive::Drive;
use larder_store::log::LogStore;
use std::path::Path;

/// With less free space than this, the store will soon reject writes, whatever the size of the disk.
pub const MIN_FREE_BYTES: u64 = 1 << 30;
/// The operator is warned once less than this share of the space is free.
const WARNING_PERCENT: u64 = 10;
/// Histories are thinned once less than this share is free.
const THINNING_PERCENT: u64 = 5;
/// A small disk is thinned below [`MIN_FREE_BYTES`] or this share, because one upload can take 5 %.
const SMALL_DISK_THINNING_PERCENT: u64 = 20;
/// When writes are about to be rejected, thinning a history is worth it for this many bytes.
const LAST_RESORT_BYTES: u64 = 64 << 20;

/// The used and the free space of a drive.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FillLevel {
    /// The bytes that can still be written.
    pub available_bytes: u64,
    /// The bytes in use, including any other files that compete for the same space.
    pub used_bytes: u64,
}

impl FillLevel {
    /// Measures a drive that offloads, and so is limited only by `drive-size`.
    pub(crate) fn of_offloading(drive: &Drive, store: &LogStore) -> Result<Self> {
        Ok(Self {
            available_bytes: drive.quota().free_bytes()?,
            used_bytes: store.log_bytes()?,
        })
    }

    /// Measures the drive in the directory `data`, without waking its disk.
    pub(crate) fn of_disk(drive: &Drive, data: &Path) -> Result<Self> {
        let disk =
            rustix::fs::statvfs(data).map_err(|e| Error::io("measure the disk", e.into()))?;
        Ok(Self {
            available_bytes: drive.quota().free_bytes()?,
            used_bytes: disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize,
        })
    }

    /// Returns `percent` of the space, which is counted as df(1) does.
    pub(crate) fn share_bytes(self, percent: u64) -> u64 {
        self.available_bytes.saturating_add(self.used_bytes) / 100 * percent
    }

    /// Returns true if the operator should be warned.
    pub(crate) fn is_low(self) -> bool {
        self.available_bytes < MIN_FREE_BYTES.max(self.share_bytes(WARNING_PERCENT))
    }

    /// Returns true if writes are being rejected, or are about to be.
    pub(crate) fn is_full(self) -> bool {
        self.available_bytes < self.share_bytes(1)
    }

    /// Returns true if next to nothing is left. On a large disk, [`FillLevel::is_full`] still leaves
    /// gigabytes.
    pub(crate) fn is_exhausted(self) -> bool {
        self.is_full() && self.available_bytes < LAST_RESORT_BYTES
    }

    /// Returns how many bytes thinning a history must free, or `None` if there is room enough. The
    /// bound spares ordinary documents, whose histories are not what fills a disk.
    pub(crate) fn min_thinned_bytes(self) -> Option<u64> {
        let small_disk_bytes = MIN_FREE_BYTES.min(self.share_bytes(SMALL_DISK_THINNING_PERCENT));
        if self.available_bytes >= small_disk_bytes.max(self.share_bytes(THINNING_PERCENT)) {
            return None;
        }

        if self.is_full() {
            Some(self.share_bytes(1).min(LAST_RESORT_BYTES))
        } else {
            Some(self.share_bytes(1))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_disk_gets_a_warning_before_it_is_thinned() {
        const GB: u64 = 1_000_000_000;
        let reactions = [101, 99, 49, 9].map(|free| {
            let level = FillLevel {
                available_bytes: free * GB,
                used_bytes: (1000 - free) * GB,
            };
            (level.is_low(), level.min_thinned_bytes())
        });
        let expected = [
            (false, None),
            (true, None),
            (true, Some(10 * GB)),
            (true, Some(LAST_RESORT_BYTES)),
        ];
        assert_eq!(reactions, expected);
    }
}
