//! Fragments of a file: byte ranges, and the location of their content.

use larder_core::{ChunkId, Extent};

/// The location of a range's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackingStore {
    /// A hole: the bytes are zeros and stored nowhere.
    Hole,
    /// As a hole, but the bytes count as allocated.
    Unwritten,
    /// In the staging file, at the same offset as in the file.
    Staged,
    /// In a chunk of `whole` bytes, after its first `skip` bytes.
    Chunk { id: ChunkId, skip: u32, whole: u32 },
}

impl BackingStore {
    /// Returns the backing of an extent from byte `skip` of its `whole` bytes on.
    pub(crate) fn from_chunk(id: ChunkId, skip: u32, whole: u32) -> BackingStore {
        match id {
            ChunkId::HOLE => BackingStore::Hole,
            ChunkId::UNWRITTEN => BackingStore::Unwritten,
            id => BackingStore::Chunk { id, skip, whole },
        }
    }

    /// Returns the backing of the range without its first `by` bytes.
    pub(crate) fn skipped(self, by: u64) -> BackingStore {
        match self {
            BackingStore::Chunk { id, skip, whole } => {
                BackingStore::Chunk { id, skip: skip.saturating_add(by as u32), whole }
            }
            other => other,
        }
    }

    /// Returns true if `next` continues this backing after `len` bytes, so that the two ranges can merge.
    pub(crate) fn is_continued_by(self, len: u64, next: BackingStore) -> bool {
        match (self, next) {
            (BackingStore::Hole, BackingStore::Hole)
            | (BackingStore::Unwritten, BackingStore::Unwritten)
            | (BackingStore::Staged, BackingStore::Staged) => true,
            (BackingStore::Chunk { .. }, BackingStore::Chunk { .. }) => self.skipped(len) == next,
            _ => false,
        }
    }
}

/// A range of a file, never empty, and where its bytes are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fragment {
    /// Offset in the file.
    pub at: u64,
    /// Length in bytes.
    pub len: u64,
    /// The location of its bytes.
    pub backing: BackingStore,
}

impl Fragment {
    /// Creates the fragment for an extent that begins at `at`.
    pub(crate) fn from_extent(at: u64, extent: Extent) -> Self {
        // No chunk is that long. Reading it finds another length and reports it.
        let whole = u32::try_from(extent.len_bytes).unwrap_or(u32::MAX);
        Self { at, len: extent.len_bytes, backing: BackingStore::from_chunk(extent.id, 0, whole) }
    }

    pub(crate) fn end(&self) -> u64 {
        self.at + self.len
    }

    /// Returns the part from `from` to `to`. Both must lie within the fragment.
    pub(crate) fn part(&self, from: u64, to: u64) -> Fragment {
        Fragment { at: from, len: to - from, backing: self.backing.skipped(from - self.at) }
    }

    /// Returns the chunk that holds the bytes.
    pub(crate) fn chunk(&self) -> Option<ChunkId> {
        match self.backing {
            BackingStore::Chunk { id, .. } => Some(id),
            BackingStore::Hole | BackingStore::Unwritten | BackingStore::Staged => None,
        }
    }

    /// Returns the id that a manifest has for a range without stored bytes; `None` for other ranges.
    pub(crate) fn hole(&self) -> Option<ChunkId> {
        match self.backing {
            BackingStore::Hole => Some(ChunkId::HOLE),
            BackingStore::Unwritten => Some(ChunkId::UNWRITTEN),
            BackingStore::Staged | BackingStore::Chunk { .. } => None,
        }
    }

    /// Returns true if the fragment is one entire chunk, so that a manifest can refer to it.
    pub(crate) fn is_whole_chunk(&self) -> bool {
        matches!(self.backing, BackingStore::Chunk { skip: 0, whole, .. } if u64::from(whole) == self.len)
    }
}
