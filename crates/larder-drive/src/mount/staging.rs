//! The staging area of an open file, which holds random writes until they are committed. Staged
//! bytes keep their file offset. Small amounts stay in memory, and larger amounts go to an
//! anonymous sparse file. The page cache keeps that file fast, and writeback bounds its memory use.

use crate::drive::temp_file::{self, StagingDir, staging_error};
use larder_core::{Error, MemoryBudget, Reservation, Result};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Staged bytes are kept in memory if all of them are below this offset and the budget allows it.
const MAX_MEMORY_BYTES: u64 = 128 * 1024;

/// The staging area of one file.
pub(super) struct Staging {
    dir: StagingDir,
    budget: MemoryBudget,
    bytes: Storage,
}

enum Storage {
    Memory(Vec<u8>, Reservation),
    File(Arc<File>),
}

/// A view of a staging area that can be read without holding the open file's lock. Later writes may
/// become visible through it.
#[derive(Clone)]
pub(super) enum StagingSnapshot {
    Memory(Arc<Vec<u8>>),
    File(Arc<File>),
}

impl Staging {
    pub fn new(dir: StagingDir, budget: MemoryBudget) -> Self {
        let reserved = budget.empty_reservation();
        Self {
            dir,
            budget,
            bytes: Storage::Memory(Vec::new(), reserved),
        }
    }

    /// Writes `bytes` at `at`.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk.
    pub fn write(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        let end = at + bytes.len() as u64;
        if let Storage::Memory(buffer, reserved) = &mut self.bytes {
            let end = end as usize;
            if end as u64 <= MAX_MEMORY_BYTES && reserved.grow_to(end.max(buffer.len())) {
                if buffer.len() < end {
                    buffer.resize(end, 0);
                }
                buffer[at as usize..end].copy_from_slice(bytes);
                return Ok(());
            }

            // The write does not fit in memory, so move the staged bytes to a file.
            let file = temp_file::create(&self.dir)?;
            file.write_all_at(buffer, 0).map_err(staging_error)?;
            self.bytes = Storage::File(Arc::new(file));
        }
        match &self.bytes {
            Storage::File(file) => file.write_all_at(bytes, at).map_err(staging_error),
            Storage::Memory(..) => unreachable!("the staged bytes were just moved to a file"),
        }
    }

    /// Returns the current content, to be read without the file's lock.
    pub fn snapshot(&self) -> StagingSnapshot {
        match &self.bytes {
            Storage::Memory(buffer, _) => StagingSnapshot::Memory(Arc::new(buffer.clone())),
            Storage::File(file) => StagingSnapshot::File(file.clone()),
        }
    }

    /// Returns the `len` bytes at offset `at`. Reads from a staging file are deferred, so that they
    /// can happen without holding the open file's lock.
    ///
    /// # Errors
    /// `Corrupt` if the bytes were never staged.
    pub fn slice(&self, at: u64, len: u64) -> Result<StagedSlice> {
        match &self.bytes {
            Storage::Memory(buffer, _) => {
                let mut bytes = vec![0; len as usize];
                read_memory(buffer, at, &mut bytes)?;
                Ok(StagedSlice::Read(bytes))
            }
            Storage::File(file) => Ok(StagedSlice::Deferred {
                file: file.clone(),
                at,
                len,
            }),
        }
    }

    /// Returns the folder for staging files.
    pub fn dir(&self) -> StagingDir {
        self.dir.clone()
    }

    /// Drops all bytes and releases their space.
    pub fn clear(&mut self) {
        let is_empty = matches!(&self.bytes, Storage::Memory(buffer, _) if buffer.is_empty());
        if !is_empty {
            *self = Staging::new(self.dir.clone(), self.budget.clone());
        }
    }
}

/// Staged bytes, in memory or still to be read.
pub(super) enum StagedSlice {
    Read(Vec<u8>),
    Deferred { file: Arc<File>, at: u64, len: u64 },
}

impl StagedSlice {
    /// Returns the bytes.
    pub fn bytes(self) -> Result<bytes::Bytes> {
        match self {
            StagedSlice::Read(bytes) => Ok(bytes.into()),
            StagedSlice::Deferred { file, at, len } => {
                let mut bytes = vec![0; len as usize];
                file.read_exact_at(&mut bytes, at).map_err(staging_error)?;
                Ok(bytes.into())
            }
        }
    }
}

impl StagingSnapshot {
    /// Reads the bytes from `at` on into `out`.
    pub fn read(&self, at: u64, out: &mut [u8]) -> Result<()> {
        match self {
            StagingSnapshot::Memory(buffer) => read_memory(buffer, at, out),
            StagingSnapshot::File(file) => file.read_exact_at(out, at).map_err(staging_error),
        }
    }
}

fn read_memory(buffer: &[u8], at: u64, out: &mut [u8]) -> Result<()> {
    let from = at as usize;
    let bytes = buffer.get(from..from + out.len());
    out.copy_from_slice(bytes.ok_or_else(|| Error::corrupt("staged bytes are missing"))?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spills_to_a_file_when_it_grows() {
        let folder = tempfile::tempdir().expect("temporary folder was created");
        for dir in [None, Some(Arc::new(folder.path().to_path_buf()))] {
            let mut staging = Staging::new(dir, MemoryBudget::new(1 << 20));
            staging.write(5, b"first").expect("the data is in memory");
            staging
                .write(MAX_MEMORY_BYTES + 5, b"second")
                .expect("the data is in a file");
            let mut read_back = [0; 5];
            staging
                .snapshot()
                .read(5, &mut read_back)
                .expect("bytes were moved to the file");
            assert_eq!(&read_back, b"first");
            let part = staging
                .slice(MAX_MEMORY_BYTES + 5, 6)
                .expect("the data is in a file");
            assert_eq!(part.bytes().expect("the data is in a file"), &b"second"[..]);
        }
    }

    #[test]
    fn spills_to_a_file_when_the_budget_is_exhausted() {
        let budget = MemoryBudget::new(4);
        let mut staging = Staging::new(None, budget.clone());
        staging.write(0, b"12345").expect("the data is in a file");
        assert!(matches!(staging.bytes, Storage::File(_)));
        staging.clear();
        staging.write(0, b"1234").expect("the data is in memory");
        assert!(matches!(staging.bytes, Storage::Memory(..)) && budget.try_reserve(1).is_none());
    }
}
