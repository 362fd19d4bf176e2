//! Reads the value of an Authorization header with a password. Source: RFC 7617.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_team::PASSWORD_MAX_BYTES;

/// Returns user name and password of `Basic BASE64`, or `None` if the value has another form.
pub(crate) fn credentials(value: &[u8]) -> Option<(String, String)> {
    let plain = String::from_utf8(STANDARD.decode(encoded_pair(value)?).ok()?).ok()?;
    let (name, password) = plain.split_once(':')?;
    (password.len() <= PASSWORD_MAX_BYTES).then(|| (name.to_string(), password.to_string()))
}

/// Returns the Base64 in `Basic BASE64`, or `None` if the value has another form. Each pair of name and
/// password has only one encoding, because the decoder accepts no other.
pub(super) fn encoded_pair(value: &[u8]) -> Option<&[u8]> {
    let (scheme, encoded) = value.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") || encoded.len() > 2 * PASSWORD_MAX_BYTES {
        return None;
    }
    Some(encoded.trim_ascii())
}
