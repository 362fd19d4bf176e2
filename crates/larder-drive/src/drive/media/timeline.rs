//! An in-memory index of a project's photos and videos by date. The first query scans all nodes,
//! and later queries apply the change feed.

use super::{Media, media_content, still_reading_error};
use crate::events::changes_after;
use crate::indexing::{EvictableIndex, INDEXING_TIMEOUT, IndexMemory, lock_index};
use larder_core::{Cursor, Error, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::PAGE_SIZE;
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The approximate memory that one file takes in the index, in bytes.
const ENTRY_BYTES: usize = 64;

/// The photos and videos of a project, ordered by [`Media::date`].
pub struct Timeline {
    /// The unfiltered catalog.
    catalog: Arc<dyn Catalog>,
    media: Arc<Media>,
    memory: Arc<IndexMemory<Self>>,
    state: Mutex<IndexState>,
    size_bytes: AtomicUsize,
}

#[derive(Default)]
struct IndexState {
    /// Current position in the change feed. `None` before the scan.
    cursor: Option<Cursor>,
    /// The lowest node id still to be scanned. `None` unless the scan is in progress.
    next_node: Option<NodeId>,
    by_date: BTreeSet<(Timestamp, NodeId)>,
    dates: HashMap<NodeId, Timestamp>,
}

impl Timeline {
    pub(crate) fn new(
        catalog: Arc<dyn Catalog>,
        media: Arc<Media>,
        memory: Arc<IndexMemory<Self>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            catalog,
            media,
            memory,
            state: Mutex::default(),
            size_bytes: AtomicUsize::new(0),
        })
    }

    /// Returns the dates and ids of up to `limit` files that sort before `end`, newest first. The
    /// result includes files in deleted and hidden folders, so callers must check that each file
    /// has a path.
    ///
    /// # Errors
    /// `Unavailable` while the index is being built; `Unsupported` above about a million files;
    /// catalog errors.
    pub fn before(
        self: &Arc<Self>,
        end: (Timestamp, NodeId),
        limit: usize,
    ) -> Result<Vec<(Timestamp, NodeId)>> {
        let deadline = Instant::now() + INDEXING_TIMEOUT;
        let mut state = lock_index(&self.state, deadline).ok_or_else(still_reading_error)?;

        while Instant::now() < deadline {
            stop::check()?;
            let is_current = self.step(&mut state)?;
            self.size_bytes
                .store(state.dates.len() * ENTRY_BYTES, Ordering::Relaxed);
            if let Err(error) = self.memory.make_room(self) {
                self.clear(&mut state);
                return Err(error);
            }

            if is_current {
                let newest_first = state.by_date.range(..end).rev();
                return Ok(newest_first.take(limit).copied().collect());
            }
        }
        Err(still_reading_error())
    }

    /// Reads a page of nodes or, after the scan, a page of changes. Returns true if the index is up
    /// to date.
    fn step(&self, state: &mut IndexState) -> Result<bool> {
        let Some(cursor) = &state.cursor else {
            // Take the cursor before reading any node, so that no change is missed.
            state.cursor = Some(self.catalog.latest_cursor()?);
            state.next_node = Some(NodeId::ROOT);
            return Ok(false);
        };

        let mut ids = BTreeSet::new();
        if let Some(mut from) = state.next_node {
            while ids.len() < PAGE_SIZE
                && let Some(id) = self.catalog.first_node_from(from)?
            {
                ids.insert(id);
                from = NodeId(id.0 + 1);
            }
            self.track(state, &ids)?;
            let has_more = ids.len() == PAGE_SIZE;
            state.next_node = if has_more { Some(from) } else { None };
            return Ok(false);
        }

        let Some((changes, end)) = changes_after(&*self.catalog, cursor, PAGE_SIZE)? else {
            // The feed no longer reaches back to the cursor, so scan again.
            self.clear(state);
            return Ok(false);
        };
        for change in &changes {
            if let CatalogChange::Linked { node, .. }
            | CatalogChange::Unlinked { node, .. }
            | CatalogChange::Content(node)
            | CatalogChange::Attrs(node) = change
            {
                ids.insert(*node);
            }
        }
        self.track(state, &ids)?;
        state.cursor = Some(end);
        Ok(changes.len() < PAGE_SIZE)
    }

    /// Inserts, moves or removes nodes to match their current state.
    fn track(&self, state: &mut IndexState, ids: &BTreeSet<NodeId>) -> Result<()> {
        let mut files = Vec::new();
        for id in ids {
            if let Some(date) = state.dates.remove(id) {
                state.by_date.remove(&(date, *id));
            }
            if let Some(node) = existing(self.catalog.node(*id))?
                && node.nlink > 0
                && media_content(&node).is_some()
            {
                files.push(node);
            }
        }

        self.media.read_missing(&files)?;
        for file in files {
            let date = self.media.date(&file)?;
            state.dates.insert(file.id, date);
            state.by_date.insert((date, file.id));
        }
        Ok(())
    }

    /// Empties the index, and returns the number of bytes freed.
    fn clear(&self, state: &mut IndexState) -> usize {
        *state = IndexState::default();
        self.size_bytes.swap(0, Ordering::Relaxed)
    }
}

impl EvictableIndex for Timeline {
    const MAX_MEMORY_BYTES: usize = 64 << 20;

    fn size_bytes(&self) -> usize {
        self.size_bytes.load(Ordering::Relaxed)
    }

    fn evict(&self) -> Option<usize> {
        let mut state = self.state.try_lock()?;
        Some(self.clear(&mut state))
    }

    fn too_large_error() -> Error {
        Error::unsupported("the project has too many photos to list them all")
    }

    fn busy_error() -> Error {
        Error::unavailable("the server is busy with the photos of other projects")
    }
}
