//! Authenticated encryption of values that pass through other hands, such as cursors that clients only send
//! back. A value is valid only in the context for which it was sealed.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305};

const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Seals and opens bytes with XChaCha20-Poly1305. The text is the nonce, the encrypted bytes and the tag, in
/// base64url.
///
/// The nonce is a keyed hash of the context and the bytes, so it repeats only for equal ones, and needs no
/// randomness.
pub struct Sealer {
    cipher: XChaCha20Poly1305,
    nonce_key: [u8; KEY_BYTES],
}

impl Sealer {
    /// The number of bytes that [`Sealer::seal_bytes`] adds: the nonce and the tag.
    pub const ADDED_BYTES: usize = NONCE_BYTES + TAG_BYTES;

    /// Creates a sealer with a secret key.
    pub fn new(key: &[u8; KEY_BYTES]) -> Self {
        let derive = |what: &str| blake3::derive_key(what, key);
        Self {
            cipher: XChaCha20Poly1305::new(&derive("larder 2026 sealed values").into()),
            nonce_key: derive("larder 2026 nonces of sealed values"),
        }
    }

    /// Seals `plain` for `context`, such as the user and the request.
    pub fn seal(&self, context: &str, plain: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode(self.seal_bytes(context, plain))
    }

    /// Returns the same as [`Sealer::seal`], as bytes instead of text.
    pub fn seal_bytes(&self, context: &str, plain: &[u8]) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new_keyed(&self.nonce_key);
        // The length says where the context ends.
        hasher.update(&(context.len() as u64).to_le_bytes());
        hasher.update(context.as_bytes());
        hasher.update(plain);
        let hash = hasher.finalize();
        let nonce: &[u8; NONCE_BYTES] = hash.as_bytes().first_chunk().expect("a hash is longer than a nonce");
        let mut sealed = Vec::with_capacity(plain.len() + Self::ADDED_BYTES);
        sealed.extend_from_slice(nonce);
        sealed.extend_from_slice(plain);
        let body = &mut sealed[NONCE_BYTES..];
        let tag = self.cipher.encrypt_inout_detached(nonce.into(), context.as_bytes(), body.into());
        sealed.extend_from_slice(&tag.expect("such values are far below 256 GiB"));
        sealed
    }

    /// Returns the bytes that were sealed for `context`, or `None` if `text` is anything else.
    pub fn open(&self, context: &str, text: &str) -> Option<Vec<u8>> {
        self.open_bytes(context, URL_SAFE_NO_PAD.decode(text).ok()?)
    }

    /// Does the same as [`Sealer::open`] for the result of [`Sealer::seal_bytes`].
    pub fn open_bytes(&self, context: &str, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk_mut::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk_mut::<TAG_BYTES>()?;
        self.cipher
            .decrypt_inout_detached((&*nonce).into(), context.as_bytes(), body.into(), (&*tag).into())
            .ok()?;
        sealed.truncate(sealed.len() - TAG_BYTES);
        sealed.drain(..NONCE_BYTES);
        Some(sealed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz_text;

    #[test]
    fn sealed_bytes_are_valid_for_their_context_only() {
        let sealer = Sealer::new(&[1; KEY_BYTES]);
        for plain in [&b""[..], b"x", &[7; 600]] {
            let text = sealer.seal("ann users", plain);
            assert_eq!(sealer.open("ann users", &text).as_deref(), Some(plain));
            assert_eq!(sealer.seal("ann users", plain), text, "the same position has the same text");
            for (other, context) in
                [(&sealer, "ben users"), (&sealer, ""), (&Sealer::new(&[2; 32]), "ann users")]
            {
                assert_eq!(other.open(context, &text), None, "{context}");
            }
            for at in 0..text.len() {
                let mut changed = text.clone().into_bytes();
                changed[at] = if changed[at] == b'A' { b'Q' } else { b'A' };
                let changed = String::from_utf8(changed).expect("the cursor is UTF-8");
                assert_eq!(sealer.open("ann users", &changed), None, "{at}");
            }
        }
        for strange in ["", "A", "!", &"A".repeat(53), &"A".repeat(54)] {
            assert_eq!(sealer.open("", strange), None, "{strange}");
        }
    }

    #[test]
    fn no_text_panics_or_opens_as_other_bytes() {
        let sealer = Sealer::new(&[1; KEY_BYTES]);
        fuzz_text(&[&sealer.seal("ann users", &[7; 60])], |text| {
            assert!(sealer.open("ann users", text).is_none_or(|plain| plain == [7; 60]));
        });
    }
}
