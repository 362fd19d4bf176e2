//! Encodes and decodes the payloads of records: compression first, then encryption.

use super::appender::Payload;
use super::format::cipher::{self, LogCipher};
use super::format::edits;
use super::format::record::{ENCRYPTED, Header, MAX_PAYLOAD_BYTES, PLAIN, ZSTD};
use super::slot::{self, RecordLocation, Slot};
use crate::compression::{self, MAX_SMALL_BYTES, decompress};
use larder_core::{ChunkId, Error, Result};

/// The value of [`Codec::key_check`] for a store without encryption.
pub(crate) const NO_KEY: [u8; 8] = [0; 8];

/// Encodes and decodes payloads.
pub(crate) struct Codec {
    cipher: Option<LogCipher>,
}

impl Codec {
    /// Creates a codec that encrypts with `key`, if there is one.
    pub(crate) fn new(key: Option<&[u8; 32]>) -> Self {
        Self {
            cipher: key.map(LogCipher::new),
        }
    }

    /// Returns a value that identifies the key without revealing it, or [`NO_KEY`].
    pub(crate) fn key_check(&self) -> [u8; 8] {
        self.cipher.as_ref().map_or(NO_KEY, LogCipher::key_check)
    }

    /// Encodes the payload of a CHUNK record. Returns `None` if the payload is `body`, unchanged.
    pub(crate) fn encode_chunk(&self, body: &[u8]) -> Option<Payload> {
        let raw_len = body.len() as u32;
        let compressed = compress(body);
        let flags = if compressed.is_some() { ZSTD } else { PLAIN };
        match &self.cipher {
            Some(cipher) => {
                let bytes = cipher.encrypt(compressed.as_deref().unwrap_or(body));
                Some(Payload {
                    flags: flags | ENCRYPTED,
                    raw_len,
                    bytes,
                    edits: 0,
                })
            }
            None => compressed.map(|bytes| Payload {
                flags,
                raw_len,
                bytes,
                edits: 0,
            }),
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
        let mut body = self.decrypt(flags, stored)?;
        if flags & ZSTD != 0 {
            body = decompress(&body, raw_len as usize)?;
        }
        verify(id, &body)?;
        Ok(body)
    }

    /// Like [`Codec::decode_chunk`] for a compressed record, but returns the body still compressed.
    pub(crate) fn verify_compressed(
        &self,
        id: &ChunkId,
        flags: u8,
        raw_len: u32,
        stored: Vec<u8>,
    ) -> Result<Vec<u8>> {
        let compressed = self.decrypt(flags, stored)?;
        verify(id, &decompress(&compressed, raw_len as usize)?)?;
        Ok(compressed)
    }

    /// Encodes the payload of a META record. A large payload is compressed only if `may_compress`
    /// is true, because compressed META records need format version 3.
    pub(crate) fn encode_meta(&self, plain: Vec<u8>, may_compress: bool) -> Payload {
        let raw_len = plain.len() as u32;
        let compressed = if may_compress { compress(&plain) } else { None };
        let flags = if compressed.is_some() { ZSTD } else { PLAIN };
        let bytes = compressed.unwrap_or(plain);
        match &self.cipher {
            Some(cipher) => Payload {
                flags: flags | ENCRYPTED,
                raw_len,
                bytes: cipher.encrypt(&bytes),
                edits: 0,
            },
            None => Payload {
                flags,
                raw_len,
                bytes,
                edits: 0,
            },
        }
    }

    /// Decodes the payload of a META record.
    ///
    /// # Errors
    /// `Corrupt` if the payload is damaged.
    pub(crate) fn decode_meta(&self, flags: u8, raw_len: u32, stored: Vec<u8>) -> Result<Vec<u8>> {
        let plain = self.decrypt(flags, stored)?;
        if flags & ZSTD == 0 {
            return Ok(plain);
        }
        if raw_len > MAX_PAYLOAD_BYTES {
            return Err(Error::corrupt("META record is too long"));
        }
        decompress(&plain, raw_len as usize)
    }

    /// Returns the index slot for a value in the META record of `header`. The slot of a long value
    /// only points to that record.
    pub(crate) fn encode_slot(&self, header: &Header, value: &[u8]) -> Vec<u8> {
        if edits::is_large(value) {
            return RecordLocation::from_header(header).pointer_slot();
        }
        match &self.cipher {
            Some(cipher) => slot::encrypted(&cipher.encrypt(value)),
            None => slot::inline(value),
        }
    }

    /// Returns the value in a slot, or `None` if the slot points to a record.
    ///
    /// # Errors
    /// `Corrupt` if the value cannot be decrypted.
    pub(crate) fn decode_slot(&self, slot: Slot<'_>) -> Result<Option<Vec<u8>>> {
        match slot {
            Slot::Inline(value) => Ok(Some(value.to_vec())),
            Slot::Encrypted(value) => self.decrypt(ENCRYPTED, value.to_vec()).map(Some),
            Slot::Pointer(_) | Slot::Chunk(_) => Ok(None),
        }
    }

    fn decrypt(&self, flags: u8, stored: Vec<u8>) -> Result<Vec<u8>> {
        if flags & ENCRYPTED == 0 {
            return Ok(stored);
        }
        match &self.cipher {
            Some(cipher) => cipher.decrypt(stored),
            None => Err(cipher::decrypt_error(
                "record is encrypted, but there is no key",
            )),
        }
    }
}

/// Compresses `body`, unless it is small or does not shrink.
fn compress(body: &[u8]) -> Option<Vec<u8>> {
    if body.len() > MAX_SMALL_BYTES {
        compression::compress(body)
    } else {
        None
    }
}

fn verify(id: &ChunkId, body: &[u8]) -> Result<()> {
    if ChunkId::from_body(body) == *id {
        Ok(())
    } else {
        Err(Error::corrupt(format!("chunk {id} is damaged")))
    }
}

/// Checks that a compressed record decodes to the chunk that was asked for, or not at all.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(stored: &[u8]) {
    let body = b"a line of text, and another one\n".repeat(30);
    let id = ChunkId::from_body(&body);
    if let Ok(read) = Codec::new(None).decode_chunk(&id, ZSTD, body.len() as u32, stored.to_vec()) {
        assert!(read == body);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn only_bodies_longer_than_a_block_are_compressed() {
        let codec = Codec::new(None);
        let text = b"a line of text, and another one\n".repeat(40_000);
        for len in [
            1,
            MAX_SMALL_BYTES,
            MAX_SMALL_BYTES + 1,
            1 << 20,
            5000,
            40_000,
            16 << 10,
        ] {
            let body = &text[..len];
            let compressed = codec.encode_chunk(body);
            assert_eq!(compressed.is_some(), len > MAX_SMALL_BYTES, "{len} bytes");
            let Some(Payload {
                flags,
                raw_len,
                bytes,
                ..
            }) = compressed
            else {
                continue;
            };
            assert!(bytes.len() < len / 10, "{len} bytes became {}", bytes.len());
            let read = codec.decode_chunk(&ChunkId::from_body(body), flags, raw_len, bytes);
            assert!(read.expect("the payload is intact") == body, "{len} bytes");
        }
    }

    #[test]
    fn large_batches_are_compressed_only_if_allowed() {
        let text = b"a line of text, and another one\n".repeat(1000);
        for codec in [Codec::new(None), Codec::new(Some(&[7; 32]))] {
            for (len, may_compress) in [
                (MAX_SMALL_BYTES, true),
                (text.len(), true),
                (text.len(), false),
            ] {
                let plain = text[..len].to_vec();
                let Payload {
                    flags,
                    raw_len,
                    bytes,
                    ..
                } = codec.encode_meta(plain.clone(), may_compress);
                let is_compressed = may_compress && len > MAX_SMALL_BYTES;
                assert_eq!(
                    (flags & ZSTD != 0, bytes.len() < len / 10),
                    (is_compressed, is_compressed)
                );
                let read = codec.decode_meta(flags, raw_len, bytes);
                assert!(read.expect("the payload is intact") == plain, "{len} bytes");
            }
        }
    }

    #[test]
    fn compressed_bodies_are_decrypted_and_verified() {
        let body = b"a line of text, and another one\n".repeat(200);
        for codec in [Codec::new(None), Codec::new(Some(&[7; 32]))] {
            let Payload {
                flags,
                raw_len,
                bytes,
                ..
            } = codec.encode_chunk(&body).expect("text shrinks");
            let read = |id| {
                codec
                    .verify_compressed(&id, flags, raw_len, bytes.clone())
                    .ok()
            };
            assert_eq!(read(ChunkId::from_body(&body)), compress(&body));
            assert_eq!(read(ChunkId::from_body(b"other")), None);
        }
    }

    #[test]
    fn fuzzed_chunks_never_panic_or_decode_wrongly() {
        fuzz(&seeds("store/chunk"), fuzz_check);
    }
}
