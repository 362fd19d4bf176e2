//! Receives a chunk of an upload: as a part of a form, or as the whole body.
//!
//! A chunk is stored only if it has the expected length and hash. Otherwise it has to be sent again.

use super::multipart::{FORM, FormEvent, Multipart};
use super::sums::{HashFunction, HashedPiece};
use super::{bytes_schema, progress_of, run, to_usize};
use crate::endpoint::{Media, Schemas};
use crate::reply::Reply;
use crate::streamed::{PendingAnswer, StreamedCall};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{self, HeaderMap};
use http::{Response, StatusCode};
use larder_api::answer::{self, BodyReader};
use larder_api::{Body, Failure, Incoming};
use larder_core::{Error, ErrorKind};
use larder_gate::Intake;
use larder_messages::UploadProgress;
use larder_team::{PieceWriter, Upload};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

/// The most bytes of a form besides the chunk.
const FORM_BYTES: u64 = 64 << 10;
/// The parts of the form.
const CHUNK_FILE: &str = "chunk_file";
const CHUNK_HASH: &str = "chunk_hash";
/// The longest hash, in hexadecimal digits.
const HASH_DIGITS: usize = 64;
/// The header with the hash of a body. Source: RFC 9530 § 2.
const CONTENT_DIGEST: &str = "content-digest";

/// The bodies that an endpoint for chunks reads.
pub(crate) const MEDIA: &[Media] = &[(FORM, form_schema), (answer::BYTES, bytes_schema)];

/// The state of an upload once a chunk is stored.
#[derive(Serialize, ToSchema)]
pub(crate) struct ReceivedChunk {
    chunk_number: u64,
    #[serde(flatten)]
    progress: UploadProgress,
}

/// A chunk that is arriving.
struct Chunk {
    number: u64,
    /// The length that it must have.
    length_bytes: u64,
    intake: Intake<HashedPiece>,
    /// The hash that it must have, if the client sent one.
    hash: Option<Vec<u8>>,
}

/// Stores a chunk. The last missing one publishes the file.
pub(crate) fn receive(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(receive_chunk(streamed))
}

async fn receive_chunk(streamed: StreamedCall) -> Result<Response<Body>, Failure> {
    let StreamedCall { call, headers, body, lane, .. } = streamed;
    let id = call.param("id").to_owned();
    let number = call.param("number");
    let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
    let number: Option<u64> = number.parse().ok().filter(|_| is_number);
    let number = number.ok_or_else(|| Failure::invalid("number", "expected the number of a chunk"))?;
    let seen = id.clone();
    let upload = run(&lane, &call, move |team, by| Ok(team.uploads().status(by, &seen)?.upload)).await?;
    let length_bytes = length_of(&upload, number)?;
    let form = form_of(&headers)?;
    // The hash in a form may be of either kind, and may come after the chunk.
    let (hash, functions): (_, &[HashFunction]) = match &form {
        Some(_) => (None, &[HashFunction::Sha256, HashFunction::Blake3]),
        None => match digest_of(&headers)? {
            None => (None, &[]),
            hash => (hash, &[HashFunction::Sha256]),
        },
    };
    let own = id.clone();
    let offset = number * upload.piece_bytes;
    let piece = run(&lane, &call, move |team, by| team.uploads().begin_piece(by, &own, offset)).await?;
    let intake = Intake::new(&lane, HashedPiece::new(piece, functions));
    let mut chunk = Chunk { number, length_bytes, intake, hash };
    match form {
        Some(form) => chunk.read_form(&headers, body, form).await?,
        None => chunk.read_bytes(&headers, body).await?,
    }
    if chunk.intake.received_bytes() != length_bytes {
        return Err(chunk.wrong_length());
    }
    let Chunk { intake, hash, .. } = chunk;
    let arrived = intake.end().await.map_err(not_stored)?;
    let stored = lane.change(move || {
        let wrong = || Error::invalid("the chunk arrived with another hash").advise("send the chunk again");
        let piece = arrived.written().and_then(|piece| piece.verified(hash.as_deref()).ok_or_else(wrong));
        piece.and_then(PieceWriter::store).map_err(not_stored)?;
        let status = call.team.uploads().finish(call.by()?, &id)?;
        Ok::<_, Failure>(progress_of(&status))
    });
    let progress = stored.await?;
    Ok(Reply::ok(&ReceivedChunk { chunk_number: number, progress }).into_response())
}

impl Chunk {
    /// Reads a body that is the chunk.
    async fn read_bytes(&mut self, headers: &HeaderMap, body: Incoming) -> Result<(), Failure> {
        let mut body = BodyReader::new(headers, body, answer::BYTES, to_usize(self.length_bytes))?;
        while let Some(bytes) = body.piece().await? {
            self.intake.take(bytes).await.map_err(not_stored)?;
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
        let limit = to_usize(self.length_bytes.saturating_add(FORM_BYTES));
        let mut body = BodyReader::new(headers, body, FORM, limit)?;
        let mut part = String::new();
        let mut hash: Option<Vec<u8>> = None;
        let mut has_chunk = false;
        while let Some(bytes) = body.piece().await? {
            form.add(&bytes);
            while let Some(event) = form.next()? {
                match event {
                    FormEvent::Part(name) => {
                        if name == CHUNK_HASH {
                            hash = Some(Vec::new());
                        }
                        has_chunk |= name == CHUNK_FILE;
                        part = name;
                    }
                    FormEvent::Bytes(bytes) if part == CHUNK_FILE => self.take(bytes).await?,
                    FormEvent::Bytes(bytes) if part == CHUNK_HASH => {
                        let digits = hash.get_or_insert_default();
                        if digits.len() <= HASH_DIGITS {
                            digits.extend_from_slice(&bytes);
                        }
                    }
                    FormEvent::Bytes(_) => {}
                }
            }
        }
        if !form.is_complete() {
            return Err(Failure::invalid("body", "the form ends within a part"));
        }
        if !has_chunk {
            return Err(Failure::invalid(CHUNK_FILE, "missing"));
        }
        self.hash = hash.map(|digits| hash_of(&digits)).transpose()?;
        Ok(())
    }

    async fn take(&mut self, bytes: Bytes) -> Result<(), Failure> {
        if self.intake.received_bytes() + bytes.len() as u64 > self.length_bytes {
            return Err(self.wrong_length());
        }
        self.intake.take(bytes).await.map_err(not_stored)
    }

    fn wrong_length(&self) -> Failure {
        let Self { number, length_bytes, .. } = self;
        Failure::invalid("body", format_args!("expected the {length_bytes} bytes of chunk {number}"))
    }
}

/// Maps the error of a chunk. A `Conflict` is one with another request for the same chunk, and not with a
/// precondition: 409 instead of 412.
fn not_stored(error: Error) -> Failure {
    let is_conflict = error.kind() == ErrorKind::Conflict;
    let failure = Failure::from(error);
    if is_conflict { failure.status(StatusCode::CONFLICT) } else { failure }
}

/// Returns the length of a chunk.
///
/// # Errors
/// 404 for a number that the upload does not have. An empty file has one empty chunk.
fn length_of(upload: &Upload, number: u64) -> Result<u64, Failure> {
    let Upload { size_bytes, piece_bytes, .. } = upload;
    let offset = number.checked_mul(*piece_bytes).filter(|offset| offset < size_bytes || number == 0);
    let offset = offset.filter(|_| *piece_bytes > 0);
    let missing = || {
        let what = format!("the upload has no chunk {number}");
        Failure::new(StatusCode::NOT_FOUND, ErrorKind::NotFound, what)
    };
    Ok((size_bytes - offset.ok_or_else(missing)?).min(*piece_bytes))
}

/// Returns a reader for the form that the body is, or `None` for another body.
fn form_of(headers: &HeaderMap) -> Result<Option<Multipart>, Failure> {
    let media = headers.get(header::CONTENT_TYPE).and_then(|media| media.to_str().ok()).unwrap_or_default();
    let is_form = media.split(';').next().is_some_and(|media| media.trim().eq_ignore_ascii_case(FORM));
    if is_form { Ok(Some(Multipart::new(media)?)) } else { Ok(None) }
}

/// Returns the SHA-256 hash in the Content-Digest header, such as `sha-256=:…:` with the hash in base64.
/// Sources: RFC 9530 § 2, RFC 9651 § 3.3.5.
pub(crate) fn digest_of(headers: &HeaderMap) -> Result<Option<Vec<u8>>, Failure> {
    if !headers.contains_key(CONTENT_DIGEST) {
        return Ok(None);
    }
    let values = headers.get_all(CONTENT_DIGEST).iter().filter_map(|value| value.to_str().ok());
    let hash = values.flat_map(|value| value.split(',')).find_map(|member| {
        let (_, value) = member.split_once('=').filter(|(name, _)| name.trim() == "sha-256")?;
        let text = value.trim().strip_prefix(':')?.strip_suffix(':')?;
        STANDARD.decode(text).ok()
    });
    hash.map(Some).ok_or_else(|| Failure::invalid(CONTENT_DIGEST, "expected sha-256=:HASH: in base64"))
}

/// Returns the hash in hexadecimal digits.
fn hash_of(digits: &[u8]) -> Result<Vec<u8>, Failure> {
    // A SHA-256 hash has the same form.
    let hash = blake3::Hash::from_hex(digits.trim_ascii());
    let wrong = |_| {
        let why = format!("expected {HASH_DIGITS} hexadecimal digits of SHA-256 or BLAKE3");
        Failure::invalid(CHUNK_HASH, why)
    };
    Ok(hash.map_err(wrong)?.as_bytes().to_vec())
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

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderName, HeaderValue};
    use larder_testkit::fuzz;

    #[test]
    fn no_hash_of_a_chunk_panics() {
        let digest = "sha-512=:AA==:, sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:";
        fuzz(&[digest, &"0f".repeat(HASH_DIGITS / 2)], |value| {
            drop(hash_of(value));
            let Ok(value) = HeaderValue::from_bytes(value) else { return };
            let name = HeaderName::from_static(CONTENT_DIGEST);
            drop(digest_of(&HeaderMap::from_iter([(name, value)])));
        });
    }
}
