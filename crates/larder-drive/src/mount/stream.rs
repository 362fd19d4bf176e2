//! The append stream at the end of a file, which turns sequential writes directly into chunks.
//!
//! The stream is double-buffered. Appends fill one block while the previous block is split into
//! chunks, hashed and stored. The bytes at the end of a block do not form a complete chunk yet, so
//! they are carried over to space reserved at the front of the next block (its headroom).

use larder_core::chunker::{self, MAX_BYTES};
use larder_core::{ChunkId, MemoryBudget, Reservation, Result};
use std::sync::Arc;

/// The size at which a block is chunked. Large enough to amortize the carried-over bytes (under
/// 1 MiB) and the thread wakeup, and small enough to fit eight streams in the budget.
const BLOCK_BYTES: usize = 2 * MAX_BYTES;
/// Headroom at the front of a block for the remainder of the previous block.
const HEADROOM_BYTES: usize = MAX_BYTES;
/// The largest write that a block accepts, which is the largest write that the kernel sends.
pub(super) const MAX_WRITE_BYTES: usize = MAX_BYTES;
const BLOCK_CAPACITY: usize = HEADROOM_BYTES + BLOCK_BYTES + MAX_WRITE_BYTES;

/// A buffer of consecutive bytes of the file: `bytes[from..to]`.
pub(super) struct Block {
    bytes: Vec<u8>,
    from: usize,
    to: usize,
    reserved: Reservation,
}

impl Block {
    pub fn pending(&self) -> &[u8] {
        &self.bytes[self.from..self.to]
    }

    fn new(budget: &MemoryBudget, len: usize, from: usize) -> Option<Self> {
        let reserved = budget.try_reserve(len)?;
        Some(Self {
            bytes: vec![0; len],
            from,
            to: from,
            reserved,
        })
    }

    fn len(&self) -> usize {
        self.to - self.from
    }

    /// Appends `bytes`. Returns false if there is no memory for them.
    fn append(&mut self, bytes: &[u8]) -> bool {
        let end = self.to + bytes.len();
        if end > self.bytes.len() {
            // Grow by doubling, but exceed the usual capacity only as far as necessary.
            let len = end.next_power_of_two().min(BLOCK_CAPACITY.max(end));
            if !self.reserved.grow_to(len) {
                return false;
            }
            self.bytes.resize(len, 0);
        }
        self.bytes[self.to..end].copy_from_slice(bytes);
        self.to = end;
        true
    }

    fn prepend(&mut self, bytes: &[u8]) {
        let from = self.from - bytes.len();
        self.bytes[from..self.from].copy_from_slice(bytes);
        self.from = from;
    }
}

/// The state of a stream's full block.
#[derive(Default)]
enum Chunking {
    /// There is no full block.
    #[default]
    Idle,
    /// A thread is chunking the block.
    InFlight(Arc<Block>),
    /// The block's chunks could not be stored, so it is waiting for a retry.
    Failed(Arc<Block>),
}

impl Chunking {
    fn block(&self) -> Option<&Block> {
        match self {
            Self::Idle => None,
            Self::InFlight(block) | Self::Failed(block) => Some(block),
        }
    }

    fn take(&mut self) -> Option<Arc<Block>> {
        match std::mem::take(self) {
            Self::Idle => None,
            Self::InFlight(block) | Self::Failed(block) => Some(block),
        }
    }
}

/// Buffers the end of a file, from offset `start`.
pub(super) struct AppendStream {
    start: u64,
    /// The full block being chunked. It precedes `filling` in the file.
    chunking: Chunking,
    filling: Block,
    spare: Option<Block>,
    /// True if the stream holds bytes that the file's other layers do not have.
    pub dirty: bool,
}

/// The chunks produced from a block, in order, with their lengths.
pub(super) type ChunkList = Vec<(ChunkId, usize)>;

/// Splits `bytes` into chunks, and stores the chunks whose boundaries cannot be affected by later
/// bytes.
pub(super) fn split_into_chunks(
    bytes: &[u8],
    mut put: impl FnMut(&ChunkId, &[u8]) -> Result<()>,
) -> Result<ChunkList> {
    let mut chunks = Vec::with_capacity(bytes.len() / chunker::AVG_BYTES);
    let mut rest = bytes;
    while rest.len() >= MAX_BYTES {
        let (body, remainder) = rest.split_at(chunker::first_chunk_len(rest));
        let id = ChunkId::from_body(body);
        put(&id, body)?;
        chunks.push((id, body.len()));
        rest = remainder;
    }
    Ok(chunks)
}

impl AppendStream {
    /// Starts a stream at `start`, a chunk boundary, with `tail`, the bytes that follow it in the
    /// file. Returns `None` if there is no memory.
    pub fn new(budget: &MemoryBudget, start: u64, tail: &[u8]) -> Option<Self> {
        // The first block starts empty and grows on demand. It needs no headroom.
        let mut filling = Block::new(budget, 0, 0)?;
        if !filling.append(tail) {
            return None;
        }
        Some(Self {
            start,
            chunking: Chunking::Idle,
            filling,
            spare: None,
            dirty: false,
        })
    }

    pub fn start(&self) -> u64 {
        self.start
    }

    pub fn end(&self) -> u64 {
        self.filling_start() + self.filling.len() as u64
    }

    /// Returns the start of the part that can still be changed.
    pub fn filling_start(&self) -> u64 {
        self.start + self.chunking.block().map_or(0, |block| block.len() as u64)
    }

    /// Returns true if a full block is being chunked, or is waiting for a retry.
    pub fn is_chunking(&self) -> bool {
        self.chunking.block().is_some()
    }

    /// Returns true while a thread is chunking the full block.
    pub fn is_in_flight(&self) -> bool {
        matches!(self.chunking, Chunking::InFlight(_))
    }

    /// Returns true if the block has to be chunked before more bytes are appended.
    pub fn is_full(&self) -> bool {
        self.filling.to >= HEADROOM_BYTES + BLOCK_BYTES
    }

    /// Appends bytes. Returns false if there is no memory for them.
    pub fn append(&mut self, bytes: &[u8]) -> bool {
        let appended = self.filling.append(bytes);
        self.dirty |= appended;
        appended
    }

    /// Overwrites bytes at or after [`AppendStream::filling_start`].
    pub fn overwrite(&mut self, at: u64, bytes: &[u8]) {
        let from = self.filling.from + (at - self.filling_start()) as usize;
        self.filling.bytes[from..from + bytes.len()].copy_from_slice(bytes);
        self.dirty = true;
    }

    /// Drops everything after `end`, which must not be before the start. No block may be in the
    /// middle of chunking.
    pub fn truncate(&mut self, end: u64) {
        // If `end` is inside a full block whose chunking failed, go back to filling that block.
        if end < self.filling_start()
            && let Some(block) = self.chunking.take()
        {
            self.filling =
                Arc::into_inner(block).expect("a block whose chunking failed has no other owner");
        }
        self.filling.to = self.filling.from + (end - self.filling_start()) as usize;
        self.dirty = true;
    }

    /// Drops everything before `start`, which must not be after the end. No block may be in the
    /// middle of chunking.
    pub fn trim(&mut self, start: u64) {
        self.filling.from += (start - self.start) as usize;
        self.start = start;
    }

    /// Returns the bytes from `from` to `to`, in at most two parts.
    pub fn slices(&self, from: u64, to: u64) -> [&[u8]; 2] {
        let middle = self.filling_start();
        let chunking = self
            .chunking
            .block()
            .map_or(&[][..], |block| block.pending());
        let part = |bytes: &'_ [u8], start: u64| {
            let clip = |at: u64| at.saturating_sub(start).min(bytes.len() as u64) as usize;
            clip(from)..clip(to)
        };
        let filling = self.filling.pending();
        [
            &chunking[part(chunking, self.start)],
            &filling[part(filling, middle)],
        ]
    }

    /// Swaps out the full block for chunking. Returns `None` if the previous block is not done yet,
    /// or if there is no memory for another block.
    pub fn rotate(&mut self, budget: &MemoryBudget) -> Option<Arc<Block>> {
        if self.is_chunking() {
            return None;
        }
        let mut next = match self.spare.take() {
            Some(spare) => spare,
            None => Block::new(budget, BLOCK_CAPACITY, HEADROOM_BYTES)?,
        };
        next.from = HEADROOM_BYTES;
        next.to = HEADROOM_BYTES;

        let full = Arc::new(std::mem::replace(&mut self.filling, next));
        self.chunking = Chunking::InFlight(full.clone());
        Some(full)
    }

    /// Returns the block whose chunking failed, for another attempt.
    pub fn retry(&mut self) -> Option<Arc<Block>> {
        let Chunking::Failed(block) = &self.chunking else {
            return None;
        };
        let block = block.clone();
        self.chunking = Chunking::InFlight(block.clone());
        Some(block)
    }

    /// Records that the chunks of the full block could not be stored.
    pub fn fail_chunking(&mut self) {
        if let Some(block) = self.chunking.take() {
            self.chunking = Chunking::Failed(block);
        }
    }

    /// Chunks the current block in place. Used when there is no memory for a second block.
    pub fn chunk_in_place(
        &mut self,
        put: impl FnMut(&ChunkId, &[u8]) -> Result<()>,
    ) -> Result<ChunkList> {
        let chunks = split_into_chunks(self.filling.pending(), put)?;
        let chunked_bytes: usize = chunks.iter().map(|(_, len)| len).sum();

        let block = &mut self.filling;
        let remaining_bytes = block.len() - chunked_bytes;
        block
            .bytes
            .copy_within(block.from + chunked_bytes..block.to, 0);
        block.from = 0;
        block.to = remaining_bytes;
        self.start += chunked_bytes as u64;
        Ok(chunks)
    }

    /// Records that the first `chunked_bytes` bytes of `block` have been stored as chunks.
    pub fn finish_chunking(&mut self, block: Arc<Block>, chunked_bytes: usize) {
        self.chunking = Chunking::Idle;
        self.start += chunked_bytes as u64;
        self.filling.prepend(&block.pending()[chunked_bytes..]);
        // Reuse the buffer, unless it belongs to the stream's first block and never grew to full
        // size.
        self.spare = Arc::try_unwrap(block)
            .ok()
            .filter(|block| block.bytes.len() >= BLOCK_CAPACITY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_do_not_depend_on_write_sizes() {
        let mut content = vec![0; 9 << 20];
        blake3::Hasher::new().finalize_xof().fill(&mut content);
        let budget = MemoryBudget::new(64 << 20);
        for write_len in [4096, 100_000, MAX_WRITE_BYTES] {
            let mut stream = AppendStream::new(&budget, 0, &[]).expect("memory was reserved");
            let mut chunks = Vec::new();
            for part in content.chunks(write_len) {
                assert!(stream.append(part));
                if stream.is_full() {
                    let block = stream.rotate(&budget).expect("no block is being chunked");
                    let block_chunks = split_into_chunks(block.pending(), |_, _| Ok(()))
                        .expect("the chunks are stored");
                    stream.finish_chunking(block, block_chunks.iter().map(|(_, len)| len).sum());
                    chunks.extend(block_chunks);
                }
            }
            let [_, rest] = stream.slices(stream.start(), stream.end());
            assert_eq!(
                rest,
                &content[stream.start() as usize..],
                "writes of {write_len}"
            );
            let expected =
                split_into_chunks(&content, |_, _| Ok(())).expect("the chunks are stored");
            assert_eq!(chunks, expected[..chunks.len()], "writes of {write_len}");
        }
    }
}
