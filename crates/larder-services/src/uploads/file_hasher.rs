//! Hashes a file with both SHA-256 and BLAKE3, because clients may send either hash.

use larder_core::{ChunkId, hex};
use sha2::{Digest, Sha256};

/// Computes both hashes.
#[derive(Default)]
pub(crate) struct FileHasher {
    sha256: Sha256,
    blake3: blake3::Hasher,
}

impl FileHasher {
    /// Adds the next bytes of the file.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.sha256.update(bytes);
        self.blake3.update(bytes);
    }

    /// Returns the BLAKE3 hash if either hash equals `expected`, which is in lowercase hexadecimal.
    pub(crate) fn verify(self, expected: &str) -> Option<ChunkId> {
        let blake3 = ChunkId(*self.blake3.finalize().as_bytes());
        let is_expected =
            blake3.to_string() == expected || hex::encode(&self.sha256.finalize()) == expected;
        is_expected.then_some(blake3)
    }
}
