//! Cuts local files into chunks on several threads, and faster where the chunks are known.
//!
//! The end of a chunk depends only on the bytes from its start on. So threads can begin at different places:
//! after a few chunks, each finds the same boundaries as a single thread. No boundary is searched in a known
//! chunk: if the hash is right, the bytes are the same. Hashing takes much less time than searching.

use crate::parallel::{THREADS, in_parallel};
use larder_core::chunker::{self, MAX_BYTES};
use larder_core::{ChunkId, Error, Extent, LazyManifest, LocatedExtent, ManifestEntry, Result};
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::LazyLock;

/// Bytes for each thread at a time. In new content, a thread finds nothing in the first two or three chunks
/// of each part but one.
const PART_BYTES: usize = 4 << 20;
/// Bytes that must follow the start of a chunk: a known chunk is certain only once the next one is found.
const AHEAD_BYTES: usize = 2 * MAX_BYTES;

/// Threads for one file. Counting the processors reads files of the system, so it is done once.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from).min(THREADS));

/// The chunks of a content with which a local file probably shares most bytes. Takes 64 bytes for each.
#[derive(Default)]
pub(crate) struct KnownChunks {
    manifest: LazyManifest,
    /// The first bytes of each id, and where the chunk begins, in order.
    places: Vec<(u64, u64)>,
}

impl KnownChunks {
    /// Returns the chunks of a manifest. Those on its unread pages are not known.
    pub(crate) fn new(manifest: LazyManifest) -> Self {
        let place = |entry: ManifestEntry| Some((entry.chunk()?.prefix(), entry.located().start));
        let mut places: Vec<(u64, u64)> = manifest.locate(0).filter_map(place).collect();
        places.sort_unstable();
        Self { manifest, places }
    }

    /// Returns the ids of the chunks, in file order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = ChunkId> + '_ {
        self.manifest.locate(0).filter_map(ManifestEntry::chunk)
    }

    /// Returns true if a chunk is among them.
    pub(crate) fn has(&self, id: &ChunkId) -> bool {
        self.place(id).is_some()
    }

    /// Reads a file of about `size_bytes` from its start, and passes its chunks to `keep`, in order. Known
    /// chunks and holes are kept where the file has the same bytes. If a [`Chunker`](larder_core::Chunker)
    /// has cut the known ones, the result is the same as if it had cut the file.
    ///
    /// # Errors
    /// `Conflict` if the file changes before its end is reached; errors from `keep`; errors of the disk as
    /// `failed` describes them.
    pub(crate) fn cut_file(
        &self,
        file: &File,
        size_bytes: u64,
        failed: impl Fn(io::Error) -> Error,
        mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let state = || file.metadata().map(|found| (found.len(), found.modified().ok())).map_err(&failed);
        let before = state()?;
        let mut cutter = Cutter::new(self, size_bytes, *CORES);
        while cutter.read(file).map_err(&failed)? {
            cutter.cut(&mut keep)?;
            // While a program writes a film, each attempt would otherwise read all that is there.
            if !cutter.is_end && state()? != before {
                return Err(Error::conflict("it was changed while it was read"));
            }
        }
        Ok(())
    }

    /// Returns where a chunk begins; one of the places if there are several.
    fn place(&self, id: &ChunkId) -> Option<u64> {
        let from = self.places.partition_point(|(prefix, _)| *prefix < id.prefix());
        let alike = self.places[from..].iter().take_while(|(prefix, _)| *prefix == id.prefix());
        let mut starts = alike.map(|(_, start)| *start);
        starts.find(|start| self.at(*start).is_some_and(|known| known.extent.id == *id))
    }

    /// Returns the chunk or hole that contains byte `offset`. A long hole counts as several.
    fn at(&self, offset: u64) -> Option<LocatedExtent> {
        let Some(ManifestEntry::Extent(known)) = self.manifest.locate(offset).next() else { return None };
        let longest = MAX_BYTES as u64;
        let skipped = (offset - known.start) / longest * longest;
        let len_bytes = (known.extent.len_bytes - skipped).min(longest);
        Some(LocatedExtent { start: known.start + skipped, extent: Extent { len_bytes, ..known.extent } })
    }
}

/// A chunk in the buffer of a [`Cutter`].
#[derive(Clone, Copy, Debug)]
struct ChunkCut {
    at: usize,
    len: usize,
    id: ChunkId,
    /// [`Cutter::shift`] from this chunk on.
    shift: u64,
}

impl ChunkCut {
    fn end(&self) -> usize {
        self.at + self.len
    }
}

/// Cuts a stream, some megabytes at a time.
struct Cutter<'a> {
    known: &'a KnownChunks,
    threads: usize,
    /// Bytes that were read and not cut yet. They begin at a chunk boundary.
    bytes: Vec<u8>,
    /// The stream ends with `bytes`.
    is_end: bool,
    /// The distance from a byte in the buffer to the same byte of the known content, modulo 2⁶⁴.
    shift: u64,
}

impl<'a> Cutter<'a> {
    fn new(known: &'a KnownChunks, size_bytes: u64, threads: usize) -> Self {
        let most = threads * PART_BYTES + AHEAD_BYTES;
        let bytes = Vec::with_capacity(size_bytes.min(most as u64) as usize);
        Self { known, threads, bytes, is_end: false, shift: 0 }
    }

    /// Fills the buffer. Returns false if the stream has ended before.
    fn read(&mut self, stream: impl Read) -> io::Result<bool> {
        if self.is_end {
            return Ok(false);
        }
        let wanted = self.threads * PART_BYTES + AHEAD_BYTES - self.bytes.len();
        self.is_end = stream.take(wanted as u64).read_to_end(&mut self.bytes)? < wanted;
        Ok(true)
    }

    /// Passes the chunks to `keep` that no later byte can change, and removes them from the buffer.
    fn cut(&mut self, mut keep: impl FnMut(ChunkId, &[u8]) -> Result<()>) -> Result<()> {
        let cuts = self.cuts()?;
        let Some(last) = cuts.last() else { return Ok(()) };
        for cut in &cuts {
            keep(cut.id, &self.bytes[cut.at..cut.end()])?;
        }
        self.shift = last.shift.wrapping_add(last.end() as u64);
        self.bytes.drain(..last.end());
        Ok(())
    }

    fn cuts(&self) -> Result<Vec<ChunkCut>> {
        let until = if self.is_end { self.bytes.len() } else { self.bytes.len() - AHEAD_BYTES };
        let parts = (until / PART_BYTES).clamp(1, self.threads);
        let start = |part: usize| if part == parts { until } else { self.start_before(until / parts * part) };
        let ranges: Vec<Range<usize>> = (0..parts).map(|part| start(part)..start(part + 1)).collect();
        let mut found = in_parallel(ranges, |range| Ok(self.search(range)))?;
        found.sort_unstable_by_key(|part| part.first().map(|cut| cut.at));
        let mut cuts: Vec<ChunkCut> = Vec::new();
        for part in found {
            let end = part.last().map_or(0, ChunkCut::end);
            let mut at = cuts.last().map_or(0, ChunkCut::end);
            while at < end {
                match part.binary_search_by_key(&at, |cut| cut.at) {
                    Ok(met) => cuts.extend(&part[met..]),
                    // The part began within a chunk, so its first boundaries are wrong.
                    Err(_) => cuts.push(self.cut_at(at, cuts.last().map_or(self.shift, |cut| cut.shift))),
                }
                at = cuts.last().map_or(end, ChunkCut::end);
            }
        }
        Ok(cuts)
    }

    /// Returns where the known chunk begins that probably contains byte `at`; `at` itself without one.
    fn start_before(&self, at: usize) -> usize {
        let place = self.shift.wrapping_add(at as u64);
        self.known.at(place).map_or(at, |known| at.saturating_sub((place - known.start) as usize))
    }

    /// Returns the chunks from the start of `range` on. The last one reaches the end of `range`.
    fn search(&self, range: Range<usize>) -> Vec<ChunkCut> {
        let mut cuts: Vec<ChunkCut> = Vec::new();
        let mut shift = self.shift;
        // A known chunk waits for the next one, because its end also depends on the first byte behind it.
        let mut waiting: Option<ChunkCut> = None;
        let mut at = range.start;
        while waiting.map_or(at, |cut| cut.at) < range.end {
            if let Some(next) = self.known_at(at, shift) {
                cuts.extend(waiting.replace(next));
                at = next.end();
            } else if self.is_end && at == self.bytes.len() {
                cuts.extend(waiting.take());
            } else {
                let cut = self.cut_at(waiting.take().map_or(at, |cut| cut.at), shift);
                shift = cut.shift;
                at = cut.end();
                cuts.push(cut);
            }
        }
        cuts
    }

    /// Returns the chunk at `at` if it is the one that the known content has there.
    fn known_at(&self, at: usize, shift: u64) -> Option<ChunkCut> {
        let place = shift.wrapping_add(at as u64);
        let Extent { id, len_bytes } = self.known.at(place).filter(|known| known.start == place)?.extent;
        let len = len_bytes as usize;
        let body = self.bytes.get(at..at + len)?;
        let is_same =
            if id.is_hole() { body.iter().all(|byte| *byte == 0) } else { ChunkId::from_body(body) == id };
        is_same.then_some(ChunkCut { at, len, id, shift })
    }

    /// Searches for the end of the chunk at `at`.
    fn cut_at(&self, at: usize, shift: u64) -> ChunkCut {
        let len = chunker::cut(&self.bytes[at..]);
        let id = ChunkId::from_body(&self.bytes[at..at + len]);
        let place = shift.wrapping_add(at as u64);
        let is_there =
            self.known.at(place).is_some_and(|known| known.start == place && known.extent.id == id);
        // Elsewhere, it has moved with all that follows, because bytes were inserted or removed before it.
        let moved = if is_there { None } else { self.known.place(&id) };
        ChunkCut { at, len, id, shift: moved.map_or(shift, |moved| moved.wrapping_sub(at as u64)) }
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
    fn chunked(content: &[u8]) -> Manifest {
        let mut chunker = Chunker::new();
        chunker.push(content);
        let mut manifest = Manifest::default();
        while let Some((id, body)) = chunker.finish() {
            manifest.push(id, body.len() as u64);
        }
        manifest
    }

    fn cut(known: &KnownChunks, threads: usize, mut content: &[u8]) -> Manifest {
        let mut cutter = Cutter::new(known, content.len() as u64, threads);
        let mut manifest = Manifest::default();
        while cutter.read(&mut content).expect("bytes in memory") {
            let keep = |id, body: &[u8]| {
                manifest.push(id, body.len() as u64);
                Ok(())
            };
            cutter.cut(keep).expect("nothing fails");
        }
        manifest
    }

    /// Changes `content` somewhere, often where one of `chunks` begins.
    fn edit(content: &mut Vec<u8>, chunks: &Manifest, random: &mut Random) {
        let mut at = random.below(content.len() as u64 + 1);
        if random.once_in(2) {
            at = chunks.locate(at).next().map_or(at, |chunk| chunk.start);
        }
        let at = at as usize;
        let length = if random.once_in(2) { 1 } else { random.below(2 * MIB as u64) as usize };
        let end = content.len().min(at + length);
        match random.below(6) {
            0 => drop(content.splice(at..end, random.bytes(end - at))),
            1 => drop(content.splice(at..at, random.bytes(length))),
            2 => drop(content.drain(at..end)),
            3 => content[at..end].fill(0),
            4 => content.truncate(end),
            _ => content.extend(random.bytes(length)),
        }
    }

    #[test]
    fn a_changed_file_gets_the_chunks_of_a_new_one() {
        let mut random = Random::seeded();
        let old = [random.bytes(11 * MIB), vec![0; 5 * MIB], random.bytes(9 * MIB)].concat();
        let chunks = Arc::new(chunked(&old));
        let known = KnownChunks::new(chunks.clone().into());
        for round in 0..12 {
            let mut new = old.clone();
            (0..round % 5).for_each(|_| edit(&mut new, &chunks, &mut random));
            let expected = chunked(&new);
            assert!(cut(&known, 1, &new) == expected, "round {round}, on one thread");
            assert!(cut(&known, 3, &new) == expected, "round {round}, on three threads");
            assert!(cut(&KnownChunks::default(), 3, &new) == expected, "round {round}, nothing is known");
        }
    }

    #[test]
    fn a_file_that_changes_is_not_read_to_its_end() {
        // Twice what is read at once.
        let size_bytes = 2 * (THREADS * PART_BYTES + AHEAD_BYTES) as u64;
        let file = tempfile::tempfile().expect("the temporary file is created");
        file.set_len(size_bytes).expect("the file grows");
        let mut kept_bytes = 0;
        let keep = |_: ChunkId, body: &[u8]| {
            kept_bytes += body.len() as u64;
            file.set_len(size_bytes + kept_bytes).map_err(|e| Error::io("the file", e))
        };
        let cut = KnownChunks::default().cut_file(&file, size_bytes, |e| Error::io("the file", e), keep);
        assert_eq!(cut.expect_err("it has changed").kind(), ErrorKind::Conflict);
        assert!(kept_bytes < size_bytes, "{kept_bytes} bytes");
    }

    #[test]
    fn content_that_was_cut_elsewhere_keeps_its_chunks() {
        let data = Random::seeded().bytes(20 * MIB);
        let mut chunks = Manifest::default();
        data.chunks(300_001).for_each(|body| chunks.push(ChunkId::from_body(body), body.len() as u64));
        chunks.push(ChunkId::HOLE, 5 * MIB as u64 + 7);
        let content = [data, vec![0; 5 * MIB + 7]].concat();
        let chunks = Arc::new(chunks);
        let known = KnownChunks::new(chunks.clone().into());
        assert!([1, 3].iter().all(|threads| cut(&known, *threads, &content) == *chunks));
    }
}
