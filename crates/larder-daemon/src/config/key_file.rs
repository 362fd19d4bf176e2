//! Reads keys: that of an encrypted drive, and that of a copy. No error shows a key.

use larder_core::{Error, Result, hex};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// A name with this many hexadecimal digits may be a mistyped key.
const DIGITS_MIN: usize = 32;

/// Reads a key from a file with 64 hexadecimal digits. `origin` names the setting.
///
/// # Errors
/// `Invalid` if the file cannot be read, holds no key, or is open to others.
pub fn read_key(path: &Path, origin: &str) -> Result<[u8; 32]> {
    let shown = path.display().to_string();
    if !shown.contains('/')
        && shown.matches(|c: char| c.is_ascii_hexdigit()).count() >= DIGITS_MIN
        && !path.exists()
    {
        return Err(Error::invalid(format!("{origin}: this is neither a file nor 64 hexadecimal digits")));
    }
    let wrong = |why: &str| Error::invalid(format!("{origin}: {shown} {why}"));
    let text = std::fs::read_to_string(path)
        .map_err(|e| wrong("cannot be read; `openssl rand -hex 32 > FILE` makes one").with_source(e))?;
    let mode = std::fs::metadata(path).map_or(0, |data| data.permissions().mode());
    if mode & 0o077 != 0 {
        return Err(wrong("can be read by others: run `chmod 600` on it"));
    }
    key_in(&text).ok_or_else(|| wrong("does not hold 64 hexadecimal digits"))
}

/// Returns the key that `text` is, or `None` for other text.
pub fn key_in(text: &str) -> Option<[u8; 32]> {
    hex::bytes(text.trim())?.try_into().ok()
}
