//! Identifies a chunk together with its file, so that one request can cover several files.

use crate::limits::CHUNK_ID_BYTES;
use bytes::Buf;
use larder_core::{ChunkId, NodeId};

/// A chunk of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileChunk {
    /// The file.
    pub node: NodeId,
    /// The chunk.
    pub id: ChunkId,
}

impl FileChunk {
    /// Encoded size in bytes: an 8-byte little-endian node id, followed by the chunk id.
    pub const BYTES: usize = 8 + CHUNK_ID_BYTES;

    /// Encodes the pair for a request body.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.node.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.id.0);
        bytes
    }

    /// Decodes a pair from a request body.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let mut rest = &bytes[..];
        let node = NodeId(rest.get_u64_le());
        let mut id = ChunkId([0; CHUNK_ID_BYTES]);
        id.0.copy_from_slice(rest);
        Self { node, id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_chunk_has_a_fixed_layout() {
        let chunk = FileChunk {
            node: NodeId(0x0102),
            id: ChunkId([7; CHUNK_ID_BYTES]),
        };
        let bytes = chunk.encode();
        assert_eq!(
            (&bytes[..8], &bytes[8..]),
            (&[2, 1, 0, 0, 0, 0, 0, 0][..], &[7; CHUNK_ID_BYTES][..])
        );
        assert_eq!(FileChunk::decode(&bytes), chunk);
    }
}
