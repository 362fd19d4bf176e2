//! Lists folders by name, size or time, starting at any offset. These listings are meant for
//! people: folders come first, names are in natural order, and [clutter](is_clutter) and desktop
//! trashes are omitted.
//!
//! The catalog orders entries only by name and does not support offsets. Additional keys would slow
//! down every commit for the sake of a few clients. Instead, the first request loads a large folder
//! into an in-memory index, and later requests apply the changes made since. Indexes are not
//! persisted. Folders that can be read in a few milliseconds are simply reread for each page.

mod entries;
mod index;
mod natural;

use super::hidden_files::HiddenFiles;
use crate::indexing::{INDEXING_TIMEOUT, lock_index};
use crate::names::is_clutter;
use crate::{Media, MonthCounts, Tree};
use entries::{SortedEntries, sort_values};
use index::{FolderIndex, IndexPage, IndexQuery, IndexSize};
use larder_core::{Error, Name, NodeId, Result, existing};
use larder_store::catalog::PAGE_SIZE;
use larder_store::{Catalog, DirEntry};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// Maximum number of cached indexes.
const MAX_INDEXES: usize = 32;
/// Memory limit in bytes for all cached indexes (about 2 million entries). A single index may
/// exceed it.
const MAX_MEMORY_BYTES: usize = 128 << 20;
/// Initial page size when counting a folder's names.
const INITIAL_COUNT_PAGE: usize = 32;

/// The sort key of a listing. Entries with equal keys are sorted by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// The name, ignoring case and accents, and comparing numbers by their value.
    Name,
    /// The size in bytes; 0 for a folder.
    Size,
    /// When the content changed.
    ModifiedAt,
    /// When a photo or video was taken. Other entries sort by when they changed.
    TakenAt,
}

/// An order of the entries of a folder. Folders precede files in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortOrder {
    /// The sort key.
    pub by: SortBy,
    /// True to list the last name, largest size or newest time first.
    pub is_descending: bool,
}

/// Where a page starts.
#[derive(Clone, Copy, Debug)]
pub enum ListStart<'a> {
    /// The first entry.
    First,
    /// Continues after an earlier page, given its [`SortedPage::next`] cursor.
    After(&'a [u8]),
    /// The entry at this zero-based offset.
    Offset(usize),
    /// The entry with this name, or else the first entry whose name starts with it (ignoring case
    /// and accents), or else the file that would follow it. Only valid when sorting by name.
    Name(&'a Name),
}

/// Entries of a folder in a [`SortOrder`].
#[derive(Clone, Debug)]
pub struct SortedPage {
    /// The entries. A page may be short or empty even if it is not the last page.
    pub items: Vec<DirEntry>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Vec<u8>>,
    /// The number of entries before the page.
    pub offset: usize,
    /// The number of entries in the folder, including entries that a device's rules hide.
    pub total: usize,
    /// The number of files in the folder by month. Only set for [`SortBy::TakenAt`].
    pub months: Option<MonthCounts>,
}

/// Lists the folders of a project in pages, in any order.
pub struct Listing {
    tree: Tree,
    /// The catalog, not filtered by any device's rules. `None` on a device, whose catalog is a
    /// mirror.
    server_catalog: Option<Arc<dyn Catalog>>,
    index_cache: Arc<FolderIndexCache>,
    media: Arc<Media>,
    /// The files that `tree` hides individually, if any.
    hidden: Option<Arc<dyn HiddenFiles>>,
}

impl Listing {
    pub(super) fn new(
        tree: Tree,
        server_catalog: Option<Arc<dyn Catalog>>,
        index_cache: Arc<FolderIndexCache>,
        media: &Arc<Media>,
    ) -> Self {
        Self {
            tree,
            server_catalog,
            index_cache,
            media: media.clone(),
            hidden: None,
        }
    }

    /// Returns a listing for a view of the drive, which lists only what `tree` shows.
    pub(super) fn for_view(&self, tree: Tree) -> Self {
        Self {
            tree,
            server_catalog: self.server_catalog.clone(),
            index_cache: self.index_cache.clone(),
            media: self.media.clone(),
            hidden: self.hidden.clone(),
        }
    }

    /// Returns a listing whose totals and offsets do not count the files that `hidden` hides.
    pub(super) fn hiding(self, hidden: Arc<dyn HiddenFiles>) -> Self {
        Self {
            hidden: Some(hidden),
            ..self
        }
    }

    /// Returns up to `limit` entries of a folder.
    ///
    /// When a client pages through a folder, each unchanged entry appears exactly once. An entry
    /// whose size, time or name changes in the meantime moves in the sort order, so it may be
    /// missed or repeated.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`; `Unavailable` while a large folder is still being indexed;
    /// `TooLarge` above 7 to 10 million entries; `Unsupported` on a device.
    pub fn page(
        &self,
        folder: NodeId,
        order: SortOrder,
        start: ListStart<'_>,
        limit: usize,
    ) -> Result<SortedPage> {
        let Some(catalog) = &self.server_catalog else {
            return Err(Error::unsupported(
                "only a server supports paginated listings",
            ));
        };

        // All views share the indexes, which therefore include hidden files.
        if let Some(hidden) = &self.hidden
            && hidden.may_hide_in(folder)?
        {
            let visible = self.tree.entries(folder).collect::<Result<Vec<_>>>()?;
            return self.page_of(&visible, order, start, limit);
        }

        let has_dates_taken = order.by == SortBy::TakenAt;
        let key = IndexedFolder {
            project: Arc::downgrade(catalog),
            folder,
            has_dates_taken,
        };
        let query = IndexQuery {
            order,
            start,
            limit,
        };
        let page = self.index_page(&**catalog, key, query)?;

        let mut items = Vec::with_capacity(page.names.len());
        for name in page.names {
            // The entry may have been removed a moment ago, or be hidden by a device's rules.
            if let Some(node) = existing(self.tree.lookup(folder, &name))? {
                items.push(DirEntry { name, node });
            }
        }
        Ok(SortedPage {
            items,
            next: page.next,
            offset: page.offset,
            total: page.total,
            months: page.months,
        })
    }

    /// Like [`Listing::page`], but for entries that the caller has read, for example from the
    /// history.
    pub fn page_of(
        &self,
        all: &[DirEntry],
        order: SortOrder,
        start: ListStart<'_>,
        limit: usize,
    ) -> Result<SortedPage> {
        if order.by == SortBy::TakenAt {
            self.media
                .read_missing(all.iter().map(|entry| &entry.node))?;
        }

        let mut sorted = SortedEntries::default();
        let mut by_name = HashMap::new();
        for entry in all {
            let mut node = entry.node.clone();
            if order.by == SortBy::TakenAt {
                node.mtime = self.media.date(&node)?;
            }
            if let Some(values) = sort_values(&entry.name, &node) {
                sorted.push(&entry.name, values);
                by_name.insert(&entry.name, entry);
            }
        }
        sorted.sort();

        let query = IndexQuery {
            order,
            start,
            limit,
        };
        let page = query.run(&sorted);
        let items = page.names.iter().map(|name| by_name[name].clone());
        Ok(SortedPage {
            items: items.collect(),
            next: page.next,
            offset: page.offset,
            total: page.total,
            months: page.months,
        })
    }

    /// Returns the number of names in a folder, or `None` if there are more than `max` and the
    /// folder has no current index. The names of drafts, and names that a device's rules hide, may
    /// be included.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors of the catalog.
    pub fn count_names(&self, folder: NodeId, max: usize) -> Result<Option<usize>> {
        let Some(catalog) = &self.server_catalog else {
            return Err(Error::unsupported("only a server can count names"));
        };
        let key = IndexedFolder {
            project: Arc::downgrade(catalog),
            folder,
            has_dates_taken: false,
        };
        if let Some(count) = self.index_cache.count(&key, &**catalog) {
            return Ok(Some(count));
        }
        count_names(&**catalog, folder, max)
    }

    /// Returns the number of entries in the indexes of large folders, in all projects of the
    /// server.
    pub fn indexed_entries(&self) -> usize {
        self.index_cache
            .cached
            .lock()
            .iter()
            .map(|cached| cached.size.entries)
            .sum()
    }

    /// Returns the requested page of a folder's names.
    fn index_page(
        &self,
        catalog: &dyn Catalog,
        key: IndexedFolder,
        query: IndexQuery<'_>,
    ) -> Result<IndexPage> {
        let index = match self.index_cache.find(&key) {
            Some(index) => index,
            None => {
                let mut index = FolderIndex::new(key.folder, PAGE_SIZE, catalog)?;
                if key.has_dates_taken {
                    index.media = Arc::downgrade(&self.media);
                }
                // A folder that one step reads completely is too small to be worth caching.
                let is_complete = index.step(catalog)?;
                if is_complete {
                    return Ok(index.page(query));
                }
                self.index_cache.add(key, index)
            }
        };

        let deadline = Instant::now() + INDEXING_TIMEOUT;
        let Some(mut locked) = lock_index(&index, deadline) else {
            return Err(still_sorting_error());
        };
        let page = match locked.update(catalog, deadline) {
            Ok(true) => Ok(Some(locked.page(query))),
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        };
        let size = locked.size();
        drop(locked);

        self.index_cache
            .record_use(&index, size, page)?
            .ok_or_else(still_sorting_error)
    }
}

/// Returns the number of names in a folder without its clutter, or `None` if it has more than `max`
/// names.
fn count_names(catalog: &dyn Catalog, folder: NodeId, max: usize) -> Result<Option<usize>> {
    // This name sorts before all others.
    let mut last = (
        folder,
        Name::new("\u{1}").expect("one byte is a valid name"),
    );
    let mut count = 0;
    let mut clutter = 0;

    // Start with a small page, because most folders are small and the rest of the page would be
    // filled with the names of other folders.
    let mut limit = INITIAL_COUNT_PAGE;
    while count <= max {
        let page = catalog.all_names(Some(&last), limit)?;
        let count_in_folder = page
            .iter()
            .take_while(|(parent, _)| *parent == folder)
            .count();
        count += count_in_folder;
        clutter += page[..count_in_folder]
            .iter()
            .filter(|(_, name)| is_clutter(name.as_bytes()))
            .count();

        match page.into_iter().last() {
            Some(location) if count_in_folder == limit => last = location,
            _ => break,
        }
        limit = PAGE_SIZE.min(4 * limit);
    }
    Ok((count <= max).then_some(count - clutter))
}

fn still_sorting_error() -> Error {
    Error::unavailable("the folder is still being sorted")
}

/// The folder that an index belongs to.
struct IndexedFolder {
    /// Identifies the project, because nodes of different projects can have the same id.
    project: Weak<dyn Catalog>,
    folder: NodeId,
    /// Dates taken have their own index, so that other listings never wait for files to be read.
    has_dates_taken: bool,
}

impl IndexedFolder {
    fn is_same(&self, other: &Self) -> bool {
        self.folder == other.folder
            && self.has_dates_taken == other.has_dates_taken
            && self.project.ptr_eq(&other.project)
    }
}

type SharedIndex = Arc<Mutex<FolderIndex>>;

struct CachedIndex {
    key: IndexedFolder,
    index: SharedIndex,
    /// The size of the index when it was last used.
    size: IndexSize,
}

/// The indexes of large folders in all projects of a server.
#[derive(Default)]
pub(crate) struct FolderIndexCache {
    /// In LRU order, with the most recently used index last.
    cached: Mutex<Vec<CachedIndex>>,
}

impl FolderIndexCache {
    /// Returns a cached index, and marks it as the most recently used.
    fn find(&self, key: &IndexedFolder) -> Option<SharedIndex> {
        let mut indexes = self.cached.lock();
        let position = indexes.iter().position(|cached| cached.key.is_same(key))?;
        indexes[position..].rotate_left(1);
        indexes.last().map(|cached| cached.index.clone())
    }

    /// Returns the number of entries in a folder, if it has a cached index that a single step
    /// brings up to date.
    fn count(&self, key: &IndexedFolder, catalog: &dyn Catalog) -> Option<usize> {
        let index = self.find(key)?;
        let mut locked = index.try_lock()?;
        let outcome = locked.step(catalog);
        let size = locked.size();
        drop(locked);
        let is_current = self.record_use(&index, size, outcome).ok()?;
        is_current.then_some(size.entries)
    }

    /// Adds an index, and returns it. If another request has added one meanwhile, returns that.
    fn add(&self, key: IndexedFolder, index: FolderIndex) -> SharedIndex {
        let mut indexes = self.cached.lock();
        if let Some(other) = indexes.iter().find(|cached| cached.key.is_same(&key)) {
            return other.index.clone();
        }
        let index = Arc::new(Mutex::new(index));
        indexes.push(CachedIndex {
            key,
            index: index.clone(),
            size: IndexSize::default(),
        });
        index
    }

    /// Updates the recorded size of an index, then evicts the least recently used indexes until the
    /// rest fit.
    fn resize(&self, index: &SharedIndex, size: IndexSize) {
        let mut indexes = self.cached.lock();
        if let Some(cached) = indexes
            .iter_mut()
            .find(|cached| Arc::ptr_eq(&cached.index, index))
        {
            cached.size = size;
        }
        while !fits(&indexes) {
            indexes.remove(0);
        }
    }

    /// Records the size of an index after its use, or drops the index if `outcome` is an error.
    /// Returns `outcome`.
    fn record_use<T>(&self, index: &SharedIndex, size: IndexSize, outcome: Result<T>) -> Result<T> {
        if outcome.is_ok() {
            self.resize(index, size);
        } else {
            self.cached
                .lock()
                .retain(|cached| !Arc::ptr_eq(&cached.index, index));
        }
        outcome
    }
}

/// Returns true if these indexes fit within the cache limits.
fn fits(cached: &[CachedIndex]) -> bool {
    let memory_bytes: usize = cached.iter().map(|cached| cached.size.memory_bytes).sum();
    cached.len() <= 1 || (memory_bytes <= MAX_MEMORY_BYTES && cached.len() <= MAX_INDEXES)
}

#[cfg(test)]
mod tests;
