//! The wire format of chunks on a room's WebSocket.
//!
//! A text frame is a JSON object with the content in `data`, as base64. A binary frame is the same
//! object without `data`, followed by a newline and the raw content.

use crate::call::json;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_api_common::Failure;
use larder_core::hex;
use larder_rooms::{DeliveredChunk, PushedChunk};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio_tungstenite::tungstenite::Message;

/// The `type` of a chunk. Senders may omit it.
pub(super) const CHUNK_TYPE: &str = "FILE_SHARE_CHUNK";

/// The fields of a chunk that do not follow from the offer.
#[derive(Deserialize)]
struct ChunkFields {
    transfer_id: String,
    chunk_index: u64,
    data: Option<String>,
    /// The SHA-256 hash of the content, in hexadecimal.
    checksum: Option<String>,
}

/// Splits a binary frame into its JSON object and its raw content.
pub(super) fn split(frame: &[u8]) -> (&[u8], &[u8]) {
    match memchr::memchr(b'\n', frame) {
        Some(end) => (&frame[..end], &frame[end + 1..]),
        None => (frame, &[]),
    }
}

/// Decodes a chunk, and checks its checksum. `raw` is empty for a text frame.
pub(super) fn decode(object: &[u8], raw: &[u8]) -> Result<PushedChunk, Failure> {
    let ChunkFields {
        transfer_id,
        chunk_index,
        data,
        checksum,
    } = json(object)?;
    let bytes = match data {
        Some(data) => STANDARD
            .decode(data)
            .map_err(|_| Failure::invalid("data", "expected base64"))?,
        None => raw.to_vec(),
    };
    let checksum_matches =
        checksum.is_none_or(|checksum| checksum.eq_ignore_ascii_case(&sha256(&bytes)));
    Ok(PushedChunk {
        transfer_id,
        index: chunk_index,
        bytes: bytes.into(),
        checksum_matches,
    })
}

/// Encodes a chunk in the format that its receiver has chosen.
pub(super) fn encode(chunk: &DeliveredChunk) -> Message {
    let mut object = serde_json::json!({
        "type": CHUNK_TYPE,
        "transfer_id": chunk.transfer.offer_id,
        "chunk_index": chunk.index,
        "total_chunks": chunk.transfer.total_chunks,
        "chunk_size": chunk.transfer.chunk_size,
        "checksum": sha256(&chunk.bytes),
    });
    if chunk.is_binary {
        return Message::binary(
            [format!("{object}\n").as_bytes(), chunk.bytes.as_slice()].concat(),
        );
    }
    object["data"] = STANDARD.encode(&chunk.bytes).into();
    Message::text(object.to_string())
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

/// Checks that parsing a frame never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(frame: &[u8]) {
    let (object, raw) = split(frame);
    let _ = decode(object, raw);
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn damaged_frames_never_panic() {
        fuzz(&seeds("uploads/frame"), fuzz_check);
    }
}
