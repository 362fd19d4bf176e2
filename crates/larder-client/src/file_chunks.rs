//! Fetches chunks of many small files in one request. Source: crates/larder-device-proto/PROTOCOL.md §
//! Chunks.

use crate::connection::{ApiRequest, CallOptions, ResponseStream};
use crate::origin::HttpOrigin;
use bytes::{Buf, BytesMut};
use http::Method;
use larder_core::Result;
use larder_device_proto::{ABSENT_CHUNK, ChunkCallback, FileChunk, MAX_CHUNK_BYTES, MAX_FETCH_CHUNKS};

/// Media type of requests and chunks.
const BINARY: &str = "application/octet-stream";
/// The size of the length prefix before each chunk.
const LENGTH_BYTES: usize = 4;

impl HttpOrigin {
    pub(crate) fn fetch_file_chunks(&self, wanted: &[FileChunk], on_chunk: ChunkCallback<'_>) -> Result<()> {
        debug_assert!(wanted.len() <= MAX_FETCH_CHUNKS, "within the limits of the protocol");
        let body: Vec<u8> = wanted.iter().flat_map(FileChunk::encode).collect();
        let path = self.path("/chunks/read");
        self.connection().block_on(async {
            let options = CallOptions { is_background: true, ..CallOptions::default() };
            let request =
                ApiRequest { method: Method::POST, path: &path, body, options, ..ApiRequest::default() };
            let mut response = self.connection().send(request, BINARY).await?;
            let mut bytes = BytesMut::new();
            for at in 0..wanted.len() {
                self.fill(&mut bytes, LENGTH_BYTES, &mut response).await?;
                let length = bytes.get_u32_le();
                if length == ABSENT_CHUNK {
                    on_chunk(at, None)?;
                    continue;
                }
                let length = length as usize;
                if length > MAX_CHUNK_BYTES {
                    return Err(self.invalid_response("a chunk that is too long"));
                }
                self.fill(&mut bytes, length, &mut response).await?;
                on_chunk(at, Some(bytes.split_to(length).freeze()))?;
            }
            Ok(())
        })
    }

    /// Reads until `bytes` holds at least `length` bytes.
    async fn fill(&self, bytes: &mut BytesMut, length: usize, response: &mut ResponseStream) -> Result<()> {
        while bytes.len() < length {
            let data = self.connection().next_bytes(response).await?;
            let data =
                data.ok_or_else(|| self.connection().server.unreachable("the response ended early"))?;
            bytes.extend_from_slice(&data);
        }
        Ok(())
    }
}
