//! Keeps slots that were read from the index. A lookup in its tables takes some microseconds, and each
//! request for a file makes several, most of them for the same folders.

use larder_core::Result;
use parking_lot::RwLock;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::Arc;

/// The maximum memory for slots, in bytes: those of some 40,000 files.
const CACHED_BYTES: u64 = 16 << 20;
/// The memory that a slot takes besides its key and itself. Source: the documentation of `quick_cache`, and
/// the overhead of two allocations.
const OVERHEAD_BYTES: usize = 128;
/// The usual memory of a slot with its key.
const USUAL_BYTES: u64 = 256;

type Slots = Cache<Vec<u8>, Vec<u8>, SlotWeight>;

/// The slots that were read since the index last changed.
pub(crate) struct SlotCache(RwLock<Arc<Slots>>);

impl SlotCache {
    pub(crate) fn new() -> Self {
        Self(RwLock::new(empty()))
    }

    /// Returns the slot of `key`, which `read` reads from the index unless it is cached. Missing slots are
    /// not cached: uploads look for each of their chunks, and most are new.
    pub(crate) fn get(
        &self,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Vec<u8>>>,
    ) -> Result<Option<Vec<u8>>> {
        // If the index changes during `read`, the slot goes into a cache that is no longer used.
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

    /// Drops all slots. Call it after each change of the index, while readers still find the changes in a
    /// memtable.
    pub(crate) fn clear(&self) {
        *self.0.write() = empty();
    }
}

fn empty() -> Arc<Slots> {
    Arc::new(Cache::with_weighter((CACHED_BYTES / USUAL_BYTES) as usize, CACHED_BYTES, SlotWeight))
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

    /// Returns what the cache returns if the index has `slot`, and whether the index was read.
    fn look(cache: &SlotCache, key: &[u8], slot: Option<u8>) -> (Option<u8>, bool) {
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
        assert_eq!(look(&cache, b"a", None), (None, true));
        assert_eq!(look(&cache, b"a", Some(1)), (Some(1), true));
        assert_eq!(look(&cache, b"a", Some(2)), (Some(1), false));
        cache.clear();
        assert_eq!(look(&cache, b"a", Some(2)), (Some(2), true));
    }

    #[test]
    fn a_slot_that_was_read_before_a_change_is_not_cached() {
        let cache = SlotCache::new();
        let read = || {
            cache.clear();
            Ok(Some(vec![1]))
        };
        assert_eq!(cache.get(b"a", read).expect("the index is readable"), Some(vec![1]));
        assert_eq!(look(&cache, b"a", Some(2)), (Some(2), true));
    }

    #[test]
    fn memory_is_bounded() {
        let cache = SlotCache::new();
        (0..200_000_u32).for_each(|key| _ = look(&cache, &key.to_be_bytes(), Some(1)));
        assert!(cache.0.read().weight() <= CACHED_BYTES);
    }
}
