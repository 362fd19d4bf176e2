//! Compresses single chunks with Zstandard (RFC 8878). The log and the device protocol use the same
//! format, so that a server can send a chunk as it is stored.
//!
//! An uploaded chunk is never stored as the device compressed it. The hash does not cover the
//! compressed form, so one user could choose the bytes that other users' devices receive.

use larder_core::{Error, Result};
use parking_lot::Mutex;
use zstd::bulk::{Compressor, Decompressor};

/// Shorter bodies are never compressed, because the format's own overhead would cancel the gain.
pub const MIN_COMPRESSED_BYTES: usize = 256;
/// The log stores bodies up to this size uncompressed. A regular file system would use a whole
/// block for them too.
pub const MAX_SMALL_BYTES: usize = 4 << 10;

/// The zstd level. Level 1 compresses text at 0.33 GiB/s per core and random bytes at 4.7 GiB/s.
/// Level 3 takes twice as long and saves only a few percent more.
const ZSTD_LEVEL: i32 = 1;
/// The size of the sample that is compressed first, to skip bodies that do not shrink.
const SAMPLE_BYTES: usize = 8 << 10;
/// Bodies up to this size are compressed without sampling first. Even if they do not shrink, that
/// wastes only a few microseconds.
const MAX_UNSAMPLED_BYTES: usize = 4 * SAMPLE_BYTES;
/// Among 256 random bytes, there are 162 ± 5 distinct values. Text has about 50.
const MIN_RANDOM_VALUES: usize = 140;
/// The maximum number of idle zstd contexts of each kind that are kept for reuse. Each takes up to
/// 1 MB.
const MAX_IDLE_CONTEXTS: usize = 8;

static COMPRESSORS: Mutex<Vec<Compressor<'static>>> = Mutex::new(Vec::new());
static DECOMPRESSORS: Mutex<Vec<Decompressor<'static>>> = Mutex::new(Vec::new());

/// Compresses `body`. Returns `None` if it is too short, or if a sample or the whole body shrinks
/// by less than 10%.
pub fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() < MIN_COMPRESSED_BYTES || (body.len() <= MAX_SMALL_BYTES && looks_random(body)) {
        return None;
    }
    let sample = if body.len() <= MAX_UNSAMPLED_BYTES {
        body
    } else {
        let from = (body.len() - SAMPLE_BYTES) / 2;
        &body[from..from + SAMPLE_BYTES]
    };
    let pooled = COMPRESSORS.lock().pop();
    let mut compressor = match pooled {
        Some(compressor) => compressor,
        None => Compressor::new(ZSTD_LEVEL).ok()?,
    };

    let mut compressed = try_compress(&mut compressor, sample);
    let sample_shrinks = compressed.is_some();
    if sample_shrinks && sample.len() < body.len() {
        compressed = try_compress(&mut compressor, body);
    }
    release(&COMPRESSORS, compressor);
    compressed
}

/// Returns the length in bytes that `compressed` declares for its content, or `None` if it declares
/// none. [`decompress`] rejects data whose content has a different length.
pub fn declared_len(compressed: &[u8]) -> Option<usize> {
    let len = zstd::zstd_safe::get_frame_content_size(compressed).ok()??;
    usize::try_from(len).ok()
}

/// Decompresses untrusted data, and allocates at most `max_bytes` for it.
///
/// # Errors
/// `Corrupt` if the data is invalid, or if its [declared length](declared_len) is missing, wrong or
/// greater than `max_bytes`.
pub fn decompress(compressed: &[u8], max_bytes: usize) -> Result<Vec<u8>> {
    let corrupt = || Error::corrupt("invalid compressed data");
    let len = declared_len(compressed)
        .filter(|len| *len <= max_bytes)
        .ok_or_else(corrupt)?;
    let pooled = DECOMPRESSORS.lock().pop();
    let mut decompressor = match pooled {
        Some(decompressor) => decompressor,
        None => Decompressor::new().map_err(|e| corrupt().with_source(e))?,
    };

    let body = decompressor
        .decompress(compressed, len)
        .map_err(|e| corrupt().with_source(e))?;
    release(&DECOMPRESSORS, decompressor);
    if body.len() == len {
        Ok(body)
    } else {
        Err(corrupt())
    }
}

/// Returns true if the end of `body` looks encrypted or already compressed. For a small body, this
/// is much cheaper than trying, because zstd's match table is larger than the body.
fn looks_random(body: &[u8]) -> bool {
    let mut is_seen = [false; 256];
    for byte in body.iter().rev().take(256) {
        is_seen[usize::from(*byte)] = true;
    }
    is_seen.iter().filter(|is_seen| **is_seen).count() >= MIN_RANDOM_VALUES
}

/// Returns `bytes` in compressed form, or `None` if compression does not save more than 10%.
fn try_compress(compressor: &mut Compressor<'_>, bytes: &[u8]) -> Option<Vec<u8>> {
    let compressed = compressor.compress(bytes).ok()?;
    (compressed.len() < bytes.len() - bytes.len() / 10).then_some(compressed)
}

fn release<T>(pool: &Mutex<Vec<T>>, context: T) {
    let mut pool = pool.lock();
    if pool.len() < MAX_IDLE_CONTEXTS {
        pool.push(context);
    }
}

/// Checks that decompression yields the declared length within the limit, and undoes compression.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    if let Ok(body) = decompress(input, 2000) {
        assert!(body.len() <= 2000 && declared_len(input) == Some(body.len()));
    }

    if let Some(compressed) = compress(input) {
        let body = decompress(&compressed, input.len());
        assert_eq!(body.expect("its own output is valid"), input);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{Random, fuzz, seeds};

    #[test]
    fn text_is_compressed_and_noise_is_not() {
        let text = b"a line of text, and another one\n".repeat(10_000);
        assert_eq!(compress(&text[..MIN_COMPRESSED_BYTES - 1]), None);
        for len in [
            MIN_COMPRESSED_BYTES,
            MAX_SMALL_BYTES,
            MAX_UNSAMPLED_BYTES,
            text.len(),
        ] {
            let compressed = compress(&text[..len]).expect("text shrinks");
            assert!(decompress(&compressed, len).expect("the data is valid") == text[..len]);
            let noise = Random::new(1).bytes(len);
            assert!(
                looks_random(&noise) && compress(&noise).is_none(),
                "{len} bytes"
            );
        }
    }

    #[test]
    fn decompression_is_bounded() {
        let compressed = compress(&[0; 1000]).expect("zeros shrink");
        assert!(decompress(&compressed, 999).is_err());
        assert!(
            decompress(&compressed.repeat(2), 2000).is_err(),
            "more than the declared length"
        );
        let mut compressor = Compressor::new(1).expect("the level is valid");
        compressor
            .include_contentsize(false)
            .expect("the size is optional");
        let undeclared = compressor.compress(&[0; 1000]).expect("zeros shrink");
        assert!(decompress(&undeclared, 1000).is_err());
        fuzz(&seeds("device_protocol/compressed"), fuzz_check);
    }
}
