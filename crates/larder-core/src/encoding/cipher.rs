//! Authenticated encryption of values that are handed to untrusted parties, such as cursors that
//! clients echo back. A value can only be decrypted in the context it was encrypted for.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305};

const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Encrypts and decrypts values with XChaCha20-Poly1305. The text form is the nonce, ciphertext and
/// tag, encoded as base64url.
///
/// The nonce is a keyed hash of the context and the plaintext. It therefore needs no randomness,
/// and repeats only for identical inputs.
pub struct DeterministicCipher {
    cipher: XChaCha20Poly1305,
    nonce_key: [u8; KEY_BYTES],
}

impl DeterministicCipher {
    /// The number of bytes that [`DeterministicCipher::encrypt_bytes`] adds: the nonce and the tag.
    pub const OVERHEAD_BYTES: usize = NONCE_BYTES + TAG_BYTES;

    /// Creates a cipher with a secret key.
    pub fn new(key: &[u8; KEY_BYTES]) -> Self {
        let derive = |context: &str| blake3::derive_key(context, key);
        Self {
            cipher: XChaCha20Poly1305::new(&derive("larder 2026 sealed values").into()),
            nonce_key: derive("larder 2026 nonces of sealed values"),
        }
    }

    /// Encrypts `plaintext` and binds it to `context`, which might identify the user and the
    /// request.
    pub fn encrypt(&self, context: &str, plaintext: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode(self.encrypt_bytes(context, plaintext))
    }

    /// Like [`DeterministicCipher::encrypt`], but returns raw bytes instead of base64url.
    pub fn encrypt_bytes(&self, context: &str, plaintext: &[u8]) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new_keyed(&self.nonce_key);
        // The length prefix keeps the boundary between context and plaintext unambiguous.
        hasher.update(&(context.len() as u64).to_le_bytes());
        hasher.update(context.as_bytes());
        hasher.update(plaintext);
        let hash = hasher.finalize();
        let nonce: &[u8; NONCE_BYTES] = hash
            .as_bytes()
            .first_chunk()
            .expect("a hash is longer than a nonce");
        let mut ciphertext = Vec::with_capacity(plaintext.len() + Self::OVERHEAD_BYTES);
        ciphertext.extend_from_slice(nonce);
        ciphertext.extend_from_slice(plaintext);
        let body = &mut ciphertext[NONCE_BYTES..];
        let tag = self
            .cipher
            .encrypt_inout_detached(nonce.into(), context.as_bytes(), body.into());
        ciphertext.extend_from_slice(&tag.expect("values are far smaller than 256 GiB"));
        ciphertext
    }

    /// Decrypts `text`. Returns `None` if it is malformed or fails authentication for `context`.
    pub fn decrypt(&self, context: &str, text: &str) -> Option<Vec<u8>> {
        self.decrypt_bytes(context, URL_SAFE_NO_PAD.decode(text).ok()?)
    }

    /// Like [`DeterministicCipher::decrypt`], but takes the output of
    /// [`DeterministicCipher::encrypt_bytes`].
    pub fn decrypt_bytes(&self, context: &str, mut ciphertext: Vec<u8>) -> Option<Vec<u8>> {
        let (nonce, rest) = ciphertext.split_first_chunk_mut::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk_mut::<TAG_BYTES>()?;
        self.cipher
            .decrypt_inout_detached(
                (&*nonce).into(),
                context.as_bytes(),
                body.into(),
                (&*tag).into(),
            )
            .ok()?;
        ciphertext.truncate(ciphertext.len() - TAG_BYTES);
        ciphertext.drain(..NONCE_BYTES);
        Some(ciphertext)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn decrypts_only_with_the_same_key_and_context() {
        let cipher = DeterministicCipher::new(&[1; KEY_BYTES]);
        for plaintext in [&b""[..], b"x", &[7; 600]] {
            let text = cipher.encrypt("ann users", plaintext);
            assert_eq!(
                cipher.decrypt("ann users", &text).as_deref(),
                Some(plaintext)
            );
            assert_eq!(
                cipher.encrypt("ann users", plaintext),
                text,
                "encryption is deterministic"
            );
            for (other, context) in [
                (&cipher, "ben users"),
                (&cipher, ""),
                (&DeterministicCipher::new(&[2; 32]), "ann users"),
            ] {
                assert_eq!(other.decrypt(context, &text), None, "{context}");
            }
            for at in 0..text.len() {
                let mut changed = text.clone().into_bytes();
                changed[at] = if changed[at] == b'A' { b'Q' } else { b'A' };
                let changed = String::from_utf8(changed).expect("the cursor is UTF-8");
                assert_eq!(cipher.decrypt("ann users", &changed), None, "{at}");
            }
        }
        for malformed in ["", "A", "!", &"A".repeat(53), &"A".repeat(54)] {
            assert_eq!(cipher.decrypt("", malformed), None, "{malformed}");
        }
    }

    #[test]
    fn fuzzed_input_never_panics_or_decrypts_to_other_bytes() {
        let cipher = DeterministicCipher::new(&[1; KEY_BYTES]);
        fuzz_text(&[&cipher.encrypt("ann users", &[7; 60])], |text| {
            assert!(
                cipher
                    .decrypt("ann users", text)
                    .is_none_or(|plaintext| plaintext == [7; 60])
            );
        });
    }
}
