//! A map of token buckets. A full bucket allows a burst, and an empty one refills over time.
//!
//! This module does no I/O, and takes the time as an argument.

use larder_policy::Tick;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// Maximum number of buckets. Beyond it the fullest are dropped, because they carry the least
/// information.
const MAX_BUCKETS: usize = 20_000;

/// The size of a bucket, and how fast it fills.
#[derive(Clone, Copy)]
pub(crate) struct Allowance {
    /// Tokens in a full bucket.
    pub burst: f64,
    /// The refill rate, in tokens per second.
    pub per_s: f64,
}

pub(crate) trait BucketKey: Clone + Eq + Hash {
    /// Returns the size and refill rate of this key's bucket.
    fn allowance(&self) -> Allowance;
}

struct Bucket {
    tokens: f64,
    updated_at: Tick,
}

impl Bucket {
    /// Returns the number of tokens in the bucket at `now`, including those refilled since the last
    /// update.
    fn tokens_at(&self, now: Tick, allowance: Allowance) -> f64 {
        let Allowance { burst, per_s } = allowance;
        (self.tokens + now.since(self.updated_at).as_secs_f64() * per_s).min(burst)
    }
}

/// Buckets by key. A key without a stored bucket is treated as having a full one.
pub(crate) struct Buckets<K>(HashMap<K, Bucket>);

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
        let longest_wait_s = keys
            .iter()
            .map(|key| (1.0 - self.tokens(key, now)) / key.allowance().per_s)
            .fold(0.0, f64::max);
        if longest_wait_s > 0.0 {
            return Err(Duration::from_secs_f64(longest_wait_s));
        }
        keys.iter()
            .for_each(|key| self.adjust(key.clone(), -1.0, now));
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
        let allowance = key.allowance();
        // Look the key up only once, because this runs for every file request while holding a
        // shared lock.
        let bucket = self.0.entry(key).or_insert(Bucket {
            tokens: allowance.burst,
            updated_at: now,
        });
        let tokens = bucket.tokens_at(now, allowance);
        let wait = Duration::from_secs_f64((1.0 - tokens).max(0.0) / allowance.per_s);
        if wait > max_wait {
            return Err(wait);
        }
        *bucket = Bucket {
            tokens: tokens - 1.0,
            updated_at: now,
        };
        self.evict_fullest(now);
        Ok(wait)
    }

    /// Returns a token to the bucket of each key.
    pub(crate) fn refund(&mut self, keys: Vec<K>, now: Tick) {
        keys.into_iter().for_each(|key| self.adjust(key, 1.0, now));
    }

    fn tokens(&self, key: &K, now: Tick) -> f64 {
        let allowance = key.allowance();
        self.0
            .get(key)
            .map_or(allowance.burst, |bucket| bucket.tokens_at(now, allowance))
    }

    fn adjust(&mut self, key: K, delta: f64, now: Tick) {
        let tokens = (self.tokens(&key, now) + delta).min(key.allowance().burst);
        self.0.insert(
            key,
            Bucket {
                tokens,
                updated_at: now,
            },
        );
    }

    fn evict_fullest(&mut self, now: Tick) {
        if self.0.len() <= MAX_BUCKETS {
            return;
        }
        let missing = |key: &K| key.allowance().burst - self.tokens(key, now);
        let mut missing: Vec<(f64, K)> = self
            .0
            .keys()
            .map(|key| (missing(key), key.clone()))
            .collect();
        missing.sort_by(|a, b| a.0.total_cmp(&b.0));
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
                burst: 2.0,
                per_s: 0.5,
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
