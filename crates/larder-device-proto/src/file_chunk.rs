//! Identifies a chunk together with its file, so that one request can cover several files.

use crate::limits::CHUNK_ID_BYTES;
use bytes::Buf;
use larder_core::{ChunkId, NodeId};

/// The slice index that stands for a whole chunk.
const WHOLE_CHUNK: u8 = u8::MAX;

/// A chunk of a file, or a slice of that chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileChunk {
    /// The file.
    pub node: NodeId,
    /// The chunk.
    pub id: ChunkId,
    /// The [index](crate::ChunkSlice::index) of the slice, or `None` for the whole chunk.
    pub slice: Option<u8>,
}

impl FileChunk {
    /// Encoded size in bytes: an 8-byte little-endian node id, the chunk id and the slice index.
    pub const BYTES: usize = 8 + CHUNK_ID_BYTES + 1;

    /// Identifies all of the chunk `id`.
    pub fn whole(node: NodeId, id: ChunkId) -> Self {
        Self {
            node,
            id,
            slice: None,
        }
    }

    /// Encodes an entry of a request body.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.node.0.to_le_bytes());
        bytes[8..Self::BYTES - 1].copy_from_slice(&self.id.0);
        bytes[Self::BYTES - 1] = self.slice.unwrap_or(WHOLE_CHUNK);
        bytes
    }

    /// Decodes an entry of a request body.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let mut rest = &bytes[..];
        let node = NodeId(rest.get_u64_le());
        let mut id = ChunkId([0; CHUNK_ID_BYTES]);
        rest.copy_to_slice(&mut id.0);
        let slice = match rest.get_u8() {
            WHOLE_CHUNK => None,
            index => Some(index),
        };
        Self { node, id, slice }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_chunk_has_a_fixed_layout() {
        let chunk = FileChunk::whole(NodeId(0x0102), ChunkId([7; CHUNK_ID_BYTES]));
        let bytes = chunk.encode();
        assert_eq!(
            (&bytes[..8], &bytes[8..40]),
            (&[2, 1, 0, 0, 0, 0, 0, 0][..], &[7; CHUNK_ID_BYTES][..])
        );
        assert_eq!(bytes[40..], [0xff]);
        assert_eq!(FileChunk::decode(&bytes), chunk);
    }
}
