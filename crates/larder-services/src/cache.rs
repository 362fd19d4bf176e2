//! Cache of access records. Any change of access invalidates it.

use larder_core::Result;
use parking_lot::Mutex;
use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;

/// The most entries. At this limit the cache is cleared, which costs one read for each entry.
const KEPT_MAX: usize = 4096;

/// Cached values, each with the [access version](crate::Records::access_version) at which it was read.
pub(crate) struct Cache<K, V>(Mutex<HashMap<K, (u64, V)>>);

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    /// Returns the value for `key`, and calls `read` on a cache miss. `version` is the access version that
    /// the caller got before this call. `None` is not cached: unauthenticated requests could fill the cache
    /// with it.
    pub(crate) fn find<Q>(
        &self,
        key: &Q,
        version: u64,
        read: impl FnOnce(&Q) -> Result<Option<V>>,
    ) -> Result<Option<V>>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        if let Some((at, value)) = self.0.lock().get(key)
            && *at == version
        {
            return Ok(Some(value.clone()));
        }
        let found = read(key)?;
        if let Some(value) = &found {
            let mut kept = self.0.lock();
            if kept.len() >= KEPT_MAX {
                kept.clear();
            }
            kept.insert(key.to_owned(), (version, value.clone()));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn an_answer_is_read_once_until_the_version_changes() {
        let cache: Cache<u8, i32> = Cache::default();
        let reads = Cell::new(0);
        let find = |version| {
            let read = |_: &u8| {
                reads.set(reads.get() + 1);
                Ok(Some(reads.get()))
            };
            cache.find(&7_u8, version, read).expect("nothing fails")
        };
        assert_eq!([find(0), find(0), find(1), find(1)], [Some(1), Some(1), Some(2), Some(2)]);
    }

    #[test]
    fn unknown_keys_take_no_memory() {
        let cache: Cache<u32, u32> = Cache::default();
        for key in 0..2 * KEPT_MAX as u32 {
            cache.find(&key, 0, |_| Ok(None)).expect("nothing fails");
        }
        assert!(cache.0.lock().is_empty());
        for key in 0..2 * KEPT_MAX as u32 {
            cache.find(&key, 0, |key| Ok(Some(*key))).expect("nothing fails");
        }
        assert!(cache.0.lock().len() <= KEPT_MAX);
    }
}
