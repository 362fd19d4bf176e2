//! Converts between chunks and frames. Source: crates/larder-device-proto/PROTOCOL.md § Frames.

use bytes::Bytes;
use larder_core::{Error, Result};
use larder_device_proto::{FrameHeader, MAX_CHUNK_BYTES};
use larder_store::compression::{compress, decompress};

/// Appends the frame of `chunk` to `out`. The chunk is compressed if it shrinks.
pub(crate) fn push_frame(out: &mut Vec<u8>, chunk: &[u8]) {
    if let Some(compressed) = compress(chunk) {
        out.extend_from_slice(&FrameHeader::Compressed(compressed.len()).encode());
        out.extend_from_slice(&compressed);
    } else {
        out.extend_from_slice(&FrameHeader::Plain(chunk.len()).encode());
        out.extend_from_slice(chunk);
    }
}

/// Returns the unverified chunk in a frame, or `None` if the chunk is unavailable.
///
/// A payload that cannot be decompressed is returned as it is. It then fails verification, so that
/// callers handle all damage in the same way.
///
/// # Errors
/// `Corrupt` if the sender's own copy is damaged.
pub(crate) fn unpack_frame(header: FrameHeader, payload: Bytes) -> Result<Option<Bytes>> {
    match header {
        FrameHeader::Absent => Ok(None),
        FrameHeader::Plain(_) => Ok(Some(payload)),
        FrameHeader::Compressed(_) => Ok(Some(
            decompress(&payload, MAX_CHUNK_BYTES).map_or(payload, Bytes::from),
        )),
        FrameHeader::Damaged(_) => Err(Error::corrupt(
            "the file is damaged on the server; run `larder admin scrub` there",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_never_expand_beyond_the_chunk_limit() {
        for len in [MAX_CHUNK_BYTES, MAX_CHUNK_BYTES + 1] {
            let mut frame = Vec::new();
            push_frame(&mut frame, &vec![0; len]);
            let (header, payload) = frame.split_first_chunk().expect("the frame has a header");
            assert!(payload.len() < 100);
            let chunk = unpack_frame(FrameHeader::decode(*header), payload.to_vec().into())
                .expect("the frame has a chunk");
            let expected = if len > MAX_CHUNK_BYTES {
                payload.len()
            } else {
                len
            };
            assert_eq!(chunk.map(|chunk| chunk.len()), Some(expected));
        }
    }
}
