//! Percent-encoding for URLs. Source: RFC 3986 § 2.

use crate::{Error, Result};
use std::borrow::Cow;

/// Appends `plain` to `out` as a path segment or query value, encoding everything except unreserved
/// characters. Source: RFC 3986 § 2.3.
pub fn encode(plain: &[u8], out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789ABCDEF";
    let is_unreserved =
        |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~');
    // Most file names need no encoding, and listings encode many of them.
    if plain.iter().all(is_unreserved) {
        out.extend_from_slice(plain);
        return;
    }
    for byte in plain {
        if is_unreserved(byte) {
            out.push(*byte);
        } else {
            out.extend_from_slice(&[
                b'%',
                HEX[usize::from(byte >> 4)],
                HEX[usize::from(byte & 15)],
            ]);
        }
    }
}

/// Like [`encode`], but returns a new string.
pub fn encoded(plain: &str) -> String {
    let mut out = Vec::with_capacity(plain.len());
    encode(plain.as_bytes(), &mut out);
    String::from_utf8(out).expect("encoded text is ASCII")
}

/// Decodes escapes such as `%41` (`A`). All other bytes are left unchanged.
///
/// # Errors
/// `Invalid` if a `%` is not followed by two hexadecimal digits.
pub fn decoded(encoded: &[u8]) -> Result<Cow<'_, [u8]>> {
    if !encoded.contains(&b'%') {
        return Ok(encoded.into());
    }
    let digit = |byte: Option<&u8>| byte.and_then(|b| char::from(*b).to_digit(16));
    let mut out = Vec::with_capacity(encoded.len());
    let mut bytes = encoded.iter();
    while let Some(byte) = bytes.next() {
        if *byte != b'%' {
            out.push(*byte);
            continue;
        }
        let (Some(high), Some(low)) = (digit(bytes.next()), digit(bytes.next())) else {
            return Err(Error::invalid(
                "invalid percent-encoding: expected two hexadecimal digits after `%`",
            ));
        };
        out.push((high * 16 + low) as u8);
    }
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_any_text_as_one_path_segment() {
        assert_eq!(encoded("anna-b.1_~"), "anna-b.1_~");
        assert_eq!(encoded("a/b c?ü%"), "a%2Fb%20c%3F%C3%BC%25");
        let all: Vec<u8> = (0..=255).collect();
        let mut out = Vec::new();
        encode(&all, &mut out);
        assert_eq!(*decoded(&out).expect("the encoding is valid"), all[..]);
        for invalid in ["%", "%4", "%+4", "%zz"] {
            assert!(decoded(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
