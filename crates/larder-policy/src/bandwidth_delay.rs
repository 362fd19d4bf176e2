//! Estimates the bandwidth-delay product: how much content a connection carries in a round trip.
//! The estimate comes from finished calls, so it accounts for compression and rate limits.

use crate::Tick;
use std::time::Duration;

/// The estimate before the first call, which is right for 10 Mbit/s at 50 ms.
const INITIAL_BYTES: f64 = 65_536.0;
/// The estimate expires after this much idle time, because the network may have changed.
const MAX_IDLE: Duration = Duration::from_secs(30);
/// The weight of a call that is at least as large as the estimate. Smaller calls count less.
const SAMPLE_WEIGHT: f64 = 0.75;

/// An estimate of the bandwidth-delay product.
#[derive(Debug)]
pub struct BandwidthDelay {
    bytes: f64,
    /// The duration of the quickest call.
    round_trip: Duration,
    last_call_at: Tick,
}

impl Default for BandwidthDelay {
    fn default() -> Self {
        Self {
            bytes: INITIAL_BYTES,
            round_trip: Duration::MAX,
            last_call_at: Tick(0),
        }
    }
}

impl BandwidthDelay {
    /// Records a call that has just finished, after receiving `bytes` of content.
    pub fn record_call(&mut self, started_at: Tick, now: Tick, bytes: u64) {
        // A call without content may not have used the network.
        if bytes == 0 {
            return;
        }
        if started_at.since(self.last_call_at) > MAX_IDLE {
            *self = Self::default();
        }
        self.last_call_at = now;

        // Only a comparison with a quicker call separates the transfer from the round trip.
        let elapsed = now.since(started_at);
        if elapsed <= self.round_trip {
            self.round_trip = elapsed;
            return;
        }

        // A transfer that is too short to measure gives only a lower bound.
        let transfer_time = elapsed - self.round_trip;
        let measurable_time = transfer_time.max(self.round_trip / 4);
        let sample = bytes as f64 * self.round_trip.div_duration_f64(measurable_time);
        if sample > self.bytes || transfer_time == measurable_time {
            let weight = SAMPLE_WEIGHT * (bytes as f64 / self.bytes).min(1.0);
            self.bytes += weight * (sample - self.bytes);
        }
    }

    /// Returns the estimate.
    pub fn bytes(&self) -> u64 {
        self.bytes as u64
    }
}

#[test]
fn a_few_calls_find_the_product_of_slow_and_fast_lines() {
    for bytes_per_ms in [125, 6250, 50_000] {
        let mut estimate = BandwidthDelay::default();
        let mut now = Tick(0);
        estimate.record_call(now, now, 0);
        for _ in 0..6 {
            for bytes in [500, estimate.bytes()] {
                let started_at = now;
                now = now.after(Duration::from_millis(50 + bytes / bytes_per_ms));
                estimate.record_call(started_at, now, bytes);
            }
        }

        let product = 50 * bytes_per_ms;
        assert!(
            estimate.bytes().abs_diff(product) < product / 4,
            "{estimate:?}"
        );
    }
}
