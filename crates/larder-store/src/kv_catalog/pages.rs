//! Finds the chunks that contents refer to, by reading manifests page by page.
//!
//! A page may be listed any number of times, in one file or in many, so a few chunks can stand for millions
//! of pages. Each page is read once, and only one at a time is in memory.

use super::keys;
use crate::catalog::OldVersion;
use crate::chunks::ChunkStore;
use larder_core::{ChunkId, ErrorKind, Extent, Head, Node, Result, manifest};
use std::collections::{HashMap, HashSet};

/// Returns the node in a value of this kind: that of a node, or of one of its versions.
pub(super) fn node_in(kind: &[u8], value: &[u8]) -> Result<Node> {
    if kind == keys::NODES { keys::decode(value) } else { Ok(keys::decode::<OldVersion>(value)?.node) }
}

/// A page and its level, which determines what it lists: pages of level 1 list chunks.
type Page = (ChunkId, u8);

/// Walks the manifest pages of many contents.
pub(super) struct Pages<'a> {
    chunks: &'a dyn ChunkStore,
    /// The store may never have had some pages, as in a mirror.
    is_partial: bool,
    /// True if chunks are reported, and not only pages.
    pub(super) lists_chunks: bool,
    seen: HashSet<Page>,
    /// Pages that were set aside because they could not be read.
    pub(super) unread: u64,
}

impl<'a> Pages<'a> {
    pub(super) fn new(chunks: &'a dyn ChunkStore, is_partial: bool) -> Self {
        Self { chunks, is_partial, lists_chunks: true, seen: HashSet::new(), unread: 0 }
    }

    /// Calls `live` for every chunk and page of a content, but skips those on pages that were read before.
    ///
    /// # Errors
    /// Errors from reading pages, except for those that [`Pages::unread`] counts.
    pub(super) fn mark(&mut self, head: &Head, live: &mut impl FnMut(&ChunkId)) -> Result<()> {
        let mut next = Vec::new();
        self.list(&head.extents, head.depth, &mut next, live);
        while let Some((page, level)) = next.pop() {
            let mut listed = Vec::new();
            match self.chunks.get(&page) {
                Ok(bytes) => manifest::decode(&bytes, &mut listed)?,
                Err(error) if self.is_partial && error.kind() == ErrorKind::NotFound => {}
                // Scrub set the page aside. It may become readable again, so the chunks that it lists must be
                // kept.
                Err(error) if !self.chunks.missing(&[page])?.is_empty() => {
                    tracing::warn!(%page, %error, "manifest page unreadable");
                    self.unread += 1;
                }
                Err(error) => return Err(error),
            }
            self.list(&listed, level - 1, &mut next, live);
        }
        Ok(())
    }

    fn list(&mut self, extents: &[Extent], level: u8, next: &mut Vec<Page>, live: &mut impl FnMut(&ChunkId)) {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            if level > 0 || self.lists_chunks {
                live(&extent.id);
            }
            self.add(extent, level, next);
        }
    }

    fn add(&mut self, extent: &Extent, level: u8, next: &mut Vec<Page>) {
        if level > 0 && !extent.id.is_hole() && self.seen.insert((extent.id, level)) {
            next.push((extent.id, level));
        }
    }

    /// Calls `live` for the pages of a content that list a chunk or page stored here; without them, its
    /// content could not be found. Skips pages that cannot be read now, because the server may have them.
    pub(super) fn mark_useful(&mut self, head: &Head, live: &mut impl FnMut(&ChunkId)) -> Result<()> {
        let mut next = Vec::new();
        head.extents.iter().for_each(|extent| self.add(extent, head.depth, &mut next));
        while let Some((page, level)) = next.pop() {
            let mut listed = Vec::new();
            match self.chunks.get(&page) {
                Ok(bytes) => manifest::decode(&bytes, &mut listed)?,
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => continue,
                Err(error) => return Err(error),
            }
            let ids: Vec<ChunkId> = listed.iter().map(|e| e.id).filter(|id| !id.is_hole()).collect();
            if self.chunks.missing(&ids)?.len() < ids.len() {
                live(&page);
            }
            listed.iter().for_each(|extent| self.add(extent, level - 1, &mut next));
        }
        Ok(())
    }
}

/// Finds the contents that refer to given chunks.
pub(super) struct ReferenceFinder<'a, F> {
    chunks: &'a dyn ChunkStore,
    refers: F,
    /// Results for the pages read so far.
    known: HashMap<Page, bool>,
}

impl<'a, F: FnMut(&ChunkId) -> bool> ReferenceFinder<'a, F> {
    pub(super) fn new(chunks: &'a dyn ChunkStore, refers: F) -> Self {
        Self { chunks, refers, known: HashMap::new() }
    }

    /// Returns true if `refers` accepts one of these extents, or one that is listed by a page among them.
    pub(super) fn any(&mut self, extents: &[Extent], level: u8) -> bool {
        let mut ids = extents.iter().map(|extent| extent.id).filter(|id| !id.is_hole());
        ids.any(|id| (self.refers)(&id) || (level > 0 && self.page((id, level))))
    }

    fn page(&mut self, page: Page) -> bool {
        if let Some(known) = self.known.get(&page) {
            return *known;
        }
        let mut listed = Vec::new();
        // An unreadable page is itself one of the given chunks.
        let read = self.chunks.get(&page.0).and_then(|bytes| manifest::decode(&bytes, &mut listed));
        let found = read.is_ok() && self.any(&listed, page.1 - 1);
        self.known.insert(page, found);
        found
    }
}
