//! Limits the space for chunks of held contents that a server stores.
//!
//! No file keeps such a chunk, so garbage collection would delete it. Leases protect the newest ones. Each
//! collection first gives up the older half, and until then no more than [`LIMIT_BYTES`] are stored.

use crate::chunks::{ChunkStore, Fetched, Lease, Put};
use bytes::Bytes;
use larder_core::{ChunkId, Result};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// The most bytes of such chunks: about as many as a household reads in a day.
const LIMIT_BYTES: u64 = 4 << 30;
/// The number of groups in which chunks are given up.
const GROUPS: u64 = 8;

/// The fetched chunks of all projects that are protected, the oldest first.
#[derive(Default)]
pub struct HeldCache(Mutex<VecDeque<Group>>);

/// Chunks that are given up together.
struct Group {
    lease: Lease,
    bytes: u64,
}

impl HeldCache {
    /// Returns true if more may be stored before the next garbage collection.
    pub fn has_room(&self) -> bool {
        self.0.lock().iter().map(|group| group.bytes).sum::<u64>() < LIMIT_BYTES
    }

    /// Gives up the older half of the chunks. Call it before a garbage collection, which then deletes them.
    pub fn evict(&self) {
        let mut groups = self.0.lock();
        let count = groups.len().div_ceil(2);
        let old: Vec<Group> = groups.drain(..count).collect();
        drop(groups);
        // Ends their leases.
        drop(old);
    }

    /// Returns `chunks` as a store that protects new chunks.
    pub fn over(self: &Arc<Self>, chunks: Arc<dyn ChunkStore>) -> Arc<dyn ChunkStore> {
        Arc::new(CachedChunks { chunks, cache: self.clone() })
    }

    fn protect(&self, chunks: &dyn ChunkStore, id: &ChunkId, bytes: u64) {
        let mut groups = self.0.lock();
        if groups.back().is_none_or(|group| group.bytes >= LIMIT_BYTES / GROUPS) {
            groups.push_back(Group { lease: chunks.lease(), bytes: 0 });
        }
        if let Some(group) = groups.back_mut() {
            group.lease.hold(id);
            group.bytes += bytes;
        }
    }
}

/// The chunks of a project, with protection for those that are fetched.
struct CachedChunks {
    chunks: Arc<dyn ChunkStore>,
    cache: Arc<HeldCache>,
}

impl ChunkStore for CachedChunks {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.chunks.get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.chunks.try_get(id)
    }

    fn prefetch(&self, ids: &[ChunkId]) {
        self.chunks.prefetch(ids);
    }

    fn has_evicted(&self) -> bool {
        self.chunks.has_evicted()
    }

    fn fetch(&self, ids: &[ChunkId], then: Fetched) -> Option<Fetched> {
        self.chunks.fetch(ids, then)
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<Put> {
        let put = self.chunks.put(lease, id, body)?;
        self.cache.protect(&*self.chunks, id, body.len() as u64);
        Ok(put)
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

    fn sync(&self) -> Result<()> {
        self.chunks.sync()
    }

    fn lease(&self) -> Lease {
        // On a full disk, the chunk is not stored, because its reader must not wait for garbage collection.
        self.chunks.lease().of_part()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryChunks;

    #[test]
    fn a_collection_deletes_the_older_half_of_fetched_chunks() {
        let store = Arc::new(MemoryChunks::default());
        let cache = Arc::new(HeldCache::default());
        let fetched = cache.over(store.clone());
        let ids: Vec<ChunkId> = (0..4_u8)
            .map(|number| {
                let id = ChunkId::from_body(&[number]);
                fetched.put(&fetched.lease(), &id, &[number]).expect("the chunk is stored");
                // Each chunk in a group of its own.
                if let Some(group) = cache.0.lock().back_mut() {
                    group.bytes = LIMIT_BYTES / GROUPS;
                }
                id
            })
            .collect();
        store.sweep(|_| false);
        assert_eq!(store.missing(&ids).expect("the index answers"), []);
        cache.evict();
        store.sweep(|_| false);
        assert_eq!(store.missing(&ids).expect("the index answers"), ids[..2]);
    }

    #[test]
    fn nothing_more_is_stored_in_a_full_cache() {
        let cache = HeldCache::default();
        let chunks = MemoryChunks::default();
        assert!(cache.has_room());
        cache.protect(&chunks, &ChunkId::from_body(b"a"), LIMIT_BYTES);
        assert!(!cache.has_room());
        cache.evict();
        assert!(cache.has_room());
    }
}
