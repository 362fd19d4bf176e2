//! Encodes names, numbers, cursors and bytes as JSON strings. The error messages blame the remote
//! side, so callers that parse user input should replace them.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use larder_core::{ChunkId, Cursor, Error, Name, NodeId, Result, percent};
use std::borrow::Cow;

/// Encodes bytes as a string, escaping `%` and any byte that is not valid UTF-8 as `%XX`.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '%' => text.push_str("%25"),
                character => text.push(character),
            }
        }
        for byte in chunk.invalid() {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
    text
}

/// Decodes the result of [`escape_bytes`].
///
/// # Errors
/// `Corrupt` for a `%` without two hexadecimal digits.
pub fn unescape_bytes(text: &str) -> Result<Vec<u8>> {
    let bytes = percent::decoded(text.as_bytes()).map(Cow::into_owned);
    bytes.map_err(|_| invalid_input("a % without two hexadecimal digits"))
}

/// Decodes a name.
///
/// # Errors
/// `Corrupt` for an invalid name: `..`, a slash, NUL, or more than 255 bytes.
pub fn parse_name(text: &str) -> Result<Name> {
    Name::new(unescape_bytes(text)?)
        .map_err(|error| invalid_input("an invalid name").with_source(error))
}

/// Decodes a node id.
///
/// # Errors
/// `Corrupt` if the id is invalid.
pub(super) fn parse_node_id(text: &str) -> Result<NodeId> {
    let id = NodeId(parse_number(text)?);
    if id == NodeId::NOWHERE {
        return Err(invalid_input("an invalid node id"));
    }
    Ok(id)
}

/// Decodes a hex-encoded hash.
///
/// # Errors
/// `Corrupt` if `text` is not a valid hash.
pub(super) fn parse_hash(text: &str) -> Result<ChunkId> {
    let hash = blake3::Hash::from_hex(text).map(|hash| ChunkId(*hash.as_bytes()));
    hash.map_err(|error| invalid_input("an invalid hash").with_source(error))
}

/// Parses a decimal number.
///
/// # Errors
/// `Corrupt` if `text` is not a valid number.
pub fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T> {
    text.parse().map_err(|_| invalid_input("an invalid number"))
}

/// Encodes a cursor.
pub fn encode_cursor(cursor: &Cursor) -> String {
    URL_SAFE_NO_PAD.encode(&cursor.0)
}

/// Decodes the result of [`encode_cursor`].
///
/// # Errors
/// `Corrupt` if `text` is not unpadded URL-safe base64.
pub fn parse_cursor(text: &str) -> Result<Cursor> {
    let bytes = URL_SAFE_NO_PAD.decode(text);
    bytes
        .map(Cursor)
        .map_err(|error| invalid_input("an invalid cursor").with_source(error))
}

/// Decodes padded base64.
///
/// # Errors
/// `Corrupt` if `text` is not valid base64.
pub(super) fn decode_base64(text: &str) -> Result<Vec<u8>> {
    STANDARD
        .decode(text)
        .map_err(|error| invalid_input("invalid base64").with_source(error))
}

/// Returns the error for input that no Larder client or server would send.
pub(super) fn invalid_input(description: &str) -> Error {
    Error::corrupt(format!("the other side sent {description}"))
}

/// Checks that any bytes survive escaping, and that parsing a name never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    let unescaped = unescape_bytes(&escape_bytes(input));
    assert_eq!(unescaped.expect("its own output is valid"), input);

    drop(parse_name(&String::from_utf8_lossy(input)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn arbitrary_bytes_round_trip() {
        for bytes in [
            &b""[..],
            b"%",
            b"%41",
            b"\xff%\xc3\xa4\xc3",
            "ä€%".as_bytes(),
            &[0, 255, 254],
        ] {
            assert_eq!(
                unescape_bytes(&escape_bytes(bytes)).expect("the text is valid"),
                bytes
            );
        }
    }

    #[test]
    fn fuzzed_names_never_panic_and_bytes_round_trip() {
        fuzz(&seeds("device_protocol/name"), fuzz_check);
    }
}
