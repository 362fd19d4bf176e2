//! Finds the chunks that contents refer to, by reading manifests page by page.
//!
//! A page may be listed any number of times, in one file or in many, so a few stored pages can
//! expand to millions of page references. Each distinct page is therefore read only once, and only
//! one page is in memory at a time.

use super::keys;
use crate::catalog::OldVersion;
use crate::chunks::ChunkStore;
use larder_core::{ChunkId, ErrorKind, Extent, ManifestRoot, Node, Result, manifest};
use std::collections::{HashMap, HashSet};

/// Decodes the node from a value under the prefix `kind`, which is either a node or an old version.
pub(super) fn decode_node(kind: &[u8], value: &[u8]) -> Result<Node> {
    if kind == keys::NODES {
        keys::decode(value)
    } else {
        Ok(keys::decode::<OldVersion>(value)?.node)
    }
}

/// A page and its level, which determines what it lists: pages of level 1 list chunks.
type Page = (ChunkId, u8);

/// Walks the manifest pages of many contents.
pub struct PageMarker<'a> {
    chunks: &'a dyn ChunkStore,
    /// True if pages may be missing because the store never had them, as in a mirror.
    is_partial: bool,
    /// If false, only pages are reported, not chunks.
    pub(super) reports_chunks: bool,
    seen: HashSet<Page>,
    /// The number of unreadable pages that a scrub has set aside.
    pub unreadable_pages: u64,
}

impl<'a> PageMarker<'a> {
    pub(super) fn new(chunks: &'a dyn ChunkStore, is_partial: bool) -> Self {
        Self {
            chunks,
            is_partial,
            reports_chunks: true,
            seen: HashSet::new(),
            unreadable_pages: 0,
        }
    }

    /// Creates a marker that skips the pages that the store does not have.
    pub fn skipping_missing(chunks: &'a dyn ChunkStore) -> Self {
        let is_partial = true;
        Self::new(chunks, is_partial)
    }

    /// Calls `mark_live` for every chunk and page of a content, but skips those on pages that were
    /// read before.
    ///
    /// # Errors
    /// Errors from reading pages, except for the errors that [`PageMarker::unreadable_pages`]
    /// counts.
    pub fn mark(
        &mut self,
        root: &ManifestRoot,
        mark_live: &mut impl FnMut(&ChunkId),
    ) -> Result<()> {
        let mut stack = Vec::new();
        self.mark_extents(&root.extents, root.depth, &mut stack, mark_live);
        while let Some((page, level)) = stack.pop() {
            let mut children = Vec::new();
            match self.chunks.get(&page) {
                Ok(bytes) => manifest::decode(&bytes, &mut children)?,
                Err(error) if self.is_partial && error.kind() == ErrorKind::NotFound => {}
                // A page that a scrub has set aside counts as missing, but may become readable
                // again. Count it, so that the caller knows that some live chunks are unmarked.
                Err(error) if !self.chunks.missing(&[page])?.is_empty() => {
                    tracing::warn!(%page, %error, "manifest page unreadable");
                    self.unreadable_pages += 1;
                }
                Err(error) => return Err(error),
            }
            self.mark_extents(&children, level - 1, &mut stack, mark_live);
        }
        Ok(())
    }

    fn mark_extents(
        &mut self,
        extents: &[Extent],
        level: u8,
        stack: &mut Vec<Page>,
        mark_live: &mut impl FnMut(&ChunkId),
    ) {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            if level > 0 || self.reports_chunks {
                mark_live(&extent.id);
            }
            self.push_page(extent, level, stack);
        }
    }

    fn push_page(&mut self, extent: &Extent, level: u8, stack: &mut Vec<Page>) {
        if level == 0 || extent.id.is_hole() {
            return;
        }
        let is_new = self.seen.insert((extent.id, level));
        if is_new {
            stack.push((extent.id, level));
        }
    }

    /// Calls `mark_live` for each manifest page that lists a locally stored chunk or page, because
    /// the local data could not be found without it. Pages that cannot be read are skipped, since
    /// the server may have them.
    pub(super) fn mark_pages_with_local_chunks(
        &mut self,
        root: &ManifestRoot,
        mark_live: &mut impl FnMut(&ChunkId),
    ) -> Result<()> {
        let mut stack = Vec::new();
        for extent in root.extents.iter() {
            self.push_page(extent, root.depth, &mut stack);
        }

        while let Some((page, level)) = stack.pop() {
            let mut children = Vec::new();
            match self.chunks.get(&page) {
                Ok(bytes) => manifest::decode(&bytes, &mut children)?,
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => {
                    continue;
                }
                Err(error) => return Err(error),
            }

            let ids: Vec<ChunkId> = children
                .iter()
                .map(|e| e.id)
                .filter(|id| !id.is_hole())
                .collect();
            let has_local_child = self.chunks.missing(&ids)?.len() < ids.len();
            if has_local_child {
                mark_live(&page);
            }

            for extent in &children {
                self.push_page(extent, level - 1, &mut stack);
            }
        }
        Ok(())
    }
}

/// Finds the contents that refer to given chunks.
pub(super) struct ReferenceFinder<'a, F> {
    chunks: &'a dyn ChunkStore,
    is_target: F,
    /// Results for the pages read so far.
    cache: HashMap<Page, bool>,
}

impl<'a, F: FnMut(&ChunkId) -> bool> ReferenceFinder<'a, F> {
    pub(super) fn new(chunks: &'a dyn ChunkStore, is_target: F) -> Self {
        Self {
            chunks,
            is_target,
            cache: HashMap::new(),
        }
    }

    /// Returns true if `is_target` accepts any of these extents, or any extent listed by a page
    /// among them.
    pub(super) fn references_target(&mut self, extents: &[Extent], level: u8) -> bool {
        let mut ids = extents
            .iter()
            .map(|extent| extent.id)
            .filter(|id| !id.is_hole());
        ids.any(|id| {
            (self.is_target)(&id) || (level > 0 && self.page_references_target((id, level)))
        })
    }

    fn page_references_target(&mut self, (id, level): Page) -> bool {
        if let Some(cached) = self.cache.get(&(id, level)) {
            return *cached;
        }
        let mut children = Vec::new();
        // Treat an unreadable page as listing no targets. The caller is expected to make such a
        // page a target itself.
        let read = self
            .chunks
            .get(&id)
            .and_then(|bytes| manifest::decode(&bytes, &mut children));
        let found = read.is_ok() && self.references_target(&children, level - 1);
        self.cache.insert((id, level), found);
        found
    }
}
