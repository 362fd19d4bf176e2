//! GET and HEAD for whole files, byte ranges, and folders as HTML pages.
//!
//! Data in the kernel's page cache is read, verified and sent chunk by chunk on the connection's
//! own thread. Processing 256 KiB takes about 100 µs, which is cheaper than a handoff between
//! threads and keeps the data in the CPU caches. Data that must be read from disk, decrypted or
//! decompressed is produced on a blocking thread, one batch ahead of the socket. Short paths are
//! also resolved inline, which takes about a microsecond per name, or at worst a few index page
//! reads from disk.

use crate::body::{BatchSource, Body, MAX_SHORT_BODY_BYTES, NextBytes, PendingFetch, StartedBody};
use crate::call::DavCall;
use crate::conditions::if_range_matches;
use crate::failure::Failure;
use crate::methods::folder_page;
use crate::methods::mtime;
use crate::path::{FinalSymlink, FoundNode, Resolved};
use crate::thumbnails;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response, StatusCode};
use larder_core::{Error, ErrorKind, Name, Node, Result, hex};
use larder_drive::FileReader;
use larder_http::UserQueue;
use larder_http::media_type;
use larder_http::ranges::{self, RequestedRange};
use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The size of a batch, which is read from disk while the previous batch is being sent. A long
/// response reserves memory for both. Halving this size makes disk reads a quarter slower.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of buffers in one batch, because a chunk can be as small as one byte.
const MAX_BATCH_BUFFERS: usize = 1024;
/// How many bytes are requested from the disk before the socket needs them.
const READ_AHEAD_BYTES: u64 = 8 << 20;
/// Files up to this size are sent without using a blocking thread if they are in memory.
const MAX_INLINE_BYTES: u64 = 64 << 10;
/// The initial capacity of the response's header map, large enough that it never has to grow.
const HEADER_CAPACITY: usize = 16;
/// How often a request that is waiting for its first bytes checks that a host device can still send
/// them. A device reports a pause within a second.
const REACHABILITY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Handles GET and HEAD.
pub(crate) async fn get(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let lookup = |call: &DavCall| {
        let resolved = call.resolve(FinalSymlink::Follow)?;
        if let Resolved::Found(_) | Resolved::ProjectList = &resolved {
            call.conditions.check(call, &resolved)?;
        }
        Ok(resolved)
    };
    match call.run_lookup(lookup).await? {
        Resolved::Found(FoundNode { node, .. }) if node.is_file() => {
            file(call, &node, call.url.name(&call.service.settings.projects)).await
        }
        Resolved::Found(FoundNode { node, .. }) if node.is_folder() => {
            Ok(folder_page::page(call, Some(&node)))
        }
        Resolved::ProjectList => Ok(folder_page::page(call, None)),
        Resolved::Found(_) | Resolved::Vacant { .. } | Resolved::MissingParent => {
            Err(Error::not_found(call.head.uri.path()).into())
        }
    }
}

/// A file whose content is sent.
#[derive(Clone, Copy)]
struct SentFile<'a> {
    node: &'a Node,
    /// The media type.
    content_type: &'static str,
}

/// Responds with a file, or with the requested ranges of it. The media type is derived from `name`.
pub(crate) async fn file(
    call: &DavCall,
    node: &Node,
    name: Option<Name>,
) -> Result<Response<Body>, Failure> {
    let size = node.size_bytes();
    let content_type = name.map_or("application/octet-stream", |name| {
        media_type(&name.to_string_lossy())
    });
    let sent = SentFile { node, content_type };

    let mut response = Response::new(Body::empty());
    response.headers_mut().reserve(HEADER_CAPACITY);
    add_validators(call, response.headers_mut(), node)?;
    if let Some(thumbnail_size) = thumbnails::requested_size(call)? {
        return Box::pin(thumbnails::response(call, node, thumbnail_size, response)).await;
    }
    larder_http::pages::force_download_if_active(response.headers_mut(), content_type);

    let range = call
        .headers()
        .get(header::RANGE)
        .and_then(|value| value.to_str().ok());
    let requested = match range {
        // Source: RFC 9110 § 14.2, ranges are for GET only.
        Some(range)
            if call.method() == Method::GET
                && if_range_matches(call.headers(), node, || call.service.etag(node)) =>
        {
            ranges::parse(range, size, crate::MAX_RANGES)
        }
        _ => RequestedRange::Whole,
    };
    let parts = match requested {
        RequestedRange::Whole => {
            send(call, sent, &mut response, 0..size).await?;
            return Ok(response);
        }
        RequestedRange::Unsatisfiable => return Err(Failure::out_of_range(size)),
        RequestedRange::Parts(parts) => parts,
    };

    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    if let [part] = &parts[..] {
        let content_range = format!("bytes {}-{}/{size}", part.start, part.end - 1);
        response
            .headers_mut()
            .insert(header::CONTENT_RANGE, header_value(content_range)?);
        send(call, sent, &mut response, part.clone()).await?;
    } else {
        Box::pin(send_parts(call, sent, &mut response, &parts)).await?;
    }
    Ok(response)
}

/// Adds the headers that identify the version of the content.
pub(crate) fn add_validators(
    call: &DavCall,
    headers: &mut HeaderMap,
    node: &Node,
) -> Result<(), Failure> {
    if let Some(tag) = call.service.etag(node) {
        call.service.add_version_headers(headers, node.id, &tag);
    }
    let mut date = Vec::with_capacity("Sun, 06 Nov 1994 08:49:37 GMT".len());
    let modified = if call.is_from_desktop() {
        mtime::for_desktop(node.mtime)
    } else {
        node.mtime
    };
    crate::date::write_http(&mut date, modified);
    headers.insert(header::LAST_MODIFIED, header_value(date)?);
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    Ok(())
}

pub(crate) fn header_value<T: TryInto<HeaderValue>>(text: T) -> Result<HeaderValue, Failure> {
    text.try_into().map_err(|_| {
        Failure::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "invalid characters in a header",
        )
    })
}

async fn send(
    call: &DavCall,
    file: SentFile<'_>,
    response: &mut Response<Body>,
    range: Range<u64>,
) -> Result<(), Failure> {
    let SentFile { node, content_type } = file;
    let len = range.end - range.start;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    if call.method() == Method::HEAD || len == 0 {
        return Ok(());
    }

    let drive = &call.service.drive;
    if len <= MAX_INLINE_BYTES
        && len == node.size_bytes()
        && let Some(bytes) = drive.contents().try_content(node)
    {
        *response.body_mut() = Body::whole(bytes);
        return Ok(());
    }

    if call.service.drive.hosted().is_enabled() {
        Box::pin(check_reachable(call, node)).await?;
    }
    let reader = drive.reader(node)?;
    if len <= MAX_INLINE_BYTES
        && let Some(bytes) = reader.try_read(range.start, len as usize)
        && bytes.len() as u64 == len
    {
        *response.body_mut() = Body::whole(bytes);
        return Ok(());
    }

    let parts = VecDeque::from([BodyPart::Bytes(range)]);
    // Boxed, so that the requests for short files do not copy this future.
    let body = Box::pin(body(call, reader, parts, len));
    *response.body_mut() = Box::pin(while_reachable(call, node, body)).await?;
    Ok(())
}

/// Checks that a file is currently readable, since its content may exist only on a host device.
async fn check_reachable(call: &DavCall, node: &Node) -> Result<(), Failure> {
    let drive = call.service.drive.clone();
    let node = node.clone();
    call.queue
        .call(move || Ok::<_, Failure>(drive.hosted().check_reachable(&node)?))
        .await
}

/// Waits for the first bytes of a file, and fails promptly if all of its host devices go offline or
/// are paused in the meantime. Once the response has started it can no longer report an error, so
/// later reads wait for the devices instead.
async fn while_reachable(
    call: &DavCall,
    node: &Node,
    mut body: Pin<Box<impl Future<Output = Result<Body, Failure>>>>,
) -> Result<Body, Failure> {
    if !call.service.drive.hosted().is_enabled() {
        return body.await;
    }
    loop {
        tokio::select! {
            started = &mut body => return started,
            () = tokio::time::sleep(REACHABILITY_CHECK_INTERVAL) => {
                check_reachable(call, node).await?;
            }
        }
    }
}

/// Returns a body of `parts`. The first bytes of the file are read and verified before the
/// response begins, so that an unreadable file is still reported as an error.
async fn body(
    call: &DavCall,
    reader: FileReader,
    parts: VecDeque<BodyPart>,
    len: u64,
) -> Result<Body, Failure> {
    let queue = call.queue.clone();
    // Reserve before reading anything, because a client could send many requests without reading
    // the responses.
    let reservation = if len > MAX_SHORT_BODY_BYTES {
        Some(queue.reserve(2 * BATCH_BYTES).await?)
    } else {
        None
    };

    let stream = FileStream::new(call, reader, parts);
    let started = StartedBody::new(&queue, stream, |stream| stream.has_read).await;
    let mut body = Body::resume(
        call.request_line(),
        queue,
        started.map_err(read_failure)?,
        Some(len),
    );
    if let Some(reservation) = reservation {
        body.set_reservation(reservation);
    }
    Ok(body)
}

/// Translates an error from reading content. A missing chunk means a corrupt file, not a missing
/// resource.
fn read_failure(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::NotFound => Error::corrupt(error.message()).with_source(error).into(),
        _ => error.into(),
    }
}

/// Sends several ranges as multipart/byteranges. Source: RFC 9110 § 14.6, RFC 2046 § 5.1.1.
async fn send_parts(
    call: &DavCall,
    file: SentFile<'_>,
    response: &mut Response<Body>,
    ranges: &[Range<u64>],
) -> Result<(), Failure> {
    let SentFile { node, content_type } = file;
    let mut random = [0; 16];
    (call.service.settings.random)(&mut random);
    let boundary = hex::encode(&random);

    let size = node.size_bytes();
    let mut parts = VecDeque::new();
    let mut len = 0;
    for part in ranges {
        let head = format!(
            "\r\n--{boundary}\r\nContent-Type: {content_type}\r\n\
             Content-Range: bytes {}-{}/{size}\r\n\r\n",
            part.start,
            part.end - 1
        );
        len += head.len() as u64 + (part.end - part.start);
        parts.push_back(BodyPart::Text(head.into()));
        parts.push_back(BodyPart::Bytes(part.clone()));
    }
    let tail = format!("\r\n--{boundary}--\r\n");
    len += tail.len() as u64;
    parts.push_back(BodyPart::Text(tail.into()));

    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        header_value(format!("multipart/byteranges; boundary={boundary}"))?,
    );
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));

    if call.service.drive.hosted().is_enabled() {
        Box::pin(check_reachable(call, node)).await?;
    }
    let reader = call.service.drive.reader(node)?;
    let body = Box::pin(body(call, reader, parts, len));
    *response.body_mut() = while_reachable(call, node, body).await?;
    Ok(())
}

enum BodyPart {
    Text(Bytes),
    Bytes(Range<u64>),
}

struct FileStream {
    /// The URL path, for the log.
    path: String,
    reader: Arc<FileReader>,
    queue: UserQueue,
    parts: VecDeque<BodyPart>,
    /// The end of the last read-ahead, or `None` if the disk was not needed yet.
    read_ahead_end: Option<u64>,
    /// True if bytes of the file were read.
    has_read: bool,
}

impl FileStream {
    fn new(call: &DavCall, reader: FileReader, parts: VecDeque<BodyPart>) -> Self {
        let path = call.head.uri.path().to_owned();
        let reader = Arc::new(reader);
        Self {
            path,
            reader,
            queue: call.queue.clone(),
            parts,
            read_ahead_end: None,
            has_read: false,
        }
    }

    /// Returns the next bytes, or `None` at the end. `read` is called with the start and end
    /// offsets of the range that remains to be read.
    fn next_bytes<E>(
        &mut self,
        read: impl FnOnce(&FileReader, u64, u64) -> Result<Bytes, E>,
    ) -> Result<Option<Bytes>, E> {
        while let Some(BodyPart::Bytes(range)) = self.parts.front()
            && range.is_empty()
        {
            self.parts.pop_front();
        }
        match self.parts.front_mut() {
            None => Ok(None),
            Some(BodyPart::Text(text)) => {
                let text = std::mem::take(text);
                self.parts.pop_front();
                Ok(Some(text))
            }
            Some(BodyPart::Bytes(range)) => {
                let bytes = read(&self.reader, range.start, range.end)?;
                range.start += bytes.len() as u64;
                self.has_read = true;
                Ok(Some(bytes))
            }
        }
    }

    /// Returns the range to read ahead now, if any.
    fn next_read_ahead(&mut self) -> Option<Range<u64>> {
        let Some(BodyPart::Bytes(range)) = self.parts.front() else {
            return None;
        };
        let from = self
            .read_ahead_end
            .unwrap_or_default()
            .clamp(range.start, range.end);
        let to = range.end.min(range.start + READ_AHEAD_BYTES);
        // Extend the read-ahead only once half of it has been consumed.
        let is_due = from < to && from - range.start <= READ_AHEAD_BYTES / 2;
        if !is_due {
            return None;
        }

        self.read_ahead_end = Some(to);
        Some(from..to)
    }
}

impl BatchSource for FileStream {
    fn try_next(&mut self) -> NextBytes {
        struct WouldBlock;
        let taken = self.next_bytes(|reader, at, end| match reader.try_stream(at, end) {
            Some(bytes) if !bytes.is_empty() => Ok(bytes),
            _ => Err(WouldBlock),
        });
        let is_reading_ahead = self.read_ahead_end.is_some();
        if is_reading_ahead && let Some(range) = self.next_read_ahead() {
            let reader = self.reader.clone();
            self.queue.spawn_detached(move || reader.read_ahead(range));
        }
        match taken {
            Ok(Some(bytes)) => NextBytes::Bytes(bytes),
            Ok(None) => NextBytes::End,
            Err(WouldBlock) => NextBytes::NeedsJob,
        }
    }

    fn fetch(&mut self) -> Option<PendingFetch> {
        let mut ranges = self.parts.iter().filter_map(|part| match part {
            BodyPart::Bytes(range) => Some(range.clone()),
            BodyPart::Text(_) => None,
        });
        let range = ranges.find(|range| !range.is_empty())?;
        // While the data comes from a host device, jobs call only this method and never `next`,
        // which normally starts the read-ahead. Set `read_ahead_end` so that `try_next` starts it.
        self.read_ahead_end.get_or_insert(range.start);
        let (sender, receiver) = oneshot::channel();
        // Sending fails only if the client has disconnected.
        let has_started = self
            .reader
            .fetch_next(range, move |outcome| drop(sender.send(outcome)));
        has_started.then_some(receiver)
    }

    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        if let Some(range) = self.next_read_ahead() {
            self.reader.read_ahead(range);
        }
        let mut taken = 0;
        while taken < BATCH_BYTES && into.len() < MAX_BATCH_BUFFERS {
            let bytes = self.next_bytes(|reader, at, end| match reader.stream(at, end) {
                Ok(bytes) if bytes.is_empty() => Err(Error::corrupt(
                    "file content is shorter than its recorded size",
                )),
                read => read,
            });
            let Some(bytes) = bytes.map_err(|error| error.context(&self.path))? else {
                return Ok(false);
            };
            taken += bytes.len();
            into.push_back(bytes);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_passive(content_type: &str) -> bool {
        let mut headers = http::HeaderMap::new();
        larder_http::pages::force_download_if_active(&mut headers, content_type);
        headers.is_empty()
    }

    #[test]
    fn only_types_without_scripts_are_shown_inline() {
        for name in [
            "a.png", "a.jpg", "a.webp", "a.mp4", "a.mp3", "a.txt", "a.md", "a.pdf", "a.json",
            "a.csv",
        ] {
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
            assert!(
                !is_passive(media_type(name)),
                "{name}: {}",
                media_type(name)
            );
        }
    }
}
