//! Encryption at rest: XChaCha20-Poly1305 with a key that is not stored in the data directory.
//!
//! | offset | bytes | what |
//! |---|---|---|
//! | 0 | 24 | nonce: keyed BLAKE3 of the plain bytes |
//! | 24 | n | encrypted bytes |
//! | 24 + n | 16 | tag |
//!
//! The payloads of CHUNK and META records and the values in the index are encrypted. The data directory still
//! reveals the sizes of records, the ids of chunks (and so whether a known file is stored) and the index
//! keys, which the index must be able to sort: node ids, file names, the names of extended attributes, users
//! and locks, e-mail addresses, and which projects have a chunk. `docs/guide/encryption.md` lists all of it.
//!
//! The nonce is derived from the plain bytes. It needs no randomness and repeats only for equal plain bytes.
//! A repeated nonce reveals that two payloads are equal, which chunk ids reveal anyway.

use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305};
use larder_core::{Error, Result};

/// The number of bytes that encryption adds to a payload.
pub(crate) const SEAL_BYTES: usize = NONCE_BYTES + TAG_BYTES;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Encrypts and decrypts payloads and index values.
pub(crate) struct Seal {
    cipher: XChaCha20Poly1305,
    nonce_key: [u8; 32],
    /// Identifies the key, so that a wrong key is not reported as damage.
    check: [u8; 8],
}

impl Seal {
    /// Derives the encryption key, the nonce key and the key check from the user's `key`.
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        let derive = |what: &str| blake3::derive_key(what, key);
        let check = derive("larder 2026 store key check");
        Self {
            cipher: XChaCha20Poly1305::new(&derive("larder 2026 store encryption").into()),
            nonce_key: derive("larder 2026 store nonces"),
            check: check[..8].try_into().expect("8 of 32 bytes"),
        }
    }

    /// Returns a value that identifies the key without revealing it.
    pub(crate) fn check(&self) -> [u8; 8] {
        self.check
    }

    /// Encrypts `plain`.
    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let hash = blake3::keyed_hash(&self.nonce_key, plain);
        let nonce: &[u8; NONCE_BYTES] = hash.as_bytes().first_chunk().expect("24 of 32 bytes");
        let mut sealed = Vec::with_capacity(plain.len() + SEAL_BYTES);
        sealed.extend_from_slice(nonce);
        sealed.extend_from_slice(plain);
        let body = &mut sealed[NONCE_BYTES..];
        let tag = self.cipher.encrypt_inout_detached(nonce.into(), b"", body.into());
        sealed.extend_from_slice(&tag.expect("payloads are far below 256 GiB"));
        sealed
    }

    /// Decrypts `sealed` in place.
    ///
    /// # Errors
    /// `Corrupt` if `sealed` was not produced by [`Seal::seal`] with the same key, or was changed since.
    pub(crate) fn open(&self, mut sealed: Vec<u8>) -> Result<Vec<u8>> {
        let corrupt = || unreadable("cannot decrypt record");
        let (nonce, rest) = sealed.split_first_chunk_mut::<NONCE_BYTES>().ok_or_else(corrupt)?;
        let (body, tag) = rest.split_last_chunk_mut::<TAG_BYTES>().ok_or_else(corrupt)?;
        let opened = self.cipher.decrypt_inout_detached((&*nonce).into(), b"", body.into(), (&*tag).into());
        opened.map_err(|_| corrupt())?;
        sealed.truncate(sealed.len() - TAG_BYTES);
        sealed.drain(..NONCE_BYTES);
        Ok(sealed)
    }
}

/// Returns the error for a record that cannot be decrypted. If the superblock is lost, the key check is, too,
/// and a wrong key looks like damage.
pub(crate) fn unreadable(what: &str) -> Error {
    let advice = "give the encryption key with which the drive was created; if it was that one, run \
                  `larder admin scrub`";
    Error::corrupt(what).advise(advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_bytes_come_back_and_a_flipped_bit_does_not() {
        let seal = Seal::new(&[1; 32]);
        for len in [0, 1, 1000] {
            let plain = vec![7; len];
            let sealed = seal.seal(&plain);
            assert_eq!(sealed.len(), len + SEAL_BYTES);
            assert_eq!(seal.open(sealed.clone()).expect("the key matches"), plain);
            assert!(Seal::new(&[2; 32]).open(sealed.clone()).is_err());
            for byte in 0..sealed.len() {
                let mut bad = sealed.clone();
                bad[byte] ^= 1;
                assert!(seal.open(bad).is_err());
            }
        }
        assert!(seal.open(vec![0; 39]).is_err());
    }
}
