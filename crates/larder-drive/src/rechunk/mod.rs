//! Cuts new and changed files into chunks. Unchanged chunks are kept: after a change, cutting continues only
//! until a cut falls on an old chunk boundary.

use crate::fragment::{BackingStore, Fragment};
use larder_core::chunker::{self, MAX_BYTES, MIN_BYTES};
use larder_core::{ChunkId, Result};

/// Shorter holes after data become zeros in its chunk: a separate chunk for every few pages would cost more
/// than the holes save.
const HOLE_MIN_BYTES: u64 = MIN_BYTES as u64;
/// From this many extents on, data between two holes is padded to at least [`ISLAND_MIN_BYTES`].
const EXTENTS_UNASKED: u64 = 65_536;
/// The shortest chunk between two holes of such a file; zeros pad shorter ones. Servers refuse manifests of
/// more than 262,144 extents that average less than 2 KiB.
const ISLAND_MIN_BYTES: u64 = 8 << 10;
/// The maximum number of bytes of unchanged chunks that are read after a change to find an old boundary.
/// After that, a chunk is cut short at the start of the next old one. Chunks cut by another implementation
/// may never share a boundary with ours.
const MISSED_MAX_BYTES: u64 = 8 * MAX_BYTES as u64;
/// The most bytes that are read at a time.
const STEP_BYTES: u64 = 2 * MAX_BYTES as u64;

/// The storage behind a [`Rechunker`]: reads old content, stores chunks and lists them in the new manifest.
pub(crate) trait Material {
    /// Appends the bytes of `fragment`, which is never a hole, to `into`.
    fn read(&mut self, fragment: Fragment, into: &mut Vec<u8>) -> Result<()>;

    /// Stores a chunk.
    fn put(&mut self, id: &ChunkId, body: &[u8]) -> Result<()>;

    /// Appends an extent of `len_bytes` to the manifest: chunk `id` or a hole.
    ///
    /// # Errors
    /// Returns errors of storing manifest pages; `Invalid` if the file becomes too long.
    fn list(&mut self, id: ChunkId, len_bytes: u64) -> Result<()>;
}

/// Cuts the fragments of a file, given in order, into chunks.
pub(crate) struct Rechunker<M> {
    material: M,
    /// Buffered bytes. Those before `cut` are stored already.
    pending: Vec<u8>,
    cut: usize,
    /// An unchanged chunk below the minimum size, held back: it ended only because its file did. It stays
    /// unless new bytes follow it.
    small: Option<Fragment>,
    /// Bytes of unchanged chunks that were read since the last change without meeting an old boundary.
    missed_bytes: u64,
    /// Number of extents so far.
    extents: u64,
}

impl<M: Material> Rechunker<M> {
    pub(crate) fn new(material: M) -> Self {
        Self { material, pending: Vec::new(), cut: 0, small: None, missed_bytes: 0, extents: 0 }
    }

    /// Returns the storage behind it.
    pub(crate) fn material(&mut self) -> &mut M {
        &mut self.material
    }

    /// Appends the next fragment.
    pub(crate) fn add(&mut self, fragment: Fragment) -> Result<()> {
        let hole = fragment.hole();
        self.decide_small(!fragment.is_whole_chunk() && hole.is_none())?;
        match hole {
            Some(id) if self.is_idle() || fragment.len >= HOLE_MIN_BYTES => self.hole(id, fragment.len),
            _ if !fragment.is_whole_chunk() => self.feed(fragment),
            _ if self.is_idle() => self.keep_or_wait(fragment),
            _ => self.rejoin(fragment),
        }
    }

    /// Ends the current chunk here instead of where its content says, so that no bytes around have to be read
    /// to find a boundary.
    pub(crate) fn part(&mut self) -> Result<()> {
        self.decide_small(false)?;
        self.end_run()
    }

    /// Appends bytes from memory.
    pub(crate) fn bytes(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.decide_small(!bytes.is_empty())?;
        self.missed_bytes = 0;
        if self.is_idle() {
            while bytes.len() >= MAX_BYTES {
                let (chunk, rest) = bytes.split_at(chunker::cut(bytes));
                store(&mut self.material, chunk)?;
                self.extents += 1;
                bytes = rest;
            }
        }
        // Not on every call, because this moves the remaining bytes to the front.
        if self.cut >= MAX_BYTES || self.is_idle() {
            self.pending.drain(..self.cut);
            self.cut = 0;
        }
        self.pending.extend_from_slice(bytes);
        self.cut_certain()
    }

    /// Cuts and stores the remaining bytes.
    pub(crate) fn finish(mut self) -> Result<M> {
        self.decide_small(false)?;
        self.end_run()?;
        Ok(self.material)
    }

    fn is_idle(&self) -> bool {
        self.cut == self.pending.len()
    }

    fn is_long(&self) -> bool {
        self.extents >= EXTENTS_UNASKED
    }

    /// Lists a hole with the id of its kind. In a file of many extents, its first bytes may instead pad a
    /// short chunk before it.
    fn hole(&mut self, id: ChunkId, len_bytes: u64) -> Result<()> {
        let run = (self.pending.len() - self.cut) as u64;
        let is_island = self.is_long() && (1..ISLAND_MIN_BYTES).contains(&run);
        let filling = if is_island { len_bytes.min(ISLAND_MIN_BYTES - run) } else { 0 };
        self.pending.resize(self.pending.len() + filling as usize, 0);
        self.end_run()?;
        self.extents += 1;
        self.material.list(id, len_bytes - filling)
    }

    fn decide_small(&mut self, new_bytes_follow: bool) -> Result<()> {
        let is_long = self.is_long();
        match self.small.take() {
            Some(small) if new_bytes_follow || (is_long && small.len < ISLAND_MIN_BYTES) => self.feed(small),
            Some(small) => self.reuse(small),
            None => Ok(()),
        }
    }

    fn keep_or_wait(&mut self, fragment: Fragment) -> Result<()> {
        if fragment.len >= MIN_BYTES as u64 {
            return self.reuse(fragment);
        }
        self.small = Some(fragment);
        Ok(())
    }

    fn reuse(&mut self, fragment: Fragment) -> Result<()> {
        self.extents += 1;
        fragment.chunk().map_or(Ok(()), |id| self.material.list(id, fragment.len))
    }

    /// Buffers the bytes of `fragment`, and stores the chunks whose end no later byte can change.
    fn feed(&mut self, fragment: Fragment) -> Result<()> {
        if fragment.backing == BackingStore::Staged {
            self.missed_bytes = 0;
        }
        let mut at = fragment.at;
        while at < fragment.end() {
            let part = fragment.part(at, fragment.end().min(at + STEP_BYTES));
            self.pending.drain(..self.cut);
            self.cut = 0;
            match part.hole() {
                Some(_) => self.pending.resize(self.pending.len() + part.len as usize, 0),
                None => self.material.read(part, &mut self.pending)?,
            }
            self.cut_certain()?;
            at = part.end();
        }
        Ok(())
    }

    /// Reads an unchanged chunk that follows changed bytes. If a cut falls on its start, it is kept.
    fn rejoin(&mut self, fragment: Fragment) -> Result<()> {
        self.cut_certain()?;
        if self.is_idle() {
            return self.keep_or_wait(fragment);
        }
        if self.missed_bytes >= MISSED_MAX_BYTES {
            self.end_run()?;
            return self.keep_or_wait(fragment);
        }
        self.missed_bytes += fragment.len;
        self.pending.drain(..self.cut);
        self.cut = 0;
        self.material.read(fragment, &mut self.pending)?;
        let meeting = self.pending.len() - fragment.len as usize;
        // A cut before the end of the buffer does not depend on the bytes that follow.
        while self.cut < meeting {
            let len = chunker::cut(&self.pending[self.cut..]);
            if self.cut + len == self.pending.len() && len < MAX_BYTES {
                return Ok(());
            }
            store(&mut self.material, &self.pending[self.cut..self.cut + len])?;
            self.extents += 1;
            self.cut += len;
        }
        if self.cut == meeting {
            self.cut = self.pending.len();
            self.keep_or_wait(fragment)?;
        }
        Ok(())
    }

    fn cut_certain(&mut self) -> Result<()> {
        while self.pending.len() - self.cut >= MAX_BYTES {
            self.cut_one()?;
        }
        Ok(())
    }

    fn end_run(&mut self) -> Result<()> {
        while !self.is_idle() {
            self.cut_one()?;
        }
        self.pending.clear();
        self.cut = 0;
        Ok(())
    }

    fn cut_one(&mut self) -> Result<()> {
        let rest = &self.pending[self.cut..];
        let len = chunker::cut(rest);
        store(&mut self.material, &rest[..len])?;
        self.extents += 1;
        self.cut += len;
        Ok(())
    }
}

fn store(material: &mut impl Material, body: &[u8]) -> Result<()> {
    let id = ChunkId::from_body(body);
    material.put(&id, body)?;
    material.list(id, body.len() as u64)
}

#[cfg(test)]
mod tests;
