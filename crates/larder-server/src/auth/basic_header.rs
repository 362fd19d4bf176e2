//! Parses an Authorization header that uses the Basic scheme. See RFC 7617.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_services::MAX_PASSWORD_BYTES;

/// Returns the user name and password from a value of the form `Basic BASE64`, or `None` if the
/// value has another form.
pub(crate) fn parse_credentials(value: &[u8]) -> Option<(String, String)> {
    let decoded = STANDARD.decode(encoded_pair(value)?).ok()?;
    let plain: String = match String::from_utf8(decoded) {
        Ok(text) => text,
        // Python's requests, OkHttp and other libraries send ISO-8859-1. Source: RFC 7617,
        // appendix B.2.
        Err(error) => error.into_bytes().into_iter().map(char::from).collect(),
    };
    let (name, password) = plain.split_once(':')?;
    if password.len() > MAX_PASSWORD_BYTES {
        return None;
    }
    Some((name.to_string(), password.to_string()))
}

/// Returns the Base64 part of `Basic BASE64`, or `None` if the value has another form. The decoder
/// accepts only canonical Base64, so each sequence of bytes has exactly one valid encoding.
pub(super) fn encoded_pair(value: &[u8]) -> Option<&[u8]> {
    let (scheme, encoded) = value.split_at_checked("basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"basic ") || encoded.len() > 2 * MAX_PASSWORD_BYTES {
        return None;
    }
    Some(encoded.trim_ascii())
}
