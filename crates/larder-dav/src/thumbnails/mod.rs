//! Serves thumbnails in place of files. Web pages request them with `?thumb=256`, and Nextcloud
//! clients by giving a width and height. Any response that can send a file can send its thumbnail,
//! so thumbnails also work for share links and earlier versions.

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, Response, StatusCode};
use larder_core::{Error, Node, Result};
use larder_drive::{AvailabilityEstimator, Drive, FileReader, LocalState};
use larder_thumbnails::{ThumbnailKey, ThumbnailSize, ThumbnailSource};
use std::sync::Arc;

/// The Cache-Control value for requests that identify the file's content in the `v` parameter. The
/// thumbnail of a given content never changes, so browsers may cache it without revalidating.
const CACHE_FOREVER: HeaderValue =
    HeaderValue::from_static("private, max-age=31536000, immutable, no-transform");
/// The PNG signature. All other thumbnails are JPEG.
const PNG_SIGNATURE: &[u8] = b"\x89PNG";

/// Returns the requested thumbnail size, or `None` if the request is for the file itself.
///
/// # Errors
/// 400 for an unsupported size.
pub(crate) fn requested_size(call: &DavCall) -> Result<Option<ThumbnailSize>, Failure> {
    if call.service.is_nextcloud() {
        let sides = ["x", "y"].map(|side| parameter(call, side).and_then(|text| text.parse().ok()));
        let longer_side = sides.into_iter().flatten().max();
        return Ok(longer_side.map(ThumbnailSize::covering));
    }
    let Some(text) = parameter(call, "thumb") else {
        return Ok(None);
    };
    match text.parse().ok().and_then(ThumbnailSize::from_pixels) {
        Some(size) => Ok(Some(size)),
        None => Err(Failure::bad_request(
            "thumb: expected 64, 256, 1024, 1440 or 2048",
        )),
    }
}

fn parameter<'a>(call: &'a DavCall, name: &str) -> Option<&'a str> {
    let pairs = call
        .head
        .uri
        .query()?
        .split('&')
        .filter_map(|pair| pair.split_once('='));
    pairs
        .into_iter()
        .find(|(key, _)| *key == name)
        .map(|(_, value)| value)
}

/// Adds the thumbnail to `response`, which already has the file's headers. If there is no
/// thumbnail, Nextcloud clients get 404 and web pages get 204, because browsers report a missing
/// image as an error.
pub(crate) async fn response(
    call: &DavCall,
    node: &Node,
    size: ThumbnailSize,
    mut response: Response<Body>,
) -> Result<Response<Body>, Failure> {
    let drive = call.service.drive.clone();
    let thumbnails = call.service.settings.thumbnails.clone();
    let file = node.clone();
    let project = call.service.settings.projects[call.service.project].id_offset;
    let user = call.user.name.clone();
    let generate = move || match thumbnails {
        Some(thumbnails) if may_generate(&drive, &file, size)? => {
            let content = FileContent {
                reader: drive.reader(&file)?,
                drive,
                project,
                file,
            };
            thumbnails.get(&content, size, &user)
        }
        _ => Ok(None),
    };
    let generated = call.queue.call(generate).await?;

    let Some(thumbnail) = generated else {
        let is_nextcloud = call.service.is_nextcloud();
        *response.status_mut() = if is_nextcloud {
            StatusCode::NOT_FOUND
        } else {
            StatusCode::NO_CONTENT
        };
        // A thumbnail may become available later, for example once a converter is installed. The
        // file's ETag would not change then, so this response must not be cached.
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        return Ok(response);
    };

    let headers = response.headers_mut();
    if parameter(call, "v").is_some() {
        headers.insert(header::CACHE_CONTROL, CACHE_FOREVER);
    }
    let media = if thumbnail.starts_with(PNG_SIGNATURE) {
        "image/png"
    } else {
        "image/jpeg"
    };
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(thumbnail.len()));

    if call.method() != Method::HEAD {
        *response.body_mut() = Body::whole(thumbnail.into());
    }
    Ok(response)
}

/// Returns true if the file may be read to generate a thumbnail of this size. Listings request
/// small thumbnails, and must not make host devices send every file in a folder, so the file must
/// already be on the server. Large sizes are always allowed, because someone is viewing that file.
fn may_generate(drive: &Arc<Drive>, file: &Node, size: ThumbnailSize) -> Result<bool> {
    let has_hosts = drive.hosted().is_enabled() && !drive.hosted().is_in_place();
    if !has_hosts || size >= ThumbnailSize::Poster {
        return Ok(true);
    }

    let Some(root) = file.manifest_root() else {
        return Ok(true);
    };
    Ok(AvailabilityEstimator::default().estimate(drive.chunks(), root)? == LocalState::Available)
}

/// The content of a file, for a thumbnail.
struct FileContent {
    drive: Arc<Drive>,
    /// The ID offset of the project, which is different for each project.
    project: u64,
    file: Node,
    reader: FileReader,
}

impl ThumbnailSource for FileContent {
    fn key(&self) -> ThumbnailKey {
        let digest = self
            .file
            .manifest_root()
            .map(larder_core::ManifestRoot::digest)
            .unwrap_or_default();
        ThumbnailKey {
            project: self.project,
            node: self.file.id,
            digest,
        }
    }

    fn size_bytes(&self) -> u64 {
        self.reader.size_bytes()
    }

    fn read(&self, offset: u64) -> Result<Bytes> {
        // Fail immediately if the device that hosts the file is unavailable, instead of waiting for
        // the read to time out.
        self.drive.hosted().check_reachable(&self.file)?;
        let bytes = self.reader.stream(offset, self.reader.size_bytes())?;
        if bytes.is_empty() && offset < self.reader.size_bytes() {
            return Err(Error::corrupt("the file ends too early"));
        }
        Ok(bytes)
    }
}
