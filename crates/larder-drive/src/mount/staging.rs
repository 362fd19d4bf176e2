//! Unpublished changes. The staging area of an open file: it holds bytes that are written at random until
//! they are committed. They have the same offset as in the file. A few are kept in memory, more in a sparse
//! file without a name. The kernel's page cache makes that file fast, and its writeback bounds the memory.

use super::budget::{Budget, Reservation};
use crate::drive::unnamed_file::{self, StagingDir, failed};
use larder_core::{Error, Result};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Staged bytes are kept in memory if all of them are below this offset and the budget allows it.
const MEMORY_MAX_BYTES: u64 = 128 * 1024;

/// The staging area of one file.
pub(super) struct Staging {
    place: StagingDir,
    budget: Arc<Budget>,
    bytes: Bytes,
}

enum Bytes {
    Memory(Vec<u8>, Reservation),
    File(Arc<File>),
}

/// The content of a staging area at one moment. Bytes that are staged later may become visible in it.
#[derive(Clone)]
pub(super) enum Staged {
    Memory(Arc<Vec<u8>>),
    File(Arc<File>),
}

impl Staging {
    pub fn new(place: StagingDir, budget: Arc<Budget>) -> Self {
        let reserved = budget.reserve(0).expect("reserving 0 bytes always succeeds");
        Self { place, budget, bytes: Bytes::Memory(Vec::new(), reserved) }
    }

    /// Writes `bytes` at `at`.
    ///
    /// # Errors
    /// `NoSpace` and other errors of the disk.
    pub fn write(&mut self, at: u64, bytes: &[u8]) -> Result<()> {
        let end = at + bytes.len() as u64;
        if let Bytes::Memory(held, reserved) = &mut self.bytes {
            let end = end as usize;
            if end as u64 <= MEMORY_MAX_BYTES && reserved.grow_to(end.max(held.len())) {
                if held.len() < end {
                    held.resize(end, 0);
                }
                held[at as usize..end].copy_from_slice(bytes);
                return Ok(());
            }
            let file = unnamed_file::create(&self.place)?;
            file.write_all_at(held, 0).map_err(failed)?;
            self.bytes = Bytes::File(Arc::new(file));
        }
        match &self.bytes {
            Bytes::File(file) => file.write_all_at(bytes, at).map_err(failed),
            Bytes::Memory(..) => unreachable!("the staged bytes were just moved to a file"),
        }
    }

    /// Returns the current content, to be read without the file's lock.
    pub fn staged(&self) -> Staged {
        match &self.bytes {
            Bytes::Memory(held, _) => Staged::Memory(Arc::new(held.clone())),
            Bytes::File(file) => Staged::File(file.clone()),
        }
    }

    /// Returns the `len` bytes from `at` on. Those in a staging file are read later, without the file's lock.
    ///
    /// # Errors
    /// `Corrupt` if they were never staged.
    pub fn part(&self, at: u64, len: u64) -> Result<StagedPart> {
        match &self.bytes {
            Bytes::Memory(held, _) => {
                let mut bytes = vec![0; len as usize];
                read_memory(held, at, &mut bytes)?;
                Ok(StagedPart::Read(bytes))
            }
            Bytes::File(file) => Ok(StagedPart::Later(file.clone(), at, len)),
        }
    }

    /// Returns the folder for staging files.
    pub fn place(&self) -> StagingDir {
        self.place.clone()
    }

    /// Drops all bytes and releases their space.
    pub fn clear(&mut self) {
        if !matches!(&self.bytes, Bytes::Memory(held, _) if held.is_empty()) {
            *self = Staging::new(self.place.clone(), self.budget.clone());
        }
    }
}

/// Staged bytes, in memory or still to be read.
pub(super) enum StagedPart {
    Read(Vec<u8>),
    Later(Arc<File>, u64, u64),
}

impl StagedPart {
    /// Returns the bytes.
    pub fn bytes(self) -> Result<bytes::Bytes> {
        match self {
            StagedPart::Read(bytes) => Ok(bytes.into()),
            StagedPart::Later(file, at, len) => {
                let mut bytes = vec![0; len as usize];
                file.read_exact_at(&mut bytes, at).map_err(failed)?;
                Ok(bytes.into())
            }
        }
    }
}

impl Staged {
    /// Reads the bytes from `at` on into `into`.
    pub fn read(&self, at: u64, into: &mut [u8]) -> Result<()> {
        match self {
            Staged::Memory(held) => read_memory(held, at, into),
            Staged::File(file) => file.read_exact_at(into, at).map_err(failed),
        }
    }
}

fn read_memory(held: &[u8], at: u64, into: &mut [u8]) -> Result<()> {
    let from = at as usize;
    let bytes = held.get(from..from + into.len());
    into.copy_from_slice(bytes.ok_or_else(|| Error::corrupt("staged bytes are missing"))?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_move_from_memory_to_a_file_when_they_grow() {
        let folder = tempfile::tempdir().expect("temporary folder was created");
        for place in [None, Some(Arc::new(folder.path().to_path_buf()))] {
            let mut staging = Staging::new(place, Arc::new(Budget::new(1 << 20)));
            staging.write(5, b"first").expect("the data is in memory");
            staging.write(MEMORY_MAX_BYTES + 5, b"second").expect("the data is in a file");
            let mut back = [0; 5];
            staging.staged().read(5, &mut back).expect("bytes were moved to the file");
            assert_eq!(&back, b"first");
            let part = staging.part(MEMORY_MAX_BYTES + 5, 6).expect("the data is in a file");
            assert_eq!(part.bytes().expect("the data is in a file"), &b"second"[..]);
        }
    }

    #[test]
    fn without_budget_bytes_go_to_a_file() {
        let budget = Arc::new(Budget::new(4));
        let mut staging = Staging::new(None, budget.clone());
        staging.write(0, b"12345").expect("the data is in a file");
        assert!(matches!(staging.bytes, Bytes::File(_)));
        staging.clear();
        staging.write(0, b"1234").expect("the data is in memory");
        assert!(matches!(staging.bytes, Bytes::Memory(..)) && budget.reserve(1).is_none());
    }
}
