//! Determines which chunks a node references, and therefore which chunks a device may request by
//! hash.
//!
//! Knowing a hash is not enough: a user may only read the chunks of files that they can read. The
//! node's current content is checked first, because nearly all requests refer to it. The chunk IDs
//! of a large file are cached as a sorted list, so that a request for 256 chunks does not have to
//! read 40,000 extents.

use crate::describe::{existing_node, no_such_node};
use larder_core::{
    ChunkId, Error, ErrorKind, Extent, ManifestRoot, Node, NodeId, Result, manifest, stop,
};
use larder_drive::{Drive, is_purged};
use larder_store::catalog::versions;
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

/// Maximum number of IDs across all cached lists. At 16 bytes each, that is 32 MiB and covers about
/// 500 GB of files.
const MAX_CACHED_IDS: usize = 2 << 20;
/// Maximum number of cached lists.
const MAX_CACHED_LISTS: usize = 64;
/// Maximum number of earlier versions to search, newest first. This bounds the cost of a request
/// for an unknown chunk.
const MAX_SEARCHED_VERSIONS: usize = 256;

/// Returns the first 16 bytes of an id. Finding another chunk with the same prefix is as hard as
/// breaking a 128-bit key.
fn id_prefix(id: &ChunkId) -> u128 {
    u128::from_be_bytes(id.0[..16].try_into().expect("the range has 16 bytes"))
}

/// An LRU cache of the chunk lists of large files, most recently used last.
#[derive(Default)]
pub(crate) struct ChunkListCache {
    lists: Mutex<VecDeque<(ManifestRoot, Arc<[u128]>)>>,
    /// Held while a list is being built, which can take twice as much memory as all cached lists
    /// together. Requests that arrive meanwhile search the manifest pages directly, without
    /// building a list.
    build_lock: Mutex<()>,
}

impl ChunkListCache {
    /// Returns the IDs in `wanted` that `node` references, in its current content or its history.
    /// The caller must hold a snapshot pin, so that the chunks found are not purged.
    ///
    /// # Errors
    /// - `NotFound` if the node does not exist, is a draft, or was permanently deleted.
    /// - `Corrupt` if a wanted chunk could be under a damaged page.
    /// - Store errors.
    pub(crate) fn referenced(
        &self,
        drive: &Drive,
        node: NodeId,
        wanted: &[ChunkId],
    ) -> Result<HashSet<ChunkId>> {
        let node = existing_node(drive, node)?;
        if is_purged(drive.catalog(), &node)? {
            return Err(no_such_node(node.id));
        }

        let mut search = Search::new(wanted);
        let page_error = self.search_current(drive, &node, &mut search)?;
        if search.remaining.is_empty() {
            return Ok(search.found);
        }

        // Versions are listed oldest first, so keep the last ones.
        let mut roots = VecDeque::new();
        for old in versions(drive.catalog(), node.id) {
            stop::check()?;
            if let Some(root) = old?.node.manifest_root() {
                roots.push_back(root.clone());
            }
            if roots.len() > MAX_SEARCHED_VERSIONS {
                roots.pop_front();
            }
        }

        let mut visit = |id: &ChunkId| {
            search.visit(id);
            !search.remaining.is_empty()
        };
        let mut walk = Walk {
            drive,
            visited: HashSet::new(),
            page_error,
            visit: &mut visit,
        };
        for root in roots.iter().rev() {
            let keep_going = walk.visit_extents(&root.extents, root.depth)?;
            if !keep_going {
                break;
            }
        }

        let page_error = walk.page_error;
        match page_error {
            Some(error) if !search.remaining.is_empty() => Err(error),
            _ => Ok(search.found),
        }
    }

    /// Looks for the wanted chunks in the current content, and records them in `search`. If a
    /// manifest page is damaged or missing, skips the page and returns `Ok(Some(error))`.
    fn search_current(
        &self,
        drive: &Drive,
        node: &Node,
        search: &mut Search,
    ) -> Result<Option<Error>> {
        let Some(root) = node.manifest_root() else {
            return Ok(None);
        };
        if root.depth == 0 {
            for extent in &root.extents {
                search.visit(&extent.id);
            }
            return Ok(None);
        }
        if let Some(list) = self.get(root) {
            search.search_list(&list);
            return Ok(None);
        }

        // Only one request at a time builds a list for the cache. The others just search.
        let build_lock = self.build_lock.try_lock();
        let mut list = Vec::new();
        let mut is_building = build_lock.is_some();
        let mut visit = |id: &ChunkId| {
            search.visit(id);
            if list.len() >= MAX_CACHED_IDS {
                is_building = false;
            }
            if is_building {
                list.push(id_prefix(id));
            }
            // A list must be complete, so its walk continues after all wanted chunks are found.
            is_building || !search.remaining.is_empty()
        };
        let mut walk = Walk {
            drive,
            visited: HashSet::new(),
            page_error: None,
            visit: &mut visit,
        };
        walk.visit_extents(&root.extents, root.depth)?;

        let page_error = walk.page_error;
        if is_building && page_error.is_none() {
            list.sort_unstable();
            list.dedup();
            self.insert(root, list.into());
        }
        Ok(page_error)
    }

    fn get(&self, root: &ManifestRoot) -> Option<Arc<[u128]>> {
        let mut lists = self.lists.lock();
        let index = lists.iter().position(|(cached, _)| cached == root)?;
        let (root, list) = lists.remove(index)?;
        lists.push_back((root, list.clone()));
        Some(list)
    }

    fn insert(&self, root: &ManifestRoot, list: Arc<[u128]>) {
        let mut lists = self.lists.lock();
        lists.retain(|(cached, _)| cached != root);
        lists.push_back((root.clone(), list));
        let mut total_ids: usize = lists.iter().map(|(_, list)| list.len()).sum();
        while lists.len() > MAX_CACHED_LISTS || total_ids > MAX_CACHED_IDS {
            if let Some((_, evicted)) = lists.pop_front() {
                total_ids -= evicted.len();
            }
        }
    }
}

/// The wanted chunks, split into those found so far and those remaining.
struct Search {
    remaining: HashSet<ChunkId>,
    found: HashSet<ChunkId>,
}

impl Search {
    fn new(wanted: &[ChunkId]) -> Self {
        let remaining = wanted.iter().filter(|id| !id.is_hole()).copied().collect();
        Self {
            remaining,
            found: HashSet::new(),
        }
    }

    fn visit(&mut self, id: &ChunkId) {
        if let Some(id) = self.remaining.take(id) {
            self.found.insert(id);
        }
    }

    fn search_list(&mut self, list: &[u128]) {
        let (found, remaining) = self
            .remaining
            .iter()
            .partition(|id| list.binary_search(&id_prefix(id)).is_ok());
        self.remaining = remaining;
        self.found.extend::<HashSet<ChunkId>>(found);
    }
}

/// A walk over the chunks and pages of a file.
struct Walk<'a> {
    drive: &'a Drive,
    /// Pages that have been read, and are skipped from then on.
    visited: HashSet<ChunkId>,
    /// The error for the first damaged or missing page. The chunks under that page are unknown, but
    /// all others can still be read.
    page_error: Option<Error>,
    /// Called for each chunk and page until it returns false.
    visit: &'a mut dyn FnMut(&ChunkId) -> bool,
}

impl Walk<'_> {
    /// Visits everything under `extents`. Returns false if the visitor stopped the walk early.
    fn visit_extents(&mut self, extents: &[Extent], depth: u8) -> Result<bool> {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            if !(self.visit)(&extent.id) {
                return Ok(false);
            }
            let is_page = depth > 0;
            if !is_page {
                continue;
            }

            // Bound the recursion, although the store only accepts roots with a valid depth.
            let child_depth = depth.min(manifest::MAX_DEPTH) - 1;
            let is_first_visit = self.visited.insert(extent.id);
            if is_first_visit {
                stop::check()?;
                let page = self.read_page(&extent.id)?;
                if !self.visit_extents(&page, child_depth)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the extents in a page, or an empty list if the page is damaged or missing.
    fn read_page(&mut self, id: &ChunkId) -> Result<Vec<Extent>> {
        let mut page = Vec::new();
        let body = self
            .drive
            .chunks()
            .get(id)
            .or_else(|error| self.drive.hosted().heal(id).ok_or(error));
        match body.and_then(|body| manifest::decode(&body, &mut page)) {
            Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound) => {
                if self.page_error.is_none() {
                    self.page_error = Some(error);
                }
                Ok(Vec::new())
            }
            read => read.map(|()| page),
        }
    }
}
