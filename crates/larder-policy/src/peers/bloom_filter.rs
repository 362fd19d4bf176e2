//! Describes a set of chunks in about one byte for each: Bloom filters, one for each window of ids.
//!
//! A summary never denies a chunk of its set. It claims 1.5 to 10 % of all others, too, and different ones
//! with each salt. So it only says whom to ask, and must never be taken as proof that a chunk exists.

use larder_core::ChunkId;

/// The most chunks in a window, on average.
const WINDOW_CHUNKS: usize = 100;
/// The most windows.
const WINDOWS_MAX: usize = 4096;
/// The size of the filter of a window.
const FILTER_BITS: usize = 512;
const FILTER_BYTES: usize = FILTER_BITS / 8;
/// The bits that a chunk sets in its filter.
const HASHES: usize = 5;
const SALT_BYTES: usize = 16;

/// A set of chunks that may claim too many.
#[derive(Clone)]
pub struct Summary {
    salt: [u8; SALT_BYTES],
    /// One for each window. Their number is a power of two.
    filters: Vec<[u8; FILTER_BYTES]>,
}

impl Summary {
    /// The most chunks for which a summary has room: 100 GiB. With more, it claims more than 10 % of others.
    pub const CHUNKS_MAX: usize = WINDOWS_MAX * WINDOW_CHUNKS;
    /// The greatest length of [`Summary::to_bytes`].
    pub const MAX_BYTES: usize = SALT_BYTES + WINDOWS_MAX * FILTER_BYTES;

    /// Returns the number of windows for this many chunks: a power of two, from 1 to 4,096.
    pub fn windows_for(chunks: usize) -> usize {
        chunks.div_ceil(WINDOW_CHUNKS).clamp(1, WINDOWS_MAX).next_power_of_two()
    }

    /// Creates an empty summary with room for this many chunks. `salt` has to be random.
    pub fn new(chunks: usize, salt: [u8; SALT_BYTES]) -> Self {
        Self { salt, filters: vec![[0; FILTER_BYTES]; Self::windows_for(chunks)] }
    }

    /// Creates the summary of `ids`. `salt` has to be random.
    pub fn from_ids(ids: &[ChunkId], salt: [u8; SALT_BYTES]) -> Self {
        let mut summary = Self::new(ids.len(), salt);
        ids.iter().for_each(|id| summary.insert(id));
        summary
    }

    /// Adds a chunk.
    pub fn insert(&mut self, id: &ChunkId) {
        let window = self.window(id);
        for bit in self.bits(id) {
            self.filters[window][bit / 8] |= 1 << (bit % 8);
        }
    }

    /// Returns true if the chunk was added, and for a few others.
    pub fn may_have(&self, id: &ChunkId) -> bool {
        let filter = &self.filters[self.window(id)];
        self.bits(id).iter().all(|bit| filter[bit / 8] & (1 << (bit % 8)) != 0)
    }

    /// Returns the salt, followed by the filters.
    pub fn to_bytes(&self) -> Vec<u8> {
        [&self.salt[..], self.filters.as_flattened()].concat()
    }

    /// Reads the result of [`Summary::to_bytes`]. Returns `None` for any other length.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (salt, filters) = bytes.split_first_chunk()?;
        let (filters, rest) = filters.as_chunks();
        let is_valid = rest.is_empty() && filters.len().is_power_of_two() && filters.len() <= WINDOWS_MAX;
        is_valid.then(|| Self { salt: *salt, filters: filters.to_vec() })
    }

    /// Returns the window of a chunk: the first bits of its id.
    fn window(&self, id: &ChunkId) -> usize {
        (usize::from(u16::from_be_bytes([id.0[0], id.0[1]])) * self.filters.len()) >> u16::BITS
    }

    /// Returns the bits of a chunk in its filter: 9 bits of `blake3(salt ‖ id)` for each.
    fn bits(&self, id: &ChunkId) -> [usize; HASHES] {
        let mut salted = [0; SALT_BYTES + size_of::<ChunkId>()];
        salted[..SALT_BYTES].copy_from_slice(&self.salt);
        salted[SALT_BYTES..].copy_from_slice(&id.0);
        let hash = ChunkId::from_body(&salted).0;
        let hash = u64::from_le_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
        std::array::from_fn(|k| (hash >> (FILTER_BITS.ilog2() as usize * k)) as usize % FILTER_BITS)
    }
}
