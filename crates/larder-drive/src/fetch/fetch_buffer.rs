//! Buffers fetched chunks until they are read.
//!
//! The drive's chunk cache is unsuitable for this. When full, it first evicts chunks that have
//! never been used, which are exactly the chunks that were read ahead.

use bytes::Bytes;
use larder_core::ChunkId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};

/// Buffer capacity in bytes, enough for the read-ahead of four sequential readers. The oldest
/// chunks are evicted first and must then be read from disk.
const CAPACITY_BYTES: usize = 32 << 20;
/// Buffer capacity in chunks, which bounds the overhead of tiny files.
const MAX_CHUNKS: usize = 16_384;
/// Number of fully read chunks to retain. They serve reads that found a chunk missing just before
/// it arrived.
const MAX_CONSUMED_CHUNKS: usize = 8;

/// What became of the prefetched chunks since startup. Bytes that are neither
/// used nor wasted are still in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefetchCounts {
    /// Bytes received.
    pub received_bytes: u64,
    /// Bytes that turned out to be needed.
    pub used_bytes: u64,
    /// Bytes that were dropped without having been read.
    pub wasted_bytes: u64,
}

/// Chunks that have arrived and that readers still need.
#[derive(Default)]
pub(super) struct FetchBuffer(Mutex<BufferState>);

#[derive(Default)]
struct BufferState {
    buffered: BufferedChunks,
    /// Chunks that are not stored yet: about 1 MiB per call, plus `used_prefetches`. They already
    /// count as local, because an application may have read them.
    unstored: HashMap<ChunkId, Bytes>,
    /// Chunks of files that nobody has opened yet. They have their own capacity, so that they never
    /// displace the read-ahead of an open file.
    prefetches: BufferedChunks,
    /// Prefetched chunks that have been read, and now have to be stored.
    used_prefetches: Vec<(ChunkId, Bytes)>,
    /// Slices of chunks, by key. They are never stored.
    slices: BufferedChunks,
    prefetched_bytes: u64,
    used_bytes: u64,
}

#[derive(Default)]
struct BufferedChunks {
    chunks: HashMap<ChunkId, Chunk>,
    by_sequence: BTreeMap<u64, ChunkId>,
    /// Chunks that no reader needs any more, the oldest first.
    consumed: VecDeque<ChunkId>,
    bytes: usize,
    next_sequence: u64,
}

struct Chunk {
    body: Bytes,
    sequence: u64,
    unread_bytes: usize,
}

impl FetchBuffer {
    /// Adds a chunk of which readers still need `unread_bytes`. Pass `usize::MAX` to keep the chunk
    /// until it is evicted for space.
    pub(super) fn add(&self, id: &ChunkId, body: &Bytes, unread_bytes: usize) {
        self.0.lock().buffered.add(id, body, unread_bytes);
    }

    /// Returns a chunk and marks up to `bytes` of it as read. For a prefetched chunk, call
    /// [`FetchBuffer::use_prefetched`] first.
    pub(super) fn take(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        let mut state = self.0.lock();
        // Also check the unstored chunks, because the buffer may have evicted a chunk that is still
        // waiting for its batch to be stored. That wait can be long if the server stalls.
        state
            .buffered
            .take(id, bytes)
            .or_else(|| state.unstored.get(id).cloned())
            .or_else(|| state.slices.get(id))
    }

    pub(super) fn contains(&self, id: &ChunkId) -> bool {
        let state = self.0.lock();
        state.buffered.chunks.contains_key(id)
            || state.unstored.contains_key(id)
            || state.prefetches.chunks.contains_key(id)
            || state.slices.chunks.contains_key(id)
    }

    /// Returns a chunk without marking it as read or used.
    pub(super) fn peek(&self, id: &ChunkId) -> Option<Bytes> {
        let state = self.0.lock();
        state.prefetches.get(id).or_else(|| state.buffered.get(id))
    }

    /// Keeps a slice until it is evicted for space.
    pub(super) fn add_slice(&self, key: &ChunkId, data: &Bytes) {
        self.0.lock().slices.add(key, data, usize::MAX);
    }

    /// Retains a chunk, regardless of capacity, until [`FetchBuffer::remove_unstored`] is
    /// called.
    pub(super) fn insert_unstored(&self, id: ChunkId, body: Bytes) {
        let mut state = self.0.lock();
        state.prefetches.remove(&id);
        state.unstored.insert(id, body);
    }

    pub(super) fn remove_unstored(&self, id: &ChunkId) {
        self.0.lock().unstored.remove(id);
    }

    /// Returns the chunks that have arrived and are not stored yet.
    pub(super) fn unstored(&self) -> Vec<ChunkId> {
        self.0.lock().unstored.keys().copied().collect()
    }

    /// Adds a prefetched chunk.
    pub(super) fn add_prefetched(&self, id: &ChunkId, body: &Bytes) {
        let mut state = self.0.lock();
        state.prefetched_bytes += body.len() as u64;
        state.prefetches.add(id, body, usize::MAX);
    }

    /// Counts a prefetched chunk that was already needed when it arrived.
    pub(super) fn count_awaited_prefetch(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.prefetched_bytes += bytes as u64;
        state.used_bytes += bytes as u64;
    }

    pub(super) fn is_prefetched(&self, id: &ChunkId) -> bool {
        self.0.lock().prefetches.chunks.contains_key(id)
    }

    /// Turns a prefetched chunk into an ordinary unstored chunk. Returns false if the chunk is not
    /// among the unread prefetched chunks.
    pub(super) fn use_prefetched(&self, id: &ChunkId) -> bool {
        let mut state = self.0.lock();
        let Some(body) = state.prefetches.remove(id) else {
            return false;
        };
        state.used_bytes += body.len() as u64;
        state.buffered.add(id, &body, body.len());
        state.unstored.insert(*id, body.clone());
        state.used_prefetches.push((*id, body));
        true
    }

    /// Returns the prefetched chunks that were used since the last call. The caller stores them,
    /// and then calls [`FetchBuffer::remove_unstored`].
    pub(super) fn take_used_prefetches(&self) -> Vec<(ChunkId, Bytes)> {
        std::mem::take(&mut self.0.lock().used_prefetches)
    }

    /// Frees the memory of all slices and unused prefetched chunks.
    pub(super) fn drop_prefetches(&self) {
        let mut state = self.0.lock();
        state.prefetches = BufferedChunks::default();
        state.slices = BufferedChunks::default();
    }

    pub(super) fn counts(&self) -> PrefetchCounts {
        let state = self.0.lock();
        let wasted_bytes =
            state.prefetched_bytes - state.used_bytes - state.prefetches.bytes as u64;
        PrefetchCounts {
            received_bytes: state.prefetched_bytes,
            used_bytes: state.used_bytes,
            wasted_bytes,
        }
    }
}

impl BufferedChunks {
    fn add(&mut self, id: &ChunkId, body: &Bytes, unread_bytes: usize) {
        if self.chunks.contains_key(id) {
            return;
        }
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.bytes += body.len();
        self.by_sequence.insert(sequence, *id);
        self.chunks.insert(
            *id,
            Chunk {
                body: body.clone(),
                sequence,
                unread_bytes,
            },
        );
        while (self.bytes > CAPACITY_BYTES || self.chunks.len() > MAX_CHUNKS)
            && let Some((_, oldest)) = self.by_sequence.pop_first()
        {
            self.remove(&oldest);
        }
        if unread_bytes == 0 {
            self.mark_consumed(id);
        }
    }

    fn get(&self, id: &ChunkId) -> Option<Bytes> {
        Some(self.chunks.get(id)?.body.clone())
    }

    fn take(&mut self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        let chunk = self.chunks.get_mut(id)?;
        let body = chunk.body.clone();
        let was_unread = chunk.unread_bytes > 0;
        chunk.unread_bytes = chunk.unread_bytes.saturating_sub(bytes.min(body.len()));
        if was_unread && chunk.unread_bytes == 0 {
            self.mark_consumed(id);
        }
        Some(body)
    }

    fn mark_consumed(&mut self, id: &ChunkId) {
        self.consumed.push_back(*id);
        if self.consumed.len() > MAX_CONSUMED_CHUNKS
            && let Some(oldest) = self.consumed.pop_front()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, id: &ChunkId) -> Option<Bytes> {
        let chunk = self.chunks.remove(id)?;
        self.by_sequence.remove(&chunk.sequence);
        self.bytes -= chunk.body.len();
        Some(chunk.body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(number: usize, len: usize) -> (ChunkId, Bytes) {
        let body = vec![number as u8; len];
        (ChunkId::from_body(&number.to_le_bytes()), body.into())
    }

    #[test]
    fn keeps_chunks_until_they_are_fully_read() {
        let buffer = FetchBuffer::default();
        let chunks: Vec<_> = (0..100).map(|number| chunk(number, 1000)).collect();
        chunks
            .iter()
            .for_each(|(id, body)| buffer.add(id, body, body.len()));
        for (id, body) in &chunks {
            assert_eq!(buffer.take(id, 400).as_ref(), Some(body));
            assert_eq!(
                buffer.take(id, 600).as_ref(),
                Some(body),
                "the rest is read later"
            );
        }
        let is_buffered = |(id, _): &&(ChunkId, Bytes)| buffer.take(id, 0).is_some();
        assert_eq!(
            chunks.iter().filter(is_buffered).count(),
            MAX_CONSUMED_CHUNKS
        );
        assert_eq!(buffer.0.lock().buffered.bytes, MAX_CONSUMED_CHUNKS * 1000);
        (100..200)
            .map(|number| chunk(number, 1000))
            .for_each(|(id, body)| buffer.add(&id, &body, 0));
        assert_eq!(
            buffer.0.lock().buffered.bytes,
            MAX_CONSUMED_CHUNKS * 1000,
            "chunks that no reader needs are evicted first"
        );
    }

    #[test]
    fn keeps_unstorable_chunks_for_other_readers() {
        let buffer = FetchBuffer::default();
        let chunks: Vec<_> = (0..100).map(|number| chunk(number, 1000)).collect();
        chunks
            .iter()
            .for_each(|(id, body)| buffer.add(id, body, usize::MAX));
        for _ in 0..2 {
            assert!(
                chunks
                    .iter()
                    .all(|(id, body)| buffer.take(id, usize::MAX).as_ref() == Some(body))
            );
        }
    }

    #[test]
    fn prefetches_displace_only_prefetches_and_are_then_counted_as_wasted() {
        let buffer = FetchBuffer::default();
        let chunks: Vec<_> = (0..=40).map(|number| chunk(number, 1 << 20)).collect();
        buffer.add(&chunks[0].0, &chunks[0].1, 1 << 20);
        chunks[1..]
            .iter()
            .for_each(|(id, body)| buffer.add_prefetched(id, body));
        assert!(buffer.contains(&chunks[0].0));
        assert!(buffer.use_prefetched(&chunks[40].0) && !buffer.use_prefetched(&chunks[1].0));
        assert_eq!(
            buffer.counts(),
            PrefetchCounts {
                received_bytes: 40 << 20,
                used_bytes: 1 << 20,
                wasted_bytes: 8 << 20
            }
        );
        buffer.drop_prefetches();
        assert_eq!(buffer.counts().wasted_bytes, 39 << 20);
    }

    #[test]
    fn memory_for_unread_chunks_is_bounded() {
        let buffer = FetchBuffer::default();
        let chunks: Vec<_> = (0..40).map(|number| chunk(number, 1 << 20)).collect();
        chunks
            .iter()
            .for_each(|(id, body)| buffer.add(id, body, body.len()));
        let state = &buffer.0.lock().buffered;
        assert_eq!(
            (state.bytes, state.chunks.len(), state.by_sequence.len()),
            (CAPACITY_BYTES, 32, 32)
        );
        assert!(
            !state.chunks.contains_key(&chunks[7].0) && state.chunks.contains_key(&chunks[8].0)
        );
    }
}
