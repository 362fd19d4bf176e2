//! Encodes and decodes the payloads of records: compression first, then encryption.

use super::appender::Payload;
use super::format::edits;
use super::format::record::{ENCRYPTED, Header, PAYLOAD_MAX_BYTES, ZSTD};
use super::format::seal::{self, Seal};
use super::slot::{self, RecordLocation, Slot};
use larder_core::{ChunkId, Error, Result};
use parking_lot::Mutex;
use zstd::bulk::{Compressor, Decompressor};

/// The zstd level. Level 1 compresses text at 0.33 GiB/s per core and random bytes at 4.7 GiB/s; level 3
/// takes twice the time and saves only a few per cent more.
const LEVEL: i32 = 1;
/// Bodies of up to this size are stored uncompressed. In a file system, they would also take a whole block.
const PLAIN_MAX_BYTES: usize = 4 << 10;
/// The size of the sample that is compressed first, to skip bodies that do not shrink.
const SAMPLE_BYTES: usize = 8 << 10;
/// The size up to which a body is compressed without a sample first. Even if it does not shrink, that takes a
/// few microseconds.
const UNSAMPLED_MAX_BYTES: usize = 4 * SAMPLE_BYTES;
/// The maximum number of idle zstd contexts that are kept for reuse. Each takes up to 1 MB.
const CONTEXTS_MAX: usize = 8;

/// The value of [`Codec::key_check`] for a store without encryption.
pub(crate) const NO_KEY: [u8; 8] = [0; 8];

/// Encodes and decodes payloads. Reuses zstd contexts.
pub(crate) struct Codec {
    seal: Option<Seal>,
    compressors: Mutex<Vec<Compressor<'static>>>,
    decompressors: Mutex<Vec<Decompressor<'static>>>,
}

impl Codec {
    /// Creates a codec that encrypts with `key`, if there is one.
    pub(crate) fn new(key: Option<&[u8; 32]>) -> Self {
        Self { seal: key.map(Seal::new), compressors: Mutex::default(), decompressors: Mutex::default() }
    }

    /// Returns a value that identifies the key without revealing it, or [`NO_KEY`].
    pub(crate) fn key_check(&self) -> [u8; 8] {
        self.seal.as_ref().map_or(NO_KEY, Seal::check)
    }

    /// Encodes the payload of a CHUNK record. Returns `None` if the payload is `body`, unchanged.
    pub(crate) fn encode_chunk(&self, body: &[u8]) -> Option<Payload> {
        let raw_len = body.len() as u32;
        let packed = self.compress(body);
        let flags = if packed.is_some() { ZSTD } else { 0 };
        match &self.seal {
            Some(seal) => {
                let bytes = seal.seal(packed.as_deref().unwrap_or(body));
                Some(Payload { flags: flags | ENCRYPTED, raw_len, bytes, edits: 0 })
            }
            None => packed.map(|bytes| Payload { flags, raw_len, bytes, edits: 0 }),
        }
    }

    /// Decodes the payload of a CHUNK record and verifies the body against `id`.
    ///
    /// # Errors
    /// `Corrupt` if the payload is damaged.
    pub(crate) fn decode_chunk(
        &self,
        id: &ChunkId,
        flags: u8,
        raw_len: u32,
        stored: Vec<u8>,
    ) -> Result<Vec<u8>> {
        let mut body = self.open(flags, stored)?;
        if flags & ZSTD != 0 {
            body = self.decompress(&body, raw_len as usize)?;
        }
        if ChunkId::from_body(&body) == *id {
            Ok(body)
        } else {
            Err(Error::corrupt(format!("chunk {id} is damaged")))
        }
    }

    /// Encodes the payload of a META record. Compresses a long one if `may_compress` is true: earlier
    /// programs cannot read it.
    pub(crate) fn encode_meta(&self, plain: Vec<u8>, may_compress: bool) -> Payload {
        let raw_len = plain.len() as u32;
        let packed = may_compress.then(|| self.compress(&plain)).flatten();
        let flags = if packed.is_some() { ZSTD } else { 0 };
        let bytes = packed.unwrap_or(plain);
        match &self.seal {
            Some(seal) => Payload { flags: flags | ENCRYPTED, raw_len, bytes: seal.seal(&bytes), edits: 0 },
            None => Payload { flags, raw_len, bytes, edits: 0 },
        }
    }

    /// Decodes the payload of a META record.
    ///
    /// # Errors
    /// `Corrupt` if the payload is damaged.
    pub(crate) fn decode_meta(&self, flags: u8, raw_len: u32, stored: Vec<u8>) -> Result<Vec<u8>> {
        let plain = self.open(flags, stored)?;
        if flags & ZSTD == 0 {
            return Ok(plain);
        }
        if raw_len > PAYLOAD_MAX_BYTES {
            return Err(Error::corrupt("META record is too long"));
        }
        self.decompress(&plain, raw_len as usize)
    }

    /// Returns the index slot for a value in the META record of `header`. The slot of a long value only
    /// points to that record.
    pub(crate) fn slot(&self, header: &Header, value: &[u8]) -> Vec<u8> {
        match &self.seal {
            _ if edits::is_long(value) => RecordLocation::from_header(header).pointer_slot(),
            Some(seal) => slot::sealed(&seal.seal(value)),
            None => slot::inline(value),
        }
    }

    /// Returns the value in a slot, or `None` if the slot points to a record.
    ///
    /// # Errors
    /// `Corrupt` if the value cannot be decrypted.
    pub(crate) fn value(&self, slot: Slot<'_>) -> Result<Option<Vec<u8>>> {
        match slot {
            Slot::Inline(value) => Ok(Some(value.to_vec())),
            Slot::Sealed(value) => self.open(ENCRYPTED, value.to_vec()).map(Some),
            Slot::Pointer(_) | Slot::Chunk(_) => Ok(None),
        }
    }

    fn open(&self, flags: u8, stored: Vec<u8>) -> Result<Vec<u8>> {
        match (&self.seal, flags & ENCRYPTED != 0) {
            (Some(seal), true) => seal.open(stored),
            (_, false) => Ok(stored),
            (None, true) => Err(seal::unreadable("record is encrypted, but there is no key")),
        }
    }

    /// Returns the compressed body, or `None` if it is short, or if a sample of it, or the whole, shrinks by
    /// less than a tenth.
    fn compress(&self, body: &[u8]) -> Option<Vec<u8>> {
        if body.len() <= PLAIN_MAX_BYTES {
            return None;
        }
        let sample = if body.len() <= UNSAMPLED_MAX_BYTES {
            body
        } else {
            let from = (body.len() - SAMPLE_BYTES) / 2;
            &body[from..from + SAMPLE_BYTES]
        };
        let kept = self.compressors.lock().pop();
        let mut compressor = kept.map_or_else(|| Compressor::new(LEVEL), Ok).ok()?;
        let packed = match pack(&mut compressor, sample) {
            Some(_) if sample.len() < body.len() => pack(&mut compressor, body),
            packed => packed,
        };
        let mut kept = self.compressors.lock();
        if kept.len() < CONTEXTS_MAX {
            kept.push(compressor);
        }
        packed
    }

    fn decompress(&self, packed: &[u8], raw_len: usize) -> Result<Vec<u8>> {
        let corrupt = |e: std::io::Error| Error::corrupt("cannot decompress a record").with_source(e);
        let kept = self.decompressors.lock().pop();
        let mut decompressor = kept.map_or_else(Decompressor::new, Ok).map_err(corrupt)?;
        let body = decompressor.decompress(packed, raw_len).map_err(corrupt)?;
        let mut kept = self.decompressors.lock();
        if kept.len() < CONTEXTS_MAX {
            kept.push(decompressor);
        }
        Ok(body)
    }
}

/// Returns `bytes` in compressed form, or `None` if that is not a tenth shorter.
fn pack(compressor: &mut Compressor<'_>, bytes: &[u8]) -> Option<Vec<u8>> {
    let packed = compressor.compress(bytes).ok()?;
    (packed.len() < bytes.len() - bytes.len() / 10).then_some(packed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn only_bodies_longer_than_a_block_are_compressed() {
        let codec = Codec::new(None);
        let text = b"a line of text, and another one\n".repeat(40_000);
        for len in [1, PLAIN_MAX_BYTES, PLAIN_MAX_BYTES + 1, 1 << 20, 5000, 40_000, 16 << 10] {
            let body = &text[..len];
            let packed = codec.encode_chunk(body);
            assert_eq!(packed.is_some(), len > PLAIN_MAX_BYTES, "{len} bytes");
            let Some(Payload { flags, raw_len, bytes, .. }) = packed else { continue };
            assert!(bytes.len() < len / 10, "{len} bytes became {}", bytes.len());
            let read = codec.decode_chunk(&ChunkId::from_body(body), flags, raw_len, bytes);
            assert!(read.expect("the payload is intact") == body, "{len} bytes");
        }
        assert_eq!(codec.compressors.lock().len(), 1, "all used the same context");
    }

    #[test]
    fn long_batches_are_compressed_if_the_format_allows_it() {
        let text = b"a line of text, and another one\n".repeat(1000);
        for codec in [Codec::new(None), Codec::new(Some(&[7; 32]))] {
            for (len, may_compress) in [(PLAIN_MAX_BYTES, true), (text.len(), true), (text.len(), false)] {
                let plain = text[..len].to_vec();
                let Payload { flags, raw_len, bytes, .. } = codec.encode_meta(plain.clone(), may_compress);
                let is_compressed = may_compress && len > PLAIN_MAX_BYTES;
                assert_eq!((flags & ZSTD != 0, bytes.len() < len / 10), (is_compressed, is_compressed));
                let read = codec.decode_meta(flags, raw_len, bytes);
                assert!(read.expect("the payload is intact") == plain, "{len} bytes");
            }
        }
    }

    #[test]
    fn no_damaged_chunk_panics_or_counts_as_whole() {
        let codec = Codec::new(None);
        let body = b"a line of text, and another one\n".repeat(200);
        let Payload { flags, raw_len, bytes, .. } = codec.encode_chunk(&body).expect("text shrinks");
        let id = ChunkId::from_body(&body);
        fuzz(&[bytes], |stored| {
            let Ok(read) = codec.decode_chunk(&id, flags, raw_len, stored.to_vec()) else { return };
            assert!(read == body);
        });
    }
}
