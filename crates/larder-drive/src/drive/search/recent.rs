//! Tracks a project's most recently changed files. The list is built in memory on the first query
//! and then updated from the change feed, so it adds no cost to commits.
//!
//! Files are ordered by ctime, because uploads keep their mtime, which can be years before they
//! arrived.

use crate::events::changes_after;
use larder_core::{NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Cursor, PAGE_SIZE};
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Maximum number of tracked files, including any that are now deleted or hidden from the caller.
const MAX_TRACKED_FILES: usize = 1000;
/// Maximum number of nodes that the first query scans, which takes about a second. Larger projects
/// are not scanned, so their list contains only files modified after that query.
const MAX_SCANNED_NODES: u64 = 200_000;
/// Maximum number of change feed pages to replay before falling back to a full scan.
const MAX_CHANGE_PAGES: usize = 256;

/// A project's most recently modified files.
pub(super) struct RecentFiles {
    /// The unfiltered catalog.
    catalog: Arc<dyn Catalog>,
    tracked: Mutex<TrackedFiles>,
}

impl RecentFiles {
    /// Creates an empty list, which the first query populates.
    pub(super) fn new(catalog: Arc<dyn Catalog>) -> Arc<Self> {
        Arc::new(Self {
            catalog,
            tracked: Mutex::default(),
        })
    }

    /// Returns the files, the newest first.
    pub(super) fn ids(&self) -> Result<Vec<NodeId>> {
        let mut tracked = self.tracked.lock();
        tracked.update(&*self.catalog)?;
        Ok(tracked.by_time.iter().rev().map(|(_, id)| *id).collect())
    }
}

#[derive(Default)]
struct TrackedFiles {
    /// Current position in the change feed. `None` before the initial scan.
    cursor: Option<Cursor>,
    /// The tracked files, ordered by ctime.
    by_time: BTreeSet<(Timestamp, NodeId)>,
    ctimes: HashMap<NodeId, Timestamp>,
}

impl TrackedFiles {
    fn rescan(&mut self, catalog: &dyn Catalog) -> Result<()> {
        *self = Self::default();
        // Take the cursor before reading any file, so that no change is missed.
        let cursor = catalog.latest_cursor()?;
        if catalog.counts()?.nodes <= MAX_SCANNED_NODES {
            let mut from = NodeId::ROOT;
            while let Some(id) = catalog.first_node_from(from)? {
                stop::check()?;
                self.track(catalog, id)?;
                from = NodeId(id.0 + 1);
            }
        }
        self.cursor = Some(cursor);
        Ok(())
    }

    fn update(&mut self, catalog: &dyn Catalog) -> Result<()> {
        for _ in 0..MAX_CHANGE_PAGES {
            stop::check()?;
            let Some(cursor) = &self.cursor else {
                return self.rescan(catalog);
            };
            let Some((changes, end)) = changes_after(catalog, cursor, PAGE_SIZE)? else {
                return self.rescan(catalog);
            };
            for change in &changes {
                if let CatalogChange::Linked { node, .. }
                | CatalogChange::Content(node)
                | CatalogChange::Attrs(node) = change
                {
                    self.track(catalog, *node)?;
                }
            }
            self.cursor = Some(end);
            if changes.len() < PAGE_SIZE {
                return Ok(());
            }
        }
        self.rescan(catalog)
    }

    /// Inserts a file, or moves it to match its ctime.
    fn track(&mut self, catalog: &dyn Catalog, id: NodeId) -> Result<()> {
        if let Some(previous_ctime) = self.ctimes.remove(&id) {
            self.by_time.remove(&(previous_ctime, id));
        }
        let Some(node) = existing(catalog.node(id))?.filter(|node| node.is_file()) else {
            return Ok(());
        };
        self.ctimes.insert(id, node.ctime);
        self.by_time.insert((node.ctime, id));
        if self.by_time.len() > MAX_TRACKED_FILES
            && let Some((_, oldest)) = self.by_time.pop_first()
        {
            self.ctimes.remove(&oldest);
        }
        Ok(())
    }
}
