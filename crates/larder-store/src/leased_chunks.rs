//! Tracks the chunks that leases protect, in bounded memory.
//!
//! Chunks are identified by the first eight bytes of their ids. A rare collision only keeps a chunk
//! longer than necessary. One file can have 64 million chunks, so large leases share a bitmap
//! instead of listing their chunks. The bitmap's false positive rate is 6% with 8 million chunks
//! and 39% with 64 million.

use std::collections::{HashMap, HashSet};

/// The maximum number of chunks tracked individually per lease. This takes 1.2 MB and corresponds
/// to a 25 GB file.
const MAX_LISTED_CHUNKS: usize = 100_000;
/// The size of the bitmap in bits (16 MiB).
const BITMAP_BITS: u64 = 1 << 27;

/// The chunks of all leases of a store. Leases are identified by numbers.
#[derive(Debug, Default)]
pub(crate) struct LeasedChunks {
    /// The chunk id prefixes of each lease, by lease number.
    listed: HashMap<u64, HashSet<u64>>,
    /// During a sweep, the chunks of leases released since it began.
    released_during_sweep: Option<HashSet<u64>>,
    /// The leases with too many chunks to list them.
    large_leases: HashSet<u64>,
    /// The bitmap for the chunks of large leases. It also takes the chunks of leases released
    /// during a sweep, once there are too many to list. Empty when unused.
    bitmap: Vec<u64>,
    /// How many times chunks may have lost their protection.
    release_count: u64,
}

impl LeasedChunks {
    /// Adds a chunk to a lease.
    pub(crate) fn add(&mut self, lease: u64, chunk: u64) {
        if self.large_leases.contains(&lease) {
            return self.set_bit(chunk);
        }
        let listed = self.listed.entry(lease).or_default();
        listed.insert(chunk);
        if listed.len() > MAX_LISTED_CHUNKS {
            let chunks = std::mem::take(listed);
            self.large_leases.insert(lease);
            for chunk in chunks {
                self.set_bit(chunk);
            }
        }
    }

    /// Returns true if a lease has the chunk, or had it since the sweep began.
    pub(crate) fn contains(&self, chunk: u64) -> bool {
        let (word, bit) = bit_position(chunk);
        if self.bitmap.get(word).is_some_and(|bits| bits & bit != 0) {
            return true;
        }
        if let Some(released) = &self.released_during_sweep
            && released.contains(&chunk)
        {
            return true;
        }
        self.listed.values().any(|listed| listed.contains(&chunk))
    }

    /// Removes a lease. Returns true if it had chunks.
    pub(crate) fn release(&mut self, lease: u64) -> bool {
        let chunks = self.listed.remove(&lease).unwrap_or_default();
        let was_large = self.large_leases.remove(&lease);
        let had_chunks = was_large || !chunks.is_empty();

        if let Some(released_during_sweep) = &mut self.released_during_sweep {
            released_during_sweep.extend(chunks);
            if released_during_sweep.len() > MAX_LISTED_CHUNKS {
                for chunk in std::mem::take(released_during_sweep) {
                    self.set_bit(chunk);
                }
            }
        }

        self.free_unused_bitmap();
        if had_chunks {
            self.release_count += 1;
        }
        had_chunks
    }

    /// Returns how many times chunks may have lost their protection.
    pub(crate) fn release_count(&self) -> u64 {
        self.release_count
    }

    /// Keeps protecting the chunks of leases released from now on, until
    /// [`LeasedChunks::end_sweep`].
    pub(crate) fn begin_sweep(&mut self) {
        self.released_during_sweep = Some(HashSet::new());
    }

    /// Forgets the chunks of released leases.
    pub(crate) fn end_sweep(&mut self) {
        let released = self.released_during_sweep.take().unwrap_or_default();
        if !released.is_empty() || !self.bitmap.is_empty() {
            self.release_count += 1;
        }
        self.free_unused_bitmap();
    }

    fn set_bit(&mut self, chunk: u64) {
        if self.bitmap.is_empty() {
            self.bitmap = vec![0; (BITMAP_BITS / u64::from(u64::BITS)) as usize];
        }
        let (word, bit) = bit_position(chunk);
        self.bitmap[word] |= bit;
    }

    /// Frees the bitmap if it is no longer needed.
    fn free_unused_bitmap(&mut self) {
        if self.large_leases.is_empty() && self.released_during_sweep.is_none() {
            self.bitmap = Vec::new();
        }
    }
}

/// Returns the word index and bit mask for a chunk. Ids are hashes, so they are evenly distributed.
fn bit_position(chunk: u64) -> (usize, u64) {
    let number = chunk % BITMAP_BITS;
    (
        (number / u64::from(u64::BITS)) as usize,
        1 << (number % u64::from(u64::BITS)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a fake chunk id prefix for `number`. The results are evenly distributed, like real
    /// hashes.
    fn chunk(number: usize) -> u64 {
        (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    #[test]
    fn chunks_are_protected_until_their_lease_and_the_sweep_end() {
        for count in [
            1,
            MAX_LISTED_CHUNKS,
            MAX_LISTED_CHUNKS + 1,
            2 * MAX_LISTED_CHUNKS,
        ] {
            let mut leased = LeasedChunks::default();
            let has_all =
                |leased: &LeasedChunks| (0..count).all(|number| leased.contains(chunk(number)));
            (0..count).for_each(|number| leased.add(1, chunk(number)));
            assert!(has_all(&leased));
            assert!(leased.release(1) && !leased.release(2));
            assert!(!(0..count).any(|number| leased.contains(chunk(number))));

            (0..count).for_each(|number| leased.add(3, chunk(number)));
            leased.begin_sweep();
            assert!(leased.release(3) && has_all(&leased));
            leased.end_sweep();
            assert!(!(0..count).any(|number| leased.contains(chunk(number))));
            assert!(leased.bitmap.is_empty());
        }
    }

    #[test]
    #[ignore = "slow; tests/run runs it"]
    fn retired_chunks_of_many_leases_take_bounded_memory() {
        let mut leased = LeasedChunks::default();
        leased.begin_sweep();
        let count = 3 * MAX_LISTED_CHUNKS;
        for number in 0..count {
            leased.add(number as u64, chunk(number));
            assert!(leased.release(number as u64));
        }
        assert!((0..count).all(|number| leased.contains(chunk(number))));
        assert!(
            leased
                .released_during_sweep
                .as_ref()
                .is_some_and(|retired| retired.len() <= MAX_LISTED_CHUNKS)
        );
    }
}
