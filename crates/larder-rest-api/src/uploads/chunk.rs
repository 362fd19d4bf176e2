//! Receives one part of an upload, which the API calls a chunk, either as a multipart form field or
//! as the raw body.
//!
//! A chunk is only stored if it has the expected length and hash. Otherwise the client has to send
//! it again.

use super::hashing::{HashFunction, HashedPart};
use super::multipart::{FORM, FormEvent, Multipart};
use super::{bytes_schema, describe_progress, run_blocking, to_usize};
use crate::endpoint::{Media, Schemas};
use crate::reply::Reply;
use crate::streamed::{PendingResponse, StreamedCall};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{self, HeaderMap};
use http::{Response, StatusCode};
use larder_api_common::response::{self, BodyReader};
use larder_api_common::{Body, Failure, Incoming};
use larder_core::{Error, ErrorKind};
use larder_http::BodyWriter;
use larder_rest_proto::UploadProgress;
use larder_services::{Upload, UploadLayout};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

/// Maximum size of a form, excluding the chunk itself.
const MAX_FORM_OVERHEAD_BYTES: u64 = 64 << 10;
/// The names of the form's fields.
const CHUNK_FILE: &str = "chunk_file";
const CHUNK_HASH: &str = "chunk_hash";
/// Maximum length of a hash, in hex digits.
const HASH_DIGITS: usize = 64;
/// The header that carries the hash of a body. Source: RFC 9530 § 2.
const CONTENT_DIGEST: &str = "content-digest";

/// The body types that the chunk endpoint accepts.
pub(crate) const MEDIA: &[Media] = &[(FORM, form_schema), (response::BYTES, bytes_schema)];

/// The state of an upload after a chunk has been stored.
#[derive(Serialize, ToSchema)]
pub(crate) struct ReceivedChunk {
    chunk_number: u64,
    #[serde(flatten)]
    progress: UploadProgress,
}

/// A chunk that is being received.
struct IncomingChunk {
    number: u64,
    /// The expected length.
    length_bytes: u64,
    writer: BodyWriter<HashedPart>,
    /// The expected hash, if the client sent one.
    hash: Option<Vec<u8>>,
}

/// Stores a chunk. Storing the last missing chunk publishes the file.
pub(crate) fn receive(streamed: StreamedCall) -> PendingResponse {
    Box::pin(receive_chunk(streamed))
}

async fn receive_chunk(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    let StreamedCall {
        call,
        headers,
        body,
        queue,
        ..
    } = streamed;
    let id = call.param("id").to_owned();
    let number = call.param("number");
    let has_only_digits = number.bytes().all(|byte| byte.is_ascii_digit());
    let number: u64 = match number.parse() {
        Ok(number) if has_only_digits => number,
        _ => return Err(Failure::invalid("number", "expected a chunk number")),
    };

    let status_id = id.clone();
    let upload = run_blocking(&queue, &call, move |services, caller| {
        Ok(services.uploads().status(caller, &status_id)?.upload)
    })
    .await?;
    let length_bytes = chunk_length(&upload, number)?;

    let form = form_parser(&headers)?;
    // Compute both hashes for a form, whose hash can be of either kind and can come after the
    // chunk.
    let (hash, functions): (_, &[HashFunction]) = match &form {
        Some(_) => (None, &[HashFunction::Sha256, HashFunction::Blake3]),
        None => match content_digest(&headers)? {
            None => (None, &[]),
            Some(hash) => (Some(hash), &[HashFunction::Sha256]),
        },
    };

    let upload_id = id.clone();
    let offset = number * upload.layout.part_bytes();
    let part_writer = run_blocking(&queue, &call, move |services, caller| {
        services.uploads().begin_part(caller, &upload_id, offset)
    })
    .await?;
    let writer = BodyWriter::new(&queue, HashedPart::new(part_writer, functions));
    let mut chunk = IncomingChunk {
        number,
        length_bytes,
        writer,
        hash,
    };
    match form {
        Some(form) => chunk.read_form(&headers, body, form).await?,
        None => chunk.read_bytes(&headers, body).await?,
    }
    if chunk.writer.received_bytes() != length_bytes {
        return Err(chunk.wrong_length_error());
    }

    let IncomingChunk { writer, hash, .. } = chunk;
    let received = writer.finish().await.map_err(store_failure)?;
    let stored = queue.call_checked(move || {
        let part = received.into_sink().map_err(store_failure)?;
        let Some(part_writer) = part.verify(hash.as_deref()) else {
            let error = Error::invalid("the chunk does not match its hash");
            return Err(store_failure(error.with_hint("send the chunk again")));
        };
        part_writer.store().map_err(store_failure)?;

        // `finish` only publishes the file if no chunk is missing.
        let status = call
            .services
            .uploads()
            .finish(call.require_caller()?, &id)?;
        Ok::<_, Failure>(describe_progress(&status))
    });

    let progress = stored.await?;
    Ok(Reply::ok(&ReceivedChunk {
        chunk_number: number,
        progress,
    })
    .into_response())
}

impl IncomingChunk {
    /// Reads a body that consists of just the chunk.
    async fn read_bytes(&mut self, headers: &HeaderMap, body: Incoming) -> Result<(), Failure> {
        let mut body =
            BodyReader::new(headers, body, response::BYTES, to_usize(self.length_bytes))?;
        while let Some(bytes) = body.next_part().await? {
            self.writer.push(bytes).await.map_err(store_failure)?;
        }
        Ok(())
    }

    /// Reads a form with the chunk and its hash.
    async fn read_form(
        &mut self,
        headers: &HeaderMap,
        body: Incoming,
        mut form: Multipart,
    ) -> Result<(), Failure> {
        let limit = to_usize(self.length_bytes.saturating_add(MAX_FORM_OVERHEAD_BYTES));
        let mut body = BodyReader::new(headers, body, FORM, limit)?;

        // The name of the form field that the next bytes belong to.
        let mut field = String::new();
        let mut hash: Option<Vec<u8>> = None;
        let mut has_chunk = false;
        while let Some(bytes) = body.next_part().await? {
            form.feed(&bytes);
            while let Some(event) = form.next()? {
                match event {
                    FormEvent::Part(name) => {
                        match name.as_str() {
                            CHUNK_HASH => hash = Some(Vec::new()),
                            CHUNK_FILE => has_chunk = true,
                            _ => {}
                        }
                        field = name;
                    }
                    FormEvent::Bytes(bytes) if field == CHUNK_FILE => self.push(bytes).await?,
                    FormEvent::Bytes(bytes) if field == CHUNK_HASH => {
                        let digits = hash.get_or_insert_default();
                        // Stop buffering a field that is already too long for a hash.
                        if digits.len() <= HASH_DIGITS {
                            digits.extend_from_slice(&bytes);
                        }
                    }
                    FormEvent::Bytes(_) => {}
                }
            }
        }

        if !form.is_complete() {
            return Err(Failure::invalid(
                "body",
                "the form ends in the middle of a part",
            ));
        }
        if !has_chunk {
            return Err(Failure::invalid(CHUNK_FILE, "missing"));
        }
        self.hash = hash.map(|digits| parse_hash(&digits)).transpose()?;
        Ok(())
    }

    async fn push(&mut self, bytes: Bytes) -> Result<(), Failure> {
        if self.writer.received_bytes() + bytes.len() as u64 > self.length_bytes {
            return Err(self.wrong_length_error());
        }
        self.writer.push(bytes).await.map_err(store_failure)
    }

    fn wrong_length_error(&self) -> Failure {
        let Self {
            number,
            length_bytes,
            ..
        } = self;
        Failure::invalid(
            "body",
            format_args!("expected the {length_bytes} bytes of chunk {number}"),
        )
    }
}

/// Converts an error from storing a chunk. Here, `Conflict` means that another request is sending
/// the same chunk, not that a precondition failed, so it gets 409 instead of 412.
fn store_failure(error: Error) -> Failure {
    let is_conflict = error.kind() == ErrorKind::Conflict;
    let failure = Failure::from(error);
    if is_conflict {
        failure.status(StatusCode::CONFLICT)
    } else {
        failure
    }
}

/// Returns the expected length of a chunk. An empty file has one empty chunk.
///
/// # Errors
/// 404 if the upload has no chunk with this number.
fn chunk_length(upload: &Upload, number: u64) -> Result<u64, Failure> {
    if let UploadLayout::Fixed(part_bytes) = upload.layout
        && let Some(offset) = number.checked_mul(part_bytes)
        && (offset < upload.size_bytes || number == 0)
    {
        return Ok((upload.size_bytes - offset).min(part_bytes));
    }

    let message = format!("the upload has no chunk {number}");
    Err(Failure::new(
        StatusCode::NOT_FOUND,
        ErrorKind::NotFound,
        message,
    ))
}

/// Returns a parser for the body if it is a multipart form, and `None` otherwise.
fn form_parser(headers: &HeaderMap) -> Result<Option<Multipart>, Failure> {
    let media = headers
        .get(header::CONTENT_TYPE)
        .and_then(|media| media.to_str().ok())
        .unwrap_or_default();
    let is_form = media
        .split(';')
        .next()
        .is_some_and(|media| media.trim().eq_ignore_ascii_case(FORM));
    if is_form {
        Ok(Some(Multipart::new(media)?))
    } else {
        Ok(None)
    }
}

/// Returns the SHA-256 hash in the Content-Digest header, such as `sha-256=:…:` with the hash in
/// base64. Sources: RFC 9530 § 2, RFC 9651 § 3.3.5.
pub(crate) fn content_digest(headers: &HeaderMap) -> Result<Option<Vec<u8>>, Failure> {
    if !headers.contains_key(CONTENT_DIGEST) {
        return Ok(None);
    }
    let values = headers
        .get_all(CONTENT_DIGEST)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let hash = values
        .flat_map(|value| value.split(','))
        .find_map(|member| {
            let (_, value) = member
                .split_once('=')
                .filter(|(name, _)| name.trim() == "sha-256")?;
            let text = value.trim().strip_prefix(':')?.strip_suffix(':')?;
            STANDARD.decode(text).ok()
        });
    hash.map(Some)
        .ok_or_else(|| Failure::invalid(CONTENT_DIGEST, "expected sha-256=:HASH: in base64"))
}

/// Parses a hash from hex digits.
fn parse_hash(digits: &[u8]) -> Result<Vec<u8>, Failure> {
    // This also parses a SHA-256 hash, which has the same length.
    let hash = blake3::Hash::from_hex(digits.trim_ascii());
    let invalid = |_| {
        let reason = format!("expected {HASH_DIGITS} hexadecimal digits of SHA-256 or BLAKE3");
        Failure::invalid(CHUNK_HASH, reason)
    };
    Ok(hash.map_err(invalid)?.as_bytes().to_vec())
}

fn form_schema(_: &mut Schemas) -> Value {
    let hash = "The SHA-256 or BLAKE3 hash of the chunk, in 64 hexadecimal digits";
    json!({
        "type": "object",
        "required": [CHUNK_FILE],
        "properties": {
            CHUNK_FILE: { "type": "string", "format": "binary" },
            CHUNK_HASH: { "type": "string", "description": hash },
        },
    })
}

/// Checks that parsing the hash of a chunk never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(value: &[u8]) {
    drop(parse_hash(value));
    let Ok(value) = http::HeaderValue::from_bytes(value) else {
        return;
    };
    let name = http::HeaderName::from_static(CONTENT_DIGEST);
    drop(content_digest(&HeaderMap::from_iter([(name, value)])));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn fuzzed_chunk_hashes_never_panic() {
        fuzz(&seeds("uploads/digest"), fuzz_check);
    }
}
