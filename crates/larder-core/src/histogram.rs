//! A latency histogram for metrics. It is lock-free because every request is recorded.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Inclusive upper bounds of the buckets, in microseconds. They range from requests that never
/// block to requests that wait for a server.
const BOUNDS_US: [u64; 10] = [
    100, 500, 1_000, 5_000, 25_000, 100_000, 500_000, 2_500_000, 10_000_000, 60_000_000,
];

/// Number of buckets. The last one has no upper bound.
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// A histogram of durations.
///
/// # Examples
/// ```rust
/// use larder_core::DurationHistogram;
/// use std::time::Duration;
///
/// let histogram = DurationHistogram::default();
/// histogram.record(Duration::from_millis(3));
/// let counts = histogram.counts();
/// assert_eq!((counts.buckets[3], counts.sum), ((0.005, 1), Duration::from_millis(3)));
/// ```
#[derive(Debug, Default)]
pub struct DurationHistogram {
    buckets: [AtomicU64; BUCKETS],
    sum_ns: AtomicU64,
}

/// A snapshot of a [`DurationHistogram`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DurationCounts {
    /// Each bucket's upper bound in seconds and its count. Counts are not cumulative.
    pub buckets: [(f64, u64); BUCKETS],
    /// The sum of all durations.
    pub sum: Duration,
}

impl DurationHistogram {
    /// Records `duration`.
    pub fn record(&self, duration: Duration) {
        let bucket = BOUNDS_US
            .iter()
            .position(|bound_us| duration <= Duration::from_micros(*bound_us));
        self.buckets[bucket.unwrap_or(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sum_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// Returns the current counts. The snapshot is not atomic, so a concurrent recording may be
    /// only partly reflected.
    pub fn counts(&self) -> DurationCounts {
        let bound_s = |index: usize| {
            BOUNDS_US
                .get(index)
                .map_or(f64::INFINITY, |us| *us as f64 / 1e6)
        };
        let count = |index: usize| self.buckets[index].load(Ordering::Relaxed);
        DurationCounts {
            buckets: std::array::from_fn(|index| (bound_s(index), count(index))),
            sum: Duration::from_nanos(self.sum_ns.load(Ordering::Relaxed)),
        }
    }
}

impl DurationCounts {
    /// Returns the number of recorded durations.
    pub fn total(&self) -> u64 {
        self.buckets.iter().map(|(_, count)| count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_into_the_first_matching_bucket() {
        let histogram = DurationHistogram::default();
        for us in [0, 100, 101, 60_000_000, 60_000_001] {
            histogram.record(Duration::from_micros(us));
        }
        let counts = histogram.counts();
        assert_eq!(
            counts.buckets.map(|(_, count)| count),
            [2, 1, 0, 0, 0, 0, 0, 0, 0, 1, 1]
        );
        assert_eq!(
            (counts.buckets[9].0, counts.buckets[10].0),
            (60.0, f64::INFINITY)
        );
        assert_eq!(
            (counts.total(), counts.sum),
            (5, Duration::from_micros(120_000_202))
        );
    }
}
