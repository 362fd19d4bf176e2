//! Unpublished changes. The growing end of a file: bytes that are appended in order go directly into chunks.
//!
//! Appended bytes fill one block while another, full one is cut, hashed and stored. The bytes after the last
//! certain cut of a block move to the front of the next, which has room for them.

use super::budget::{Budget, Reservation};
use larder_core::chunker::{self, MAX_BYTES};
use larder_core::{ChunkId, Result};
use std::sync::Arc;

/// The size from which on a block is cut. Large enough that the bytes carried over (under 1 MiB) and the
/// wake-up of a thread matter little; small enough for eight streams in the budget.
const BLOCK_BYTES: usize = 2 * MAX_BYTES;
/// The room at the front of a block for the rest of the previous one.
const HEAD_BYTES: usize = MAX_BYTES;
/// The longest write that a block takes: the most that the kernel sends at a time.
pub(super) const WRITE_MAX_BYTES: usize = MAX_BYTES;
const FULL_BYTES: usize = HEAD_BYTES + BLOCK_BYTES + WRITE_MAX_BYTES;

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

    fn new(budget: &Arc<Budget>, len: usize, from: usize) -> Option<Self> {
        let reserved = budget.reserve(len)?;
        Some(Self { bytes: vec![0; len], from, to: from, reserved })
    }

    fn len(&self) -> usize {
        self.to - self.from
    }

    /// Appends `bytes`. Returns false if there is no memory for them.
    fn append(&mut self, bytes: &[u8]) -> bool {
        let end = self.to + bytes.len();
        if end > self.bytes.len() {
            let len = end.next_power_of_two().min(FULL_BYTES.max(end));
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

/// The end of a file, from `start` on.
pub(super) struct AppendStream {
    start: u64,
    /// The full block that is being cut. It lies before `filling`.
    cutting: Option<Arc<Block>>,
    /// True while a thread cuts it.
    pub in_flight: bool,
    filling: Block,
    spare: Option<Block>,
    /// True if it holds bytes that the layers below do not have.
    pub dirty: bool,
}

/// The result of cutting a block: its chunks and their lengths, in order.
pub(super) type Cut = Vec<(ChunkId, usize)>;

/// Stores the chunks of `bytes` whose end no later byte can change.
pub(super) fn cut(bytes: &[u8], mut put: impl FnMut(&ChunkId, &[u8]) -> Result<()>) -> Result<Cut> {
    let mut chunks = Vec::with_capacity(bytes.len() / chunker::AVG_BYTES);
    let mut rest = bytes;
    while rest.len() >= MAX_BYTES {
        let (body, behind) = rest.split_at(chunker::cut(rest));
        let id = ChunkId::from_body(body);
        put(&id, body)?;
        chunks.push((id, body.len()));
        rest = behind;
    }
    Ok(chunks)
}

impl AppendStream {
    /// Starts a stream at `start`, a chunk boundary, with `tail`, the bytes that follow it in the file.
    /// Returns `None` if there is no memory.
    pub fn new(budget: &Arc<Budget>, start: u64, tail: &[u8]) -> Option<Self> {
        let mut filling = Block::new(budget, 0, 0)?;
        filling.append(tail).then_some(())?;
        Some(Self { start, cutting: None, in_flight: false, filling, spare: None, dirty: false })
    }

    pub fn start(&self) -> u64 {
        self.start
    }

    pub fn end(&self) -> u64 {
        self.filling_start() + self.filling.len() as u64
    }

    /// Returns the start of the part that can still be changed.
    pub fn filling_start(&self) -> u64 {
        self.start + self.cutting.as_ref().map_or(0, |block| block.len() as u64)
    }

    pub fn is_cutting(&self) -> bool {
        self.cutting.is_some()
    }

    /// Returns true if a block has to be cut before more bytes are appended.
    pub fn is_full(&self) -> bool {
        self.filling.to >= HEAD_BYTES + BLOCK_BYTES
    }

    /// Appends bytes. Returns false if there is no memory for them.
    pub fn append(&mut self, bytes: &[u8]) -> bool {
        let done = self.filling.append(bytes);
        self.dirty |= done;
        done
    }

    /// Overwrites bytes at or after [`AppendStream::filling_start`].
    pub fn overwrite(&mut self, at: u64, bytes: &[u8]) {
        let from = self.filling.from + (at - self.filling_start()) as usize;
        self.filling.bytes[from..from + bytes.len()].copy_from_slice(bytes);
        self.dirty = true;
    }

    /// Drops everything after `end`, which must not be before the start. No block may be in the process of
    /// being cut.
    pub fn truncate(&mut self, end: u64) {
        if end < self.filling_start()
            && let Some(block) = self.cutting.take()
        {
            self.filling = Arc::into_inner(block).expect("a block that could not be cut was returned");
        }
        self.filling.to = self.filling.from + (end - self.filling_start()) as usize;
        self.dirty = true;
    }

    /// Drops everything before `start`, which must not be after the end. No block may be in the process of
    /// being cut.
    pub fn trim(&mut self, start: u64) {
        self.filling.from += (start - self.start) as usize;
        self.start = start;
    }

    /// Returns the bytes from `from` to `to`, in at most two parts.
    pub fn slices(&self, from: u64, to: u64) -> [&[u8]; 2] {
        let middle = self.filling_start();
        let cutting = self.cutting.as_ref().map_or(&[][..], |block| block.pending());
        let part = |bytes: &'_ [u8], start: u64| {
            let clip = |at: u64| at.saturating_sub(start).min(bytes.len() as u64) as usize;
            clip(from)..clip(to)
        };
        let filling = self.filling.pending();
        [&cutting[part(cutting, self.start)], &filling[part(filling, middle)]]
    }

    /// Hands over the full block for cutting. Returns `None` if the previous one is not done, or if there is
    /// no memory for another.
    pub fn rotate(&mut self, budget: &Arc<Budget>) -> Option<Arc<Block>> {
        if self.is_cutting() {
            return None;
        }
        let mut next = match self.spare.take() {
            Some(spare) => spare,
            None => Block::new(budget, FULL_BYTES, HEAD_BYTES)?,
        };
        (next.from, next.to) = (HEAD_BYTES, HEAD_BYTES);
        let full = Arc::new(std::mem::replace(&mut self.filling, next));
        self.cutting = Some(full.clone());
        self.in_flight = true;
        Some(full)
    }

    /// Returns the block that could not be cut, for another attempt.
    pub fn retry(&mut self) -> Option<Arc<Block>> {
        let block = self.cutting.clone().filter(|_| !self.in_flight);
        self.in_flight |= block.is_some();
        block
    }

    /// Cuts the current block in place, if there is no memory for a second one.
    pub fn cut_in_place(&mut self, put: impl FnMut(&ChunkId, &[u8]) -> Result<()>) -> Result<Cut> {
        let chunks = cut(self.filling.pending(), put)?;
        let done: usize = chunks.iter().map(|(_, len)| len).sum();
        let block = &mut self.filling;
        block.bytes.copy_within(block.from + done..block.to, 0);
        (block.from, block.to) = (0, block.len() - done);
        self.start += done as u64;
        Ok(chunks)
    }

    /// Registers that `block` was cut into chunks of `done` bytes in total.
    pub fn cut_done(&mut self, block: Arc<Block>, done: usize) {
        self.in_flight = false;
        self.cutting = None;
        self.start += done as u64;
        self.filling.prepend(&block.pending()[done..]);
        // Reuse the buffer, unless it was a small first one.
        self.spare = Arc::try_unwrap(block).ok().filter(|block| block.bytes.len() >= FULL_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_do_not_depend_on_write_sizes() {
        let mut all = vec![0; 9 << 20];
        blake3::Hasher::new().finalize_xof().fill(&mut all);
        let budget = Arc::new(Budget::new(64 << 20));
        for write in [4096, 100_000, WRITE_MAX_BYTES] {
            let mut stream = AppendStream::new(&budget, 0, &[]).expect("memory was reserved");
            let mut chunks = Vec::new();
            for piece in all.chunks(write) {
                assert!(stream.append(piece));
                if stream.is_full() {
                    let block = stream.rotate(&budget).expect("nothing is being cut");
                    let cut = cut(block.pending(), |_, _| Ok(())).expect("the chunks are stored");
                    stream.cut_done(block, cut.iter().map(|(_, len)| len).sum());
                    chunks.extend(cut);
                }
            }
            let [_, rest] = stream.slices(stream.start(), stream.end());
            assert_eq!(rest, &all[stream.start() as usize..], "writes of {write}");
            let expected = cut(&all, |_, _| Ok(())).expect("the chunks are stored");
            assert_eq!(chunks, expected[..chunks.len()], "writes of {write}");
        }
    }
}
