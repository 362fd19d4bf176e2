//! Percent-encoding for URLs. Source: RFC 3986 § 2.

use crate::{Error, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use std::borrow::Cow;

/// Everything except the unreserved characters. Source: RFC 3986 § 2.3.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// Appends `plain` to `out` as a path segment or query value.
pub fn encode(plain: &[u8], out: &mut Vec<u8>) {
    for part in percent_encode(plain, ESCAPED) {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Like [`encode`], but returns a new string.
pub fn encoded(plain: &str) -> String {
    utf8_percent_encode(plain, ESCAPED).collect()
}

/// Decodes escapes such as `%41` (`A`). All other bytes are left unchanged. Unlike the
/// `percent-encoding` crate, this rejects a malformed escape.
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
