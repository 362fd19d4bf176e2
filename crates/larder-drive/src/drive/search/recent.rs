//! The files of a project that changed last. They are in memory from the first question on, and then follow
//! the change feed, so commits do nothing for them.

use crate::events::changes_after;
use larder_core::{NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{Cursor, PAGE};
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The most files that are kept. Some may be deleted since, or hidden from the caller.
const KEPT_MAX: usize = 1000;
/// The most nodes that the first question reads, which takes about a second. In a larger project, the list
/// has only what changed since then.
const READ_MAX: u64 = 200_000;
/// The most pages of changes that are followed. Beyond it, all files are read again.
const CHANGE_PAGES_MAX: usize = 256;

/// The files of a project that changed last.
pub(super) struct RecentFiles {
    /// With all files of the project.
    catalog: Arc<dyn Catalog>,
    known: Mutex<KnownFiles>,
}

impl RecentFiles {
    /// Creates the list for the project with this catalog. The first question reads it.
    pub(super) fn new(catalog: Arc<dyn Catalog>) -> Arc<Self> {
        Arc::new(Self { catalog, known: Mutex::default() })
    }

    /// Returns the files, the newest first.
    pub(super) fn ids(&self) -> Result<Vec<NodeId>> {
        let mut known = self.known.lock();
        known.update(&*self.catalog)?;
        Ok(known.by_time.iter().rev().map(|(_, id)| *id).collect())
    }
}

#[derive(Default)]
struct KnownFiles {
    /// The position up to which the change feed was followed; `None` before the files are read.
    followed: Option<Cursor>,
    /// By the time of their last change.
    by_time: BTreeSet<(Timestamp, NodeId)>,
    times: HashMap<NodeId, Timestamp>,
}

impl KnownFiles {
    fn read_all(&mut self, catalog: &dyn Catalog) -> Result<()> {
        *self = Self::default();
        // Before the first file, so that no change is missed.
        let followed = catalog.now()?;
        if catalog.counts()?.nodes <= READ_MAX {
            let mut from = NodeId::ROOT;
            while let Some(id) = catalog.first_node_from(from)? {
                stop::check()?;
                self.note(catalog, id)?;
                from = NodeId(id.0 + 1);
            }
        }
        self.followed = Some(followed);
        Ok(())
    }

    fn update(&mut self, catalog: &dyn Catalog) -> Result<()> {
        for _ in 0..CHANGE_PAGES_MAX {
            stop::check()?;
            let Some(followed) = &self.followed else { return self.read_all(catalog) };
            let Some((changes, end)) = changes_after(catalog, followed, PAGE)? else {
                return self.read_all(catalog);
            };
            for change in &changes {
                if let CatalogChange::Named { node, .. } | CatalogChange::Content(node) = change {
                    self.note(catalog, *node)?;
                }
            }
            self.followed = Some(end);
            if changes.len() < PAGE {
                return Ok(());
            }
        }
        self.read_all(catalog)
    }

    /// Puts a file at its place in the list.
    fn note(&mut self, catalog: &dyn Catalog, id: NodeId) -> Result<()> {
        if let Some(before) = self.times.remove(&id) {
            self.by_time.remove(&(before, id));
        }
        let Some(node) = existing(catalog.node(id))?.filter(|node| node.is_file()) else { return Ok(()) };
        self.times.insert(id, node.mtime);
        self.by_time.insert((node.mtime, id));
        if self.by_time.len() > KEPT_MAX
            && let Some((_, oldest)) = self.by_time.pop_first()
        {
            self.times.remove(&oldest);
        }
        Ok(())
    }
}
