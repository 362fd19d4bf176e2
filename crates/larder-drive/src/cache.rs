//! A size-bounded in-memory cache of verified chunks, including manifest pages.

use bytes::Bytes;
use larder_core::{ChunkId, MemoryBudget, Reservation, Result};
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// [`Caches::lend`] never shrinks the cache below its configured size divided by this.
const MIN_CAPACITY_DIVISOR: usize = 4;
/// Estimated memory use of a cache entry, in addition to its chunk.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

#[derive(Clone)]
pub(crate) struct ChunkWeighter;

impl Weighter<ChunkId, Bytes> for ChunkWeighter {
    fn weight(&self, _id: &ChunkId, chunk: &Bytes) -> u64 {
        chunk.len() as u64 + ENTRY_OVERHEAD_BYTES
    }
}

/// Hits and misses of the chunk cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    /// Chunks that were in the cache.
    pub hits: u64,
    /// Chunks that had to be read from the disk, or fetched.
    pub misses: u64,
}

/// The caches of a drive.
pub(crate) struct Caches {
    chunks: Cache<ChunkId, Bytes, ChunkWeighter>,
    hits: AtomicU64,
    misses: AtomicU64,
    /// The memory that can be lent. The lock keeps changes of the capacity in order.
    lendable: Mutex<MemoryBudget>,
    min_capacity_bytes: usize,
}

/// Memory borrowed from the cache. The cache grows back when the loan is dropped.
pub(crate) struct CacheLoan {
    caches: Arc<Caches>,
    reservation: Reservation,
}

impl Drop for CacheLoan {
    fn drop(&mut self) {
        // Release the whole reservation first, so that the new capacity includes it.
        self.reservation.shrink(0);
        self.caches.update_capacity();
    }
}

impl Caches {
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        let items = (chunk_bytes / larder_core::chunker::AVG_BYTES).max(64);
        let chunks = Cache::with_weighter(items, chunk_bytes as u64, ChunkWeighter);
        let min_capacity_bytes = chunk_bytes / MIN_CAPACITY_DIVISOR;
        Self {
            chunks,
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            lendable: Mutex::new(MemoryBudget::new(chunk_bytes - min_capacity_bytes)),
            min_capacity_bytes,
        }
    }

    /// Shrinks the cache by `bytes`, which the caller may allocate. Returns `None` if too little is
    /// left.
    pub(crate) fn lend(self: &Arc<Self>, bytes: usize) -> Option<CacheLoan> {
        let reservation = self.lendable.lock().try_reserve(bytes)?;
        self.update_capacity();
        Some(CacheLoan {
            caches: self.clone(),
            reservation,
        })
    }

    /// Sets the capacity to the configured size minus all loans.
    fn update_capacity(&self) {
        let lendable = self.lendable.lock();
        let capacity_bytes = self.min_capacity_bytes + lendable.free_bytes();
        self.chunks.set_capacity(capacity_bytes as u64);
    }

    pub(crate) fn counts(&self) -> CacheCounts {
        let [hits, misses] = [&self.hits, &self.misses].map(|count| count.load(Ordering::Relaxed));
        CacheCounts { hits, misses }
    }

    /// Counts a cache miss. [`Caches::peek`] does not count misses itself, because they would be
    /// counted twice: a non-blocking caller gives up after a miss, and a blocking caller then
    /// repeats the lookup.
    pub(crate) fn count_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn peek(&self, id: &ChunkId) -> Option<Bytes> {
        let chunk = self.chunks.get(id)?;
        self.hits.fetch_add(1, Ordering::Relaxed);
        Some(chunk)
    }

    pub(crate) fn insert(&self, id: &ChunkId, chunk: &Bytes) {
        self.chunks.insert(*id, chunk.clone());
    }

    /// Returns the chunk. Concurrent calls for one id share a single `load`.
    pub(crate) fn chunk(
        &self,
        id: &ChunkId,
        load: impl FnOnce() -> Result<Bytes>,
    ) -> Result<Bytes> {
        let mut is_hit = true;
        let chunk = self.chunks.get_or_insert_with(id, || {
            is_hit = false;
            load()
        });
        if is_hit {
            self.hits.fetch_add(1, Ordering::Relaxed);
        }
        chunk
    }
}
