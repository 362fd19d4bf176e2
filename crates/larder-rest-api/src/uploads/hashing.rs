//! Hashes request bodies, for comparison with the hash that the client sent. The written part is
//! only accessible through `verify`, so that no handler can forget the comparison.

use bytes::Bytes;
use larder_core::Result;
use larder_http::Sink;
use larder_services::PartWriter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashFunction {
    Sha1,
    Sha256,
    Blake3,
}

/// Several hashes of the same bytes.
struct Hashers(Vec<Hasher>);

enum Hasher {
    Sha1(sha1::Sha1),
    Sha256(sha2::Sha256),
    Blake3(Box<blake3::Hasher>),
}

impl Hashers {
    /// Creates a hasher for each of `functions`.
    fn new(functions: &[HashFunction]) -> Self {
        let hasher = |function: &HashFunction| match function {
            HashFunction::Sha1 => Hasher::Sha1(sha1::Sha1::default()),
            HashFunction::Sha256 => Hasher::Sha256(sha2::Sha256::default()),
            HashFunction::Blake3 => Hasher::Blake3(Box::default()),
        };
        Self(functions.iter().map(hasher).collect())
    }

    fn update(&mut self, bytes: &[u8]) {
        for hasher in &mut self.0 {
            match hasher {
                Hasher::Sha1(state) => sha1::Digest::update(state, bytes),
                Hasher::Sha256(state) => sha2::Digest::update(state, bytes),
                Hasher::Blake3(state) => {
                    state.update(bytes);
                }
            }
        }
    }

    /// Returns true if any of the hashes equals `expected`.
    fn any_matches(self, expected: &[u8]) -> bool {
        self.0.into_iter().any(|hasher| match hasher {
            Hasher::Sha1(state) => sha1::Digest::finalize(state)[..] == *expected,
            Hasher::Sha256(state) => sha2::Digest::finalize(state)[..] == *expected,
            Hasher::Blake3(state) => state.finalize().as_bytes()[..] == *expected,
        })
    }
}

/// An upload part that is hashed as it is written.
pub(super) struct HashedPart {
    part: PartWriter,
    hashers: Hashers,
}

impl HashedPart {
    /// Wraps `part`, hashing its content with each of `functions`.
    pub(super) fn new(part: PartWriter, functions: &[HashFunction]) -> Self {
        Self {
            part,
            hashers: Hashers::new(functions),
        }
    }

    /// Returns the part, or `None` if `expected` is given and no hash matches it.
    pub(super) fn verify(self, expected: Option<&[u8]>) -> Option<PartWriter> {
        let Self { part, hashers } = self;
        if let Some(expected) = expected
            && !hashers.any_matches(expected)
        {
            return None;
        }
        Some(part)
    }
}

impl Sink for HashedPart {
    fn write(&mut self, batch: &[Bytes]) -> Result<()> {
        for bytes in batch {
            self.hashers.update(bytes);
            self.part.write(bytes)?;
        }
        Ok(())
    }
}
