//! Divides what a small read needs into slices of chunks. See [`larder_policy::slicing`].
//!
//! The planner, the waiting reads and the fetch buffer treat a slice like a small chunk, under an
//! id of its own (its *key*). Slices stay in memory, so they never make a file count as cached.

use bytes::Bytes;
use larder_core::{ChunkId, NodeId};
use larder_device_proto::{ChunkSlice, MAX_CHUNK_BYTES, SLICE_BYTES};
use larder_policy::plan::Planner;
use larder_policy::slicing::max_sliced_bytes;
use std::collections::HashMap;
use std::ops::Range;

/// [`RequestedSlices`] drops its finished entries whenever it has grown by this many.
const CLEANUP_INTERVAL: usize = 1024;

/// Returns the key of a slice. No chunk can have this id, because chunks are hashed without a key.
pub(super) fn key(slice: &ChunkSlice) -> ChunkId {
    let position = u64::from(slice.chunk_bytes) << 8 | u64::from(slice.index);
    ChunkId(blake3::keyed_hash(&slice.chunk.0, &position.to_le_bytes()).into())
}

/// A non-empty range of bytes within a chunk.
#[derive(Clone)]
pub(crate) struct ChunkPart {
    pub(crate) chunk: ChunkId,
    pub(crate) chunk_bytes: u32,
    pub(crate) range: Range<usize>,
}

impl ChunkPart {
    fn slices_in(&self, range: &Range<usize>) -> impl Iterator<Item = ChunkSlice> + use<> {
        let Self {
            chunk, chunk_bytes, ..
        } = *self;
        let indexes = range.start / SLICE_BYTES..range.end.div_ceil(SLICE_BYTES);
        indexes.map(move |index| ChunkSlice {
            chunk,
            chunk_bytes,
            index: index as u8,
        })
    }

    /// Returns the part's bytes, or `None` unless `find` has the data for each of its keys.
    pub(crate) fn assemble(&self, find: impl Fn(&ChunkId) -> Option<Bytes>) -> Option<Vec<Bytes>> {
        let mut pieces = Vec::new();
        for slice in self.slices_in(&self.range) {
            let data = find(&key(&slice))?;
            let offset = slice.range().start;
            let end = data.len().min(self.range.end - offset);
            pieces.push(data.slice(self.range.start.saturating_sub(offset)..end));
        }
        Some(pieces)
    }

    /// Returns true if the whole chunk should be fetched instead of slices.
    fn needs_whole_chunk(&self, is_known: impl Fn(&ChunkId) -> bool) -> bool {
        let max_bytes = max_sliced_bytes(self.chunk_bytes);
        let chunk_bytes = self.chunk_bytes as usize;
        if self.range.len() > max_bytes || chunk_bytes > MAX_CHUNK_BYTES || is_known(&self.chunk) {
            return true;
        }

        let mut sliced_bytes = 0;
        for slice in self.slices_in(&(0..chunk_bytes)) {
            let range = slice.range();
            let is_needed = range.start < self.range.end && self.range.start < range.end;
            if is_needed || is_known(&key(&slice)) {
                sliced_bytes += range.len();
            }
        }
        sliced_bytes > max_bytes
    }
}

/// Replaces the chunks of `parts` in `chunks` with the keys of slices, where that is worthwhile,
/// and returns those slices. `is_known` says whether a chunk or key is in memory or on its way.
pub(super) fn replace_with_slices(
    chunks: &mut Vec<(ChunkId, u32)>,
    parts: &[ChunkPart],
    is_known: impl Fn(&ChunkId) -> bool,
) -> Vec<ChunkSlice> {
    let mut slices = Vec::new();
    for part in parts {
        let is_repeated = parts
            .iter()
            .filter(|other| other.chunk == part.chunk)
            .count()
            > 1;
        if is_repeated || part.needs_whole_chunk(&is_known) {
            continue;
        }

        chunks.retain(|(id, _)| *id != part.chunk);
        for slice in part.slices_in(&part.range) {
            chunks.push((key(&slice), slice.range().len() as u32));
            slices.push(slice);
        }
    }
    slices
}

/// Reverses [`replace_with_slices`].
pub(super) fn replace_with_chunks(chunks: &mut Vec<(ChunkId, u32)>, slices: Vec<ChunkSlice>) {
    for slice in slices {
        let key = key(&slice);
        chunks.retain(|(id, _)| *id != key && *id != slice.chunk);
        chunks.push((slice.chunk, slice.chunk_bytes));
    }
}

/// The slices behind the keys in the planner.
#[derive(Default)]
pub(super) struct RequestedSlices {
    by_key: HashMap<ChunkId, ChunkSlice>,
    len_after_cleanup: usize,
    /// The last file of which the server had no slices, for example because a device hosts it.
    pub(super) unsliceable_file: Option<NodeId>,
}

impl RequestedSlices {
    /// Adds the slices of a job that is about to be passed to `planner`.
    pub(super) fn add(&mut self, slices: &[ChunkSlice], planner: &Planner) {
        if self.by_key.len() >= self.len_after_cleanup + CLEANUP_INTERVAL {
            self.by_key.retain(|key, _| planner.is_wanted(key));
            self.len_after_cleanup = self.by_key.len();
        }
        self.by_key
            .extend(slices.iter().map(|slice| (key(slice), *slice)));
    }

    /// Returns the slice with this key, or `None` for the id of a chunk.
    pub(super) fn get(&self, id: &ChunkId) -> Option<ChunkSlice> {
        self.by_key.get(id).copied()
    }
}
