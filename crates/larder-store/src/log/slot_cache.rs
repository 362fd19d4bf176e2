//! Caches slots read from the index. An index lookup takes a few microseconds, and each file
//! request makes several, mostly for the same folders.

use larder_core::Result;
use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::Arc;

/// The cache capacity in bytes, enough for about 40,000 files.
const CAPACITY_BYTES: u64 = 16 << 20;
/// The per-entry memory overhead beyond the key and slot. Source: the documentation of
/// `quick_cache`, plus the overhead of two allocations.
const OVERHEAD_BYTES: usize = 128;
/// The typical size of an entry in bytes.
const TYPICAL_ENTRY_BYTES: u64 = 256;

type Slots = Cache<Vec<u8>, Vec<u8>, SlotWeight>;

/// The slots that were read since the index last changed.
pub(crate) struct SlotCache(RwLock<Arc<Slots>>);

impl SlotCache {
    pub(crate) fn new() -> Self {
        Self(RwLock::new(empty()))
    }

    /// Returns the slot of `key`, calling `read` on a cache miss. Absent keys are not cached,
    /// because uploads look up every chunk and most chunks are new.
    pub(crate) fn get(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Vec<u8>>>,
    ) -> Result<Option<Vec<u8>>> {
        // Take the cache before calling `read`. If the index changes during `read`, the stale slot
        // then goes into a cache that is no longer used.
        let slots = self.0.read().clone();
        if let Some(slot) = slots.get(key) {
            return Ok(Some(slot));
        }
        let slot = read()?;
        if let Some(slot) = &slot {
            slots.insert(key.to_vec(), slot.clone());
        }
        Ok(slot)
    }

    /// Empties the cache. Call this after every index write, while readers can still find the
    /// changes in a memtable.
    pub(crate) fn clear(&self) {
        *self.0.write() = empty();
    }
}

fn empty() -> Arc<Slots> {
    Arc::new(Cache::with_weighter(
        (CAPACITY_BYTES / TYPICAL_ENTRY_BYTES) as usize,
        CAPACITY_BYTES,
        SlotWeight,
    ))
}

#[derive(Clone)]
struct SlotWeight;

impl Weighter<Vec<u8>, Vec<u8>> for SlotWeight {
    fn weight(&self, key: &Vec<u8>, slot: &Vec<u8>) -> u64 {
        (OVERHEAD_BYTES + key.len() + slot.len()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Looks up `key` while the index holds `slot`. Returns the result, and whether the index was
    /// read.
    fn lookup(cache: &SlotCache, key: &[u8], slot: Option<u8>) -> (Option<u8>, bool) {
        let was_read = Cell::new(false);
        let read = || {
            was_read.set(true);
            Ok(slot.map(|byte| vec![byte; 100]))
        };
        let found = cache.get(key, read).expect("the index is readable");
        (found.map(|slot| slot[0]), was_read.get())
    }

    #[test]
    fn a_slot_is_read_once_until_the_index_changes() {
        let cache = SlotCache::new();
        assert_eq!(lookup(&cache, b"a", None), (None, true));
        assert_eq!(lookup(&cache, b"a", Some(1)), (Some(1), true));
        assert_eq!(lookup(&cache, b"a", Some(2)), (Some(1), false));
        cache.clear();
        assert_eq!(lookup(&cache, b"a", Some(2)), (Some(2), true));
    }

    #[test]
    fn read_that_races_with_a_clear_is_not_cached() {
        let cache = SlotCache::new();
        let read = || {
            cache.clear();
            Ok(Some(vec![1]))
        };
        assert_eq!(
            cache.get(b"a", read).expect("the index is readable"),
            Some(vec![1])
        );
        assert_eq!(lookup(&cache, b"a", Some(2)), (Some(2), true));
    }

    #[test]
    #[ignore = "slow; tests/run runs it"]
    fn memory_is_bounded() {
        let cache = SlotCache::new();
        (0..200_000_u32).for_each(|key| _ = lookup(&cache, &key.to_be_bytes(), Some(1)));
        assert!(cache.0.read().weight() <= CAPACITY_BYTES);
    }
}
