//! Caches the CRC-32 of files for archives. A resumed download needs the checksums of all files,
//! including files that the client already has. Without this cache, the server would have to read
//! those files again.

use parking_lot::Mutex;
use std::collections::HashMap;

/// The maximum number of cached checksums, which is more than one archive needs. The cache is
/// cleared when it overflows.
const MAX_ENTRIES: usize = 1 << 17;

/// Identifies a file's content by its entity tag, parsed as a number.
pub(super) type ContentId = u128;

/// The CRC-32 of a prefix of a file's content.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PartialCrc {
    /// The length of the prefix.
    pub(super) prefix_bytes: u64,
    /// The CRC-32 of the prefix.
    pub(super) crc: u32,
}

/// A cache of checksums for file contents that have been sent in archives.
#[derive(Debug, Default)]
pub struct ChecksumCache(Mutex<HashMap<ContentId, PartialCrc>>);

impl ChecksumCache {
    /// Returns the cached checksum of the content's prefix. The prefix is empty if nothing is
    /// cached.
    pub(super) fn get(&self, content: ContentId) -> PartialCrc {
        self.0.lock().get(&content).copied().unwrap_or_default()
    }

    /// Caches a checksum, unless one for a longer prefix is already cached.
    pub(super) fn insert(&self, content: ContentId, sum: PartialCrc) {
        let mut cache = self.0.lock();
        if cache.len() >= MAX_ENTRIES && !cache.contains_key(&content) {
            cache.clear();
        }
        let cached = cache.entry(content).or_default();
        if cached.prefix_bytes < sum.prefix_bytes {
            *cached = sum;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_checksum_of_the_longest_prefix() {
        let sums = ChecksumCache::default();
        let sum = |prefix_bytes| PartialCrc {
            prefix_bytes,
            crc: prefix_bytes as u32,
        };
        for bytes in [5, 9, 3] {
            sums.insert(1, sum(bytes));
        }
        assert_eq!((sums.get(1), sums.get(2)), (sum(9), PartialCrc::default()));
    }

    #[test]
    fn memory_is_bounded() {
        let sums = ChecksumCache::default();
        (0..3 * MAX_ENTRIES as u128).for_each(|content| {
            sums.insert(
                content,
                PartialCrc {
                    prefix_bytes: 1,
                    crc: 0,
                },
            )
        });
        assert!(sums.0.lock().len() <= MAX_ENTRIES);
    }
}
