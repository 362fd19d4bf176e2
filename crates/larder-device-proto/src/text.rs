//! Names, numbers, cursors and bytes as JSON text. The errors say that the other side is wrong, so code that
//! reads the input of users replaces them.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use larder_core::{ChunkId, Cursor, Error, Name, NodeId, Result, percent};
use std::borrow::Cow;

/// Encodes bytes as text; `%` and every byte outside UTF-8 become `%XX`.
pub fn text_of(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '%' => text.push_str("%25"),
                letter => text.push(letter),
            }
        }
        chunk.invalid().iter().for_each(|byte| text.push_str(&format!("%{byte:02X}")));
    }
    text
}

/// Decodes the result of [`text_of`].
///
/// # Errors
/// `Corrupt` for a `%` without two hexadecimal digits.
pub fn bytes_of(text: &str) -> Result<Vec<u8>> {
    let bytes = percent::decoded(text.as_bytes()).map(Cow::into_owned);
    bytes.map_err(|_| invalid_input("a % without two hexadecimal digits"))
}

/// Decodes a name.
///
/// # Errors
/// `Corrupt` for an invalid name: `..`, a slash, NUL, or more than 255 bytes.
pub fn name_of(text: &str) -> Result<Name> {
    Name::new(bytes_of(text)?).map_err(|error| invalid_input("an invalid name").with_source(error))
}

/// Decodes the id of a node.
///
/// # Errors
/// `Corrupt` for an invalid id.
pub(super) fn id_of(text: &str) -> Result<NodeId> {
    number(text)
        .map(NodeId)
        .and_then(|id| if id.0 == 0 { Err(invalid_input("an invalid node id")) } else { Ok(id) })
}

/// Decodes a hash in hexadecimal digits.
///
/// # Errors
/// `Corrupt` for anything else.
pub(super) fn hash_of(text: &str) -> Result<ChunkId> {
    let hash = blake3::Hash::from_hex(text).map(|hash| ChunkId(*hash.as_bytes()));
    hash.map_err(|error| invalid_input("an invalid hash").with_source(error))
}

/// Decodes a decimal number.
///
/// # Errors
/// `Corrupt` for anything else.
pub fn number<T: std::str::FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| invalid_input("an invalid number"))
}

/// Encodes a cursor.
pub fn cursor_text(cursor: &Cursor) -> String {
    URL_SAFE_NO_PAD.encode(&cursor.0)
}

/// Decodes the result of [`cursor_text`].
///
/// # Errors
/// `Corrupt` for anything else.
pub fn cursor_of(text: &str) -> Result<Cursor> {
    let bytes = URL_SAFE_NO_PAD.decode(text);
    bytes.map(Cursor).map_err(|error| invalid_input("an invalid cursor").with_source(error))
}

/// Decodes base64 with padding.
///
/// # Errors
/// `Corrupt` for anything else.
pub(super) fn base64_of(text: &str) -> Result<Vec<u8>> {
    STANDARD.decode(text).map_err(|error| invalid_input("invalid base64").with_source(error))
}

/// Returns the error for input that no Larder program would send.
pub(super) fn invalid_input(what: &str) -> Error {
    Error::corrupt(format!("the other side sent {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, fuzz_text};

    #[test]
    fn any_bytes_become_text_and_come_back() {
        for bytes in [&b""[..], b"%", b"%41", b"\xff%\xc3\xa4\xc3", "ä€%".as_bytes(), &[0, 255, 254]] {
            assert_eq!(bytes_of(&text_of(bytes)).expect("the text is valid"), bytes);
        }
    }

    #[test]
    fn no_name_panics_and_all_bytes_come_back() {
        let texts = ["50%25 %C3%A4%FF", "\u{e4}/%2F"];
        fuzz(&texts, |bytes| assert_eq!(bytes_of(&text_of(bytes)).expect("the text is valid"), bytes));
        fuzz_text(&texts, name_of);
    }
}
