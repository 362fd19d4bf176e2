//! The cache of verified chunks, manifest pages among them. Bounded in bytes.

use bytes::Bytes;
use larder_core::{ChunkId, Result};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Clone)]
pub(crate) struct BodyWeight;

impl Weighter<ChunkId, Bytes> for BodyWeight {
    fn weight(&self, _id: &ChunkId, body: &Bytes) -> u64 {
        body.len() as u64 + 64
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
    chunks: Cache<ChunkId, Bytes, BodyWeight>,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Caches {
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        let items = (chunk_bytes / larder_core::chunker::AVG_BYTES).max(64);
        let chunks = Cache::with_weighter(items, chunk_bytes as u64, BodyWeight);
        Self { chunks, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    pub(crate) fn counts(&self) -> CacheCounts {
        let [hits, misses] = [&self.hits, &self.misses].map(|count| count.load(Ordering::Relaxed));
        CacheCounts { hits, misses }
    }

    /// Counts a chunk that had to be read elsewhere. Not part of [`Caches::peek`], because a caller that may
    /// not wait gives up, and another one then looks again.
    pub(crate) fn count_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn peek(&self, id: &ChunkId) -> Option<Bytes> {
        self.chunks.get(id).inspect(|_| _ = self.hits.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn insert(&self, id: &ChunkId, body: &Bytes) {
        self.chunks.insert(*id, body.clone());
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
