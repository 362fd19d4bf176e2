//! Exponential backoff with full jitter, used by the planner and by callers that retry their own
//! requests.
//!
//! The delay is drawn uniformly between zero and `base × 2^n`, so that devices that lost the same
//! server do not all reconnect at once. It is added on top of any `Retry-After` from the server.
//! The caller supplies the random number.
//!
//! See "Exponential Backoff And Jitter" on the AWS Architecture Blog, and RFC 9110 § 10.2.3.

use crate::Tick;
use std::time::Duration;

/// Maximum delay before the first retry: about six round trips of 40 ms.
pub const BASE_DELAY: Duration = Duration::from_millis(250);
/// Maximum delay before any retry. A recovered server is noticed within a minute, and one request
/// per minute is cheap.
pub const MAX_DELAY: Duration = Duration::from_secs(60);
/// Maximum delay for the change feed and for uploads, where users notice the lag.
pub const MAX_SYNC_DELAY: Duration = Duration::from_secs(15);
/// Maximum delay while an application is blocked on the result.
pub const MAX_URGENT_DELAY: Duration = Duration::from_secs(2);
/// The longest `Retry-After` that is honored, so that one bad header cannot keep a device offline
/// indefinitely.
pub const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// Returns the delay after `failures` consecutive failures: between zero and [`BASE_DELAY`] ×
/// 2^(`failures` − 1), capped at `ceiling`. `jitter`, from 0 to `u32::MAX`, selects the point in
/// that range.
pub fn delay(failures: u32, ceiling: Duration, jitter: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(31);
    let upper_bound = BASE_DELAY.saturating_mul(1 << doublings).min(ceiling);
    // In nanoseconds this cannot overflow: an hour times 2^32 is below 2^75.
    let nanos = upper_bound.as_nanos() * u128::from(jitter) / u128::from(u32::MAX);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// The retry state of one operation.
///
/// # Examples
/// ```rust
/// use larder_policy::{Retry, Tick};
/// use std::time::Duration;
///
/// let now = Tick(0);
/// let mut retry = Retry::new(Duration::from_secs(60));
/// let jitter = u32::MAX; // use a random number; this one gives the longest wait
/// assert_eq!(retry.failed(now, None, jitter), now.after(Duration::from_millis(250)));
/// assert_eq!(retry.failed(now, None, jitter), now.after(Duration::from_millis(500)));
/// retry.succeeded();
/// assert_eq!(retry.failures(), 0);
/// ```
#[derive(Clone, Debug)]
pub struct Retry {
    failures: u32,
    ceiling: Duration,
}

impl Retry {
    /// Creates a retry state with no failures. Delays are capped at `ceiling`, not counting a
    /// server's `Retry-After`.
    pub fn new(ceiling: Duration) -> Self {
        Self {
            failures: 0,
            ceiling,
        }
    }

    /// Returns the number of failures since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Counts a failure and returns how long to wait before the retry.
    pub fn next_delay(&mut self, jitter: u32) -> Duration {
        self.failures = self.failures.saturating_add(1);
        delay(self.failures, self.ceiling, jitter)
    }

    /// Records a failure and returns when to retry. The jittered delay is added on top of
    /// `retry_after`, because the server gave the same value to every client that it rejected.
    pub fn failed(&mut self, now: Tick, retry_after: Option<Duration>, jitter: u32) -> Tick {
        let requested_delay = retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
        now.after(requested_delay).after(self.next_delay(jitter))
    }

    /// Records a success, which resets the backoff.
    pub fn succeeded(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_ceiling() {
        let mut retry = Retry::new(MAX_DELAY);
        let waits: Vec<u128> = (0..40)
            .map(|_| {
                retry
                    .failed(Tick(7), None, u32::MAX)
                    .since(Tick(7))
                    .as_millis()
            })
            .collect();
        assert_eq!(
            waits[..9],
            [250, 500, 1000, 2000, 4000, 8000, 16_000, 32_000, 60_000]
        );
        assert!(waits[9..].iter().all(|wait| *wait == 60_000));
        assert_eq!(retry.failures(), 40);
    }

    #[test]
    fn jitter_covers_the_whole_range_of_waits() {
        for (jitter, millis) in [
            (0, 0),
            (u32::MAX / 4, 249),
            (u32::MAX / 2, 499),
            (u32::MAX, 1000),
        ] {
            assert_eq!(delay(3, MAX_DELAY, jitter).as_millis(), millis, "{jitter}");
        }
        assert_eq!(
            delay(u32::MAX, Duration::MAX, u32::MAX),
            BASE_DELAY * (1 << 31)
        );
    }

    #[test]
    fn success_resets_the_backoff() {
        let mut retry = Retry::new(MAX_DELAY);
        for _ in 0..5 {
            retry.failed(Tick(0), None, 1);
        }
        retry.succeeded();
        assert_eq!(
            retry.failed(Tick(0), None, u32::MAX),
            Tick(0).after(BASE_DELAY)
        );
    }

    #[test]
    fn retry_after_is_honored_up_to_an_hour() {
        let minute = Duration::from_secs(60);
        let mut retry = Retry::new(MAX_DELAY);
        assert_eq!(
            retry.failed(Tick(0), Some(minute), 0),
            Tick(0).after(minute)
        );
        assert_eq!(
            retry.failed(Tick(0), Some(minute), u32::MAX),
            Tick(0).after(minute + 2 * BASE_DELAY)
        );
        assert_eq!(
            retry.failed(Tick(0), Some(Duration::MAX), 0),
            Tick(0).after(MAX_RETRY_AFTER)
        );
    }
}
