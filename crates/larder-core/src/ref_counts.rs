//! Reference counts by key.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;

/// A reference count per key. Keys with a count of zero are not stored.
#[derive(Debug)]
pub struct RefCounts<K>(HashMap<K, usize>);

impl<K> Default for RefCounts<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: Eq + Hash> RefCounts<K> {
    /// Increments the count of `key`.
    pub fn add(&mut self, key: K) {
        *self.0.entry(key).or_default() += 1;
    }

    /// Decrements the count of `key`. Does nothing if the count is zero.
    pub fn remove<Q: Eq + Hash + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        if let Some(count) = self.0.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.0.remove(key);
            }
        }
    }

    /// Returns the count of `key`.
    pub fn count<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.0.get(key).copied().unwrap_or(0)
    }

    /// Returns true if `key` is in use.
    pub fn contains<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.0.contains_key(key)
    }

    /// Returns true if no key is in use.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys in use, in no particular order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Resets all counts to zero.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_removed_when_its_count_reaches_zero() {
        let mut counts = RefCounts::default();
        counts.add("a".to_owned());
        counts.add("a".to_owned());
        counts.add("b".to_owned());
        counts.remove("a");
        assert!(counts.contains("a"));
        assert_eq!(counts.count("a"), 1);
        counts.remove("a");
        counts.remove("a");
        assert!(!counts.contains("a"));
        assert_eq!(counts.keys().collect::<Vec<_>>(), ["b"]);
        counts.clear();
        assert_eq!(counts.count("b"), 0);
    }
}
