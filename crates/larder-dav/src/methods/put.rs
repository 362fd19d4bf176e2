//! PUT and PATCH: stream the body into an upload, which is published as a whole once all bytes have arrived.
//!
//! [`Intake`] writes the body while it arrives. Dropping the future before the last byte aborts the upload.

use crate::Incoming;
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::checksum::{self, ChecksumVerifier};
use crate::methods::mtime::RequestedTime;
use crate::methods::partial::UpdateRange;
use crate::path::{FinalSymlink, ParsedUrl, Resolved};
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt;
use larder_core::{Error, ErrorKind, FILE_MAX_BYTES, Name, Node, NodeId, Result};
use larder_drive::{
    Drive, FileReader, FileUpload, SealedUpload, UploadSpace, WriteTarget, unchanged, unless_awaited,
};
use larder_gate::{Intake, Lane, ReceivedBody, Sink};
use larder_store::Expect;
use std::ops::Range;
use std::sync::Arc;

/// The header with which rclone asks for new checksums of a file.
const RECALCULATE: &str = "x-recalculate-hash";
/// The header of a piece of a file, as ownCloud has it before version 10.
const OLD_CHUNK: &str = "oc-chunked";
/// Permissions of a new file.
pub(crate) const FILE_MODE: u16 = 0o644;

/// Joins the pieces of a file for the drive in which it is published. Blocks.
pub type JoinedContent = Box<dyn FnOnce(&Arc<Drive>) -> Result<SealedUpload> + Send>;

/// Answers PUT.
pub(crate) async fn put(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    if call.headers().contains_key(header::CONTENT_ENCODING) {
        // Stored unchanged, the encoded bytes would not be the file that the client means. Source: RFC 9110 §
        // 8.4.
        return Err(Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Content-Encoding is not supported"));
    }
    if call.headers().contains_key(OLD_CHUNK) {
        // Stored as they are, the pieces would become files of their own, and the client's would be missing.
        let what = "OC-Chunked is not supported: send the whole file, or use the chunks of Nextcloud";
        return Err(Failure::bad_request(what));
    }
    let part = call.text("content-range")?.map(UpdateRange::of_content_range).transpose()?;
    store(call, body, part).await
}

/// Answers PATCH.
pub(crate) async fn patch(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    if call.headers().contains_key(RECALCULATE) {
        return confirm_checksums(&call).await;
    }
    let media = call.text("content-type")?.unwrap_or_default();
    if !media.eq_ignore_ascii_case("application/x-sabredav-partialupdate") {
        let failure = Failure::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported Content-Type: PATCH accepts only sabredav partial updates",
        );
        let accepted = HeaderValue::from_static("application/x-sabredav-partialupdate");
        return Err(failure.header(header::HeaderName::from_static("accept-patch"), accepted));
    }
    let range =
        call.text("x-update-range")?.ok_or_else(|| Failure::bad_request("missing X-Update-Range header"))?;
    let part = UpdateRange::of_update_range(range)?;
    store(call, body, Some(part)).await
}

/// Answers a request for new checksums. The stored ones always belong to the content.
async fn confirm_checksums(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let resolved = call.read(|call| Ok(call.resolve(FinalSymlink::Follow)?)).await?;
    let Resolved::Known(_) = resolved else { return Err(Error::not_found(call.head.uri.path()).into()) };
    Ok(Body::empty_response(StatusCode::NO_CONTENT))
}

/// Publishes content that has arrived before, as PUT does with that of its body. This goes on after the
/// client has left: otherwise, a file whose checksum takes longer than clients wait would never appear.
pub(crate) async fn publish(call: Arc<DavCall>, content: JoinedContent) -> Result<Response<Body>, Failure> {
    call.may_write()?;
    let mut plan = call.read(|call| plan(call, None, None)).await?;
    let sum = call.text("oc-checksum")?.and_then(ChecksumVerifier::parse);
    let lane = call.lane.clone();
    let work = move || {
        let drive = &call.service.drive;
        let sealed = content(drive)?;
        let checksum = sum.map(|sum| verified(sum, &sealed, drive, plan.old.as_ref())).transpose()?;
        plan.expect.extend(unless_awaited((plan.parent, plan.name.clone()), plan.old.as_ref()));
        publish_sealed(&call, plan, sealed, checksum)
    };
    lane.change(work).await
}

/// Returns the checksums of `sealed` if that of the client matches. Reads nothing if the `old` file has the
/// same content and checksum: a client that did not wait for the end of an earlier request repeats it.
fn verified(
    mut sum: ChecksumVerifier,
    sealed: &SealedUpload,
    drive: &Drive,
    old: Option<&Node>,
) -> Result<String, Failure> {
    let same = old.filter(|old| old.head() == Some(sealed.head()));
    let known = same.and_then(|same| checksum::kept(drive, same)).filter(|known| sum.is_in(known));
    if let Some(known) = known {
        return Ok(known);
    }
    sealed.read(|bytes| sum.update(bytes))?;
    sum.verify()
}

/// The upload's parameters, settled before the first byte is read.
struct Plan {
    parent: NodeId,
    name: Name,
    expect: Vec<Expect>,
    old: Option<Node>,
    /// The offset at which the body begins. For a partial update, the bytes before and after it are kept.
    start: u64,
    part: Option<UpdateRange>,
    mtime: Option<RequestedTime>,
    /// The length that the body must have, in bytes.
    len: Option<u64>,
}

impl Plan {
    /// Returns by how many bytes the file grows, as far as that is known.
    fn growth_bytes(&self) -> u64 {
        let size = self.old.as_ref().map_or(0, Node::size_bytes);
        self.start.saturating_add(self.len.unwrap_or(0)).saturating_sub(size)
    }
}

async fn store(
    call: Arc<DavCall>,
    body: Incoming,
    part: Option<UpdateRange>,
) -> Result<Response<Body>, Failure> {
    let declared = body.size_hint().exact();
    let plan = call.read(move |call| plan(call, declared, part)).await?;
    let drive = call.service.drive.clone();
    let growth_bytes = plan.growth_bytes();
    if growth_bytes > 0 && drive.quota().may_limit() {
        let drive = drive.clone();
        call.lane.call::<_, Error>(move || drive.quota().check_room(growth_bytes)).await?;
    }
    let sum = call.text("oc-checksum")?.and_then(ChecksumVerifier::parse);
    let replaced_bytes = plan.old.as_ref().map_or(0, Node::size_bytes);
    let mut state = UploadState { sum, replaced_bytes, ..UploadState::new(&call) };
    let lane = call.lane.clone();
    let carried = match (&plan.old, plan.part) {
        (Some(old), Some(_)) => Some(Arc::new(drive.reader(old)?)),
        _ => None,
    };
    if let Some(reader) = &carried {
        state = carry(&lane, state, reader, 0..plan.start).await?;
    }
    let arrived = receive(&lane, body, state, plan.start).await?;
    let Some(reader) = carried else {
        return lane.call(move || finish(&call, plan, arrived.written()?)).await;
    };
    let mut state = lane.call::<_, Error>(move || arrived.written()).await?;
    let end = plan.start.saturating_add(state.received);
    state = carry(&lane, state, &reader, end..reader.size_bytes()).await?;
    lane.call(move || finish(&call, plan, state)).await
}

/// Receives the body of a new file.
pub(crate) async fn receive_new(
    call: &DavCall,
    body: Incoming,
) -> Result<ReceivedBody<UploadState>, Failure> {
    let drive = &call.service.drive;
    let len_bytes = body.size_hint().exact();
    if let Some(len_bytes) = len_bytes
        && drive.quota().may_limit()
    {
        let drive = drive.clone();
        call.lane.call::<_, Error>(move || drive.quota().check_room(len_bytes)).await?;
    }
    receive(&call.lane, body, UploadState::new(call), 0).await
}

/// Copies a range of the old file into the upload. Each step is bounded, so the copy stops if the client
/// disconnects.
async fn carry(
    lane: &Lane,
    mut state: UploadState,
    old: &Arc<FileReader>,
    mut range: Range<u64>,
) -> Result<UploadState> {
    while range.start < range.end {
        let old = old.clone();
        let rest = range.clone();
        let step = move || {
            let at = state.upload.carry(&old, rest)?;
            Ok((state, at))
        };
        (state, range.start) = lane.call(step).await?;
    }
    Ok(state)
}

fn plan(call: &DavCall, declared: Option<u64>, part: Option<UpdateRange>) -> Result<Plan, Failure> {
    if let ParsedUrl::In { slash: true, .. } = call.place {
        return Err(Failure::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "PUT cannot create a folder: remove the slash at the end of the URL",
        ));
    }
    let resolved = call.resolve(FinalSymlink::Follow)?;
    if let (Resolved::Free { .. } | Resolved::Nowhere, "PATCH") = (&resolved, call.method().as_str()) {
        return Err(Error::not_found(call.head.uri.path()).into());
    }
    call.conditions.check(call, &resolved)?;
    let mut expect = call.conditions.expectations(&resolved);
    let actor = call.actor();
    let drive = &call.service.drive;
    let (parent, name, old) = match resolved {
        Resolved::Known(found) if found.node.is_folder() => {
            return Err(Error::new(ErrorKind::IsADirectory, call.head.uri.path()).into());
        }
        Resolved::Known(found) if !found.node.is_file() => {
            return Err(Error::denied(call.head.uri.path()).into());
        }
        Resolved::Known(found) => {
            drive.locks().check(&actor, found.node.id, false)?;
            let (parent, name) = found.entry.ok_or_else(|| Error::denied(call.head.uri.path()))?;
            (parent, name, Some(found.node))
        }
        Resolved::Free { parent, name } => {
            drive.locks().check(&actor, parent, false)?;
            (parent, name, None)
        }
        Resolved::Nowhere | Resolved::Top => {
            return Err(Failure::new(StatusCode::CONFLICT, "the folder does not exist"));
        }
    };
    let size = old.as_ref().map_or(0, Node::size_bytes);
    let start = part.map_or(Ok(0), |part| part.start(size))?;
    if old.is_some() && part.is_some() {
        // The bytes copied from the old content are only right if that content is the one replaced.
        expect.extend(unchanged((parent, name.clone()), old.as_ref()));
    }
    let chunked = call.text("x-expected-entity-length")?.map(expected_length).transpose()?;
    let len = [part.and_then(UpdateRange::len), declared, chunked].into_iter().flatten().next();
    if let (Some(want), Some(declared)) = (len, declared)
        && want != declared
    {
        return Err(Failure::bad_request(format!(
            "length mismatch: the range has {want} bytes, the body {declared}"
        )));
    }
    if start.saturating_add(len.unwrap_or(0)) > FILE_MAX_BYTES {
        return Err(too_long());
    }
    let mtime = RequestedTime::from_call(call)?;
    Ok(Plan { parent, name, expect, old, start, part, mtime, len })
}

fn too_long() -> Failure {
    Failure::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!("file too large: expected at most {FILE_MAX_BYTES} bytes"),
    )
}

fn expected_length(text: &str) -> Result<u64, Failure> {
    text.parse()
        .map_err(|_| Failure::bad_request("invalid x-expected-entity-length header: expected a number"))
}

/// A file that is arriving.
pub(crate) struct UploadState {
    upload: FileUpload,
    sum: Option<ChecksumVerifier>,
    received: u64,
    /// The size of the file that it replaces.
    replaced_bytes: u64,
    space: UploadSpace,
}

impl Sink for UploadState {
    fn write(&mut self, batch: &[Bytes]) -> Result<()> {
        self.received += batch.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        self.space.grow_to(self.received.saturating_sub(self.replaced_bytes))?;
        for bytes in batch {
            if let Some(sum) = &mut self.sum {
                sum.update(bytes);
            }
            self.upload.write(bytes)?;
        }
        Ok(())
    }
}

impl UploadState {
    /// Begins an empty file.
    fn new(call: &DavCall) -> Self {
        let drive = &call.service.drive;
        let space = drive.quota().upload_space(&call.user.name);
        Self { upload: drive.upload(), sum: None, received: 0, replaced_bytes: 0, space }
    }

    /// Returns the content, which is complete.
    pub(crate) fn seal(self) -> Result<SealedUpload> {
        self.upload.seal()
    }
}

/// Reads the body, which begins at the offset `start` of the file.
///
/// # Errors
/// 413 if the file would exceed [`FILE_MAX_BYTES`]; 400 if the connection breaks; errors from the drive.
async fn receive(
    lane: &Lane,
    mut body: Incoming,
    state: UploadState,
    start: u64,
) -> Result<ReceivedBody<UploadState>, Failure> {
    let mut intake = Intake::new(lane, state);
    let mut room = FILE_MAX_BYTES.saturating_sub(start);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Failure::bad_request(format!("request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        room = room.checked_sub(data.len() as u64).ok_or_else(too_long)?;
        intake.take(data).await?;
    }
    Ok(intake.end().await?)
}

fn finish(call: &DavCall, plan: Plan, mut state: UploadState) -> Result<Response<Body>, Failure> {
    if let Some(want) = plan.len
        && want != state.received
    {
        return Err(Failure::bad_request(format!(
            "length mismatch: received {} bytes, expected {want}",
            state.received
        )));
    }
    let checksum = state.sum.take().map(ChecksumVerifier::verify).transpose()?;
    let sealed = state.seal()?;
    // The checksum covers the body, which is the whole file only without a range.
    let checksum = checksum.filter(|_| plan.part.is_none());
    publish_sealed(call, plan, sealed, checksum)
}

/// Publishes complete content with the checksums that were verified.
fn publish_sealed(
    call: &DavCall,
    plan: Plan,
    sealed: SealedUpload,
    checksum: Option<String>,
) -> Result<Response<Body>, Failure> {
    let target = WriteTarget {
        parent: plan.parent,
        name: plan.name,
        expect: plan.expect,
        mtime: plan.mtime.map(RequestedTime::stored),
        mode: FILE_MODE,
    };
    // The user or the device may have been removed during the upload.
    call.lane.check_account()?;
    let xattrs = checksum.map(|held| checksum::attribute(sealed.head(), &held)).into_iter().collect();
    let published = sealed.publish(&call.actor(), target, xattrs)?;
    let status = if published.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    let mut response = Body::empty_response(status);
    let headers = response.headers_mut();
    call.service.identify_stored(headers, &published);
    if let Some(mtime) = plan.mtime {
        mtime.confirm(headers);
    }
    Ok(response)
}
