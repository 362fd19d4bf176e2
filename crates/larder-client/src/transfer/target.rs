//! The local destination of a download. Partial data is kept in a hidden file next to it until the download
//! is complete.

use larder_core::{Error, Name, Result, Timestamp};
use larder_sync::PartFile;
use std::ffi::OsStr;
use std::fs::Permissions;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// A download's destination path, and the hidden file that holds the partial data.
pub(super) struct Target {
    pub(super) path: PathBuf,
    pub(super) part: PartFile,
    /// True if the file existed when the download began. A file that appears later is not overwritten.
    existed: bool,
}

impl Target {
    /// Creates the partial file, or reopens the one left by an interrupted download.
    pub(super) fn open(to: &Path, name: &Name) -> Result<Self> {
        let path = if to.is_dir() { to.join(OsStr::from_bytes(name.as_bytes())) } else { to.to_owned() };
        // Without this check, the download could replace a device file such as `/dev/null`.
        if std::fs::metadata(&path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(Error::invalid(format!("{} is not a regular file", path.display())));
        }
        if path.file_name().is_none() {
            return Err(Error::invalid(format!("{} is not the name of a file", path.display())));
        }
        let part = PartFile::open(&path)?;
        let existed = path.symlink_metadata().is_ok();
        Ok(Self { path, part, existed })
    }

    /// Moves the complete file to its final name, and gives it the remote file's modification time.
    /// A new file also gets the remote permission bits `mode`, except that only its owner may write to it.
    pub(super) fn publish(&self, mtime: Timestamp, mode: u16) -> Result<()> {
        let io_error = |e| Error::io(self.path.display().to_string(), e);
        let file = self.part.file();
        if self.existed
            && let Ok(old) = std::fs::metadata(&self.path)
        {
            file.set_permissions(old.permissions()).map_err(io_error)?;
        } else {
            let mode = (u32::from(mode) & 0o755) | 0o600;
            // Some file systems, such as FAT, do not support permissions.
            let _ = file.set_permissions(Permissions::from_mode(mode));
        }
        if let Ok(ns) = u64::try_from(mtime.0) {
            file.set_modified(UNIX_EPOCH + Duration::from_nanos(ns)).map_err(io_error)?;
        }
        let name = self.path.file_name().unwrap_or_default();
        let published =
            if self.existed { self.part.publish_replacing(name) } else { self.part.publish(name) };
        published.map_err(io_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn only_regular_files_are_replaced() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let name = Name::new("letter").expect("the name is valid");
        std::fs::create_dir(folder.path().join("letter")).expect("the folder is created");
        for path in [folder.path(), Path::new("/dev/null")] {
            let rejected = Target::open(path, &name).map(drop).expect_err("it is not a file");
            assert_eq!(rejected.kind(), ErrorKind::Invalid);
        }
    }

    #[test]
    fn only_a_file_that_existed_at_the_start_is_replaced() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let name = Name::new("letter").expect("the name is valid");
        let path = folder.path().join("letter");
        let target = Target::open(&path, &name).expect("the folder is writable");
        std::fs::write(&path, "saved meanwhile").expect("the file is written");
        let error = target.publish(Timestamp::default(), 0o600).expect_err("the name is taken");
        assert_eq!(error.kind(), ErrorKind::Exists);
        drop(target);

        let target = Target::open(&path, &name).expect("the folder is writable");
        target.publish(Timestamp::default(), 0o600).expect("the file is replaced");
        assert_eq!(std::fs::read(&path).expect("the file is read"), b"");
    }

    #[test]
    fn file_appears_atomically_and_has_one_writer() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let name = Name::new("letter").expect("the name is valid");
        let target = Target::open(folder.path(), &name).expect("the folder is writable");
        assert_eq!(target.path, folder.path().join("letter"));
        let other = Target::open(&target.path, &name).map(drop).expect_err("it is in use");
        assert_eq!(other.kind(), ErrorKind::Conflict);
        std::fs::write(PartFile::path_for(&target.path), "dear").expect("the file is written");
        assert!(!target.path.exists());
        target.publish(Timestamp::new(5, 0), 0o4666).expect("the file is published");
        let published = std::fs::metadata(&target.path).expect("the file exists");
        assert_eq!((published.mtime(), published.mode() & 0o7777), (5, 0o644));
        assert_eq!(std::fs::read(&target.path).expect("the file is read"), b"dear");
        assert_eq!(std::fs::read_dir(folder.path()).expect("the folder is listed").count(), 1);
    }
}
