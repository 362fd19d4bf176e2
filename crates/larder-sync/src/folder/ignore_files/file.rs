//! Reads the ignore file of one folder.

use super::patterns::encoding_error;
use crate::folder::entry::EntryStat;
use larder_core::{Error, ErrorKind, Result};
use larder_policy::folder_sync::ChangeToken;
use rustix::fd::OwnedFd;
use rustix::fs::{self, FileType, Mode, OFlags};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The name of an ignore file.
pub(in crate::folder) const IGNORE_FILE: &str = ".larderignore";
/// Maximum size of an ignore file, which is read in every round.
pub(in crate::folder) const MAX_IGNORE_FILE_BYTES: u64 = 1 << 20;

/// What a folder has under the name [`IGNORE_FILE`].
pub(super) enum Found {
    File(String, ChangeToken),
    Nothing,
    /// The folder may not be searched, so nothing in it can be uploaded either.
    Unknown,
}

/// Returns true for the name of an ignore file in any letter case, which the disk may ignore.
pub(in crate::folder) fn is_ignore_file(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(IGNORE_FILE.as_bytes())
}

/// Returns true for the name of an ignore file in the wrong letter case.
pub(super) fn is_misspelled(name: &[u8]) -> bool {
    is_ignore_file(name) && name != IGNORE_FILE.as_bytes()
}

/// Reads the ignore file in `dir`. Errors call it `shown`.
///
/// Symlinks are not followed, because another user could have pointed one at a private file.
///
/// # Errors
/// `TooLarge` for more than 1 MiB, and `Invalid` for any other reason.
pub(super) fn read(dir: &OwnedFd, shown: &str) -> Result<Found> {
    // An error of another kind could be taken for a deleted folder, or for a fault of the server.
    let unreadable = |e: io::Error| Error::invalid(format!("{shown} cannot be read: {e}"));
    let stat = match EntryStat::read_at(dir, IGNORE_FILE.as_bytes()) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return Ok(Found::Unknown),
        stat => stat.map_err(unreadable)?,
    };
    if stat.kind != FileType::RegularFile {
        let message = format!("{shown} has to be a regular file, not a symlink or a folder");
        return Err(Error::invalid(message));
    }

    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match fs::openat(dir, IGNORE_FILE, flags, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(Found::Nothing),
        opened => File::from(opened.map_err(|e| unreadable(e.into()))?),
    };
    let mut bytes = Vec::new();
    let length = file.take(MAX_IGNORE_FILE_BYTES + 1).read_to_end(&mut bytes);
    if length.map_err(unreadable)? as u64 > MAX_IGNORE_FILE_BYTES {
        let message = format!("{shown} is larger than 1 MiB");
        return Err(Error::new(ErrorKind::TooLarge, message));
    }

    let text = String::from_utf8(bytes).map_err(|_| encoding_error(shown))?;
    Ok(Found::File(text, stat.change_token))
}

/// Checks that the folder at `path` has no ignore file in another letter case, unless its disk
/// finds that file under the right name too.
///
/// # Errors
/// `Invalid`.
pub(super) fn check_spelling(path: &Path) -> Result<()> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let spellings: Vec<Vec<u8>> = entries
        .map(|entry| entry.file_name().as_bytes().to_vec())
        .filter(|name| is_ignore_file(name))
        .collect();
    let Some(wrong) = spellings.iter().find(|name| is_misspelled(name)) else {
        return Ok(());
    };
    if spellings.len() == 1 && path.join(IGNORE_FILE).symlink_metadata().is_ok() {
        return Ok(());
    }

    let wrong = path.join(OsStr::from_bytes(wrong));
    Err(Error::invalid(format!(
        "{} is not an ignore file: rename it to {IGNORE_FILE}",
        wrong.display()
    )))
}
