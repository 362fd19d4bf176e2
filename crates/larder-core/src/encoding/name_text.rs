//! Lossless text encoding of names and paths, for JSON and web pages. File names can contain
//! arbitrary bytes, which must survive a round trip.
//!
//! A byte that is not valid UTF-8 is escaped as the replacement character followed by two hex
//! digits, as in `caf\u{fffd}E9`. Valid UTF-8 is left unchanged unless it could be mistaken for
//! such an escape.
//!
//! Lone surrogates, as Python uses them, would be rejected by many JSON parsers.

use std::borrow::Cow;
use std::fmt::Write;

/// The escape character that precedes the hex digits of a byte.
const ESCAPE: char = char::REPLACEMENT_CHARACTER;
/// `ESCAPE` encoded as UTF-8.
const ESCAPE_BYTES: &[u8] = "\u{fffd}".as_bytes();

/// Encodes bytes as a string. [`decode`] is the inverse.
pub fn encode(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(ESCAPE)
    {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(2 * bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut parts = chunk.valid().split(ESCAPE);
        text.push_str(parts.next().unwrap_or_default());
        for part in parts {
            // A literal `ESCAPE` precedes this part. It is escaped only if `decode` would otherwise
            // mistake it for the start of an escaped byte.
            if parse_escaped_byte(part).is_some() {
                push_escaped(ESCAPE_BYTES, &mut text);
            } else {
                text.push(ESCAPE);
            }
            text.push_str(part);
        }
        push_escaped(chunk.invalid(), &mut text);
    }
    Cow::Owned(text)
}

/// Decodes a string produced by [`encode`].
pub fn decode(text: &str) -> Cow<'_, [u8]> {
    let Some((start, rest)) = text.split_once(ESCAPE) else {
        return Cow::Borrowed(text.as_bytes());
    };
    let mut bytes = start.as_bytes().to_vec();
    for part in rest.split(ESCAPE) {
        if let Some(byte) = parse_escaped_byte(part) {
            bytes.push(byte);
            bytes.extend_from_slice(&part.as_bytes()[2..]);
        } else {
            bytes.extend_from_slice(ESCAPE_BYTES);
            bytes.extend_from_slice(part.as_bytes());
        }
    }
    Cow::Owned(bytes)
}

/// Makes a name safe to display by replacing control characters, line separators and bidirectional
/// formatting characters. These can hide or reorder parts of a name, so that an `exe` extension
/// appears to be in the middle. Source: Unicode, UAX #9 § 2.1 to 2.5.
pub fn sanitize_for_display(name: &str) -> String {
    let sanitize = |character: char| match character {
        // Map each C0 control character to its symbol in the Control Pictures block.
        '\0'..='\x1f' => char::from_u32(0x2400 + u32::from(character)).unwrap_or(ESCAPE),
        '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => ESCAPE,
        _ => character,
    };
    name.chars().map(sanitize).collect()
}

fn push_escaped(bytes: &[u8], text: &mut String) {
    for byte in bytes {
        write!(text, "{ESCAPE}{byte:02X}").expect("writing to a String cannot fail");
    }
}

/// Parses the two hex digits at the start of `text`. ASCII bytes cannot be escaped, so that a slash
/// or a dot has only one encoding.
fn parse_escaped_byte(text: &str) -> Option<u8> {
    let digits = text.get(..2)?;
    let is_uppercase_hex = digits
        .bytes()
        .all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'));
    if !is_uppercase_hex {
        return None;
    }
    u8::from_str_radix(digits, 16)
        .ok()
        .filter(|byte| !byte.is_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_invalid_utf8() {
        for (bytes, text) in [
            ("caf\u{e9} 100%".as_bytes(), "caf\u{e9} 100%"),
            (b"caf\xe9/\xff\xfe", "caf\u{fffd}E9/\u{fffd}FF\u{fffd}FE"),
            (
                "\u{fffd}e9\u{fffd}2F\u{fffd}".as_bytes(),
                "\u{fffd}e9\u{fffd}2F\u{fffd}",
            ),
            ("\u{fffd}E9".as_bytes(), "\u{fffd}EF\u{fffd}BF\u{fffd}BDE9"),
        ] {
            assert_eq!((&*encode(bytes), &*decode(text)), (text, bytes));
        }
        assert_eq!(
            sanitize_for_display("a\n\u{202e}txt.exe"),
            "a\u{240a}\u{fffd}txt.exe"
        );
    }

    #[test]
    fn arbitrary_bytes_round_trip() {
        let characters = [
            &b"\xef"[..],
            b"\xbf",
            b"\xbd",
            ESCAPE_BYTES,
            b"E",
            b"9",
            "\u{e9}".as_bytes(),
        ];
        for number in 0..characters.len().pow(6) {
            let character =
                |position| characters[number / characters.len().pow(position) % characters.len()];
            let bytes = (0..6).map(character).collect::<Vec<_>>().concat();
            assert_eq!(*decode(&encode(&bytes)), *bytes);
        }
    }
}
