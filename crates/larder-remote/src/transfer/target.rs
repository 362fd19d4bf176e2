//! The place of a downloaded file on this machine. What has arrived is beside it, in a hidden file, until the
//! file is complete.

use larder_core::name::NAME_MAX_BYTES;
use larder_core::{ChunkId, Error, Name, Result, Timestamp};
use larder_sync::PART_SUFFIX;
use rustix::fs::OFlags;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions, TryLockError};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// The place of a file on this machine, and the file beside it with the received part.
pub(super) struct Target {
    pub(super) path: PathBuf,
    part: PathBuf,
    pub(super) file: File,
}

impl Target {
    /// Opens the file for what arrives, or the one of an interrupted download.
    pub(super) fn open(to: &Path, name: &Name) -> Result<Self> {
        let path = if to.is_dir() { to.join(OsStr::from_bytes(name.as_bytes())) } else { to.to_owned() };
        // The download would take the place of a device such as /dev/null.
        if std::fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Err(Error::invalid(format!("{} is not a regular file", path.display())));
        }
        let failed = |e| Error::io(path.display().to_string(), e);
        let nameless = || Error::invalid(format!("{} is not the name of a file", path.display()));
        let part = path.with_file_name(part_name(path.file_name().ok_or_else(nameless)?));
        // In a folder that others can write to, the file could be a link to one of this user.
        let flags = OFlags::NOFOLLOW.bits() as i32;
        let mut options = File::options();
        options.create(true).truncate(false).read(true).write(true).custom_flags(flags);
        let file = options.open(&part).map_err(failed)?;
        let busy = || Error::conflict(format!("another command downloads {}", path.display()));
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(busy()),
            Err(TryLockError::Error(e)) => return Err(failed(e)),
        }
        // The other command may just have published it.
        let own = file.metadata().map_err(failed)?;
        let is_there = std::fs::metadata(&part).is_ok_and(|now| now.ino() == own.ino());
        if is_there { Ok(Self { path, part, file }) } else { Err(busy()) }
    }

    /// Gives the complete file its name, with the time of the one at the server. A new file also gets the
    /// permission bits `mode` of that one, but only its owner may write to it.
    pub(super) fn publish(&self, mtime: Timestamp, mode: u16) -> Result<()> {
        let failed = |e| Error::io(self.path.display().to_string(), e);
        if let Ok(old) = std::fs::metadata(&self.path) {
            self.file.set_permissions(old.permissions()).map_err(failed)?;
        } else {
            let mode = (u32::from(mode) & 0o755) | 0o600;
            // Some disks, such as those with FAT, have no permissions.
            let _ = self.file.set_permissions(Permissions::from_mode(mode));
        }
        if let Ok(ns) = u64::try_from(mtime.0) {
            self.file.set_modified(UNIX_EPOCH + Duration::from_nanos(ns)).map_err(failed)?;
        }
        self.file.sync_all().map_err(failed)?;
        std::fs::rename(&self.part, &self.path).map_err(failed)?;
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all()).map_err(failed)
    }
}

/// Returns the name of the hidden file for the file `name`. If that is long, it contains its hash in its
/// place, because a name has at most 255 bytes.
pub(crate) fn part_name(name: &OsStr) -> OsString {
    let hidden = |name: &[u8]| OsString::from_vec([&b"."[..], name, PART_SUFFIX.as_bytes()].concat());
    let own = hidden(name.as_bytes());
    if own.len() <= NAME_MAX_BYTES {
        return own;
    }
    hidden(ChunkId::from_body(name.as_bytes()).to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn only_regular_files_are_replaced() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let name = Name::new("letter").expect("the name is valid");
        std::fs::create_dir(folder.path().join("letter")).expect("the folder is created");
        for place in [folder.path(), Path::new("/dev/null")] {
            let refused = Target::open(place, &name).map(drop).expect_err("it is not a file");
            assert_eq!(refused.kind(), ErrorKind::Invalid);
        }
    }

    #[test]
    fn a_file_may_have_the_longest_name() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        for length in [242, 243, NAME_MAX_BYTES] {
            let name = Name::new("x".repeat(length)).expect("the name is valid");
            let target = Target::open(folder.path(), &name).expect("the folder is writable");
            target.publish(Timestamp::default(), 0o600).expect("the file is published");
            assert!(folder.path().join("x".repeat(length)).exists());
        }
    }

    #[test]
    fn a_file_appears_at_once_and_one_command_writes_it() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let name = Name::new("letter").expect("the name is valid");
        let target = Target::open(folder.path(), &name).expect("the folder is writable");
        assert_eq!(target.path, folder.path().join("letter"));
        let other = Target::open(&target.path, &name).map(drop).expect_err("it is in use");
        assert_eq!(other.kind(), ErrorKind::Conflict);
        std::fs::write(&target.part, "dear").expect("the file is written");
        assert!(!target.path.exists());
        target.publish(Timestamp::new(5, 0), 0o4666).expect("the file is published");
        let published = std::fs::metadata(&target.path).expect("the file exists");
        assert_eq!((published.mtime(), published.mode() & 0o7777), (5, 0o644));
        assert_eq!(std::fs::read(&target.path).expect("the file is read"), b"dear");
        assert_eq!(std::fs::read_dir(folder.path()).expect("the folder is listed").count(), 1);
    }
}
