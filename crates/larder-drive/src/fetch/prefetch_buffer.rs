//! Buffers fetched chunks until they are read.
//!
//! The drive's chunk cache is unsuitable for this. When full, it first evicts chunks that have never been
//! used, which are exactly the prefetched chunks.

use bytes::Bytes;
use larder_core::ChunkId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};

/// Buffer capacity in bytes, enough for the readahead of four sequential readers. The oldest chunks are
/// evicted first and must then be read from disk.
const CAPACITY_BYTES: usize = 32 << 20;
/// Number of fully read chunks to retain. They serve reads that found a chunk missing just before it arrived.
const MAX_CONSUMED_CHUNKS: usize = 8;

/// Chunks that have arrived and that readers still need.
#[derive(Default)]
pub(super) struct PrefetchBuffer {
    buffered: Mutex<BufferedChunks>,
    /// Chunks that are not stored yet, about 1 MiB per call. They already count as local, because an
    /// application may have read them.
    unstored: Mutex<Vec<(ChunkId, Bytes)>>,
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

impl PrefetchBuffer {
    /// Adds a chunk of which readers still need `unread_bytes`. Pass `usize::MAX` to keep the chunk until it
    /// is evicted for space.
    pub(super) fn add(&self, id: &ChunkId, body: &Bytes, unread_bytes: usize) {
        let state = &mut *self.buffered.lock();
        if state.chunks.contains_key(id) {
            return;
        }
        let sequence = state.next_sequence;
        state.next_sequence += 1;
        state.bytes += body.len();
        state.by_sequence.insert(sequence, *id);
        state.chunks.insert(*id, Chunk { body: body.clone(), sequence, unread_bytes });
        while state.bytes > CAPACITY_BYTES
            && let Some((_, oldest)) = state.by_sequence.pop_first()
        {
            state.remove(&oldest);
        }
        if unread_bytes == 0 {
            state.mark_consumed(id);
        }
    }

    /// Returns a chunk and marks up to `bytes` of it as read.
    pub(super) fn take(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        // Also check the unstored chunks, because the buffer may have evicted a chunk that is still waiting
        // for its batch to be stored. That wait can be long if the server stalls.
        self.take_buffered(id, bytes).or_else(|| {
            let unstored = self.unstored.lock();
            unstored.iter().find(|(other, _)| other == id).map(|(_, body)| body.clone())
        })
    }

    /// Retains a chunk, regardless of capacity, until [`PrefetchBuffer::remove_unstored`] is called.
    pub(super) fn insert_unstored(&self, id: ChunkId, body: Bytes) {
        self.unstored.lock().push((id, body));
    }

    pub(super) fn remove_unstored(&self, id: &ChunkId) {
        self.unstored.lock().retain(|(other, _)| other != id);
    }

    /// Returns the chunks that have arrived and are not stored yet.
    pub(super) fn unstored(&self) -> Vec<ChunkId> {
        self.unstored.lock().iter().map(|(id, _)| *id).collect()
    }

    fn take_buffered(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        let state = &mut *self.buffered.lock();
        let chunk = state.chunks.get_mut(id)?;
        let body = chunk.body.clone();
        let was_unread = chunk.unread_bytes > 0;
        chunk.unread_bytes = chunk.unread_bytes.saturating_sub(bytes.min(body.len()));
        if was_unread && chunk.unread_bytes == 0 {
            state.mark_consumed(id);
        }
        Some(body)
    }
}

impl BufferedChunks {
    fn mark_consumed(&mut self, id: &ChunkId) {
        self.consumed.push_back(*id);
        if self.consumed.len() > MAX_CONSUMED_CHUNKS
            && let Some(oldest) = self.consumed.pop_front()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, id: &ChunkId) {
        if let Some(chunk) = self.chunks.remove(id) {
            self.by_sequence.remove(&chunk.sequence);
            self.bytes -= chunk.body.len();
        }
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
        let buffer = PrefetchBuffer::default();
        let chunks: Vec<_> = (0..100).map(|number| chunk(number, 1000)).collect();
        chunks.iter().for_each(|(id, body)| buffer.add(id, body, body.len()));
        for (id, body) in &chunks {
            assert_eq!(buffer.take(id, 400).as_ref(), Some(body));
            assert_eq!(buffer.take(id, 600).as_ref(), Some(body), "the rest is read later");
        }
        let is_buffered = |(id, _): &&(ChunkId, Bytes)| buffer.take(id, 0).is_some();
        assert_eq!(chunks.iter().filter(is_buffered).count(), MAX_CONSUMED_CHUNKS);
        assert_eq!(buffer.buffered.lock().bytes, MAX_CONSUMED_CHUNKS * 1000);
        (100..200).map(|number| chunk(number, 1000)).for_each(|(id, body)| buffer.add(&id, &body, 0));
        assert_eq!(
            buffer.buffered.lock().bytes,
            MAX_CONSUMED_CHUNKS * 1000,
            "chunks that no reader needs are evicted first"
        );
    }

    #[test]
    fn keeps_unstorable_chunks_for_other_readers() {
        let buffer = PrefetchBuffer::default();
        let chunks: Vec<_> = (0..100).map(|number| chunk(number, 1000)).collect();
        chunks.iter().for_each(|(id, body)| buffer.add(id, body, usize::MAX));
        for _ in 0..2 {
            assert!(chunks.iter().all(|(id, body)| buffer.take(id, usize::MAX).as_ref() == Some(body)));
        }
    }

    #[test]
    fn memory_for_unread_chunks_is_bounded() {
        let buffer = PrefetchBuffer::default();
        let chunks: Vec<_> = (0..40).map(|number| chunk(number, 1 << 20)).collect();
        chunks.iter().for_each(|(id, body)| buffer.add(id, body, body.len()));
        let state = buffer.buffered.lock();
        assert_eq!((state.bytes, state.chunks.len(), state.by_sequence.len()), (CAPACITY_BYTES, 32, 32));
        assert!(!state.chunks.contains_key(&chunks[7].0) && state.chunks.contains_key(&chunks[8].0));
    }
}
