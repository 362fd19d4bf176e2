//! Limits the time and memory spent on in-memory indexes, which requests build when they first need
//! them.

use larder_core::{Error, Result, stop};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Maximum time that a request spends building an index or waiting for another request to do so. A
/// million entries take about half of this. After a timeout, the next request resumes the work.
pub(crate) const INDEXING_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a waiting request checks whether its client has disconnected.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Locks an index. Returns `None` if `deadline` passes or the request is canceled.
pub(crate) fn lock_index<T>(index: &Mutex<T>, deadline: Instant) -> Option<MutexGuard<'_, T>> {
    loop {
        let locked = index.try_lock_for(CHECK_INTERVAL);
        if locked.is_some() || stop::check().is_err() || Instant::now() >= deadline {
            return locked;
        }
    }
}

/// A project's index that can be dropped and built again.
pub(crate) trait EvictableIndex {
    /// Memory limit in bytes for the indexes of this type in all projects.
    const MAX_MEMORY_BYTES: usize;

    /// Returns the memory that the index uses. Never blocks.
    fn size_bytes(&self) -> usize;

    /// Empties the index and returns the number of bytes freed, or `None` if the index is in use.
    fn evict(&self) -> Option<usize>;

    /// Returns the error for an index that alone exceeds the memory limit.
    fn too_large_error() -> Error;

    /// Returns the error for an index that does not fit while the indexes of other projects are in
    /// use.
    fn busy_error() -> Error;
}

/// Limits the total memory used by one type of index in all projects of a server. An index that is
/// in use is never evicted.
pub(crate) struct IndexMemory<I> {
    /// [`EvictableIndex::MAX_MEMORY_BYTES`], except in tests.
    max_bytes: usize,
    /// In LRU order, with the most recently used index last.
    lru: Mutex<Vec<Weak<I>>>,
}

impl<I: EvictableIndex> Default for IndexMemory<I> {
    fn default() -> Self {
        Self::new(I::MAX_MEMORY_BYTES)
    }
}

impl<I: EvictableIndex> IndexMemory<I> {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            lru: Mutex::default(),
        }
    }

    /// Marks an index as most recently used, and evicts the least recently used indexes until the
    /// rest fit.
    ///
    /// # Errors
    /// [`EvictableIndex::too_large_error`] or [`EvictableIndex::busy_error`].
    pub(crate) fn make_room(&self, current: &Arc<I>) -> Result<()> {
        let mut lru = self.lru.lock();
        let mut others: Vec<Arc<I>> = lru.iter().filter_map(Weak::upgrade).collect();
        others.retain(|index| index.size_bytes() > 0 && !Arc::ptr_eq(index, current));
        let mut size_bytes =
            current.size_bytes() + others.iter().map(|index| index.size_bytes()).sum::<usize>();

        let mut kept = Vec::new();
        for index in others {
            if size_bytes <= self.max_bytes {
                kept.push(index);
                continue;
            }
            match index.evict() {
                Some(freed_bytes) => size_bytes = size_bytes.saturating_sub(freed_bytes),
                None => kept.push(index),
            }
        }
        *lru = kept.iter().chain([current]).map(Arc::downgrade).collect();
        if size_bytes <= self.max_bytes {
            Ok(())
        } else if current.size_bytes() > self.max_bytes {
            Err(I::too_large_error())
        } else {
            Err(I::busy_error())
        }
    }
}
