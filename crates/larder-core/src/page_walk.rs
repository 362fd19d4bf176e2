//! Lists the extents of files of any length with little memory. A repeated page is listed once, so a walk
//! does not show positions in the file: [`ManifestCursor`](crate::ManifestCursor) finds these.

use crate::manifest::{self, Extent, Head};
use crate::{ChunkId, Result, stop};
use bytes::Bytes;
use std::collections::HashSet;

/// Reads the manifests of one or several contents page by page, and each page once. Contents may list a page
/// any number of times, so a few small pages can stand for millions.
///
/// # Examples
/// ```rust
/// use bytes::Bytes;
/// use larder_core::{ChunkId, Manifest, PageWalk};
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
/// let mut chunks = 0;
/// let read = |page: &ChunkId| Ok(pages.get(page).cloned());
/// PageWalk::default().visit(&head, read, |extents, levels| {
///     chunks += if levels == 0 { extents.len() } else { 0 };
///     Ok(true)
/// })?;
/// assert_eq!(chunks, 100);
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Debug, Default)]
pub struct PageWalk {
    /// The pages that are not read any more, with their levels: pages of level 1 list chunks.
    seen: HashSet<(ChunkId, u8)>,
}

impl PageWalk {
    /// Leaves out a page of this level, and everything that it lists.
    pub fn skip(&mut self, page: ChunkId, level: u8) {
        self.seen.insert((page, level));
    }

    /// Calls `visit` with the extents of the head and of each page that was not visited before, in the order
    /// of the file, and with the number of page levels below them. At 0, they are chunks and holes. Ends if
    /// `visit` returns false.
    ///
    /// `read` returns the plain bytes of a page, or `None` to leave it out. One page of each level is kept in
    /// memory.
    ///
    /// # Errors
    /// Errors of `read` and `visit`; `Corrupt` for an invalid manifest; `Unavailable` if the work of this
    /// thread was cancelled ([`stop::check`]).
    pub fn visit(
        &mut self,
        head: &Head,
        mut read: impl FnMut(&ChunkId) -> Result<Option<Bytes>>,
        mut visit: impl FnMut(&[Extent], u8) -> Result<bool>,
    ) -> Result<()> {
        head.check()?;
        // The next page comes last.
        let mut next = Vec::new();
        let mut goes_on = visit(&head.extents, head.depth)?;
        self.add(&head.extents, head.depth, &mut next);
        while let Some((page, level)) = next.pop().filter(|_| goes_on) {
            stop::check()?;
            // It may be listed several times.
            if !self.seen.insert((page.id, level)) {
                continue;
            }
            let Some(body) = read(&page.id)? else { continue };
            let extents = manifest::decode_page(&body, page.len_bytes)?;
            goes_on = visit(&extents, level - 1)?;
            self.add(&extents, level - 1, &mut next);
        }
        Ok(())
    }

    /// Adds those of `extents` that are new pages to `next`.
    fn add(&self, extents: &[Extent], level: u8, next: &mut Vec<(Extent, u8)>) {
        if level > 0 {
            let new = |page: &&Extent| !page.id.is_hole() && !self.seen.contains(&(page.id, level));
            next.extend(extents.iter().rev().filter(new).map(|page| (*page, level)));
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
    fn listed(walk: &mut PageWalk, head: &Head, pages: &Pages) -> Vec<Extent> {
        let mut chunks = Vec::new();
        let read = |page: &ChunkId| Ok(pages.get(page).cloned());
        let visit = |extents: &[Extent], levels: u8| {
            if levels == 0 {
                chunks.extend_from_slice(extents);
            }
            Ok(true)
        };
        walk.visit(head, read, visit).expect("the manifest is valid");
        chunks
    }

    #[test]
    fn all_extents_are_listed_in_order() {
        for chunks in [0, 1, 64, 65, 1025, 70_000] {
            let (head, manifest, mut pages) = file(chunks);
            assert_eq!(listed(&mut PageWalk::default(), &head, &pages), manifest.extents(), "{chunks}");
            if let Some(first) = head.extents.first().filter(|_| head.depth == 1) {
                let rest = &manifest.extents()[PAGE_EXTENTS.min(chunks as usize)..];
                let mut walk = PageWalk::default();
                walk.skip(first.id, 1);
                assert_eq!(listed(&mut walk, &head, &pages), rest);
                pages.remove(&first.id);
                assert_eq!(listed(&mut PageWalk::default(), &head, &pages), rest);
            }
        }
    }

    #[test]
    fn a_repeated_page_is_read_once() {
        let mut pages = Pages::new();
        let mut repeated = Extent { id: ChunkId([7; 32]), len_bytes: 1 };
        for _ in 0..3 {
            let body = Bytes::from(encode(&[repeated; PAGE_EXTENTS]));
            repeated =
                Extent { id: ChunkId::from_body(&body), len_bytes: repeated.len_bytes * PAGE_EXTENTS as u64 };
            pages.insert(repeated.id, body);
        }
        let size_bytes = repeated.len_bytes * 2;
        let head = Head { size_bytes, allocated_bytes: size_bytes, depth: 3, extents: vec![repeated; 2] };
        assert_eq!(listed(&mut PageWalk::default(), &head, &pages).len(), PAGE_EXTENTS);
    }

    #[test]
    fn a_cancelled_walk_reads_no_more() {
        let (head, _, pages) = file(3000);
        let stop = Stop::new();
        let mut read = 0;
        let walked = stop.during(|| {
            let read = |page: &ChunkId| {
                read += 1;
                stop.set();
                Ok(pages.get(page).cloned())
            };
            PageWalk::default().visit(&head, read, |_, _| Ok(true))
        });
        assert_eq!(walked.map_err(|error| error.kind()), Err(ErrorKind::Unavailable));
        assert_eq!(read, 1);
    }
}
