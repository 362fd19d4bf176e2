//! Sends chunks by hash: one, many of a node, or those of many files.

use crate::Service;
use crate::frames::{FrameChunk, Frames};
use http::{HeaderValue, Response, StatusCode, header, request};
use http_body_util::BodyExt;
use larder_api::{BODY_BYTES, Body, Failure, Incoming, answer};
use larder_core::{ChunkId, Error, ErrorKind, NodeId};
use larder_drive::{Drive, SnapshotPin};
use larder_protocol::{CHUNK_ID_BYTES, FETCHED_MAX, FileChunk};
use std::collections::HashSet;
use std::sync::Arc;

/// A chunk never changes, because its id is its hash. `private` keeps shared caches from serving it to users
/// without access.
const IMMUTABLE: HeaderValue = HeaderValue::from_static("private, immutable, max-age=31536000");

/// Sends one chunk.
pub(crate) async fn one(
    service: Arc<Service>,
    node: NodeId,
    id: ChunkId,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let tag = format!("\"{id}\"");
    let known = head.headers.get(header::IF_NONE_MATCH).and_then(|value| value.to_str().ok());
    let unchanged = known.is_some_and(|tags| tags.split(',').any(|known| known.trim() == tag));
    let own = service.clone();
    let lane = service.lane.clone();
    let body = lane.call(move || {
        let absent = || Error::not_found(format!("node {node} has no chunk {id}"));
        let _hold = own.drive.commits().hold();
        if !own.holdings.held(&own.drive, node, &[id])?.contains(&id) {
            return Err(absent());
        }
        if unchanged {
            return Ok(None);
        }
        own.drive.held().check_chunks(node, &[id])?;
        own.drive.contents().chunk_once(node, &id).map(Some).map_err(|error| match error.kind() {
            ErrorKind::NotFound => absent(),
            _ => error,
        })
    });
    let mut response = match body.await? {
        Some(body) => answer::bytes(answer::BYTES, body),
        None => answer::empty(StatusCode::NOT_MODIFIED),
    };
    let tag = HeaderValue::try_from(tag).expect("digits in quotes are a valid value");
    response.headers_mut().insert(header::ETAG, tag);
    response.headers_mut().insert(header::CACHE_CONTROL, IMMUTABLE);
    Ok(response)
}

/// Chunks of a node that a device requests.
pub(crate) struct WantedChunks {
    pub(crate) node: NodeId,
    pub(crate) ids: Vec<ChunkId>,
}

/// Reads which chunks of `node` are requested.
pub(crate) async fn read_wanted(
    node: NodeId,
    head: &request::Parts,
    body: Incoming,
) -> Result<WantedChunks, Failure> {
    let body = answer::whole(&head.headers, body, answer::BYTES, BODY_BYTES).await?;
    let (ids, rest) = body.as_chunks::<CHUNK_ID_BYTES>();
    if !rest.is_empty() || !(1..=FETCHED_MAX).contains(&ids.len()) {
        return Err(Failure::invalid(
            "body",
            format_args!("expected 1 to {FETCHED_MAX} ids of {CHUNK_ID_BYTES} bytes each"),
        ));
    }
    Ok(WantedChunks { node, ids: ids.iter().map(|id| ChunkId(*id)).collect() })
}

/// Sends many chunks, in the requested order.
pub(crate) async fn many(service: Arc<Service>, wanted: WantedChunks) -> Result<Response<Body>, Failure> {
    let WantedChunks { node, ids } = wanted;
    let own = service.clone();
    let look = move || {
        let hold = own.drive.commits().hold();
        let held = own.holdings.held(&own.drive, node, &ids)?;
        // No device has to be online for a chunk that the file does not have.
        let listed: Vec<ChunkId> = ids.iter().filter(|id| held.contains(*id)).copied().collect();
        own.drive.held().check_chunks(node, &listed)?;
        let chunks = ids.into_iter().map(|id| FrameChunk { node, id, is_held: held.contains(&id) });
        framed(&own.drive, chunks.collect(), hold)
    };
    let (frames, length) = service.lane.call(look).await?;
    Ok(sent(&service, frames, length))
}

/// Sends chunks of many files, in the requested order. Chunks that only a device has are left out: a request
/// for the single file waits for them.
pub(crate) async fn of_files(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = answer::whole(&head.headers, body, answer::BYTES, FETCHED_MAX * FileChunk::BYTES).await?;
    let (wanted, rest) = body.as_chunks::<{ FileChunk::BYTES }>();
    if !rest.is_empty() || !(1..=FETCHED_MAX).contains(&wanted.len()) {
        return Err(Failure::invalid(
            "body",
            format_args!("expected 1 to {FETCHED_MAX} chunks of {} bytes each", FileChunk::BYTES),
        ));
    }
    let wanted: Vec<FileChunk> = wanted.iter().map(FileChunk::decode).collect();
    let own = service.clone();
    let look = move || {
        let hold = own.drive.commits().hold();
        let mut chunks = Vec::with_capacity(wanted.len());
        for of_file in wanted.chunk_by(|one, next| one.node == next.node) {
            let ids: Vec<ChunkId> = of_file.iter().map(|chunk| chunk.id).collect();
            let held = match own.holdings.held(&own.drive, of_file[0].node, &ids) {
                // Others still get the remaining files.
                Err(error) if error.kind() == ErrorKind::NotFound => HashSet::new(),
                held => held?,
            };
            chunks.extend(of_file.iter().map(|FileChunk { node, id }| FrameChunk {
                node: *node,
                id: *id,
                is_held: held.contains(id),
            }));
        }
        let ids: Vec<ChunkId> = chunks.iter().map(|chunk| chunk.id).collect();
        let lacking: HashSet<ChunkId> = own.drive.chunks().missing(&ids)?.into_iter().collect();
        chunks.iter_mut().for_each(|chunk| chunk.is_held &= !lacking.contains(&chunk.id));
        framed(&own.drive, chunks, hold)
    };
    let (frames, length) = service.lane.call(look).await?;
    Ok(sent(&service, frames, length))
}

/// Returns the frames of these chunks, and their length in bytes if that is known.
fn framed(
    drive: &Arc<Drive>,
    chunks: Vec<FrameChunk>,
    hold: SnapshotPin,
) -> larder_core::Result<(Frames, Option<u64>)> {
    let length = length_of(drive, &chunks)?;
    Ok((Frames { drive: drive.clone(), chunks, _hold: hold }, length))
}

fn sent(service: &Service, frames: Frames, length: Option<u64>) -> Response<Body> {
    let mut response = Response::new(frames.body(service.lane.clone()).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(answer::BYTES));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(length) = length {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    response
}

/// Returns the length of the frames of these chunks, so that neither end has to frame them once more. `None`
/// if one of them is damaged: the response then ends before it.
fn length_of(drive: &Drive, chunks: &[FrameChunk]) -> larder_core::Result<Option<u64>> {
    let held: Vec<ChunkId> = chunks.iter().filter(|chunk| chunk.is_held).map(|chunk| chunk.id).collect();
    let bodies: Option<u64> = drive.chunks().lengths(&held)?.into_iter().sum();
    Ok(bodies.map(|bytes| bytes + 4 * chunks.len() as u64))
}
