//! The files of a transfer as one zip archive, which is what a browser can save. The archive is made while
//! the content passes, and has the fixed layout of `docs/decisions/0193-archives-have-a-fixed-layout.md`.
//!
//! Its checksums need all bytes in order. So a range that begins behind what has passed so far, as after a
//! restart of the server, first reads the bytes before it.
//!
//! To go through 100,000 records takes a tenth of a second. So a job of the gate finds those that a range
//! needs, and the task that sends them makes no others.

use bytes::Bytes;
use crc32fast::Hasher;
use larder_core::{Error, Result, Timestamp};
use larder_dav::zip::{self, ZipEntry};
use larder_messages::RoomFile;
use larder_rooms::{Checksums, Content};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Records and small files are sent together, up to about this many bytes.
const JOINED_BYTES: usize = 16 << 10;

/// The plan of an archive.
pub(super) struct Archive {
    files: Arc<Vec<RoomFile>>,
    /// The position of the archive's directory.
    directory: Range<u64>,
}

/// The place of a file in an archive.
#[derive(Clone, Copy, Default)]
struct FilePlace {
    index: usize,
    /// The position of its entry.
    start: u64,
    /// The bytes of content before it.
    content_bytes: u64,
}

/// The first records that a range needs.
pub(super) struct FirstRecords {
    /// The file of the first entry.
    entry: FilePlace,
    /// The file of the first record in the directory.
    listed: FilePlace,
    /// The position of that record.
    listed_at: u64,
}

impl FilePlace {
    /// Moves on from `entry` to the next file.
    fn pass(&mut self, entry: &ZipEntry) {
        self.index += 1;
        self.start = entry.end();
        self.content_bytes += entry.size_bytes;
    }
}

impl Archive {
    pub(super) fn new(files: Arc<Vec<RoomFile>>) -> Self {
        let mut archive = Self { files, directory: 0..0 };
        let start = archive.entries().last().map_or(0, |last| last.end());
        archive.directory =
            start..start + archive.entries().map(|entry| entry.listing().len() as u64).sum::<u64>();
        archive
    }

    /// Returns the length of the archive in bytes.
    pub(super) fn size_bytes(&self) -> u64 {
        self.directory.end + zip::end(self.files.len(), &self.directory).len() as u64
    }

    /// Returns the number of bytes of content before a position in the archive.
    pub(super) fn content_before(&self, position: u64) -> u64 {
        let before = self.entries().take_while(|entry| entry.start < position);
        before.map(|entry| position.saturating_sub(entry.content_start()).min(entry.size_bytes)).sum()
    }

    /// Returns the first records for a range from `position` on, whose content is read from `content_at` on.
    pub(super) fn first_records(&self, position: u64, content_at: u64) -> FirstRecords {
        let [entry, listed] = [FilePlace::default(); 2];
        let mut first = FirstRecords { entry, listed, listed_at: self.directory.start };
        for entry in self.entries() {
            if entry.end() > position || first.entry.content_bytes + entry.size_bytes > content_at {
                break;
            }
            first.entry.pass(&entry);
        }
        for entry in self.entries() {
            let end = first.listed_at + entry.listing().len() as u64;
            if end > position {
                break;
            }
            first.listed.pass(&entry);
            first.listed_at = end;
        }
        first
    }

    /// Returns the entries, without their checksums.
    fn entries(&self) -> impl Iterator<Item = ZipEntry> + Send {
        self.entries_from(FilePlace::default())
    }

    fn entries_from(&self, first: FilePlace) -> impl Iterator<Item = ZipEntry> + Send {
        self.files[first.index..].iter().scan(first.start, |start, file| {
            let entry = ZipEntry {
                // A backslash would lead elsewhere on Windows.
                path: file.path.replace('\\', "%5C").into(),
                size_bytes: file.size,
                mtime: Timestamp(file.modified_ms.unwrap_or_default().saturating_mul(1_000_000)),
                is_program: file.executable,
                crc: None,
                start: *start,
            };
            *start = entry.end();
            Some(entry)
        })
    }
}

/// Sends a range of an archive.
pub(super) struct ArchiveWriter {
    /// The content from `content_at` on.
    pub(super) content: Content,
    /// It is neither behind the checksums nor behind `range`.
    pub(super) content_at: u64,
    pub(super) sums: Arc<Mutex<Checksums>>,
    pub(super) range: Range<u64>,
    pub(super) first: FirstRecords,
}

/// Passes on those bytes of an archive that are in a range.
struct Output<'a> {
    sender: &'a mpsc::Sender<Result<Bytes>>,
    range: Range<u64>,
    /// The position of the next bytes.
    at: u64,
    joined: Vec<u8>,
}

impl ArchiveWriter {
    /// Sends the bytes of the range, or up to an error, or until the receiver is dropped.
    pub(super) async fn run(mut self, archive: Archive, sender: mpsc::Sender<Result<Bytes>>) {
        let at = self.first.entry.start;
        let mut output = Output { sender: &sender, range: self.range.clone(), at, joined: Vec::new() };
        tokio::select! {
            () = sender.closed() => {}
            written = self.write(&archive, &mut output) => {
                if let Err(error) = written {
                    let _ = sender.send(Err(error)).await;
                }
            }
        }
    }

    async fn write(&mut self, archive: &Archive, output: &mut Output<'_>) -> Result<()> {
        let mut unused = Bytes::new();
        let first = self.first.entry;
        let mut file_end = first.content_bytes;
        for (mut entry, index) in archive.entries_from(first).zip(first.index..) {
            output.add(entry.header().into()).await;
            file_end += entry.size_bytes;
            output.at += entry.size_bytes - file_end.saturating_sub(self.content_at).min(entry.size_bytes);
            while self.content_at < file_end && output.at < output.range.end {
                if unused.is_empty() {
                    output.flush().await;
                    unused =
                        self.content.next().await?.ok_or_else(|| Error::internal("content ends early"))?;
                }
                let bytes = unused.split_to((file_end - self.content_at).min(unused.len() as u64) as usize);
                add_to_sum(&mut self.sums.lock(), index, self.content_at, &bytes);
                self.content_at += bytes.len() as u64;
                output.add(bytes).await;
            }
            if output.at >= output.range.end {
                output.flush().await;
                return Ok(());
            }
            entry.crc = self.sums.lock().of_files.get(index).copied();
            output.add(entry.trailer().into()).await;
        }
        let FirstRecords { listed, listed_at, .. } = self.first;
        output.at = listed_at;
        for (mut entry, index) in archive.entries_from(listed).zip(listed.index..) {
            if output.at >= output.range.end {
                break;
            }
            entry.crc = self.sums.lock().of_files.get(index).copied();
            output.add(entry.listing().into()).await;
        }
        output.add(zip::end(archive.files.len(), &archive.directory).into()).await;
        output.flush().await;
        Ok(())
    }
}

/// Adds what is new of `bytes`, which are in one file and at the position `at` of the content.
fn add_to_sum(sums: &mut Checksums, file: usize, at: u64, bytes: &[u8]) {
    let Some(new) = sums.bytes.checked_sub(at).and_then(|known| bytes.get(known as usize..)) else { return };
    if sums.of_files.len() <= file {
        sums.of_files.resize(file + 1, 0);
    }
    let mut hasher = Hasher::new_with_initial(sums.of_files[file]);
    hasher.update(new);
    sums.of_files[file] = hasher.finalize();
    sums.bytes += new.len() as u64;
}

impl Output<'_> {
    async fn add(&mut self, bytes: Bytes) {
        // Records before the range wait for nothing, and are many while the checksums catch up.
        tokio::task::coop::consume_budget().await;
        let [from, to] = [self.range.start, self.range.end]
            .map(|edge| edge.saturating_sub(self.at).min(bytes.len() as u64) as usize);
        self.at += bytes.len() as u64;
        if self.joined.len() + (to - from) > JOINED_BYTES {
            self.flush().await;
        }
        if to - from > JOINED_BYTES {
            self.send(bytes.slice(from..to)).await;
        } else {
            self.joined.extend_from_slice(&bytes[from..to]);
        }
    }

    async fn flush(&mut self) {
        if !self.joined.is_empty() {
            let joined = std::mem::take(&mut self.joined);
            self.send(joined.into()).await;
        }
    }

    async fn send(&self, bytes: Bytes) {
        // `run` notices a receiver that is gone.
        let _ = self.sender.send(Ok(bytes)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_begins_with_the_records_that_it_needs() {
        let file = |number: u64| RoomFile { path: format!("{number:03}"), size: 5, ..RoomFile::default() };
        let archive = Archive::new(Arc::new((0..100).map(file).collect()));
        let Range { start, end } = archive.directory;
        let first = |position, content_at| {
            let FirstRecords { entry, listed, .. } = archive.first_records(position, content_at);
            [entry.index, listed.index]
        };
        assert_eq!(
            [first(0, 0), first(start / 2 - 1, 250), first(start / 2, 250)],
            [[0, 0], [49, 0], [50, 0]]
        );
        assert_eq!(
            [first(start, 500), first(end - 1, 500), first(end, 500)],
            [[100, 0], [100, 99], [100, 100]]
        );
        assert_eq!(first(end, 12), [2, 100], "the checksums need the content from there on");
    }
}
