//! The tus protocol 1.0: uploads that grow at their end, for programs and web pages that know it. `request`
//! reads its headers. Source: <https://tus.io/protocols/resumable-upload>
//!
//! If a connection breaks, the bytes that have arrived are kept. So a separate task handles a request with
//! bytes, and stores them even if the client has disconnected.

mod request;

use super::sums::HashedPiece;
use super::{bytes_schema, run, to_usize};
use crate::append_locks::{AppendLock, AppendLocks};
use crate::call::ApiCall;
use crate::create;
use crate::endpoint::Media;
use crate::reply::Reply;
use crate::streamed::{PendingAnswer, StreamedCall};
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body as _;
use larder_api::answer::{self, BodyReader};
use larder_api::{Body, Failure};
use larder_core::{Error, ErrorKind, FILE_MAX_BYTES};
use larder_gate::{Intake, Lane};
use larder_messages::time;
use larder_team::{NewUpload, ProjectAction, UploadStatus};
use request::{Checksum, Creation, UPLOAD_CONCAT, UPLOAD_LENGTH, UPLOAD_METADATA, UPLOAD_OFFSET, number};
use std::sync::Arc;
use tracing::Instrument;

const TUS_RESUMABLE: &str = "tus-resumable";
const TUS_VERSION: &str = "tus-version";
const VERSION: &str = "1.0.0";
const EXTENSIONS: &str = "creation,creation-with-upload,checksum,expiration,termination,concatenation";
/// The media type of bytes that are appended.
const BYTES: &str = "application/offset+octet-stream";
/// The longest piece of a body without a checksum. A server that is killed loses at most one of them.
const PIECE_BYTES: u64 = 32 << 20;
/// The status for bytes with another hash than their client has sent.
const CHECKSUM_MISMATCH: u16 = 460;

/// The bodies that an endpoint for uploads reads.
pub(crate) const MEDIA: &[Media] = &[(BYTES, bytes_schema)];

/// A body that is appended to an upload.
struct AppendRequest {
    call: Arc<ApiCall>,
    lane: Lane,
    /// The id of the upload.
    id: Arc<str>,
    body: BodyReader,
    /// Bytes of the body that belong to the next piece.
    frame: Bytes,
    append_lock: AppendLock,
}

/// The reason for the end of a piece.
enum End {
    Full,
    BodyIsRead,
    /// The connection has broken, the body is too long, or a newer request goes on.
    Broken(Failure),
}

/// Answers OPTIONS: returns the supported version and extensions.
pub(crate) fn describe(_: StreamedCall) -> PendingAnswer {
    Box::pin(async {
        let mut response = answer::empty(StatusCode::NO_CONTENT);
        let headers = response.headers_mut();
        headers.insert(TUS_VERSION, value(VERSION));
        headers.insert("tus-extension", value(EXTENSIONS));
        headers.insert("tus-max-size", FILE_MAX_BYTES.into());
        headers.insert("tus-checksum-algorithm", value(&request::function_names()));
        Ok(response)
    })
}

/// Answers POST: creates an upload, with its first bytes if the request has some.
pub(crate) fn create(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(with_version(detach(create_upload(streamed))))
}

/// Answers PATCH: appends to an upload. The last bytes publish the file.
pub(crate) fn append(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(with_version(detach(append_bytes(streamed))))
}

/// Answers HEAD: returns the number of bytes that have arrived.
pub(crate) fn offset(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(with_version(read_offset(streamed)))
}

/// Answers DELETE: cancels an upload, and removes its bytes.
pub(crate) fn terminate(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(with_version(cancel_upload(streamed)))
}

async fn create_upload(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let Creation { new, parts } = Creation::from_request(&streamed.headers, &streamed.call.query()?)?;
    let checksum = Checksum::from_headers(&streamed.headers)?;
    let StreamedCall { call, headers, body, lane, append_locks, .. } = streamed;
    if !parts.is_empty() {
        let id = start(&lane, &call, new, parts).await?;
        let joined = run(&lane, &call, move |team, by| team.uploads().finish(by, &id));
        return Ok(located(&joined.await?));
    }
    let body = if body.is_end_stream() {
        None
    } else {
        Some(BodyReader::new(&headers, body, BYTES, to_usize(new.size_bytes))?)
    };
    let id = start(&lane, &call, new, parts).await?;
    let append_lock = append_locks.take(&id).await?;
    let own = id.clone();
    // An empty file is complete.
    let begun = run(&lane, &call, move |team, by| team.uploads().finish(by, &own)).await;
    let stored = match (begun, body) {
        (Ok(status), Some(body)) if status.received_bytes == 0 && status.published().is_none() => {
            let id = id.clone();
            let frame = Bytes::new();
            let appended =
                AppendRequest { call: call.clone(), lane: lane.clone(), id, body, frame, append_lock };
            appended.store(0, checksum).await
        }
        // An earlier request with the same Idempotency-Key has sent something. The client goes on after that.
        (begun, _) => begun,
    };
    if stored.is_err() && call.request.is_none() {
        // The client does not know the address, and so cannot resume the upload. If it cannot be cancelled,
        // it expires.
        let _ = run(&lane, &call, move |team, by| team.uploads().cancel(by, &id)).await;
    }
    Ok(located(&stored?))
}

/// Starts an upload, which consists of `parts` if there are some, and returns its id. A repeated request gets
/// the id of the first one.
async fn start(
    lane: &Lane,
    call: &Arc<ApiCall>,
    new: NewUpload,
    parts: Vec<String>,
) -> Result<Arc<str>, Failure> {
    let call = call.clone();
    let started = lane.change(move || {
        let by = call.by()?;
        call.team.access().check(by, &new.project, ProjectAction::Write)?;
        let prepare = || match &parts[..] {
            [] => call.team.uploads().start(by, new.clone()),
            parts => call.team.uploads().concatenate(by, new.clone(), parts),
        };
        create::create(&call, prepare, |upload| Reply::json(StatusCode::CREATED, &upload.id()))
    });
    let id = started.await?.value()?;
    Ok(id.as_str().unwrap_or_default().into())
}

async fn append_bytes(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let offset = number(&streamed.headers, UPLOAD_OFFSET)?;
    let offset = offset.ok_or_else(|| Failure::invalid(UPLOAD_OFFSET, "missing"))?;
    let checksum = Checksum::from_headers(&streamed.headers)?;
    let StreamedCall { call, headers, body, lane, append_locks, .. } = streamed;
    let id: Arc<str> = call.param("id").into();
    let append_lock = lock_upload(&lane, &call, &append_locks).await?;
    let own = id.clone();
    let status = run(&lane, &call, move |team, by| team.uploads().status(by, &own)).await?;
    // A joined file accepts no bytes at all, which is another refusal.
    if status.received_bytes != offset && status.upload.parts.is_empty() {
        let what = format!("{UPLOAD_OFFSET}: expected {}", status.received_bytes);
        return Err(Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, what));
    }
    let left_bytes = status.upload.size_bytes.saturating_sub(offset);
    let body = BodyReader::new(&headers, body, BYTES, to_usize(left_bytes))?;
    let appended = AppendRequest { call, lane, id, body, frame: Bytes::new(), append_lock };
    let status = appended.store(offset, checksum).await?;
    Ok(with_offset(StatusCode::NO_CONTENT, &status))
}

async fn read_offset(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let StreamedCall { call, lane, append_locks, .. } = streamed;
    let _lock = lock_upload(&lane, &call, &append_locks).await?;
    // If all bytes have arrived, the client considers the file as stored. So it has to be published first.
    let own = call.clone();
    let status = run(&lane, &call, move |team, by| team.uploads().finish(by, own.param("id"))).await?;
    let mut response = with_offset(StatusCode::OK, &status);
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let upload = &status.upload;
    headers.insert(UPLOAD_LENGTH, upload.size_bytes.into());
    if let Some(metadata) = &upload.metadata {
        headers.insert(UPLOAD_METADATA, value(metadata));
    }
    if upload.is_part {
        headers.insert(UPLOAD_CONCAT, HeaderValue::from_static("partial"));
    } else if !upload.parts.is_empty() {
        let parts: Vec<String> = upload.parts.iter().map(|id| address(id)).collect();
        headers.insert(UPLOAD_CONCAT, value(&format!("final;{}", parts.join(" "))));
    }
    Ok(response)
}

async fn cancel_upload(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let StreamedCall { call, lane, append_locks, .. } = streamed;
    let _lock = lock_upload(&lane, &call, &append_locks).await?;
    let own = call.clone();
    run(&lane, &call, move |team, by| team.uploads().cancel(by, own.param("id"))).await?;
    Ok(answer::empty(StatusCode::NO_CONTENT))
}

impl AppendRequest {
    /// Stores the body from `offset` on, and publishes the file once it is complete.
    ///
    /// # Errors
    /// 460 if the body has another hash than `checksum`, and 400 if the connection breaks; errors of
    /// [`Intake::take`] and [`larder_team::Uploads::finish`].
    async fn store(mut self, mut offset: u64, checksum: Option<Checksum>) -> Result<UploadStatus, Failure> {
        // Only a whole body can be checked.
        let length_max = if checksum.is_some() { u64::MAX } else { PIECE_BYTES };
        let function = checksum.as_ref().map(|checksum| checksum.function);
        loop {
            let id = self.id.clone();
            let piece =
                run(&self.lane, &self.call, move |team, by| team.uploads().begin_piece(by, &id, offset));
            let piece = HashedPiece::new(piece.await?, function.as_slice());
            let mut intake = Intake::new(&self.lane, piece);
            let end = match self.fill(&mut intake, length_max).await? {
                End::Broken(failure) if checksum.is_some() => return Err(failure),
                end => end,
            };
            let arrived = intake.end().await?;
            let hash = checksum.as_ref().map(|checksum| checksum.hash.clone());
            let id = self.id.clone();
            let stored = run(&self.lane, &self.call, move |team, by| {
                let Some(piece) = arrived.written()?.verified(hash.as_deref()) else { return Ok(None) };
                piece.store()?;
                team.uploads().finish(by, &id).map(Some)
            });
            let status = stored.await?.ok_or_else(mismatch)?;
            match end {
                End::Full => offset = status.received_bytes,
                End::BodyIsRead => return Ok(status),
                End::Broken(failure) => return Err(failure),
            }
        }
    }

    /// Moves bytes of the body into a piece of at most `left_bytes`.
    async fn fill(&mut self, intake: &mut Intake<HashedPiece>, mut left_bytes: u64) -> Result<End, Failure> {
        while left_bytes > 0 {
            if self.frame.is_empty() {
                let read = tokio::select! {
                    read = self.body.piece() => read,
                    () = self.append_lock.wait_for_newer() => Err(overtaken()),
                };
                match read {
                    Ok(Some(frame)) => self.frame = frame,
                    Ok(None) => return Ok(End::BodyIsRead),
                    Err(failure) => return Ok(End::Broken(failure)),
                }
            }
            let length = self.frame.len().min(to_usize(left_bytes));
            left_bytes -= length as u64;
            intake.take(self.frame.split_to(length)).await?;
        }
        Ok(End::Full)
    }
}

/// Ends the requests that append to the upload in the path, if the caller may do so.
async fn lock_upload(
    lane: &Lane,
    call: &Arc<ApiCall>,
    append_locks: &Arc<AppendLocks>,
) -> Result<AppendLock, Failure> {
    let own = call.clone();
    let status = run(lane, call, move |team, by| team.uploads().status(by, own.param("id"))).await?;
    if status.upload.piece_bytes > 0 || status.upload.is_numbered {
        let what = "this upload has numbered chunks, which tus does not know";
        return Err(Failure::new(StatusCode::NOT_FOUND, ErrorKind::NotFound, what));
    }
    Ok(append_locks.take(call.param("id")).await?)
}

/// Runs `work` to its end, also if the client leaves.
async fn detach<W>(work: W) -> Result<Response<Body>, Failure>
where
    W: Future<Output = Result<Response<Body>, Failure>> + Send + 'static,
{
    let ended = tokio::spawn(work.in_current_span()).await;
    ended.unwrap_or_else(|_| Err(Error::internal("the task that handled this request panicked").into()))
}

/// Adds the version of the protocol to an answer.
async fn with_version(
    answer: impl Future<Output = Result<Response<Body>, Failure>>,
) -> Result<Response<Body>, Failure> {
    match answer.await {
        Ok(mut response) => {
            response.headers_mut().insert(TUS_RESUMABLE, value(VERSION));
            Ok(response)
        }
        Err(failure) => Err(failure.header(HeaderName::from_static(TUS_RESUMABLE), value(VERSION))),
    }
}

fn check_version(headers: &HeaderMap) -> Result<(), Failure> {
    if headers.get(TUS_RESUMABLE).is_some_and(|version| version == VERSION) {
        return Ok(());
    }
    let what = format!("Tus-Resumable: expected {VERSION}");
    let failure = Failure::new(StatusCode::PRECONDITION_FAILED, ErrorKind::Unsupported, what);
    Err(failure.header(HeaderName::from_static(TUS_VERSION), value(VERSION)))
}

/// Returns the answer to a creation.
fn located(status: &UploadStatus) -> Response<Body> {
    let mut response = with_offset(StatusCode::CREATED, status);
    response.headers_mut().insert(header::LOCATION, value(&address(&status.upload.id())));
    response
}

/// Returns the URL path of an upload.
fn address(id: &str) -> String {
    format!("/api/tus/{id}")
}

fn with_offset(code: StatusCode, status: &UploadStatus) -> Response<Body> {
    let mut response = answer::empty(code);
    let headers = response.headers_mut();
    headers.insert(UPLOAD_OFFSET, status.received_bytes.into());
    if status.published().is_none() {
        headers.insert("upload-expires", value(&time::rfc9110(status.upload.until)));
    }
    response
}

fn overtaken() -> Failure {
    let what = "a newer request appends to this upload";
    Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, what)
}

fn mismatch() -> Failure {
    let status = StatusCode::from_u16(CHECKSUM_MISMATCH).expect("a status has three digits");
    Failure::new(status, ErrorKind::Invalid, "the bytes arrived with another hash").hint("send them again")
}

/// Returns the value of a header. `text` is ASCII: it came in a header, or is made of constants and ids.
fn value(text: &str) -> HeaderValue {
    HeaderValue::try_from(text).expect("the text is visible ASCII")
}
