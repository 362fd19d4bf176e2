//! Remembers the CRC-32 of files for archives. A resumed download needs the checksums of all files, even of
//! files that the client has already. Without this memory, the server would read these files again.

use parking_lot::Mutex;
use std::collections::HashMap;

/// The most contents that are remembered: more than one archive has. One more, and all are forgotten.
const KEPT_MAX: usize = 1 << 17;

/// The identity of a content: its entity tag as a number.
pub(super) type ContentId = u128;

/// The CRC-32 of the first bytes of a content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartialCrc {
    /// The number of these bytes.
    pub(super) bytes: u64,
    /// Their CRC-32.
    pub(super) crc: u32,
}

/// The checksums of contents that were sent in archives.
#[derive(Debug, Default)]
pub struct Sums(Mutex<HashMap<ContentId, PartialCrc>>);

impl Sums {
    /// Returns the known checksum of a content, which covers its first bytes, or none.
    pub(super) fn get(&self, content: ContentId) -> PartialCrc {
        self.0.lock().get(&content).copied().unwrap_or_default()
    }

    /// Remembers a sum, unless that of more bytes is known.
    pub(super) fn insert(&self, content: ContentId, sum: PartialCrc) {
        let mut known = self.0.lock();
        if known.len() >= KEPT_MAX && !known.contains_key(&content) {
            known.clear();
        }
        let own = known.entry(content).or_default();
        if own.bytes < sum.bytes {
            *own = sum;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_known_part_of_a_content_is_kept() {
        let sums = Sums::default();
        let sum = |bytes| PartialCrc { bytes, crc: bytes as u32 };
        for bytes in [5, 9, 3] {
            sums.insert(1, sum(bytes));
        }
        assert_eq!((sums.get(1), sums.get(2)), (sum(9), PartialCrc::default()));
    }

    #[test]
    fn memory_for_sums_is_bounded() {
        let sums = Sums::default();
        (0..3 * KEPT_MAX as u128).for_each(|content| sums.insert(content, PartialCrc { bytes: 1, crc: 0 }));
        assert!(sums.0.lock().len() <= KEPT_MAX);
    }
}
