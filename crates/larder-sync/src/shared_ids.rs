//! Ids for new nodes of a project, from a range that all synchronised folders of a device share: a server
//! grants few ranges. No id may be used twice, so a block counts as taken before any of its ids is used.

use crate::mirror::ids::UsedBlocks;
use larder_core::{Error, Result};
use larder_store::log::Disk;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::PathBuf;

/// The file with the range, and which blocks of it were taken.
const FILE: &str = "range";
/// Its content if a new range is needed.
const FORGOTTEN: &[u8] = b"none";
/// The file that a process has locked while it takes a block.
const LOCK: &str = "lock";

/// The ids of a project that this device may use. They are in a folder of their own.
pub struct SharedIds(PathBuf);

impl SharedIds {
    /// Returns the ids in `folder`, which need not exist yet.
    pub fn new(folder: PathBuf) -> Self {
        Self(folder)
    }

    /// Takes a block of ids. If none is free, `new_range` requests another range.
    pub(crate) fn take(&self, random: u64, new_range: impl FnOnce() -> Result<u32>) -> Result<Range<u64>> {
        let _lock = self.lock()?;
        let saved = match std::fs::read(self.0.join(FILE)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|e| self.failed(e))?,
        };
        let mut used = UsedBlocks::decode(&saved);
        let mut ids = used.as_mut().and_then(|used| used.take(random));
        if ids.is_none() {
            ids = used.insert(UsedBlocks::new(new_range()?)).take(random);
        }
        self.disk().replace(FILE, &used.map_or_else(Vec::new, |used| used.encode()))?;
        ids.ok_or_else(|| Error::corrupt("a new id range has no free block"))
    }

    /// Takes no more ids from the present range. If this device or the server was restored from a backup,
    /// they may be in use.
    pub(crate) fn forget(&self) -> Result<()> {
        let _lock = self.lock()?;
        self.disk().replace(FILE, FORGOTTEN)
    }

    fn lock(&self) -> Result<File> {
        self.disk().make_root().map_err(|error| error.about(self.0.display()))?;
        let lock = File::create(self.0.join(LOCK)).map_err(|e| self.failed(e))?;
        flock(&lock, FlockOperation::LockExclusive).map_err(|e| self.failed(e.into()))?;
        Ok(lock)
    }

    fn disk(&self) -> Disk {
        Disk::new(self.0.clone(), None)
    }

    fn failed(&self, e: std::io::Error) -> Error {
        Error::io(self.0.display().to_string(), e)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn folders_of_a_device_share_a_range_of_ids() {
        let place = tempfile::tempdir().expect("the temporary folder is created");
        let mut ranges = 0;
        let mut next = |random| {
            let ids = SharedIds::new(place.path().join("ids"));
            let new_range = || {
                ranges += 1;
                Ok(ranges)
            };
            (ids.take(random, new_range).expect("the server grants ids").start, ranges)
        };
        let taken: HashSet<(u64, u32)> = (0..100).map(|folder| next(folder / 3)).collect();
        assert!(taken.len() == 100 && taken.iter().all(|(_, ranges)| *ranges == 1));
        SharedIds::new(place.path().join("ids")).forget().expect("the file is written");
        assert_eq!(next(0).1, 2);
    }
}
