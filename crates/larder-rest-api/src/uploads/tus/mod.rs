//! The tus 1.0 protocol: append-only resumable uploads, for applications and web pages that support
//! it. `request` parses its headers. Source: <https://tus.io/protocols/resumable-upload>
//!
//! If a connection breaks, the bytes received so far must be kept. A request that carries data is
//! therefore handled by a detached task, which stores the data even if the client has disconnected.

mod request;

#[cfg(fuzzing)]
pub(crate) use request::fuzz_check as fuzz_tus;

use super::hashing::HashedPart;
use super::{bytes_schema, run_blocking, to_usize};
use crate::append_locks::{AppendLock, AppendLocks};
use crate::call::ApiCall;
use crate::create;
use crate::endpoint::Media;
use crate::reply::Reply;
use crate::streamed::{PendingResponse, StreamedCall};
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use http_body::Body as _;
use larder_api_common::response::{self, BodyReader};
use larder_api_common::{Body, Failure};
use larder_core::{Error, ErrorKind, MAX_FILE_BYTES, percent};
use larder_http::{BodyWriter, UserQueue};
use larder_rest_proto::time;
use larder_services::{ProjectAction, UploadLayout, UploadSpec, UploadStatus};
use request::{
    Checksum, CreationRequest, UPLOAD_CONCAT, UPLOAD_LENGTH, UPLOAD_METADATA, UPLOAD_OFFSET, number,
};
use std::sync::Arc;
use tracing::Instrument;

const TUS_RESUMABLE: &str = "tus-resumable";
const TUS_VERSION: &str = "tus-version";
const VERSION: &str = "1.0.0";
const EXTENSIONS: &str =
    "creation,creation-with-upload,checksum,expiration,termination,concatenation";
/// The media type of appended data.
const OFFSET_MEDIA_TYPE: &str = "application/offset+octet-stream";
/// A body without a checksum is stored in parts of at most this size, so a server that is killed
/// loses at most one part.
const MAX_PART_BYTES: u64 = 32 << 20;
/// The tus status code for data that does not match the client's checksum.
const CHECKSUM_MISMATCH: u16 = 460;

/// The body types that the tus endpoints accept.
pub(crate) const MEDIA: &[Media] = &[(OFFSET_MEDIA_TYPE, bytes_schema)];

/// A request body that is being appended to an upload.
struct AppendRequest {
    call: Arc<ApiCall>,
    queue: UserQueue,
    /// The ID of the upload.
    id: Arc<str>,
    body: BodyReader,
    /// Bytes that have been read from the body and belong to the next part.
    frame: Bytes,
    append_lock: AppendLock,
}

/// Why a part ended.
enum PartEnd {
    Full,
    EndOfBody,
    /// The connection broke, the body is too large, or a newer request has taken over.
    Broken(Failure),
}

/// Handles OPTIONS: returns the supported version and extensions.
pub(crate) fn describe(_: StreamedCall) -> PendingResponse {
    Box::pin(async {
        let mut response = response::empty(StatusCode::NO_CONTENT);
        let headers = response.headers_mut();
        headers.insert(TUS_VERSION, header_value(VERSION));
        headers.insert("tus-extension", header_value(EXTENSIONS));
        headers.insert("tus-max-size", MAX_FILE_BYTES.into());
        headers.insert(
            "tus-checksum-algorithm",
            header_value(&request::hash_function_names()),
        );
        Ok(response)
    })
}

/// Handles POST: creates an upload, and stores its first bytes if the request has any.
pub(crate) fn create(streamed: StreamedCall) -> PendingResponse {
    Box::pin(with_version(detach(create_upload(streamed))))
}

/// Handles PATCH: appends to an upload. Receiving the last bytes publishes the file.
pub(crate) fn append(streamed: StreamedCall) -> PendingResponse {
    Box::pin(with_version(detach(append_bytes(streamed))))
}

/// Handles HEAD: returns the number of bytes received so far.
pub(crate) fn offset(streamed: StreamedCall) -> PendingResponse {
    Box::pin(with_version(read_offset(streamed)))
}

/// Handles DELETE: cancels an upload and discards its data.
pub(crate) fn terminate(streamed: StreamedCall) -> PendingResponse {
    Box::pin(with_version(cancel_upload(streamed)))
}

async fn create_upload(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let CreationRequest { spec, partial_ids } =
        CreationRequest::from_request(&streamed.headers, &streamed.call.query()?)?;
    let checksum = Checksum::from_headers(&streamed.headers)?;
    let StreamedCall {
        call,
        headers,
        body,
        queue,
        append_locks,
        ..
    } = streamed;

    // A concatenation of earlier uploads has no data of its own, so it is complete at once.
    if !partial_ids.is_empty() {
        let id = start(&queue, &call, spec, partial_ids).await?;
        let finished = run_blocking(&queue, &call, move |services, caller| {
            services.uploads().finish(caller, &id)
        });
        return Ok(created_response(&call, &finished.await?));
    }

    let body = if body.is_end_stream() {
        None
    } else {
        let limit = to_usize(spec.size_bytes);
        Some(BodyReader::new(&headers, body, OFFSET_MEDIA_TYPE, limit)?)
    };

    let id = start(&queue, &call, spec, partial_ids).await?;
    let append_lock = append_locks.acquire(&id).await?;
    let upload_id = id.clone();
    // Try to publish right away, because an empty file is already complete.
    let status = run_blocking(&queue, &call, move |services, caller| {
        services.uploads().finish(caller, &upload_id)
    })
    .await;

    let stored = match (status, body) {
        (Ok(status), Some(body)) if status.received_bytes == 0 && status.published().is_none() => {
            let request = AppendRequest {
                call: call.clone(),
                queue: queue.clone(),
                id: id.clone(),
                body,
                frame: Bytes::new(),
                append_lock,
            };
            request.store(0, checksum).await
        }
        // There is nothing to store, or this is a retry and the original request has already stored
        // some data. The client resumes from the offset in the response.
        (Ok(status), _) => Ok(status),
        (Err(failure), _) => Err(failure),
    };

    if stored.is_err() && call.idempotent.is_none() {
        // Without an Idempotency-Key, the client has no way to learn the upload's URL, so cancel
        // the upload. If canceling fails, the upload expires eventually.
        let _ = run_blocking(&queue, &call, move |services, caller| {
            services.uploads().cancel(caller, &id)
        })
        .await;
    }
    Ok(created_response(&call, &stored?))
}

/// Starts an upload and returns its ID. If any partial uploads are given, the new upload is their
/// concatenation. A retried request gets the original ID.
async fn start(
    queue: &UserQueue,
    call: &Arc<ApiCall>,
    spec: UploadSpec,
    partial_ids: Vec<String>,
) -> Result<Arc<str>, Failure> {
    let call = call.clone();
    let started = queue.call_checked(move || {
        let caller = call.require_caller()?;
        let is_guest = caller.link().is_some();
        if !is_guest {
            call.services
                .access()
                .check(caller, &spec.project, ProjectAction::Write)?;
        }

        let prepare = || match &partial_ids[..] {
            [] => call.services.uploads().start(caller, spec.clone()),
            partial_ids => call
                .services
                .uploads()
                .concatenate(caller, spec.clone(), partial_ids),
        };
        create::create(&call, prepare, |upload| {
            Reply::json(StatusCode::CREATED, &upload.id())
        })
    });

    let id = started.await?.value()?;
    Ok(id.as_str().unwrap_or_default().into())
}

async fn append_bytes(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let offset = number(&streamed.headers, UPLOAD_OFFSET)?;
    let offset = offset.ok_or_else(|| Failure::invalid(UPLOAD_OFFSET, "missing"))?;
    let checksum = Checksum::from_headers(&streamed.headers)?;
    let StreamedCall {
        call,
        headers,
        body,
        queue,
        append_locks,
        ..
    } = streamed;

    let id: Arc<str> = call.param("id").into();
    let append_lock = lock_upload(&queue, &call, &append_locks).await?;
    let upload_id = id.clone();
    let status = run_blocking(&queue, &call, move |services, caller| {
        services.uploads().status(caller, &upload_id)
    })
    .await?;
    // The client must continue where the stored data ends. A concatenation accepts no data at all,
    // so its request is rejected later with a more specific error.
    let is_concatenation = !status.upload.partial_ids.is_empty();
    if status.received_bytes != offset && !is_concatenation {
        let message = format!("{UPLOAD_OFFSET}: expected {}", status.received_bytes);
        return Err(Failure::new(
            StatusCode::CONFLICT,
            ErrorKind::Conflict,
            message,
        ));
    }

    let remaining_bytes = status.upload.size_bytes.saturating_sub(offset);
    let body = BodyReader::new(&headers, body, OFFSET_MEDIA_TYPE, to_usize(remaining_bytes))?;
    let request = AppendRequest {
        call,
        queue,
        id,
        body,
        frame: Bytes::new(),
        append_lock,
    };
    let status = request.store(offset, checksum).await?;
    Ok(offset_response(StatusCode::NO_CONTENT, &status))
}

async fn read_offset(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let StreamedCall {
        call,
        queue,
        append_locks,
        ..
    } = streamed;
    let _lock = lock_upload(&queue, &call, &append_locks).await?;

    // Publish the file first if it is complete, because a client that sees the final offset assumes
    // that the file is stored.
    let shared_call = call.clone();
    let status = run_blocking(&queue, &call, move |services, caller| {
        services.uploads().finish(caller, shared_call.param("id"))
    })
    .await?;

    let mut response = offset_response(StatusCode::OK, &status);
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let upload = &status.upload;
    headers.insert(UPLOAD_LENGTH, upload.size_bytes.into());
    if let Some(metadata) = &upload.metadata {
        headers.insert(UPLOAD_METADATA, header_value(metadata));
    }

    if upload.is_partial {
        headers.insert(UPLOAD_CONCAT, HeaderValue::from_static("partial"));
    } else if !upload.partial_ids.is_empty() {
        let partial_paths: Vec<String> = upload
            .partial_ids
            .iter()
            .map(|id| upload_path(&call, id))
            .collect();
        headers.insert(
            UPLOAD_CONCAT,
            header_value(&format!("final;{}", partial_paths.join(" "))),
        );
    }
    Ok(response)
}

async fn cancel_upload(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    check_version(&streamed.headers)?;
    let StreamedCall {
        call,
        queue,
        append_locks,
        ..
    } = streamed;
    let _lock = lock_upload(&queue, &call, &append_locks).await?;
    let shared_call = call.clone();
    run_blocking(&queue, &call, move |services, caller| {
        services.uploads().cancel(caller, shared_call.param("id"))
    })
    .await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

impl AppendRequest {
    /// Stores the body starting at `offset`, and publishes the file once it is complete.
    ///
    /// # Errors
    /// 460 if the body does not match `checksum`, and 400 if the connection breaks. Also errors
    /// from [`BodyWriter::push`] and [`larder_services::Uploads::finish`].
    async fn store(
        mut self,
        mut offset: u64,
        checksum: Option<Checksum>,
    ) -> Result<UploadStatus, Failure> {
        // A checksum covers the whole body, so do not split the body into parts in that case.
        let max_length = if checksum.is_some() {
            u64::MAX
        } else {
            MAX_PART_BYTES
        };
        let function = checksum.as_ref().map(|checksum| checksum.function);

        loop {
            let id = self.id.clone();
            let part = run_blocking(&self.queue, &self.call, move |services, caller| {
                services.uploads().begin_part(caller, &id, offset)
            });
            let part = HashedPart::new(part.await?, function.as_slice());
            let mut writer = BodyWriter::new(&self.queue, part);
            let end = match self.fill(&mut writer, max_length).await? {
                // An incomplete body cannot be verified, so none of it is stored.
                PartEnd::Broken(failure) if checksum.is_some() => return Err(failure),
                end => end,
            };
            let received = writer.finish().await?;

            let hash = checksum.as_ref().map(|checksum| checksum.hash.clone());
            let id = self.id.clone();
            let stored = run_blocking(&self.queue, &self.call, move |services, caller| {
                let Some(part) = received.into_sink()?.verify(hash.as_deref()) else {
                    return Ok(None);
                };
                part.store()?;
                // `finish` only publishes the file if all of its bytes have arrived.
                services.uploads().finish(caller, &id).map(Some)
            });
            let status = stored.await?.ok_or_else(checksum_mismatch_error)?;

            match end {
                PartEnd::Full => offset = status.received_bytes,
                PartEnd::EndOfBody => return Ok(status),
                PartEnd::Broken(failure) => return Err(failure),
            }
        }
    }

    /// Moves up to `remaining_bytes` from the body into the current part.
    async fn fill(
        &mut self,
        writer: &mut BodyWriter<HashedPart>,
        mut remaining_bytes: u64,
    ) -> Result<PartEnd, Failure> {
        while remaining_bytes > 0 {
            if self.frame.is_empty() {
                let read = tokio::select! {
                    read = self.body.next_part() => read,
                    () = self.append_lock.wait_for_newer() => Err(preempted()),
                };
                match read {
                    Ok(Some(frame)) => self.frame = frame,
                    Ok(None) => return Ok(PartEnd::EndOfBody),
                    Err(failure) => return Ok(PartEnd::Broken(failure)),
                }
            }
            let length = self.frame.len().min(to_usize(remaining_bytes));
            remaining_bytes -= length as u64;
            writer.push(self.frame.split_to(length)).await?;
        }
        Ok(PartEnd::Full)
    }
}

/// Checks that the caller may use the upload in the path, and acquires its append lock, preempting
/// other requests.
async fn lock_upload(
    queue: &UserQueue,
    call: &Arc<ApiCall>,
    append_locks: &Arc<AppendLocks>,
) -> Result<AppendLock, Failure> {
    let shared_call = call.clone();
    let status = run_blocking(queue, call, move |services, caller| {
        services.uploads().status(caller, shared_call.param("id"))
    })
    .await?;
    if status.upload.layout != UploadLayout::Sequential {
        let message = "this upload has numbered chunks, which tus does not support";
        return Err(Failure::new(
            StatusCode::NOT_FOUND,
            ErrorKind::NotFound,
            message,
        ));
    }
    Ok(append_locks.acquire(call.param("id")).await?)
}

/// Runs `work` to completion, even if the client disconnects.
async fn detach<W>(work: W) -> Result<Response<Body>, Failure>
where
    W: Future<Output = Result<Response<Body>, Failure>> + Send + 'static,
{
    let result = tokio::spawn(work.in_current_span()).await;
    result.unwrap_or_else(|_| {
        Err(Error::internal("the task that handled this request panicked").into())
    })
}

/// Adds the `Tus-Resumable` header to a response.
async fn with_version(
    handler: impl Future<Output = Result<Response<Body>, Failure>>,
) -> Result<Response<Body>, Failure> {
    match handler.await {
        Ok(mut response) => {
            response
                .headers_mut()
                .insert(TUS_RESUMABLE, header_value(VERSION));
            Ok(response)
        }
        Err(failure) => Err(failure.header(
            HeaderName::from_static(TUS_RESUMABLE),
            header_value(VERSION),
        )),
    }
}

fn check_version(headers: &HeaderMap) -> Result<(), Failure> {
    if headers
        .get(TUS_RESUMABLE)
        .is_some_and(|version| version == VERSION)
    {
        return Ok(());
    }
    let message = format!("Tus-Resumable: expected {VERSION}");
    let failure = Failure::new(
        StatusCode::PRECONDITION_FAILED,
        ErrorKind::Unsupported,
        message,
    );
    Err(failure.header(HeaderName::from_static(TUS_VERSION), header_value(VERSION)))
}

/// Returns the response to a creation request.
fn created_response(call: &ApiCall, status: &UploadStatus) -> Response<Body> {
    let mut response = offset_response(StatusCode::CREATED, status);
    response.headers_mut().insert(
        header::LOCATION,
        header_value(&upload_path(call, &status.upload.id())),
    );
    response
}

/// Returns the URL path of an upload.
fn upload_path(call: &ApiCall, id: &str) -> String {
    match call.param("token") {
        "" => format!("/api/tus/{id}"),
        token => format!("/api/guest/{}/tus/{id}", percent::encoded(token)),
    }
}

fn offset_response(code: StatusCode, status: &UploadStatus) -> Response<Body> {
    let mut response = response::empty(code);
    let headers = response.headers_mut();
    headers.insert(UPLOAD_OFFSET, status.received_bytes.into());
    if status.published().is_none() {
        headers.insert(
            "upload-expires",
            header_value(&time::rfc9110(status.upload.expires_at)),
        );
    }
    response
}

fn preempted() -> Failure {
    let message = "a newer request is appending to this upload";
    Failure::new(StatusCode::CONFLICT, ErrorKind::Conflict, message)
}

fn checksum_mismatch_error() -> Failure {
    let status = StatusCode::from_u16(CHECKSUM_MISMATCH).expect("a status has three digits");
    Failure::new(
        status,
        ErrorKind::Invalid,
        "the data does not match its checksum",
    )
    .hint("send the data again")
}

/// Converts `text` to a header value. The text is always ASCII, because it came from a header or
/// consists of constants and IDs.
fn header_value(text: &str) -> HeaderValue {
    HeaderValue::try_from(text).expect("the text is visible ASCII")
}
