//! Token buckets by key. A full bucket allows a burst, and an empty one fills again with time.
//!
//! Pure: time is an argument.

use larder_policy::Tick;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

/// Maximum number of buckets. Beyond it the fullest are dropped, because they carry the least information.
const BUCKETS_MAX: usize = 20_000;

/// The size of a bucket, and how fast it fills.
#[derive(Clone, Copy)]
pub(crate) struct Allowance {
    /// Tokens in a full bucket.
    pub burst: f64,
    /// Tokens that it gets back each second.
    pub per_s: f64,
}

pub(crate) trait BucketKey: Clone + Eq + Hash {
    /// Returns the size and the rate of its bucket.
    fn allowance(&self) -> Allowance;
}

struct Bucket {
    left: f64,
    at: Tick,
}

impl Bucket {
    /// Returns the tokens in the bucket.
    fn left_at(&self, now: Tick, allowance: Allowance) -> f64 {
        let Allowance { burst, per_s } = allowance;
        (self.left + now.since(self.at).as_secs_f64() * per_s).min(burst)
    }
}

/// Buckets by key. Full buckets are not stored.
pub(crate) struct Buckets<K>(HashMap<K, Bucket>);

impl<K> Default for Buckets<K> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<K: BucketKey> Buckets<K> {
    /// Takes a token from the bucket of each key.
    ///
    /// # Errors
    /// The time until all of them have one; nothing was taken.
    pub(crate) fn take(&mut self, keys: &[K], now: Tick) -> Result<(), Duration> {
        let longest =
            keys.iter().map(|key| (1.0 - self.left(key, now)) / key.allowance().per_s).fold(0.0, f64::max);
        if longest > 0.0 {
            return Err(Duration::from_secs_f64(longest));
        }
        keys.iter().for_each(|key| self.change(key.clone(), -1.0, now));
        self.forget_some(now);
        Ok(())
    }

    /// Takes a token, or reserves the next one if the bucket is empty. Returns the time until the token is
    /// available.
    ///
    /// # Errors
    /// That time if it is longer than `longest`; nothing was taken.
    pub(crate) fn reserve(&mut self, key: K, now: Tick, longest: Duration) -> Result<Duration, Duration> {
        let allowance = key.allowance();
        // One search for the key: this is part of each request for a file, and others wait for it.
        let bucket = self.0.entry(key).or_insert(Bucket { left: allowance.burst, at: now });
        let left = bucket.left_at(now, allowance);
        let wait = Duration::from_secs_f64((1.0 - left).max(0.0) / allowance.per_s);
        if wait > longest {
            return Err(wait);
        }
        *bucket = Bucket { left: left - 1.0, at: now };
        self.forget_some(now);
        Ok(wait)
    }

    /// Returns a token to the bucket of each key.
    pub(crate) fn give_back(&mut self, keys: Vec<K>, now: Tick) {
        keys.into_iter().for_each(|key| self.change(key, 1.0, now));
    }

    fn left(&self, key: &K, now: Tick) -> f64 {
        let allowance = key.allowance();
        self.0.get(key).map_or(allowance.burst, |bucket| bucket.left_at(now, allowance))
    }

    fn change(&mut self, key: K, by: f64, now: Tick) {
        let left = (self.left(&key, now) + by).min(key.allowance().burst);
        self.0.insert(key, Bucket { left, at: now });
    }

    fn forget_some(&mut self, now: Tick) {
        if self.0.len() <= BUCKETS_MAX {
            return;
        }
        let missing = |key: &K| key.allowance().burst - self.left(key, now);
        let mut missing: Vec<(f64, K)> = self.0.keys().map(|key| (missing(key), key.clone())).collect();
        missing.sort_by(|a, b| a.0.total_cmp(&b.0));
        for (_, key) in missing.into_iter().take(BUCKETS_MAX / 4) {
            self.0.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl BucketKey for u32 {
        fn allowance(&self) -> Allowance {
            Allowance { burst: 2.0, per_s: 0.5 }
        }
    }

    #[test]
    fn reserved_tokens_are_earned_one_after_another() {
        let mut buckets: Buckets<u32> = Buckets::default();
        let longest = Duration::from_secs(4);
        let mut reserve = |now| buckets.reserve(7, now, longest).map(|wait| wait.as_secs());
        let waits = [0; 4].map(|_| reserve(Tick(0)));
        assert_eq!(waits, [Ok(0), Ok(0), Ok(2), Ok(4)]);
        assert_eq!(reserve(Tick(0)), Err(Duration::from_secs(6)));
        assert_eq!(reserve(Tick(0).after(longest)), Ok(2));
    }

    #[test]
    fn a_bucket_fills_again_with_time() {
        let mut buckets: Buckets<u32> = Buckets::default();
        let taken = (0..9).filter(|_| buckets.take(&[7], Tick(0)).is_ok()).count();
        assert_eq!(taken, 2);
        assert_eq!(buckets.take(&[7, 8], Tick(0)), Err(Duration::from_secs(2)));
        let later = Tick(0).after(Duration::from_secs(2));
        assert_eq!(buckets.take(&[7, 8], later), Ok(()), "the refused attempt took nothing");
        buckets.give_back(vec![7, 8, 8, 8], later);
        assert_eq!((0..9).filter(|_| buckets.take(&[8], later).is_ok()).count(), 2, "it holds no more");
    }

    #[test]
    fn memory_is_bounded() {
        let mut buckets: Buckets<u32> = Buckets::default();
        for key in 0..3 * BUCKETS_MAX as u32 {
            buckets.take(&[key], Tick(key.into())).expect("the bucket is full");
        }
        assert!(buckets.0.len() <= BUCKETS_MAX);
    }
}
