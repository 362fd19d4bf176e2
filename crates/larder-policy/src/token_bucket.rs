//! The token bucket behind the limits on bandwidth, requests and login attempts.
//!
//! `governor` makes the decisions, with the generic cell rate algorithm. The only state of that
//! algorithm is the time at which the bucket will be full again. A [`TokenBucket`] stores this time
//! itself, so that it can be copied to try out a charge, and can take a token back.

use crate::Tick;
use governor::clock::Clock;
use governor::middleware::NoOpMiddleware;
use governor::nanos::Nanos;
use governor::state::{NotKeyed, StateStore};
use governor::{Quota, RateLimiter};
use std::cell::Cell;
use std::num::NonZeroU32;
use std::time::Duration;

/// The size of a bucket, and how fast it fills. Neither may be zero.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The number of tokens in a full bucket.
    pub burst: u32,
    /// The time in which one token is refilled.
    pub period: Duration,
}

/// A bucket that allows a burst when it is full, and refills at a fixed rate.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    quota: Quota,
    full_at: Tick,
}

impl TokenBucket {
    /// Creates a full bucket.
    ///
    /// # Panics
    /// If the burst or the period is zero.
    pub fn full(allowance: Allowance) -> Self {
        let burst = NonZeroU32::new(allowance.burst).expect("a bucket holds at least one token");
        let quota = Quota::with_period(allowance.period)
            .expect("a token takes at least a nanosecond")
            .allow_burst(burst);
        Self {
            quota,
            full_at: Tick(0),
        }
    }

    /// Takes `tokens` from the bucket.
    ///
    /// # Errors
    /// If the bucket has too few tokens, takes none and returns the tick at which it has enough.
    ///
    /// # Panics
    /// If `tokens` exceeds the burst.
    pub fn take(&mut self, tokens: u32, now: Tick) -> Result<(), Tick> {
        let Some(tokens) = NonZeroU32::new(tokens) else {
            return Ok(());
        };

        let until_full = TimeUntilFull(Cell::new(self.full_at.since(now).into()));
        let limiter = Limiter::new(self.quota, until_full, StoppedClock);
        let decision = limiter.check_n(tokens).expect("the tokens fit in a burst");
        if let Err(not_until) = decision {
            return Err(now.after(not_until.earliest_possible().into()));
        }

        let TimeUntilFull(until_full) = limiter.into_state_store();
        self.full_at = now.after(until_full.get().into());
        Ok(())
    }

    /// Puts one token back, unless the bucket is full.
    pub fn refund(&mut self, now: Tick) {
        let until_full = self.full_at.since(now);
        self.full_at = now.after(until_full.saturating_sub(self.quota.replenish_interval()));
    }

    /// Returns how many tokens the bucket is short of being full.
    pub fn missing_tokens(&self, now: Tick) -> f64 {
        self.full_at
            .since(now)
            .div_duration_f64(self.quota.replenish_interval())
    }
}

/// A limiter that lives for a single decision, and measures all times from that moment.
type Limiter = RateLimiter<NotKeyed, TimeUntilFull, StoppedClock, NoOpMiddleware<Nanos>>;

struct TimeUntilFull(Cell<Nanos>);

impl StateStore for TimeUntilFull {
    type Key = NotKeyed;

    fn measure_and_replace<T, F, E>(&self, _: &NotKeyed, decide: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let (outcome, until_full) = decide(Some(self.0.get()))?;
        self.0.set(until_full);
        Ok(outcome)
    }
}

struct StoppedClock;

impl Clock for StoppedClock {
    type Instant = Nanos;

    fn now(&self) -> Nanos {
        Nanos::from(0)
    }
}
