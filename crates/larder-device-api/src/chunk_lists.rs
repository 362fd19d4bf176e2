//! Determines which chunks a node holds, and thereby which ones a device may request by hash.
//!
//! Only users who can read a file may read its chunks, so knowing a hash is not enough. The node's current
//! content is checked first, because nearly all requests refer to it. The chunks of a long content are cached
//! as a sorted list, so that a request for 256 chunks does not read 40,000 extents.

use crate::describe::{known, no_such_node};
use larder_core::{ChunkId, Error, ErrorKind, Extent, Head, Node, NodeId, Result, manifest, stop};
use larder_drive::{Drive, is_purged};
use larder_store::catalog::versions;
use parking_lot::Mutex;
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

/// The most ids in all lists, at 16 bytes each: 32 MiB, for about 500 GB of files.
const KEPT_MAX: usize = 2 << 20;
/// The most cached lists.
const LISTS_MAX: usize = 64;
/// The most earlier versions to search, newest first. This bounds the cost of a request for an unknown chunk.
const VERSIONS_MAX: usize = 256;

/// Returns the first 16 bytes of an id. Finding another chunk with the same prefix is as hard as breaking a
/// 128-bit key.
fn short(id: &ChunkId) -> u128 {
    u128::from_be_bytes(id.0[..16].try_into().expect("the range has 16 bytes"))
}

/// An LRU cache of the chunk lists of long contents, most recently used last.
#[derive(Default)]
pub(crate) struct Holdings {
    lists: Mutex<VecDeque<(Head, Arc<[u128]>)>>,
    /// Held while a list is made, which can take twice the memory of all others. Requests at the same time
    /// read pages without making a list.
    making: Mutex<()>,
}

impl Holdings {
    /// Returns the ids in `wanted` that `node` holds in its current content or in its history. The caller
    /// must have a snapshot pin, so that the chunks found are not purged.
    ///
    /// # Errors
    /// `NotFound` if the node does not exist, is a draft or was deleted for good; `Corrupt` if a wanted chunk
    /// may be below a damaged page; errors from the store.
    pub(crate) fn held(&self, drive: &Drive, node: NodeId, wanted: &[ChunkId]) -> Result<HashSet<ChunkId>> {
        let node = known(drive, node)?;
        if is_purged(drive.catalog(), &node)? {
            return Err(no_such_node(node.id));
        }
        let mut search = Search::new(wanted);
        let damage = self.now(drive, &node, &mut search)?;
        if search.left.is_empty() {
            return Ok(search.found);
        }
        // The newest ones come last.
        let mut heads = VecDeque::new();
        for old in versions(drive.catalog(), node.id) {
            stop::check()?;
            heads.extend(old?.node.head().cloned());
            if heads.len() > VERSIONS_MAX {
                heads.pop_front();
            }
        }
        let mut visit = |id: &ChunkId| {
            search.visit(id);
            !search.left.is_empty()
        };
        let mut walk = Walk { drive, seen: HashSet::new(), damage, visit: &mut visit };
        for head in heads.iter().rev() {
            let go_on = walk.below(&head.extents, head.depth)?;
            if !go_on {
                break;
            }
        }
        let damage = walk.damage;
        match damage {
            Some(error) if !search.left.is_empty() => Err(error),
            _ => Ok(search.found),
        }
    }

    /// Looks for the wanted chunks in the current content. Returns [`Walk::damage`].
    fn now(&self, drive: &Drive, node: &Node, search: &mut Search) -> Result<Option<Error>> {
        let Some(head) = node.head() else { return Ok(None) };
        if head.depth == 0 {
            head.extents.iter().for_each(|extent| search.visit(&extent.id));
            return Ok(None);
        }
        if let Some(list) = self.kept(head) {
            search.look_into(&list);
            return Ok(None);
        }
        let making = self.making.try_lock();
        let mut list = Vec::new();
        let mut all = making.is_some();
        let mut visit = |id: &ChunkId| {
            search.visit(id);
            all &= list.len() < KEPT_MAX;
            if all {
                list.push(short(id));
            }
            all || !search.left.is_empty()
        };
        let mut walk = Walk { drive, seen: HashSet::new(), damage: None, visit: &mut visit };
        walk.below(&head.extents, head.depth)?;
        let damage = walk.damage;
        if all && damage.is_none() {
            list.sort_unstable();
            list.dedup();
            self.insert(head, list.into());
        }
        Ok(damage)
    }

    fn kept(&self, head: &Head) -> Option<Arc<[u128]>> {
        let mut lists = self.lists.lock();
        let at = lists.iter().position(|(known, _)| known == head)?;
        let found = lists.remove(at)?;
        let list = found.1.clone();
        lists.push_back(found);
        Some(list)
    }

    fn insert(&self, head: &Head, list: Arc<[u128]>) {
        let mut lists = self.lists.lock();
        lists.retain(|(known, _)| known != head);
        lists.push_back((head.clone(), list));
        let mut kept: usize = lists.iter().map(|(_, list)| list.len()).sum();
        while lists.len() > LISTS_MAX || kept > KEPT_MAX {
            kept -= lists.pop_front().map_or(0, |(_, list)| list.len());
        }
    }
}

/// The wanted chunks, divided into found and missing ones.
struct Search {
    left: HashSet<ChunkId>,
    found: HashSet<ChunkId>,
}

impl Search {
    fn new(wanted: &[ChunkId]) -> Self {
        let left = wanted.iter().filter(|id| !id.is_hole()).copied().collect();
        Self { left, found: HashSet::new() }
    }

    fn visit(&mut self, id: &ChunkId) {
        self.found.extend(self.left.take(id));
    }

    fn look_into(&mut self, list: &[u128]) {
        let (found, left) = self.left.iter().partition(|id| list.binary_search(&short(id)).is_ok());
        self.left = left;
        self.found.extend::<HashSet<ChunkId>>(found);
    }
}

/// A walk over the chunks and pages of a file.
struct Walk<'a> {
    drive: &'a Drive,
    /// Pages that were read; they are not read again.
    seen: HashSet<ChunkId>,
    /// The error of the first page that is damaged or missing. The chunks below it are unknown, and all
    /// others can still be read.
    damage: Option<Error>,
    /// Called for each chunk and page until it returns false.
    visit: &'a mut dyn FnMut(&ChunkId) -> bool,
}

impl Walk<'_> {
    /// Walks over everything below `extents`. Returns true if it reached the end.
    fn below(&mut self, extents: &[Extent], depth: u8) -> Result<bool> {
        for extent in extents.iter().filter(|extent| !extent.id.is_hole()) {
            if !(self.visit)(&extent.id) {
                return Ok(false);
            }
            // The store accepted the head only with a valid depth.
            let Some(below) = depth.min(manifest::DEPTH_MAX).checked_sub(1) else { continue };
            if self.seen.insert(extent.id) {
                stop::check()?;
                let page = self.page(&extent.id)?;
                if !self.below(&page, below)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the extents in a page; none if it is damaged or missing.
    fn page(&mut self, id: &ChunkId) -> Result<Vec<Extent>> {
        let mut page = Vec::new();
        let body = self.drive.chunks().get(id).or_else(|error| self.drive.held().heal(id).ok_or(error));
        match body.and_then(|body| manifest::decode(&body, &mut page)) {
            Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound) => {
                self.damage = self.damage.take().or(Some(error));
                Ok(Vec::new())
            }
            read => read.map(|()| page),
        }
    }
}
