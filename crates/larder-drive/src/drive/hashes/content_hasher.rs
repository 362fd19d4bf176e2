//! Hashes one file's content incrementally. Used by `background`, and by requests that need a hash
//! immediately.

use crate::drive::content::read_next_block;
use bytes::Bytes;
use larder_core::{ChunkId, ManifestCursor, ManifestRoot, Result};

/// Maximum size in bytes of a file that can be hashed. Mounts have the same limit. A short manifest
/// can repeat one chunk so often that the file would take weeks to read.
const MAX_SIZE_BYTES: u64 = 16 << 40;
/// Maximum total size in bytes of the holes in a hashed file. Holes use no space, so quotas do not
/// limit them, but hashing 1 TiB of zeros takes minutes.
const MAX_HOLE_BYTES: u64 = 1 << 40;

/// The state of an incremental hash computation over one file's content.
pub(crate) struct ContentHasher {
    pub(super) root: ManifestRoot,
    cursor: ManifestCursor,
    hasher: blake3::Hasher,
}

/// Returns true if the content is within the hashing limits and its hash needs a separate record,
/// because the manifest root does not contain it.
pub(super) fn needs_record(root: &ManifestRoot) -> bool {
    let holes_bytes = root.size_bytes.saturating_sub(root.allocated_bytes);
    let is_in_limits = root.size_bytes <= MAX_SIZE_BYTES && holes_bytes <= MAX_HOLE_BYTES;
    is_in_limits && root.content_hash().is_none()
}

impl ContentHasher {
    /// Starts hashing the content under `root`. Fails with `Corrupt` if the manifest root is
    /// inconsistent.
    pub(super) fn new(root: &ManifestRoot) -> Result<Self> {
        Ok(Self {
            root: root.clone(),
            cursor: ManifestCursor::new(root)?,
            hasher: blake3::Hasher::new(),
        })
    }

    /// Hashes up to 1 MiB more, and returns the hash once the end is reached. Holes need no I/O.
    ///
    /// # Errors
    /// `Corrupt`; any error from `get`, which reads a chunk.
    pub(super) fn step(
        &mut self,
        get: impl Fn(&ChunkId) -> Result<Bytes>,
    ) -> Result<Option<ChunkId>> {
        let offset = self.hasher.count();
        let Some(bytes) = read_next_block(&mut self.cursor, offset, get)? else {
            return Ok(Some(ChunkId(*self.hasher.finalize().as_bytes())));
        };
        self.hasher.update(&bytes);
        Ok(None)
    }
}
