//! Fragments of a file: byte ranges, and the location of their content.

use larder_core::{ChunkId, Extent};

/// The location of a range's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackingStore {
    /// A hole: the bytes are zeros and stored nowhere.
    Hole,
    /// Like a hole, but counted as allocated.
    Unwritten,
    /// In the staging file, at the same offset as in the file.
    Staged,
    /// In a chunk of `chunk_len` bytes, after its first `skip` bytes.
    Chunk {
        id: ChunkId,
        skip: u32,
        chunk_len: u32,
    },
}

impl BackingStore {
    /// Returns the backing of the part of an extent that starts at byte `skip`. The whole extent is
    /// `chunk_len` bytes long.
    pub(crate) fn from_chunk(id: ChunkId, skip: u32, chunk_len: u32) -> BackingStore {
        match id {
            ChunkId::HOLE => BackingStore::Hole,
            ChunkId::UNWRITTEN => BackingStore::Unwritten,
            id => BackingStore::Chunk {
                id,
                skip,
                chunk_len,
            },
        }
    }

    /// Returns the backing of the range without its first `bytes` bytes.
    pub(crate) fn advanced(self, bytes: u64) -> BackingStore {
        match self {
            BackingStore::Chunk {
                id,
                skip,
                chunk_len,
            } => BackingStore::Chunk {
                id,
                skip: skip.saturating_add(bytes as u32),
                chunk_len,
            },
            other => other,
        }
    }

    /// Returns true if `next` continues this backing after `len` bytes, so that the two ranges can
    /// merge.
    pub(crate) fn is_continued_by(self, len: u64, next: BackingStore) -> bool {
        match (self, next) {
            (BackingStore::Hole, BackingStore::Hole)
            | (BackingStore::Unwritten, BackingStore::Unwritten)
            | (BackingStore::Staged, BackingStore::Staged) => true,
            (BackingStore::Chunk { .. }, BackingStore::Chunk { .. }) => self.advanced(len) == next,
            _ => false,
        }
    }
}

/// A range of a file, never empty, and where its bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fragment {
    /// Offset in the file.
    pub offset: u64,
    /// Length in bytes.
    pub len: u64,
    /// The location of its bytes.
    pub backing: BackingStore,
}

impl Fragment {
    /// Creates the fragment for an extent that begins at `offset`.
    pub(crate) fn from_extent(offset: u64, extent: Extent) -> Self {
        // No valid chunk exceeds `u32::MAX` bytes. Reading such an extent reports a length
        // mismatch.
        let chunk_len = u32::try_from(extent.len_bytes).unwrap_or(u32::MAX);
        Self {
            offset,
            len: extent.len_bytes,
            backing: BackingStore::from_chunk(extent.id, 0, chunk_len),
        }
    }

    pub(crate) fn end(&self) -> u64 {
        self.offset + self.len
    }

    /// Returns the part from `from` to `to`. Both must lie within the fragment.
    pub(crate) fn slice(&self, from: u64, to: u64) -> Fragment {
        Fragment {
            offset: from,
            len: to - from,
            backing: self.backing.advanced(from - self.offset),
        }
    }

    /// Returns the chunk that holds the bytes.
    pub(crate) fn chunk(&self) -> Option<ChunkId> {
        match self.backing {
            BackingStore::Chunk { id, .. } => Some(id),
            BackingStore::Hole | BackingStore::Unwritten | BackingStore::Staged => None,
        }
    }

    /// Returns the placeholder id that a manifest uses for a hole or an unwritten range. Returns
    /// `None` for ranges that have stored bytes.
    pub(crate) fn hole_id(&self) -> Option<ChunkId> {
        match self.backing {
            BackingStore::Hole => Some(ChunkId::HOLE),
            BackingStore::Unwritten => Some(ChunkId::UNWRITTEN),
            BackingStore::Staged | BackingStore::Chunk { .. } => None,
        }
    }

    /// Returns true if the fragment is one entire chunk, so that a manifest can refer to it.
    pub(crate) fn is_whole_chunk(&self) -> bool {
        match self.backing {
            BackingStore::Chunk {
                skip, chunk_len, ..
            } => skip == 0 && u64::from(chunk_len) == self.len,
            _ => false,
        }
    }
}
