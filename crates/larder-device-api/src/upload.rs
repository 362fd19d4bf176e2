//! Receives chunks that a device uploads before the commit that references them.
//!
//! The body is a sequence of frames: a length of 4 bytes, little endian, and a chunk. A job on a blocking
//! thread stores each batch while the next one arrives. A request therefore holds at most two batches and one
//! incomplete chunk.

use crate::Service;
use bytes::{Buf, Bytes};
use http::{Response, StatusCode, request};
use larder_api::answer::{self, BodyReader};
use larder_api::{Body, Failure, Incoming};
use larder_core::{ChunkId, Error, ErrorKind};
use larder_drive::Drive;
use larder_gate::Job;
use larder_protocol::{ASKED_MAX, CHUNK_ID_BYTES, CHUNK_MAX_BYTES, SENT_MAX, SENT_MAX_BYTES};
use larder_store::Lease;
use std::sync::Arc;

/// Bytes of the length before each chunk.
const LENGTH_BYTES: usize = 4;
/// The size at which a batch is stored, in bytes. The last chunk may exceed it.
const BATCH_BYTES: usize = 1 << 20;

/// Returns the requested ids that the store lacks.
pub(crate) async fn missing(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = answer::whole(&head.headers, body, answer::BYTES, ASKED_MAX * CHUNK_ID_BYTES).await?;
    let (ids, rest) = body.as_chunks::<CHUNK_ID_BYTES>();
    if !rest.is_empty() || ids.is_empty() {
        return Err(Failure::invalid(
            "body",
            format_args!("expected 1 to {ASKED_MAX} ids of {CHUNK_ID_BYTES} bytes each"),
        ));
    }
    let ids: Vec<ChunkId> = ids.iter().copied().map(ChunkId).collect();
    let own = service.clone();
    let missing = service.lane.call::<_, Error>(move || own.drive.chunks().missing(&ids)).await?;
    Ok(answer_ids(&missing))
}

/// Stores chunks and returns their ids. The files will grow by `growth_bytes`, as far as the device says so:
/// if a quota does not allow that, no chunk is read.
pub(crate) async fn store(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
    growth_bytes: u64,
) -> Result<Response<Body>, Failure> {
    if growth_bytes > 0 && service.drive.quota().may_limit() {
        let drive = service.drive.clone();
        service.lane.call::<_, Error>(move || drive.quota().check_room(growth_bytes)).await?;
    }
    let limit = SENT_MAX_BYTES + SENT_MAX * LENGTH_BYTES;
    let mut body = BodyReader::new(&head.headers, body, answer::BYTES, limit)?;
    let mut storing = ChunkUpload::new(&service);
    let outcome = storing.take_all(&mut body).await;
    // Complete chunks are stored even if the body breaks off.
    let ids = storing.end().await?;
    outcome.map(|()| answer_ids(&ids))
}

fn answer_ids(ids: &[ChunkId]) -> Response<Body> {
    answer::bytes(answer::BYTES, ids.iter().flat_map(|id| id.0).collect::<Vec<u8>>().into())
}

/// The upload of one request.
struct ChunkUpload<'a> {
    service: &'a Service,
    lease: Arc<Lease>,
    frame: Frame,
    batch: Vec<Vec<u8>>,
    batch_bytes: usize,
    bytes: usize,
    ids: Vec<ChunkId>,
    job: Option<Job<Vec<ChunkId>, Error>>,
}

impl<'a> ChunkUpload<'a> {
    fn new(service: &'a Service) -> Self {
        Self {
            service,
            // The file may have more chunks than fit into one request.
            lease: Arc::new(service.drive.chunks().lease().of_part()),
            frame: Frame::default(),
            batch: Vec::new(),
            batch_bytes: 0,
            bytes: 0,
            ids: Vec::new(),
            job: None,
        }
    }

    async fn take_all(&mut self, body: &mut BodyReader) -> Result<(), Failure> {
        let mut count = 0;
        while let Some(mut piece) = body.piece().await? {
            while let Some(chunk) = self.frame.take(&mut piece)? {
                self.bytes += chunk.len();
                count += 1;
                if self.bytes > SENT_MAX_BYTES || count > SENT_MAX {
                    let what =
                        format!("body: more than {SENT_MAX} chunks, or {SENT_MAX_BYTES} bytes of chunks");
                    return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorKind::Invalid, what));
                }
                self.batch_bytes += chunk.len();
                self.batch.push(chunk);
                if self.batch_bytes >= BATCH_BYTES {
                    self.store_batch().await?;
                }
            }
        }
        if self.frame.is_empty() { Ok(()) } else { Err(Failure::invalid("body", "ends within a chunk")) }
    }

    /// Starts to store the batch once the previous one is stored.
    async fn store_batch(&mut self) -> Result<(), Error> {
        self.join().await?;
        self.service.lane.check_account()?;
        let drive = self.service.drive.clone();
        let lease = self.lease.clone();
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.job = Some(self.service.lane.spawn(move || put(&drive, &lease, &batch)));
        Ok(())
    }

    async fn join(&mut self) -> Result<(), Error> {
        if let Some(job) = self.job.take() {
            self.ids.extend(job.await?);
        }
        Ok(())
    }

    async fn end(mut self) -> Result<Vec<ChunkId>, Error> {
        self.store_batch().await?;
        self.join().await?;
        Ok(self.ids)
    }
}

fn put(drive: &Drive, lease: &Lease, batch: &[Vec<u8>]) -> Result<Vec<ChunkId>, Error> {
    let longest = batch.iter().map(Vec::len).max().unwrap_or(0);
    drive.quota().check_chunk(longest as u64)?;
    let store = |body: &Vec<u8>| {
        let id = ChunkId::from_body(body);
        drive.chunks().put(lease, &id, body).map(|_| id)
    };
    batch.iter().map(store).collect()
}

/// An incomplete frame.
#[derive(Default)]
struct Frame {
    length: Vec<u8>,
    body: Vec<u8>,
}

impl Frame {
    fn is_empty(&self) -> bool {
        self.length.is_empty()
    }

    /// Moves bytes from `piece` into the frame. Returns a chunk once it is complete, or `None` if `piece` ran
    /// out first.
    fn take(&mut self, piece: &mut Bytes) -> Result<Option<Vec<u8>>, Failure> {
        let missing = LENGTH_BYTES - self.length.len();
        self.length.extend_from_slice(&piece.split_to(missing.min(piece.len())));
        let Ok(length) = <[u8; LENGTH_BYTES]>::try_from(&self.length[..]) else { return Ok(None) };
        let length = u32::from_le_bytes(length) as usize;
        if !(1..=CHUNK_MAX_BYTES).contains(&length) {
            return Err(Failure::invalid(
                "body",
                format_args!("expected chunks of 1 to {CHUNK_MAX_BYTES} bytes"),
            ));
        }
        if self.body.capacity() == 0 {
            self.body.reserve_exact(length);
        }
        let missing = (length - self.body.len()).min(piece.remaining());
        self.body.extend_from_slice(&piece.split_to(missing));
        if self.body.len() < length {
            return Ok(None);
        }
        self.length.clear();
        Ok(Some(std::mem::take(&mut self.body)))
    }
}
