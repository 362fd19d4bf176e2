//! Fetches chunks of many small files in one request. Source: crates/larder-protocol/PROTOCOL.md § Chunks.

use crate::connection::{ApiRequest, Purpose, ResponseStream};
use crate::origin::HttpOrigin;
use bytes::{Buf, BytesMut};
use http::Method;
use larder_core::Result;
use larder_protocol::{ABSENT_CHUNK, CHUNK_MAX_BYTES, ChunkCallback, FETCHED_MAX, FileChunk};

/// Media type of requests and chunks.
const BINARY: &str = "application/octet-stream";
/// Bytes of the length before each chunk.
const LENGTH_BYTES: usize = 4;

impl HttpOrigin {
    pub(crate) fn chunks_of_files(&self, wanted: &[FileChunk], arrived: ChunkCallback<'_>) -> Result<()> {
        debug_assert!(wanted.len() <= FETCHED_MAX, "within the limits of the protocol");
        let body: Vec<u8> = wanted.iter().flat_map(FileChunk::encode).collect();
        let path = self.path("/chunks/read");
        self.connection().block_on(async {
            let purpose = Purpose { waits: true, ..Purpose::default() };
            let request =
                ApiRequest { method: Method::POST, path: &path, body, purpose, ..ApiRequest::default() };
            let mut answer = self.connection().send(request, BINARY).await?;
            let mut bytes = BytesMut::new();
            for at in 0..wanted.len() {
                self.fill(&mut bytes, LENGTH_BYTES, &mut answer).await?;
                let length = bytes.get_u32_le();
                if length == ABSENT_CHUNK {
                    arrived(at, None)?;
                    continue;
                }
                let length = length as usize;
                if length > CHUNK_MAX_BYTES {
                    return Err(self.invalid_response("a chunk that is too long"));
                }
                self.fill(&mut bytes, length, &mut answer).await?;
                arrived(at, Some(bytes.split_to(length).freeze()))?;
            }
            Ok(())
        })
    }

    /// Reads on until there are `length` bytes.
    async fn fill(&self, bytes: &mut BytesMut, length: usize, answer: &mut ResponseStream) -> Result<()> {
        while bytes.len() < length {
            let piece = self.connection().piece(answer).await?;
            let piece =
                piece.ok_or_else(|| self.connection().peer.unreachable("the response ended early"))?;
            bytes.extend_from_slice(&piece);
        }
        Ok(())
    }
}
