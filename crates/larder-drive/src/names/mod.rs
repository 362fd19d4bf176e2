//! An in-memory index for case- and accent-insensitive substring search over a project's names.
//!
//! The first search builds the index. Commits do not update it. Instead, each search first applies
//! the new entries from the change feed. Names in deleted folders are kept, because the feed does
//! not repeat them when the folder is restored. Callers must therefore check that each match is
//! still in the tree.
//!
//! `sorted` stores the names in the blocks defined by `block`, `folding` folds case and accents,
//! and `memory` limits the total size across projects.
//!
//! See `docs/decisions/0260-in-memory-name-search.md`.

mod block;
mod clutter;
mod folding;
mod memory;
mod sorted;
mod trash_names;

pub use clutter::is_clutter;
pub(crate) use folding::folded;
pub(crate) use memory::SearchMemory;
pub use trash_names::is_trash_name;

use crate::events::changes_after;
use larder_core::{Error, ErrorKind, Location, Result, stop};
use larder_store::catalog::{Cursor, PAGE_SIZE};
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use sorted::SortedNames;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Maximum number of pages of names and changes that one search reads. Any index that fits in
/// memory needs fewer.
const MAX_PAGES: usize = 100_000;
/// Maximum number of change feed pages to replay. Beyond this, rebuilding the index is faster.
const MAX_CHANGE_PAGES: usize = 256;
/// How often a search that is waiting for another search checks for cancellation.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The search index of a project's names.
pub(crate) struct NameIndex {
    catalog: Arc<dyn Catalog>,
    memory: Arc<SearchMemory>,
    state: Mutex<IndexState>,
    /// Approximate memory use of `state` in bytes. Only changes while `state` is locked.
    size_bytes: AtomicUsize,
}

/// The names that were read from the catalog.
#[derive(Default)]
struct IndexState {
    names: SortedNames,
    /// Current position in the change feed. `None` before the initial scan.
    cursor: Option<Cursor>,
    /// True once all names were read.
    is_complete: bool,
    /// The number of names minus the number of nodes after the initial scan. These extra names are
    /// hard links.
    extra_links: u64,
    /// The node count when the index last exceeded the memory limit, or 0 if it has not.
    nodes_when_too_large: u64,
}

impl IndexState {
    /// Returns true if most indexed names belong to purged nodes, which the feed does not report.
    fn is_outdated(&self, nodes: u64) -> bool {
        self.is_complete && self.names.count() > 2 * (nodes + self.extra_links)
    }
}

impl NameIndex {
    /// Creates an empty index, which the first search populates.
    pub(crate) fn new(catalog: Arc<dyn Catalog>, memory: Arc<SearchMemory>) -> Arc<Self> {
        Arc::new(Self {
            catalog,
            memory,
            state: Mutex::default(),
            size_bytes: AtomicUsize::new(0),
        })
    }

    /// Returns up to `limit` names that contain every word of `text`, starting after `after` and
    /// ordered by folder and name bytes. Reflects every commit that finished before this call.
    ///
    /// # Errors
    /// `Unsupported` on a device, or if there are too many names; `Unavailable` if other projects
    /// need the memory or the request is canceled; catalog errors.
    pub(crate) fn find(
        self: &Arc<Self>,
        text: &str,
        after: Option<&Location>,
        limit: usize,
    ) -> Result<Vec<Location>> {
        // Wait in a way that can be canceled, because the first search of a large project holds the
        // lock for seconds.
        let mut state = loop {
            stop::check()?;
            if let Some(state) = self.state.try_lock_for(CANCEL_CHECK_INTERVAL) {
                break state;
            }
        };
        self.update(&mut state)?;
        Ok(state.names.find(&folded(text.as_bytes()), after, limit))
    }

    /// Brings the index up to date. After an error, the next search resumes the work.
    fn update(self: &Arc<Self>, state: &mut IndexState) -> Result<()> {
        let nodes = self.catalog.counts()?.nodes;
        if state.is_outdated(nodes) {
            *state = IndexState::default();
        }

        // If the project was too large last time and has not shrunk by a tenth, fail at once.
        // Another attempt would be slow, fail again, and evict the indexes of other projects.
        if state.nodes_when_too_large > 0 && nodes > state.nodes_when_too_large / 10 * 9 {
            return Err(memory::too_many_names());
        }
        state.nodes_when_too_large = 0;

        for number in 0..MAX_PAGES {
            stop::check()?;
            // Rebuild instead of replaying a long backlog of changes.
            if number == MAX_CHANGE_PAGES && state.is_complete {
                *state = IndexState::default();
            }
            let is_current = self.read_page(state)?;
            self.size_bytes
                .store(state.names.size_bytes(), Ordering::Relaxed);

            if let Err(error) = self.memory.make_room(self) {
                let is_too_large = error.kind() == ErrorKind::Unsupported;
                // If a complete index has outgrown the limit, the loop rebuilds it. It may then
                // fit, because incremental inserts leave an index less compact than a fresh one.
                let can_shrink = is_too_large && state.is_complete;
                *state = IndexState::default();
                if is_too_large && !can_shrink {
                    state.nodes_when_too_large = nodes;
                }
                self.size_bytes.store(0, Ordering::Relaxed);
                if !can_shrink {
                    return Err(error);
                }
            } else if is_current {
                return Ok(());
            }
        }

        Err(Error::unavailable(
            "names are changing faster than they can be indexed",
        ))
    }

    /// Reads the next page of the initial scan of all names or, once that scan is complete, the
    /// next page of changes. Returns true if the index is up to date.
    fn read_page(&self, state: &mut IndexState) -> Result<bool> {
        let Some(cursor) = &state.cursor else {
            // Take the cursor before reading any name, so that no change is missed.
            state.cursor = Some(self.catalog.latest_cursor()?);
            return Ok(false);
        };

        if !state.is_complete {
            let page = self
                .catalog
                .all_names(state.names.last().as_ref(), PAGE_SIZE)?;
            for location in &page {
                state.names.insert(location);
            }
            state.is_complete = page.is_empty();
            state.extra_links = state
                .names
                .count()
                .saturating_sub(self.catalog.counts()?.nodes);
            return Ok(false);
        }

        let Some((changes, end)) = changes_after(&*self.catalog, cursor, PAGE_SIZE)? else {
            *state = IndexState::default();
            return Ok(false);
        };
        for change in &changes {
            self.apply_change(change, &mut state.names);
        }
        state.cursor = Some(end);
        Ok(changes.len() < PAGE_SIZE)
    }

    fn apply_change(&self, change: &CatalogChange, names: &mut SortedNames) {
        match change {
            CatalogChange::Linked { parent, name, .. } => names.insert(&(*parent, name.clone())),
            CatalogChange::Unlinked { parent, name, .. } => {
                // The feed also reports the removal of a draft folder that was never published, and
                // another node may have that name. If the lookup fails, keep the name, which only
                // costs memory.
                let is_gone = self
                    .catalog
                    .lookup_local(*parent, name)
                    .is_err_and(|error| {
                        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                    });
                if is_gone {
                    names.remove(&(*parent, name.clone()));
                }
            }
            CatalogChange::Content(_)
            | CatalogChange::Attrs(_)
            | CatalogChange::Record { .. }
            | CatalogChange::Lock(_)
            | CatalogChange::Purged => {}
        }
    }
}
