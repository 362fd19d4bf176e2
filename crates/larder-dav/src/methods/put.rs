//! PUT and PATCH: stream the body into an upload, which is published as a whole once all bytes have
//! arrived.
//!
//! [`BodyWriter`] writes the body while it arrives. Dropping the future before the last byte aborts
//! the upload.

use crate::Incoming;
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::checksum::{self, ChecksumVerifier};
use crate::methods::mkcol::create_requested_parents;
use crate::methods::mtime::RequestedTime;
use crate::methods::update_range::UpdateRange;
use crate::path::{FinalSymlink, ParsedUrl, Resolved};
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt;
use larder_core::{Error, ErrorKind, MAX_FILE_BYTES, Name, Node, NodeId, Result};
use larder_drive::{
    Drive, FileReader, FileUpload, FinalizedUpload, UploadReservation, WriteTarget,
    check_overwrite, expect_unchanged, preconditions_if_disconnected,
};
use larder_http::{BodyWriter, ReceivedBody, Sink, UserQueue};
use larder_store::Expect;
use std::ops::Range;
use std::sync::Arc;

/// The header with which rclone asks the server to recompute a file's checksums.
const RECALCULATE_HEADER: &str = "x-recalculate-hash";
/// The header that marks one part of a chunked upload in ownCloud before version 10.
const LEGACY_CHUNK_HEADER: &str = "oc-chunked";
/// Permissions of a new file.
pub(crate) const FILE_MODE: u16 = 0o644;

/// A blocking callback that assembles the parts of an upload for the drive in which the file will
/// be published.
pub type AssembleUpload = Box<dyn FnOnce(&Arc<Drive>) -> Result<FinalizedUpload> + Send>;

/// Handles PUT.
pub(crate) async fn put(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    if call.headers().contains_key(header::CONTENT_ENCODING) {
        // Storing the encoded bytes as they are would not produce the file that the client intends.
        // See RFC 9110 § 8.4.
        return Err(Failure::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "Content-Encoding is not supported",
        ));
    }
    if call.headers().contains_key(LEGACY_CHUNK_HEADER) {
        // Otherwise each part would be stored as a separate file, and the client's actual file
        // would never appear.
        let message =
            "OC-Chunked is not supported: send the whole file, or use Nextcloud's chunked upload";
        return Err(Failure::bad_request(message));
    }

    let update_range = match call.header_text("content-range")? {
        Some(text) => Some(UpdateRange::from_content_range(text)?),
        None => None,
    };
    create_requested_parents(&call).await?;
    store(call, body, update_range).await
}

/// Handles PATCH.
pub(crate) async fn patch(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    if call.headers().contains_key(RECALCULATE_HEADER) {
        return confirm_checksums(&call).await;
    }

    let media = call.header_text("content-type")?.unwrap_or_default();
    if !media.eq_ignore_ascii_case("application/x-sabredav-partialupdate") {
        let failure = Failure::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported Content-Type: PATCH accepts only sabredav partial updates",
        );
        let accepted = HeaderValue::from_static("application/x-sabredav-partialupdate");
        return Err(failure.header(header::HeaderName::from_static("accept-patch"), accepted));
    }

    let range = call
        .header_text("x-update-range")?
        .ok_or_else(|| Failure::bad_request("missing X-Update-Range header"))?;
    let update_range = UpdateRange::from_update_range(range)?;
    store(call, body, Some(update_range)).await
}

/// Handles a request to recompute checksums. There is nothing to do, because stored checksums
/// always match the content.
async fn confirm_checksums(call: &Arc<DavCall>) -> Result<Response<Body>, Failure> {
    let resolved = call
        .run_lookup(|call| Ok(call.resolve(FinalSymlink::Follow)?))
        .await?;
    let Resolved::Found(_) = resolved else {
        return Err(Error::not_found(call.head.uri.path()).into());
    };
    Ok(Body::empty_response(StatusCode::NO_CONTENT))
}

/// Publishes previously uploaded content, as PUT does with its body. The work continues after the
/// client disconnects, because otherwise a file whose checksum takes longer than the client's
/// timeout would never appear.
pub(crate) async fn publish(
    call: Arc<DavCall>,
    content: AssembleUpload,
) -> Result<Response<Body>, Failure> {
    call.check_writable()?;
    create_requested_parents(&call).await?;
    let mut plan = call.run_lookup(|call| plan(call, None, None)).await?;
    let verifier = call
        .header_text("oc-checksum")?
        .and_then(ChecksumVerifier::parse);

    let queue = call.queue.clone();
    let work = move || {
        let drive = &call.service.drive;
        let finalized = content(drive)?;
        let old = plan.old.as_ref();
        let checksum = match verifier {
            Some(verifier) => Some(verify_checksum(verifier, &finalized, drive, old)?),
            None => None,
        };
        // If the client has disconnected, do not overwrite a file that was stored in the meantime.
        plan.expect.extend(preconditions_if_disconnected(
            (plan.parent, plan.name.clone()),
            plan.old.as_ref(),
        ));
        publish_finalized(&call, plan, finalized, checksum)
    };
    queue.call_checked(work).await
}

/// Verifies the client's checksum against `finalized` and returns the computed checksums. Nothing
/// is read if the `old` file already has the same content and checksum, which happens when a client
/// times out and retries.
fn verify_checksum(
    mut verifier: ChecksumVerifier,
    finalized: &FinalizedUpload,
    drive: &Drive,
    old: Option<&Node>,
) -> Result<String, Failure> {
    if let Some(old) = old
        && old.manifest_root() == Some(finalized.root())
        && let Some(stored_checksums) = checksum::stored(drive, old)
        && verifier.is_listed_in(&stored_checksums)
    {
        return Ok(stored_checksums);
    }
    finalized.read(|bytes| verifier.update(bytes))?;
    verifier.verify()
}

/// The upload's parameters, determined before the first byte is read.
struct UploadPlan {
    parent: NodeId,
    name: Name,
    expect: Vec<Expect>,
    old: Option<Node>,
    /// The offset at which the body begins. For a partial update, the bytes before and after it are
    /// kept.
    start: u64,
    update_range: Option<UpdateRange>,
    mtime: Option<RequestedTime>,
    /// The length that the body must have, in bytes.
    len: Option<u64>,
}

impl UploadPlan {
    /// Returns the number of bytes by which the file will grow, as far as is known in advance.
    fn growth_bytes(&self) -> u64 {
        let size = self.old.as_ref().map_or(0, Node::size_bytes);
        self.start
            .saturating_add(self.len.unwrap_or(0))
            .saturating_sub(size)
    }
}

async fn store(
    call: Arc<DavCall>,
    body: Incoming,
    update_range: Option<UpdateRange>,
) -> Result<Response<Body>, Failure> {
    let declared_len = body.size_hint().exact();
    let plan = call
        .run_lookup(move |call| plan(call, declared_len, update_range))
        .await?;

    let drive = call.service.drive.clone();
    let growth_bytes = plan.growth_bytes();
    if growth_bytes > 0 && drive.quota().may_limit() {
        let drive = drive.clone();
        call.queue
            .call::<_, Error>(move || drive.quota().check_room(growth_bytes))
            .await?;
    }

    let verifier = call
        .header_text("oc-checksum")?
        .and_then(ChecksumVerifier::parse);
    let replaced_bytes = plan.old.as_ref().map_or(0, Node::size_bytes);
    let mut state = UploadState {
        verifier,
        replaced_bytes,
        ..UploadState::new(&call)
    };
    let queue = call.queue.clone();

    // A partial update copies the old content before and after the bytes in the request.
    let old_content = match (&plan.old, plan.update_range) {
        (Some(old), Some(_)) => Some(Arc::new(drive.reader(old)?)),
        _ => None,
    };
    if let Some(reader) = &old_content {
        state = copy_old_range(&queue, state, reader, 0..plan.start).await?;
    }

    let max_bytes = MAX_FILE_BYTES.saturating_sub(plan.start);
    let unmetered = |_: u64| true;
    let received_body = receive(&queue, body, state, max_bytes, &unmetered).await?;
    let Some(reader) = old_content else {
        return queue
            .call(move || finish(&call, plan, received_body.into_sink()?))
            .await;
    };

    let mut state = queue
        .call::<_, Error>(move || received_body.into_sink())
        .await?;
    let end = plan.start.saturating_add(state.received_bytes);
    state = copy_old_range(&queue, state, &reader, end..reader.size_bytes()).await?;
    queue.call(move || finish(&call, plan, state)).await
}

/// Receives the body of a new file.
pub(crate) async fn receive_new(
    call: &DavCall,
    body: Incoming,
    max_bytes: u64,
    meter: &(dyn Fn(u64) -> bool + Sync),
) -> Result<ReceivedBody<UploadState>, Failure> {
    let drive = &call.service.drive;
    let len_bytes = body.size_hint().exact();
    if len_bytes.is_some_and(|len_bytes| len_bytes > max_bytes) {
        return Err(too_large());
    }
    if let Some(len_bytes) = len_bytes
        && drive.quota().may_limit()
    {
        let drive = drive.clone();
        call.queue
            .call::<_, Error>(move || drive.quota().check_room(len_bytes))
            .await?;
    }

    receive(
        &call.queue,
        body,
        UploadState::new(call),
        max_bytes.min(MAX_FILE_BYTES),
        meter,
    )
    .await
}

/// Copies a range of the old file into the upload. Each step is bounded, so the copy stops if the
/// client disconnects.
async fn copy_old_range(
    queue: &UserQueue,
    mut state: UploadState,
    old: &Arc<FileReader>,
    mut range: Range<u64>,
) -> Result<UploadState> {
    while range.start < range.end {
        let old = old.clone();
        let rest = range.clone();
        let step = move || {
            let at = state.upload.append_range(&old, rest)?;
            Ok((state, at))
        };
        (state, range.start) = queue.call(step).await?;
    }
    Ok(state)
}

fn plan(
    call: &DavCall,
    declared_len: Option<u64>,
    update_range: Option<UpdateRange>,
) -> Result<UploadPlan, Failure> {
    if let ParsedUrl::InProject {
        has_trailing_slash: true,
        ..
    } = call.url
    {
        return Err(Failure::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "PUT cannot create a folder: remove the slash at the end of the URL",
        ));
    }

    let resolved = call.resolve(FinalSymlink::Follow)?;
    let is_missing = matches!(resolved, Resolved::Vacant { .. } | Resolved::MissingParent);
    if is_missing && call.method().as_str() == "PATCH" {
        return Err(Error::not_found(call.head.uri.path()).into());
    }
    call.conditions.check(call, &resolved)?;
    let mut expect = call.conditions.expectations(&resolved);

    let actor = call.actor();
    let drive = &call.service.drive;
    let is_recursive = false;
    let (parent, name, old) = match resolved {
        Resolved::Found(found) if found.node.is_folder() => {
            return Err(Error::new(ErrorKind::IsADirectory, call.head.uri.path()).into());
        }
        Resolved::Found(found) if !found.node.is_file() => {
            return Err(Error::denied(call.head.uri.path()).into());
        }
        Resolved::Found(found) => {
            drive.locks().check(&actor, found.node.id, is_recursive)?;
            let (parent, name) = found
                .entry
                .ok_or_else(|| Error::denied(call.head.uri.path()))?;
            check_overwrite(&found.node, &name)?;
            (parent, name, Some(found.node))
        }
        Resolved::Vacant { parent, name } => {
            drive.locks().check(&actor, parent, is_recursive)?;
            (parent, name, None)
        }
        Resolved::MissingParent | Resolved::ProjectList => {
            return Err(Failure::new(
                StatusCode::CONFLICT,
                "the folder does not exist",
            ));
        }
    };

    let size = old.as_ref().map_or(0, Node::size_bytes);
    let start = match update_range {
        Some(update_range) => update_range.start(size)?,
        None => 0,
    };
    if old.is_some() && update_range.is_some() {
        // The bytes that are copied from the old content are correct only if that content is still
        // current at commit time.
        expect.extend(expect_unchanged((parent, name.clone()), old.as_ref()));
    }

    let expected_entity_len = match call.header_text("x-expected-entity-length")? {
        Some(text) => Some(expected_length(text)?),
        None => None,
    };
    // Finder streams its body and announces the size in X-Expected-Entity-Length. That header takes
    // precedence over Content-Length, so that the upload fails if a proxy has dropped the body.
    let len = update_range
        .and_then(UpdateRange::len)
        .or(expected_entity_len)
        .or(declared_len);
    if let (Some(expected), Some(declared_len)) = (len, declared_len)
        && expected != declared_len
    {
        return Err(Failure::bad_request(format!(
            "length mismatch: expected {expected} bytes, but the body has {declared_len}"
        )));
    }
    if start.saturating_add(len.unwrap_or(0)) > MAX_FILE_BYTES {
        return Err(too_large());
    }

    let mtime = RequestedTime::from_call(call)?;
    Ok(UploadPlan {
        parent,
        name,
        expect,
        old,
        start,
        update_range,
        mtime,
        len,
    })
}

fn too_large() -> Failure {
    Failure::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        format!("file too large: expected at most {MAX_FILE_BYTES} bytes"),
    )
}

fn expected_length(text: &str) -> Result<u64, Failure> {
    text.parse().map_err(|_| {
        Failure::bad_request("invalid x-expected-entity-length header: expected a number")
    })
}

/// The state of an upload in progress.
pub(crate) struct UploadState {
    upload: FileUpload,
    verifier: Option<ChecksumVerifier>,
    received_bytes: u64,
    /// The size of the file that the upload replaces.
    replaced_bytes: u64,
    quota_reservation: UploadReservation,
}

impl Sink for UploadState {
    fn write(&mut self, batch: &[Bytes]) -> Result<()> {
        self.received_bytes += batch.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        self.quota_reservation
            .grow_to(self.received_bytes.saturating_sub(self.replaced_bytes))?;
        for bytes in batch {
            if let Some(verifier) = &mut self.verifier {
                verifier.update(bytes);
            }
            self.upload.write(bytes)?;
        }
        Ok(())
    }
}

impl UploadState {
    /// Starts an empty upload.
    fn new(call: &DavCall) -> Self {
        let drive = &call.service.drive;
        let quota_reservation = drive.quota().reserve_upload(&call.user.name);
        Self {
            upload: drive.upload(),
            verifier: None,
            received_bytes: 0,
            replaced_bytes: 0,
            quota_reservation,
        }
    }

    /// Finalizes the upload.
    pub(crate) fn finalize(self) -> Result<FinalizedUpload> {
        self.upload.finalize()
    }
}

/// Reads the body, and passes the length of each frame to `meter` before storing it.
///
/// # Errors
/// 413 if the body exceeds `max_bytes` or `meter` returns false; 400 if the connection breaks;
/// errors from the drive.
async fn receive(
    queue: &UserQueue,
    mut body: Incoming,
    state: UploadState,
    max_bytes: u64,
    meter: &(dyn Fn(u64) -> bool + Sync),
) -> Result<ReceivedBody<UploadState>, Failure> {
    let mut writer = BodyWriter::new(queue, state);
    let mut remaining = max_bytes;
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| Failure::bad_request(format!("request body: {error}")))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };

        remaining = remaining
            .checked_sub(data.len() as u64)
            .ok_or_else(too_large)?;
        if !meter(data.len() as u64) {
            return Err(too_large());
        }
        writer.push(data).await?;
    }
    Ok(writer.finish().await?)
}

fn finish(
    call: &DavCall,
    plan: UploadPlan,
    mut state: UploadState,
) -> Result<Response<Body>, Failure> {
    if let Some(expected) = plan.len
        && expected != state.received_bytes
    {
        return Err(Failure::bad_request(format!(
            "length mismatch: received {} bytes, expected {expected}",
            state.received_bytes
        )));
    }

    let mut checksum = match state.verifier.take() {
        Some(verifier) => Some(verifier.verify()?),
        None => None,
    };
    // The checksum covers only the request body. For a partial update that is not the whole file,
    // so the checksum is not stored.
    if plan.update_range.is_some() {
        checksum = None;
    }

    let finalized = state.finalize()?;
    publish_finalized(call, plan, finalized, checksum)
}

/// Publishes a finalized upload together with its verified checksums.
fn publish_finalized(
    call: &DavCall,
    plan: UploadPlan,
    finalized: FinalizedUpload,
    checksum: Option<String>,
) -> Result<Response<Body>, Failure> {
    let target = WriteTarget {
        parent: plan.parent,
        name: plan.name,
        expect: plan.expect,
        mtime: plan.mtime.map(RequestedTime::to_timestamp),
        mode: FILE_MODE,
    };

    // The user or the device may have been removed during the upload.
    call.queue.check_account()?;
    let xattrs = match checksum {
        Some(checksums) => vec![checksum::attribute(finalized.root(), &checksums)],
        None => Vec::new(),
    };
    let published = finalized.publish(&call.actor(), target, xattrs)?;

    let status = if published.created {
        StatusCode::CREATED
    } else {
        StatusCode::NO_CONTENT
    };
    let mut response = Body::empty_response(status);
    let headers = response.headers_mut();
    call.service.add_upload_headers(headers, &published);
    if let Some(mtime) = plan.mtime {
        mtime.confirm(headers);
    }
    Ok(response)
}
