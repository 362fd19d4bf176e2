//! Reads one content and hashes it, a part at a time. `background` does this for all files in turn. A
//! request that needs a hash at once does it for its file.

use crate::drive::content::next_part;
use larder_core::{ChunkId, Head, ManifestCursor, Result};
use larder_store::ChunkStore;

/// The longest file that gets a hash, in bytes. Mounts have the same limit. A short list can name one chunk
/// again and again, so that the file would take weeks to read.
const SIZE_MAX_BYTES: u64 = 16 << 40;
/// The most bytes in the holes of such a file. They take no space, so no quota limits them, but to hash a TiB
/// of zeros takes some minutes.
const HOLES_MAX_BYTES: u64 = 1 << 40;

/// A content whose hash is being computed.
pub(crate) struct ContentHasher {
    pub(super) head: Head,
    trail: ManifestCursor,
    hasher: blake3::Hasher,
}

/// Returns true for a content whose hash has to be stored, because it is not in the head.
pub(super) fn needs_record(head: &Head) -> bool {
    let holes_bytes = head.size_bytes.saturating_sub(head.allocated_bytes);
    let is_in_limits = head.size_bytes <= SIZE_MAX_BYTES && holes_bytes <= HOLES_MAX_BYTES;
    is_in_limits && head.content_hash().is_none()
}

impl ContentHasher {
    /// Begins with a content. Fails with `Corrupt` for an inconsistent head.
    pub(super) fn new(head: &Head) -> Result<Self> {
        Ok(Self { head: head.clone(), trail: ManifestCursor::new(head)?, hasher: blake3::Hasher::new() })
    }

    /// Hashes the next part of at most 1 MiB. Holes are not read. Returns the hash at the end.
    ///
    /// # Errors
    /// `NotFound` if a part of the content is not here; `Corrupt`; errors of the disk.
    pub(super) fn step(&mut self, chunks: &dyn ChunkStore) -> Result<Option<ChunkId>> {
        let Some(bytes) = next_part(&mut self.trail, self.hasher.count(), chunks)? else {
            return Ok(Some(ChunkId(*self.hasher.finalize().as_bytes())));
        };
        self.hasher.update(&bytes);
        Ok(None)
    }
}
