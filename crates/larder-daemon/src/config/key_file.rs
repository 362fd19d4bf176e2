//! Reads the encryption keys of drives and backups. Error messages never include a key.

use larder_core::{Error, Result, hex};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// A file name with at least this many hex digits may be a mistyped key, so it is not echoed in
/// errors.
const MIN_KEY_LIKE_DIGITS: usize = 32;

/// Reads a key from a file containing 64 hex digits. `origin` names the setting in error messages.
///
/// # Errors
/// `Invalid` if the file cannot be read, does not contain a key, or is accessible to other users.
pub fn read_key(path: &Path, origin: &str) -> Result<[u8; 32]> {
    let shown = path.display().to_string();
    let hex_digits = shown.chars().filter(char::is_ascii_hexdigit).count();
    let looks_like_key = !shown.contains('/') && hex_digits >= MIN_KEY_LIKE_DIGITS;
    if looks_like_key && !path.exists() {
        return Err(Error::invalid(format!(
            "{origin}: this is neither a file nor 64 hexadecimal digits"
        )));
    }
    let invalid = |reason: &str| Error::invalid(format!("{origin}: {shown} {reason}"));
    let text = std::fs::read_to_string(path).map_err(|e| {
        invalid("cannot be read; generate a key with `openssl rand -hex 32 > FILE`").with_source(e)
    })?;
    let is_exposed =
        std::fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0);
    if is_exposed {
        return Err(invalid("is readable by other users: run `chmod 600` on it"));
    }
    parse_key(&text).ok_or_else(|| invalid("does not contain 64 hexadecimal digits"))
}

/// Parses `text` as a key of 64 hex digits. Returns `None` if it is anything else.
pub fn parse_key(text: &str) -> Option<[u8; 32]> {
    hex::decode(text.trim())?.try_into().ok()
}
