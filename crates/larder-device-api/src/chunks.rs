//! Serves chunks by hash: a single chunk, a batch from one node, or a batch from many files.

use crate::Service;
use crate::frames::{FrameChunk, Frames};
use http::{HeaderValue, Response, StatusCode, header, request};
use http_body_util::BodyExt;
use larder_api_common::{Body, Failure, Incoming, MAX_BODY_BYTES, response};
use larder_core::{ChunkId, Error, ErrorKind, NodeId};
use larder_device_proto::{CHUNK_ID_BYTES, FileChunk, MAX_FETCH_CHUNKS};
use larder_drive::{Drive, SnapshotPin};
use std::collections::HashSet;
use std::sync::Arc;

/// A chunk never changes, because its ID is its hash. `private` stops shared caches from serving it
/// to users without access.
const IMMUTABLE: HeaderValue =
    HeaderValue::from_static("private, immutable, max-age=31536000, no-transform");

/// Sends one chunk.
pub(crate) async fn send_chunk(
    service: Arc<Service>,
    node: NodeId,
    id: ChunkId,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let etag = format!("\"{id}\"");
    let client_etags = head
        .headers
        .get(header::IF_NONE_MATCH)
        .and_then(|value| value.to_str().ok());
    let is_not_modified =
        client_etags.is_some_and(|tags| tags.split(',').any(|tag| tag.trim() == etag));

    let shared = service.clone();
    let queue = service.queue.clone();
    let body = queue.call(move || {
        let not_found_error = || Error::not_found(format!("node {node} has no chunk {id}"));
        let _pin = shared.drive.commits().pin_snapshot();
        let referenced = shared.chunk_lists.referenced(&shared.drive, node, &[id])?;
        if !referenced.contains(&id) {
            return Err(not_found_error());
        }
        if is_not_modified {
            return Ok(None);
        }

        shared.drive.hosted().check_chunks(node, &[id])?;
        match shared.drive.contents().chunk_uncached(node, &id) {
            Ok(body) => Ok(Some(body)),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(not_found_error()),
            Err(error) => Err(error),
        }
    });

    let mut response = match body.await? {
        Some(body) => response::bytes(response::BYTES, body),
        None => response::empty(StatusCode::NOT_MODIFIED),
    };
    let etag = HeaderValue::try_from(etag).expect("digits in quotes are a valid value");
    response.headers_mut().insert(header::ETAG, etag);
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, IMMUTABLE);
    Ok(response)
}

/// The chunks of one node that a device has requested.
pub(crate) struct WantedChunks {
    pub(crate) node: NodeId,
    pub(crate) ids: Vec<ChunkId>,
}

/// Parses the request body, which lists the wanted chunks of `node`.
pub(crate) async fn read_wanted(
    node: NodeId,
    head: &request::Parts,
    body: Incoming,
) -> Result<WantedChunks, Failure> {
    let body = response::read_body(&head.headers, body, response::BYTES, MAX_BODY_BYTES).await?;
    let (ids, rest) = body.as_chunks::<CHUNK_ID_BYTES>();
    if !rest.is_empty() || !(1..=MAX_FETCH_CHUNKS).contains(&ids.len()) {
        return Err(Failure::invalid(
            "body",
            format_args!("expected 1 to {MAX_FETCH_CHUNKS} IDs of {CHUNK_ID_BYTES} bytes each"),
        ));
    }
    Ok(WantedChunks {
        node,
        ids: ids.iter().map(|id| ChunkId(*id)).collect(),
    })
}

/// Sends a batch of one node's chunks, in the requested order. A request for the root node can name
/// any chunk that the project has.
pub(crate) async fn send_batch(
    service: Arc<Service>,
    wanted: WantedChunks,
) -> Result<Response<Body>, Failure> {
    let WantedChunks { node, ids } = wanted;
    let shared = service.clone();
    let prepare = move || {
        let pin = shared.drive.commits().pin_snapshot();
        let referenced = if node == NodeId::ROOT {
            shared.drive.chunks().verify_possession(&ids)?;
            let missing = shared.drive.chunks().missing(&ids)?;
            ids.iter()
                .filter(|id| !id.is_hole() && !missing.contains(id))
                .copied()
                .collect()
        } else {
            shared.chunk_lists.referenced(&shared.drive, node, &ids)?
        };

        // Only check chunks that the file references. The others do not need a host device to be
        // online.
        let listed: Vec<ChunkId> = ids
            .iter()
            .filter(|id| referenced.contains(*id))
            .copied()
            .collect();
        shared.drive.hosted().check_chunks(node, &listed)?;

        let chunks = ids.into_iter().map(|id| FrameChunk {
            node,
            id,
            slice: None,
            is_referenced: referenced.contains(&id),
        });
        build_frames(&shared.drive, chunks.collect(), pin)
    };

    let (frames, length) = service.queue.call(prepare).await?;
    Ok(frames_response(&service, frames, length))
}

/// Sends chunks from many files, in the requested order. Chunks that are only on a host device are
/// reported as absent. To wait for those, a client has to request the chunks of that file on their
/// own.
pub(crate) async fn send_file_chunks(
    service: Arc<Service>,
    head: &request::Parts,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let body = response::read_body(
        &head.headers,
        body,
        response::BYTES,
        MAX_FETCH_CHUNKS * FileChunk::BYTES,
    )
    .await?;
    let (wanted, rest) = body.as_chunks::<{ FileChunk::BYTES }>();
    if !rest.is_empty() || !(1..=MAX_FETCH_CHUNKS).contains(&wanted.len()) {
        return Err(Failure::invalid(
            "body",
            format_args!(
                "expected 1 to {MAX_FETCH_CHUNKS} chunks of {} bytes each",
                FileChunk::BYTES
            ),
        ));
    }
    let wanted: Vec<FileChunk> = wanted.iter().map(FileChunk::decode).collect();

    let shared = service.clone();
    let prepare = move || {
        let pin = shared.drive.commits().pin_snapshot();
        let mut chunks = Vec::with_capacity(wanted.len());
        for file_chunks in wanted.chunk_by(|first, next| first.node == next.node) {
            let ids: Vec<ChunkId> = file_chunks.iter().map(|chunk| chunk.id).collect();
            let file = file_chunks[0].node;
            let referenced = match shared.chunk_lists.referenced(&shared.drive, file, &ids) {
                // A missing file must not fail the remaining ones.
                Err(error) if error.kind() == ErrorKind::NotFound => HashSet::new(),
                referenced => referenced?,
            };
            chunks.extend(
                file_chunks
                    .iter()
                    .map(|FileChunk { node, id, slice }| FrameChunk {
                        node: *node,
                        id: *id,
                        slice: *slice,
                        is_referenced: referenced.contains(id),
                    }),
            );
        }

        let ids: Vec<ChunkId> = chunks.iter().map(|chunk| chunk.id).collect();
        let hosted = shared.drive.hosted();
        // If the project serves a directory in place, its files are all on one disk, so checking
        // that the first file is available covers them all.
        if hosted.is_in_place() && hosted.check_chunks(wanted[0].node, &ids).is_ok() {
            let frames = Frames::new(shared.drive.clone(), chunks, pin)?;
            return Ok((frames.read_in_place(), None));
        }

        // Mark the chunks that the store lacks as unreferenced, so that they are sent as absent.
        let missing: HashSet<ChunkId> = shared.drive.chunks().missing(&ids)?.into_iter().collect();
        for chunk in &mut chunks {
            if missing.contains(&chunk.id) {
                chunk.is_referenced = false;
            }
        }
        build_frames(&shared.drive, chunks, pin)
    };

    let (frames, length) = service.queue.call(prepare).await?;
    Ok(frames_response(&service, frames, length))
}

/// Returns the frames for these chunks, and their total length in bytes if it is known.
fn build_frames(
    drive: &Arc<Drive>,
    chunks: Vec<FrameChunk>,
    pin: SnapshotPin,
) -> larder_core::Result<(Frames, Option<u64>)> {
    let frames = Frames::new(drive.clone(), chunks, pin)?;
    let length = frames.total_bytes();
    Ok((frames, length))
}

fn frames_response(service: &Service, frames: Frames, length: Option<u64>) -> Response<Body> {
    let mut response = Response::new(frames.body(service.queue.clone()).boxed_unsync());
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static(response::BYTES),
    );
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-store, no-transform"),
    );
    if let Some(length) = length {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    response
}
