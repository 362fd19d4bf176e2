//! A manifest that loads the pages of a large file on demand.

use crate::manifest::{self, Extent, LocatedExtent, Manifest, ManifestRoot, PAGE_EXTENTS};
use crate::{ChunkId, Error, Result};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of extents in a [`LazyManifest`]. This takes 400 MiB of memory and covers
/// 2 TiB at the average chunk size. Use a [`crate::ManifestCursor`] for larger files.
pub const MAX_ENTRIES: usize = 8 << 20;

/// The extents of a file, with unread pages as placeholders for the extents they contain. Reading
/// the start of a multi-terabyte file loads only one page per level.
#[derive(Clone, Debug)]
pub struct LazyManifest {
    /// In file order, without gaps.
    parts: Vec<ManifestPart>,
    size_bytes: u64,
    /// Number of extents and unread pages in `parts`.
    entry_count: usize,
}

/// A range of the file whose extents are either loaded or described by one unread page.
#[derive(Clone, Debug)]
struct ManifestPart {
    start: u64,
    content: PartContent,
}

#[derive(Clone, Debug)]
enum PartContent {
    Loaded(Arc<Manifest>),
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

impl PartContent {
    fn len_bytes(&self) -> u64 {
        match self {
            PartContent::Loaded(manifest) => manifest.size_bytes(),
            PartContent::Page(page, _) => page.len_bytes,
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
        let entry_count = manifest.extents().len();
        Self {
            parts: vec![ManifestPart {
                start: 0,
                content: PartContent::Loaded(manifest),
            }],
            size_bytes,
            entry_count,
        }
    }
}

impl LazyManifest {
    /// Creates a lazy manifest from a manifest root without reading any pages.
    ///
    /// # Errors
    /// `Corrupt` if the extents do not add up to the file size, or there are more than
    /// [`manifest::MAX_DEPTH`] levels.
    pub fn new(root: &ManifestRoot) -> Result<Self> {
        root.check()?;
        let mut lazy = Self {
            parts: Vec::new(),
            size_bytes: root.size_bytes,
            entry_count: root.extents.len(),
        };
        append_parts(&root.extents, root.depth, 0, &mut lazy.parts);
        Ok(lazy)
    }

    /// Returns the size of the file in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the number of extents and unread pages in the manifest.
    pub fn entry_count(&self) -> usize {
        self.entry_count
    }

    /// Returns an upper bound on [`LazyManifest::entry_count`] after expanding the unread pages
    /// that overlap `range` by one level.
    pub fn entry_count_after_expanding(&self, range: &Range<u64>) -> usize {
        let parts = self.parts[self.index_at(range.start)..].iter();
        let unread_pages = parts
            .take_while(|part| part.start < range.end)
            .filter(|part| matches!(part.content, PartContent::Page(..)));
        self.entry_count + unread_pages.count() * PAGE_EXTENTS
    }

    /// Returns up to `max` distinct pages that must be read next in order to find the extents in
    /// `range`.
    pub fn unread_pages(&self, range: &Range<u64>, max: usize) -> Vec<ChunkId> {
        let mut unread_pages = Vec::new();
        for part in &self.parts[self.index_at(range.start)..] {
            if part.start >= range.end || unread_pages.len() == max {
                break;
            }
            if let PartContent::Page(page, _) = &part.content
                && !unread_pages.contains(&page.id)
            {
                unread_pages.push(page.id);
            }
        }
        unread_pages
    }

    /// Replaces each page that overlaps `range` with its entries. `read` returns the raw bytes of a
    /// page, or `None` to leave the page unexpanded.
    ///
    /// # Errors
    /// Any error from `read`; `Corrupt` if a page's extents do not add up to the length recorded in
    /// its parent; `Unsupported` if there would be more than [`MAX_ENTRIES`] extents. The manifest
    /// is unchanged on error.
    pub fn expand_pages(
        &mut self,
        range: &Range<u64>,
        read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
    ) -> Result<()> {
        self.expand_pages_within(MAX_ENTRIES, range, read)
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
        let mut entry_count = self.entry_count;

        for part in &self.parts[from..end] {
            let PartContent::Page(page, depth) = &part.content else {
                expanded.push(part.clone());
                continue;
            };
            let Some(body) = read(&page.id)? else {
                expanded.push(part.clone());
                continue;
            };

            let children = manifest::decode_page(&body, page.len_bytes)?;
            entry_count += children.len();
            if entry_count > max {
                return Err(Error::unsupported(format!(
                    "cannot keep more than {max} chunks and holes of a file in memory"
                )));
            }
            append_parts(&children, depth - 1, part.start, &mut expanded);
        }

        self.parts.splice(from..end, expanded);
        self.entry_count = entry_count;
        Ok(())
    }

    /// Returns the entries in file order, starting with the one that contains byte `offset`.
    pub fn locate(&self, offset: u64) -> impl Iterator<Item = ManifestEntry> + '_ {
        self.parts[self.index_at(offset)..]
            .iter()
            .flat_map(move |part| {
                let start = part.start;
                // Exactly one of the two is set. Chaining them gives both cases the same iterator
                // type.
                let (loaded, page) = match &part.content {
                    PartContent::Loaded(manifest) => {
                        (Some(manifest.locate(offset.saturating_sub(start))), None)
                    }
                    PartContent::Page(page, _) => (
                        None,
                        Some(ManifestEntry::Page(LocatedExtent {
                            start,
                            extent: *page,
                        })),
                    ),
                };

                let to_entry = move |located: LocatedExtent| {
                    ManifestEntry::Extent(LocatedExtent {
                        start: start + located.start,
                        ..located
                    })
                };
                loaded.into_iter().flatten().map(to_entry).chain(page)
            })
    }

    /// Returns the complete manifest, or `None` if there are unread pages.
    pub fn manifest(&self) -> Option<Arc<Manifest>> {
        if let [part] = &self.parts[..]
            && let PartContent::Loaded(manifest) = &part.content
        {
            return Some(manifest.clone());
        }

        let has_unread_page = self
            .parts
            .iter()
            .any(|part| matches!(part.content, PartContent::Page(..)));
        if has_unread_page {
            return None;
        }

        let mut combined = Manifest::default();
        combined.reserve(self.entry_count);
        for part in &self.parts {
            let PartContent::Loaded(manifest) = &part.content else {
                return None;
            };
            for extent in manifest.extents() {
                combined.push(extent.id, extent.len_bytes);
            }
        }
        Some(Arc::new(combined))
    }

    /// Returns the index of the part that contains byte `offset`, or the number of parts if
    /// `offset` is not below the size of the file.
    fn index_at(&self, offset: u64) -> usize {
        self.parts
            .partition_point(|part| part.start + part.content.len_bytes() <= offset)
    }
}

/// Appends the extents of a manifest root or page that begins at `start` and has `depth` page
/// levels below it.
fn append_parts(extents: &[Extent], depth: u8, mut start: u64, parts: &mut Vec<ManifestPart>) {
    if depth == 0 {
        parts.push(ManifestPart {
            start,
            content: PartContent::Loaded(Arc::new(Manifest::from_extents(extents))),
        });
        return;
    }
    for page in extents {
        parts.push(ManifestPart {
            start,
            content: PartContent::Page(*page, depth),
        });
        start += page.len_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;
    use crate::manifest::tests::file;
    use crate::manifest::{MAX_DEPTH, MAX_ROOT_EXTENTS, encode};

    #[test]
    fn a_range_reads_one_page_per_level() {
        let (root, manifest, pages) = file(70_000);
        assert_eq!(root.depth, 2);
        let mut lazy = LazyManifest::new(&root).expect("the root is valid");
        let range = 500_005..500_006;
        let mut read = 0;
        while let [page] = lazy.unread_pages(&range, 64)[..] {
            read += 1;
            lazy.expand_pages(&range, |id| Ok((*id == page).then(|| pages[id].clone())))
                .expect("pages are valid");
        }
        assert_eq!((read, lazy.manifest()), (2, None));
        let found = lazy.locate(500_005).next();
        assert_eq!(
            found,
            manifest.locate(500_005).next().map(ManifestEntry::Extent)
        );
        assert!(
            matches!(lazy.locate(0).next(), Some(ManifestEntry::Page(page)) if page.start == 0)
        );
        assert_eq!(lazy.locate(700_000).next(), None);
    }

    #[test]
    fn expanding_all_pages_yields_the_full_manifest() {
        for chunks in [0, 1, 64, 65, 1025, 70_000] {
            let (root, manifest, pages) = file(chunks);
            assert!(root.extents.len() <= MAX_ROOT_EXTENTS);
            let mut lazy = LazyManifest::new(&root).expect("the root is valid");
            let all = 0..u64::MAX;
            while !lazy.unread_pages(&all, 1).is_empty() {
                lazy.expand_pages(&all, |id| Ok(Some(pages[id].clone())))
                    .expect("pages are valid");
            }
            let located: Vec<ManifestEntry> = lazy.locate(0).collect();
            assert_eq!(
                located,
                manifest
                    .locate(0)
                    .map(ManifestEntry::Extent)
                    .collect::<Vec<_>>()
            );
            assert_eq!(lazy.manifest().as_deref(), Some(&manifest));
        }
    }

    #[test]
    fn inconsistent_root_is_corrupt() {
        let (mut root, ..) = file(3);
        root.size_bytes += 1;
        assert_eq!(
            LazyManifest::new(&root)
                .expect_err("one byte too many")
                .kind(),
            ErrorKind::Corrupt
        );
        root.depth = MAX_DEPTH + 1;
        assert_eq!(
            LazyManifest::new(&root)
                .expect_err("the tree is too deep")
                .kind(),
            ErrorKind::Corrupt
        );
    }

    #[test]
    fn missing_pages_remain_unread() {
        let (root, _, pages) = file(3000);
        let mut lazy = LazyManifest::new(&root).expect("the root is valid");
        let all = 0..u64::MAX;
        let [first, second, third] = lazy.unread_pages(&all, 64)[..] else {
            panic!("expected three pages")
        };
        lazy.expand_pages(&all, |id| Ok((*id == second).then(|| pages[id].clone())))
            .expect("pages are valid");
        assert_eq!(lazy.unread_pages(&all, 64), [first, third]);
        assert_eq!(lazy.entry_count(), 3 + PAGE_EXTENTS);
        assert_eq!(lazy.entry_count_after_expanding(&all), 3 + 3 * PAGE_EXTENTS);
        assert_eq!(
            lazy.entry_count_after_expanding(&(10_240..20_480)),
            lazy.entry_count()
        );
        assert_eq!(lazy.unread_pages(&(10_240..20_480), 64), []);
    }

    #[test]
    fn inconsistent_page_leaves_the_manifest_unchanged() {
        let (root, _, pages) = file(3000);
        let mut lazy = LazyManifest::new(&root).expect("the root is valid");
        let all = 0..u64::MAX;
        let short = |id: &ChunkId| Ok(Some(pages[id].slice(40..)));
        assert_eq!(
            lazy.expand_pages(&all, short)
                .expect_err("too short")
                .kind(),
            ErrorKind::Corrupt
        );
        assert_eq!(lazy.unread_pages(&all, 64).len(), 3);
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
        let extents = vec![Extent {
            id: inner,
            len_bytes: size_bytes,
        }];
        let root = ManifestRoot {
            size_bytes,
            allocated_bytes: size_bytes,
            depth: 2,
            extents,
        };
        let mut lazy = LazyManifest::new(&root).expect("the root is valid");
        let all = 0..u64::MAX;
        let mut read = 0;
        let mut get = |id: &ChunkId| {
            read += 1;
            Ok(Some(if *id == leaf {
                leaf_body.clone()
            } else {
                inner_body.clone()
            }))
        };
        lazy.expand_pages_within(4 * PAGE_EXTENTS, &all, &mut get)
            .expect("page is valid");
        assert_eq!(lazy.unread_pages(&all, 64), [leaf], "page is listed once");
        let error = lazy
            .expand_pages_within(4 * PAGE_EXTENTS, &all, &mut get)
            .expect_err("too many extents");
        assert_eq!((error.kind(), read), (ErrorKind::Unsupported, 1 + 3));
    }
}
