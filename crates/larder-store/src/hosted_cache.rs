//! A server's size-limited cache of chunks fetched from host devices.
//!
//! No file keeps these chunks alive, so garbage collection would delete them. The cache protects
//! the newest ones with leases. Each collection first releases the older half, and between
//! collections at most [`LIMIT_BYTES`] are stored.

use crate::chunks::{ChunkStore, FetchCallback, Lease, PutOutcome};
use bytes::Bytes;
use larder_core::{ChunkId, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum cache size in bytes, roughly what a household reads in a day.
const LIMIT_BYTES: u64 = 4 << 30;
/// The number of groups that the cache is divided into for eviction.
const GROUPS: u64 = 8;

/// The leased chunks fetched for all projects, oldest first.
#[derive(Default)]
pub struct HostedCache(Mutex<VecDeque<Group>>);

/// Chunks that share a lease and are released together.
struct Group {
    lease: Lease,
    bytes: u64,
}

impl HostedCache {
    /// Returns true if more may be stored before the next garbage collection.
    pub fn has_space(&self) -> bool {
        self.0.lock().iter().map(|group| group.bytes).sum::<u64>() < LIMIT_BYTES
    }

    /// Releases the older half of the chunks. Call this before garbage collection, which then
    /// deletes them.
    pub fn evict(&self) {
        let mut groups = self.0.lock();
        let count = groups.len().div_ceil(2);
        let old: Vec<Group> = groups.drain(..count).collect();
        drop(groups);
        // Dropping the groups releases their leases.
        drop(old);
    }

    /// Wraps `chunks` in a store that adds every chunk it stores to this cache.
    pub fn wrap(self: &Arc<Self>, chunks: Arc<dyn ChunkStore>) -> Arc<dyn ChunkStore> {
        Arc::new(CachedChunks {
            chunks,
            cache: self.clone(),
        })
    }

    fn protect(&self, chunks: &dyn ChunkStore, id: &ChunkId, bytes: u64) {
        let mut groups = self.0.lock();
        let needs_new_group = groups
            .back()
            .is_none_or(|group| group.bytes >= LIMIT_BYTES / GROUPS);
        if needs_new_group {
            groups.push_back(Group {
                lease: chunks.lease(),
                bytes: 0,
            });
        }
        if let Some(group) = groups.back_mut() {
            group.lease.protect(id);
            group.bytes += bytes;
        }
    }
}

/// A project's chunk store, wrapped so that fetched chunks are leased by the cache.
struct CachedChunks {
    chunks: Arc<dyn ChunkStore>,
    cache: Arc<HostedCache>,
}

impl ChunkStore for CachedChunks {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.chunks.get(id)
    }

    fn is_compressed(&self, id: &ChunkId) -> bool {
        self.chunks.is_compressed(id)
    }

    fn get_compressed(&self, id: &ChunkId) -> Result<Option<Bytes>> {
        self.chunks.get_compressed(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.chunks.try_get(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.chunks.read_ahead(ids);
    }

    fn has_offloaded(&self) -> bool {
        self.chunks.has_offloaded()
    }

    fn is_offloaded(&self, id: &ChunkId) -> bool {
        self.chunks.is_offloaded(id)
    }

    fn fetch(&self, ids: &[ChunkId], on_done: FetchCallback) -> Option<FetchCallback> {
        self.chunks.fetch(ids, on_done)
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        let outcome = self.chunks.put(lease, id, body)?;
        self.cache.protect(&*self.chunks, id, body.len() as u64);
        Ok(outcome)
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.chunks.missing(ids)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        self.chunks.lengths(ids)
    }

    fn check_index(&self) -> Result<()> {
        self.chunks.check_index()
    }

    fn check_writable(&self) -> Result<()> {
        self.chunks.check_writable()
    }

    fn sync(&self) -> Result<()> {
        self.chunks.sync()
    }

    fn lease(&self) -> Lease {
        // A reader must not wait for garbage collection, so on a full disk the chunk is simply not
        // stored. The lease for an upload part has that behavior.
        self.chunks.lease().for_upload_part()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryChunks;

    #[test]
    fn gc_deletes_the_older_half_of_fetched_chunks() {
        let store = Arc::new(MemoryChunks::default());
        let cache = Arc::new(HostedCache::default());
        let fetched = cache.wrap(store.clone());
        let ids: Vec<ChunkId> = (0..4_u8)
            .map(|number| {
                let id = ChunkId::from_body(&[number]);
                fetched
                    .put(&fetched.lease(), &id, &[number])
                    .expect("the chunk is stored");
                // Mark the group as full, so that each chunk gets a group of its own.
                if let Some(group) = cache.0.lock().back_mut() {
                    group.bytes = LIMIT_BYTES / GROUPS;
                }
                id
            })
            .collect();
        store.sweep(|_| false);
        assert_eq!(store.missing(&ids).expect("the index is readable"), []);
        cache.evict();
        store.sweep(|_| false);
        assert_eq!(
            store.missing(&ids).expect("the index lookup succeeds"),
            ids[..2]
        );
    }

    #[test]
    fn full_cache_has_no_space_until_evicted() {
        let cache = HostedCache::default();
        let chunks = MemoryChunks::default();
        assert!(cache.has_space());
        cache.protect(&chunks, &ChunkId::from_body(b"a"), LIMIT_BYTES);
        assert!(!cache.has_space());
        cache.evict();
        assert!(cache.has_space());
    }
}
