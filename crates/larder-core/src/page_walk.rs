//! Enumerates the extents of arbitrarily large files with little memory. A repeated page is visited
//! only once, so a walk cannot report file offsets. Use [`ManifestCursor`](crate::ManifestCursor)
//! for those.

use crate::manifest::{self, Extent, ManifestRoot};
use crate::{ChunkId, Result, stop};
use bytes::Bytes;
use std::collections::HashSet;

/// Reads the manifests of one or several contents page by page, and each page once. Contents may
/// list a page any number of times, so a few small pages can stand for millions.
///
/// # Examples
/// ```rust
/// use bytes::Bytes;
/// use larder_core::{ChunkId, Manifest, PageWalk};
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
/// let mut chunks = 0;
/// let read = |page: &ChunkId| Ok(pages.get(page).cloned());
/// PageWalk::default().visit(&root, read, |extents, levels| {
///     chunks += if levels == 0 { extents.len() } else { 0 };
///     Ok(true)
/// })?;
/// assert_eq!(chunks, 100);
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Debug, Default)]
pub struct PageWalk {
    /// Pages already visited or skipped, with their levels. A level 1 page lists chunks.
    seen: HashSet<(ChunkId, u8)>,
}

impl PageWalk {
    /// Excludes the page at `level`, and everything below it, from the walk.
    pub fn skip(&mut self, page: ChunkId, level: u8) {
        self.seen.insert((page, level));
    }

    /// Calls `visit` with the extents of the manifest root and of each page not yet visited, in
    /// file order. The second argument is the number of page levels below the extents, where 0
    /// means that they are chunks and holes. The walk stops when `visit` returns false.
    ///
    /// `read` returns the raw bytes of a page, or `None` to skip it. One page per level is kept in
    /// memory.
    ///
    /// # Errors
    /// Any error from `read` or `visit`; `Corrupt` if the manifest is invalid; `Unavailable` if
    /// this thread's work was canceled ([`stop::check`]).
    pub fn visit(
        &mut self,
        root: &ManifestRoot,
        mut read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
        mut visit: impl FnMut(&[Extent], u8) -> Result<bool>,
    ) -> Result<()> {
        root.check()?;

        // A stack of pages still to visit.
        let mut stack = Vec::new();
        let mut should_continue = visit(&root.extents, root.depth)?;
        self.push_unvisited(&root.extents, root.depth, &mut stack);

        while should_continue && let Some((page, level)) = stack.pop() {
            stop::check()?;
            // The same page may be referenced more than once.
            let is_first_visit = self.seen.insert((page.id, level));
            if !is_first_visit {
                continue;
            }

            let Some(body) = read(&page.id)? else {
                continue;
            };
            let extents = manifest::decode_page(&body, page.len_bytes)?;
            should_continue = visit(&extents, level - 1)?;
            self.push_unvisited(&extents, level - 1, &mut stack);
        }
        Ok(())
    }

    /// Pushes the unvisited pages among `extents` onto `stack`, so that they pop in file order. At
    /// level 0, the extents are chunks and holes, and nothing is pushed.
    fn push_unvisited(&self, extents: &[Extent], level: u8, stack: &mut Vec<(Extent, u8)>) {
        if level > 0 {
            let is_unvisited =
                |page: &&Extent| !page.id.is_hole() && !self.seen.contains(&(page.id, level));
            stack.extend(
                extents
                    .iter()
                    .rev()
                    .filter(is_unvisited)
                    .map(|page| (*page, level)),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::file;
    use crate::manifest::{PAGE_EXTENTS, encode};
    use crate::{ErrorKind, Stop};
    use std::collections::HashMap;

    type Pages = HashMap<ChunkId, Bytes>;

    /// Returns the chunks that a walk lists.
    fn walk_chunks(walk: &mut PageWalk, root: &ManifestRoot, pages: &Pages) -> Vec<Extent> {
        let mut chunks = Vec::new();
        let read = |page: &ChunkId| Ok(pages.get(page).cloned());
        let visit = |extents: &[Extent], levels: u8| {
            if levels == 0 {
                chunks.extend_from_slice(extents);
            }
            Ok(true)
        };
        walk.visit(root, read, visit)
            .expect("the manifest is valid");
        chunks
    }

    #[test]
    fn all_extents_are_listed_in_order() {
        for chunks in [0, 1, 64, 65, 1025, 70_000] {
            let (root, manifest, mut pages) = file(chunks);
            assert_eq!(
                walk_chunks(&mut PageWalk::default(), &root, &pages),
                manifest.extents(),
                "{chunks}"
            );
            if let Some(first) = root.extents.first().filter(|_| root.depth == 1) {
                let rest = &manifest.extents()[PAGE_EXTENTS.min(chunks as usize)..];
                let mut walk = PageWalk::default();
                walk.skip(first.id, 1);
                assert_eq!(walk_chunks(&mut walk, &root, &pages), rest);
                pages.remove(&first.id);
                assert_eq!(walk_chunks(&mut PageWalk::default(), &root, &pages), rest);
            }
        }
    }

    #[test]
    fn a_repeated_page_is_read_once() {
        let mut pages = Pages::new();
        let mut repeated = Extent {
            id: ChunkId([7; 32]),
            len_bytes: 1,
        };
        for _ in 0..3 {
            let body = Bytes::from(encode(&[repeated; PAGE_EXTENTS]));
            repeated = Extent {
                id: ChunkId::from_body(&body),
                len_bytes: repeated.len_bytes * PAGE_EXTENTS as u64,
            };
            pages.insert(repeated.id, body);
        }
        let size_bytes = repeated.len_bytes * 2;
        let root = ManifestRoot {
            size_bytes,
            allocated_bytes: size_bytes,
            depth: 3,
            extents: vec![repeated; 2],
        };
        assert_eq!(
            walk_chunks(&mut PageWalk::default(), &root, &pages).len(),
            PAGE_EXTENTS
        );
    }

    #[test]
    fn cancellation_stops_the_walk() {
        let (root, _, pages) = file(3000);
        let stop = Stop::new();
        let mut read = 0;
        let result = stop.scope(|| {
            let read = |page: &ChunkId| {
                read += 1;
                stop.set();
                Ok(pages.get(page).cloned())
            };
            PageWalk::default().visit(&root, read, |_, _| Ok(true))
        });
        assert_eq!(
            result.map_err(|error| error.kind()),
            Err(ErrorKind::Unavailable)
        );
        assert_eq!(read, 1);
    }
}
