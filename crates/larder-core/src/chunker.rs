//! Content-defined chunking with FastCDC.
//!
//! Chunk boundaries depend on the bytes only, not on how they are split into writes. The boundaries
//! are a storage format: parameters and crate version are pinned, and golden vectors in the tests
//! guard them.

use crate::ChunkId;
use bytes::{Bytes, BytesMut};
use fastcdc::v2020::FastCDC;

/// The minimum chunk size in bytes. The last chunk of a file may be smaller.
pub const MIN_BYTES: usize = 64 * 1024;
/// The target average chunk size in bytes.
pub const AVG_BYTES: usize = 256 * 1024;
/// The maximum chunk size in bytes.
pub const MAX_BYTES: usize = 1024 * 1024;

/// Returns the length of the first chunk of `bytes`.
///
/// The result is final if `bytes` holds [`MAX_BYTES`] bytes or reaches the end of the file. With
/// fewer bytes, the result may be the length of `bytes` although the chunk continues.
pub fn first_chunk_len(bytes: &[u8]) -> usize {
    if bytes.len() <= MIN_BYTES {
        return bytes.len();
    }
    let window = &bytes[..bytes.len().min(MAX_BYTES)];
    let mut cdc = FastCDC::new(window, MIN_BYTES, AVG_BYTES, MAX_BYTES);
    cdc.next().map_or(window.len(), |chunk| chunk.length)
}

/// Splits a stream of writes into chunks.
///
/// # Examples
/// ```rust
/// use larder_core::{ChunkId, Chunker};
///
/// let content = b"0123456789".repeat(300_000);
/// let mut chunker = Chunker::new();
/// let mut copy = Vec::new();
/// for part in content.chunks(100_000) {
///     chunker.push(part);
///     while let Some((id, body)) = chunker.next_chunk() {
///         assert_eq!(id, ChunkId::from_body(&body));
///         copy.extend_from_slice(&body); // store the chunk here
///     }
/// }
/// while let Some((_, body)) = chunker.finish() {
///     copy.extend_from_slice(&body);
/// }
/// assert!(copy == content);
/// ```
#[derive(Debug, Default)]
pub struct Chunker {
    pending: BytesMut,
}

impl Chunker {
    /// Creates a chunker for a stream that starts at a chunk boundary.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends bytes to the stream. To keep memory at 1 MiB plus this write, call
    /// [`Chunker::next_chunk`] afterwards until it returns `None`.
    pub fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the next complete chunk and its id, or `None` if more bytes are needed.
    pub fn next_chunk(&mut self) -> Option<(ChunkId, Bytes)> {
        if self.pending.len() < MAX_BYTES {
            return None;
        }
        Some(self.split())
    }

    /// Drains the end of the stream. Each call returns one remaining chunk, then `None`.
    pub fn finish(&mut self) -> Option<(ChunkId, Bytes)> {
        if self.pending.is_empty() {
            return None;
        }
        Some(self.split())
    }

    fn split(&mut self) -> (ChunkId, Bytes) {
        let body = self
            .pending
            .split_to(first_chunk_len(&self.pending))
            .freeze();
        (ChunkId::from_body(&body), body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SplitMix64 (Steele, Lea, Flood 2014). Written out here because the golden input must not
    /// depend on a crate.
    fn noise(len: usize) -> Vec<u8> {
        let mut state = 0u64;
        let next = std::iter::repeat_with(|| {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut z = state;
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            z ^ (z >> 31)
        });
        next.take(len / 8).flat_map(u64::to_le_bytes).collect()
    }

    fn chunks(bytes: &[u8], write_len: usize) -> Vec<(ChunkId, Bytes)> {
        let mut chunker = Chunker::new();
        let mut out = Vec::new();
        for part in bytes.chunks(write_len) {
            chunker.push(part);
            out.extend(std::iter::from_fn(|| chunker.next_chunk()));
        }
        out.extend(std::iter::from_fn(|| chunker.finish()));
        out
    }

    #[test]
    fn boundaries_match_golden_vectors() {
        let lengths: Vec<usize> = chunks(&noise(4 << 20), 1 << 20)
            .iter()
            .map(|(_, body)| body.len())
            .collect();
        assert_eq!(lengths, GOLDEN);
        let zeros: Vec<usize> = chunks(&vec![0; 3 << 20], 1 << 20)
            .iter()
            .map(|(_, body)| body.len())
            .collect();
        assert_eq!(zeros, [MAX_BYTES; 3]);
    }

    const GOLDEN: [usize; 17] = [
        263_641, 459_576, 320_113, 418_623, 98_103, 172_460, 443_813, 175_474, 255_295, 133_096,
        283_577, 276_396, 76_725, 318_851, 100_302, 303_247, 95_012,
    ];

    #[test]
    fn boundaries_do_not_depend_on_write_size() {
        let bytes = noise(5 << 20);
        let whole = chunks(&bytes, bytes.len());
        for write_len in [4096, 65_537, 1 << 20] {
            assert_eq!(chunks(&bytes, write_len), whole, "writes of {write_len}");
        }
        assert_eq!(
            whole
                .iter()
                .flat_map(|(_, body)| body.iter().copied())
                .collect::<Vec<u8>>(),
            bytes
        );
    }

    #[test]
    fn a_changed_byte_changes_few_chunks() {
        let mut bytes = noise(8 << 20);
        let before: Vec<ChunkId> = chunks(&bytes, 1 << 20).iter().map(|(id, _)| *id).collect();
        bytes[4 << 20] ^= 1;
        let new = chunks(&bytes, 1 << 20)
            .iter()
            .filter(|(id, _)| !before.contains(id))
            .count();
        assert!((1..=3).contains(&new), "{new} new chunks");
    }
}
