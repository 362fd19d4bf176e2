//! Uploads that can be resumed: files arrive in chunks of equal size, in any order, over several connections.
//!
//! - This file starts, shows, resumes and ends them. `chunk` receives a chunk, and `unfinished` lists them.
//! - `tus` receives files from clients of the tus protocol, which send the bytes in order.
//! - `numbered` receives the numbered pieces of Nextcloud clients, whose requests another crate answers.
//! - `sums` hashes what arrives, and `multipart` reads forms.

pub(super) mod chunk;
mod multipart;
mod numbered;
mod sums;
pub(super) mod tus;
pub(super) mod unfinished;

pub use multipart::{FormEvent, Multipart};
pub use numbered::{ArrivingPiece, receive_piece};

use super::call::ApiCall;
use super::create::create;
use super::endpoint::Schemas;
use super::reply::{Outcome, Reply};
use http::StatusCode;
use larder_api::Failure;
use larder_core::{Error, ErrorKind, FILE_MAX_BYTES, Result};
use larder_gate::Lane;
use larder_messages::{
    ChunkRange, NewUpload, PublishedFile, ResumedUpload, StartedUpload, UploadProgress, time, words,
};
use larder_policy::transfer::fine_percent_of;
use larder_team::{Caller, HOME, Pieces, ProjectAction, Team, Upload, UploadStatus};
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::Arc;
use utoipa::ToSchema;

/// The most ranges of missing chunks in an answer.
const RANGES_MAX: usize = 1000;

/// How to resume an upload.
#[derive(Deserialize, ToSchema)]
pub(crate) struct UploadResumption {
    /// The `resume_token` of the started upload. It is checked if it is given.
    resume_token: Option<String>,
    /// The version of the file that the upload now replaces; 0 if there must be none, null for any.
    #[serde(default, deserialize_with = "words::given")]
    #[schema(value_type = Option<u64>)]
    if_version: Option<Option<u64>>,
}

/// Starts an upload, or returns the one that the same client has started for the same file. An empty file is
/// published at once.
pub(crate) fn start(call: &ApiCall) -> Outcome {
    let request: NewUpload = call.json()?;
    if request.file_name.is_empty() {
        return Err(Failure::invalid("file_name", "missing"));
    }
    check_size(request.total_size)?;
    let mtime = request.modified_at.map(|at| time::parse("modified_at", &at)).transpose()?;
    let new = larder_team::NewUpload {
        project: request.project.unwrap_or_else(|| HOME.to_owned()),
        path: path_of(&request.file_path, &request.file_name),
        size_bytes: request.total_size,
        pieces: Pieces::Equal(request.chunk_size),
        hash: request.file_hash,
        if_version: request.if_version,
        mtime,
        device: request.device_id,
        metadata: None,
        is_part: request.publish == Some(false),
    };
    let by = call.by()?;
    call.team.access().check(by, &new.project, ProjectAction::Write)?;
    let reply = create(
        call,
        || call.team.uploads().start(by, new.clone()),
        |upload| Reply::json(StatusCode::CREATED, &started(upload)),
    )?;
    if new.size_bytes == 0 {
        let answer = reply.clone().value()?;
        let id = answer["upload_id"].as_str().unwrap_or_default();
        if let Err(error) = call.team.uploads().finish(by, id) {
            // Without an Idempotency-Key, a client cannot ask again for the id of this upload. If the upload
            // cannot be cancelled, it expires.
            if call.request.is_none() {
                let _ = call.team.uploads().cancel(by, id);
            }
            return Err(error.into());
        }
    }
    Ok(reply)
}

/// Returns the progress of an upload.
pub(crate) fn progress(call: &ApiCall) -> Outcome {
    let status = call.team.uploads().status(call.by()?, call.param("id"))?;
    Ok(Reply::ok(&progress_of(&status)))
}

/// Renews an upload, and returns the missing chunks. If there are none, publishes the file, which another
/// change may have prevented.
pub(crate) fn resume(call: &ApiCall) -> Outcome {
    let request: UploadResumption = call.json()?;
    let team = &call.team;
    let by = call.by()?;
    let id = call.param("id");
    let secret = team.uploads().status(by, id)?.upload.secret;
    if request.resume_token.is_some_and(|token| token != secret) {
        return Err(Error::denied("resume_token: it belongs to another upload").into());
    }
    team.uploads().extend(by, id, request.if_version)?;
    let status = team.uploads().finish(by, id)?;
    let missing = team.uploads().missing(&status.upload, RANGES_MAX)?;
    let missing_ranges: Vec<ChunkRange> =
        missing.into_iter().map(|range| chunks_of(range, status.upload.piece_bytes)).collect();
    let progress = progress_of(&status);
    let resume_from_chunk = missing_ranges.first().map_or(progress.total_chunks, |range| range.first);
    Ok(Reply::ok(&ResumedUpload { resume_from_chunk, missing_ranges, progress }))
}

/// Cancels an upload, and removes its chunks.
pub(crate) fn cancel(call: &ApiCall) -> Outcome {
    call.team.uploads().cancel(call.by()?, call.param("id"))?;
    Ok(Reply::empty())
}

/// Describes an upload. Nothing of it changes once the file is published, because a client may repeat its
/// last chunk.
fn progress_of(status: &UploadStatus) -> UploadProgress {
    let Upload { path, hash, size_bytes, until, is_part, .. } = &status.upload;
    let published = status.published();
    let file = published.filter(|_| !is_part).map(|file| PublishedFile {
        path: path.clone(),
        version: file.version,
        hash: hash.clone(),
    });
    UploadProgress {
        id: status.upload.id(),
        completed_chunks: status.completed_pieces(),
        total_chunks: status.piece_count(),
        uploaded_bytes: status.received_bytes,
        total_size: *size_bytes,
        progress_percent: if published.is_some() {
            100.0
        } else {
            fine_percent_of(status.received_bytes, *size_bytes)
        },
        expires_at: time::rfc3339(*until),
        completed: published.is_some(),
        file,
    }
}

fn started(upload: &Upload) -> StartedUpload {
    StartedUpload {
        id: upload.id(),
        upload_id: upload.id(),
        chunk_size: upload.piece_bytes,
        total_chunks: upload.size_bytes.div_ceil(upload.piece_bytes.max(1)),
        resume_token: upload.secret.clone(),
        expires_at: time::rfc3339(upload.until),
    }
}

/// Returns the chunks that contain a range of bytes.
fn chunks_of(bytes: Range<u64>, chunk_bytes: u64) -> ChunkRange {
    let chunk_bytes = chunk_bytes.max(1);
    ChunkRange { first: bytes.start / chunk_bytes, last: bytes.end.saturating_sub(1) / chunk_bytes }
}

/// Returns the path of a file. Some clients send it in place of the folder.
fn path_of(folder: &str, name: &str) -> String {
    let is_whole = folder.rsplit('/').next() == Some(name);
    // Further slashes have no meaning.
    if is_whole { folder.to_owned() } else { format!("{folder}/{name}") }
}

/// Checks the size of a file.
///
/// # Errors
/// 413 if no file can be so large.
fn check_size(bytes: u64) -> Result<(), Failure> {
    if bytes <= FILE_MAX_BYTES {
        return Ok(());
    }
    let what = format!("file too large: expected at most {FILE_MAX_BYTES} bytes");
    Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorKind::TooLarge, what))
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// Returns the schema of a body that has no structure.
pub(crate) fn bytes_schema(_: &mut Schemas) -> Value {
    json!({ "type": "string", "format": "binary" })
}

/// Runs `job` on a blocking thread for the caller of `call`, if that still has access.
///
/// # Errors
/// Errors of `job`; `Denied` if the user or the token was removed.
async fn run<T: Send + 'static>(
    lane: &Lane,
    call: &Arc<ApiCall>,
    job: impl FnOnce(&Team, &Caller) -> Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let call = call.clone();
    lane.change(move || Ok(job(&call.team, call.by()?)?)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_and_whole_paths_lead_to_the_file() {
        for (folder, name, path) in [
            ("", "a", "/a"),
            ("x/y", "a", "x/y/a"),
            ("x/a", "a", "x/a"),
            ("a", "a", "a"),
            ("a/", "a", "a//a"),
            ("x", "../a", "x/../a"),
        ] {
            assert_eq!(path_of(folder, name), path, "{folder:?} {name:?}");
        }
    }

    #[test]
    fn ranges_of_bytes_become_chunks() {
        assert_eq!(chunks_of(0..1, 5), ChunkRange { first: 0, last: 0 });
        assert_eq!(chunks_of(10..21, 5), ChunkRange { first: 2, last: 4 });
    }
}
