//! Encrypts bulk data part by part. An encrypted part consists of a random 24-byte salt, the
//! AES-256-GCM ciphertext and the tag. Each part is encrypted with its own key, derived from the
//! salt, so a nonce is never reused with the same key.
//!
//! [`crate::DeterministicCipher`] is too slow for this purpose: encrypting a part with it would
//! take longer than everything else that a room or a backup does with that part. See
//! `docs/design/room-keys.md`.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const SALT_BYTES: usize = 24;
/// The length of the tag. Source: RFC 5116 § 5.2.
const TAG_BYTES: usize = 16;

/// A secret key for encrypting parts.
pub struct PartCipher(pub [u8; 32]);

impl PartCipher {
    /// The length of the random salt that precedes the ciphertext.
    pub const SALT_BYTES: usize = SALT_BYTES;
    /// The number of bytes that encryption adds to a part.
    pub const OVERHEAD_BYTES: usize = SALT_BYTES + TAG_BYTES;

    /// Encrypts a part in place and binds it to `context`. `buffer` must contain a unique salt of
    /// [`PartCipher::SALT_BYTES`] bytes, then the plaintext, then space for the tag.
    ///
    /// # Panics
    /// If `buffer` is shorter than [`PartCipher::OVERHEAD_BYTES`].
    pub fn encrypt(&self, context: &str, buffer: &mut [u8]) {
        let (salt, rest) = buffer.split_at_mut(SALT_BYTES);
        let (part, tag_space) = rest.split_at_mut(rest.len() - TAG_BYTES);
        let tag = self
            .key(salt)
            .seal_in_place_separate_tag(nonce(), Aad::from(context), part);
        tag_space.copy_from_slice(tag.expect("a part is far smaller than 64 GiB").as_ref());
    }

    /// Decrypts `ciphertext` in place and returns the plaintext, or `None` if it fails
    /// authentication for `context`.
    pub fn decrypt<'a>(&self, context: &str, ciphertext: &'a mut [u8]) -> Option<&'a [u8]> {
        let (salt, rest) = ciphertext.split_at_mut_checked(SALT_BYTES)?;
        self.key(salt)
            .open_in_place(nonce(), Aad::from(context), rest)
            .ok()
            .map(|part| &*part)
    }

    fn key(&self, salt: &[u8]) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, blake3::keyed_hash(&self.0, salt).as_bytes());
        LessSafeKey::new(key.expect("a hash is as long as a key"))
    }
}

/// Returns an all-zero nonce, which is safe because each key is used only once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_modified_or_truncated_parts() {
        let cipher = PartCipher([1; 32]);
        let [ciphertext, other] = [2, 3].map(|salt| {
            let mut buffer = [&[salt; SALT_BYTES][..], b"a piece", &[0; TAG_BYTES]].concat();
            cipher.encrypt("id/0", &mut buffer);
            buffer
        });
        assert_eq!(ciphertext.len(), 7 + 40);
        assert_ne!(ciphertext[SALT_BYTES..][..7], other[SALT_BYTES..][..7]);
        assert_eq!(
            cipher.decrypt("id/0", &mut ciphertext.clone()),
            Some(&b"a piece"[..])
        );
        assert_eq!(cipher.decrypt("id/15", &mut ciphertext.clone()), None);
        assert_eq!(
            PartCipher([2; 32]).decrypt("id/0", &mut ciphertext.clone()),
            None
        );
        for at in 0..ciphertext.len() {
            let mut changed = ciphertext.clone();
            changed[at] ^= 1;
            assert_eq!(cipher.decrypt("id/0", &mut changed), None, "{at}");
            assert_eq!(
                cipher.decrypt("id/0", &mut ciphertext[..at].to_vec()),
                None,
                "{at}"
            );
        }
    }
}
