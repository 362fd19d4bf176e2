//! Allocates node ids from a range shared by all folders that a device syncs with a project, since
//! a server grants only a few ranges. An id must never be reused, so a block is recorded as
//! reserved before any of its ids are handed out.

use crate::mirror::ids::UsedBlocks;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The file that stores the range and its reserved blocks.
const RANGE_FILE: &str = "range";
/// The file content that means a new range is needed.
const NO_RANGE: &[u8] = b"none";
/// The lock file held while reserving a block.
const LOCK_FILE: &str = "lock";

/// The node ids that this device may use in a project, stored in a dedicated directory.
pub struct SharedIds(PathBuf);

impl SharedIds {
    /// Creates an allocator backed by `folder`, which need not exist yet.
    pub fn new(folder: PathBuf) -> Self {
        Self(folder)
    }

    /// Returns the directory, which exists once an id has been reserved.
    pub(crate) fn dir(&self) -> &Path {
        &self.0
    }

    /// Reserves a block of ids. If no block is free, calls `new_range` to request another range.
    pub(crate) fn reserve(
        &self,
        random: u64,
        new_range: impl FnOnce() -> Result<u32>,
    ) -> Result<Range<u64>> {
        let _lock = self.lock()?;
        let saved = match std::fs::read(self.0.join(RANGE_FILE)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|e| self.io_error(e))?,
        };

        if let Some(mut used) = UsedBlocks::decode(&saved)
            && let Some(ids) = used.reserve(random)
        {
            self.disk().replace(RANGE_FILE, &used.encode())?;
            return Ok(ids);
        }

        let mut used = UsedBlocks::new(new_range()?);
        let ids = used.reserve(random);
        self.disk().replace(RANGE_FILE, &used.encode())?;
        ids.ok_or_else(|| Error::corrupt("a new id range has no free block"))
    }

    /// Abandons the current range, whose ids may already be in use if this device or the server was
    /// restored from a backup.
    pub(crate) fn discard_range(&self) -> Result<()> {
        let _lock = self.lock()?;
        self.disk().replace(RANGE_FILE, NO_RANGE)
    }

    fn lock(&self) -> Result<File> {
        self.disk()
            .create_root()
            .map_err(|error| error.context(self.0.display()))?;
        let lock = File::create(self.0.join(LOCK_FILE)).map_err(|e| self.io_error(e))?;
        flock(&lock, FlockOperation::LockExclusive).map_err(|e| self.io_error(e.into()))?;
        Ok(lock)
    }

    fn disk(&self) -> Disk {
        Disk::new(self.0.clone(), None)
    }

    fn io_error(&self, e: std::io::Error) -> Error {
        Error::io(self.0.display().to_string(), e)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn folders_of_a_device_share_a_range_of_ids() {
        let dir = tempfile::tempdir().expect("the temporary folder is created");
        let mut ranges = 0;
        let mut next = |random| {
            let ids = SharedIds::new(dir.path().join("ids"));
            let new_range = || {
                ranges += 1;
                Ok(ranges)
            };
            (
                ids.reserve(random, new_range)
                    .expect("the server grants ids")
                    .start,
                ranges,
            )
        };
        let taken: HashSet<(u64, u32)> = (0..100).map(|folder| next(folder / 3)).collect();
        assert!(taken.len() == 100 && taken.iter().all(|(_, ranges)| *ranges == 1));
        SharedIds::new(dir.path().join("ids"))
            .discard_range()
            .expect("the file is written");
        assert_eq!(next(0).1, 2);
    }
}
