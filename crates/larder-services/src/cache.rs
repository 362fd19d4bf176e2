//! A cache for the records that determine access. Any change to access rights invalidates the whole
//! cache.

use larder_core::Result;
use parking_lot::Mutex;
use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;

/// The maximum number of entries. At this limit the cache is cleared, which costs one extra read
/// per entry.
const MAX_ENTRIES: usize = 4096;

/// Cached values, each with the [access version](crate::Records::access_version) at which it was
/// read.
pub(crate) struct Cache<K, V>(Mutex<HashMap<K, (u64, V)>>);

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    /// Returns the value for `key`, and calls `read` on a cache miss. `version` is the access
    /// version, which the caller must have read before this call. `None` is not cached, because
    /// unauthenticated requests could otherwise fill the cache with misses.
    pub(crate) fn get_or_read<Q>(
        &self,
        key: &Q,
        version: u64,
        read: impl FnOnce(&Q) -> Result<Option<V>>,
    ) -> Result<Option<V>>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        if let Some((cached_version, value)) = self.0.lock().get(key)
            && *cached_version == version
        {
            return Ok(Some(value.clone()));
        }
        let found = read(key)?;
        if let Some(value) = &found {
            let mut entries = self.0.lock();
            if entries.len() >= MAX_ENTRIES {
                entries.clear();
            }
            entries.insert(key.to_owned(), (version, value.clone()));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn value_is_cached_until_the_version_changes() {
        let cache: Cache<u8, i32> = Cache::default();
        let reads = Cell::new(0);
        let find = |version| {
            let read = |_: &u8| {
                reads.set(reads.get() + 1);
                Ok(Some(reads.get()))
            };
            cache
                .get_or_read(&7_u8, version, read)
                .expect("nothing fails")
        };
        assert_eq!(
            [find(0), find(0), find(1), find(1)],
            [Some(1), Some(1), Some(2), Some(2)]
        );
    }

    #[test]
    fn misses_are_not_cached_and_size_is_bounded() {
        let cache: Cache<u32, u32> = Cache::default();
        for key in 0..2 * MAX_ENTRIES as u32 {
            cache
                .get_or_read(&key, 0, |_| Ok(None))
                .expect("nothing fails");
        }
        assert!(cache.0.lock().is_empty());
        for key in 0..2 * MAX_ENTRIES as u32 {
            cache
                .get_or_read(&key, 0, |key| Ok(Some(*key)))
                .expect("nothing fails");
        }
        assert!(cache.0.lock().len() <= MAX_ENTRIES);
    }
}
