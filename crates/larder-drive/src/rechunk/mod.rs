//! Splits new and modified files into chunks, reusing unchanged chunks. After a change, rechunking
//! continues only until a cut coincides with an old chunk boundary.

use crate::fragment::{BackingStore, Fragment};
use larder_core::chunker::{self, MAX_BYTES, MIN_BYTES};
use larder_core::{ChunkId, Result};

/// Holes that are shorter than this and follow data are stored as zeros in that data's chunk. A
/// separate chunk for every few pages would cost more than the holes save.
const MIN_HOLE_BYTES: u64 = MIN_BYTES as u64;
/// Once a file has this many extents, data between two holes is padded to at least
/// [`MIN_ISLAND_BYTES`].
const PADDING_THRESHOLD_EXTENTS: u64 = 65_536;
/// Minimum size of a chunk between two holes (an "island") in a file with that many extents,
/// enforced by zero padding. Servers reject manifests with more than 262,144 extents that average
/// less than 2 KiB.
const MIN_ISLAND_BYTES: u64 = 8 << 10;
/// Maximum number of unchanged bytes to read after a change while looking for an old boundary.
/// After that, a cut is forced at the start of the next old chunk. Chunks produced by another
/// implementation may never share a boundary with ours.
const MAX_RESYNC_BYTES: u64 = 8 * MAX_BYTES as u64;
/// Maximum number of bytes per read.
const MAX_READ_BYTES: u64 = 2 * MAX_BYTES as u64;

/// The storage behind a [`Rechunker`]: reads old content, stores chunks and lists them in the new
/// manifest.
pub(crate) trait ChunkIo {
    /// Appends the bytes of `fragment`, which is never a hole, to `buffer`.
    fn read(&mut self, fragment: Fragment, buffer: &mut Vec<u8>) -> Result<()>;

    /// Stores a chunk.
    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()>;

    /// Appends an extent of `len_bytes` to the manifest: chunk `id` or a hole.
    ///
    /// # Errors
    /// Returns errors of storing manifest pages; `Invalid` if the file becomes too long.
    fn push_extent(&mut self, id: ChunkId, len_bytes: u64) -> Result<()>;
}

/// Cuts the fragments of a file, given in order, into chunks.
pub(crate) struct Rechunker<M> {
    io: M,
    /// Buffered bytes. Those before the index `cut` have already been stored.
    pending: Vec<u8>,
    cut: usize,
    /// An unchanged chunk that is below the minimum size because it was the last chunk of its file.
    /// It is held back, and is reused unless new bytes follow it.
    deferred_small_chunk: Option<Fragment>,
    /// Bytes of unchanged chunks that were read since the last change without meeting an old
    /// boundary.
    resync_bytes: u64,
    /// Number of extents so far.
    extent_count: u64,
}

impl<M: ChunkIo> Rechunker<M> {
    pub(crate) fn new(io: M) -> Self {
        Self {
            io,
            pending: Vec::new(),
            cut: 0,
            deferred_small_chunk: None,
            resync_bytes: 0,
            extent_count: 0,
        }
    }

    /// Returns the underlying storage.
    pub(crate) fn io(&mut self) -> &mut M {
        &mut self.io
    }

    /// Appends the next fragment.
    pub(crate) fn add(&mut self, fragment: Fragment) -> Result<()> {
        let hole_id = fragment.hole_id();
        let new_bytes_follow = !fragment.is_whole_chunk() && hole_id.is_none();
        self.resolve_small_chunk(new_bytes_follow)?;
        match hole_id {
            Some(id) if self.is_buffer_empty() || fragment.len >= MIN_HOLE_BYTES => {
                self.add_hole(id, fragment.len)
            }
            // New bytes, part of an old chunk, or a short hole after data.
            _ if !fragment.is_whole_chunk() => self.feed(fragment),
            // An unchanged chunk, either right at a cut or after buffered bytes.
            _ if self.is_buffer_empty() => self.reuse_or_defer(fragment),
            _ => self.resync(fragment),
        }
    }

    /// Forces a chunk boundary here, so that no surrounding bytes have to be read to find a
    /// content-defined boundary.
    pub(crate) fn force_boundary(&mut self) -> Result<()> {
        let new_bytes_follow = false;
        self.resolve_small_chunk(new_bytes_follow)?;
        self.flush()
    }

    /// Appends bytes from memory.
    pub(crate) fn add_bytes(&mut self, mut bytes: &[u8]) -> Result<()> {
        let new_bytes_follow = !bytes.is_empty();
        self.resolve_small_chunk(new_bytes_follow)?;
        self.resync_bytes = 0;

        // With nothing buffered, chunks can be cut from `bytes` without copying them.
        if self.is_buffer_empty() {
            while bytes.len() >= MAX_BYTES {
                let (chunk, rest) = bytes.split_at(chunker::first_chunk_len(bytes));
                store(&mut self.io, chunk)?;
                self.extent_count += 1;
                bytes = rest;
            }
        }
        // Do not drop the stored bytes on every call, because doing so moves the remaining bytes to
        // the front.
        if self.cut >= MAX_BYTES || self.is_buffer_empty() {
            self.pending.drain(..self.cut);
            self.cut = 0;
        }
        self.pending.extend_from_slice(bytes);
        self.cut_stable_chunks()
    }

    /// Cuts and stores the remaining bytes.
    pub(crate) fn finish(mut self) -> Result<M> {
        self.force_boundary()?;
        Ok(self.io)
    }

    fn is_buffer_empty(&self) -> bool {
        self.cut == self.pending.len()
    }

    fn has_many_extents(&self) -> bool {
        self.extent_count >= PADDING_THRESHOLD_EXTENTS
    }

    /// Appends a hole to the manifest. `id` identifies the kind of hole. In a file with many
    /// extents, the first bytes of the hole may instead be used to pad a short chunk before it.
    fn add_hole(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        let pending_bytes = (self.pending.len() - self.cut) as u64;
        let is_island = self.has_many_extents() && (1..MIN_ISLAND_BYTES).contains(&pending_bytes);
        let padding = if is_island {
            len_bytes.min(MIN_ISLAND_BYTES - pending_bytes)
        } else {
            0
        };
        self.pending
            .resize(self.pending.len() + padding as usize, 0);
        self.flush()?;
        self.extent_count += 1;
        self.io.push_extent(id, len_bytes - padding)
    }

    /// Either reuses the deferred small chunk, or buffers it to be rechunked with what follows.
    fn resolve_small_chunk(&mut self, new_bytes_follow: bool) -> Result<()> {
        let is_long = self.has_many_extents();
        match self.deferred_small_chunk.take() {
            Some(small) if new_bytes_follow || (is_long && small.len < MIN_ISLAND_BYTES) => {
                self.feed(small)
            }
            Some(small) => self.reuse(small),
            None => Ok(()),
        }
    }

    fn reuse_or_defer(&mut self, fragment: Fragment) -> Result<()> {
        if fragment.len >= MIN_BYTES as u64 {
            return self.reuse(fragment);
        }
        self.deferred_small_chunk = Some(fragment);
        Ok(())
    }

    fn reuse(&mut self, fragment: Fragment) -> Result<()> {
        self.extent_count += 1;
        match fragment.chunk() {
            Some(id) => self.io.push_extent(id, fragment.len),
            None => Ok(()),
        }
    }

    /// Buffers the bytes of `fragment`, and stores the chunks whose boundaries cannot be affected
    /// by later bytes.
    fn feed(&mut self, fragment: Fragment) -> Result<()> {
        if fragment.backing == BackingStore::Staged {
            self.resync_bytes = 0;
        }
        let mut at = fragment.offset;
        while at < fragment.end() {
            let part = fragment.slice(at, fragment.end().min(at + MAX_READ_BYTES));
            self.pending.drain(..self.cut);
            self.cut = 0;
            match part.hole_id() {
                Some(_) => self
                    .pending
                    .resize(self.pending.len() + part.len as usize, 0),
                None => self.io.read(part, &mut self.pending)?,
            }
            self.cut_stable_chunks()?;
            at = part.end();
        }
        Ok(())
    }

    /// Handles an unchanged chunk that follows changed bytes. The chunk is reused if a cut falls on
    /// its start.
    fn resync(&mut self, fragment: Fragment) -> Result<()> {
        self.cut_stable_chunks()?;
        if self.is_buffer_empty() {
            return self.reuse_or_defer(fragment);
        }
        if self.resync_bytes >= MAX_RESYNC_BYTES {
            self.flush()?;
            return self.reuse_or_defer(fragment);
        }

        self.resync_bytes += fragment.len;
        self.pending.drain(..self.cut);
        self.cut = 0;
        self.io.read(fragment, &mut self.pending)?;
        let old_boundary = self.pending.len() - fragment.len as usize;

        // Cut chunks until a cut falls on or after the start of the unchanged chunk.
        while self.cut < old_boundary {
            let len = chunker::first_chunk_len(&self.pending[self.cut..]);
            if self.cut + len == self.pending.len() && len < MAX_BYTES {
                // The chunker may only have stopped because the buffer ends, so wait for more.
                return Ok(());
            }
            store(&mut self.io, &self.pending[self.cut..self.cut + len])?;
            self.extent_count += 1;
            self.cut += len;
        }

        if self.cut == old_boundary {
            // Discard the buffered copy of the chunk, and refer to the stored chunk instead.
            self.cut = self.pending.len();
            self.reuse_or_defer(fragment)?;
        }
        Ok(())
    }

    fn cut_stable_chunks(&mut self) -> Result<()> {
        while self.pending.len() - self.cut >= MAX_BYTES {
            self.cut_one()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        while !self.is_buffer_empty() {
            self.cut_one()?;
        }
        self.pending.clear();
        self.cut = 0;
        Ok(())
    }

    fn cut_one(&mut self) -> Result<()> {
        let rest = &self.pending[self.cut..];
        let len = chunker::first_chunk_len(rest);
        store(&mut self.io, &rest[..len])?;
        self.extent_count += 1;
        self.cut += len;
        Ok(())
    }
}

fn store(io: &mut impl ChunkIo, body: &[u8]) -> Result<()> {
    let id = ChunkId::from_body(body);
    io.put(&id, body)?;
    io.push_extent(id, body.len() as u64)
}

#[cfg(test)]
mod tests;
