//! Hashes of request bodies, to compare with the one that the client sent. Only `verified` returns the
//! written piece, so that no handler forgets to compare.

use bytes::Bytes;
use larder_core::Result;
use larder_gate::Sink;
use larder_team::PieceWriter;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashFunction {
    Sha1,
    Sha256,
    Blake3,
}

/// Hashes of the same bytes by several functions.
struct Sums(Vec<Sum>);

enum Sum {
    Sha1(sha1::Sha1),
    Sha256(sha2::Sha256),
    Blake3(Box<blake3::Hasher>),
}

impl Sums {
    /// Begins to hash by `functions`.
    fn new(functions: &[HashFunction]) -> Self {
        let sum = |function: &HashFunction| match function {
            HashFunction::Sha1 => Sum::Sha1(sha1::Sha1::default()),
            HashFunction::Sha256 => Sum::Sha256(sha2::Sha256::default()),
            HashFunction::Blake3 => Sum::Blake3(Box::default()),
        };
        Self(functions.iter().map(sum).collect())
    }

    fn update(&mut self, bytes: &[u8]) {
        for sum in &mut self.0 {
            match sum {
                Sum::Sha1(state) => sha1::Digest::update(state, bytes),
                Sum::Sha256(state) => sha2::Digest::update(state, bytes),
                Sum::Blake3(state) => {
                    state.update(bytes);
                }
            }
        }
    }

    /// Returns true if one of the hashes is `expected`.
    fn contain(self, expected: &[u8]) -> bool {
        self.0.into_iter().any(|sum| match sum {
            Sum::Sha1(state) => sha1::Digest::finalize(state)[..] == *expected,
            Sum::Sha256(state) => sha2::Digest::finalize(state)[..] == *expected,
            Sum::Blake3(state) => state.finalize().as_bytes()[..] == *expected,
        })
    }
}

/// A piece of an upload that is hashed while it is written.
pub(super) struct HashedPiece {
    piece: PieceWriter,
    sums: Sums,
}

impl HashedPiece {
    /// Begins to hash `piece` by `functions`.
    pub(super) fn new(piece: PieceWriter, functions: &[HashFunction]) -> Self {
        Self { piece, sums: Sums::new(functions) }
    }

    /// Returns the piece, or `None` if its hash is not `expected`.
    pub(super) fn verified(self, expected: Option<&[u8]>) -> Option<PieceWriter> {
        let Self { piece, sums } = self;
        expected.is_none_or(|expected| sums.contain(expected)).then_some(piece)
    }
}

impl Sink for HashedPiece {
    fn write(&mut self, batch: &[Bytes]) -> Result<()> {
        batch.iter().try_for_each(|bytes| {
            self.sums.update(bytes);
            self.piece.write(bytes)
        })
    }
}
