//! Relays the content of a transfer in a room: the sender uploads parts, and the receiver downloads
//! them as one stream.

use super::archive::{Archive, ArchiveWriter};
use super::{participant, room_failure};
use crate::call::ApiCall;
use crate::endpoint::Media;
use crate::streamed::{PendingResponse, StreamedCall};
use crate::uploads::bytes_schema;
use crate::uploads::chunk::content_digest;
use bytes::Bytes;
use futures_util::stream;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use larder_api_common::{Body, Failure, Incoming, response};
use larder_core::{Error, ErrorKind};
use larder_http::ranges::{self, RequestedRange};
use larder_rest_proto::{MAX_ROOM_PART_BYTES, RoomTransfer};
use larder_rooms::{ContentReader, PartUpload, Participant};
use sha2::{Digest, Sha256};
use std::ops::Range;
use tokio::sync::{mpsc, watch};

/// The body type of a part. The media type is not checked, because browsers do not send one for a
/// slice of a file. That does not allow cross-site requests, because no other site can send the
/// participant's token.
pub(crate) const MEDIA: &[Media] = &[(response::BYTES, bytes_schema)];

/// Responds with the content, or with a range of it.
pub(crate) fn get(streamed: StreamedCall) -> PendingResponse {
    let StreamedCall {
        call,
        headers,
        method,
        queue,
        ..
    } = streamed;
    // Run on a blocking thread: laying out an archive takes 0.1 s for the longest file list.
    Box::pin(async move { queue.call(move || download(&call, &headers, &method)).await })
}

fn download(
    call: &ApiCall,
    headers: &HeaderMap,
    method: &Method,
) -> Result<Response<Body>, Failure> {
    let receiver = participant(call)?;
    let id = call.param("transfer_id");
    receiver.check_readable(id).map_err(room_failure)?;
    let transfer = receiver.transfer(id)?;

    let archive = match call.query()?.text("as")? {
        Some(_) => Some(archive_layout(&receiver, &transfer)?),
        None => None,
    };
    let (size, extension) = match &archive {
        Some(archive) => (archive.size_bytes(), ".zip"),
        None => (transfer.part_layout().content_bytes(), ""),
    };
    let etag = format!("\"{}{extension}\"", transfer.transfer_id);
    let requested = requested_range(headers, &etag, size)?;
    let range = requested.clone().unwrap_or(0..size);

    let mut response = response::empty(if requested.is_some() {
        StatusCode::PARTIAL_CONTENT
    } else {
        StatusCode::OK
    });
    if method != Method::HEAD
        && let Some(rest) = &call.api
    {
        let source = match archive {
            Some(archive) => stream_archive(&receiver, id, archive, range.clone()),
            None => receiver.read(id, range.clone()).map(Source::Content),
        };
        *response.body_mut() = abortable_body(
            source.map_err(room_failure)?,
            rest.state.api.streams().shutdown_signal(),
        );
    }

    let headers = response.headers_mut();
    if requested.is_some() {
        headers.insert(
            header::CONTENT_RANGE,
            header_value(format!("bytes {}-{}/{size}", range.start, range.end - 1)),
        );
    }
    headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
    headers.insert(header::ETAG, header_value(etag));
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    mark_as_download(headers, &(transfer.filename + extension));
    Ok(response)
}

/// Computes the layout of a transfer's zip archive.
fn archive_layout(receiver: &Participant, transfer: &RoomTransfer) -> Result<Archive, Failure> {
    let has_file_list = transfer.file_count > 0;
    if transfer.sealed || !has_file_list {
        return Err(Failure::invalid(
            "as",
            "only an unencrypted transfer of several files can be downloaded as an archive",
        ));
    }
    Ok(Archive::new(receiver.files(&transfer.transfer_id)?))
}

/// Starts generating a range of an archive.
fn stream_archive(
    receiver: &Participant,
    id: &str,
    archive: Archive,
    range: Range<u64>,
) -> larder_core::Result<Source> {
    let checksums = receiver.checksums(id)?;
    // The checksums need all bytes in order, so start before the range if they have not reached it.
    let content_offset = archive
        .content_before(range.start)
        .min(checksums.lock().covered_bytes);
    let content = receiver.read(id, content_offset..archive.content_before(range.end))?;
    let (sender, bytes) = mpsc::channel(1);
    let first = archive.first_records(range.start, content_offset);
    tokio::spawn(
        ArchiveWriter {
            content,
            content_offset,
            checksums,
            range,
            first,
        }
        .run(archive, sender),
    );
    Ok(Source::Archive(bytes))
}

/// The source of a download's bytes.
enum Source {
    Content(ContentReader),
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

/// Adds headers that make a browser save the content under `name`, and that stop proxies from
/// storing it.
fn mark_as_download(headers: &mut HeaderMap, name: &str) {
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static(response::BYTES),
    );
    headers.insert(
        header::CONTENT_DISPOSITION,
        larder_http::pages::attachment(name),
    );
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-store, no-transform"),
    );
    // Otherwise nginx reads ahead of the receiver, and buffers the content on its disk.
    headers.insert(
        HeaderName::from_static("x-accel-buffering"),
        HeaderValue::from_static("no"),
    );
    larder_http::pages::harden_file(headers);
}

/// Returns the single range that a request asks for, or `None` for the entire content.
///
/// # Errors
/// 416 if the range starts past the end of the content.
fn requested_range(
    headers: &HeaderMap,
    etag: &str,
    size: u64,
) -> Result<Option<Range<u64>>, Failure> {
    let Some(range) = ranges::header_for(headers, etag) else {
        return Ok(None);
    };
    let has_several_ranges = range.contains(',');
    if has_several_ranges {
        return Ok(None);
    }

    let max_ranges = 1;
    match ranges::parse(range, size, max_ranges) {
        RequestedRange::Whole => Ok(None),
        RequestedRange::Parts(mut parts) => Ok(parts.pop()),
        RequestedRange::Unsatisfiable => {
            let message = format!("Range: the content has {size} bytes");
            let failure = Failure::new(
                StatusCode::RANGE_NOT_SATISFIABLE,
                ErrorKind::Invalid,
                message,
            );
            Err(failure.header(
                header::CONTENT_RANGE,
                header_value(format!("bytes */{size}")),
            ))
        }
    }
}

fn header_value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("the value is plain ASCII")
}

/// Returns a body that is aborted when the server shuts down, so that it does not delay the
/// shutdown.
fn abortable_body(content: Source, shutdown: watch::Receiver<bool>) -> Body {
    let frames = stream::try_unfold(
        (content, shutdown),
        |(mut content, mut shutdown)| async move {
            let bytes = tokio::select! {
                biased;
                _ = shutdown.wait_for(|shutdown| *shutdown) => {
                    return Err(Error::unavailable("the server is shutting down"));
                }
                bytes = content.next() => bytes?,
            };
            Ok(bytes.map(|bytes| (Frame::data(bytes), (content, shutdown))))
        },
    );
    StreamBody::new(frames).boxed_unsync()
}

/// Receives a part from the sender.
pub(crate) fn put(streamed: StreamedCall) -> PendingResponse {
    Box::pin(async move {
        let StreamedCall {
            call,
            headers,
            body,
            ..
        } = streamed;
        let first = call
            .param("first")
            .parse()
            .map_err(|_| Failure::invalid("first", "expected a number"))?;
        let digest = content_digest(&headers)?;
        let part = participant(&call)?.begin_part(call.param("transfer_id"), first);
        receive(body, part, digest)
            .await
            .map(|()| response::empty(StatusCode::NO_CONTENT))
    })
}

/// Forwards a request body to `part`. If `part` is or becomes an error, the body is still drained,
/// so that the sender receives the error and keeps its connection.
async fn receive(
    mut body: Incoming,
    mut part: larder_core::Result<PartUpload>,
    digest: Option<Vec<u8>>,
) -> Result<(), Failure> {
    let mut hasher = Sha256::new();
    let mut received_bytes = 0;
    while received_bytes <= MAX_ROOM_PART_BYTES {
        let Some(frame) = body.frame().await else {
            break;
        };
        let frame = frame.map_err(|error| Failure::invalid("body", error))?;
        let Ok(bytes) = frame.into_data() else {
            continue;
        };

        received_bytes += bytes.len() as u64;
        if let Ok(upload) = &mut part {
            let appended = upload.append(&bytes);
            if let Err(error) = appended {
                part = Err(error);
            }
        }
        if digest.is_some() {
            hasher.update(&bytes);
        }
    }

    let digest_matches = digest.is_none_or(|digest| digest[..] == hasher.finalize()[..]);
    let part = part.map_err(room_failure)?;
    part.finish(digest_matches).map_err(room_failure)
}
