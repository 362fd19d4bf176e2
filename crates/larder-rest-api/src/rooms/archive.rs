//! Packs the files of a transfer into one zip archive, because a browser can only save a single
//! file. The archive is generated as the content streams through, using the fixed layout of folder
//! archives. *Content* means the files' bytes, concatenated without any zip records.
//!
//! The checksums need all bytes in order. A range that starts beyond what has been streamed so far,
//! for example after a server restart, therefore first reads the bytes before it.
//!
//! Iterating over 100,000 zip records takes 0.1 s, which is too long for an async task. A job on
//! the blocking pool therefore finds the first records that a range needs, and the async task that
//! sends the range starts from there.

use bytes::Bytes;
use crc32fast::Hasher;
use larder_core::{Error, Result, Timestamp};
use larder_http::zip::{self, ZipEntry};
use larder_rest_proto::RoomFile;
use larder_rooms::{Checksums, ContentReader};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Records and small files are coalesced into writes of up to about this many bytes.
const WRITE_BUFFER_BYTES: usize = 16 << 10;

/// The layout of an archive.
pub(super) struct Archive {
    files: Arc<Vec<RoomFile>>,
    /// The byte range of the central directory.
    directory: Range<u64>,
}

/// A file's position in an archive.
#[derive(Clone, Copy, Default)]
struct FilePosition {
    index: usize,
    /// The offset of the file's entry.
    start: u64,
    /// Total size of the files before this one.
    content_bytes: u64,
}

/// The first records that a range needs.
pub(super) struct FirstRecords {
    /// The file whose entry comes first.
    entry: FilePosition,
    /// The file whose central directory record comes first.
    directory_entry: FilePosition,
    /// The offset of that record.
    directory_offset: u64,
}

impl FilePosition {
    /// Advances past `entry` to the next file.
    fn advance(&mut self, entry: &ZipEntry) {
        self.index += 1;
        self.start = entry.end_offset();
        self.content_bytes += entry.size_bytes;
    }
}

impl Archive {
    pub(super) fn new(files: Arc<Vec<RoomFile>>) -> Self {
        let mut archive = Self {
            files,
            directory: 0..0,
        };
        let start = archive.entries().last().map_or(0, |last| last.end_offset());
        let directory_bytes: u64 = archive
            .entries()
            .map(|entry| entry.directory_record().len() as u64)
            .sum();
        archive.directory = start..start + directory_bytes;
        archive
    }

    /// Returns the length of the archive in bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        self.directory.end + zip::end_records(self.files.len(), &self.directory).len() as u64
    }

    /// Returns the number of file content bytes that precede an offset in the archive.
    pub(super) fn content_before(&self, position: u64) -> u64 {
        let before = self.entries().take_while(|entry| entry.start < position);
        before.map(|entry| entry.content_before(position)).sum()
    }

    /// Returns the first records for a range that starts at `position`, when the content is read
    /// starting at `content_offset`.
    pub(super) fn first_records(&self, position: u64, content_offset: u64) -> FirstRecords {
        let mut first = FirstRecords {
            entry: FilePosition::default(),
            directory_entry: FilePosition::default(),
            directory_offset: self.directory.start,
        };

        // Skip the files that end before the range, and whose content will not be read.
        for entry in self.entries() {
            if entry.end_offset() > position
                || first.entry.content_bytes + entry.size_bytes > content_offset
            {
                break;
            }
            first.entry.advance(&entry);
        }

        // Skip the central directory records that end before the range.
        for entry in self.entries() {
            let end = first.directory_offset + entry.directory_record().len() as u64;
            if end > position {
                break;
            }
            first.directory_entry.advance(&entry);
            first.directory_offset = end;
        }
        first
    }

    /// Returns the entries, without their checksums.
    fn entries(&self) -> impl Iterator<Item = ZipEntry> + Send {
        self.entries_from(FilePosition::default())
    }

    fn entries_from(&self, first: FilePosition) -> impl Iterator<Item = ZipEntry> + Send {
        self.files[first.index..]
            .iter()
            .scan(first.start, |start, file| {
                let entry = ZipEntry {
                    // Escape backslashes, which Windows would treat as path separators.
                    path: file.path.replace('\\', "%5C").into(),
                    size_bytes: file.size,
                    mtime: Timestamp(
                        file.modified_ms
                            .unwrap_or_default()
                            .saturating_mul(1_000_000),
                    ),
                    is_executable: file.executable,
                    crc: None,
                    start: *start,
                };
                *start = entry.end_offset();
                Some(entry)
            })
    }
}

/// Sends a range of an archive.
pub(super) struct ArchiveWriter {
    /// The content, starting at `content_offset`.
    pub(super) content: ContentReader,
    /// The current offset in the content. It starts at the first content byte in `range`, or at the
    /// first byte that has not been checksummed yet, whichever comes first.
    pub(super) content_offset: u64,
    pub(super) checksums: Arc<Mutex<Checksums>>,
    pub(super) range: Range<u64>,
    pub(super) first: FirstRecords,
}

/// Forwards only those bytes of the archive that fall within a range.
struct Output<'a> {
    sender: &'a mpsc::Sender<Result<Bytes>>,
    range: Range<u64>,
    /// The archive offset of the next bytes.
    offset: u64,
    buffer: Vec<u8>,
}

impl ArchiveWriter {
    /// Sends the range's bytes, stopping early on an error or if the receiver is dropped.
    pub(super) async fn run(mut self, archive: Archive, sender: mpsc::Sender<Result<Bytes>>) {
        let offset = self.first.entry.start;
        let mut output = Output {
            sender: &sender,
            range: self.range.clone(),
            offset,
            buffer: Vec::new(),
        };
        tokio::select! {
            () = sender.closed() => {}
            written = self.write(&archive, &mut output) => {
                if let Err(error) = written {
                    let _ = sender.send(Err(error)).await;
                }
            }
        }
    }

    /// Writes each file's header, content blocks and trailer, and then the central directory.
    /// `output` discards the bytes outside the range.
    ///
    /// `content_offset`, `file_start` and `file_end` are offsets in the content, whereas
    /// `output.offset` is an offset in the archive.
    async fn write(&mut self, archive: &Archive, output: &mut Output<'_>) -> Result<()> {
        let mut pending = Bytes::new();
        let first = self.first.entry;
        let mut file_end = first.content_bytes;
        for (mut entry, index) in archive.entries_from(first).zip(first.index..) {
            output.add(entry.header().into()).await;

            let file_start = file_end;
            file_end += entry.size_bytes;
            // Skip the content that comes before the requested range.
            let skipped_bytes = self.content_offset.min(file_end).saturating_sub(file_start);
            output.offset += zip::encoded_length(skipped_bytes);

            while self.content_offset < file_end && !output.is_complete() {
                let offset_in_file = self.content_offset - file_start;
                let (header, block) = entry.block(offset_in_file);
                if offset_in_file == block.start {
                    output.add(header.into()).await;
                    if output.is_complete() {
                        break;
                    }
                }

                if pending.is_empty() {
                    output.flush().await;
                    pending = self
                        .content
                        .next()
                        .await?
                        .ok_or_else(|| Error::internal("the content ended early"))?;
                }

                let length = (block.end - offset_in_file).min(pending.len() as u64);
                let bytes = pending.split_to(length as usize);
                update_checksum(
                    &mut self.checksums.lock(),
                    index,
                    self.content_offset,
                    &bytes,
                );
                self.content_offset += bytes.len() as u64;
                output.add(bytes).await;
            }

            if output.is_complete() {
                output.flush().await;
                return Ok(());
            }
            entry.crc = self.checksums.lock().per_file.get(index).copied();
            output.add(entry.trailer().into()).await;
        }

        let FirstRecords {
            directory_entry,
            directory_offset,
            ..
        } = self.first;
        output.offset = directory_offset;
        for (mut entry, index) in archive
            .entries_from(directory_entry)
            .zip(directory_entry.index..)
        {
            if output.is_complete() {
                break;
            }
            entry.crc = self.checksums.lock().per_file.get(index).copied();
            output.add(entry.directory_record().into()).await;
        }

        output
            .add(zip::end_records(archive.files.len(), &archive.directory).into())
            .await;
        output.flush().await;
        Ok(())
    }
}

/// Adds the part of `bytes` that has not been checksummed yet to the file's checksum. The bytes
/// belong to a single file, and start at offset `offset` in the content.
fn update_checksum(checksums: &mut Checksums, file: usize, offset: u64, bytes: &[u8]) {
    let Some(already_hashed) = checksums.covered_bytes.checked_sub(offset) else {
        return;
    };
    let Some(unhashed) = bytes.get(already_hashed as usize..) else {
        return;
    };

    if checksums.per_file.len() <= file {
        checksums.per_file.resize(file + 1, 0);
    }
    let mut hasher = Hasher::new_with_initial(checksums.per_file[file]);
    hasher.update(unhashed);
    checksums.per_file[file] = hasher.finalize();
    checksums.covered_bytes += unhashed.len() as u64;
}

impl Output<'_> {
    /// Returns true once the end of the range has been reached.
    fn is_complete(&self) -> bool {
        self.offset >= self.range.end
    }

    async fn add(&mut self, bytes: Bytes) {
        // Yield to the runtime now and then. Bytes before the range are discarded without awaiting
        // anything, and there can be many of them while the checksums catch up.
        tokio::task::coop::consume_budget().await;

        // `bytes[from..to]` is the part that falls within the range.
        let [from, to] = [self.range.start, self.range.end]
            .map(|edge| edge.saturating_sub(self.offset).min(bytes.len() as u64) as usize);
        self.offset += bytes.len() as u64;
        if self.buffer.len() + (to - from) > WRITE_BUFFER_BYTES {
            self.flush().await;
        }
        if to - from > WRITE_BUFFER_BYTES {
            self.send(bytes.slice(from..to)).await;
        } else {
            self.buffer.extend_from_slice(&bytes[from..to]);
        }
    }

    async fn flush(&mut self) {
        if !self.buffer.is_empty() {
            let buffer = std::mem::take(&mut self.buffer);
            self.send(buffer.into()).await;
        }
    }

    async fn send(&self, bytes: Bytes) {
        // A dropped receiver is handled by `run`.
        let _ = self.sender.send(Ok(bytes)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_starts_at_the_first_record_it_needs() {
        let file = |number: u64| RoomFile {
            path: format!("{number:03}"),
            size: 5,
            ..RoomFile::default()
        };
        let archive = Archive::new(Arc::new((0..100).map(file).collect()));
        let Range { start, end } = archive.directory;
        let first = |position, content_offset| {
            let FirstRecords {
                entry,
                directory_entry,
                ..
            } = archive.first_records(position, content_offset);
            [entry.index, directory_entry.index]
        };
        assert_eq!(
            [
                first(0, 0),
                first(start / 2 - 1, 250),
                first(start / 2, 250)
            ],
            [[0, 0], [49, 0], [50, 0]]
        );
        assert_eq!(
            [first(start, 500), first(end - 1, 500), first(end, 500)],
            [[100, 0], [100, 99], [100, 100]]
        );
        assert_eq!(
            first(end, 12),
            [2, 100],
            "the checksums need the content from there on"
        );
    }
}
