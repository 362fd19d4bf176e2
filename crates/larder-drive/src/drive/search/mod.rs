//! Finds files and folders by a part of their name. `names` finds the names, also in deleted and hidden
//! folders. This module leaves those out, and adds the paths. `recent` finds what changed last.

mod recent;

use crate::Tree;
use crate::names::{NameMemory, SearchableNames};
use larder_core::{DrivePath, Location, Name, Node, NodeId, Result, existing, stop};
use recent::RecentFiles;
use std::sync::Arc;

/// The number of names that are checked together.
const NAMES_AT_ONCE: usize = 1024;
/// The most such batches for a page. Names in deleted folders and hidden ones may leave nothing of them.
const BATCHES_MAX: usize = 16;
/// The most memory for the paths of a page, in bytes. A single path can have 2,048 names.
const PATHS_BYTES: usize = 1 << 20;

/// A file or folder whose name contains a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundEntry {
    /// The path with this name. A file with several such names is found several times.
    pub path: DrivePath,
    /// The node.
    pub node: Node,
}

/// A page of files and folders whose names contain a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundPage {
    /// Grouped by folder, and sorted by name within each.
    pub entries: Vec<FoundEntry>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Location>,
}

/// Searches the files and folders of a project.
pub struct Search {
    tree: Tree,
    names: Arc<SearchableNames>,
    recent: Arc<RecentFiles>,
}

impl Search {
    /// Creates the search in a tree that shows all files of the project.
    pub(super) fn new(tree: Tree, memory: Arc<NameMemory>) -> Self {
        let names = SearchableNames::new(tree.catalog().clone(), memory);
        Self { names, recent: RecentFiles::new(tree.catalog().clone()), tree }
    }

    /// Returns the same search for a view of the drive, which finds only what `tree` shows.
    pub(super) fn for_view(&self, tree: Tree) -> Self {
        Self { tree, names: self.names.clone(), recent: self.recent.clone() }
    }

    /// Returns up to `limit` files and folders whose names contain `text`, after the name `after`. Case and
    /// accents make no difference. A page may be short, or empty, also before the end.
    ///
    /// The first search in a project reads all names, which takes seconds for a million.
    ///
    /// # Errors
    /// `Unsupported` on a device, and for a project with more than some 4 million names; `Unavailable` while
    /// searches in other projects need the memory; errors of the catalog.
    pub fn by_name(&self, text: &str, after: Option<&Location>, limit: usize) -> Result<FoundPage> {
        let mut page = FoundPage { entries: Vec::new(), next: after.cloned() };
        let mut paths_bytes = 0;
        // The names of a folder follow each other, so its path is needed once.
        let mut folder: Option<NodeId> = None;
        let mut above: Option<DrivePath> = None;
        for _ in 0..BATCHES_MAX {
            let places = self.names.find(text, page.next.as_ref(), NAMES_AT_ONCE)?;
            let is_end = places.len() < NAMES_AT_ONCE;
            for place in places {
                if page.entries.len() >= limit || paths_bytes >= PATHS_BYTES {
                    return Ok(page);
                }
                stop::check()?;
                if folder != Some(place.0) {
                    folder = Some(place.0);
                    above = existing(self.tree.path_of(place.0))?;
                }
                if let Some(above) = &above
                    && let Some(node) = existing(self.tree.lookup(place.0, &place.1))?
                {
                    let path = above.join(place.1.clone());
                    paths_bytes += size_bytes(&path);
                    page.entries.push(FoundEntry { path, node });
                }
                page.next = Some(place);
            }
            if is_end {
                page.next = None;
                break;
            }
        }
        Ok(page)
    }

    /// Returns up to `limit` files that changed last, the newest first.
    pub fn recent(&self, limit: usize) -> Result<Vec<FoundEntry>> {
        let ids = self.recent.ids()?;
        let mut found = Vec::with_capacity(limit.min(ids.len()));
        for id in ids {
            if found.len() == limit {
                break;
            }
            stop::check()?;
            // Without a path, it is deleted, or hidden from this caller.
            if let Some(node) = existing(self.tree.node(id))?
                && let Some(path) = existing(self.tree.path_of(id))?
            {
                found.push(FoundEntry { path, node });
            }
        }
        Ok(found)
    }
}

/// Returns the memory of a path, in bytes.
fn size_bytes(path: &DrivePath) -> usize {
    path.names().iter().map(|name| size_of::<Name>() + name.as_bytes().len()).sum()
}
