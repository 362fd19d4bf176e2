//! A size-bounded in-memory cache of verified chunks, including manifest pages.

use bytes::Bytes;
use larder_core::{ChunkId, Result};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone)]
pub(crate) struct ChunkWeighter;

impl Weighter<ChunkId, Bytes> for ChunkWeighter {
    fn weight(&self, _id: &ChunkId, chunk: &Bytes) -> u64 {
        chunk.len() as u64 + 64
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
}

impl Caches {
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        let items = (chunk_bytes / larder_core::chunker::AVG_BYTES).max(64);
        let chunks = Cache::with_weighter(items, chunk_bytes as u64, ChunkWeighter);
        Self { chunks, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    pub(crate) fn counts(&self) -> CacheCounts {
        let [hits, misses] = [&self.hits, &self.misses].map(|count| count.load(Ordering::Relaxed));
        CacheCounts { hits, misses }
    }

    /// Counts a cache miss. [`Caches::peek`] does not count misses itself, because they would be counted
    /// twice: a non-blocking caller gives up after a miss, and a blocking caller then repeats the lookup.
    pub(crate) fn count_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn peek(&self, id: &ChunkId) -> Option<Bytes> {
        self.chunks.get(id).inspect(|_| _ = self.hits.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn insert(&self, id: &ChunkId, chunk: &Bytes) {
        self.chunks.insert(*id, chunk.clone());
    }

    /// Returns the chunk. Concurrent calls for one id share a single `load`.
    pub(crate) fn chunk(&self, id: &ChunkId, load: impl FnOnce() -> Result<Bytes>) -> Result<Bytes> {
        let mut is_hit = true;
        let chunk = self.chunks.get_or_insert_with(id, || {
            is_hit = false;
            load()
        });
        self.hits.fetch_add(u64::from(is_hit), Ordering::Relaxed);
        chunk
    }
}
