//! A folder as a zip archive, or some of its files: sent while they are read, with the exact length. An
//! interrupted download can be resumed.
//!
//! - `layout` decides where each byte is, before any file is read. `zip` has the bytes besides the files.
//! - `stream` produces the bytes, and `sums` remembers the checksums that it needs.
//!
//! See `docs/decisions/0193-archives-have-a-fixed-layout.md`.

mod layout;
mod stream;
mod sums;
pub mod zip;

pub use sums::Sums;

use crate::ANSWER_BYTES;
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::get::value;
use crate::path::{FinalSymlink, FoundNode, Resolved, Tree};
use crate::steps::LookupBudget;
use crate::walk::Walk;
use http::header::{self, HeaderValue};
use http::{Method, Response, StatusCode};
use larder_core::{DrivePath, Error, Name, Node, Result, percent};
use larder_drive::SnapshotPin;
use larder_pages::ranges::{self, RequestedRange};
use layout::{Layout, LayoutBuilder, PLAN_BYTES};
use std::sync::Arc;
use stream::ArchiveBytes;

/// An extension of a GET request: asks for a zip archive of the folder in the URL.
#[derive(Clone, Debug)]
pub struct RequestedArchive {
    /// The files and folders that it has, by their paths below the folder; `None` for all.
    pub only: Option<Arc<[DrivePath]>>,
}

/// Returns true if a request asks for an archive.
pub(crate) fn is_asked(call: &DavCall) -> bool {
    call.head.extensions.get::<RequestedArchive>().is_some()
}

/// Answers a request with [`RequestedArchive`].
pub(crate) async fn requested(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let folder = match call.read(|call| Ok(call.resolve(FinalSymlink::Follow)?)).await? {
        Resolved::Known(found) if found.node.is_folder() => found.node,
        _ => return Err(Error::not_found("there is no such folder").into()),
    };
    let only = call.head.extensions.get().and_then(|RequestedArchive { only }| only.clone());
    let name = call.place.name(&call.service.settings.projects);
    let name = name.ok_or_else(|| Error::not_found("no project was named"))?;
    answer(call, &folder, &name, only).await
}

/// Answers GET and HEAD about the archive of a folder that people see as `name`. With `only`, it has these
/// files and folders of it.
///
/// # Errors
/// 304, 412 and 416 for conditions and ranges; 501 for a folder that is too large; errors of the catalog.
pub(crate) async fn answer(
    call: &Arc<DavCall>,
    folder: &Node,
    name: &Name,
    only: Option<Arc<[DrivePath]>>,
) -> Result<Response<Body>, Failure> {
    // All that it needs at once: a request that waited for more could block others.
    let mut room = call.lane.room(PLAN_BYTES + ANSWER_BYTES).await?;
    let drive = call.service.drive.clone();
    let pin = drive.commits().hold();
    let sums = call.service.settings.sums.clone();
    let same = call.clone();
    let folder = folder.clone();
    let plan = move || {
        let mut layout = planned(&same, &folder, only.as_deref(), pin)?;
        layout.add_sums(&same.service.settings.sums);
        Ok(layout)
    };
    let layout = call.lane.call::<_, Error>(plan).await?;
    room.shrink(layout.memory_bytes + ANSWER_BYTES);
    call.conditions.check_tag(&layout.tag)?;
    let size = layout.size_bytes();
    let mut response = Response::new(Body::empty());
    let part = match requested_range(call, &layout.tag, size) {
        RequestedRange::Unsatisfiable => return Err(Failure::out_of_range(size)),
        RequestedRange::Parts(mut parts) if parts.len() == 1 => parts.pop(),
        // Several ranges may be answered with everything. Source: RFC 9110 § 14.2.
        RequestedRange::Parts(_) | RequestedRange::Whole => None,
    };
    if let Some(part) = &part {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let shown = format!("bytes {}-{}/{size}", part.start, part.end - 1);
        response.headers_mut().insert(header::CONTENT_RANGE, value(shown)?);
    }
    let range = part.unwrap_or(0..size);
    let len = range.end - range.start;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/zip"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(len));
    headers.insert(
        header::CONTENT_DISPOSITION,
        larder_pages::attachment(&format!("{}.zip", name.to_string_lossy())),
    );
    headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(header::ETAG, value(&layout.tag)?);
    if call.method() == Method::GET {
        let bytes = ArchiveBytes::new(drive, layout, sums, range);
        *response.body_mut() = Body::feed(call.line(), call.lane.clone(), bytes, Some(len));
        response.body_mut().hold(room);
    }
    Ok(response)
}

/// Plans the archive of a folder, or of some paths in it.
fn planned(call: &DavCall, folder: &Node, only: Option<&[DrivePath]>, pin: SnapshotPin) -> Result<Layout> {
    let service = &call.service;
    let all_of = |node: &Node, href: Vec<u8>| {
        Walk::new(service.drive.clone(), node.id, href, true).below(service.root)
    };
    let mut plan = LayoutBuilder::default();
    let Some(only) = only else {
        plan.add_all(all_of(folder, Vec::new()))?;
        return plan.end(pin);
    };
    for path in only {
        let tree = Tree { drive: &service.drive, root: service.root, steps: &LookupBudget::default() };
        let found = tree.walk(folder.id, path.names(), FinalSymlink::Follow)?;
        let (Resolved::Known(FoundNode { node, .. }), Some((above, name))) = (found, path.split()) else {
            return Err(Error::not_found(path.to_string()));
        };
        let mut href = Vec::new();
        for above in above.names() {
            percent::encode(above.as_bytes(), &mut href);
            href.push(b'/');
        }
        plan.add(&href, name, node.clone())?;
        if node.is_folder() {
            percent::encode(name.as_bytes(), &mut href);
            href.push(b'/');
            plan.add_all(all_of(&node, href))?;
        }
    }
    plan.end(pin)
}

/// Returns the range that the request wants of an archive with this entity tag and size.
fn requested_range(call: &DavCall, tag: &str, size: u64) -> RequestedRange {
    match ranges::header_for(call.headers(), tag) {
        Some(range) if call.method() == Method::GET => ranges::parse(range, size, crate::RANGES),
        _ => RequestedRange::Whole,
    }
}
