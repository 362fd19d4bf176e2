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
    if !shown.contains('/')
        && shown.matches(|c: char| c.is_ascii_hexdigit()).count() >= MIN_KEY_LIKE_DIGITS
        && !path.exists()
    {
        return Err(Error::invalid(format!(
            "{origin}: this is neither a file nor 64 hexadecimal digits"
        )));
    }
    let invalid = |reason: &str| Error::invalid(format!("{origin}: {shown} {reason}"));
    let text = std::fs::read_to_string(path).map_err(|e| {
        invalid("cannot be read; generate a key with `openssl rand -hex 32 > FILE`").with_source(e)
    })?;
    let mode = std::fs::metadata(path).map_or(0, |metadata| metadata.permissions().mode());
    if mode & 0o077 != 0 {
        return Err(invalid("is readable by other users: run `chmod 600` on it"));
    }
    parse_key(&text).ok_or_else(|| invalid("does not contain 64 hexadecimal digits"))
}

/// Parses `text` as a key of 64 hex digits. Returns `None` if it is anything else.
pub fn parse_key(text: &str) -> Option<[u8; 32]> {
    hex::decode(text.trim())?.try_into().ok()
}
