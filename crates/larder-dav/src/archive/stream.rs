//! Produces the bytes of an archive from any position on.
//!
//! The checksum of a file is computed while the file is sent. A resumed download also needs the checksums of
//! files that the client has already. Those that `sums` does not know are computed again while the rest is
//! sent. Each batch takes bounded time. If a client disconnects meanwhile, the next attempt continues there.

use super::layout::Layout;
use super::sums::{PartialCrc, Sums};
use crate::body::Batches;
use bytes::Bytes;
use crc32fast::Hasher;
use larder_core::{Error, Result, stop};
use larder_drive::{Drive, FileReader};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The bytes after which a batch stops sending, and those after which it stops reading files again.
const BATCH_BYTES: usize = 1 << 20;
/// The most pieces that a batch sends, and the most that it reads again: a file may have a single byte.
const BATCH_PIECES: usize = 1024;
/// Pieces up to this length are joined, so that small files are not sent one by one.
const JOINED_BYTES: usize = 16 << 10;

/// A part of an archive, with the number of its file or folder.
#[derive(Clone, Copy)]
enum ArchivePart {
    Header(usize),
    Content(usize),
    Trailer(usize),
    Listing(usize),
    End,
}

pub(super) struct ArchiveBytes {
    drive: Arc<Drive>,
    layout: Layout,
    sums: Arc<Sums>,
    /// The bytes that are still to be sent.
    range: Range<u64>,
    /// The part that contains the next byte, or precedes it.
    part: ArchivePart,
    /// The start of that part.
    part_start: u64,
    /// The file that is being sent.
    sent: Option<OpenFile>,
    /// The files that the client has, and whose checksums are still needed.
    former: Range<usize>,
    /// The file whose checksum is needed next.
    wanted: Option<usize>,
    /// The file that is being read again.
    reread: Option<OpenFile>,
}

/// A file that is being read.
struct OpenFile {
    index: usize,
    reader: FileReader,
    /// The position of the next byte to read.
    at: u64,
    /// The checksum of the first bytes of the file.
    hasher: Hasher,
    /// The number of these bytes.
    hashed_bytes: u64,
}

impl OpenFile {
    /// Returns the next bytes before `end`, which is not reached yet.
    fn read(&mut self, end: u64) -> Result<Bytes> {
        stop::check()?;
        let bytes = self.reader.stream(self.at, end)?;
        if bytes.is_empty() {
            return Err(Error::corrupt("file content is shorter than its recorded size"));
        }
        // The checksum may be ahead. After a gap, it stays as it is.
        let known = self.hashed_bytes.checked_sub(self.at).map(|bytes| bytes as usize);
        if let Some(new) = known.and_then(|known| bytes.get(known..)) {
            self.hasher.update(new);
            self.hashed_bytes += new.len() as u64;
        }
        self.at += bytes.len() as u64;
        Ok(bytes)
    }
}

impl ArchiveBytes {
    /// Prepares to send the bytes in `range`.
    pub(super) fn new(drive: Arc<Drive>, layout: Layout, sums: Arc<Sums>, range: Range<u64>) -> Self {
        let first = layout.entries.partition_point(|entry| entry.zip.start <= range.start).saturating_sub(1);
        let begin = layout.entries.get(first).map(|entry| entry.zip.start);
        let part = begin.map_or(ArchivePart::End, |_| ArchivePart::Header(first));
        // The checksum of a file that is sent in part may lack the bytes before that part.
        let lacks_sum = layout.entries.get(first).is_some_and(|entry| {
            let content = entry.zip.content_start();
            let end = content + entry.zip.size_bytes;
            let skipped = range.start.min(end).saturating_sub(content);
            range.end > end && sums.get(entry.content).bytes < skipped
        });
        // The directory has the checksums of all files.
        let former = if range.end > layout.directory.start { 0..first } else { first..first };
        Self {
            drive,
            layout,
            sums,
            range,
            part,
            part_start: begin.unwrap_or_default(),
            sent: None,
            former,
            wanted: lacks_sum.then_some(first),
            reread: None,
        }
    }

    fn length(&self) -> u64 {
        let entries = &self.layout.entries;
        let record = match self.part {
            ArchivePart::Content(index) => return entries[index].zip.size_bytes,
            ArchivePart::Header(index) => entries[index].zip.header(),
            ArchivePart::Trailer(index) => entries[index].zip.trailer(),
            ArchivePart::Listing(index) => entries[index].zip.listing(),
            ArchivePart::End => self.layout.end(),
        };
        record.len() as u64
    }

    fn next_part(&self) -> ArchivePart {
        let count = self.layout.entries.len();
        match self.part {
            ArchivePart::Header(index) => ArchivePart::Content(index),
            ArchivePart::Content(index) => ArchivePart::Trailer(index),
            ArchivePart::Trailer(index) if index + 1 < count => ArchivePart::Header(index + 1),
            ArchivePart::Trailer(_) => ArchivePart::Listing(0),
            ArchivePart::Listing(index) if index + 1 < count => ArchivePart::Listing(index + 1),
            ArchivePart::Listing(_) | ArchivePart::End => ArchivePart::End,
        }
    }

    /// Returns the next bytes, or `None` if a checksum has to be computed first.
    fn take(&mut self) -> Result<Option<Bytes>> {
        let mut length = self.length();
        while self.range.start - self.part_start >= length {
            self.part_start += length;
            self.part = self.next_part();
            length = self.length();
        }
        let from = self.range.start - self.part_start;
        let to = length.min(self.range.end - self.part_start);
        let entries = &self.layout.entries;
        let record = match self.part {
            ArchivePart::Content(index) => return self.content(index, from..to).map(Some),
            ArchivePart::Trailer(index) | ArchivePart::Listing(index) if entries[index].zip.crc.is_none() => {
                self.wanted = Some(index);
                return Ok(None);
            }
            ArchivePart::Header(index) => entries[index].zip.header(),
            ArchivePart::Trailer(index) => entries[index].zip.trailer(),
            ArchivePart::Listing(index) => entries[index].zip.listing(),
            ArchivePart::End => self.layout.end(),
        };
        Ok(Some(Bytes::from(record).slice(from as usize..to as usize)))
    }

    /// Returns bytes of a file from the beginning of `range` on.
    fn content(&mut self, index: usize, range: Range<u64>) -> Result<Bytes> {
        let mut file = match self.sent.take_if(|file| file.index == index) {
            Some(file) => file,
            None => OpenFile { at: range.start, ..self.open(index)? },
        };
        let bytes = file.read(range.end)?;
        self.keep_sum(&file);
        self.sent = Some(file);
        Ok(bytes)
    }

    /// Opens a file where its checksum goes on.
    fn open(&self, index: usize) -> Result<OpenFile> {
        let entry = &self.layout.entries[index];
        let reader = self.drive.reader(&entry.node)?;
        let PartialCrc { bytes, crc } = self.sums.get(entry.content);
        let hasher = Hasher::new_with_initial_len(crc, bytes);
        Ok(OpenFile { index, reader, at: bytes, hasher, hashed_bytes: bytes })
    }

    fn keep_sum(&mut self, file: &OpenFile) {
        let sum = PartialCrc { bytes: file.hashed_bytes, crc: file.hasher.clone().finalize() };
        let entry = &mut self.layout.entries[file.index];
        self.sums.insert(entry.content, sum);
        if sum.bytes == entry.zip.size_bytes {
            entry.zip.crc = Some(sum.crc);
        }
    }

    /// Reads up to a batch of files that the client has, for their checksums.
    fn read_again(&mut self) -> Result<()> {
        let mut left = BATCH_BYTES;
        for _ in 0..BATCH_PIECES {
            if left == 0 {
                break;
            }
            let Some(mut file) = self.next_former()? else { return Ok(()) };
            let size = self.layout.entries[file.index].zip.size_bytes;
            if file.at < size {
                left = left.saturating_sub(file.read(size)?.len());
            }
            self.keep_sum(&file);
            self.reread = (file.at < size).then_some(file);
        }
        Ok(())
    }

    /// Returns the file to read again now: the one that is needed next, or else the latest of the others.
    fn next_former(&mut self) -> Result<Option<OpenFile>> {
        if let Some(file) = self.reread.take() {
            return Ok(Some(file));
        }
        let entries = &self.layout.entries;
        let mut indices = self.wanted.take().into_iter().chain(self.former.by_ref().rev());
        let index = indices.find(|index| entries[*index].zip.crc.is_none());
        index.map(|index| self.open(index)).transpose()
    }
}

impl Batches for ArchiveBytes {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        let mut joined = Vec::new();
        let mut taken = 0;
        for _ in 0..BATCH_PIECES {
            if taken >= BATCH_BYTES || self.range.is_empty() {
                break;
            }
            let Some(bytes) = self.take()? else { break };
            taken += bytes.len();
            self.range.start += bytes.len() as u64;
            if bytes.len() <= JOINED_BYTES {
                joined.extend_from_slice(&bytes);
                continue;
            }
            if !joined.is_empty() {
                into.push_back(std::mem::take(&mut joined).into());
            }
            into.push_back(bytes);
        }
        if !joined.is_empty() {
            into.push_back(joined.into());
        }
        if self.range.is_empty() {
            return Ok(false);
        }
        self.read_again()?;
        Ok(true)
    }
}
