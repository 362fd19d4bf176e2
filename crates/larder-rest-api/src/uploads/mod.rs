//! Resumable uploads. A file is sent in equally sized parts, which the API calls chunks, in any
//! order and over several connections.
//!
//! - This file starts, reports on, resumes and cancels uploads. `chunk` receives a chunk, and
//!   `unfinished` lists unfinished uploads.
//! - `tus` receives files from tus clients, which send the bytes in order.
//! - `numbered` receives the numbered parts that Nextcloud clients send. Their requests are handled
//!   by `larder-server`.
//! - `hashing` hashes incoming data, and `multipart` parses forms.

pub(super) mod chunk;
mod hashing;
mod multipart;
mod numbered;
pub(super) mod tus;
pub(super) mod unfinished;

#[cfg(fuzzing)]
pub(crate) use multipart::fuzz_check as fuzz_multipart;

pub use multipart::{FormEvent, Multipart};
pub use numbered::{IncomingPart, receive_part};

use super::call::ApiCall;
use super::create::create;
use super::endpoint::Schemas;
use super::reply::{HandlerResult, Reply};
use http::StatusCode;
use larder_api_common::Failure;
use larder_core::{Error, ErrorKind, MAX_FILE_BYTES, Result};
use larder_http::UserQueue;
use larder_policy::transfer::precise_percent_of;
use larder_rest_proto::{
    ChunkRange, NewUpload, PublishedFile, ResumedUpload, StartedUpload, UploadProgress, time, words,
};
use larder_services::{Caller, HOME, PartLayout, ProjectAction, Services, Upload, UploadStatus};
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::Arc;
use utoipa::ToSchema;

/// Maximum number of missing chunk ranges per response.
const MAX_MISSING_RANGES: usize = 1000;

/// A request to resume an upload.
#[derive(Deserialize, ToSchema)]
pub(crate) struct UploadResumption {
    /// The `resume_token` returned when the upload was started. Optional, but checked if given.
    resume_token: Option<String>,
    /// The version of the file that the upload should now replace. Use 0 if the file must not
    /// exist, and null to accept any version.
    #[serde(default, deserialize_with = "words::given")]
    #[schema(value_type = Option<u64>)]
    if_version: Option<Option<u64>>,
}

/// Starts an upload, or returns the existing one if the same client has already started uploading
/// the same file. An empty file is published immediately.
pub(crate) fn start(call: &ApiCall) -> HandlerResult {
    let request: NewUpload = call.json()?;
    if request.file_name.is_empty() {
        return Err(Failure::invalid("file_name", "missing"));
    }
    check_size(request.total_size)?;
    let mtime = time::parse_optional("modified_at", request.modified_at.as_deref())?;
    let spec = larder_services::UploadSpec {
        project: request.project.unwrap_or_else(|| HOME.to_owned()),
        path: join_path(&request.file_path, &request.file_name),
        parent: None,
        size_bytes: request.total_size,
        layout: PartLayout::Fixed(request.chunk_size),
        hash: request.file_hash,
        if_version: request.if_version,
        mtime,
        device: request.device_id,
        metadata: None,
        is_partial: request.publish == Some(false),
    };

    let caller = call.require_caller()?;
    call.services
        .access()
        .check(caller, &spec.project, ProjectAction::Write)?;
    let reply = create(
        call,
        || call.services.uploads().start(caller, spec.clone()),
        |upload| Reply::json(StatusCode::CREATED, &describe_started(upload)),
    )?;

    if spec.size_bytes == 0 {
        // Take the ID from the reply, because for a retried request `create` only has the stored
        // reply, not the upload.
        let response = reply.clone().value()?;
        let id = response["upload_id"].as_str().unwrap_or_default();
        if let Err(error) = call.services.uploads().finish(caller, id) {
            // Cancel the upload, because without an Idempotency-Key the client has no way to learn
            // its ID. If canceling fails, the upload expires eventually.
            if call.idempotent.is_none() {
                let _ = call.services.uploads().cancel(caller, id);
            }
            return Err(error.into());
        }
    }
    Ok(reply)
}

/// Returns the progress of an upload.
pub(crate) fn progress(call: &ApiCall) -> HandlerResult {
    let status = call
        .services
        .uploads()
        .status(call.require_caller()?, call.param("id"))?;
    Ok(Reply::ok(&describe_progress(&status)))
}

/// Renews an upload and returns its missing chunks. If none are missing, retries publishing the
/// file, which a concurrent change may have prevented earlier.
pub(crate) fn resume(call: &ApiCall) -> HandlerResult {
    let request: UploadResumption = call.json()?;
    let services = &call.services;
    let caller = call.require_caller()?;
    let id = call.param("id");
    let secret = services.uploads().status(caller, id)?.upload.resume_token;
    if request.resume_token.is_some_and(|token| token != secret) {
        return Err(Error::denied("resume_token: it belongs to another upload").into());
    }

    services.uploads().renew(caller, id, request.if_version)?;
    let status = services.uploads().finish(caller, id)?;

    let missing = services
        .uploads()
        .missing_ranges(&status.upload, MAX_MISSING_RANGES)?;
    let missing_ranges: Vec<ChunkRange> = missing
        .into_iter()
        .map(|range| chunk_range(range, status.upload.layout.part_bytes()))
        .collect();
    let progress = describe_progress(&status);
    let resume_from_chunk = missing_ranges
        .first()
        .map_or(progress.total_chunks, |range| range.first);
    Ok(Reply::ok(&ResumedUpload {
        resume_from_chunk,
        missing_ranges,
        progress,
    }))
}

/// Cancels an upload, and removes its chunks.
pub(crate) fn cancel(call: &ApiCall) -> HandlerResult {
    call.services
        .uploads()
        .cancel(call.require_caller()?, call.param("id"))?;
    Ok(Reply::empty())
}

/// Describes an upload's progress. The description stays the same once the file is published,
/// because a client may retry its last chunk.
fn describe_progress(status: &UploadStatus) -> UploadProgress {
    let Upload {
        path,
        hash,
        size_bytes,
        expires_at,
        is_partial,
        ..
    } = &status.upload;
    let published = status.published();
    let file = match published {
        Some(file) if !is_partial => Some(PublishedFile {
            path: path.clone(),
            version: file.version,
            hash: hash.clone(),
        }),
        _ => None,
    };

    UploadProgress {
        id: status.upload.id(),
        completed_chunks: status.completed_parts(),
        total_chunks: status.part_count(),
        uploaded_bytes: status.received_bytes,
        total_size: *size_bytes,
        progress_percent: if published.is_some() {
            100.0
        } else {
            precise_percent_of(status.received_bytes, *size_bytes)
        },
        expires_at: time::rfc3339(*expires_at),
        completed: published.is_some(),
        file,
    }
}

fn describe_started(upload: &Upload) -> StartedUpload {
    StartedUpload {
        id: upload.id(),
        upload_id: upload.id(),
        chunk_size: upload.layout.part_bytes(),
        total_chunks: upload
            .size_bytes
            .div_ceil(upload.layout.part_bytes().max(1)),
        resume_token: upload.resume_token.clone(),
        expires_at: time::rfc3339(upload.expires_at),
    }
}

/// Returns the range of chunks that covers a byte range.
fn chunk_range(bytes: Range<u64>, chunk_bytes: u64) -> ChunkRange {
    let chunk_bytes = chunk_bytes.max(1);
    ChunkRange {
        first: bytes.start / chunk_bytes,
        last: bytes.end.saturating_sub(1) / chunk_bytes,
    }
}

/// Joins a folder and a file name. If the folder already ends in the name, it is returned as is,
/// because some clients send the file's full path as the folder.
fn join_path(folder: &str, name: &str) -> String {
    let is_full_path = folder.rsplit('/').next() == Some(name);
    // Redundant slashes are ignored later.
    if is_full_path {
        folder.to_owned()
    } else {
        format!("{folder}/{name}")
    }
}

/// Validates a file's size.
///
/// # Errors
/// 413 if it exceeds the maximum file size.
fn check_size(bytes: u64) -> Result<(), Failure> {
    if bytes <= MAX_FILE_BYTES {
        return Ok(());
    }
    let message = format!("file too large: expected at most {MAX_FILE_BYTES} bytes");
    Err(Failure::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        ErrorKind::TooLarge,
        message,
    ))
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Returns the schema for a raw binary body.
pub(crate) fn bytes_schema(_: &mut Schemas) -> Value {
    json!({ "type": "string", "format": "binary" })
}

/// Runs `job` on a blocking thread on behalf of the caller of `call`, provided that the caller
/// still has access.
///
/// # Errors
/// Errors from `job`, and `Denied` if the user or token has been removed.
async fn run_blocking<T: Send + 'static>(
    queue: &UserQueue,
    call: &Arc<ApiCall>,
    job: impl FnOnce(&Services, &Caller) -> Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let call = call.clone();
    queue
        .call_checked(move || Ok(job(&call.services, call.require_caller()?)?))
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_or_full_path_resolves_to_the_file() {
        for (folder, name, path) in [
            ("", "a", "/a"),
            ("x/y", "a", "x/y/a"),
            ("x/a", "a", "x/a"),
            ("a", "a", "a"),
            ("a/", "a", "a//a"),
            ("x", "../a", "x/../a"),
        ] {
            assert_eq!(join_path(folder, name), path, "{folder:?} {name:?}");
        }
    }

    #[test]
    fn byte_ranges_map_to_chunk_ranges() {
        assert_eq!(chunk_range(0..1, 5), ChunkRange { first: 0, last: 0 });
        assert_eq!(chunk_range(10..21, 5), ChunkRange { first: 2, last: 4 });
    }
}
