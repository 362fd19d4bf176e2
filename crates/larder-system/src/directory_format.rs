//! The version of the small files in one of Larder's directories.
//!
//! The file `format` holds a decimal number. It covers every file in its directory that has no
//! version of its own. Releases up to 0.1.0 did not write it.

use larder_core::{Error, Result};
use larder_store::log::Disk;
use std::io::ErrorKind;
use std::path::Path;

/// The name of the file that holds the version.
pub const FORMAT_FILE: &str = "format";

/// The format of a server's data directory.
pub const SERVER: DirectoryFormat = DirectoryFormat { version: 3 };
/// The format of a device's data directory.
pub const DEVICE: DirectoryFormat = DirectoryFormat { version: 4 };
/// The format of the directory that holds a user's logins.
pub const LOGINS: DirectoryFormat = DirectoryFormat { version: 1 };
/// The format of the directory that holds the state of synced folders.
pub const SYNC_STATE: DirectoryFormat = DirectoryFormat { version: 4 };

/// The format that this release writes into one kind of directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryFormat {
    /// The number in the file.
    pub version: u32,
}

/// How a directory's format compares with the one that this release writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// The directory has a lower version or none, and may need a migration.
    Older,
    /// The directory has this release's version.
    Current,
}

impl DirectoryFormat {
    /// Compares the format of `dir` with this one. Writes nothing.
    ///
    /// # Errors
    /// `Unsupported` if a newer release wrote the directory, `Corrupt` if the file holds no number,
    /// and I/O errors.
    pub fn check(self, dir: &Path) -> Result<Age> {
        let path = dir.join(FORMAT_FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(Age::Older);
            }
            Err(e) => return Err(Error::io(path.display().to_string(), e)),
        };

        let Ok(version) = text.trim().parse::<u32>() else {
            let message = format!("{} does not hold a version number", path.display());
            return Err(Error::corrupt(message)
                .with_hint("if no newer version of Larder has run here, delete that file"));
        };
        if version > self.version {
            let message = format!("{} was written by a newer version of Larder", dir.display());
            return Err(Error::unsupported(message).with_hint("install that version"));
        }

        Ok(if version == self.version {
            Age::Current
        } else {
            Age::Older
        })
    }

    /// Durably records that `dir` has this format, unless it says so already.
    ///
    /// # Errors
    /// Errors from [`DirectoryFormat::check`] and from the disk.
    pub fn record(self, dir: &Path) -> Result<()> {
        if self.check(dir)? == Age::Current {
            return Ok(());
        }
        Disk::new(dir.to_owned(), None)
            .replace(FORMAT_FILE, format!("{}\n", self.version).as_bytes())
            .map_err(|error| error.context(dir.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_format_is_raised_and_a_newer_one_stays_untouched() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let [first, second] = [1, 2].map(|version| DirectoryFormat { version });
        let age = |format: DirectoryFormat| format.check(dir.path()).map_err(|e| e.kind());

        assert_eq!(age(first), Ok(Age::Older));
        first.record(dir.path()).expect("the format is recorded");
        assert_eq!(
            [age(first), age(second)],
            [Ok(Age::Current), Ok(Age::Older)]
        );

        second.record(dir.path()).expect("the format is raised");
        assert_eq!(age(first), Err(larder_core::ErrorKind::Unsupported));
        first.record(dir.path()).expect_err("the format is newer");
        assert_eq!(age(second), Ok(Age::Current));
    }
}
