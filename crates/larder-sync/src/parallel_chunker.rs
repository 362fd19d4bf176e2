//! Multithreaded chunking of local files, with a fast path for known chunks.
//!
//! A chunk's end depends only on the bytes from its start onward. Threads can therefore start at
//! different offsets, and after a few chunks each converges on the boundaries that a single thread
//! would find. A known chunk needs no boundary search: if its hash matches, the bytes are the same,
//! and hashing is much faster than searching.

use crate::parallel::{MAX_THREADS, parallel_map};
use larder_core::chunker::{self, MAX_BYTES};
use larder_core::{ChunkId, Error, Extent, LazyManifest, LocatedExtent, ManifestEntry, Result};
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::LazyLock;

/// The number of bytes in the part of the buffer that one thread chunks per round. In new content,
/// the first two or three chunks of every part except the first are wasted work.
const PART_BYTES: usize = 4 << 20;
/// The lookahead required after the start of a chunk, because a known chunk is confirmed only once
/// the next chunk is found.
const LOOKAHEAD_BYTES: usize = 2 * MAX_BYTES;

/// The chunk that a long run of zeros consists of.
pub(crate) static ZERO_CHUNK: LazyLock<ChunkId> =
    LazyLock::new(|| ChunkId::from_body(&vec![0; MAX_BYTES]));

/// The number of threads per file. Cached, because counting processors reads system files.
static THREADS_PER_FILE: LazyLock<usize> = LazyLock::new(|| {
    std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(MAX_THREADS)
});

/// The chunks of a file version that probably shares most of its data with a local file. Uses 64
/// bytes per chunk.
#[derive(Default)]
pub(crate) struct KnownChunks {
    manifest: LazyManifest,
    /// Sorted pairs of chunk id prefix and start offset.
    offsets: Vec<(u64, u64)>,
}

impl KnownChunks {
    /// Indexes the chunks of a manifest. Chunks on pages that have not been loaded are omitted.
    pub(crate) fn new(manifest: LazyManifest) -> Self {
        let offset_of =
            |entry: ManifestEntry| Some((entry.chunk()?.prefix(), entry.located().start));
        let mut offsets: Vec<(u64, u64)> = manifest.locate(0).filter_map(offset_of).collect();
        offsets.sort_unstable();
        Self { manifest, offsets }
    }

    /// Returns the ids of the chunks, in file order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = ChunkId> + '_ {
        self.manifest.locate(0).filter_map(ManifestEntry::chunk)
    }

    /// Returns true if the chunk is known.
    pub(crate) fn contains(&self, id: &ChunkId) -> bool {
        self.offset_of(id).is_some()
    }

    /// Chunks a file of roughly `size_bytes` from its start, and passes each chunk to `keep` in
    /// order.
    ///
    /// Known chunks and holes are reused wherever the file has the same bytes. If the known chunks
    /// came from a [`Chunker`](larder_core::Chunker), the result is the same as running that
    /// chunker on the file.
    ///
    /// # Errors
    /// `Conflict` if the file changes before it has been read to the end. Errors from `keep` are
    /// passed through, and I/O errors are converted by `map_error`.
    pub(crate) fn chunk_file(
        &self,
        file: &File,
        size_bytes: u64,
        map_error: impl Fn(io::Error) -> Error,
        mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let size_and_mtime = || {
            file.metadata()
                .map(|found| (found.len(), found.modified().ok()))
                .map_err(&map_error)
        };
        let before = size_and_mtime()?;

        let mut parallel_chunker = ParallelChunker::new(self, size_bytes, *THREADS_PER_FILE);
        while parallel_chunker.read(file).map_err(&map_error)? {
            parallel_chunker.cut(&mut keep)?;
            // Bail out early. Otherwise, every attempt would read the whole of a large file, such
            // as a video, that is still being written.
            if !parallel_chunker.at_eof && size_and_mtime()? != before {
                return Err(Error::conflict("it changed while it was being read"));
            }
        }
        Ok(())
    }

    /// Returns the offset of a chunk. If the chunk occurs several times, returns any of its
    /// offsets.
    fn offset_of(&self, id: &ChunkId) -> Option<u64> {
        let from = self
            .offsets
            .partition_point(|(prefix, _)| *prefix < id.prefix());
        let same_prefix = self.offsets[from..]
            .iter()
            .take_while(|(prefix, _)| *prefix == id.prefix());
        let mut starts = same_prefix.map(|(_, start)| *start);
        starts.find(|start| {
            self.extent_at(*start)
                .is_some_and(|known| known.extent.id == *id)
        })
    }

    /// Returns the chunk or hole that contains byte `offset`. A hole longer than the maximum chunk
    /// size is split into several holes.
    fn extent_at(&self, offset: u64) -> Option<LocatedExtent> {
        let Some(ManifestEntry::Extent(known)) = self.manifest.locate(offset).next() else {
            return None;
        };
        // Skip the whole pieces of a long hole that lie before `offset`.
        let longest = MAX_BYTES as u64;
        let skipped = (offset - known.start) / longest * longest;
        let len_bytes = (known.extent.len_bytes - skipped).min(longest);
        Some(LocatedExtent {
            start: known.start + skipped,
            extent: Extent {
                len_bytes,
                ..known.extent
            },
        })
    }
}

/// A chunk in the buffer of a [`ParallelChunker`].
#[derive(Clone, Copy, Debug)]
struct ChunkCut {
    offset: usize,
    len: usize,
    id: ChunkId,
    /// The value of [`ParallelChunker::shift`] that applies to this chunk and the following ones.
    shift: u64,
}

impl ChunkCut {
    fn end(&self) -> usize {
        self.offset + self.len
    }
}

/// Chunks a stream, a few megabytes at a time.
struct ParallelChunker<'a> {
    known: &'a KnownChunks,
    threads: usize,
    /// Bytes that have been read but not yet chunked. They start at a chunk boundary.
    bytes: Vec<u8>,
    /// Whether `bytes` reaches the end of the stream.
    at_eof: bool,
    /// The number to add to an offset in the buffer, modulo 2⁶⁴, to get the offset of the same byte
    /// in the known content. For example, if 10 bytes were inserted at the start of the file, and
    /// the buffer begins at byte 1000 of the file, the shift is 990.
    shift: u64,
}

impl<'a> ParallelChunker<'a> {
    fn new(known: &'a KnownChunks, size_bytes: u64, threads: usize) -> Self {
        let max_bytes = threads * PART_BYTES + LOOKAHEAD_BYTES;
        let bytes = Vec::with_capacity(size_bytes.min(max_bytes as u64) as usize);
        Self {
            known,
            threads,
            bytes,
            at_eof: false,
            shift: 0,
        }
    }

    /// Fills the buffer. Returns false if the end of the stream had already been reached.
    fn read(&mut self, stream: impl Read) -> io::Result<bool> {
        if self.at_eof {
            return Ok(false);
        }
        let wanted = self.threads * PART_BYTES + LOOKAHEAD_BYTES - self.bytes.len();
        let received = stream.take(wanted as u64).read_to_end(&mut self.bytes)?;
        self.at_eof = received < wanted;
        Ok(true)
    }

    /// Passes every chunk whose boundaries are final to `keep`, and removes those chunks from the
    /// buffer.
    fn cut(&mut self, mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<()> {
        let cuts = self.cuts()?;
        let Some(last) = cuts.last() else {
            return Ok(());
        };
        for cut in &cuts {
            keep(cut.id, &self.bytes[cut.offset..cut.end()])?;
        }
        self.shift = last.shift.wrapping_add(last.end() as u64);
        self.bytes.drain(..last.end());
        Ok(())
    }

    /// Searches the parts of the buffer in parallel, and joins their chunks into one sequence.
    fn cuts(&self) -> Result<Vec<ChunkCut>> {
        let limit = if self.at_eof {
            self.bytes.len()
        } else {
            self.bytes.len() - LOOKAHEAD_BYTES
        };
        let parts = (limit / PART_BYTES).clamp(1, self.threads);
        let start = |part: usize| {
            if part == parts {
                limit
            } else {
                self.start_before(limit / parts * part)
            }
        };
        let ranges: Vec<Range<usize>> = (0..parts)
            .map(|part| start(part)..start(part + 1))
            .collect();

        let mut found = parallel_map(ranges, |range| Ok(self.search(range)))?;
        found.sort_unstable_by_key(|part| part.first().map(|cut| cut.offset));

        // A part may have begun in the middle of a chunk, so that its first boundaries are wrong.
        // Continue from the end of the previous part, one chunk at a time, until a boundary matches
        // one of this part. From there on, the part's chunks are correct.
        let mut cuts: Vec<ChunkCut> = Vec::new();
        for part in found {
            let end = part.last().map_or(0, ChunkCut::end);
            let mut offset = cuts.last().map_or(0, ChunkCut::end);
            while offset < end {
                match part.binary_search_by_key(&offset, |cut| cut.offset) {
                    Ok(index) => cuts.extend(&part[index..]),
                    Err(_) => {
                        let shift = cuts.last().map_or(self.shift, |cut| cut.shift);
                        cuts.push(self.cut_at(offset, shift));
                    }
                }
                offset = cuts.last().map_or(end, ChunkCut::end);
            }
        }
        Ok(cuts)
    }

    /// Returns the start of the known chunk that probably contains byte `offset`, or `offset`
    /// itself if there is none.
    fn start_before(&self, offset: usize) -> usize {
        let known_offset = self.shift.wrapping_add(offset as u64);
        let Some(known) = self.known.extent_at(known_offset) else {
            return offset;
        };
        let offset_in_chunk = (known_offset - known.start) as usize;
        offset.saturating_sub(offset_in_chunk)
    }

    /// Returns consecutive chunks, starting at the start of `range`. The last chunk ends at or
    /// after the end of `range`.
    fn search(&self, range: Range<usize>) -> Vec<ChunkCut> {
        let mut cuts: Vec<ChunkCut> = Vec::new();
        let mut shift = self.shift;
        // Hold back a known chunk until the next one is found, because its end also depends on the
        // first byte after it.
        let mut unconfirmed: Option<ChunkCut> = None;
        let mut offset = range.start;
        while unconfirmed.map_or(offset, |cut| cut.offset) < range.end {
            if let Some(next) = self.known_at(offset, shift) {
                if let Some(confirmed) = unconfirmed {
                    cuts.push(confirmed);
                }
                unconfirmed = Some(next);
                offset = next.end();
            } else if self.at_eof && offset == self.bytes.len() {
                if let Some(last) = unconfirmed.take() {
                    cuts.push(last);
                }
            } else {
                // The bytes here are new, so the end of a held-back chunk must be searched again.
                if let Some(refuted) = unconfirmed.take() {
                    offset = refuted.offset;
                }
                let cut = self.cut_at(offset, shift);
                shift = cut.shift;
                offset = cut.end();
                cuts.push(cut);
            }
        }
        cuts
    }

    /// Returns the chunk at `offset` if the buffer has the same bytes there as the known content.
    fn known_at(&self, offset: usize, shift: u64) -> Option<ChunkCut> {
        let known_offset = shift.wrapping_add(offset as u64);
        let Extent { id, len_bytes } = self
            .known
            .extent_at(known_offset)
            .filter(|known| known.start == known_offset)?
            .extent;

        let len = len_bytes as usize;
        let body = self.bytes.get(offset..offset + len)?;
        let is_same = if id.is_hole() {
            body.iter().all(|byte| *byte == 0)
        } else {
            ChunkId::from_body(body) == id
        };
        is_same.then_some(ChunkCut {
            offset,
            len,
            id,
            shift,
        })
    }

    /// Searches for the end of the chunk at `offset`.
    fn cut_at(&self, offset: usize, shift: u64) -> ChunkCut {
        let len = chunker::first_chunk_len(&self.bytes[offset..]);
        let id = ChunkId::from_body(&self.bytes[offset..offset + len]);
        let known_offset = shift.wrapping_add(offset as u64);
        let is_at_expected_offset = self
            .known
            .extent_at(known_offset)
            .is_some_and(|known| known.start == known_offset && known.extent.id == id);

        // If the chunk is known at another offset, bytes were inserted or removed before it, and
        // everything after it has shifted too.
        let shift = if !is_at_expected_offset && let Some(known_start) = self.known.offset_of(&id) {
            known_start.wrapping_sub(offset as u64)
        } else {
            shift
        };
        ChunkCut {
            offset,
            len,
            id,
            shift,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{Chunker, ErrorKind, Manifest};
    use larder_testkit::Random;
    use std::sync::Arc;

    const MIB: usize = 1 << 20;

    /// Returns the chunks that a new file with this content has.
    fn chunk_sequentially(content: &[u8]) -> Manifest {
        let mut chunker = Chunker::new();
        chunker.push(content);
        let mut manifest = Manifest::default();
        while let Some((id, body)) = chunker.finish() {
            manifest.push(id, body.len() as u64);
        }
        manifest
    }

    fn cut(known: &KnownChunks, threads: usize, mut content: &[u8]) -> Manifest {
        let mut parallel_chunker = ParallelChunker::new(known, content.len() as u64, threads);
        let mut manifest = Manifest::default();
        while parallel_chunker
            .read(&mut content)
            .expect("bytes in memory")
        {
            let keep = |id, body: &[u8]| {
                manifest.push(id, body.len() as u64);
                Ok(())
            };
            parallel_chunker.cut(keep).expect("nothing fails");
        }
        manifest
    }

    /// Makes a random edit to `content`, often at the start of one of `chunks`.
    fn edit(content: &mut Vec<u8>, chunks: &Manifest, random: &mut Random) {
        let mut offset = random.below(content.len() as u64 + 1);
        if random.one_in(2) {
            offset = chunks
                .locate(offset)
                .next()
                .map_or(offset, |chunk| chunk.start);
        }
        let offset = offset as usize;
        let length = if random.one_in(2) {
            1
        } else {
            random.below(2 * MIB as u64) as usize
        };
        let end = content.len().min(offset + length);
        match random.below(6) {
            0 => drop(content.splice(offset..end, random.bytes(end - offset))),
            1 => drop(content.splice(offset..offset, random.bytes(length))),
            2 => drop(content.drain(offset..end)),
            3 => content[offset..end].fill(0),
            4 => content.truncate(end),
            _ => content.extend(random.bytes(length)),
        }
    }

    #[test]
    fn edited_file_chunks_the_same_as_a_new_file() {
        let mut random = Random::seeded();
        let old = [
            random.bytes(11 * MIB),
            vec![0; 5 * MIB],
            random.bytes(9 * MIB),
        ]
        .concat();
        let chunks = Arc::new(chunk_sequentially(&old));
        let known = KnownChunks::new(chunks.clone().into());
        for round in 0..larder_testkit::reduced(12) {
            let mut new = old.clone();
            (0..round % 5).for_each(|_| edit(&mut new, &chunks, &mut random));
            let expected = chunk_sequentially(&new);
            assert!(
                cut(&known, 1, &new) == expected,
                "round {round}, on one thread"
            );
            assert!(
                cut(&known, 3, &new) == expected,
                "round {round}, on three threads"
            );
            assert!(
                cut(&KnownChunks::default(), 3, &new) == expected,
                "round {round}, nothing is known"
            );
        }
    }

    #[test]
    fn stops_early_if_the_file_changes() {
        // Twice the buffer size.
        let size_bytes = 2 * (MAX_THREADS * PART_BYTES + LOOKAHEAD_BYTES) as u64;
        let file = tempfile::tempfile().expect("the temporary file is created");
        file.set_len(size_bytes).expect("the file grows");
        let mut kept_bytes = 0;
        let keep = |_: ChunkId, body: &[u8]| {
            kept_bytes += body.len() as u64;
            file.set_len(size_bytes + kept_bytes)
                .map_err(|e| Error::io("the file", e))
        };
        let cut = KnownChunks::default().chunk_file(
            &file,
            size_bytes,
            |e| Error::io("the file", e),
            keep,
        );
        assert_eq!(cut.expect_err("it has changed").kind(), ErrorKind::Conflict);
        assert!(kept_bytes < size_bytes, "{kept_bytes} bytes");
    }

    #[test]
    fn keeps_boundaries_from_another_chunker() {
        let data = Random::seeded().bytes(20 * MIB);
        let mut chunks = Manifest::default();
        data.chunks(300_001)
            .for_each(|body| chunks.push(ChunkId::from_body(body), body.len() as u64));
        chunks.push(ChunkId::HOLE, 5 * MIB as u64 + 7);
        let content = [data, vec![0; 5 * MIB + 7]].concat();
        let chunks = Arc::new(chunks);
        let known = KnownChunks::new(chunks.clone().into());
        assert!(
            [1, 3]
                .iter()
                .all(|threads| cut(&known, *threads, &content) == *chunks)
        );
    }
}
