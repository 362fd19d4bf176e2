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
use std::sync::atomic::{AtomicU64, Ordering};

/// What an operator should do about a disk that returns I/O errors.
pub(crate) const FAILING_DISK_HINT: &str =
    "the data directory's disk may be failing: check `dmesg`, and clone the disk with `ddrescue`";

/// The size of a file system block. Holes consist of whole blocks, and disks lose whole blocks.
pub(crate) const BLOCK_BYTES: u32 = 4 << 10;

/// An open file in a data directory.
#[derive(Debug)]
pub(crate) struct DiskFile {
    pub(super) file: File,
    /// Its name in the data directory, for messages.
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) trace: Option<Arc<IoTrace>>,
    pub(super) errors: Arc<AtomicU64>,
}

impl DiskFile {
    /// Writes `parts` consecutively, starting at `offset`. After an error, any portion of the data
    /// may have been written.
    ///
    /// # Errors
    /// `NoSpace` and other errors from pwritev(2).
    pub(crate) fn write_at(&self, mut parts: &mut [IoSlice<'_>], mut offset: u64) -> Result<()> {
        if let Some(trace) = &self.trace {
            trace
                .check(IoOperation::Write)
                .map_err(|e| self.io_error("write", e))?;
            let bytes: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
            if let Some((free, _)) = trace.free_and_size_bytes()
                && offset + bytes.len() as u64 > self.len()? + free
            {
                return Err(self.io_error("write", Errno::NOSPC.into()));
            }
            trace.remap_blocks(&self.name, offset..offset + bytes.len() as u64);
            trace.record(|| IoEvent::Write(self.name.clone(), offset, bytes));
        }
        // Skip leading empty parts. Otherwise pwritev(2) could return 0, which counts as an error
        // below.
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            match rustix::io::pwritev(&self.file, parts, offset) {
                Ok(0) => return Err(self.io_error("write", io::ErrorKind::WriteZero.into())),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut parts, written);
                }
                Err(Errno::INTR) => {}
                Err(e) => return Err(self.io_error("write", e.into())),
            }
        }
        Ok(())
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file.
    pub(crate) fn read_at(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        if let Some(trace) = &self.trace {
            trace
                .check_read(&self.name, offset..offset + len as u64)
                .map_err(|e| self.io_error("read", e))?;
        }
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            let remaining = len - bytes.len();
            let rest = &mut bytes.spare_capacity_mut()[..remaining];
            match rustix::io::pread(&self.file, rest, at).map(|(filled, _)| filled.len()) {
                Ok(0) => break,
                Ok(read) => {
                    let filled = bytes.len() + read;
                    // SAFETY: pread(2) filled `read` bytes of the spare capacity.
                    unsafe { bytes.set_len(filled) };
                }
                Err(Errno::INTR) => {}
                Err(e) => return Err(self.io_error("read", e.into())),
            }
        }
        Ok(bytes)
    }

    /// Like [`DiskFile::read_at`], but returns zeros in place of the blocks that the disk cannot
    /// read.
    pub(crate) fn read_around_bad_blocks(&self, offset: u64, len: usize) -> Result<Vec<u8>> {
        match self.read_at(offset, len) {
            Err(error) if error.errno() == Some(libc::EIO) => {}
            read => return read,
        }

        let end = self.len()?.min(offset + len as u64);
        let mut bytes = Vec::new();
        let mut start = offset;
        while start < end {
            let block_end = end.min((start + 1).next_multiple_of(BLOCK_BYTES.into()));
            match self.read_at(start, (block_end - start) as usize) {
                Ok(block) => bytes.extend_from_slice(&block),
                Err(error) if error.errno() == Some(libc::EIO) => {}
                Err(error) => return Err(error),
            }
            bytes.resize((block_end - offset) as usize, 0);
            start = block_end;
        }
        Ok(bytes)
    }

    /// Returns `len` bytes at `offset` if they are all in the page cache. Source: preadv2(2),
    /// RWF_NOWAIT.
    pub(crate) fn read_cached(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        if let Some(trace) = &self.trace
            && trace.has_bad_block(&self.name, offset..offset + len as u64)
        {
            return None;
        }

        let mut bytes: Vec<u8> = Vec::with_capacity(len);
        let part = libc::iovec {
            iov_base: bytes.as_mut_ptr().cast(),
            iov_len: len,
        };
        let fd = self.file.as_raw_fd();
        let offset = i64::try_from(offset).ok()?;
        // SAFETY: the descriptor is open, and the single iovec points to `len` bytes of capacity
        // owned by `bytes`.
        let read = unsafe { libc::preadv2(fd, &raw const part, 1, offset, libc::RWF_NOWAIT) };
        if usize::try_from(read) != Ok(len) {
            return None;
        }
        // SAFETY: preadv2(2) initialized all `len` bytes.
        unsafe { bytes.set_len(len) };
        Some(bytes)
    }

    /// Asks the kernel to read a range ahead. This is only a hint, so errors are ignored. Source:
    /// posix_fadvise(2).
    pub(crate) fn read_ahead(&self, offset: u64, len: u64) {
        if let Some(len) = std::num::NonZeroU64::new(len) {
            let hinted = fs::fadvise(&self.file, offset, Some(len), fs::Advice::WillNeed);
            if let Err(error) = hinted {
                tracing::debug!(%error, "read-ahead hint failed");
            }
        }
    }

    /// Makes all writes so far durable.
    ///
    /// # Errors
    /// Any error from fdatasync(2). After such an error, earlier writes may be lost even if a later
    /// call succeeds.
    pub(crate) fn sync(&self) -> Result<()> {
        if let Some(trace) = &self.trace {
            trace
                .check(IoOperation::Sync)
                .map_err(|e| self.io_error("sync", e))?;
        }
        self.file
            .sync_data()
            .map_err(|e| self.io_error("sync", e))?;
        if let Some(trace) = &self.trace {
            trace.record(|| IoEvent::Sync(self.name.clone()));
        }
        Ok(())
    }

    /// Checks that the file has not been unlinked, in which case its content would be lost when
    /// this process closes it.
    ///
    /// # Errors
    /// `Unavailable` if the file was deleted; any error from fstat(2).
    pub(crate) fn check_not_deleted(&self) -> Result<()> {
        let stat = fs::fstat(&self.file).map_err(|e| self.io_error("stat", e.into()))?;
        if stat.st_nlink > 0 {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "{} was deleted while in use: restart the server or mount",
            self.name
        )))
    }

    /// Checks that the file is still at the path it was opened from. If not, another store might be
    /// there now.
    ///
    /// # Errors
    /// `Unavailable` if the file or a parent directory was deleted or moved; any error from
    /// fstat(2).
    pub(crate) fn check_in_place(&self) -> Result<()> {
        let opened = fs::fstat(&self.file).map_err(|e| self.io_error("stat", e.into()))?;
        if fs::stat(&self.path)
            .is_ok_and(|found| (found.st_dev, found.st_ino) == (opened.st_dev, opened.st_ino))
        {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "{} was deleted or moved while in use: restart the server or mount",
            self.name
        )))
    }

    /// Asks the kernel to start writing back a range, so that a later sync has less to wait for.
    /// This is only a hint, so errors are ignored.
    pub(crate) fn start_writeback(&self, offset: u64, len: u64) {
        let flags = libc::SYNC_FILE_RANGE_WRITE;
        // SAFETY: the descriptor is open, and the other arguments are plain integers.
        unsafe { libc::sync_file_range(self.file.as_raw_fd(), offset as i64, len as i64, flags) };
    }

    /// Preallocates blocks past the end of the file without changing its length. Errors are
    /// ignored. Returns true if the file may now have preallocated blocks.
    ///
    /// This is done only on ext4, which otherwise reserves each 4 KiB block as it is written.
    /// Preallocation reduces the CPU time for writing a GiB from 0.33 s to 0.24 s.
    pub(crate) fn preallocate(&self, offset: u64, len: u64) -> bool {
        // Source: EXT4_SUPER_MAGIC in statfs(2).
        let is_ext4 = fs::fstatfs(&self.file).is_ok_and(|stat| stat.f_type == 0xEF53);
        if is_ext4 {
            // On a full disk, this may allocate only part of the range.
            let _ = fs::fallocate(&self.file, fs::FallocateFlags::KEEP_SIZE, offset, len);
        }
        is_ext4
    }

    /// Punches a hole: frees the blocks of a range, which then reads as zeros.
    ///
    /// # Errors
    /// `Unsupported` if the file system does not support holes; other errors from fallocate(2).
    pub(crate) fn punch_hole(&self, offset: u64, len: u64) -> Result<()> {
        let flags = fs::FallocateFlags::PUNCH_HOLE | fs::FallocateFlags::KEEP_SIZE;
        fs::fallocate(&self.file, flags, offset, len)
            .map_err(|e| self.io_error("offload from", e.into()))?;
        if let Some(trace) = &self.trace
            && self.len().is_ok_and(|end| offset < end)
        {
            trace.record(|| IoEvent::Write(self.name.clone(), offset, vec![0; len as usize]));
        }
        Ok(())
    }

    /// Returns true if the byte at `offset` is in a hole. Source: SEEK_DATA in lseek(2).
    pub(crate) fn is_hole(&self, offset: u64) -> bool {
        match fs::seek(&self.file, fs::SeekFrom::Data(offset)) {
            Ok(next_data) => next_data > offset,
            Err(errno) => errno == Errno::NXIO,
        }
    }

    /// Returns true if the file has a hole anywhere. Source: SEEK_HOLE in lseek(2).
    pub(crate) fn has_holes(&self) -> Result<bool> {
        match fs::seek(&self.file, fs::SeekFrom::Hole(0)) {
            Ok(first_hole) => Ok(first_hole < self.len()?),
            // The file is empty.
            Err(Errno::NXIO) => Ok(false),
            Err(e) => Err(self.io_error("seek in", e.into())),
        }
    }

    /// Asks the kernel to drop the file's clean pages from the page cache. This is only a hint, so
    /// errors are ignored.
    pub(crate) fn drop_cached(&self) {
        if let Err(error) = fs::fadvise(&self.file, 0, None, fs::Advice::DontNeed) {
            tracing::debug!(%error, "cannot drop the file from the page cache");
        }
    }

    /// Truncates or extends the file to `len` bytes.
    pub(crate) fn truncate(&self, len: u64) -> Result<()> {
        self.file
            .set_len(len)
            .map_err(|e| self.io_error("truncate", e))?;
        if let Some(trace) = &self.trace {
            trace.record(|| IoEvent::Truncate(self.name.clone(), len));
        }
        Ok(())
    }

    /// Returns the length of the file in bytes.
    pub(crate) fn len(&self) -> Result<u64> {
        Ok(self
            .file
            .metadata()
            .map_err(|e| self.io_error("stat", e))?
            .len())
    }

    fn io_error(&self, action: &str, e: io::Error) -> Error {
        let error = Error::io(format!("{action} {}", self.name), e);
        if error.errno() == Some(libc::EIO) {
            self.errors.fetch_add(1, Ordering::Relaxed);
            return error.with_hint(FAILING_DISK_HINT);
        }
        error
    }
}
