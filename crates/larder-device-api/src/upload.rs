//! Receives the chunks that a device uploads ahead of the commit that references them.
//!
//! The body is a sequence of [frames](FrameHeader). A blocking job stores each batch while the next
//! one arrives, and decompresses one chunk at a time. A request therefore holds at most two
//! batches, one incomplete frame and one decompressed chunk, plus the memory that its [`RunWriter`]
//! borrows.

use crate::Service;
use bytes::{Buf, Bytes};
use http::{Response, StatusCode, request};
use larder_api_common::response::{self, BodyReader};
use larder_api_common::{Body, Failure, Incoming};
use larder_core::{ChunkId, Error, ErrorKind};
use larder_device_proto::{
    CHUNK_ID_BYTES, FrameHeader, MAX_CHUNK_BYTES, MAX_MISSING_QUERY_IDS, MAX_UPLOAD_BYTES,
    MAX_UPLOAD_CHUNKS,
};
use larder_drive::{Drive, RunWriter};
use larder_http::Job;
use larder_store::Lease;
use larder_store::compression::{declared_len, decompress};
use parking_lot::Mutex;
use std::sync::Arc;

/// A batch is stored once it reaches this many bytes. The last chunk may take it over this size.
const BATCH_BYTES: usize = 1 << 20;

/// Returns the chunk IDs in the request that are missing from the store.
pub(crate) async fn missing(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = response::read_body(
        &head.headers,
        body,
        response::BYTES,
        MAX_MISSING_QUERY_IDS * CHUNK_ID_BYTES,
    )
    .await?;
    let (ids, rest) = body.as_chunks::<CHUNK_ID_BYTES>();
    if !rest.is_empty() || ids.is_empty() {
        return Err(Failure::invalid(
            "body",
            format_args!(
                "expected 1 to {MAX_MISSING_QUERY_IDS} ids of {CHUNK_ID_BYTES} bytes each"
            ),
        ));
    }

    let ids: Vec<ChunkId> = ids.iter().copied().map(ChunkId).collect();
    let shared = service.clone();
    let missing = service
        .queue
        .call::<_, Error>(move || {
            shared.drive.chunks().verify_possession(&ids)?;
            shared.drive.chunks().missing(&ids)
        })
        .await?;
    Ok(ids_response(&missing))
}

/// Stores the uploaded chunks and returns their IDs. `growth_bytes` is the amount by which the
/// device says that its files will grow. If that would exceed a quota, the request is rejected
/// before any chunk is read.
pub(crate) async fn store(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
    growth_bytes: u64,
) -> Result<Response<Body>, Failure> {
    if growth_bytes > 0 && service.drive.quota().may_limit() {
        let drive = service.drive.clone();
        service
            .queue
            .call::<_, Error>(move || drive.quota().check_room(growth_bytes))
            .await?;
    }
    let limit = MAX_UPLOAD_BYTES + MAX_UPLOAD_CHUNKS * FrameHeader::BYTES;
    let mut body = BodyReader::new(&head.headers, body, response::BYTES, limit)?;
    let mut upload = ChunkUpload::new(&service);
    let outcome = upload.receive_all(&mut body).await;
    // Complete chunks are stored even if the body is cut off.
    let ids = upload.finish().await?;
    outcome.map(|()| ids_response(&ids))
}

fn ids_response(ids: &[ChunkId]) -> Response<Body> {
    response::bytes(
        response::BYTES,
        ids.iter().flat_map(|id| id.0).collect::<Vec<u8>>().into(),
    )
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchPosition {
    Intermediate,
    Last,
}

/// The state of one upload request.
struct ChunkUpload<'a> {
    service: &'a Service,
    lease: Arc<Lease>,
    writer: Arc<Mutex<RunWriter>>,
    frame: Frame,
    batch: Vec<ReceivedChunk>,
    batch_bytes: usize,
    total_bytes: usize,
    ids: Vec<ChunkId>,
    job: Option<Job<Vec<ChunkId>, Error>>,
}

impl<'a> ChunkUpload<'a> {
    fn new(service: &'a Service) -> Self {
        Self {
            service,
            // The file may have more chunks than fit in one request, so this lease covers only one
            // part of the upload.
            lease: Arc::new(service.drive.chunks().lease().for_upload_part()),
            writer: Arc::new(Mutex::new(service.drive.run_writer())),
            frame: Frame::default(),
            batch: Vec::new(),
            batch_bytes: 0,
            total_bytes: 0,
            ids: Vec::new(),
            job: None,
        }
    }

    async fn receive_all(&mut self, body: &mut BodyReader) -> Result<(), Failure> {
        let mut count = 0;
        while let Some(mut data) = body.next_part().await? {
            while let Some(chunk) = self.frame.feed(&mut data)? {
                self.total_bytes += chunk.len;
                count += 1;
                if self.total_bytes > MAX_UPLOAD_BYTES || count > MAX_UPLOAD_CHUNKS {
                    let message = format!(
                        "body: more than {MAX_UPLOAD_CHUNKS} chunks, or {MAX_UPLOAD_BYTES} bytes \
                         of chunks"
                    );
                    return Err(Failure::new(
                        StatusCode::PAYLOAD_TOO_LARGE,
                        ErrorKind::Invalid,
                        message,
                    ));
                }

                self.batch_bytes += chunk.len;
                self.batch.push(chunk);
                if self.batch_bytes >= BATCH_BYTES {
                    self.store_batch(BatchPosition::Intermediate).await?;
                }
            }
        }

        if self.frame.is_empty() {
            Ok(())
        } else {
            Err(Failure::invalid("body", "ends in the middle of a chunk"))
        }
    }

    /// Waits for the previous batch to be stored, and then starts storing the current one.
    async fn store_batch(&mut self, position: BatchPosition) -> Result<(), Error> {
        self.join().await?;
        self.service.queue.check_account()?;

        let drive = self.service.drive.clone();
        let lease = self.lease.clone();
        let writer = self.writer.clone();
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.job = Some(self.service.queue.spawn(move || {
            let mut writer = writer.lock();
            let store = |id: &ChunkId, body: &[u8]| drive.chunks().put(&lease, id, body).map(drop);
            let ids = put_batch(&drive, batch, |id, body| writer.put(id, body, store));
            // An error ends the upload too, so store the chunks that the writer still buffers.
            if position == BatchPosition::Last || ids.is_err() {
                writer.finish(store)?;
            }
            ids
        }));
        Ok(())
    }

    async fn join(&mut self) -> Result<(), Error> {
        if let Some(job) = self.job.take() {
            self.ids.extend(job.await?);
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<Vec<ChunkId>, Error> {
        self.store_batch(BatchPosition::Last).await?;
        self.join().await?;
        Ok(self.ids)
    }
}

fn put_batch(
    drive: &Drive,
    batch: Vec<ReceivedChunk>,
    mut put: impl FnMut(&ChunkId, &[u8]) -> Result<(), Error>,
) -> Result<Vec<ChunkId>, Error> {
    let longest = batch.iter().map(|chunk| chunk.len).max().unwrap_or(0);
    drive.quota().check_chunk(longest as u64)?;

    let mut ids = Vec::with_capacity(batch.len());
    for chunk in batch {
        // The sender's compressed bytes are never stored. The hash does not cover them, and they
        // would be served to every project that has the same chunk.
        let body = if chunk.is_compressed {
            decompress(&chunk.payload, chunk.len).map_err(|error| {
                Error::invalid("body: a chunk cannot be decompressed").with_source(error)
            })?
        } else {
            chunk.payload
        };
        let id = ChunkId::from_body(&body);
        put(&id, &body)?;
        ids.push(id);
    }
    Ok(ids)
}

/// A completely received frame.
struct ReceivedChunk {
    payload: Vec<u8>,
    /// The uncompressed length in bytes, which is at least the length of the payload.
    len: usize,
    is_compressed: bool,
}

/// A partially received frame.
#[derive(Default)]
struct Frame {
    header: Vec<u8>,
    body: Vec<u8>,
}

impl Frame {
    fn is_empty(&self) -> bool {
        self.header.is_empty()
    }

    /// Moves bytes from `data` into the frame. Returns a chunk once it is complete, or `None` if
    /// `data` ran out first.
    fn feed(&mut self, data: &mut Bytes) -> Result<Option<ReceivedChunk>, Failure> {
        let needed = FrameHeader::BYTES - self.header.len();
        self.header
            .extend_from_slice(&data.split_to(needed.min(data.len())));
        let Ok(header) = <[u8; FrameHeader::BYTES]>::try_from(&self.header[..]) else {
            return Ok(None);
        };

        let header = FrameHeader::decode(header);
        let payload_len = header.payload_bytes();
        let is_padding = matches!(header, FrameHeader::Damaged(_));
        if is_padding || !(1..=MAX_CHUNK_BYTES).contains(&payload_len) {
            return Err(Failure::invalid(
                "body",
                format_args!("expected chunks of 1 to {MAX_CHUNK_BYTES} bytes"),
            ));
        }

        if self.body.capacity() == 0 {
            self.body.reserve_exact(payload_len);
        }
        let needed = (payload_len - self.body.len()).min(data.remaining());
        self.body.extend_from_slice(&data.split_to(needed));
        if self.body.len() < payload_len {
            return Ok(None);
        }

        self.header.clear();
        let payload = std::mem::take(&mut self.body);
        let is_compressed = matches!(header, FrameHeader::Compressed(_));
        let len = if is_compressed {
            // A payload that declares no length fails the check below.
            declared_len(&payload).unwrap_or(0)
        } else {
            payload_len
        };
        if !(payload_len..=MAX_CHUNK_BYTES).contains(&len) {
            return Err(Failure::invalid(
                "body",
                format_args!(
                    "expected a compressed chunk to declare {payload_len} to {MAX_CHUNK_BYTES} \
                     bytes"
                ),
            ));
        }

        Ok(Some(ReceivedChunk {
            payload,
            len,
            is_compressed,
        }))
    }
}

/// Checks that chunks are limited in size, and do not depend on packet boundaries.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    fn read(body: &[u8], packet_bytes: usize) -> Option<Vec<Vec<u8>>> {
        let mut frame = Frame::default();
        let mut payloads = Vec::new();
        for mut packet in body.chunks(packet_bytes).map(Bytes::copy_from_slice) {
            while let Some(chunk) = frame.feed(&mut packet).ok()? {
                assert!((chunk.payload.len()..=MAX_CHUNK_BYTES).contains(&chunk.len));
                payloads.push(chunk.payload);
            }
        }
        Some(payloads)
    }

    assert_eq!(read(input, 3), read(input, input.len().max(1)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn frames_never_panic_or_depend_on_packet_boundaries() {
        fuzz(&seeds("device_protocol/upload"), fuzz_check);
    }
}
