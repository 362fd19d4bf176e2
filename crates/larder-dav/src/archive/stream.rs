//! Produces the bytes of an archive, starting at any offset.
//!
//! A file's checksum is computed while the file is sent. A resumed download also needs the
//! checksums of files that the client already has. Any that are not cached in `checksums` are
//! recomputed while the rest is being sent. Each batch takes a bounded time, and if the client
//! disconnects, its next attempt continues from the cached progress.

use super::checksums::{ChecksumCache, PartialCrc};
use super::layout::Layout;
use crate::body::BatchSource;
use bytes::Bytes;
use crc32fast::Hasher;
use larder_core::{Error, Result, stop};
use larder_drive::{Drive, FileReader};
use larder_http::zip;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The number of bytes after which a batch ends. A separate limit of the same size applies to the
/// bytes that a batch rereads to compute checksums.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum number of buffers that a batch sends, and separately the maximum number that it
/// rereads. A limit on bytes is not enough, because a file can be as small as one byte.
const MAX_BATCH_BUFFERS: usize = 1024;
/// Buffers up to this length are coalesced, so that small files are not sent one by one.
const COALESCE_BYTES: usize = 16 << 10;

/// A section of an archive, with the index of its entry.
#[derive(Clone, Copy)]
enum ArchivePart {
    Header(usize),
    Content(usize),
    Trailer(usize),
    DirectoryRecord(usize),
    End,
}

pub(super) struct ArchiveStream {
    drive: Arc<Drive>,
    layout: Layout,
    checksums: Arc<ChecksumCache>,
    /// The bytes that are still to be sent.
    range: Range<u64>,
    /// The part that contains the next byte to send, or an earlier part that has not been skipped
    /// yet.
    part: ArchivePart,
    /// The start of that part.
    part_start: u64,
    /// File content that has been read beyond the end of the current block. See [`Self::blocks`].
    unsent: Bytes,
    /// The file that is being sent.
    sending: Option<OpenFile>,
    /// The entries that the client already has, but whose checksums are still needed.
    skipped_entries: Range<usize>,
    /// The file whose checksum is needed next.
    needed_checksum: Option<usize>,
    /// The file that is being reread for its checksum.
    reread: Option<OpenFile>,
}

/// A file that is being read.
struct OpenFile {
    index: usize,
    reader: FileReader,
    /// The position of the next byte to read.
    offset: u64,
    /// The checksum of the first bytes of the file.
    hasher: Hasher,
    /// The number of bytes that `hasher` covers.
    hashed_bytes: u64,
}

impl OpenFile {
    /// Reads the next bytes, up to `end`. The current position must be before `end`.
    fn read(&mut self, end: u64) -> Result<Bytes> {
        stop::check()?;
        let bytes = self.reader.stream(self.offset, end)?;
        if bytes.is_empty() {
            return Err(Error::corrupt(
                "file content is shorter than its recorded size",
            ));
        }
        // The hasher may be ahead of the read position, in which case only the bytes beyond it are
        // hashed. If it is behind, the bytes in between are missing, so it cannot be updated.
        if let Some(already_hashed) = self.hashed_bytes.checked_sub(self.offset)
            && let Some(unhashed) = bytes.get(already_hashed as usize..)
        {
            self.hasher.update(unhashed);
            self.hashed_bytes += unhashed.len() as u64;
        }
        self.offset += bytes.len() as u64;
        Ok(bytes)
    }
}

impl ArchiveStream {
    /// Prepares to send the bytes in `range`.
    pub(super) fn new(
        drive: Arc<Drive>,
        layout: Layout,
        checksums: Arc<ChecksumCache>,
        range: Range<u64>,
    ) -> Self {
        let first = layout
            .entries
            .partition_point(|entry| entry.zip.start <= range.start)
            .saturating_sub(1);
        let (part, part_start) = match layout.entries.get(first) {
            Some(entry) => (ArchivePart::Header(first), entry.zip.start),
            None => (ArchivePart::End, 0),
        };

        // If the range starts inside a file, the cached checksum may not cover the skipped bytes.
        let lacks_checksum = layout.entries.get(first).is_some_and(|entry| {
            let end = entry.zip.content_start() + entry.zip.encoded_bytes();
            let skipped = entry.zip.content_before(range.start);
            let reaches_trailer = range.end > end;
            reaches_trailer && checksums.get(entry.content_id).prefix_bytes < skipped
        });
        // The central directory needs the checksums of all files.
        let skipped_entries = if range.end > layout.directory.start {
            0..first
        } else {
            first..first
        };

        Self {
            drive,
            layout,
            checksums,
            range,
            part,
            part_start,
            unsent: Bytes::new(),
            sending: None,
            skipped_entries,
            needed_checksum: lacks_checksum.then_some(first),
            reread: None,
        }
    }

    fn part_length(&self) -> u64 {
        let entries = &self.layout.entries;
        let record = match self.part {
            ArchivePart::Content(index) => return entries[index].zip.encoded_bytes(),
            ArchivePart::Header(index) => entries[index].zip.header(),
            ArchivePart::Trailer(index) => entries[index].zip.trailer(),
            ArchivePart::DirectoryRecord(index) => entries[index].zip.directory_record(),
            ArchivePart::End => self.layout.end_records(),
        };
        record.len() as u64
    }

    fn next_part(&self) -> ArchivePart {
        let count = self.layout.entries.len();
        match self.part {
            ArchivePart::Header(index) => ArchivePart::Content(index),
            ArchivePart::Content(index) => ArchivePart::Trailer(index),
            ArchivePart::Trailer(index) if index + 1 < count => ArchivePart::Header(index + 1),
            ArchivePart::Trailer(_) => ArchivePart::DirectoryRecord(0),
            ArchivePart::DirectoryRecord(index) if index + 1 < count => {
                ArchivePart::DirectoryRecord(index + 1)
            }
            ArchivePart::DirectoryRecord(_) | ArchivePart::End => ArchivePart::End,
        }
    }

    /// Returns the next bytes, or `None` if a checksum has to be computed first.
    fn next_bytes(&mut self) -> Result<Option<Bytes>> {
        let mut length = self.part_length();
        while self.range.start - self.part_start >= length {
            self.part_start += length;
            self.part = self.next_part();
            length = self.part_length();
        }

        let from = self.range.start - self.part_start;
        let to = length.min(self.range.end - self.part_start);
        let entries = &self.layout.entries;
        let record = match self.part {
            ArchivePart::Content(index) => return self.blocks(index, from..to).map(Some),
            ArchivePart::Trailer(index) | ArchivePart::DirectoryRecord(index)
                if entries[index].zip.crc.is_none() =>
            {
                self.needed_checksum = Some(index);
                return Ok(None);
            }
            ArchivePart::Header(index) => entries[index].zip.header(),
            ArchivePart::Trailer(index) => entries[index].zip.trailer(),
            ArchivePart::DirectoryRecord(index) => entries[index].zip.directory_record(),
            ArchivePart::End => self.layout.end_records(),
        };
        Ok(Some(Bytes::from(record).slice(from as usize..to as usize)))
    }

    /// Returns the next bytes of a file as it is encoded in the archive: a series of blocks, each
    /// a header followed by content. `range` counts the block headers too, whereas `offset` and
    /// `block` below are positions in the file itself.
    fn blocks(&mut self, index: usize, range: Range<u64>) -> Result<Bytes> {
        let offset = zip::content_length(range.start);
        let (header, block) = self.layout.entries[index].zip.block(offset);
        let header_start = zip::encoded_length(block.start);

        // Send the part of the block's header that is within `range`, if any.
        let header_len = header.len() as u64;
        let from = (range.start - header_start).min(header_len) as usize;
        let to = (range.end - header_start).min(header_len) as usize;
        if from < to {
            return Ok(Bytes::from(header).slice(from..to));
        }

        if self.unsent.is_empty() {
            self.unsent = self.content(index, offset..zip::content_length(range.end))?;
        }
        let length = self.unsent.len().min((block.end - offset) as usize);
        Ok(self.unsent.split_to(length))
    }

    /// Returns the next bytes of a file, starting at `range.start`.
    fn content(&mut self, index: usize, range: Range<u64>) -> Result<Bytes> {
        let mut file = match self.sending.take_if(|file| file.index == index) {
            Some(file) => file,
            None => OpenFile {
                offset: range.start,
                ..self.open(index)?
            },
        };
        let bytes = file.read(range.end)?;
        self.cache_checksum(&file);
        self.sending = Some(file);
        Ok(bytes)
    }

    /// Opens a file at the offset where its cached checksum ends.
    fn open(&self, index: usize) -> Result<OpenFile> {
        let entry = &self.layout.entries[index];
        let reader = self.drive.reader(&entry.node)?;
        let PartialCrc { prefix_bytes, crc } = self.checksums.get(entry.content_id);
        let hasher = Hasher::new_with_initial_len(crc, prefix_bytes);
        Ok(OpenFile {
            index,
            reader,
            offset: prefix_bytes,
            hasher,
            hashed_bytes: prefix_bytes,
        })
    }

    fn cache_checksum(&mut self, file: &OpenFile) {
        let sum = PartialCrc {
            prefix_bytes: file.hashed_bytes,
            crc: file.hasher.clone().finalize(),
        };
        let entry = &mut self.layout.entries[file.index];
        self.checksums.insert(entry.content_id, sum);
        if sum.prefix_bytes == entry.zip.size_bytes {
            entry.zip.crc = Some(sum.crc);
        }
    }

    /// Rereads up to one batch of the files that the client already has, to compute their
    /// checksums.
    fn reread_batch(&mut self) -> Result<()> {
        let mut remaining = BATCH_BYTES;
        for _ in 0..MAX_BATCH_BUFFERS {
            if remaining == 0 {
                break;
            }
            let Some(mut file) = self.next_file_to_reread()? else {
                return Ok(());
            };

            let size = self.layout.entries[file.index].zip.size_bytes;
            if file.offset < size {
                let bytes = file.read(size)?;
                remaining = remaining.saturating_sub(bytes.len());
            }

            self.cache_checksum(&file);
            if file.offset < size {
                self.reread = Some(file);
            }
        }
        Ok(())
    }

    /// Returns the file to reread next. A partly reread file comes first, then `needed_checksum`,
    /// and then the skipped entries that lack a checksum, from last to first.
    fn next_file_to_reread(&mut self) -> Result<Option<OpenFile>> {
        if let Some(file) = self.reread.take() {
            return Ok(Some(file));
        }

        let entries = &self.layout.entries;
        let lacks_checksum = |index: &usize| entries[*index].zip.crc.is_none();
        let needed = self.needed_checksum.take();
        let index = match needed {
            Some(index) if lacks_checksum(&index) => Some(index),
            _ => self.skipped_entries.rfind(lacks_checksum),
        };
        match index {
            Some(index) => Ok(Some(self.open(index)?)),
            None => Ok(None),
        }
    }
}

impl BatchSource for ArchiveStream {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        let mut coalesced = Vec::new();
        let mut taken = 0;
        for _ in 0..MAX_BATCH_BUFFERS {
            if taken >= BATCH_BYTES || self.range.is_empty() {
                break;
            }
            let Some(bytes) = self.next_bytes()? else {
                break;
            };
            taken += bytes.len();
            self.range.start += bytes.len() as u64;

            if bytes.len() <= COALESCE_BYTES {
                coalesced.extend_from_slice(&bytes);
                continue;
            }
            if !coalesced.is_empty() {
                into.push_back(std::mem::take(&mut coalesced).into());
            }
            into.push_back(bytes);
        }
        if !coalesced.is_empty() {
            into.push_back(coalesced.into());
        }

        if self.range.is_empty() {
            return Ok(false);
        }
        self.reread_batch()?;
        Ok(true)
    }
}
