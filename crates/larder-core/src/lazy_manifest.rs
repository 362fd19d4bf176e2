//! A partly loaded manifest: reads the pages of a long file only where they are needed.

use crate::manifest::{self, Extent, Head, LocatedExtent, Manifest, PAGE_EXTENTS};
use crate::{ChunkId, Error, Result};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of extents in a [`LazyManifest`]: 400 MiB of memory, or 2 TiB of average chunks. Use a
/// [`crate::ManifestCursor`] to walk through a longer file.
pub const LISTED_MAX: usize = 8 << 20;

/// The extents of a file. Unread pages stand for the extents in them. Reading the beginning of a file of
/// terabytes needs one page of each level instead of all pages.
#[derive(Clone, Debug)]
pub struct LazyManifest {
    /// In file order, without gaps.
    parts: Vec<ManifestPart>,
    size_bytes: u64,
    /// Number of extents and unread pages in `parts`.
    listed: usize,
}

/// A run of the file that is either known or described by one unread page.
#[derive(Clone, Debug)]
struct ManifestPart {
    start: u64,
    run: Run,
}

#[derive(Clone, Debug)]
enum Run {
    Known(Arc<Manifest>),
    /// A page that was not read yet, and the number of page levels from it down to the extents.
    Page(Extent, u8),
}

/// The entry of a lazy manifest at a position of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManifestEntry {
    /// A chunk or a hole.
    Extent(LocatedExtent),
    /// A page that must be read to know the extents at this position.
    Page(LocatedExtent),
}

impl ManifestEntry {
    /// Returns the extent or page with its position.
    pub fn located(self) -> LocatedExtent {
        let (ManifestEntry::Extent(located) | ManifestEntry::Page(located)) = self;
        located
    }

    /// Returns the id of the chunk, or `None` for a hole or a page.
    pub fn chunk(self) -> Option<ChunkId> {
        match self {
            ManifestEntry::Extent(located) => Some(located.extent.id).filter(|id| !id.is_hole()),
            ManifestEntry::Page(_) => None,
        }
    }
}

impl Run {
    fn len_bytes(&self) -> u64 {
        match self {
            Run::Known(manifest) => manifest.size_bytes(),
            Run::Page(page, _) => page.len_bytes,
        }
    }
}

impl Default for LazyManifest {
    fn default() -> Self {
        Arc::new(Manifest::default()).into()
    }
}

impl From<Arc<Manifest>> for LazyManifest {
    fn from(manifest: Arc<Manifest>) -> Self {
        let size_bytes = manifest.size_bytes();
        let listed = manifest.extents().len();
        Self { parts: vec![ManifestPart { start: 0, run: Run::Known(manifest) }], size_bytes, listed }
    }
}

impl LazyManifest {
    /// Creates the manifest from a head, without reading any page.
    ///
    /// # Errors
    /// `Corrupt` if the extents do not add up to the size of the file, or if there are more than
    /// [`manifest::DEPTH_MAX`] levels.
    pub fn new(head: &Head) -> Result<Self> {
        head.check()?;
        let mut lazy = Self { parts: Vec::new(), size_bytes: head.size_bytes, listed: head.extents.len() };
        append_parts(&head.extents, head.depth, 0, &mut lazy.parts);
        Ok(lazy)
    }

    /// Returns the size of the file in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the number of extents and unread pages in the manifest.
    pub fn listed(&self) -> usize {
        self.listed
    }

    /// Returns the maximum of [`LazyManifest::listed`] after the unread pages that overlap `range` were
    /// expanded once.
    pub fn listed_with(&self, range: &Range<u64>) -> usize {
        let parts = self.parts[self.index_at(range.start)..].iter();
        let pages =
            parts.take_while(|part| part.start < range.end).filter(|part| matches!(part.run, Run::Page(..)));
        self.listed + pages.count() * PAGE_EXTENTS
    }

    /// Returns up to `max` distinct pages that must be read next to know the extents in `range`.
    pub fn pages(&self, range: &Range<u64>, max: usize) -> Vec<ChunkId> {
        let mut pages = Vec::new();
        for part in &self.parts[self.index_at(range.start)..] {
            if part.start >= range.end || pages.len() == max {
                break;
            }
            if let Run::Page(page, _) = &part.run
                && !pages.contains(&page.id)
            {
                pages.push(page.id);
            }
        }
        pages
    }

    /// Replaces each page that overlaps `range` by its entries. `read` returns the plain bytes of a page, or
    /// `None` to leave the page as it is.
    ///
    /// # Errors
    /// Returns errors of `read`, `Corrupt` if a page does not add up to the length in its parent, and
    /// `Unsupported` over [`LISTED_MAX`] extents. After an error the manifest is unchanged.
    pub fn expand_pages(
        &mut self,
        range: &Range<u64>,
        read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
    ) -> Result<()> {
        self.expand_pages_within(LISTED_MAX, range, read)
    }

    fn expand_pages_within(
        &mut self,
        max: usize,
        range: &Range<u64>,
        mut read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
    ) -> Result<()> {
        let from = self.index_at(range.start);
        let end = from + self.parts[from..].partition_point(|part| part.start < range.end);
        let mut expanded = Vec::with_capacity(end - from);
        let mut listed = self.listed;
        for part in &self.parts[from..end] {
            let body = match &part.run {
                Run::Page(page, _) => read(&page.id)?,
                Run::Known(_) => None,
            };
            let (Run::Page(page, depth), Some(body)) = (&part.run, body) else {
                expanded.push(part.clone());
                continue;
            };
            let below = manifest::decode_page(&body, page.len_bytes)?;
            listed += below.len();
            if listed > max {
                return Err(Error::unsupported(format!(
                    "cannot keep more than {max} chunks and holes of a file in memory"
                )));
            }
            append_parts(&below, depth - 1, part.start, &mut expanded);
        }
        self.parts.splice(from..end, expanded);
        self.listed = listed;
        Ok(())
    }

    /// Returns the entries in file order, starting with the one that contains byte `offset`.
    pub fn locate(&self, offset: u64) -> impl Iterator<Item = ManifestEntry> + '_ {
        self.parts[self.index_at(offset)..].iter().flat_map(move |part| {
            let start = part.start;
            let (known, page) = match &part.run {
                Run::Known(manifest) => (Some(manifest.locate(offset.saturating_sub(start))), None),
                Run::Page(page, _) => {
                    (None, Some(ManifestEntry::Page(LocatedExtent { start, extent: *page })))
                }
            };
            let place = move |located: LocatedExtent| {
                ManifestEntry::Extent(LocatedExtent { start: start + located.start, ..located })
            };
            known.into_iter().flatten().map(place).chain(page)
        })
    }

    /// Returns the complete manifest, or `None` if there are unread pages.
    pub fn manifest(&self) -> Option<Arc<Manifest>> {
        if let [ManifestPart { run: Run::Known(manifest), .. }] = &self.parts[..] {
            return Some(manifest.clone());
        }
        if self.parts.iter().any(|part| matches!(part.run, Run::Page(..))) {
            return None;
        }
        let mut all = Manifest::default();
        all.reserve(self.listed);
        for part in &self.parts {
            let Run::Known(manifest) = &part.run else { return None };
            manifest.extents().iter().for_each(|extent| all.push(extent.id, extent.len_bytes));
        }
        Some(Arc::new(all))
    }

    /// Returns the index of the part that contains byte `offset`, or the number of parts if `offset` is not
    /// below the size of the file.
    fn index_at(&self, offset: u64) -> usize {
        self.parts.partition_point(|part| part.start + part.run.len_bytes() <= offset)
    }
}

/// Appends the extents of a head or page that begins at `start` and has `depth` levels of pages below it.
fn append_parts(extents: &[Extent], depth: u8, mut start: u64, into: &mut Vec<ManifestPart>) {
    if depth == 0 {
        into.push(ManifestPart { start, run: Run::Known(Arc::new(Manifest::from_extents(extents))) });
        return;
    }
    for page in extents {
        into.push(ManifestPart { start, run: Run::Page(*page, depth) });
        start += page.len_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;
    use crate::manifest::tests::file;
    use crate::manifest::{DEPTH_MAX, HEAD_MAX, encode};

    #[test]
    fn a_range_reads_one_page_of_each_level() {
        let (head, manifest, pages) = file(70_000);
        assert_eq!(head.depth, 2);
        let mut lazy = LazyManifest::new(&head).expect("head is valid");
        let range = 500_005..500_006;
        let mut read = 0;
        while let [page] = lazy.pages(&range, 64)[..] {
            read += 1;
            lazy.expand_pages(&range, |id| Ok((*id == page).then(|| pages[id].clone())))
                .expect("pages are valid");
        }
        assert_eq!((read, lazy.manifest()), (2, None));
        let found = lazy.locate(500_005).next();
        assert_eq!(found, manifest.locate(500_005).next().map(ManifestEntry::Extent));
        assert!(matches!(lazy.locate(0).next(), Some(ManifestEntry::Page(page)) if page.start == 0));
        assert_eq!(lazy.locate(700_000).next(), None);
    }

    #[test]
    fn all_pages_give_the_manifest() {
        for chunks in [0, 1, 64, 65, 1025, 70_000] {
            let (head, manifest, pages) = file(chunks);
            assert!(head.extents.len() <= HEAD_MAX);
            let mut lazy = LazyManifest::new(&head).expect("head is valid");
            let all = 0..u64::MAX;
            while !lazy.pages(&all, 1).is_empty() {
                lazy.expand_pages(&all, |id| Ok(Some(pages[id].clone()))).expect("pages are valid");
            }
            let located: Vec<ManifestEntry> = lazy.locate(0).collect();
            assert_eq!(located, manifest.locate(0).map(ManifestEntry::Extent).collect::<Vec<_>>());
            assert_eq!(lazy.manifest().as_deref(), Some(&manifest));
        }
    }

    #[test]
    fn head_that_does_not_add_up_is_corrupt() {
        let (mut head, ..) = file(3);
        head.size_bytes += 1;
        assert_eq!(LazyManifest::new(&head).expect_err("one byte too many").kind(), ErrorKind::Corrupt);
        head.depth = DEPTH_MAX + 1;
        assert_eq!(LazyManifest::new(&head).expect_err("the tree is too deep").kind(), ErrorKind::Corrupt);
    }

    #[test]
    fn missing_pages_remain_unread() {
        let (head, _, pages) = file(3000);
        let mut lazy = LazyManifest::new(&head).expect("head is valid");
        let all = 0..u64::MAX;
        let [first, second, third] = lazy.pages(&all, 64)[..] else { panic!("expected three pages") };
        lazy.expand_pages(&all, |id| Ok((*id == second).then(|| pages[id].clone())))
            .expect("pages are valid");
        assert_eq!(lazy.pages(&all, 64), [first, third]);
        assert_eq!(lazy.listed(), 3 + PAGE_EXTENTS);
        assert_eq!(lazy.listed_with(&all), 3 + 3 * PAGE_EXTENTS);
        assert_eq!(lazy.listed_with(&(10_240..20_480)), lazy.listed());
        assert_eq!(lazy.pages(&(10_240..20_480), 64), []);
    }

    #[test]
    fn page_that_does_not_add_up_changes_nothing() {
        let (head, _, pages) = file(3000);
        let mut lazy = LazyManifest::new(&head).expect("head is valid");
        let all = 0..u64::MAX;
        let short = |id: &ChunkId| Ok(Some(pages[id].slice(40..)));
        assert_eq!(lazy.expand_pages(&all, short).expect_err("too short").kind(), ErrorKind::Corrupt);
        assert_eq!(lazy.pages(&all, 64).len(), 3);
    }

    #[test]
    fn repeated_pages_hit_the_extent_limit() {
        let page = |id: ChunkId, len_bytes| {
            let body = Bytes::from(encode(&[Extent { id, len_bytes }; PAGE_EXTENTS]));
            (ChunkId::from_body(&body), body)
        };
        let (leaf, leaf_body) = page(ChunkId([7; 32]), 1);
        let (inner, inner_body) = page(leaf, PAGE_EXTENTS as u64);
        let size_bytes = (PAGE_EXTENTS * PAGE_EXTENTS) as u64;
        let extents = vec![Extent { id: inner, len_bytes: size_bytes }];
        let head = Head { size_bytes, allocated_bytes: size_bytes, depth: 2, extents };
        let mut lazy = LazyManifest::new(&head).expect("head is valid");
        let all = 0..u64::MAX;
        let mut read = 0;
        let mut get = |id: &ChunkId| {
            read += 1;
            Ok(Some(if *id == leaf { leaf_body.clone() } else { inner_body.clone() }))
        };
        lazy.expand_pages_within(4 * PAGE_EXTENTS, &all, &mut get).expect("page is valid");
        assert_eq!(lazy.pages(&all, 64), [leaf], "page is listed once");
        let error = lazy.expand_pages_within(4 * PAGE_EXTENTS, &all, &mut get).expect_err("too many extents");
        assert_eq!((error.kind(), read), (ErrorKind::Unsupported, 1 + 3));
    }
}
