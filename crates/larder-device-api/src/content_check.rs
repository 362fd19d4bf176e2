//! Checks that the store has all chunks of a file. A check must outlive the commit: it holds their lease.

use larder_core::chunker::MAX_BYTES;
use larder_core::{ChunkId, Error, ErrorKind, Extent, FILE_MAX_BYTES, Head, Result, manifest, stop};
use larder_store::{ChunkStore, Lease};
use std::collections::{BTreeSet, HashMap, HashSet};

/// The most missing chunks that one refusal lists. The rest are listed once these have arrived.
pub(crate) const MISSING_MAX: usize = 4096;

/// A content with up to this many extents is accepted whatever its length. It takes 12 MiB of a reader's
/// memory.
const UNCHECKED_EXTENTS_MAX: u64 = 262_144;
/// The least average length of an extent, in bytes, in contents with more extents. FastCDC cuts chunks of at
/// least 64 KiB. Chunks between long holes can be shorter, but a program that writes single pages has 4 KiB
/// for each chunk and its hole.
const EXTENT_MIN_BYTES: u64 = 2048;

/// The number of pages that may be short. In contents with more of them, they must have at least
/// [`PAGE_EXTENTS_MIN`] extents on average. Larder fills each page but the last one of a level. Millions of
/// short ones would take as many entries of memory.
const SHORT_PAGES_MAX: usize = 1024;
/// The least average number of extents in the pages of a content with many of them.
const PAGE_EXTENTS_MIN: usize = manifest::PAGE_EXTENTS / 4;

/// The most chunks that are looked for elsewhere together, at 32 bytes each. Each look may read all pages of
/// a file.
const UNSURE_MAX: usize = 32_768;

/// The chunks that the store may lack, because devices have them.
#[derive(Clone, Copy)]
pub(crate) enum Elsewhere<'a> {
    /// None.
    Nothing,
    /// All of them.
    Everything,
    /// Those that this function finds in a list.
    Found(&'a dyn Fn(&[ChunkId]) -> Result<HashSet<ChunkId>>),
}

/// Checks contents. While it lives, a lease protects the chunks that they reference from garbage collection.
pub(crate) struct ContentCheck<'a> {
    chunks: &'a dyn ChunkStore,
    lease: Lease,
    lacks: BTreeSet<ChunkId>,
    /// Chunks that the store lacks, and that may be elsewhere.
    unsure: Vec<ChunkId>,
    /// The sums of the pages checked so far, by id and level. Without them, a few pages that repeat one
    /// another could take forever to check.
    known: HashMap<(ChunkId, u8), Sum>,
    /// The number of pages that were read for the present content, and of extents in them.
    pages: usize,
    page_extents: usize,
}

/// The totals of a list of extents.
#[derive(Clone, Copy, Default)]
struct Sum {
    size_bytes: u64,
    allocated_bytes: u64,
    /// Bytes in chunks: the allocated bytes without unwritten ranges, which may have any length.
    stored_bytes: u64,
    /// The number of chunks and holes.
    extents: u64,
}

impl<'a> ContentCheck<'a> {
    pub(crate) fn new(chunks: &'a dyn ChunkStore) -> Self {
        let lease = chunks.lease();
        Self {
            chunks,
            lease,
            lacks: BTreeSet::new(),
            unsure: Vec::new(),
            known: HashMap::new(),
            pages: 0,
            page_extents: 0,
        }
    }

    /// Returns the chunks that the store lacks, up to [`MISSING_MAX`].
    pub(crate) fn lacks(&self) -> &BTreeSet<ChunkId> {
        &self.lacks
    }

    /// Checks all levels of a content, as far as the store has them. If the client leaves, this can go on
    /// with its next request: a device waits for 20 s, and then sends the same content again.
    ///
    /// # Errors
    /// `Invalid` if the sizes disagree, or if the content has too many extents or short pages, or more than
    /// [`FILE_MAX_BYTES`]; `Unavailable` if the request was cancelled; errors from the chunk store.
    pub(crate) fn check_content(&mut self, head: &Head) -> Result<()> {
        self.check_held(head, Elsewhere::Nothing)
    }

    /// Does the same for a content that devices hold: the store must have the pages of the manifest, but not
    /// the chunks that are `elsewhere`.
    ///
    /// # Errors
    /// `Invalid`, as for [`ContentCheck::check_content`]; errors of `elsewhere`.
    pub(crate) fn check_held(&mut self, head: &Head, elsewhere: Elsewhere<'_>) -> Result<()> {
        if head.size_bytes > FILE_MAX_BYTES {
            return Err(invalid(&format!("more than {FILE_MAX_BYTES} bytes")));
        }
        (self.pages, self.page_extents) = (0, 0);
        if self.known.len() > SHORT_PAGES_MAX {
            // An entry may have many contents, which rarely share pages. If they do, each of them reads the
            // same ones, and that ends with the client.
            stop::check()?;
            self.known.clear();
        }
        let sum = stop::finish(|| self.level(&head.extents, head.depth, elsewhere))?;
        stop::finish(|| self.look_for_unsure(elsewhere))?;
        if !matches!(elsewhere, Elsewhere::Nothing) {
            // Other contents need the chunks of these pages.
            self.known.clear();
        }
        if !self.lacks.is_empty() {
            return Ok(());
        }
        if sum.extents > UNCHECKED_EXTENTS_MAX && sum.stored_bytes / EXTENT_MIN_BYTES < sum.extents {
            return Err(invalid("too many small chunks and holes"));
        }
        if (sum.size_bytes, sum.allocated_bytes) == (head.size_bytes, head.allocated_bytes) {
            Ok(())
        } else {
            Err(disagree())
        }
    }

    /// Returns the totals of `extents`. They are meaningless if a chunk is missing.
    fn level(&mut self, extents: &[Extent], depth: u8, elsewhere: Elsewhere<'_>) -> Result<Sum> {
        let ids: Vec<ChunkId> = extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole()).collect();
        // Take the lease before the lookup, so that the chunks found there stay.
        ids.iter().for_each(|id| self.lease.hold(id));
        let missing =
            if depth > 0 { self.chunks.missing(&ids)? } else { self.missing(extents, &ids, elsewhere)? };
        if depth == 0 && matches!(elsewhere, Elsewhere::Found(_)) {
            self.unsure.extend(&missing);
            if self.unsure.len() >= UNSURE_MAX {
                self.look_for_unsure(elsewhere)?;
            }
        } else {
            self.note_lacking(&missing);
        }
        let mut all = Sum::default();
        for extent in extents {
            let sum = match depth {
                0 => Sum {
                    size_bytes: extent.len_bytes,
                    allocated_bytes: if extent.id == ChunkId::HOLE { 0 } else { extent.len_bytes },
                    stored_bytes: if extent.id.is_hole() { 0 } else { extent.len_bytes },
                    extents: 1,
                },
                _ if missing.contains(&extent.id) => continue,
                _ => self.page(extent, depth, elsewhere)?,
            };
            let size_bytes = all.size_bytes.checked_add(sum.size_bytes).ok_or_else(disagree)?;
            // Cannot overflow: there are at most as many extents as bytes.
            all.extents += sum.extents;
            // Cannot overflow: neither sum ever exceeds the size.
            all.allocated_bytes += sum.allocated_bytes;
            all.stored_bytes += sum.stored_bytes;
            all.size_bytes = size_bytes;
            if extent.len_bytes == 0 || all.extents > manifest::EXTENTS_MAX as u64 {
                return Err(disagree());
            }
        }
        Ok(all)
    }

    fn note_lacking(&mut self, missing: &[ChunkId]) {
        let room = MISSING_MAX - self.lacks.len();
        self.lacks.extend(missing.iter().take(room));
    }

    /// Notes which of the unsure chunks are not elsewhere either.
    fn look_for_unsure(&mut self, elsewhere: Elsewhere<'_>) -> Result<()> {
        let mut missing = std::mem::take(&mut self.unsure);
        if let Elsewhere::Found(find) = elsewhere
            && !missing.is_empty()
        {
            let found = find(&missing)?;
            missing.retain(|id| !found.contains(id));
            self.note_lacking(&missing);
        }
        Ok(())
    }

    /// Returns the chunks in `ids` that the store lacks and should have, unless they are elsewhere.
    ///
    /// # Errors
    /// `Invalid` if a chunk's length differs from its extent's, which would make the file unreadable; errors
    /// from the chunk store.
    fn missing(&self, extents: &[Extent], ids: &[ChunkId], elsewhere: Elsewhere<'_>) -> Result<Vec<ChunkId>> {
        let lengths = self.chunks.lengths(ids)?;
        let covered = extents.iter().filter(|extent| !extent.id.is_hole()).map(|extent| extent.len_bytes);
        let mut missing = Vec::new();
        for ((id, length), covered) in ids.iter().zip(lengths).zip(covered) {
            match length {
                None if !matches!(elsewhere, Elsewhere::Nothing) && covered > MAX_BYTES as u64 => {
                    return Err(invalid("a chunk is too long"));
                }
                None if matches!(elsewhere, Elsewhere::Everything) => {}
                None => missing.push(*id),
                Some(length) if length != covered => {
                    return Err(invalid("a chunk and its extent have different lengths"));
                }
                Some(_) => {}
            }
        }
        Ok(missing)
    }

    fn page(&mut self, page: &Extent, depth: u8, elsewhere: Elsewhere<'_>) -> Result<Sum> {
        let known = self.known.get(&(page.id, depth)).copied();
        let sum = match known {
            Some(sum) => sum,
            None if page.id.is_hole() => return Err(invalid("expected a page instead of a hole")),
            None => {
                stop::check()?;
                let mut below = Vec::new();
                let body = self.chunks.get(&page.id)?;
                manifest::decode(&body, &mut below).map_err(|error| invalid(error.what()))?;
                self.pages += 1;
                self.page_extents += below.len();
                if self.pages > SHORT_PAGES_MAX && self.page_extents / self.pages < PAGE_EXTENTS_MIN {
                    return Err(invalid("too many short pages"));
                }
                let sum = self.level(&below, depth - 1, elsewhere)?;
                self.known.insert((page.id, depth), sum);
                sum
            }
        };
        if sum.size_bytes == page.len_bytes || !self.lacks.is_empty() { Ok(sum) } else { Err(disagree()) }
    }
}

fn disagree() -> Error {
    invalid("its sizes disagree")
}

fn invalid(why: &str) -> Error {
    Error::new(ErrorKind::Invalid, format!("invalid file content: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Stop;
    use larder_store::memory::MemoryChunks;
    use std::cell::Cell;

    fn put(chunks: &MemoryChunks, body: &[u8]) -> ChunkId {
        let id = ChunkId::from_body(body);
        chunks.put(&chunks.lease(), &id, body).expect("the content is stored");
        id
    }

    /// Stores a page that lists `below` `times` times.
    fn page(chunks: &MemoryChunks, below: Extent, times: usize) -> Extent {
        let extents = vec![below; times];
        let id = put(chunks, &manifest::encode(&extents));
        Extent { id, len_bytes: below.len_bytes * times as u64 }
    }

    fn head(extents: Vec<Extent>, depth: u8) -> Head {
        let size_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
        Head { size_bytes, allocated_bytes: size_bytes, depth, extents }
    }

    #[test]
    fn chunks_of_a_checked_content_are_kept() {
        let chunks = MemoryChunks::default();
        let chunk = Extent { id: put(&chunks, b"a"), len_bytes: 1 };
        let page = page(&chunks, chunk, 2);
        let mut contents = ContentCheck::new(&chunks);
        contents.check_content(&head(vec![page], 1)).expect("the content is valid");
        assert!(contents.lacks().is_empty());
        chunks.sweep(|_| false);
        assert_eq!(chunks.missing(&[chunk.id, page.id]).expect("the index answers"), []);
        drop(contents);
        chunks.sweep(|_| false);
        assert_eq!(chunks.missing(&[chunk.id, page.id]).expect("the index answers"), [chunk.id, page.id]);
    }

    #[test]
    fn a_check_goes_on_after_its_client_has_left() {
        let chunks = MemoryChunks::default();
        let chunk = Extent { id: put(&chunks, b"a"), len_bytes: 1 };
        let long = head(vec![page(&chunks, chunk, 2)], 1);
        let stop = Stop::new();
        stop.set();
        stop.during(|| ContentCheck::new(&chunks).check_content(&long)).expect("the content is valid");
    }

    #[test]
    fn an_extent_must_have_the_length_of_its_chunk() {
        let chunks = MemoryChunks::default();
        let id = put(&chunks, b"four");
        for (len_bytes, is_right) in [(4, true), (3, false), (5, false), (1 << 63, false), (u64::MAX, false)]
        {
            let lies = Extent { id, len_bytes };
            let page = Extent { id: put(&chunks, &manifest::encode(&[lies])), len_bytes };
            for head in [head(vec![lies], 0), head(vec![page], 1)] {
                let outcome = ContentCheck::new(&chunks).check_content(&head);
                assert_eq!(
                    outcome.map_err(|error| error.kind()),
                    is_right.then_some(()).ok_or(ErrorKind::Invalid)
                );
            }
        }
        let hole = Extent { id: ChunkId::HOLE, len_bytes: 1 << 62 };
        let sparse = Head { allocated_bytes: 0, ..head(vec![hole], 0) };
        ContentCheck::new(&chunks).check_content(&sparse).expect("holes have any length");
    }

    #[test]
    fn chunks_elsewhere_are_looked_for_together() {
        let chunks = MemoryChunks::default();
        let extents = [1, 2, 3].map(|number| Extent { id: ChunkId([number; 32]), len_bytes: 1 });
        let pages = extents.map(|extent| page(&chunks, extent, 2)).to_vec();
        let looks = Cell::new(0);
        let find = |ids: &[ChunkId]| -> Result<HashSet<ChunkId>> {
            looks.set(looks.get() + 1);
            Ok(ids.iter().copied().filter(|id| *id != extents[1].id).collect())
        };
        let mut contents = ContentCheck::new(&chunks);
        contents.check_held(&head(pages, 1), Elsewhere::Found(&find)).expect("the content is valid");
        assert!(contents.lacks().iter().eq([&extents[1].id]));
        assert_eq!(looks.get(), 1);
    }

    #[test]
    fn unwritten_ranges_allow_no_more_small_chunks() {
        let chunks = MemoryChunks::default();
        let unwritten = Extent { id: ChunkId::UNWRITTEN, len_bytes: 1 << 40 };
        ContentCheck::new(&chunks).check_content(&head(vec![unwritten], 0)).expect("they count as allocated");
        let small = Extent { id: put(&chunks, b"a"), len_bytes: 1 };
        let extents = [vec![unwritten], vec![small; manifest::PAGE_EXTENTS - 1]].concat();
        let len_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
        let below = Extent { id: put(&chunks, &manifest::encode(&extents)), len_bytes };
        let many = head(vec![page(&chunks, below, manifest::PAGE_EXTENTS)], 2);
        let refused = ContentCheck::new(&chunks).check_content(&many).expect_err("too many small chunks");
        assert_eq!(refused.kind(), ErrorKind::Invalid);
    }

    #[test]
    fn files_beyond_the_largest_offset_are_refused() {
        let chunks = MemoryChunks::default();
        for (len_bytes, fits) in [(FILE_MAX_BYTES, true), (FILE_MAX_BYTES + 1, false), (u64::MAX, false)] {
            let hole = Extent { id: ChunkId::HOLE, len_bytes };
            let outcome =
                ContentCheck::new(&chunks).check_content(&Head { allocated_bytes: 0, ..head(vec![hole], 0) });
            assert_eq!(outcome.map_err(|error| error.kind()), fits.then_some(()).ok_or(ErrorKind::Invalid));
        }
    }

    #[test]
    fn sparse_files_may_have_small_chunks_between_holes() {
        let chunks = MemoryChunks::default();
        let data = Extent { id: put(&chunks, &[7; 4096]), len_bytes: 4096 };
        let hole = Extent { id: ChunkId::HOLE, len_bytes: 65_536 };
        let extents: Vec<Extent> = [data, hole].into_iter().cycle().take(manifest::PAGE_EXTENTS).collect();
        let len_bytes = extents.iter().map(|extent| extent.len_bytes).sum();
        let mut page = Extent { id: put(&chunks, &manifest::encode(&extents)), len_bytes };
        page = self::page(&chunks, page, manifest::PAGE_EXTENTS);
        let many = Head { allocated_bytes: 4 * 512 * 1024 * 4096, ..head(vec![page; 4], 2) };
        ContentCheck::new(&chunks).check_content(&many).expect("a sparse file may have 4 million extents");
    }

    #[test]
    fn many_short_pages_are_refused() {
        let chunks = MemoryChunks::default();
        for (count, is_taken) in [(SHORT_PAGES_MAX - 1, true), (SHORT_PAGES_MAX, false)] {
            let leaf = |len_bytes| page(&chunks, Extent { id: ChunkId::HOLE, len_bytes }, 1);
            let leaves: Vec<Extent> = (1..=count as u64).map(leaf).collect();
            let len_bytes = leaves.iter().map(|leaf| leaf.len_bytes).sum();
            let top = Extent { id: put(&chunks, &manifest::encode(&leaves)), len_bytes };
            let sparse = Head { allocated_bytes: 0, ..head(vec![top], 2) };
            assert_eq!(ContentCheck::new(&chunks).check_content(&sparse).is_ok(), is_taken, "{count}");
        }
    }

    #[test]
    fn endlessly_repeated_pages_are_refused_early() {
        let chunks = MemoryChunks::default();
        let mut at = Extent { id: put(&chunks, b"a"), len_bytes: 1 };
        for depth in 1..=manifest::DEPTH_MAX {
            at = page(&chunks, at, manifest::PAGE_EXTENTS);
            let mut contents = ContentCheck::new(&chunks);
            let outcome = contents.check_content(&head(vec![at; manifest::HEAD_MAX], depth));
            match depth {
                // The most extents that a file with small chunks may have.
                1 => outcome.expect("the content is valid"),
                _ => assert_eq!(outcome.expect_err("there are too many").kind(), ErrorKind::Invalid),
            }
        }
    }
}
