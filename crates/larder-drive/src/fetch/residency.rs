//! Determines which chunks of a file are on this device and which are missing, without contacting the server.
//!
//! Manifests are read page by page, and equal pages once. So neither a long file nor a few pages that repeat
//! one another take much memory.

use bytes::Bytes;
use larder_core::manifest::{self, EXTENT_BYTES, PAGE_EXTENTS};
use larder_core::{ChunkId, ErrorKind, Extent, Head, PageWalk, Result, stop};
use larder_policy::Amount;
use larder_store::ChunkStore;
use std::collections::{HashMap, HashSet};

/// Maximum number of chunks of a file requested at once: a GiB at their mean size.
pub(super) const PIECE: usize = 4096;
/// The longest page of a manifest, in bytes. The length of a page is unknown until it is read.
pub(crate) const PAGE_BYTES: u32 = (PAGE_EXTENTS * EXTENT_BYTES) as u32;

/// The state of a file on this machine: the part that is here, and whether its changes are stored and sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalState {
    /// A draft: created and never committed.
    BeingWritten,
    /// Written bytes could not be stored. They are lost when the mount ends.
    NotStored,
    /// All of it is here, and the server does not have its latest change yet.
    Pending,
    /// All of it is here.
    Available,
    /// Some of it is here.
    Partial,
    /// None of it is here.
    OnlineOnly,
}

impl LocalState {
    /// Returns the word that tools read. These words are a stable interface.
    pub fn word(self) -> &'static str {
        match self {
            LocalState::BeingWritten => "being written",
            LocalState::NotStored => "not stored",
            LocalState::Pending => "pending",
            LocalState::Available => "available",
            LocalState::Partial => "partial",
            LocalState::OnlineOnly => "online-only",
        }
    }
}

/// The part of a file that is on this device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileResidency {
    /// Bytes, including holes.
    pub bytes: u64,
    /// Number of contiguous runs that these bytes form.
    pub ranges: u64,
}

/// The missing part of a file, and the chunks to fetch next.
pub(super) struct Survey {
    /// The whole file; `chunks` is 0 while manifest pages are missing.
    pub(super) total: Amount,
    pub(super) here: Amount,
    /// Up to [`PIECE`] missing chunks with their lengths; empty if the whole file is here.
    pub(super) missing: Vec<(ChunkId, u32)>,
    /// The missing chunks are manifest pages.
    pub(super) are_pages: bool,
    /// What is known once `missing` has arrived; `None` while manifest pages are missing.
    pub(super) known: Option<SurveyedPart>,
}

/// The part of a content that was surveyed, and whose missing chunks were requested. The next survey goes on
/// behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SurveyedPart {
    /// The digest of the content.
    content: [u8; 16],
    /// Its length in bytes, from the beginning of the file.
    bytes: u64,
    /// The amount of the whole content.
    total: Amount,
    /// The amount that is here when the requested chunks have arrived.
    here: Amount,
}

/// Surveys a file of which `known` was surveyed before, and has arrived.
///
/// # Errors
/// `Corrupt` for an invalid manifest; `Unavailable` if the work of this thread was cancelled; errors of the
/// index.
pub(super) fn survey(chunks: &dyn ChunkStore, head: &Head, known: Option<SurveyedPart>) -> Result<Survey> {
    let content = head.digest();
    let known = known.filter(|known| known.content == content);
    let mut search = Search { next_from: known.map(|known| known.bytes), ..Search::new(chunks, &[]) };
    let found = search.whole(head)?;
    if !search.missing_pages.is_empty() {
        let missing = search.missing_pages.into_iter().map(|id| (id, PAGE_BYTES)).collect();
        let total = Amount { bytes: head.allocated_bytes, chunks: 0 };
        return Ok(Survey { total, here: Amount::default(), missing, are_pages: true, known: None });
    }
    let missing = search.missing;
    let total = known.map_or(found.total, |known| known.total);
    let here = match known {
        // Readers may have fetched other parts meanwhile.
        _ if missing.is_empty() => total,
        Some(known) => known.here,
        None => found.here,
    };
    let requested = missing.iter().map(|(_, len)| Amount { bytes: u64::from(*len), chunks: 1 });
    let known = SurveyedPart {
        content,
        bytes: search.end.unwrap_or(head.size_bytes),
        total,
        here: requested.fold(here, Amount::plus),
    };
    Ok(Survey { total, here, missing, are_pages: false, known: Some(known) })
}

/// Returns how much of a file is on this device. The chunks `unstored` count, too. Extents listed in missing
/// pages do not.
///
/// # Errors
/// Same as [`survey`].
pub(crate) fn residency_of(
    chunks: &dyn ChunkStore,
    head: &Head,
    unstored: &[ChunkId],
) -> Result<FileResidency> {
    Ok(Search::new(chunks, unstored).whole(head)?.residency)
}

/// Returns the chunks of a file that are on this device, with their lengths.
///
/// # Errors
/// Same as [`survey`].
pub(super) fn resident_chunks(chunks: &dyn ChunkStore, head: &Head) -> Result<Vec<(ChunkId, u64)>> {
    let mut resident = Vec::new();
    let read = |page: &ChunkId| page_here(chunks, page);
    PageWalk::default().visit(head, read, |extents, levels| {
        if levels == 0 {
            let missing = missing_of(chunks, extents)?;
            let here = extents.iter().filter(|extent| !extent.id.is_hole() && !missing.contains(&extent.id));
            resident.extend(here.map(|extent| (extent.id, extent.len_bytes)));
        }
        Ok(true)
    })?;
    Ok(resident)
}

/// Returns a page of a manifest if it is on this device.
pub(crate) fn page_here(chunks: &dyn ChunkStore, page: &ChunkId) -> Result<Option<Bytes>> {
    match chunks.get(page) {
        Ok(body) => Ok(Some(body)),
        // A page that is damaged here is intact at the server.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the chunks in `extents` that the store lacks.
fn missing_of(chunks: &dyn ChunkStore, extents: &[Extent]) -> Result<HashSet<ChunkId>> {
    let ids: Vec<ChunkId> = extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole()).collect();
    Ok(chunks.missing(&ids)?.into_iter().collect())
}

/// How much of a part of a file is on this device.
#[derive(Clone, Copy, Debug, Default)]
struct RangeResidency {
    /// Its chunks, without holes.
    total: Amount,
    /// Those that are here.
    here: Amount,
    residency: FileResidency,
    /// The first byte is here.
    has_start: bool,
    /// The last byte is here.
    has_end: bool,
}

impl RangeResidency {
    fn extent(extent: &Extent, is_here: bool) -> Self {
        let bytes = extent.len_bytes;
        let total = if extent.id.is_hole() { Amount::default() } else { Amount { bytes, chunks: 1 } };
        if !is_here {
            return Self { total, ..Self::default() };
        }
        let residency = FileResidency { bytes, ranges: 1 };
        Self { total, here: total, residency, has_start: true, has_end: true }
    }

    fn followed_by(self, next: Self) -> Self {
        let joined = u64::from(self.has_end && next.has_start);
        let [one, two] = [self.residency, next.residency];
        Self {
            total: self.total.plus(next.total),
            here: self.here.plus(next.here),
            residency: FileResidency {
                bytes: one.bytes + two.bytes,
                ranges: one.ranges + two.ranges - joined,
            },
            has_start: self.has_start,
            has_end: next.has_end,
        }
    }
}

/// A search for the chunks of a file.
struct Search<'a> {
    chunks: &'a dyn ChunkStore,
    /// Chunks that are here although the store lacks them.
    unstored: &'a [ChunkId],
    /// If there is a position, the search begins there, and ends when `missing` is full.
    next_from: Option<u64>,
    /// What was found in the pages so far, with their levels.
    pages: HashMap<(Extent, u8), RangeResidency>,
    /// Up to [`PIECE`].
    missing_pages: Vec<ChunkId>,
    /// Up to [`PIECE`], with their lengths.
    missing: Vec<(ChunkId, u32)>,
    /// The position of the first missing chunk that did not fit into `missing`.
    end: Option<u64>,
}

impl<'a> Search<'a> {
    fn new(chunks: &'a dyn ChunkStore, unstored: &'a [ChunkId]) -> Self {
        Self {
            chunks,
            unstored,
            next_from: None,
            pages: HashMap::new(),
            missing_pages: Vec::new(),
            missing: Vec::new(),
            end: None,
        }
    }

    fn whole(&mut self, head: &Head) -> Result<RangeResidency> {
        head.check()?;
        self.extents(&head.extents, head.depth, 0)
    }

    /// Searches `extents`, which begin at byte `start` of the file and have this number of page levels below
    /// them.
    fn extents(&mut self, extents: &[Extent], levels: u8, start: u64) -> Result<RangeResidency> {
        let mut missing = HashSet::new();
        if levels == 0 {
            missing = missing_of(self.chunks, extents)?;
            missing.retain(|id| !self.unstored.contains(id));
        }
        let mut all: Option<RangeResidency> = None;
        let mut end = start;
        for extent in extents {
            let start = end;
            end += extent.len_bytes;
            if self.next_from.is_some_and(|from| end <= from || self.end.is_some()) {
                continue;
            }
            let found = if levels > 0 {
                self.page(extent, levels, start)?
            } else {
                let is_here = !missing.contains(&extent.id);
                if !is_here {
                    self.add_missing(extent, start);
                }
                RangeResidency::extent(extent, is_here)
            };
            all = Some(all.map_or(found, |all| all.followed_by(found)));
        }
        Ok(all.unwrap_or_default())
    }

    fn add_missing(&mut self, extent: &Extent, start: u64) {
        if self.missing.len() < PIECE {
            // An extent longer than any chunk cannot be fetched; the server will refuse it.
            self.missing.push((extent.id, u32::try_from(extent.len_bytes).unwrap_or(u32::MAX)));
        } else if self.end.is_none() {
            self.end = Some(start);
        }
    }

    fn page(&mut self, page: &Extent, level: u8, start: u64) -> Result<RangeResidency> {
        // What a repeated page lacks was added to `missing` the first time.
        if let Some(found) = self.pages.get(&(*page, level)) {
            return Ok(*found);
        }
        stop::check()?;
        let found = match page_here(self.chunks, &page.id)? {
            Some(body) => self.extents(&manifest::decode_page(&body, page.len_bytes)?, level - 1, start)?,
            None => {
                if self.missing_pages.len() < PIECE {
                    self.missing_pages.push(page.id);
                }
                RangeResidency::default()
            }
        };
        self.pages.insert((*page, level), found);
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Manifest;
    use larder_store::memory::MemoryChunks;

    /// A file of `chunks` chunks. The store has those for which `here` is true, and the manifest's pages if
    /// `pages` is.
    fn file(store: &MemoryChunks, chunks: u32, here: impl Fn(u32) -> bool, pages: bool) -> Head {
        let mut manifest = Manifest::default();
        let lease = store.lease();
        for number in 0..chunks {
            let body = number.to_le_bytes();
            let id = ChunkId::from_body(&body);
            manifest.push(id, 4);
            if here(number) {
                store.put(&lease, &id, &body).expect("chunk was stored");
            }
        }
        let keep = |id, body: &[u8]| if pages { store.put(&lease, &id, body).map(drop) } else { Ok(()) };
        manifest.to_head(keep).expect("head was built")
    }

    #[test]
    fn local_ranges_are_counted() {
        let store = MemoryChunks::default();
        for (chunks, ranges) in [(60, 6), (3000, 300)] {
            // Some of the ranges lie on two pages.
            let head = file(&store, chunks, |number| (2..5).contains(&(number % 10)), true);
            let here = u64::from(chunks) * 3 / 10;
            let residency = residency_of(&store, &head, &[]).expect("the data is readable");
            assert_eq!(residency, FileResidency { bytes: here * 4, ranges });
            let found = survey(&store, &head, None).expect("the data is readable");
            assert_eq!((found.here.chunks, found.total.chunks), (here, chunks.into()));
            assert_eq!(found.missing.len() as u64, u64::from(chunks) - here);
            let resident = resident_chunks(&store, &head).expect("the data is readable");
            assert_eq!(resident.len() as u64, here);
        }
    }

    #[test]
    fn missing_pages_are_fetched_before_their_chunks() {
        let store = MemoryChunks::default();
        let head = file(&store, 3000, |number| number < 100, false);
        let found = survey(&store, &head, None).expect("the data is readable");
        assert!(found.are_pages && found.missing.len() == 3, "{:?}", found.missing.len());
        assert_eq!(found.total, Amount { bytes: 12_000, chunks: 0 });
        assert_eq!(residency_of(&store, &head, &[]).expect("the data is readable"), FileResidency::default());
    }

    #[test]
    fn a_long_file_is_surveyed_in_pieces() {
        let store = MemoryChunks::default();
        let head = file(&store, 10_000, |number| number == 5, true);
        let mut known = None;
        for (here, missing) in [(1, PIECE), (4097, PIECE), (8193, 1807)] {
            let found = survey(&store, &head, known).expect("the data is readable");
            assert_eq!((found.here.chunks, found.missing.len()), (here, missing));
            assert_eq!(found.total, Amount { bytes: 40_000, chunks: 10_000 });
            known = found.known;
        }
        let other = file(&store, 9000, |_| false, true);
        let found = survey(&store, &other, known).expect("the data is readable");
        assert_eq!(found.here.chunks, 1, "another content is surveyed from its beginning");
    }

    #[test]
    fn repeated_pages_are_counted_without_reading_them_again() {
        const TIMES: u64 = PAGE_EXTENTS as u64;
        let store = MemoryChunks::default();
        let lease = store.lease();
        let put = |body: &[u8]| {
            let id = ChunkId::from_body(body);
            store.put(&lease, &id, body).expect("the chunk is stored");
            id
        };
        let here = Extent { id: put(b"a"), len_bytes: 1 };
        let gone = Extent { id: ChunkId::from_body(b"b"), len_bytes: 1 };
        let extents: Vec<Extent> = [here, gone].into_iter().cycle().take(PAGE_EXTENTS).collect();
        let mut page = Extent { id: put(&manifest::encode(&extents)), len_bytes: TIMES };
        for _ in 0..2 {
            let body = manifest::encode(&[page; PAGE_EXTENTS]);
            page = Extent { id: put(&body), len_bytes: page.len_bytes * TIMES };
        }
        // 2^30 extents.
        let size_bytes = page.len_bytes;
        let head = Head { size_bytes, allocated_bytes: size_bytes, depth: 3, extents: vec![page] };
        let residency = residency_of(&store, &head, &[]).expect("the data is readable");
        assert_eq!(residency, FileResidency { bytes: size_bytes / 2, ranges: size_bytes / 2 });
        let found = survey(&store, &head, None).expect("the data is readable");
        assert_eq!((found.here.chunks, found.missing.len()), (size_bytes / 2, PAGE_EXTENTS / 2));
    }
}
