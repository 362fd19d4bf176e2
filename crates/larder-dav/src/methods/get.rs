//! GET and HEAD: whole files, ranges, and folders as an HTML page.
//!
//! Bytes in the kernel's page cache are read, verified and sent chunk by chunk on the connection's
//! own thread: 256 KiB take about 100 µs, which is less than a hand-over between threads, and stay
//! in the processor's caches. Bytes that must be read from the disk, decrypted or decompressed are
//! produced on a blocking thread, one batch ahead of the socket. Short paths are also resolved
//! without a thread: this takes about a microsecond for each name, and at worst a few index pages
//! from the disk.

use crate::body::{Arrival, Batches, Body, NextBytes, SHORT_BYTES, StartedBody};
use crate::call::DavCall;
use crate::conditions::if_range_holds;
use crate::failure::Failure;
use crate::methods::listing;
use crate::methods::mtime;
use crate::path::{FinalSymlink, FoundNode, Resolved};
use crate::thumbnails;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response, StatusCode};
use larder_core::{Error, ErrorKind, Name, Node, Result, hex};
use larder_drive::FileReader;
use larder_gate::Lane;
use larder_pages::ranges::{self, RequestedRange};
use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Bytes in one batch, read from the disk while the socket sends the batch before. A long answer reserves
/// memory for both. With half as many, reads from the disk are a quarter slower.
const BATCH_BYTES: usize = 1 << 20;
/// The most pieces in one batch: a chunk may be as small as one byte.
const BATCH_PIECES: usize = 1024;
/// Bytes of readahead: requested from the disk before the socket needs them.
const AHEAD_BYTES: u64 = 8 << 20;
/// Files up to this size are sent without a thread if they are in memory.
const INLINE_BYTES: u64 = 64 << 10;
/// More than the header fields of an answer, so that their table need not grow.
const FIELDS: usize = 16;
/// Interval at which a request that waits for its first bytes checks that a device may still send them. A
/// device reports a pause within a second.
const REACH_CHECK: Duration = Duration::from_secs(1);

/// Answers GET and HEAD.
pub(crate) async fn get(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let look = |call: &DavCall| {
        let resolved = call.resolve(FinalSymlink::Follow)?;
        if let Resolved::Known(_) | Resolved::Top = &resolved {
            call.conditions.check(call, &resolved)?;
        }
        Ok(resolved)
    };
    match call.read(look).await? {
        Resolved::Known(FoundNode { node, .. }) if node.is_file() => {
            file(call, &node, call.place.name(&call.service.settings.projects)).await
        }
        Resolved::Known(FoundNode { node, .. }) if node.is_folder() => Ok(listing::page(call, Some(&node))),
        Resolved::Top => Ok(listing::page(call, None)),
        Resolved::Known(_) | Resolved::Free { .. } | Resolved::Nowhere => {
            Err(Error::not_found(call.head.uri.path()).into())
        }
    }
}

/// Returns the media type for the extension of `name`, which is that of a file without its folder.
pub(crate) fn media_type(name: &str) -> &'static str {
    // `from_path` would first look for folders in the name, which takes longer than this.
    let parts = name.rsplit_once('.').filter(|(stem, _)| !stem.is_empty());
    let known = parts.and_then(|(_, extension)| mime_guess::from_ext(extension).first_raw());
    known.unwrap_or("application/octet-stream")
}

/// A file whose content is sent.
#[derive(Clone, Copy)]
struct SentFile<'a> {
    node: &'a Node,
    /// The media type.
    media: &'static str,
}

/// Returns a file, or the ranges of it that the request names. Its `name` decides the media type.
pub(crate) async fn file(call: &DavCall, node: &Node, name: Option<Name>) -> Result<Response<Body>, Failure> {
    let size = node.size_bytes();
    let media = name.map_or("application/octet-stream", |name| media_type(&name.to_string_lossy()));
    let sent = SentFile { node, media };
    let mut response = Response::new(Body::empty());
    response.headers_mut().reserve(FIELDS);
    describe(call, response.headers_mut(), node)?;
    if let Some(edge) = thumbnails::asked(call)? {
        return Box::pin(thumbnails::answer(call, node, edge, response)).await;
    }
    larder_pages::dispose(response.headers_mut(), media);
    let range = call.headers().get(header::RANGE).and_then(|value| value.to_str().ok());
    let asked = match range {
        // Source: RFC 9110 § 14.2, ranges are for GET only.
        Some(range)
            if call.method() == Method::GET
                && if_range_holds(call.headers(), node, || call.service.etag(node)) =>
        {
            ranges::parse(range, size, crate::RANGES)
        }
        _ => RequestedRange::Whole,
    };
    let parts = match asked {
        RequestedRange::Whole => {
            send(call, sent, &mut response, 0..size).await?;
            return Ok(response);
        }
        RequestedRange::Unsatisfiable => return Err(Failure::out_of_range(size)),
        RequestedRange::Parts(parts) => parts,
    };
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    if let [part] = &parts[..] {
        let shown = format!("bytes {}-{}/{size}", part.start, part.end - 1);
        response.headers_mut().insert(header::CONTENT_RANGE, value(shown)?);
        send(call, sent, &mut response, part.clone()).await?;
    } else {
        Box::pin(send_parts(call, sent, &mut response, &parts)).await?;
    }
    Ok(response)
}

/// Adds the headers that identify the version of the content.
pub(crate) fn describe(call: &DavCall, headers: &mut HeaderMap, node: &Node) -> Result<(), Failure> {
    if let Some(tag) = call.service.etag(node) {
        call.service.identify_version(headers, node.id, &tag);
    }
    let mut date = Vec::with_capacity(29);
    let shown = if call.is_from_desktop() { mtime::for_desktop(node.mtime) } else { node.mtime };
    crate::date::http(&mut date, shown);
    headers.insert(header::LAST_MODIFIED, value(date)?);
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    Ok(())
}

pub(crate) fn value<T: TryInto<HeaderValue>>(text: T) -> Result<HeaderValue, Failure> {
    text.try_into()
        .map_err(|_| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "invalid characters in a header"))
}

async fn send(
    call: &DavCall,
    file: SentFile<'_>,
    response: &mut Response<Body>,
    range: Range<u64>,
) -> Result<(), Failure> {
    let SentFile { node, media } = file;
    let len = range.end - range.start;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    if call.method() == Method::HEAD || len == 0 {
        return Ok(());
    }
    let drive = &call.service.drive;
    if len <= INLINE_BYTES
        && len == node.size_bytes()
        && let Some(bytes) = drive.contents().try_content(node)
    {
        *response.body_mut() = Body::whole(bytes);
        return Ok(());
    }
    if call.service.drive.held().any() {
        Box::pin(check_reachable(call, node)).await?;
    }
    let reader = drive.reader(node)?;
    if len <= INLINE_BYTES
        && let Some(bytes) = reader.try_read(range.start, len as usize)
        && bytes.len() as u64 == len
    {
        *response.body_mut() = Body::whole(bytes);
        return Ok(());
    }
    // Boxed, so that the requests for short files do not copy this future.
    let body = Box::pin(body(call, reader, VecDeque::from([Piece::Bytes(range)]), len));
    *response.body_mut() = Box::pin(while_reachable(call, node, body)).await?;
    Ok(())
}

/// Checks that a file can be read now: perhaps only a device has it.
async fn check_reachable(call: &DavCall, node: &Node) -> Result<(), Failure> {
    let drive = call.service.drive.clone();
    let node = node.clone();
    call.lane.call(move || Ok::<_, Failure>(drive.held().check_reachable(&node)?)).await
}

/// Waits for the first bytes of a file. If all devices that have them leave or are paused meanwhile, the
/// client soon learns that. A response that has begun cannot give a reason, so it waits for them instead.
async fn while_reachable(
    call: &DavCall,
    node: &Node,
    mut body: Pin<Box<impl Future<Output = Result<Body, Failure>>>>,
) -> Result<Body, Failure> {
    if !call.service.drive.held().any() {
        return body.await;
    }
    loop {
        tokio::select! {
            begun = &mut body => return begun,
            () = tokio::time::sleep(REACH_CHECK) => check_reachable(call, node).await?,
        }
    }
}

/// Returns a body of `pieces`. The first bytes of the file are read and verified before the
/// response begins, so that an unreadable file is still reported as an error.
async fn body(
    call: &DavCall,
    reader: FileReader,
    pieces: VecDeque<Piece>,
    len: u64,
) -> Result<Body, Failure> {
    let lane = call.lane.clone();
    // Before the first bytes are in memory: a client may send many requests and read no response.
    let room = if len > SHORT_BYTES { Some(lane.room(2 * BATCH_BYTES).await?) } else { None };
    let bytes = FileBytes::new(call, reader, pieces);
    let begun = StartedBody::new(&lane, bytes, |bytes| bytes.has_read).await;
    let mut body = Body::resume(call.line(), lane, begun.map_err(unreadable)?, Some(len));
    if let Some(room) = room {
        body.hold(room);
    }
    Ok(body)
}

/// Translates an error from reading content. A missing chunk means a corrupt file, not a missing
/// resource.
fn unreadable(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::NotFound => Error::corrupt(error.what()).with_source(error).into(),
        _ => error.into(),
    }
}

/// Sends several ranges as multipart/byteranges. Source: RFC 9110 § 14.6, RFC 2046 § 5.1.1.
async fn send_parts(
    call: &DavCall,
    file: SentFile<'_>,
    response: &mut Response<Body>,
    parts: &[Range<u64>],
) -> Result<(), Failure> {
    let SentFile { node, media } = file;
    let mut random = [0; 16];
    (call.service.settings.random)(&mut random);
    let boundary = hex::digits(&random);
    let size = node.size_bytes();
    let mut pieces = VecDeque::new();
    let mut len = 0;
    for part in parts {
        let head = format!(
            "\r\n--{boundary}\r\nContent-Type: {media}\r\nContent-Range: bytes {}-{}/{size}\r\n\r\n",
            part.start,
            part.end - 1
        );
        len += head.len() as u64 + (part.end - part.start);
        pieces.push_back(Piece::Text(head.into()));
        pieces.push_back(Piece::Bytes(part.clone()));
    }
    let tail = format!("\r\n--{boundary}--\r\n");
    len += tail.len() as u64;
    pieces.push_back(Piece::Text(tail.into()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, value(format!("multipart/byteranges; boundary={boundary}"))?);
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    if call.service.drive.held().any() {
        Box::pin(check_reachable(call, node)).await?;
    }
    let reader = call.service.drive.reader(node)?;
    let body = Box::pin(body(call, reader, pieces, len));
    *response.body_mut() = while_reachable(call, node, body).await?;
    Ok(())
}

enum Piece {
    Text(Bytes),
    Bytes(Range<u64>),
}

struct FileBytes {
    /// The URL path, for the log.
    path: String,
    reader: Arc<FileReader>,
    lane: Lane,
    pieces: VecDeque<Piece>,
    /// The end of the last readahead, or `None` if the disk was not needed yet.
    prefetched_to: Option<u64>,
    /// True if bytes of the file were read.
    has_read: bool,
}

impl FileBytes {
    fn new(call: &DavCall, reader: FileReader, pieces: VecDeque<Piece>) -> Self {
        let path = call.head.uri.path().to_owned();
        let reader = Arc::new(reader);
        Self { path, reader, lane: call.lane.clone(), pieces, prefetched_to: None, has_read: false }
    }

    /// Returns the next bytes, or `None` at the end. `read` gets an offset and the end of the
    /// range.
    fn take<E>(
        &mut self,
        read: impl FnOnce(&FileReader, u64, u64) -> Result<Bytes, E>,
    ) -> Result<Option<Bytes>, E> {
        while let Some(Piece::Bytes(range)) = self.pieces.front()
            && range.is_empty()
        {
            self.pieces.pop_front();
        }
        match self.pieces.front_mut() {
            None => Ok(None),
            Some(Piece::Text(text)) => {
                let text = std::mem::take(text);
                self.pieces.pop_front();
                Ok(Some(text))
            }
            Some(Piece::Bytes(range)) => {
                let bytes = read(&self.reader, range.start, range.end)?;
                range.start += bytes.len() as u64;
                self.has_read = true;
                Ok(Some(bytes))
            }
        }
    }

    /// Returns the range to prefetch now, if any.
    fn ahead(&mut self) -> Option<Range<u64>> {
        let Some(Piece::Bytes(range)) = self.pieces.front() else { return None };
        let from = self.prefetched_to.unwrap_or_default().clamp(range.start, range.end);
        let to = range.end.min(range.start + AHEAD_BYTES);
        let due = from < to && from - range.start <= AHEAD_BYTES / 2;
        due.then(|| {
            self.prefetched_to = Some(to);
            from..to
        })
    }
}

impl Batches for FileBytes {
    fn try_next(&mut self) -> NextBytes {
        let taken =
            self.take(|reader, at, end| reader.try_stream(at, end).filter(|b| !b.is_empty()).ok_or(()));
        if self.prefetched_to.is_some()
            && let Some(range) = self.ahead()
        {
            let reader = self.reader.clone();
            self.lane.spawn_detached(move || reader.prefetch(range));
        }
        match taken {
            Ok(Some(bytes)) => NextBytes::Bytes(bytes),
            Ok(None) => NextBytes::End,
            Err(()) => NextBytes::NeedsJob,
        }
    }

    fn fetch(&mut self) -> Option<Arrival> {
        let mut ranges = self.pieces.iter().filter_map(|piece| match piece {
            Piece::Bytes(range) => Some(range.clone()),
            Piece::Text(_) => None,
        });
        let range = ranges.find(|range| !range.is_empty())?;
        // From here on, `try_next` reads ahead. Jobs do not read ahead while a device sends the bytes.
        self.prefetched_to.get_or_insert(range.start);
        let (sender, receiver) = oneshot::channel();
        // Sending fails only if the client has gone.
        let is_begun = self.reader.fetch_next(range, move |outcome| drop(sender.send(outcome)));
        is_begun.then_some(receiver)
    }

    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        if let Some(range) = self.ahead() {
            self.reader.prefetch(range);
        }
        let mut taken = 0;
        while taken < BATCH_BYTES && into.len() < BATCH_PIECES {
            let bytes = self.take(|reader, at, end| match reader.stream(at, end) {
                Ok(bytes) if bytes.is_empty() => {
                    Err(Error::corrupt("file content is shorter than its recorded size"))
                }
                read => read,
            });
            let Some(bytes) = bytes.map_err(|error| error.about(&self.path))? else { return Ok(false) };
            taken += bytes.len();
            into.push_back(bytes);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_passive(media: &str) -> bool {
        let mut headers = http::HeaderMap::new();
        larder_pages::dispose(&mut headers, media);
        headers.is_empty()
    }

    #[test]
    fn only_types_without_scripts_are_shown_inline() {
        for name in
            ["a.png", "a.jpg", "a.webp", "a.mp4", "a.mp3", "a.txt", "a.md", "a.pdf", "a.json", "a.csv"]
        {
            assert!(is_passive(media_type(name)), "{name}: {}", media_type(name));
        }
        let active = [
            "a.html",
            "a.htm",
            "a.HTML",
            "a.xhtml",
            "a.xht",
            "a.svg",
            "a.svgz",
            "a.xml",
            "a.xsl",
            "a.xslt",
            "a.rss",
            "a.atom",
            "a.mathml",
            "a.js",
            "a.mjs",
            "a.swf",
            "a.mht",
            "a.mhtml",
            "a.eml",
            "a.wasm",
            "a.hta",
            "a.shtml",
            "a.rdf",
            "a.vml",
            "a.dtd",
            "a.css",
            "a",
            ".txt",
            "a.unknown",
            "a.appcache",
            "a.ics",
            "a.zip",
        ];
        for name in active {
            assert!(!is_passive(media_type(name)), "{name}: {}", media_type(name));
        }
    }
}
