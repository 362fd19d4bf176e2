//! A map of token buckets. A full bucket allows a burst, and an empty one refills over time.
//!
//! This module does no I/O, and takes the time as an argument.

use larder_policy::Tick;
use larder_policy::token_bucket::{Allowance, TokenBucket};
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// Maximum number of buckets. Beyond it the fullest are dropped, because they carry the least
/// information.
const MAX_BUCKETS: usize = 20_000;

pub(crate) trait BucketKey: Clone + Eq + Hash {
    /// Returns the size and refill rate of this key's bucket.
    fn allowance(&self) -> Allowance;
}

/// Buckets by key. A key without a stored bucket is treated as having a full one.
pub(crate) struct Buckets<K>(HashMap<K, TokenBucket>);

impl<K> Default for Buckets<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: BucketKey> Buckets<K> {
    /// Takes one token from each key's bucket.
    ///
    /// # Errors
    /// If any bucket is empty, takes nothing and returns the time until all of them have a token.
    pub(crate) fn take(&mut self, keys: &[K], now: Tick) -> Result<(), Duration> {
        // Charge copies, which are stored only if every bucket has a token.
        let mut charged = Vec::with_capacity(keys.len());
        let mut ready_at = now;
        for key in keys {
            let mut bucket = match self.0.get(key) {
                Some(bucket) => *bucket,
                None => TokenBucket::full(key.allowance()),
            };
            match bucket.take(1, now) {
                Ok(()) => charged.push((key.clone(), bucket)),
                Err(at) => ready_at = ready_at.max(at),
            }
        }
        if ready_at > now {
            return Err(ready_at.since(now));
        }

        self.0.extend(charged);
        self.evict_fullest(now);
        Ok(())
    }

    /// Takes a token, or reserves the next one if the bucket is empty. Returns the time until the
    /// token is available.
    ///
    /// # Errors
    /// If the wait would exceed `max_wait`, takes nothing and returns the wait.
    pub(crate) fn reserve(
        &mut self,
        key: K,
        now: Tick,
        max_wait: Duration,
    ) -> Result<Duration, Duration> {
        // Look the key up only once, because this runs for every file request while holding a
        // shared lock.
        let bucket = self
            .0
            .entry(key)
            .or_insert_with_key(|key| TokenBucket::full(key.allowance()));

        let mut wait = Duration::ZERO;
        if let Err(ready_at) = bucket.take(1, now) {
            wait = ready_at.since(now);
            if wait > max_wait {
                return Err(wait);
            }
            bucket.take(1, ready_at).expect("a token is ready by then");
        }

        self.evict_fullest(now);
        Ok(wait)
    }

    /// Returns a token to the bucket of each key.
    pub(crate) fn refund(&mut self, keys: Vec<K>, now: Tick) {
        for key in keys {
            if let Some(bucket) = self.0.get_mut(&key) {
                bucket.refund(now);
            }
        }
    }

    /// If there are too many buckets, drops a quarter of them, so that sorting is rarely needed.
    fn evict_fullest(&mut self, now: Tick) {
        if self.0.len() <= MAX_BUCKETS {
            return;
        }

        let mut missing: Vec<(f64, K)> = self
            .0
            .iter()
            .map(|(key, bucket)| (bucket.missing_tokens(now), key.clone()))
            .collect();
        missing.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        for (_, key) in missing.into_iter().take(MAX_BUCKETS / 4) {
            self.0.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl BucketKey for u32 {
        fn allowance(&self) -> Allowance {
            Allowance {
                burst: 2,
                period: Duration::from_secs(2),
            }
        }
    }

    #[test]
    fn reservations_queue_up() {
        let mut buckets: Buckets<u32> = Buckets::default();
        let max_wait = Duration::from_secs(4);
        let mut reserve = |now| buckets.reserve(7, now, max_wait).map(|wait| wait.as_secs());
        let waits = [0; 4].map(|_| reserve(Tick(0)));
        assert_eq!(waits, [Ok(0), Ok(0), Ok(2), Ok(4)]);
        assert_eq!(reserve(Tick(0)), Err(Duration::from_secs(6)));
        assert_eq!(reserve(Tick(0).after(max_wait)), Ok(2));
    }

    #[test]
    fn bucket_refills_over_time() {
        let mut buckets: Buckets<u32> = Buckets::default();
        let taken = (0..9)
            .filter(|_| buckets.take(&[7], Tick(0)).is_ok())
            .count();
        assert_eq!(taken, 2);
        assert_eq!(buckets.take(&[7, 8], Tick(0)), Err(Duration::from_secs(2)));
        let later = Tick(0).after(Duration::from_secs(2));
        assert_eq!(
            buckets.take(&[7, 8], later),
            Ok(()),
            "the rejected attempt took nothing"
        );
        buckets.refund(vec![7, 8, 8, 8], later);
        assert_eq!(
            (0..9).filter(|_| buckets.take(&[8], later).is_ok()).count(),
            2,
            "refunds are capped at the burst size"
        );
    }

    #[test]
    fn memory_is_bounded() {
        let mut buckets: Buckets<u32> = Buckets::default();
        for key in 0..3 * MAX_BUCKETS as u32 {
            buckets
                .take(&[key], Tick(key.into()))
                .expect("the bucket is full");
        }
        assert!(buckets.0.len() <= MAX_BUCKETS);
    }
}
