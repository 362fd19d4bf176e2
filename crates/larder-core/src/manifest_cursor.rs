//! Finds extents of a file of any length with little memory.
//!
//! It finds one position at a time. [`LazyManifest`](crate::LazyManifest) keeps all pages that it has read,
//! and [`PageWalk`](crate::PageWalk) lists everything.

use crate::manifest::{self, Head, Manifest};
use crate::{ChunkId, ManifestEntry, Result};
use bytes::Bytes;

/// The path of pages from the head of a file to the position that was looked up last. It keeps one page of
/// each level in memory, at most 250 KiB. A sequential walk reads each page once.
///
/// # Examples
/// ```rust
/// use bytes::Bytes;
/// use larder_core::{ChunkId, Manifest, ManifestCursor};
/// use std::collections::HashMap;
///
/// // 100 chunks of 1000 bytes: too many for the head, so they are listed in a page.
/// let mut manifest = Manifest::default();
/// for number in 0..100u8 {
///     manifest.push(ChunkId::from_body(&[number]), 1000);
/// }
/// let mut pages = HashMap::new();
/// let head = manifest.to_head(|id, page| {
///     pages.insert(id, Bytes::copy_from_slice(page));
///     Ok(())
/// })?;
///
/// let mut cursor = ManifestCursor::new(&head)?;
/// let entry = cursor.locate(42_500, |id| Ok(pages.get(id).cloned()))?;
/// assert_eq!(entry.and_then(|entry| entry.chunk()), Some(ChunkId::from_body(&[42])));
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct ManifestCursor {
    size_bytes: u64,
    /// Number of page levels below the head.
    depth: u8,
    /// The entries of the head, then of a page in it, and so on down. Never empty.
    levels: Vec<Level>,
}

/// The entries of a head or page that covers the file from `start` on.
#[derive(Clone, Debug)]
struct Level {
    start: u64,
    list: Manifest,
}

impl Level {
    fn new(start: u64, extents: &[manifest::Extent]) -> Self {
        Self { start, list: Manifest::from_extents(extents) }
    }

    fn holds(&self, offset: u64) -> bool {
        offset.checked_sub(self.start).is_some_and(|inside| inside < self.list.size_bytes())
    }
}

impl ManifestCursor {
    /// Creates a cursor that holds only the head of the file.
    ///
    /// # Errors
    /// `Corrupt` if the extents do not add up to the size of the file, or if there are more than
    /// [`manifest::DEPTH_MAX`] levels.
    pub fn new(head: &Head) -> Result<Self> {
        head.check()?;
        let levels = vec![Level::new(0, &head.extents)];
        Ok(Self { size_bytes: head.size_bytes, depth: head.depth, levels })
    }

    /// Returns the size of the file in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns the chunk or hole that contains byte `offset`, or `None` if `offset` is not below the size of
    /// the file. `read` returns the plain bytes of a page. If it returns `None`, the result is that page.
    ///
    /// # Errors
    /// Returns errors of `read`, and `Corrupt` if a page does not add up to the length in its parent.
    pub fn locate(
        &mut self,
        offset: u64,
        mut read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
    ) -> Result<Option<ManifestEntry>> {
        while self.levels.len() > 1 && !self.levels.last().is_some_and(|level| level.holds(offset)) {
            self.levels.pop();
        }
        loop {
            let Some(level) = self.levels.last() else { return Ok(None) };
            let Some(mut located) = level.list.locate(offset.saturating_sub(level.start)).next() else {
                return Ok(None);
            };
            located.start += level.start;
            if self.levels.len() > usize::from(self.depth) {
                return Ok(Some(ManifestEntry::Extent(located)));
            }
            let Some(page) = read(&located.extent.id)? else { return Ok(Some(ManifestEntry::Page(located))) };
            let extents = manifest::decode_page(&page, located.extent.len_bytes)?;
            self.levels.push(Level::new(located.start, &extents));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::file;
    use crate::{ErrorKind, Extent, LazyManifest};
    use larder_testkit::fuzz;

    #[test]
    fn a_sequential_walk_reads_each_page_once() {
        for chunks in [0, 1, 64, 65, 1025, 70_000] {
            let (head, manifest, pages) = file(chunks);
            let mut cursor = ManifestCursor::new(&head).expect("head is valid");
            let mut read = 0;
            let mut at = 0;
            while let Some(found) = cursor
                .locate(at, |id| {
                    read += 1;
                    Ok(Some(pages[id].clone()))
                })
                .expect("pages are valid")
            {
                assert_eq!(Some(found), manifest.locate(at).next().map(ManifestEntry::Extent));
                at = found.located().start + found.located().extent.len_bytes;
            }
            assert_eq!((at, read), (manifest.size_bytes(), pages.len()), "{chunks} chunks");
            for at in [manifest.size_bytes() / 2, 0, manifest.size_bytes().saturating_sub(1)] {
                let found = cursor.locate(at, |id| Ok(Some(pages[id].clone()))).expect("pages are valid");
                assert_eq!(
                    found,
                    manifest.locate(at).next().map(ManifestEntry::Extent),
                    "{chunks} chunks, {at}"
                );
            }
        }
    }

    #[test]
    fn missing_pages_are_returned_and_wrong_ones_are_corrupt() {
        let (head, _, pages) = file(70_000);
        let mut cursor = ManifestCursor::new(&head).expect("head is valid");
        let missing = cursor.locate(5, |_| Ok(None)).expect("a missing page is allowed");
        assert!(matches!(missing, Some(ManifestEntry::Page(page)) if page.extent == head.extents[0]));
        let wrong = cursor.locate(5, |id| Ok(Some(pages[id].slice(40..)))).expect_err("too short");
        assert_eq!(wrong.kind(), ErrorKind::Corrupt);
        assert!(cursor.locate(5, |id| Ok(Some(pages[id].clone()))).expect("page is valid").is_some());
    }

    #[test]
    fn no_page_of_a_device_panics_and_both_readers_agree() {
        let extents = [(ChunkId([7; 32]), 1), (ChunkId::HOLE, 1 << 40), (ChunkId::UNWRITTEN, 5)]
            .map(|(id, len_bytes)| Extent { id, len_bytes });
        let endless = Extent { id: ChunkId([7; 32]), len_bytes: u64::MAX };
        fuzz(&[manifest::encode(&extents), manifest::encode(&[endless])], |page| {
            let mut extents = Vec::new();
            if manifest::decode(page, &mut extents).is_err() {
                return;
            }
            assert_eq!(manifest::encode(&extents), page);
            // The head expects the length that the page has, so that only the page can be wrong.
            let size_bytes = extents.iter().fold(0, |sum: u64, extent| sum.wrapping_add(extent.len_bytes));
            let listed = Extent { id: ChunkId::from_body(page), len_bytes: size_bytes };
            let read = |_: &ChunkId| Ok(Some(Bytes::copy_from_slice(page)));
            // With two levels, the page lists pages, which have the same content.
            for depth in [1, 2] {
                let head = Head { size_bytes, allocated_bytes: size_bytes, depth, extents: vec![listed] };
                let Ok(mut lazy) = LazyManifest::new(&head) else { return };
                if (0..depth).any(|_| lazy.expand_pages(&(0..u64::MAX), read).is_err()) {
                    return;
                }
                let mut cursor = ManifestCursor::new(&head).expect("the other reader accepts it");
                for entry in lazy.locate(0) {
                    let found = cursor.locate(entry.located().start, read);
                    assert_eq!(found.expect("the other reader accepts it"), Some(entry));
                }
            }
        });
    }
}
