//! Serves a folder, or a selection of its files, as a zip archive. The archive is streamed while
//! the files are read, its exact length is known up front, and an interrupted download can be
//! resumed.
//!
//! - `layout` computes the position of every byte before any file is read.
//! - `stream` produces the bytes, and `checksums` caches the checksums that it needs.
//!
//! Files are not compressed, so that every offset follows from the names and sizes. Photos and
//! videos would barely shrink anyway.

mod checksums;
mod layout;
mod stream;

pub use checksums::ChecksumCache;

use crate::RESPONSE_BYTES;
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::lookup_budget::LookupBudget;
use crate::methods::get::header_value;
use crate::path::{FinalSymlink, FoundNode, Resolved, Tree};
use crate::walk::Walk;
use http::header::{self, HeaderValue};
use http::{Method, Response, StatusCode};
use larder_core::{DrivePath, Error, Name, Node, Result, percent};
use larder_drive::SnapshotPin;
use larder_http::ranges::{self, RequestedRange};
use layout::{Layout, LayoutBuilder, MAX_LAYOUT_BYTES};
use std::sync::Arc;
use stream::ArchiveStream;

/// A request extension that makes a GET return the folder at its URL as a zip archive.
#[derive(Clone, Debug)]
pub struct RequestedArchive {
    /// The files and folders to include, as paths relative to the folder. `None` includes
    /// everything.
    pub selection: Option<Arc<[DrivePath]>>,
}

/// A response extension for an archive that holds too much memory to be kept open during a long
/// pause.
#[derive(Clone, Copy, Debug)]
pub struct LargeArchive;

/// The size of a layout above which an archive is a [`LargeArchive`]. About 6,000 files.
const LARGE_LAYOUT_BYTES: usize = 2 << 20;

/// Returns true if a request asks for an archive.
pub(crate) fn is_requested(call: &DavCall) -> bool {
    call.head.extensions.get::<RequestedArchive>().is_some()
}

/// Handles a request that carries a [`RequestedArchive`].
pub(crate) async fn handle_requested(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let folder = match call
        .run_lookup(|call| Ok(call.resolve(FinalSymlink::Follow)?))
        .await?
    {
        Resolved::Found(found) if found.node.is_folder() => found.node,
        _ => return Err(Error::not_found("there is no such folder").into()),
    };
    let selection = call
        .head
        .extensions
        .get()
        .and_then(|RequestedArchive { selection }| selection.clone());
    let name = call.url.name(&call.service.settings.projects);
    let name = name.ok_or_else(|| Error::not_found("no project was named"))?;
    response(call, &folder, &name, selection).await
}

/// Handles GET and HEAD for the archive of a folder whose display name is `name`. If `selection` is
/// set, the archive contains just those paths.
///
/// # Errors
/// 304, 412 or 416 for preconditions and ranges; 501 if the folder is too large; errors from the
/// catalog.
pub(crate) async fn response(
    call: &Arc<DavCall>,
    folder: &Node,
    name: &Name,
    selection: Option<Arc<[DrivePath]>>,
) -> Result<Response<Body>, Failure> {
    // Reserve the maximum amount of memory up front. A request that held some memory while waiting
    // for more could block other requests.
    let mut reservation = call
        .queue
        .reserve(MAX_LAYOUT_BYTES + RESPONSE_BYTES)
        .await?;

    let drive = call.service.drive.clone();
    let pin = drive.commits().pin_snapshot();
    let checksums = call.service.settings.checksums.clone();
    let compute_layout = {
        let call = call.clone();
        let folder = folder.clone();
        move || {
            let mut layout = build_layout(&call, &folder, selection.as_deref(), pin)?;
            layout.fill_checksums(&call.service.settings.checksums);
            Ok(layout)
        }
    };
    let layout = call.queue.call::<_, Error>(compute_layout).await?;
    reservation.shrink(layout.memory_bytes + RESPONSE_BYTES);
    call.conditions.check_tag(&layout.etag)?;

    let size = layout.size_bytes();
    let mut response = Response::new(Body::empty());
    if layout.memory_bytes > LARGE_LAYOUT_BYTES {
        response.extensions_mut().insert(LargeArchive);
    }

    let part = match requested_range(call, &layout.etag, size) {
        RequestedRange::Unsatisfiable => return Err(Failure::out_of_range(size)),
        RequestedRange::Parts(mut parts) if parts.len() == 1 => parts.pop(),
        // A multi-range request may be served the whole content. See RFC 9110 § 14.2.
        RequestedRange::Parts(_) | RequestedRange::Whole => None,
    };
    if let Some(part) = &part {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let content_range = format!("bytes {}-{}/{size}", part.start, part.end - 1);
        response
            .headers_mut()
            .insert(header::CONTENT_RANGE, header_value(content_range)?);
    }

    let range = part.unwrap_or(0..size);
    let len = range.end - range.start;
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/zip"),
    );
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    headers.insert(
        header::CONTENT_DISPOSITION,
        larder_http::pages::attachment(&format!("{}.zip", name.to_string_lossy())),
    );
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::ETAG, header_value(&layout.etag)?);

    if call.method() == Method::GET {
        let bytes = ArchiveStream::new(drive, layout, checksums, range);
        *response.body_mut() =
            Body::stream(call.request_line(), call.queue.clone(), bytes, Some(len));
        response.body_mut().set_reservation(reservation);
    }
    Ok(response)
}

/// Computes the archive layout for a folder, or for selected paths in it.
fn build_layout(
    call: &DavCall,
    folder: &Node,
    selection: Option<&[DrivePath]>,
    pin: SnapshotPin,
) -> Result<Layout> {
    let service = &call.service;
    let walk_folder = |node: &Node, href: Vec<u8>| {
        let is_recursive = true;
        Walk::new(service.drive.clone(), node.id, href, is_recursive).confined_to(service.root)
    };
    let mut builder = LayoutBuilder::default();
    let Some(selection) = selection else {
        builder.add_all(walk_folder(folder, Vec::new()))?;
        return builder.finish(pin);
    };

    for path in selection {
        let tree = Tree {
            drive: &service.drive,
            root: service.root,
            budget: &LookupBudget::default(),
        };
        let found = tree.walk(folder.id, path.names(), FinalSymlink::Follow)?;
        let (Resolved::Found(FoundNode { node, .. }), Some((parent, name))) = (found, path.split())
        else {
            return Err(Error::not_found(path.to_string()));
        };

        let mut href = Vec::new();
        for ancestor in parent.names() {
            percent::encode(ancestor.as_bytes(), &mut href);
            href.push(b'/');
        }

        builder.add(&href, name, node.clone())?;
        if node.is_folder() {
            percent::encode(name.as_bytes(), &mut href);
            href.push(b'/');
            builder.add_all(walk_folder(&node, href))?;
        }
    }

    builder.finish(pin)
}

/// Returns the requested range of an archive with the given entity tag and size.
fn requested_range(call: &DavCall, tag: &str, size: u64) -> RequestedRange {
    match ranges::header_for(call.headers(), tag) {
        Some(range) if call.method() == Method::GET => {
            ranges::parse(range, size, crate::MAX_RANGES)
        }
        _ => RequestedRange::Whole,
    }
}
