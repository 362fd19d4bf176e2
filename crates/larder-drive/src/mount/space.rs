//! Start → unpublished: holes in open files, and copies between open files. They change which content a range
//! refers to, and `commit` publishes that like written bytes. Allocating checks the free space, but sets none
//! aside.

use super::data::layer::{BackingStore, Fragment};
use super::file::{SIZE_MAX_BYTES, WHOLE, WorkingFile, too_big};
use super::{Allocate, FileOffset, Handle, Mount, Seek};
use crate::fetch::ReadContext;
use bytes::Bytes;
use larder_core::{Error, Result};
use larder_store::Lease;
use std::ops::ControlFlow;
use std::sync::Arc;

impl Mount {
    /// Allocates a range of the file, or makes it a hole or zeros. Source: fallocate(2).
    ///
    /// # Errors
    /// `Invalid` for an empty range or a wrong handle; `TooLarge`; `NoSpace` if the range does not fit on the
    /// disk; `QuotaExceeded`.
    pub fn allocate(&self, handle: Handle, offset: u64, len: u64, how: Allocate) -> Result<()> {
        let open = self.table.writer(handle)?;
        if len == 0 {
            return Err(Error::invalid("fallocate: the range is empty"));
        }
        let end = offset.checked_add(len).filter(|end| *end <= SIZE_MAX_BYTES);
        open.file.allocate(offset, end.ok_or_else(|| too_big("fallocate"))?, how)
    }

    /// Returns the start of the next data or hole, at or after `offset`. There is a hole at the end of every
    /// file. Source: lseek(2).
    ///
    /// # Errors
    /// `Invalid` if `offset` is at or after the end, or if no data follows.
    pub fn seek(&self, handle: Handle, offset: u64, what: Seek) -> Result<u64> {
        self.seek_in(handle, offset, what, ReadContext::default())
    }

    /// Does the same as [`Mount::seek`] in the context of a read.
    ///
    /// # Errors
    /// Same as [`Mount::seek`]; `Denied` for an indexer, if it needs data of the server.
    pub fn seek_in(&self, handle: Handle, offset: u64, what: Seek, context: ReadContext) -> Result<u64> {
        self.table.handle(handle)?.file.seek(offset, what, context)
    }

    /// Copies up to `len` bytes from one open file to another, or within one. Returns the number of bytes
    /// copied. Chunks are copied by reference. Bytes that are not in chunks yet are read and written, only
    /// some MiB of them in one call, so a copy may be shorter than `len` even before the end of the source.
    /// Source: copy_file_range(2).
    ///
    /// # Errors
    /// `Invalid` for overlapping ranges of one file or a wrong handle; `TooLarge`; `NoSpace`; `Unsupported`
    /// if the first bytes are only at the server of this device. The kernel then reads and writes them.
    pub fn copy_range(&self, from: FileOffset, to: FileOffset, len: u64) -> Result<u64> {
        let source = self.table.handle(from.handle)?;
        let target = self.table.writer(to.handle)?;
        let from = from.offset;
        let at = to.offset;
        if at >= SIZE_MAX_BYTES {
            return Err(too_big("copy"));
        }
        // Callers may ask for more than there is.
        let len = len.min(SIZE_MAX_BYTES - at);
        let from_end = from.checked_add(len).ok_or_else(|| too_big("copy"))?;
        let at_end = at + len;
        if Arc::ptr_eq(&source.file, &target.file) && from < at_end && at < from_end {
            return Err(Error::invalid("copy: the ranges overlap"));
        }
        let (parts, _lease) = source.file.parts(from, from_end)?;
        let mut copied = 0;
        for part in parts {
            let len = part.len();
            let pasted = match part {
                CopyPart::Bytes(bytes) => target.file.write(Some(at + copied), &bytes).map(|len| len as u64),
                CopyPart::Fragment(fragment) => target.file.refer(at + copied, fragment),
            };
            match pasted {
                Ok(pasted) if pasted == len => copied += pasted,
                Ok(pasted) => return Ok(copied + pasted),
                Err(error) if copied == 0 => return Err(error),
                Err(_) => break,
            }
        }
        Ok(copied)
    }
}

/// The most bytes that one copy reads into memory. The caller continues after them.
const COPIED_MAX_BYTES: u64 = 4 << 20;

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
    fn allocate(&self, offset: u64, end: u64, how: Allocate) -> Result<()> {
        if how != Allocate::PunchHole {
            let data = self.ready()?;
            let needed = data.holes_in(offset, end) + end.saturating_sub(offset.max(data.size));
            drop(data);
            // Without the lock, because it may wait for garbage collection.
            self.shared.drive.quota().check_room(needed)?;
            self.shared.drive.chunks().check_space(needed)?;
        }
        let mut data = self.ready_to_change()?;
        self.wait_for_cut(&mut data);
        let grows = matches!(how, Allocate::Extend | Allocate::ZeroRange { keep_size: false });
        let clears = matches!(how, Allocate::PunchHole | Allocate::ZeroRange { .. });
        let is_longer = grows && end > data.size;
        if is_longer || (clears && end > data.settled_end()) {
            data.end_stream()?;
        }
        if is_longer {
            data.resize(end)?;
        }
        let mut ranges = Vec::new();
        let until = end.min(data.size);
        if clears && offset < until {
            ranges.push((offset, until - offset));
        } else if !clears {
            data.each(offset..until, |part| {
                ranges.extend((part.backing == BackingStore::Hole).then_some((part.at, part.len)))
            });
        }
        if ranges.is_empty() && !is_longer {
            return Ok(());
        }
        let backing = if how == Allocate::PunchHole { BackingStore::Hole } else { BackingStore::Unwritten };
        ranges.into_iter().for_each(|(at, len)| data.cover(Fragment { at, len, backing }));
        self.note_change(&mut data);
        Ok(())
    }

    fn seek(&self, offset: u64, what: Seek, context: ReadContext) -> Result<u64> {
        // If there are no holes, the manifest pages are not needed.
        let mut data = self.ready_for(&(0..0))?;
        if data.hole_bytes > 0 {
            drop(data);
            data = self.ready_in(&WHOLE, context)?;
        }
        let nowhere = || Error::invalid(format!("seek: no data at or after offset {offset}"));
        if offset >= data.size {
            return Err(nowhere());
        }
        if data.hole_bytes == 0 {
            return Ok(if what == Seek::Data { offset } else { data.size });
        }
        let settled = data.settled_end();
        let found = data.walk(offset..settled, |fragment| {
            let is_it = (fragment.backing == BackingStore::Hole) == (what == Seek::Hole);
            if is_it { ControlFlow::Break(fragment.at) } else { ControlFlow::Continue(()) }
        });
        match (found, what) {
            (Some(at), _) => Ok(at),
            (None, Seek::Hole) => Ok(data.size),
            (None, Seek::Data) if settled < data.size => Ok(settled.max(offset)),
            (None, Seek::Data) => Err(nowhere()),
        }
    }

    /// Returns the parts from `from` to `to`. They end earlier at the end of the file, or when one copy would
    /// read too many bytes. The lease protects chunks among them that are not committed.
    fn parts(&self, from: u64, to: u64) -> Result<(Vec<CopyPart>, Option<Arc<Lease>>)> {
        let mut data = self.ready()?;
        self.wait_for_cut(&mut data);
        let lease = data.lease.clone();
        let to = to.min(data.size);
        let mut parts = Vec::new();
        let mut room = COPIED_MAX_BYTES;
        let stopped = data.walk(from..to, |fragment| {
            if fragment.backing != BackingStore::Staged {
                parts.push(CopyPart::Fragment(fragment));
                return ControlFlow::Continue(());
            }
            let len = fragment.len.min(room);
            room -= len;
            let read = data.staging.part(fragment.at, len).and_then(|part| part.bytes());
            let read = read.map(|bytes| parts.push(CopyPart::Bytes(bytes)));
            if room == 0 || read.is_err() { ControlFlow::Break(read) } else { ControlFlow::Continue(()) }
        });
        if let Some(read) = stopped {
            return read.map(|()| (parts, lease));
        }
        if let Some(stream) = data.stream.as_ref().filter(|stream| to > from.max(stream.start())) {
            for bytes in stream.slices(from.max(stream.start()), to) {
                parts.push(CopyPart::Bytes(Bytes::copy_from_slice(bytes)));
            }
        }
        Ok((parts, lease))
    }

    /// Makes the range at `at` refer to the content of `fragment`, which is from another range.
    ///
    /// # Errors
    /// `Unsupported` for a chunk that is only at the server of this device. That sends chunks only as parts
    /// of a file that it knows, and it does not know this content yet: nothing here could read it.
    fn refer(&self, at: u64, fragment: Fragment) -> Result<u64> {
        let mut data = self.ready_to_change()?;
        self.wait_for_cut(&mut data);
        if let BackingStore::Chunk { id, .. } = fragment.backing {
            // Before the lookup, so that a chunk found there stays.
            self.lease(&mut data).hold(&id);
            let drive = &self.shared.drive;
            if drive.fetches() && !drive.chunks().missing(&[id])?.is_empty() {
                return Err(Error::unsupported("copy: the content is not on this device"));
            }
        }
        if at + fragment.len > data.settled_end() {
            data.end_stream()?;
        }
        if at > data.size {
            data.resize(at)?;
        }
        data.cover(Fragment { at, ..fragment });
        self.note_change(&mut data);
        Ok(fragment.len)
    }
}
