//! Slices of chunks, which can be verified without the rest of their chunk.
//!
//! A chunk id is the root of a BLAKE3 tree, and each aligned run of [`SLICE_BYTES`] is a subtree.
//! The *proof* of a slice lists the chaining values of the other subtrees on its way to the root.
//! Source: "BLAKE3: one function, fast everywhere", § 2.1 and § 6.4.

use crate::MAX_CHUNK_BYTES;
use blake3::hazmat::{self, ChainingValue, HasherExt, Mode};
use bytes::Bytes;
use larder_core::ChunkId;
use std::ops::Range;

/// The size of a slice, except for the last one of a chunk. A proof adds at most 192 bytes.
pub const SLICE_BYTES: usize = 16 << 10;
const _: () = assert!(MAX_CHUNK_BYTES / SLICE_BYTES < u8::MAX as usize);

/// Identifies a slice of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkSlice {
    /// The chunk.
    pub chunk: ChunkId,
    /// The length of the chunk, which determines the shape of its tree.
    pub chunk_bytes: u32,
    /// The number of slices before this one.
    pub index: u8,
}

impl ChunkSlice {
    /// Returns the slice's bytes within its chunk. The range is empty beyond the chunk's end.
    pub fn range(&self) -> Range<usize> {
        slice_range(self.index.into(), self.chunk_bytes as usize)
    }

    /// Verifies the output of [`SliceProver::prove`], and returns the slice's data. Returns `None`
    /// unless the data is at this place in this chunk.
    pub fn verify(&self, payload: &Bytes) -> Option<Bytes> {
        let index = usize::from(self.index);
        let siblings = siblings(index, (self.chunk_bytes as usize).div_ceil(SLICE_BYTES))?;
        let (proof, data) = payload.split_at_checked(siblings.len() * blake3::OUT_LEN)?;
        if data.len() != self.range().len() {
            return None;
        }

        let mut value = hash_slice(index, data);
        let (others, _) = proof.as_chunks();
        for (level, (sibling, other)) in siblings.iter().zip(others).enumerate().rev() {
            let (left, right) = if sibling.start < index {
                (other, &value)
            } else {
                (&value, other)
            };
            value = match level {
                0 => hazmat::merge_subtrees_root(left, right, Mode::Hash).into(),
                _ => hazmat::merge_subtrees_non_root(left, right, Mode::Hash),
            };
        }
        (value == self.chunk.0).then(|| payload.slice(proof.len()..))
    }
}

/// Cuts slices out of one chunk, which it hashes only once.
pub struct SliceProver {
    body: Bytes,
    slice_values: Vec<ChainingValue>,
}

impl SliceProver {
    /// Hashes the chunk `body`.
    pub fn new(body: Bytes) -> Self {
        let slices = body.chunks(SLICE_BYTES).enumerate();
        let slice_values = slices
            .map(|(index, data)| hash_slice(index, data))
            .collect();
        Self { body, slice_values }
    }

    /// Returns the proof of a slice, followed by its data. Returns `None` if there is no such
    /// slice, or if it would be the whole chunk.
    pub fn prove(&self, index: u8) -> Option<Bytes> {
        let mut payload = Vec::new();
        for sibling in siblings(index.into(), self.slice_values.len())? {
            payload.extend_from_slice(&self.hash_subtree(sibling));
        }
        payload.extend_from_slice(&self.body[slice_range(index.into(), self.body.len())]);
        Some(payload.into())
    }

    fn hash_subtree(&self, slices: Range<usize>) -> ChainingValue {
        if slices.len() == 1 {
            return self.slice_values[slices.start];
        }
        let [left, right] = children(slices).map(|child| self.hash_subtree(child));
        hazmat::merge_subtrees_non_root(&left, &right, Mode::Hash)
    }
}

fn slice_range(index: usize, chunk_bytes: usize) -> Range<usize> {
    index * SLICE_BYTES..chunk_bytes.min((index + 1) * SLICE_BYTES)
}

fn hash_slice(index: usize, data: &[u8]) -> ChainingValue {
    blake3::Hasher::new()
        .set_input_offset((index * SLICE_BYTES) as u64)
        .update(data)
        .finalize_non_root()
}

/// Splits a subtree of several slices. The left child gets the largest possible power of two.
fn children(slices: Range<usize>) -> [Range<usize>; 2] {
    let middle = slices.start + slices.len().next_power_of_two() / 2;
    [slices.start..middle, middle..slices.end]
}

/// Returns the subtrees beside the path from the root down to a slice, in that order.
fn siblings(index: usize, slice_count: usize) -> Option<Vec<Range<usize>>> {
    if index >= slice_count || slice_count == 1 {
        return None;
    }

    let mut siblings = Vec::new();
    let mut subtree = 0..slice_count;
    while subtree.len() > 1 {
        let [left, right] = children(subtree);
        let (own, other) = if index < left.end {
            (left, right)
        } else {
            (right, left)
        };
        siblings.push(other);
        subtree = own;
    }
    Some(siblings)
}

/// Checks that no payload causes a panic, and that a payload is accepted only if it is unchanged.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let [index, a, b, c, d, ref damage @ ..] = *input else {
        return;
    };
    let mut slice = ChunkSlice {
        chunk: ChunkId::HOLE,
        chunk_bytes: u32::from_le_bytes([a, b, c, d]),
        index,
    };
    assert_eq!(slice.verify(&Bytes::copy_from_slice(damage)), None);

    slice.chunk_bytes %= 5 * SLICE_BYTES as u32;
    slice.index %= 5;
    let body = Bytes::from(vec![a; slice.chunk_bytes as usize]);
    slice.chunk = ChunkId::from_body(&body);
    let Some(genuine) = SliceProver::new(body).prove(slice.index) else {
        return;
    };
    let mut payload = genuine.to_vec();
    for (byte, flipped_bits) in payload.iter_mut().zip(damage) {
        *byte ^= flipped_bits;
    }
    assert_eq!(payload == genuine, slice.verify(&payload.into()).is_some());
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::Random;

    fn slice_of(body: &[u8], index: u8) -> ChunkSlice {
        ChunkSlice {
            chunk: ChunkId::from_body(body),
            chunk_bytes: body.len() as u32,
            index,
        }
    }

    #[test]
    fn every_slice_of_every_tree_is_verified_by_the_chunk_id() {
        let data = Bytes::from(Random::new(1).bytes(MAX_CHUNK_BYTES));
        for count in 2..=64_u8 {
            let last_bytes = [1, SLICE_BYTES, 1025][usize::from(count % 3)];
            let body = data.slice(..usize::from(count - 1) * SLICE_BYTES + last_bytes);
            let prover = SliceProver::new(body.clone());
            let mut slice = slice_of(&body, 0);
            while let Some(payload) = prover.prove(slice.index) {
                assert!(slice.verify(&payload) == Some(body.slice(slice.range())));
                slice.index += 1;
            }
            assert_eq!(slice.index, count);
        }
    }

    #[test]
    fn a_forged_slice_or_proof_is_rejected() {
        let body = Bytes::from(Random::new(1).bytes(100_000));
        let slice = slice_of(&body, 2);
        let prover = SliceProver::new(body);
        let [genuine, neighbor] = [2, 3].map(|index| prover.prove(index).expect("it exists"));

        let extended = [&genuine[..], b"x"].concat().into();
        let mut forgeries = vec![neighbor, extended, genuine.slice(1..), Bytes::new()];
        for at in (0..200).chain([genuine.len() - 1]) {
            let mut payload = genuine.to_vec();
            payload[at] ^= 1;
            forgeries.push(payload.into());
        }
        assert!(
            forgeries
                .iter()
                .all(|payload| slice.verify(payload).is_none())
        );
    }

    #[test]
    fn random_payloads_cause_no_panic() {
        let mut random = Random::new(1);
        for len in 0..500 {
            fuzz_check(&random.bytes(len));
        }
    }
}
