//! Small pictures in place of files: for pages with `?thumb=256`, for clients of Nextcloud with the length of
//! both sides. Every answer that sends a file can send its thumbnail, so share links and earlier versions
//! have them, too.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Response, StatusCode};
use larder_core::{Error, Node, Result};
use larder_drive::{Drive, FileReader, HeldStates, LocalState};
use larder_thumbnails::{Content, Edge};
use std::sync::Arc;

/// A picture of a content never changes. Pages name the content in `v`, so that a browser need not ask again.
const KEPT: HeaderValue = HeaderValue::from_static("private, max-age=31536000, immutable");
/// With it, a PNG begins. All other thumbnails are JPEG.
const PNG_START: &[u8] = b"\x89PNG";

/// Returns the size of the thumbnail that a request asks for, or `None` if it asks for the file itself.
///
/// # Errors
/// 400 for a size that there is not.
pub(crate) fn asked(call: &DavCall) -> Result<Option<Edge>, Failure> {
    if call.service.is_nextcloud() {
        let sides = ["x", "y"].map(|side| parameter(call, side).and_then(|text| text.parse().ok()));
        return Ok(sides.into_iter().flatten().max().map(Edge::covering));
    }
    let Some(text) = parameter(call, "thumb") else { return Ok(None) };
    let edge = text.parse().ok().and_then(Edge::from_pixels);
    edge.map(Some).ok_or_else(|| Failure::bad_request("thumb: expected 64, 256 or 1024"))
}

fn parameter<'a>(call: &'a DavCall, name: &str) -> Option<&'a str> {
    let pairs = call.head.uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
    pairs.into_iter().find(|(own, _)| *own == name).map(|(_, value)| value)
}

/// Completes `response`, which describes the file, with its thumbnail. Without one, pages get 204, since
/// browsers report a missing picture as an error, and clients of Nextcloud 404.
pub(crate) async fn answer(
    call: &DavCall,
    node: &Node,
    edge: Edge,
    mut response: Response<Body>,
) -> Result<Response<Body>, Failure> {
    let drive = call.service.drive.clone();
    let thumbnails = call.service.settings.thumbnails.clone();
    let file = node.clone();
    let make = move || match thumbnails {
        Some(thumbnails) if is_for(&drive, &file, edge)? => {
            thumbnails.get(&FileContent { reader: drive.reader(&file)?, drive, file }, edge)
        }
        _ => Ok(None),
    };
    let made = call.lane.call(make).await?;
    let Some(picture) = made else {
        let is_known = call.service.is_nextcloud();
        *response.status_mut() = if is_known { StatusCode::NOT_FOUND } else { StatusCode::NO_CONTENT };
        return Ok(response);
    };
    if parameter(call, "v").is_some() {
        response.headers_mut().insert(header::CACHE_CONTROL, KEPT);
    }
    let media = if picture.starts_with(PNG_START) { "image/png" } else { "image/jpeg" };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(picture.len()));
    if call.method() != Method::HEAD {
        *response.body_mut() = Body::whole(picture.into());
    }
    Ok(response)
}

/// Returns true if a request for a thumbnail of this size may read the file. Lists ask for small ones, and
/// must not make devices send all files of a folder. One for a whole page means that someone looks at it.
fn is_for(drive: &Arc<Drive>, file: &Node, edge: Edge) -> Result<bool> {
    let Some(head) = file.head().filter(|_| edge < Edge::Page && drive.held().any()) else { return Ok(true) };
    Ok(HeldStates::default().get(drive.chunks(), head)? == LocalState::Available)
}

fn digest(file: &Node) -> [u8; 16] {
    file.head().map(larder_core::Head::digest).unwrap_or_default()
}

/// The content of a file, for a thumbnail.
struct FileContent {
    drive: Arc<Drive>,
    file: Node,
    reader: FileReader,
}

impl Content for FileContent {
    fn digest(&self) -> [u8; 16] {
        digest(&self.file)
    }

    fn size_bytes(&self) -> u64 {
        self.reader.size_bytes()
    }

    fn read(&self, offset: u64) -> Result<Bytes> {
        // Fails at once if the device that hosts the file is unavailable, instead of at the read deadline.
        self.drive.held().check_reachable(&self.file)?;
        let bytes = self.reader.stream(offset, self.reader.size_bytes())?;
        if bytes.is_empty() && offset < self.reader.size_bytes() {
            return Err(Error::corrupt("the file ends too early"));
        }
        Ok(bytes)
    }
}
