//! An open file in a data directory.

use crate::log::io_trace::{IoEvent, IoOperation, IoTrace};
use larder_core::{Error, Result};
use rustix::fs;
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;

/// An open file in a data directory.
#[derive(Debug)]
pub(crate) struct DiskFile {
    pub(super) file: File,
    /// Its name in the data directory, for messages.
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) trace: Option<Arc<IoTrace>>,
}

impl DiskFile {
    /// Writes `parts` one after the other at `offset`. After an error any part may have been written.
    ///
    /// # Errors
    /// `NoSpace` and other errors of pwritev(2).
    pub(crate) fn write_at(&self, mut parts: &mut [IoSlice<'_>], mut offset: u64) -> Result<()> {
        if let Some(trace) = &self.trace {
            trace.check(IoOperation::Write).map_err(|e| self.failed("write", e))?;
            let bytes = parts.iter().flat_map(|part| part.iter().copied()).collect();
            trace.record(|| IoEvent::Write(self.name.clone(), offset, bytes));
        }
        // Skips empty parts, of which pwritev(2) would write nothing.
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            match rustix::io::pwritev(&self.file, parts, offset) {
                Ok(0) => return Err(self.failed("write", io::ErrorKind::WriteZero.into())),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut parts, written);
                }
                Err(Errno::INTR) => {}
                Err(e) => return Err(self.failed("write", e.into())),
            }
        }
        Ok(())
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file.
    pub(crate) fn read_at(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        if let Some(trace) = &self.trace {
            trace.check(IoOperation::Read).map_err(|e| self.failed("read", e))?;
        }
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            let left = len - bytes.len();
            let mut rest = bytes.spare_capacity_mut();
            rest = &mut rest[..left];
            match rustix::io::pread(&self.file, rest, at).map(|(filled, _)| filled.len()) {
                Ok(0) => break,
                Ok(read) => {
                    let filled = bytes.len() + read;
                    // SAFETY: pread(2) filled `read` bytes of the spare capacity.
                    unsafe { bytes.set_len(filled) };
                }
                Err(Errno::INTR) => {}
                Err(e) => return Err(self.failed("read", e.into())),
            }
        }
        Ok(bytes)
    }

    /// Returns `len` bytes at `offset` if all of them are in the page cache. Source: preadv2(2), RWF_NOWAIT.
    pub(crate) fn read_cached(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        let mut bytes: Vec<u8> = Vec::with_capacity(len);
        let part = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: len };
        let fd = self.file.as_raw_fd();
        let offset = i64::try_from(offset).ok()?;
        // SAFETY: an open descriptor, and one part of `len` bytes that this owns.
        let read = unsafe { libc::preadv2(fd, &raw const part, 1, offset, libc::RWF_NOWAIT) };
        if usize::try_from(read) != Ok(len) {
            return None;
        }
        // SAFETY: preadv2(2) filled all of it.
        unsafe { bytes.set_len(len) };
        Some(bytes)
    }

    /// Asks the kernel to read ahead a range. This is a hint without errors. Source: posix_fadvise(2).
    pub(crate) fn prefetch(&self, offset: u64, len: u64) {
        if let Some(len) = std::num::NonZeroU64::new(len) {
            let hinted = fs::fadvise(&self.file, offset, Some(len), fs::Advice::WillNeed);
            hinted.unwrap_or_else(|error| tracing::debug!(%error, "read-ahead hint failed"));
        }
    }

    /// Makes all writes so far durable.
    ///
    /// # Errors
    /// Returns errors of fdatasync(2). After one, earlier writes may be lost even if a later call succeeds.
    pub(crate) fn sync(&self) -> Result<()> {
        if let Some(trace) = &self.trace {
            trace.check(IoOperation::Sync).map_err(|e| self.failed("sync", e))?;
        }
        self.file.sync_data().map_err(|e| self.failed("sync", e))?;
        if let Some(trace) = &self.trace {
            trace.record(|| IoEvent::Sync(self.name.clone()));
        }
        Ok(())
    }

    /// Checks that the file still has a name. The content of a deleted file is lost when this process closes
    /// it.
    ///
    /// # Errors
    /// `Unavailable` if the file was deleted, and errors of fstat(2).
    pub(crate) fn check_not_deleted(&self) -> Result<()> {
        let stat = fs::fstat(&self.file).map_err(|e| self.failed("stat", e.into()))?;
        if stat.st_nlink > 0 {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "{} was deleted while it was in use: start the server or the mount again",
            self.name
        )))
    }

    /// Checks that the file is still where it was opened. Otherwise, another store may be there by now.
    ///
    /// # Errors
    /// `Unavailable` if the file or a folder above it was deleted or moved, and errors of fstat(2).
    pub(crate) fn check_in_place(&self) -> Result<()> {
        let own = fs::fstat(&self.file).map_err(|e| self.failed("stat", e.into()))?;
        if fs::stat(&self.path).is_ok_and(|found| (found.st_dev, found.st_ino) == (own.st_dev, own.st_ino)) {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "{} was deleted or moved while it was in use: start the server or the mount again",
            self.name
        )))
    }

    /// Asks the kernel to start writing a range now, so that a later sync has less to wait for. This is a
    /// hint without errors.
    pub(crate) fn start_writeback(&self, offset: u64, len: u64) {
        let flags = libc::SYNC_FILE_RANGE_WRITE;
        // SAFETY: plain numbers and an open descriptor.
        unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset as i64, len as i64, flags) };
    }

    /// Allocates the blocks of a range behind the end of the file, but keeps its length. This is a hint
    /// without errors. Returns true if the file may have such blocks now.
    ///
    /// Only for ext4, which otherwise reserves each block of 4 KiB when it is written. Blocks that are there
    /// already reduce the CPU time for writing a GiB from 0.33 to 0.24 s.
    pub(crate) fn allocate(&self, offset: u64, len: u64) -> bool {
        // Source: EXT4_SUPER_MAGIC in statfs(2).
        let is_ext4 = fs::fstatfs(&self.file).is_ok_and(|stat| stat.f_type == 0xEF53);
        if is_ext4 {
            // On a full disk, this fails after a part.
            let _ = fs::fallocate(&self.file, fs::FallocateFlags::KEEP_SIZE, offset, len);
        }
        is_ext4
    }

    /// Gives back the blocks of a range, which then reads as zeros.
    ///
    /// # Errors
    /// `Unsupported` if the file system has no holes, and other errors of fallocate(2).
    pub(crate) fn punch(&self, offset: u64, len: u64) -> Result<()> {
        let flags = fs::FallocateFlags::PUNCH_HOLE | fs::FallocateFlags::KEEP_SIZE;
        fs::fallocate(&self.file, flags, offset, len).map_err(|e| self.failed("evict from", e.into()))?;
        if let Some(trace) = self.trace.as_ref().filter(|_| self.len().is_ok_and(|end| offset < end)) {
            trace.record(|| IoEvent::Write(self.name.clone(), offset, vec![0; len as usize]));
        }
        Ok(())
    }

    /// Returns true if the byte at `offset` has no block. Source: SEEK_DATA in lseek(2).
    pub(crate) fn is_hole(&self, offset: u64) -> bool {
        fs::seek(&self.file, fs::SeekFrom::Data(offset))
            .map_or_else(|e| e == Errno::NXIO, |data| data > offset)
    }

    /// Asks the kernel to drop clean pages of the file from the page cache. This is a hint without errors.
    pub(crate) fn drop_cached(&self) {
        if let Err(error) = fs::fadvise(&self.file, 0, None, fs::Advice::DontNeed) {
            tracing::debug!(%error, "cannot drop the file from the page cache");
        }
    }

    /// Cuts or extends the file to `len` bytes.
    pub(crate) fn truncate(&self, len: u64) -> Result<()> {
        self.file.set_len(len).map_err(|e| self.failed("truncate", e))?;
        if let Some(trace) = &self.trace {
            trace.record(|| IoEvent::Truncate(self.name.clone(), len));
        }
        Ok(())
    }

    /// Returns the length of the file in bytes.
    pub(crate) fn len(&self) -> Result<u64> {
        Ok(self.file.metadata().map_err(|e| self.failed("stat", e))?.len())
    }

    fn failed(&self, what: &str, e: io::Error) -> Error {
        Error::io(format!("{what} {}", self.name), e)
    }
}
