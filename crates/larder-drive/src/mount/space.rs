//! fallocate(2), lseek(2) and copy_file_range(2) for open files. Allocations and copies change what
//! a range refers to, and the `commit` module publishes such a change like any write. Allocating
//! checks free space but does not reserve it.

use super::data::layer::{BackingStore, Fragment};
use super::working_file::{MAX_FILE_BYTES, WHOLE_FILE, WorkingFile, too_large_error};
use super::{Allocate, FileOffset, Handle, Mount, Seek};
use crate::fetch::{FileChunks, ReadContext};
use bytes::Bytes;
use larder_core::{ChunkId, Error, NodeId, Result, existing};
use larder_device_proto::MAX_MISSING_QUERY_IDS;
use larder_store::Lease;
use std::collections::HashSet;
use std::ops::ControlFlow;
use std::sync::Arc;

impl Mount {
    /// Allocates a range of the file, punches a hole in it, or zeroes it. Source: fallocate(2).
    ///
    /// # Errors
    /// `Invalid` for an empty range or an invalid handle; `TooLarge`; `NoSpace` if the range does
    /// not fit on the disk; `QuotaExceeded`.
    pub fn allocate(&self, handle: Handle, offset: u64, len: u64, mode: Allocate) -> Result<()> {
        let open = self.table.writer(handle)?;
        if len == 0 {
            return Err(Error::invalid("fallocate: the range is empty"));
        }
        let end = allocation_end(offset, len)?;
        open.file.allocate(offset, end, mode)
    }

    /// Returns how many of the `len` bytes at `at` are in holes or past the end of the file.
    ///
    /// # Errors
    /// `Invalid` for an invalid handle; `TooLarge`; errors from reading the manifest.
    pub fn unallocated_bytes(&self, at: FileOffset, len: u64) -> Result<u64> {
        let open = self.table.writer(at.handle)?;
        let end = allocation_end(at.offset, len)?;
        let data = open.file.lock_all()?;
        Ok(data.unallocated_in(at.offset, end))
    }

    /// Returns the start of the next data or hole, at or after `offset`. There is a hole at the end
    /// of every file. Source: lseek(2).
    ///
    /// # Errors
    /// `Invalid` if `offset` is at or after the end, or if no data follows.
    pub fn seek(&self, handle: Handle, offset: u64, target: Seek) -> Result<u64> {
        self.seek_with_context(handle, offset, target, ReadContext::default())
    }

    /// Like [`Mount::seek`], on behalf of the reader in `context`.
    ///
    /// # Errors
    /// Same as [`Mount::seek`]; `Denied` if data must be fetched and the reader is a file indexer,
    /// which may not trigger downloads.
    pub fn seek_with_context(
        &self,
        handle: Handle,
        offset: u64,
        target: Seek,
        context: ReadContext,
    ) -> Result<u64> {
        self.table
            .handle(handle)?
            .file
            .seek(offset, target, context)
    }

    /// Copies up to `len` bytes between open files, or within one file, like copy_file_range(2).
    /// Returns the number of bytes copied.
    ///
    /// Chunks are copied by reference. Data that has not been chunked yet is read and written, a
    /// few MiB per call at most, so a copy may be short even before the end of the source.
    ///
    /// # Errors
    /// `Invalid` for overlapping ranges or a bad handle; `TooLarge`; `NoSpace`; `Unsupported` if
    /// the first bytes have to be downloaded, in which case the kernel falls back to reading and
    /// writing.
    pub fn copy_range(&self, from: FileOffset, to: FileOffset, len: u64) -> Result<u64> {
        let source = self.table.handle(from.handle)?;
        let target = self.table.writer(to.handle)?;
        let from = from.offset;
        let target_offset = to.offset;
        if target_offset >= MAX_FILE_BYTES {
            return Err(too_large_error("copy"));
        }

        // Callers may request more bytes than a file can hold, so clamp the length.
        let len = len.min(MAX_FILE_BYTES - target_offset);
        let source_end = from
            .checked_add(len)
            .ok_or_else(|| too_large_error("copy"))?;
        let target_end = target_offset + len;
        let overlaps = from < target_end && target_offset < source_end;
        if overlaps && Arc::ptr_eq(&source.file, &target.file) {
            return Err(Error::invalid("copy: the ranges overlap"));
        }

        let (parts, _lease) = source.file.copy_parts(from, source_end)?;
        let on_server = self.confirm_on_server(source.file.source_node(), &parts)?;
        let mut copied = 0;
        for part in parts {
            let len = part.len();
            let at = target_offset + copied;
            let written = match part {
                CopyPart::Bytes(bytes) => target.file.write(Some(at), &bytes).map(|len| len as u64),
                CopyPart::Fragment(fragment) => {
                    let stored = source.file.chunks();
                    target
                        .file
                        .insert_reference(at, fragment, stored, &on_server)
                }
            };
            match written {
                Ok(written) if written == len => copied += written,
                Ok(written) => return Ok(copied + written),
                Err(error) if copied == 0 => return Err(error),
                Err(_) => break,
            }
        }
        Ok(copied)
    }

    /// Returns the chunks of `parts` that this device lacks, but that a copy may refer to because
    /// the server has just confirmed that it stores them.
    ///
    /// Until the copy is pushed, only its source keeps these chunks alive. The result is therefore
    /// empty while uploads are paused, or if the copy would exceed a quota.
    fn confirm_on_server(&self, source: NodeId, parts: &[CopyPart]) -> Result<HashSet<ChunkId>> {
        let drive = &self.drive;
        let mut confirmed = HashSet::new();
        let fetcher = drive
            .fetcher()
            .filter(|fetcher| fetcher.sending_pause().is_none());
        let Some(server) = fetcher.and_then(|fetcher| fetcher.server()) else {
            return Ok(confirmed);
        };
        let bytes = parts.iter().map(CopyPart::len).sum();
        if bytes < MIN_REMOTE_COPY_BYTES {
            return Ok(confirmed);
        }

        let mut ids = Vec::new();
        for part in parts {
            if let CopyPart::Fragment(fragment) = part
                && let Some(id) = fragment.chunk()
            {
                ids.push(id);
            }
        }
        ids.sort_unstable();
        ids.dedup();
        let remote = drive.chunks().missing(&ids)?;
        if remote.is_empty() || server.check_quota(bytes).is_err() {
            return Ok(confirmed);
        }

        // If a device hosts the file, the server may only have cached its chunks, and could evict
        // them.
        if let Some(source) = existing(drive.catalog().node(source))?
            && !drive.host_names(&source)?.is_empty()
        {
            return Ok(confirmed);
        }

        for ids in remote.chunks(MAX_MISSING_QUERY_IDS) {
            // If the server is unreachable, the kernel falls back to reading the source, and that
            // read reports the error.
            let has_all = server.missing(ids).is_ok_and(|missing| missing.is_empty());
            if !has_all {
                return Ok(HashSet::new());
            }
            confirmed.extend(ids);
        }
        Ok(confirmed)
    }
}

fn allocation_end(offset: u64, len: u64) -> Result<u64> {
    offset
        .checked_add(len)
        .filter(|end| *end <= MAX_FILE_BYTES)
        .ok_or_else(|| too_large_error("fallocate"))
}

/// Minimum size of a copy that refers to chunks on the server. On a home connection, downloading
/// less than this is faster than the round trip that confirms the chunks.
const MIN_REMOTE_COPY_BYTES: u64 = 256 << 10;
/// Maximum number of staged bytes that one copy call reads into memory. The caller continues from
/// there.
const MAX_STAGED_COPY_BYTES: u64 = 4 << 20;

/// A part of a file to copy: bytes, or a reference to stored content.
enum CopyPart {
    Bytes(Bytes),
    Fragment(Fragment),
}

impl CopyPart {
    fn len(&self) -> u64 {
        match self {
            CopyPart::Bytes(bytes) => bytes.len() as u64,
            CopyPart::Fragment(fragment) => fragment.len,
        }
    }
}

impl WorkingFile {
    fn allocate(&self, offset: u64, end: u64, mode: Allocate) -> Result<()> {
        if mode != Allocate::PunchHole {
            self.check_quota(Some(offset), end - offset)?;
            let needed = self.lock_all()?.unallocated_in(offset, end);
            // Check without holding the file's lock, because the check may wait for garbage
            // collection.
            let drive = &self.shared.drive;
            drive.quota().check_room(needed)?;
            // On a device, the request has already been admitted to the disk.
            if drive.quota().backpressure().is_none() {
                drive.chunks().check_space(needed)?;
            }
        }

        let mut data = self.lock_for_change()?;
        self.wait_for_chunking(&mut data);
        let grows = matches!(
            mode,
            Allocate::Extend | Allocate::ZeroRange { keep_size: false }
        );
        let clears = matches!(mode, Allocate::PunchHole | Allocate::ZeroRange { .. });
        let is_longer = grows && end > data.size;
        if is_longer || (clears && end > data.stream_start()) {
            data.close_stream()?;
        }
        if is_longer {
            data.resize(end)?;
        }

        // Clearing changes the whole range, whereas allocating changes only the holes in it.
        let mut ranges = Vec::new();
        let end_in_file = end.min(data.size);
        if clears && offset < end_in_file {
            ranges.push((offset, end_in_file - offset));
        } else if !clears {
            data.for_each_fragment(offset..end_in_file, |part| {
                if part.backing == BackingStore::Hole {
                    ranges.push((part.offset, part.len));
                }
            });
        }
        if ranges.is_empty() && !is_longer {
            return Ok(());
        }

        let backing = if mode == Allocate::PunchHole {
            BackingStore::Hole
        } else {
            BackingStore::Unwritten
        };
        for (offset, len) in ranges {
            data.overlay(Fragment {
                offset,
                len,
                backing,
            });
        }
        // Allocating leaves the existing bytes as they are.
        let changed_from = if clears { offset } else { data.size };
        self.record_change(&mut data, changed_from);
        Ok(())
    }

    fn seek(&self, offset: u64, target: Seek, context: ReadContext) -> Result<u64> {
        // An empty range loads no manifest pages. They are needed only if the file has holes.
        let mut data = self.lock_range(&(0..0))?;
        if data.hole_bytes > 0 {
            drop(data);
            data = self.lock_range_with_context(&WHOLE_FILE, context)?;
        }

        let no_data = || Error::invalid(format!("seek: no data at or after offset {offset}"));
        if offset >= data.size {
            return Err(no_data());
        }
        if data.hole_bytes == 0 {
            return match target {
                Seek::Data => Ok(offset),
                Seek::Hole => Ok(data.size),
            };
        }

        let stream_start = data.stream_start();
        let found = data.walk(offset..stream_start, |fragment| {
            let is_match = match target {
                Seek::Hole => fragment.backing == BackingStore::Hole,
                Seek::Data => fragment.backing != BackingStore::Hole,
            };
            if is_match {
                ControlFlow::Break(fragment.offset)
            } else {
                ControlFlow::Continue(())
            }
        });
        match (found, target) {
            (Some(at), _) => Ok(at),
            (None, Seek::Hole) => Ok(data.size),
            (None, Seek::Data) if stream_start < data.size => Ok(stream_start.max(offset)),
            (None, Seek::Data) => Err(no_data()),
        }
    }

    /// Returns the parts to copy from `from` to `to`, stopping early at the end of the file or at
    /// the read limit. The returned lease protects any uncommitted chunks among them.
    fn copy_parts(&self, from: u64, to: u64) -> Result<(Vec<CopyPart>, Option<Arc<Lease>>)> {
        let mut data = self.lock_all()?;
        self.wait_for_chunking(&mut data);
        let lease = data.lease.clone();
        let to = to.min(data.size);

        let mut parts = Vec::new();
        let mut remaining = MAX_STAGED_COPY_BYTES;
        let stopped = data.walk(from..to, |fragment| {
            if fragment.backing != BackingStore::Staged {
                parts.push(CopyPart::Fragment(fragment));
                return ControlFlow::Continue(());
            }

            let len = fragment.len.min(remaining);
            remaining -= len;
            let staged = data.staging.slice(fragment.offset, len);
            match staged.and_then(|part| part.bytes()) {
                Ok(bytes) => parts.push(CopyPart::Bytes(bytes)),
                Err(error) => return ControlFlow::Break(Err(error)),
            }
            if remaining == 0 {
                ControlFlow::Break(Ok(()))
            } else {
                ControlFlow::Continue(())
            }
        });
        if let Some(read) = stopped {
            return read.map(|()| (parts, lease));
        }

        if let Some(stream) = &data.stream
            && to > from.max(stream.start())
        {
            for bytes in stream.slices(from.max(stream.start()), to) {
                parts.push(CopyPart::Bytes(Bytes::copy_from_slice(bytes)));
            }
        }
        Ok((parts, lease))
    }

    /// Makes the range at `offset` reference the content of `fragment`.
    ///
    /// # Errors
    /// `Unsupported` if the chunk is neither `stored` nor in `on_server`; `QuotaExceeded`.
    fn insert_reference(
        &self,
        offset: u64,
        fragment: Fragment,
        stored: FileChunks<'_>,
        on_server: &HashSet<ChunkId>,
    ) -> Result<u64> {
        if fragment.backing != BackingStore::Hole {
            self.check_quota(Some(offset), fragment.len)?;
        }

        let mut data = self.lock_for_change()?;
        self.wait_for_chunking(&mut data);

        if let BackingStore::Chunk { id, .. } = fragment.backing {
            // Lease before the lookup, so that a chunk found to be present stays present.
            self.lease(&mut data).protect(&id);
            if self.shared.drive.contents().fetcher().is_some()
                && !on_server.contains(&id)
                && !stored.missing(&[id])?.is_empty()
            {
                return Err(Error::unsupported(
                    "copy: the content is not on this machine",
                ));
            }
        }

        if offset + fragment.len > data.stream_start() {
            data.close_stream()?;
        }
        if offset > data.size {
            data.resize(offset)?;
        }
        data.overlay(Fragment { offset, ..fragment });
        self.record_change(&mut data, offset);
        Ok(fragment.len)
    }
}
