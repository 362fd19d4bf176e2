//! A compact representation of a set of chunks, at about one byte per chunk. The id space is split
//! into windows, each with its own Bloom filter.
//!
//! There are no false negatives. The false positive rate is 1.5% to 10%, and each salt produces
//! different false positives. A match therefore only suggests which peer to try, and must never be
//! taken as proof that a chunk exists.

use larder_core::ChunkId;

/// Maximum average number of chunks per window.
const CHUNKS_PER_WINDOW: usize = 100;
/// Maximum number of windows.
const MAX_WINDOWS: usize = 4096;
/// The size of each window's filter, in bits.
const FILTER_BITS: usize = 512;
const FILTER_BYTES: usize = FILTER_BITS / 8;
/// The number of bits that each chunk sets in its filter.
const HASHES: usize = 5;
const SALT_BYTES: usize = 16;

/// A Bloom filter over chunk ids.
#[derive(Clone)]
pub struct BloomFilter {
    salt: [u8; SALT_BYTES],
    /// One filter per window. The count is a power of two.
    filters: Vec<[u8; FILTER_BYTES]>,
}

impl BloomFilter {
    /// Maximum capacity in chunks, about 100 GiB of data. Beyond this, the false positive rate
    /// exceeds 10%.
    pub const MAX_CHUNKS: usize = MAX_WINDOWS * CHUNKS_PER_WINDOW;
    /// Maximum length of [`BloomFilter::to_bytes`].
    pub const MAX_BYTES: usize = SALT_BYTES + MAX_WINDOWS * FILTER_BYTES;

    /// Returns the number of windows for this many chunks: a power of two, from 1 to 4,096.
    pub fn windows_for(chunks: usize) -> usize {
        chunks
            .div_ceil(CHUNKS_PER_WINDOW)
            .clamp(1, MAX_WINDOWS)
            .next_power_of_two()
    }

    /// Creates an empty filter sized for `chunks` chunks. `salt` must be random.
    pub fn new(chunks: usize, salt: [u8; SALT_BYTES]) -> Self {
        Self {
            salt,
            filters: vec![[0; FILTER_BYTES]; Self::windows_for(chunks)],
        }
    }

    /// Creates a filter containing `ids`. `salt` must be random.
    pub fn from_ids(ids: &[ChunkId], salt: [u8; SALT_BYTES]) -> Self {
        let mut filter = Self::new(ids.len(), salt);
        ids.iter().for_each(|id| filter.insert(id));
        filter
    }

    /// Adds a chunk.
    pub fn insert(&mut self, id: &ChunkId) {
        let window = self.window(id);
        for bit in self.bits(id) {
            self.filters[window][bit / 8] |= 1 << (bit % 8);
        }
    }

    /// Returns true if the chunk may be in the set. False positives are possible.
    pub fn may_contain(&self, id: &ChunkId) -> bool {
        let filter = &self.filters[self.window(id)];
        self.bits(id)
            .iter()
            .all(|bit| filter[bit / 8] & (1 << (bit % 8)) != 0)
    }

    /// Returns the salt, followed by the filters.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.salt[..], self.filters.as_flattened()].concat()
    }

    /// Decodes the result of [`BloomFilter::to_bytes`]. Returns `None` if the length is invalid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (salt, filters) = bytes.split_first_chunk()?;
        let (filters, rest) = filters.as_chunks();
        let is_valid =
            rest.is_empty() && filters.len().is_power_of_two() && filters.len() <= MAX_WINDOWS;
        is_valid.then(|| Self {
            salt: *salt,
            filters: filters.to_vec(),
        })
    }

    /// Returns the index of a chunk's window, which is given by the leading bits of its id.
    fn window(&self, id: &ChunkId) -> usize {
        let prefix = u16::from_be_bytes([id.0[0], id.0[1]]);
        (usize::from(prefix) * self.filters.len()) >> u16::BITS
    }

    /// Returns the positions of the bits that a chunk sets in its filter. Each position is taken
    /// from 9 bits of `blake3(salt ‖ id)`.
    fn bits(&self, id: &ChunkId) -> [usize; HASHES] {
        let mut salted = [0; SALT_BYTES + size_of::<ChunkId>()];
        salted[..SALT_BYTES].copy_from_slice(&self.salt);
        salted[SALT_BYTES..].copy_from_slice(&id.0);
        let hash = ChunkId::from_body(&salted).0;
        let hash = u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
        let position_bits = FILTER_BITS.ilog2() as usize;
        std::array::from_fn(|index| (hash >> (position_bits * index)) as usize % FILTER_BITS)
    }
}

/// Checks that an accepted filter round-trips and works.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let Some(mut filter) = BloomFilter::from_bytes(input) else {
        return;
    };
    assert_eq!(filter.to_bytes(), input);

    filter.insert(&ChunkId([255; 32]));
    assert!(filter.may_contain(&ChunkId([255; 32])));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn decoding_never_panics_and_round_trips() {
        fuzz(&seeds("device_protocol/filter"), fuzz_check);
    }
}
