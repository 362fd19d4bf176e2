//! Substring search over file and folder names. The `names` module does the matching, and also
//! finds names in deleted and hidden folders. This module filters those matches out and adds the
//! paths. `recent` lists recently modified files.

mod recent;

use crate::Tree;
use crate::names::{NameIndex, SearchMemory, is_clutter, is_trash_name};
use larder_core::{DrivePath, Location, Name, Node, NodeId, Result, existing, stop};
use recent::RecentFiles;
use std::sync::Arc;

/// The number of names that are checked together.
const BATCH_SIZE: usize = 1024;
/// Maximum number of batches to check for one page. Several may be needed, because all names in a
/// batch may turn out to be deleted or hidden.
const MAX_BATCHES: usize = 16;
/// Memory limit in bytes for the paths in one page. A path can have up to 2,048 components.
const MAX_PATH_BYTES_PER_PAGE: usize = 1 << 20;

/// A file or folder in a search result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchHit {
    /// The matching path. A file with several matching hard links appears once per link.
    pub path: DrivePath,
    /// The node.
    pub node: Node,
}

/// A page of search results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchPage {
    /// Grouped by folder, and sorted by name within each.
    pub entries: Vec<SearchHit>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Location>,
}

/// Searches the files and folders of a project.
pub struct Search {
    tree: Tree,
    names: Arc<NameIndex>,
    recent: Arc<RecentFiles>,
}

impl Search {
    /// Creates the search service for `tree`, which must show all files of the project.
    pub(super) fn new(tree: Tree, memory: Arc<SearchMemory>) -> Self {
        let names = NameIndex::new(tree.catalog().clone(), memory);
        Self {
            names,
            recent: RecentFiles::new(tree.catalog().clone()),
            tree,
        }
    }

    /// Returns a search service for a view of the drive. It shares its indexes with this one, but
    /// finds only what `tree` shows.
    pub(super) fn for_view(&self, tree: Tree) -> Self {
        Self {
            tree,
            names: self.names.clone(),
            recent: self.recent.clone(),
        }
    }

    /// Returns up to `limit` files and folders whose names contain every word of `text` in any
    /// order, starting after `after`. Matching ignores case and accents. [Clutter](is_clutter) is
    /// found only if `text` itself is such a name. A page may be short or empty even if more
    /// results follow.
    ///
    /// The first search in a project loads all names, which takes seconds for a million names.
    ///
    /// # Errors
    /// `Unsupported` on a device, or if the project has more than about 4 million names;
    /// `Unavailable` while searches in other projects are using the memory budget; catalog errors.
    pub fn by_name(
        &self,
        text: &str,
        after: Option<&Location>,
        limit: usize,
    ) -> Result<SearchPage> {
        let mut page = SearchPage {
            entries: Vec::new(),
            next: after.cloned(),
        };
        let mut paths_bytes = 0;
        let wants_clutter = is_clutter(text.as_bytes());
        // Results are grouped by folder, so each folder's path is computed only once.
        let mut folder: Option<NodeId> = None;
        let mut folder_path: Option<DrivePath> = None;

        for _ in 0..MAX_BATCHES {
            let locations = self.names.find(text, page.next.as_ref(), BATCH_SIZE)?;
            let is_end = locations.len() < BATCH_SIZE;
            for (parent, name) in locations {
                if page.entries.len() >= limit || paths_bytes >= MAX_PATH_BYTES_PER_PAGE {
                    return Ok(page);
                }
                stop::check()?;

                if folder != Some(parent) {
                    folder = Some(parent);
                    folder_path = self.path_outside_trash(parent)?;
                }
                if let Some(folder_path) = &folder_path
                    && (wants_clutter || !is_clutter(name.as_bytes()))
                    && let Some(node) = existing(self.tree.lookup(parent, &name))?
                {
                    let path = folder_path.join(name.clone());
                    paths_bytes += memory_bytes(&path);
                    page.entries.push(SearchHit { path, node });
                }
                page.next = Some((parent, name));
            }

            if is_end {
                page.next = None;
                break;
            }
        }
        Ok(page)
    }

    /// Returns up to `limit` files that recently arrived or changed, by descending ctime.
    pub fn recent(&self, limit: usize) -> Result<Vec<SearchHit>> {
        let ids = self.recent.ids()?;
        let mut hits = Vec::with_capacity(limit.min(ids.len()));
        for id in ids {
            if hits.len() == limit {
                break;
            }
            stop::check()?;
            // A file without a path is deleted or hidden from this caller.
            if let Some(node) = existing(self.tree.node(id))?
                && let Some(path) = self.path_outside_trash(id)?
                && !path
                    .names()
                    .last()
                    .is_some_and(|name| is_clutter(name.as_bytes()))
            {
                hits.push(SearchHit { path, node });
            }
        }
        Ok(hits)
    }

    /// Returns the path of a node, unless the node is deleted, hidden or in a desktop's trash.
    fn path_outside_trash(&self, id: NodeId) -> Result<Option<DrivePath>> {
        let path = existing(self.tree.path_of(id))?;
        Ok(path.filter(|path| {
            !path
                .names()
                .iter()
                .any(|name| is_trash_name(name.as_bytes()))
        }))
    }
}

/// Returns the memory that a path uses, in bytes.
fn memory_bytes(path: &DrivePath) -> usize {
    path.names()
        .iter()
        .map(|name| size_of::<Name>() + name.as_bytes().len())
        .sum()
}
