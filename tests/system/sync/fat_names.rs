//! Names that FAT refuses or changes, and exFAT too.

use rustix::io::Errno;
use std::ffi::OsStr;
use std::io::Result;
use std::os::unix::ffi::OsStrExt;

/// Characters that no name can have. Source: `vfat_bad_char` in Linux.
const REFUSED: &[u8] = b"\"*:<>?\\|";

/// Checks the name of a new item.
///
/// # Errors
/// `InvalidInput` for a refused one.
pub fn check(name: &OsStr) -> Result<()> {
    let is_refused = |byte: &u8| *byte < b' ' || REFUSED.contains(byte);
    if name.as_bytes().iter().any(is_refused) { Err(Errno::INVAL.into()) } else { Ok(()) }
}

/// Returns `name` as it is stored: without the dots at its end. Source: `vfat_striptail_len` in Linux.
pub fn stored(name: &OsStr) -> &OsStr {
    let bytes = name.as_bytes();
    let length = bytes.iter().rposition(|byte| *byte != b'.').map_or(0, |last| last + 1);
    OsStr::from_bytes(&bytes[..length])
}
