//! Keeps chunks that were fetched for readers until they are read.
//!
//! The cache of the drive is not suitable: once it is full, it first drops chunks that were not used yet, and
//! these are the ones that were fetched ahead.

use bytes::Bytes;
use larder_core::ChunkId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};

/// The most bytes that are kept: the read-ahead of four sequential readers. The oldest chunks go first, and
/// are read from the disk.
const KEPT_MAX_BYTES: usize = 32 << 20;
/// The number of chunks that are kept although no reader needs them any more, for reads that found them
/// missing before they arrived.
const READ_MAX: usize = 8;

/// Chunks that have arrived and that readers still need.
#[derive(Default)]
pub(super) struct PrefetchBuffer {
    buffered: Mutex<BufferedChunks>,
    /// The chunks that are not stored yet, about a MiB for each call. They already count as being on this
    /// device, because a program may have read them.
    unstored: Mutex<Vec<(ChunkId, Bytes)>>,
}

#[derive(Default)]
struct BufferedChunks {
    chunks: HashMap<ChunkId, Chunk>,
    by_age: BTreeMap<u64, ChunkId>,
    /// Chunks that no reader needs any more, the oldest first.
    read: VecDeque<ChunkId>,
    bytes: usize,
    next: u64,
}

struct Chunk {
    body: Bytes,
    age: u64,
    unread_bytes: usize,
}

impl PrefetchBuffer {
    /// Adds a chunk of which readers still need `unread_bytes`. With `usize::MAX`, it stays while there is
    /// room.
    pub(super) fn add(&self, id: &ChunkId, body: &Bytes, unread_bytes: usize) {
        let state = &mut *self.buffered.lock();
        if state.chunks.contains_key(id) {
            return;
        }
        let age = state.next;
        state.next += 1;
        state.bytes += body.len();
        state.by_age.insert(age, *id);
        state.chunks.insert(*id, Chunk { body: body.clone(), age, unread_bytes });
        while state.bytes > KEPT_MAX_BYTES
            && let Some((_, oldest)) = state.by_age.pop_first()
        {
            state.remove(&oldest);
        }
        if unread_bytes == 0 {
            state.note_read(id);
        }
    }

    /// Returns a chunk of which `bytes` are read now, or all of it if it is shorter.
    pub(super) fn take(&self, id: &ChunkId, bytes: usize) -> Option<Bytes> {
        // The buffer may have dropped a chunk that is not stored yet, because it waits for the next one of
        // its call. If the server is silent, that takes long.
        self.take_buffered(id, bytes).or_else(|| {
            let unstored = self.unstored.lock();
            unstored.iter().find(|(other, _)| other == id).map(|(_, body)| body.clone())
        })
    }

    /// Holds a chunk in any case, until [`PrefetchBuffer::remove_unstored`].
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
            state.note_read(id);
        }
        Some(body)
    }
}

impl BufferedChunks {
    fn note_read(&mut self, id: &ChunkId) {
        self.read.push_back(*id);
        if self.read.len() > READ_MAX
            && let Some(oldest) = self.read.pop_front()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, id: &ChunkId) {
        if let Some(chunk) = self.chunks.remove(id) {
            self.by_age.remove(&chunk.age);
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
    fn chunks_are_kept_until_all_of_them_was_read() {
        let buffer = PrefetchBuffer::default();
        let chunks: Vec<_> = (0..100).map(|number| chunk(number, 1000)).collect();
        chunks.iter().for_each(|(id, body)| buffer.add(id, body, body.len()));
        for (id, body) in &chunks {
            assert_eq!(buffer.take(id, 400).as_ref(), Some(body));
            assert_eq!(buffer.take(id, 600).as_ref(), Some(body), "the rest is read later");
        }
        let kept = |(id, _): &&(ChunkId, Bytes)| buffer.take(id, 0).is_some();
        assert_eq!(chunks.iter().filter(kept).count(), READ_MAX);
        assert_eq!(buffer.buffered.lock().bytes, READ_MAX * 1000);
        (100..200).map(|number| chunk(number, 1000)).for_each(|(id, body)| buffer.add(&id, &body, 0));
        assert_eq!(buffer.buffered.lock().bytes, READ_MAX * 1000, "those that no reader needs go first");
    }

    #[test]
    fn a_chunk_that_is_nowhere_else_stays_for_other_readers() {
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
        assert_eq!((state.bytes, state.chunks.len(), state.by_age.len()), (KEPT_MAX_BYTES, 32, 32));
        assert!(!state.chunks.contains_key(&chunks[7].0) && state.chunks.contains_key(&chunks[8].0));
    }
}
