//! Encryption at rest: XChaCha20-Poly1305 with a key that is not stored in the data directory.
//!
//! `docs/format/drive.md` specifies the layout.
//!
//! The payloads of CHUNK and META records and the values in the index are encrypted. The data
//! directory still reveals the sizes of records, the ids of chunks (and so whether a known file is
//! stored) and the index keys, which the index must be able to sort: node ids, file names, the
//! names of extended attributes, users and locks, e-mail addresses, and which projects have a
//! chunk. `docs/guide/encryption.md` lists all of it.
//!
//! The nonce is derived from the plain bytes. It needs no randomness and repeats only for equal
//! plain bytes. A repeated nonce reveals that two payloads are equal, which chunk ids reveal
//! anyway.

use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305};
use larder_core::{Error, Result};

/// The number of bytes that encryption adds to a payload.
pub(crate) const CIPHER_OVERHEAD_BYTES: usize = NONCE_BYTES + TAG_BYTES;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Encrypts and decrypts payloads and index values.
pub(crate) struct LogCipher {
    cipher: XChaCha20Poly1305,
    nonce_key: [u8; 32],
    /// Identifies the key, so that a wrong key can be told apart from damaged data.
    key_check: [u8; 8],
}

impl LogCipher {
    /// Derives the encryption key, the nonce key and the key check from the user's `key`.
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        let derive = |context: &str| blake3::derive_key(context, key);
        let key_check = derive("larder 2026 store key check");
        Self {
            cipher: XChaCha20Poly1305::new(&derive("larder 2026 store encryption").into()),
            nonce_key: derive("larder 2026 store nonces"),
            key_check: key_check[..8].try_into().expect("8 of 32 bytes"),
        }
    }

    /// Returns a value that identifies the key without revealing it.
    pub(crate) fn key_check(&self) -> [u8; 8] {
        self.key_check
    }

    /// Encrypts `plaintext`.
    pub(crate) fn encrypt(&self, plaintext: &[u8]) -> Vec<u8> {
        let hash = blake3::keyed_hash(&self.nonce_key, plaintext);
        let nonce: &[u8; NONCE_BYTES] = hash.as_bytes().first_chunk().expect("24 of 32 bytes");
        let mut ciphertext = Vec::with_capacity(plaintext.len() + CIPHER_OVERHEAD_BYTES);
        ciphertext.extend_from_slice(nonce);
        ciphertext.extend_from_slice(plaintext);
        let body = &mut ciphertext[NONCE_BYTES..];
        let tag = self
            .cipher
            .encrypt_inout_detached(nonce.into(), b"", body.into());
        ciphertext.extend_from_slice(&tag.expect("payloads are far smaller than 256 GiB"));
        ciphertext
    }

    /// Decrypts `ciphertext` in place.
    ///
    /// # Errors
    /// `Corrupt` if `ciphertext` was not produced by [`LogCipher::encrypt`] with the same key, or
    /// was changed since.
    pub(crate) fn decrypt(&self, mut ciphertext: Vec<u8>) -> Result<Vec<u8>> {
        let corrupt = || decrypt_error("cannot decrypt record");
        let (nonce, rest) = ciphertext
            .split_first_chunk_mut::<NONCE_BYTES>()
            .ok_or_else(corrupt)?;
        let (body, tag) = rest
            .split_last_chunk_mut::<TAG_BYTES>()
            .ok_or_else(corrupt)?;
        let result =
            self.cipher
                .decrypt_inout_detached((&*nonce).into(), b"", body.into(), (&*tag).into());
        result.map_err(|_| corrupt())?;
        ciphertext.truncate(ciphertext.len() - TAG_BYTES);
        ciphertext.drain(..NONCE_BYTES);
        Ok(ciphertext)
    }
}

/// Returns the error for a record that cannot be decrypted. The key check is stored in the
/// superblock, so if the superblock is lost, a wrong key is indistinguishable from damage.
pub(crate) fn decrypt_error(message: &str) -> Error {
    let hint = "use the encryption key that the drive was created with; if the key is \
                correct, run `larder admin scrub`";
    Error::corrupt(message).with_hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_detects_tampering() {
        let cipher = LogCipher::new(&[1; 32]);
        for len in [0, 1, 1000] {
            let plaintext = vec![7; len];
            let ciphertext = cipher.encrypt(&plaintext);
            assert_eq!(ciphertext.len(), len + CIPHER_OVERHEAD_BYTES);
            assert_eq!(
                cipher.decrypt(ciphertext.clone()).expect("the key matches"),
                plaintext
            );
            assert!(
                LogCipher::new(&[2; 32])
                    .decrypt(ciphertext.clone())
                    .is_err()
            );
            for byte in 0..ciphertext.len() {
                let mut bad = ciphertext.clone();
                bad[byte] ^= 1;
                assert!(cipher.decrypt(bad).is_err());
            }
        }
        assert!(cipher.decrypt(vec![0; 39]).is_err());
    }
}
