//! Seals large amounts in pieces: 24 random bytes, the piece under AES-256-GCM, and its tag. The random bytes
//! give each piece a key of its own, so no nonce can repeat under a key.
//!
//! [`crate::Sealer`] would take more time than all else that a room or a copy does with a piece.
//! See `docs/design/room-keys.md`.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

const SALT_BYTES: usize = 24;
/// The length of the tag. Source: RFC 5116 § 5.2.
const TAG_BYTES: usize = 16;

/// A secret key for pieces.
pub struct PieceCipher(pub [u8; 32]);

impl PieceCipher {
    /// The number of random bytes before a piece.
    pub const SALT_BYTES: usize = SALT_BYTES;
    /// The number of bytes that a seal adds to a piece.
    pub const ADDED_BYTES: usize = SALT_BYTES + TAG_BYTES;

    /// Seals a piece for `context`. `buffer` has [`PieceCipher::SALT_BYTES`] bytes that never repeat, the
    /// piece, and room for a tag.
    ///
    /// # Panics
    /// If it is shorter than [`PieceCipher::ADDED_BYTES`].
    pub fn seal(&self, context: &str, buffer: &mut [u8]) {
        let (salt, rest) = buffer.split_at_mut(SALT_BYTES);
        let (piece, room) = rest.split_at_mut(rest.len() - TAG_BYTES);
        let tag = self.key(salt).seal_in_place_separate_tag(nonce(), Aad::from(context), piece);
        room.copy_from_slice(tag.expect("a piece is far below 64 GiB").as_ref());
    }

    /// Returns the piece that was sealed for `context`, or `None` if `sealed` is anything else.
    pub fn open<'a>(&self, context: &str, sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (salt, rest) = sealed.split_at_mut_checked(SALT_BYTES)?;
        self.key(salt).open_in_place(nonce(), Aad::from(context), rest).ok().map(|piece| &*piece)
    }

    fn key(&self, salt: &[u8]) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, blake3::keyed_hash(&self.0, salt).as_bytes());
        LessSafeKey::new(key.expect("a hash is as long as a key"))
    }
}

/// Returns the nonce of a key that is used once.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_other_bytes_open_as_a_piece_or_panic() {
        let cipher = PieceCipher([1; 32]);
        let [sealed, other] = [2, 3].map(|salt| {
            let mut buffer = [&[salt; SALT_BYTES][..], b"a piece", &[0; TAG_BYTES]].concat();
            cipher.seal("id/0", &mut buffer);
            buffer
        });
        assert_eq!(sealed.len(), 7 + 40);
        assert_ne!(sealed[SALT_BYTES..][..7], other[SALT_BYTES..][..7]);
        assert_eq!(cipher.open("id/0", &mut sealed.clone()), Some(&b"a piece"[..]));
        assert_eq!(cipher.open("id/15", &mut sealed.clone()), None);
        assert_eq!(PieceCipher([2; 32]).open("id/0", &mut sealed.clone()), None);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(cipher.open("id/0", &mut changed), None, "{at}");
            assert_eq!(cipher.open("id/0", &mut sealed[..at].to_vec()), None, "{at}");
        }
    }
}
