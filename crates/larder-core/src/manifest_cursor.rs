//! Looks up extents by offset in bounded memory, regardless of file size.
//!
//! A cursor resolves one offset at a time. In contrast, [`LazyManifest`](crate::LazyManifest) keeps
//! every page it has read, and [`PageWalk`](crate::PageWalk) enumerates all extents.

use crate::manifest::{self, Manifest, ManifestRoot};
use crate::{ChunkId, ManifestEntry, Result};
use bytes::Bytes;

/// The path of pages from the root of a file to the position that was looked up last. It keeps one
/// page of each level in memory, at most 250 KiB. A sequential walk reads each page once.
///
/// # Examples
/// ```rust
/// use bytes::Bytes;
/// use larder_core::{ChunkId, Manifest, ManifestCursor};
/// use std::collections::HashMap;
///
/// // 100 chunks of 1000 bytes: too many for the root, so they are listed in a page.
/// let mut manifest = Manifest::default();
/// for number in 0..100u8 {
///     manifest.push(ChunkId::from_body(&[number]), 1000);
/// }
/// let mut pages = HashMap::new();
/// let root = manifest.to_root(|id, page| {
///     pages.insert(id, Bytes::copy_from_slice(page));
///     Ok(())
/// })?;
///
/// let mut cursor = ManifestCursor::new(&root)?;
/// let entry = cursor.locate(42_500, |id| Ok(pages.get(id).cloned()))?;
/// assert_eq!(entry.and_then(|entry| entry.chunk()), Some(ChunkId::from_body(&[42])));
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct ManifestCursor {
    size_bytes: u64,
    /// The number of page levels below the manifest root.
    depth: u8,
    /// The entries of the root, followed by the entries of each page on the path down. Never empty.
    levels: Vec<Level>,
}

/// The entries of a root or page that covers the file from offset `start`.
#[derive(Clone, Debug)]
struct Level {
    start: u64,
    manifest: Manifest,
}

impl Level {
    fn new(start: u64, extents: &[manifest::Extent]) -> Self {
        Self {
            start,
            manifest: Manifest::from_extents(extents),
        }
    }

    fn contains(&self, offset: u64) -> bool {
        offset
            .checked_sub(self.start)
            .is_some_and(|relative| relative < self.manifest.size_bytes())
    }
}

impl ManifestCursor {
    /// Creates a cursor from a manifest root without reading any pages.
    ///
    /// # Errors
    /// `Corrupt` if the extents do not add up to the file size, or there are more than
    /// [`manifest::MAX_DEPTH`] levels.
    pub fn new(root: &ManifestRoot) -> Result<Self> {
        root.check()?;
        let levels = vec![Level::new(0, &root.extents)];
        Ok(Self {
            size_bytes: root.size_bytes,
            depth: root.depth,
            levels,
        })
    }

    /// Returns the size of the file in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the chunk or hole that contains byte `offset`, or `None` at or past the end of the
    /// file. `read` returns the raw bytes of a page. If `read` returns `None`, the unread page is
    /// returned instead.
    ///
    /// # Errors
    /// Any error from `read`; `Corrupt` if a page's extents do not add up to the length recorded in
    /// its parent.
    pub fn locate(
        &mut self,
        offset: u64,
        mut read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
    ) -> Result<Option<ManifestEntry>> {
        // Climb to the lowest loaded level that contains the offset, and descend from there.
        while self.levels.len() > 1
            && let Some(level) = self.levels.last()
            && !level.contains(offset)
        {
            self.levels.pop();
        }

        loop {
            let Some(level) = self.levels.last() else {
                return Ok(None);
            };
            let offset_in_level = offset.saturating_sub(level.start);
            let Some(mut located) = level.manifest.locate(offset_in_level).next() else {
                return Ok(None);
            };
            located.start += level.start;
            let is_bottom_level = self.levels.len() > usize::from(self.depth);
            if is_bottom_level {
                return Ok(Some(ManifestEntry::Extent(located)));
            }

            let Some(page) = read(&located.extent.id)? else {
                return Ok(Some(ManifestEntry::Page(located)));
            };
            let extents = manifest::decode_page(&page, located.extent.len_bytes)?;
            self.levels.push(Level::new(located.start, &extents));
        }
    }
}

/// Checks that an accepted page round-trips, and that both manifest readers agree on it.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(page: &[u8]) {
    use crate::{Extent, LazyManifest};

    let mut extents = Vec::new();
    if manifest::decode(page, &mut extents).is_err() {
        return;
    }
    assert_eq!(manifest::encode(&extents), page);
    // The root declares the page's actual length, so only the page itself can be
    // invalid.
    let size_bytes = extents
        .iter()
        .fold(0, |sum: u64, extent| sum.wrapping_add(extent.len_bytes));
    let page_extent = Extent {
        id: ChunkId::from_body(page),
        len_bytes: size_bytes,
    };
    let read = |_: &ChunkId| Ok(Some(Bytes::copy_from_slice(page)));
    // At depth 2, the page's extents are read as pages, which all have the same
    // content.
    for depth in [1, 2] {
        let root = ManifestRoot {
            size_bytes,
            allocated_bytes: size_bytes,
            depth,
            extents: vec![page_extent],
        };
        let Ok(mut lazy) = LazyManifest::new(&root) else {
            return;
        };
        for _ in 0..depth {
            if lazy.expand_pages(&(0..u64::MAX), read).is_err() {
                return;
            }
        }
        let mut cursor = ManifestCursor::new(&root).expect("the other reader accepts it");
        for entry in lazy.locate(0) {
            let found = cursor.locate(entry.located().start, read);
            assert_eq!(found.expect("the other reader accepts it"), Some(entry));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorKind;
    use crate::manifest::tests::file;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn a_sequential_walk_reads_each_page_once() {
        for chunks in [0, 1, 64, 65, 1025, 70_000] {
            let (root, manifest, pages) = file(chunks);
            let mut cursor = ManifestCursor::new(&root).expect("the root is valid");
            let mut read = 0;
            let mut at = 0;
            while let Some(found) = cursor
                .locate(at, |id| {
                    read += 1;
                    Ok(Some(pages[id].clone()))
                })
                .expect("pages are valid")
            {
                assert_eq!(
                    Some(found),
                    manifest.locate(at).next().map(ManifestEntry::Extent)
                );
                at = found.located().start + found.located().extent.len_bytes;
            }
            assert_eq!(
                (at, read),
                (manifest.size_bytes(), pages.len()),
                "{chunks} chunks"
            );
            for at in [
                manifest.size_bytes() / 2,
                0,
                manifest.size_bytes().saturating_sub(1),
            ] {
                let found = cursor
                    .locate(at, |id| Ok(Some(pages[id].clone())))
                    .expect("pages are valid");
                assert_eq!(
                    found,
                    manifest.locate(at).next().map(ManifestEntry::Extent),
                    "{chunks} chunks, {at}"
                );
            }
        }
    }

    #[test]
    fn reports_missing_pages_and_rejects_corrupt_ones() {
        let (root, _, pages) = file(70_000);
        let mut cursor = ManifestCursor::new(&root).expect("the root is valid");
        let missing = cursor
            .locate(5, |_| Ok(None))
            .expect("a missing page is allowed");
        assert!(
            matches!(missing, Some(ManifestEntry::Page(page)) if page.extent == root.extents[0])
        );
        let wrong = cursor
            .locate(5, |id| Ok(Some(pages[id].slice(40..))))
            .expect_err("too short");
        assert_eq!(wrong.kind(), ErrorKind::Corrupt);
        assert!(
            cursor
                .locate(5, |id| Ok(Some(pages[id].clone())))
                .expect("page is valid")
                .is_some()
        );
    }

    #[test]
    fn cursor_and_lazy_manifest_agree_on_fuzzed_pages() {
        fuzz(&seeds("device_protocol/page"), fuzz_check);
    }
}
