//! The rules by which FAT and exFAT reject or alter names.

use rustix::io::Errno;
use std::ffi::OsStr;
use std::io::Result;
use std::os::unix::ffi::OsStrExt;

/// Characters that no name can have. Source: `vfat_bad_char` in Linux.
const FORBIDDEN_CHARS: &[u8] = b"\"*:<>?\\|";

/// Checks the name of a new item.
///
/// # Errors
/// `InvalidInput` if FAT would reject the name.
pub fn check(name: &OsStr) -> Result<()> {
    let is_rejected = |byte: &u8| *byte < b' ' || FORBIDDEN_CHARS.contains(byte);
    if name.as_bytes().iter().any(is_rejected) {
        Err(Errno::INVAL.into())
    } else {
        Ok(())
    }
}

/// Returns `name` as it is stored: without trailing dots. Source: `vfat_striptail_len` in Linux.
pub fn stored_name(name: &OsStr) -> &OsStr {
    let bytes = name.as_bytes();
    let length = bytes
        .iter()
        .rposition(|byte| *byte != b'.')
        .map_or(0, |last| last + 1);
    OsStr::from_bytes(&bytes[..length])
}
