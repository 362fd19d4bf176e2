//! The local destination of a download. Partial data is kept in a hidden file next to it until the
//! download is complete.

use larder_core::{Error, Result, Timestamp};
use larder_sync::{PartFile, supports_syncfs};
use std::collections::hash_map::{Entry, HashMap};
use std::fs::{File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// For more files than this, the whole file system is flushed at once instead of each file.
const MAX_INDIVIDUAL_SYNCS: usize = 16;

/// A download's destination path, and the hidden file that holds the partial data.
pub(super) struct Target {
    pub(super) path: PathBuf,
    pub(super) part: PartFile,
    /// True if the file existed when the download began. A file that appears later is not
    /// overwritten.
    existed: bool,
}

impl Target {
    /// Creates the partial file, or reopens the one left by an interrupted download.
    pub(super) fn open(path: &Path) -> Result<Self> {
        // Without this check, the download could replace a device file such as `/dev/null`.
        if std::fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(Error::invalid(format!(
                "{} is not a regular file",
                path.display()
            )));
        }
        if path.file_name().is_none() {
            return Err(Error::invalid(format!(
                "{} is not the name of a file",
                path.display()
            )));
        }

        let part = PartFile::open(path)?;
        let existed = path.symlink_metadata().is_ok();
        Ok(Self {
            path: path.to_owned(),
            part,
            existed,
        })
    }

    /// Moves the complete file to its final name, and gives it the remote file's modification time.
    /// A new file also gets the remote permission bits `mode`, except that only its owner may write
    /// to it.
    pub(super) fn publish(&self, mtime: Timestamp, mode: u16) -> Result<()> {
        self.set_attributes(mtime, mode)?;
        let name = self.path.file_name().unwrap_or_default();
        let published = if self.existed {
            self.part.publish_replacing(name)
        } else {
            self.part.publish(name)
        };
        published.map_err(|e| Error::io(self.path.display().to_string(), e))
    }

    fn set_attributes(&self, mtime: Timestamp, mode: u16) -> Result<()> {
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
            file.set_modified(UNIX_EPOCH + Duration::from_nanos(ns))
                .map_err(io_error)?;
        }
        Ok(())
    }
}

/// Flushes the partial files of many targets together. Stage them, flush, publish them, and flush
/// again.
pub(super) struct TargetBatch {
    is_large: bool,
    /// An open file on each file system that has to be flushed, by device number.
    file_systems: HashMap<u64, File>,
}

/// A target whose partial file is complete. The file is closed, because processes are usually
/// limited to 1024 open files.
pub(super) struct StagedTarget {
    path: PathBuf,
    existed: bool,
    is_flushed_by_batch: bool,
}

impl TargetBatch {
    /// Creates a batch for `count` files.
    pub(super) fn new(count: usize) -> Self {
        Self {
            is_large: count > MAX_INDIVIDUAL_SYNCS,
            file_systems: HashMap::new(),
        }
    }

    /// Closes a complete target.
    pub(super) fn stage(&mut self, target: Target) -> Result<StagedTarget> {
        let Target {
            path,
            part,
            existed,
        } = target;
        let io_error = |e| Error::io(path.display().to_string(), e);
        let is_flushed_by_batch = self.is_large && supports_syncfs(part.file());
        if is_flushed_by_batch {
            let device = part.file().metadata().map_err(io_error)?.dev();
            if let Entry::Vacant(slot) = self.file_systems.entry(device) {
                // Open the partial file again, because a duplicate descriptor would keep it locked.
                slot.insert(File::open(PartFile::path_for(&path)).map_err(io_error)?);
            }
        }

        part.keep();
        Ok(StagedTarget {
            path,
            existed,
            is_flushed_by_batch,
        })
    }

    /// Makes the content and the names of the staged files durable.
    pub(super) fn flush(&self) -> Result<()> {
        let flushed = self.file_systems.values().try_for_each(rustix::fs::syncfs);
        flushed.map_err(|e| Error::io("cannot flush the downloaded files", e.into()))
    }
}

impl StagedTarget {
    /// Like [`Target::publish`]. The partial file was not locked while it was closed, so
    /// `is_complete` has to verify it again.
    pub(super) fn publish(
        self,
        is_complete: impl FnOnce(&File) -> Result<bool>,
        mtime: Timestamp,
        mode: u16,
    ) -> Result<()> {
        let target = Target {
            part: PartFile::open(&self.path)?,
            path: self.path,
            existed: self.existed,
        };
        if !is_complete(target.part.file())? {
            return Err(Error::conflict("another download has the same destination"));
        }

        if !self.is_flushed_by_batch {
            return target.publish(mtime, mode);
        }
        target.set_attributes(mtime, mode)?;
        let published = target
            .part
            .publish_unflushed(target.path.file_name().unwrap_or_default(), target.existed);
        published.map_err(|e| Error::io(target.path.display().to_string(), e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;

    #[test]
    fn only_regular_files_are_replaced() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        for path in [folder.path(), Path::new("/dev/null")] {
            let rejected = Target::open(path).map(drop).expect_err("it is not a file");
            assert_eq!(rejected.kind(), ErrorKind::Invalid);
        }
    }

    #[test]
    fn only_a_file_that_existed_at_the_start_is_replaced() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let path = folder.path().join("letter");
        let target = Target::open(&path).expect("the folder is writable");
        std::fs::write(&path, "saved meanwhile").expect("the file is written");
        let error = target
            .publish(Timestamp::default(), 0o600)
            .expect_err("the name is taken");
        assert_eq!(error.kind(), ErrorKind::Exists);
        drop(target);

        let target = Target::open(&path).expect("the folder is writable");
        target
            .publish(Timestamp::default(), 0o600)
            .expect("the file is replaced");
        assert_eq!(std::fs::read(&path).expect("the file is read"), b"");
    }

    #[test]
    fn staged_file_is_published_only_if_it_is_intact_and_its_name_is_still_free() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let mut batch = TargetBatch::new(MAX_INDIVIDUAL_SYNCS + 1);
        let [intact, changed, taken] = ["intact", "changed", "taken"].map(|name| {
            let target = Target::open(&folder.path().join(name)).expect("the folder is writable");
            batch.stage(target).expect("the file is staged")
        });
        batch.flush().expect("the files are flushed");
        std::fs::write(folder.path().join("taken"), "saved meanwhile")
            .expect("the file is written");
        let outcomes =
            [(intact, true), (changed, false), (taken, true)].map(|(target, is_complete)| {
                target
                    .publish(|_| Ok(is_complete), Timestamp::default(), 0o600)
                    .map_err(|error| error.kind())
            });
        assert_eq!(
            outcomes,
            [Ok(()), Err(ErrorKind::Conflict), Err(ErrorKind::Exists)]
        );
        assert!(folder.path().join("intact").exists() && !folder.path().join("changed").exists());
    }

    #[test]
    fn file_appears_atomically_and_has_one_writer() {
        let folder = tempfile::tempdir().expect("the temporary folder is created");
        let target = Target::open(&folder.path().join("letter")).expect("the folder is writable");
        assert_eq!(target.path, folder.path().join("letter"));
        let other = Target::open(&target.path)
            .map(drop)
            .expect_err("it is in use");
        assert_eq!(other.kind(), ErrorKind::Conflict);
        std::fs::write(PartFile::path_for(&target.path), "dear").expect("the file is written");
        assert!(!target.path.exists());
        target
            .publish(Timestamp::new(5, 0), 0o4666)
            .expect("the file is published");
        let published = std::fs::metadata(&target.path).expect("the file exists");
        assert_eq!((published.mtime(), published.mode() & 0o7777), (5, 0o644));
        assert_eq!(
            std::fs::read(&target.path).expect("the file is read"),
            b"dear"
        );
        assert_eq!(
            std::fs::read_dir(folder.path())
                .expect("the folder is listed")
                .count(),
            1
        );
    }
}
