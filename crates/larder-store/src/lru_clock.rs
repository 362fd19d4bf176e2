//! Approximate LRU order of chunks, for eviction.

use larder_core::ChunkId;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The number of chunks whose last use is remembered: 64 GiB of chunks of average size, in 8 MB of
/// memory. All other chunks count as older.
const MAX_TRACKED: usize = 1 << 18;

/// The last use of each chunk, keyed by the first eight bytes of its id. Time is a counter of uses.
#[derive(Default)]
pub struct LruClock(Mutex<Uses>);

#[derive(Default)]
struct Uses {
    now: u64,
    /// The newer generation.
    young: HashMap<u64, u64>,
    /// The older generation, discarded when the newer one is full.
    old: HashMap<u64, u64>,
}

impl LruClock {
    /// Records a use of `id`. Readers call this before they look up the chunk, so that eviction
    /// spares it.
    pub fn touch(&self, id: &ChunkId) {
        let uses = &mut *self.0.lock();
        uses.now += 1;
        uses.young.insert(id.prefix(), uses.now);
        if uses.young.len() >= MAX_TRACKED / 2 {
            uses.old = std::mem::take(&mut uses.young);
        }
    }

    /// Returns the time of the last use of `id`, or 0 if it is not remembered.
    pub fn last_use(&self, id: &ChunkId) -> u64 {
        let uses = self.0.lock();
        let prefix = id.prefix();
        uses.young
            .get(&prefix)
            .or_else(|| uses.old.get(&prefix))
            .copied()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_recent_uses_in_bounded_memory() {
        let lru = LruClock::default();
        let id = |i: u64| ChunkId::from_body(&i.to_le_bytes());
        (0..MAX_TRACKED as u64).for_each(|i| lru.touch(&id(i)));
        let last = lru.last_use(&id(MAX_TRACKED as u64 - 1));
        lru.touch(&id(MAX_TRACKED as u64 - 2));
        assert!(lru.last_use(&id(MAX_TRACKED as u64 - 2)) > last);
        assert_eq!(lru.last_use(&id(1)), 0, "old uses are forgotten");
        let uses = lru.0.lock();
        assert!(uses.young.len() + uses.old.len() <= MAX_TRACKED);
    }
}
