//! Decides whether a read fetches whole chunks, or only the slices that it needs.
//!
//! Slices save bytes, but cost more round trips if the program goes on to read the rest of their
//! chunk. They are therefore only for programs that read little of a large file.

use larder_core::{ChunkId, chunker};
use std::ops::Range;

/// Smaller files are fetched in whole chunks, except to detect their type.
pub const MIN_FILE_BYTES: u64 = 1 << 20;
/// A run of adjacent reads of this length is sequential. It is the kernel's default read-ahead.
const SEQUENTIAL_BYTES: u64 = 128 << 10;
/// The number of reads that may use slices in any file, enough for the tags at both ends.
const MIN_SLICED_READS: u64 = 4;
/// The number of sliced chunks that a file remembers: 64 MiB, more than most documents have.
const MAX_REMEMBERED_CHUNKS: usize = 256;

/// The recent reads of one open file.
#[derive(Debug, Default)]
pub struct Slicing {
    /// The latest run of adjacent reads.
    run: Range<u64>,
    sliced_reads: u64,
    read_bytes: u64,
    /// The chunks of the sliced reads, with their lengths.
    sliced_chunks: Vec<(ChunkId, u32)>,
}

impl Slicing {
    /// Records a read in a file of `size_bytes`, and returns true if it should fetch slices.
    /// `missing` are the chunks that the read needs from the server.
    ///
    /// A file gets slices for about half as many reads as it has chunks. A program that reads all
    /// of it in small pieces thus makes at most half as many round trips again.
    pub fn read(
        &mut self,
        range: &Range<u64>,
        size_bytes: u64,
        missing: &[(ChunkId, u32)],
    ) -> bool {
        if range.start != self.run.end {
            self.run.start = range.start;
        }
        self.run.end = range.end;
        self.read_bytes += range.end.saturating_sub(range.start);

        let is_sequential = self.run.end.saturating_sub(self.run.start) >= SEQUENTIAL_BYTES;
        if missing.is_empty() || is_sequential || size_bytes < MIN_FILE_BYTES {
            return false;
        }
        let max_reads = MIN_SLICED_READS + size_bytes / (2 * chunker::AVG_BYTES as u64);
        if self.sliced_reads >= max_reads || self.read_bytes >= size_bytes / 2 {
            return false;
        }

        self.sliced_reads += 1;
        for chunk in missing {
            if self.sliced_chunks.len() < MAX_REMEMBERED_CHUNKS
                && !self.sliced_chunks.contains(chunk)
            {
                self.sliced_chunks.push(*chunk);
            }
        }
        true
    }

    /// Once half of the file has been read, returns the chunks of which only slices were fetched. A
    /// document needs those too, to open again offline.
    pub fn take_chunks_to_complete(&mut self, size_bytes: u64) -> Vec<(ChunkId, u32)> {
        if self.read_bytes < size_bytes / 2 {
            return Vec::new();
        }
        std::mem::take(&mut self.sliced_chunks)
    }
}

/// Returns how many bytes of a chunk may be fetched as slices. This is never all of the chunk, so a
/// file that has been read completely ends up in the cache.
pub fn max_sliced_bytes(chunk_bytes: u32) -> usize {
    (chunk_bytes as usize / 2).min(SEQUENTIAL_BYTES as usize)
}
