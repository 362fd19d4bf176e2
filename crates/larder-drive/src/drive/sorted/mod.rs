//! Lists folders by name, size or time, from any place on.
//!
//! The catalog has only the order of names, without places. A large folder is read into an index, and later
//! calls add the changes since then. So commits do nothing for it, and a restart forgets it. A server reads
//! the largest folders before a client asks (`ahead`), and others at the first request. Folders that are read
//! in a few milliseconds are read for each page.

mod ahead;
mod index;
mod large;
mod order;

use super::Drive;
use ahead::Ahead;
use index::{FolderIndex, IndexPage, IndexQuery, IndexSize, Storage};
use larder_core::{Error, Name, NodeId, Result, existing, stop};
use larder_store::{Catalog, DirEntry};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The longest time for which a request reads a folder, or waits for another request that reads it. A million
/// entries take half of it. After that time, the next request continues.
const READ_MAX: Duration = Duration::from_secs(10);
/// Interval at which a waiting request checks whether its client has left.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The most indexes that are kept. Each may have some files open.
const INDEXES_MAX: usize = 32;
/// The most memory for all of them, in bytes.
const MEMORY_MAX_BYTES: usize = 64 << 20;
/// The most space on the disk for all of them, in bytes: some 12 million entries. A single index may be
/// larger, as it takes a fraction of what the entries themselves take there.
const DISK_MAX_BYTES: u64 = 1 << 30;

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

impl Drive {
    /// Returns up to `limit` entries of a folder.
    ///
    /// An entry that does not change while a client reads page after page is in exactly one of them. One that
    /// gets another size, time or name meanwhile may be in none or in several, as its place changes, too.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`; `Unavailable` while a large folder is read for the first time; `NoSpace`
    /// if the disk is too full for its index; `Unsupported` on a device.
    pub fn list_sorted(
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
        let IndexPage { keys, offset, total } = page;
        let next = keys.last().filter(|_| offset + keys.len() < total).cloned();
        let mut items = Vec::with_capacity(keys.len());
        for key in &keys {
            let name = index::name_of(order.by, key)?;
            // It may have been removed a moment ago, or the rules of a device hide it.
            items.extend(existing(self.lookup(folder, &name))?.map(|node| DirEntry { name, node }));
        }
        Ok(SortedPage { items, next, offset, total })
    }

    /// Returns the number of names in a folder, or `None` if there are more than `most` and the folder was
    /// not sorted yet. The names of drafts, and those that the rules of a device hide, may be included.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors of the catalog.
    pub fn count_names(&self, folder: NodeId, most: usize) -> Result<Option<usize>> {
        let Some(catalog) = &self.own_catalog else {
            return Err(Error::unsupported("only a server counts names"));
        };
        let subject = IndexedFolder { project: Arc::downgrade(catalog), folder };
        if let Some(count) = self.sorted.count(&subject) {
            return Ok(Some(count));
        }
        let count = large::count_names(&**catalog, folder, most.saturating_add(1))?;
        Ok((count <= most).then_some(count))
    }

    /// Returns the wanted keys of a folder.
    fn index_page(
        &self,
        catalog: &dyn Catalog,
        subject: IndexedFolder,
        wanted: IndexQuery<'_>,
    ) -> Result<IndexPage> {
        let index = match self.sorted.find(&subject) {
            Some(index) => index,
            None => {
                let mut index = FolderIndex::new(subject.folder, Storage::of(&self.settings), catalog)?;
                if index.step(catalog)? {
                    return index.page(wanted);
                }
                self.sorted.add(subject, index)
            }
        };
        let until = Instant::now() + READ_MAX;
        let Some(mut locked) = lock(&index, until) else { return Err(unfinished()) };
        let is_current = locked.update(catalog, until);
        let page = is_current.and_then(|is_current| is_current.then(|| locked.page(wanted)).transpose());
        let size = locked.size();
        drop(locked);
        self.sorted.note_use(&index, size, page)?.ok_or_else(unfinished)
    }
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
    /// The one that was used last is at the end. Those that no client has used are at the beginning.
    kept: Mutex<Vec<KeptIndex>>,
    /// The projects that were opened since `ahead` looked here.
    opened: Mutex<Vec<Weak<dyn Catalog>>>,
    ahead: Mutex<Ahead>,
}

impl SortedFolders {
    /// Notes that a project is in use, so that its large folders can be sorted before a client asks.
    pub(super) fn note_opened(&self, project: &Arc<dyn Catalog>) {
        self.opened.lock().push(Arc::downgrade(project));
    }

    fn find(&self, subject: &IndexedFolder) -> Option<SharedIndex> {
        let mut all = self.kept.lock();
        let at = all.iter().position(|kept| kept.subject.is(subject))?;
        all[at..].rotate_left(1);
        all.last().map(|kept| kept.index.clone())
    }

    /// Returns the number of entries of a folder that was read, as of its last use.
    fn count(&self, subject: &IndexedFolder) -> Option<usize> {
        let all = self.kept.lock();
        let kept = all.iter().find(|kept| kept.subject.is(subject))?;
        Some(kept.size.entries).filter(|count| *count > 0)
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

    /// Adds an index that no client has asked for, if there is room. It is the first one to make room later.
    fn add_unused(&self, subject: IndexedFolder, index: FolderIndex) {
        let mut all = self.kept.lock();
        if all.len() < INDEXES_MAX && !all.iter().any(|kept| kept.subject.is(&subject)) {
            let index = Arc::new(Mutex::new(index));
            all.insert(0, KeptIndex { subject, index, size: IndexSize::default() });
        }
    }

    /// Returns the folder of a project that comes next after `folder`, by id, with its index. This does not
    /// count as a use.
    fn next(&self, project: &Weak<dyn Catalog>, folder: NodeId) -> Option<(NodeId, SharedIndex)> {
        let all = self.kept.lock();
        let own = all.iter().filter(|kept| kept.subject.project.ptr_eq(project));
        let next = own.filter(|kept| kept.subject.folder > folder).min_by_key(|kept| kept.subject.folder)?;
        Some((next.subject.folder, next.index.clone()))
    }

    /// Records the size of an index. Then drops those that were not used for the longest time, until the rest
    /// is small enough.
    fn resize(&self, index: &SharedIndex, size: IndexSize) {
        let mut all = self.kept.lock();
        if let Some(kept) = all.iter_mut().find(|kept| Arc::ptr_eq(&kept.index, index)) {
            kept.size = size;
        }
        let excess = (0..all.len()).find(|count| fits(&all[*count..])).unwrap_or_default();
        let dropped: Vec<KeptIndex> = all.drain(..excess).collect();
        // Release the lock before the indexes are dropped, because deleting their large files takes time.
        drop(all);
        drop(dropped);
    }

    /// Records the size of an index after its use, or drops the index if that failed. Returns `outcome`.
    fn note_use<T>(&self, index: &SharedIndex, size: IndexSize, outcome: Result<T>) -> Result<T> {
        if outcome.is_ok() {
            self.resize(index, size);
        } else {
            self.forget(|kept| Arc::ptr_eq(&kept.index, index));
        }
        outcome
    }

    /// Drops the indexes for which `is_meant` returns true.
    fn forget(&self, is_meant: impl Fn(&KeptIndex) -> bool) {
        let dropped: Vec<KeptIndex> = self.kept.lock().extract_if(.., |kept| is_meant(kept)).collect();
        // Without the lock, as in `resize`.
        drop(dropped);
    }
}

/// Returns true if these indexes may be kept together.
fn fits(kept: &[KeptIndex]) -> bool {
    let memory_bytes: usize = kept.iter().map(|kept| kept.size.memory_bytes).sum();
    let disk_bytes: u64 = kept.iter().map(|kept| kept.size.disk_bytes).sum();
    let is_small = memory_bytes <= MEMORY_MAX_BYTES && disk_bytes <= DISK_MAX_BYTES;
    kept.len() <= 1 || is_small && kept.len() <= INDEXES_MAX
}

#[cfg(test)]
mod tests;
