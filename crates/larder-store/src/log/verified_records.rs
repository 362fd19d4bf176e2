//! Remembers which chunk records have been written or verified against their ids since the store
//! was opened.
//!
//! When a chunk is served from the page cache, verifying it with BLAKE3 takes a third of the total
//! time, whereas CRC32C takes only a tenth. A record that was already verified or written is
//! therefore checked only against its CRC32C, which still detects later damage.

use super::format::position::LogPosition;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of slots (512 KiB). A new position overwrites whatever is in its slot. This retains
/// nearly all records for 4 GiB of chunks, and two thirds of them for 16 GiB.
const SLOTS: usize = 1 << 16;

/// A direct-mapped table of record positions.
pub(crate) struct VerifiedRecords(Box<[AtomicU64]>);

impl VerifiedRecords {
    /// Creates an empty table.
    pub(crate) fn new() -> Self {
        // 0 marks an empty slot: no record has position 0.
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }

    /// Remembers the record at `position`.
    pub(crate) fn insert(&self, position: LogPosition) {
        self.slot(position).store(position.0, Ordering::Relaxed);
    }

    /// Returns true if the record at `position` is remembered.
    pub(crate) fn contains(&self, position: LogPosition) -> bool {
        self.slot(position).load(Ordering::Relaxed) == position.0
    }

    /// Returns the slot of `position` by Fibonacci hashing. The segment number is mixed in, because
    /// records of equal length have the same offsets in every segment. Source: Knuth, The Art of
    /// Computer Programming 3, § 6.4.
    fn slot(&self, position: LogPosition) -> &AtomicU64 {
        let hash = (position.0 ^ (position.0 >> 16)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let index_bits = SLOTS.ilog2();
        &self.0[(hash >> (u64::BITS - index_bits)) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_no_false_positives() {
        let verified = VerifiedRecords::new();
        // 255 records of 1 MiB in each segment.
        let positions = |step: u32| {
            (0..SLOTS as u32).map(move |n| LogPosition::new(1 + n / 255, 64 + n % 255 * step))
        };
        positions((1 << 20) + 64).for_each(|at| verified.insert(at));
        assert!(
            positions(1 << 20)
                .filter(|at| at.offset() != 64)
                .all(|at| !verified.contains(at))
        );
        let kept = positions((1 << 20) + 64)
            .filter(|at| verified.contains(*at))
            .count();
        assert!(kept > SLOTS / 2, "{kept}");
    }
}
