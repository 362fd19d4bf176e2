//! Lists folders by name, size or time, from any place on.
//!
//! The catalog has only the order of names, without places: further keys would cost every commit, for orders
//! that few clients ask for. So the first request reads a large folder into an index in memory, and later
//! ones add the changes since then. A restart forgets it. Folders that are read in a few milliseconds are
//! read for each page.

mod index;
mod orders;

use crate::Tree;
use index::{FolderIndex, IndexPage, IndexQuery, IndexSize};
use larder_core::{Error, Name, NodeId, Result, existing, stop};
use larder_store::catalog::PAGE;
use larder_store::{Catalog, DirEntry};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The longest time for which a request reads a folder, or waits for another request that reads it. A million
/// entries take half of it. After that time, the next request continues.
const READ_MAX: Duration = Duration::from_secs(10);
/// Interval at which a waiting request checks whether its client has left.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The most indexes that are kept.
const INDEXES_MAX: usize = 32;
/// The most memory for all of them, in bytes: some 2.5 million entries. A single index may be larger.
const MEMORY_MAX_BYTES: usize = 128 << 20;
/// The names that are read first to count those of a folder.
const COUNT_FIRST: usize = 32;

/// The sort key of a listing. Entries with equal keys are sorted by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// The bytes of the name.
    Name,
    /// The size in bytes; 0 for a folder.
    Size,
    /// When the content changed.
    ModifiedAt,
}

/// An order of the entries of a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SortOrder {
    /// The sort key.
    pub by: SortBy,
    /// True for the last name, the largest or the latest first.
    pub is_descending: bool,
}

/// The place in a folder at which a page begins.
#[derive(Clone, Copy, Debug)]
pub enum ListStart<'a> {
    /// The first entry.
    First,
    /// The next entry after an earlier page: its [`SortedPage::next`].
    After(&'a [u8]),
    /// The entry that has this number of others before it.
    Place(usize),
    /// The entry with this name, or the next one. Only for an order by name.
    Name(&'a Name),
}

/// Entries of a folder in a [`SortOrder`].
#[derive(Clone, Debug)]
pub struct SortedPage {
    /// The entries. There may be fewer than requested, also none, before the last page.
    pub items: Vec<DirEntry>,
    /// The start of the next page; `None` at the end.
    pub next: Option<Vec<u8>>,
    /// The number of entries before the page.
    pub offset: usize,
    /// The number of entries of the folder. It includes those that the rules of a device hide.
    pub total: usize,
}

/// Lists the folders of a project in pages, in any order.
pub struct Listing {
    tree: Tree,
    /// The catalog without the filter of rules; `None` on a device, whose catalog is a mirror.
    own_catalog: Option<Arc<dyn Catalog>>,
    sorted: Arc<SortedFolders>,
}

impl Listing {
    pub(super) fn new(tree: Tree, own_catalog: Option<Arc<dyn Catalog>>, sorted: Arc<SortedFolders>) -> Self {
        Self { tree, own_catalog, sorted }
    }

    /// Returns the same for a view of the drive, which lists only what `tree` shows.
    pub(super) fn for_view(&self, tree: Tree) -> Self {
        Self::new(tree, self.own_catalog.clone(), self.sorted.clone())
    }

    /// Returns up to `limit` entries of a folder.
    ///
    /// An entry that does not change while a client reads page after page is in exactly one of them. One that
    /// gets another size, time or name meanwhile may be in none or in several, as its place changes, too.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`; `Unavailable` while a large folder is read for the first time; `TooLarge`
    /// for more than some 10 million entries; `Unsupported` on a device.
    pub fn page(
        &self,
        folder: NodeId,
        order: SortOrder,
        start: ListStart<'_>,
        limit: usize,
    ) -> Result<SortedPage> {
        let Some(catalog) = &self.own_catalog else {
            return Err(Error::unsupported("only a server lists folders in pages"));
        };
        let subject = IndexedFolder { project: Arc::downgrade(catalog), folder };
        let page = self.index_page(&**catalog, subject, IndexQuery { order, start, limit })?;
        let IndexPage { names, last, offset, total } = page;
        let next = last.filter(|_| offset + names.len() < total);
        let mut items = Vec::with_capacity(names.len());
        for name in names {
            // It may have been removed a moment ago, or the rules of a device hide it.
            items.extend(existing(self.tree.lookup(folder, &name))?.map(|node| DirEntry { name, node }));
        }
        Ok(SortedPage { items, next, offset, total })
    }

    /// Returns the number of names in a folder, or `None` if there are more than `most` and the folder has
    /// no current index. The names of drafts, and those that the rules of a device hide, may be included.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors of the catalog.
    pub fn count_names(&self, folder: NodeId, most: usize) -> Result<Option<usize>> {
        let Some(catalog) = &self.own_catalog else {
            return Err(Error::unsupported("only a server counts names"));
        };
        let subject = IndexedFolder { project: Arc::downgrade(catalog), folder };
        if let Some(count) = self.sorted.count(&subject, &**catalog) {
            return Ok(Some(count));
        }
        let count = count_names(&**catalog, folder, most.saturating_add(1))?;
        Ok((count <= most).then_some(count))
    }

    /// Returns the number of entries in the indexes of large folders, in all projects of the server.
    pub fn sorted_entries(&self) -> usize {
        self.sorted.kept.lock().iter().map(|kept| kept.size.entries).sum()
    }

    /// Returns the wanted names of a folder.
    fn index_page(
        &self,
        catalog: &dyn Catalog,
        subject: IndexedFolder,
        wanted: IndexQuery<'_>,
    ) -> Result<IndexPage> {
        let index = match self.sorted.find(&subject) {
            Some(index) => index,
            None => {
                let mut index = FolderIndex::new(subject.folder, PAGE, catalog)?;
                if index.step(catalog)? {
                    return Ok(index.page(wanted));
                }
                self.sorted.add(subject, index)
            }
        };
        let until = Instant::now() + READ_MAX;
        let Some(mut locked) = lock(&index, until) else { return Err(unfinished()) };
        let is_current = locked.update(catalog, until);
        let page = is_current.map(|is_current| is_current.then(|| locked.page(wanted)));
        let size = locked.size();
        drop(locked);
        self.sorted.note_use(&index, size, page)?.ok_or_else(unfinished)
    }
}

/// Returns the number of names in a folder, or `most` if there are more.
fn count_names(catalog: &dyn Catalog, folder: NodeId, most: usize) -> Result<usize> {
    // No name comes before this one.
    let mut last = (folder, Name::new("\u{1}").expect("one byte is a valid name"));
    let mut count = 0;
    // Most folders are small, and a page goes on with the names of others.
    let mut limit = COUNT_FIRST;
    while count < most {
        let page = catalog.all_names(Some(&last), limit)?;
        let own = page.iter().take_while(|place| place.0 == folder).count();
        count += own;
        match page.into_iter().last() {
            Some(place) if own == limit => last = place,
            _ => break,
        }
        limit = PAGE.min(4 * limit);
    }
    Ok(count.min(most))
}

fn unfinished() -> Error {
    Error::unavailable("the folder is still being sorted")
}

/// Waits for an index that another request uses. Returns `None` at the time `until`, or if the caller was
/// stopped.
fn lock(index: &Mutex<FolderIndex>, until: Instant) -> Option<MutexGuard<'_, FolderIndex>> {
    loop {
        let locked = index.try_lock_for(CHECK_INTERVAL);
        if locked.is_some() || stop::check().is_err() || Instant::now() >= until {
            return locked;
        }
    }
}

/// The folder that an index belongs to.
struct IndexedFolder {
    /// Nodes of different projects can have the same id.
    project: Weak<dyn Catalog>,
    folder: NodeId,
}

impl IndexedFolder {
    fn is(&self, other: &Self) -> bool {
        self.folder == other.folder && self.project.ptr_eq(&other.project)
    }
}

type SharedIndex = Arc<Mutex<FolderIndex>>;

struct KeptIndex {
    subject: IndexedFolder,
    index: SharedIndex,
    /// As of its last use.
    size: IndexSize,
}

/// The indexes of large folders in all projects of a server.
#[derive(Default)]
pub(crate) struct SortedFolders {
    /// The one that was used last is at the end.
    kept: Mutex<Vec<KeptIndex>>,
}

impl SortedFolders {
    fn find(&self, subject: &IndexedFolder) -> Option<SharedIndex> {
        let mut all = self.kept.lock();
        let at = all.iter().position(|kept| kept.subject.is(subject))?;
        all[at..].rotate_left(1);
        all.last().map(|kept| kept.index.clone())
    }

    /// Returns the number of entries of a folder, if its index is current after one step.
    fn count(&self, subject: &IndexedFolder, catalog: &dyn Catalog) -> Option<usize> {
        let index = self.find(subject)?;
        let mut locked = index.try_lock()?;
        let is_current = locked.step(catalog);
        let size = locked.size();
        drop(locked);
        self.note_use(&index, size, is_current).ok()?.then_some(size.entries)
    }

    /// Adds an index, and returns it. If another request has added one meanwhile, returns that.
    fn add(&self, subject: IndexedFolder, index: FolderIndex) -> SharedIndex {
        let mut all = self.kept.lock();
        if let Some(other) = all.iter().find(|kept| kept.subject.is(&subject)) {
            return other.index.clone();
        }
        let index = Arc::new(Mutex::new(index));
        all.push(KeptIndex { subject, index: index.clone(), size: IndexSize::default() });
        index
    }

    /// Records the size of an index. Then drops those that were not used for the longest time, until the rest
    /// is small enough.
    fn resize(&self, index: &SharedIndex, size: IndexSize) {
        let mut all = self.kept.lock();
        if let Some(kept) = all.iter_mut().find(|kept| Arc::ptr_eq(&kept.index, index)) {
            kept.size = size;
        }
        let excess = (0..all.len()).find(|count| fits(&all[*count..])).unwrap_or_default();
        all.drain(..excess);
    }

    /// Records the size of an index after its use, or drops the index if that failed. Returns `outcome`.
    fn note_use<T>(&self, index: &SharedIndex, size: IndexSize, outcome: Result<T>) -> Result<T> {
        if outcome.is_ok() {
            self.resize(index, size);
        } else {
            self.kept.lock().retain(|kept| !Arc::ptr_eq(&kept.index, index));
        }
        outcome
    }
}

/// Returns true if these indexes may be kept together.
fn fits(kept: &[KeptIndex]) -> bool {
    let memory_bytes: usize = kept.iter().map(|kept| kept.size.memory_bytes).sum();
    kept.len() <= 1 || memory_bytes <= MEMORY_MAX_BYTES && kept.len() <= INDEXES_MAX
}

#[cfg(test)]
mod tests;
