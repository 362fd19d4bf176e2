//! The bytes of a transfer in a room: the sender's requests with pieces, and the receiver's download.

use super::zipped::{Archive, ArchiveWriter};
use super::{participant, refused};
use crate::call::ApiCall;
use crate::endpoint::Media;
use crate::streamed::{PendingAnswer, StreamedCall};
use crate::uploads::bytes_schema;
use crate::uploads::chunk::digest_of;
use bytes::Bytes;
use futures_util::stream;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use larder_api::{Body, Failure, Incoming, answer};
use larder_core::{Error, ErrorKind};
use larder_messages::{ROOM_PIECE_MAX_BYTES, RoomTransfer};
use larder_pages::ranges::{self, RequestedRange};
use larder_rooms::{ArrivingPiece, Content, Participant};
use sha2::{Digest, Sha256};
use std::ops::Range;
use tokio::sync::{mpsc, watch};

/// The body of a piece. Its type is not checked, because a browser sends none for a part of a file, and no
/// other site can send the token.
pub(crate) const MEDIA: &[Media] = &[(answer::BYTES, bytes_schema)];

/// Answers with the content, or with a range of it.
pub(crate) fn get(streamed: StreamedCall) -> PendingAnswer {
    let StreamedCall { call, headers, method, lane, .. } = streamed;
    // The plan of an archive takes a tenth of a second for the longest list.
    Box::pin(async move { lane.call(move || download(&call, &headers, &method)).await })
}

fn download(call: &ApiCall, headers: &HeaderMap, method: &Method) -> Result<Response<Body>, Failure> {
    let receiver = participant(call)?;
    let id = call.param("transfer_id");
    receiver.may_read(id).map_err(refused)?;
    let transfer = receiver.transfer(id)?;
    let archive = call.query()?.text("as")?.map(|_| archive_of(&receiver, &transfer)).transpose()?;
    let size = archive.as_ref().map_or(transfer.pieces().content_bytes(), Archive::size_bytes);
    let ending = if archive.is_some() { ".zip" } else { "" };
    let tag = format!("\"{}{ending}\"", transfer.transfer_id);
    let part = requested_range(headers, &tag, size)?;
    let range = part.clone().unwrap_or(0..size);
    let mut response =
        answer::empty(if part.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK });
    if let Some(rest) = call.api.as_ref().filter(|_| method != Method::HEAD) {
        let source = match archive {
            Some(archive) => zipped(&receiver, id, archive, range.clone()),
            None => receiver.read(id, range.clone()).map(Source::Content),
        };
        *response.body_mut() = body_of(source.map_err(refused)?, rest.0.api.streams().ended());
    }
    let headers = response.headers_mut();
    if part.is_some() {
        headers
            .insert(header::CONTENT_RANGE, value(format!("bytes {}-{}/{size}", range.start, range.end - 1)));
    }
    headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
    headers.insert(header::ETAG, value(tag));
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    mark_as_download(headers, &(transfer.filename + ending));
    Ok(response)
}

/// Plans the archive of a transfer.
fn archive_of(receiver: &Participant, transfer: &RoomTransfer) -> Result<Archive, Failure> {
    if transfer.sealed || transfer.file_count == 0 {
        return Err(Failure::invalid("as", "only several files that are not sealed make an archive"));
    }
    Ok(Archive::new(receiver.files(&transfer.transfer_id)?))
}

/// Begins to make a range of an archive.
fn zipped(
    receiver: &Participant,
    id: &str,
    archive: Archive,
    range: Range<u64>,
) -> larder_core::Result<Source> {
    let sums = receiver.checksums(id)?;
    let content_at = archive.content_before(range.start).min(sums.lock().bytes);
    let content = receiver.read(id, content_at..archive.content_before(range.end))?;
    let (sender, bytes) = mpsc::channel(1);
    let first = archive.first_records(range.start, content_at);
    tokio::spawn(ArchiveWriter { content, content_at, sums, range, first }.run(archive, sender));
    Ok(Source::Archive(bytes))
}

/// What a download consists of.
enum Source {
    Content(Content),
    Archive(mpsc::Receiver<larder_core::Result<Bytes>>),
}

impl Source {
    async fn next(&mut self) -> larder_core::Result<Option<Bytes>> {
        match self {
            Source::Content(content) => content.next().await,
            Source::Archive(bytes) => bytes.recv().await.transpose(),
        }
    }
}

/// Adds the headers that make a browser save content under a name, and that keep proxies from storing it.
fn mark_as_download(headers: &mut HeaderMap, name: &str) {
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(answer::BYTES));
    headers.insert(header::CONTENT_DISPOSITION, larder_pages::attachment(name));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    // Otherwise, nginx reads ahead of the receiver, and writes that to its disk.
    headers.insert(HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
    larder_pages::guard(headers);
}

/// Returns the one range that a request wants, or `None` for all of the content.
///
/// # Errors
/// 416 for a range behind the content.
fn requested_range(headers: &HeaderMap, tag: &str, size: u64) -> Result<Option<Range<u64>>, Failure> {
    let range = ranges::header_for(headers, tag).filter(|range| !range.contains(','));
    match range.map_or(RequestedRange::Whole, |range| ranges::parse(range, size, 1)) {
        RequestedRange::Whole => Ok(None),
        RequestedRange::Parts(mut parts) => Ok(parts.pop()),
        RequestedRange::Unsatisfiable => {
            let what = format!("Range: the content has {size} bytes");
            let failure = Failure::new(StatusCode::RANGE_NOT_SATISFIABLE, ErrorKind::Invalid, what);
            Err(failure.header(header::CONTENT_RANGE, value(format!("bytes */{size}"))))
        }
    }
}

fn value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("it consists of digits and plain letters")
}

/// Returns a body that breaks off when the server stops, which would otherwise wait for it.
fn body_of(content: Source, ended: watch::Receiver<bool>) -> Body {
    let frames = stream::try_unfold((content, ended), |(mut content, mut ended)| async move {
        let bytes = tokio::select! {
            biased;
            _ = ended.wait_for(|ended| *ended) => return Err(Error::unavailable("the server stops")),
            bytes = content.next() => bytes?,
        };
        Ok(bytes.map(|bytes| (Frame::data(bytes), (content, ended))))
    });
    StreamBody::new(frames).boxed_unsync()
}

/// Takes a piece.
pub(crate) fn put(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(async move {
        let StreamedCall { call, headers, body, .. } = streamed;
        let first =
            call.param("first").parse().map_err(|_| Failure::invalid("first", "expected a number"))?;
        let digest = digest_of(&headers)?;
        let piece = participant(&call)?.send_piece(call.param("transfer_id"), first);
        receive(body, piece, digest).await.map(|()| answer::empty(StatusCode::NO_CONTENT))
    })
}

/// Passes a body on to `piece`. It also reads one that is not needed, so that the sender gets the answer, and
/// keeps its connection.
async fn receive(
    mut body: Incoming,
    mut piece: larder_core::Result<ArrivingPiece>,
    digest: Option<Vec<u8>>,
) -> Result<(), Failure> {
    let mut hasher = Sha256::new();
    let mut received_bytes = 0;
    while received_bytes <= ROOM_PIECE_MAX_BYTES
        && let Some(frame) = body.frame().await
    {
        let Ok(bytes) = frame.map_err(|error| Failure::invalid("body", error))?.into_data() else { continue };
        received_bytes += bytes.len() as u64;
        piece = piece.and_then(|mut piece| piece.add(&bytes).map(|()| piece));
        if digest.is_some() {
            hasher.update(&bytes);
        }
    }
    let matches = digest.is_none_or(|digest| digest[..] == hasher.finalize()[..]);
    piece.and_then(|piece| piece.end(matches)).map_err(refused)
}
