//! Limits the bytes in flight to about one second's worth.
//!
//! Once requested, chunks cannot be overtaken: the server sends all of them, however slow the
//! connection is. Without this budget, a few 4 MiB calls under a 1 MiB/s rate limit delayed a more
//! urgent fetch by 15 s.

use crate::Tick;
use std::time::Duration;

/// The time within which the bytes in flight should arrive. It has to be longer than a round trip,
/// even over a satellite (0.6 s), because the measured rate could not grow otherwise.
const TARGET_DRAIN_TIME: Duration = Duration::from_secs(1);
/// The budget before the first measurement: four chunks of average size.
const INITIAL_BYTES: u64 = 1 << 20;
/// Minimum budget: one average chunk. A single chunk is always allowed.
const MIN_BYTES: u64 = 256 << 10;
/// Maximum budget. It saturates 1 Gbit/s at 130 ms latency, and bounds the bytes already in flight
/// when a rate limit is set.
const MAX_BYTES: u64 = 16 << 20;
/// The shortest time over which the rate is measured.
const MIN_MEASUREMENT: Duration = Duration::from_millis(100);
/// A measurement expires after this much idle time, because the rate limit may have changed.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// The number of bytes that may be in flight, and the measurement that adapts it.
pub(super) struct RequestBudget {
    bytes: u64,
    /// The start of the current measurement.
    measuring_since: Tick,
    received_bytes: u64,
    last_arrival_at: Tick,
}

impl RequestBudget {
    pub(super) fn new() -> Self {
        Self {
            bytes: INITIAL_BYTES,
            measuring_since: Tick(0),
            received_bytes: 0,
            last_arrival_at: Tick(0),
        }
    }

    /// Returns true if another call may start while this many bytes are in flight. Half of the
    /// budget must be free, so that calls do not become small.
    pub(super) fn can_start_call(&self, in_flight_bytes: u64) -> bool {
        in_flight_bytes * 2 <= self.bytes
    }

    /// Returns true if the call being assembled may take another chunk.
    pub(super) fn can_extend_call(&self, in_flight_bytes: u64) -> bool {
        in_flight_bytes < self.bytes
    }

    /// Returns the size at which a call for several files is full. An application that opens one of
    /// these files has to wait for those before it.
    pub(super) fn max_shared_call_bytes(&self) -> u64 {
        self.bytes / 4
    }

    /// Records that a request starts while nothing is in flight.
    pub(super) fn begin(&mut self, now: Tick) {
        let idle = now.since(self.last_arrival_at);
        if idle >= MIN_MEASUREMENT {
            self.measuring_since = now;
            self.received_bytes = 0;
        }
        if idle > MAX_IDLE {
            self.bytes = INITIAL_BYTES;
        }
    }

    /// Records an arrival. Each measurement can at most halve the budget, because a single
    /// measurement may be too low: the chunks of a call arrive together, after a round trip in
    /// which nothing arrives.
    pub(super) fn record_arrival(&mut self, now: Tick, bytes: u32) {
        self.received_bytes += u64::from(bytes);
        self.last_arrival_at = now;
        let elapsed = now.since(self.measuring_since);
        if elapsed < MIN_MEASUREMENT {
            return;
        }

        let target_bytes =
            self.received_bytes as f64 * TARGET_DRAIN_TIME.as_secs_f64() / elapsed.as_secs_f64();
        self.bytes = (target_bytes as u64)
            .max(self.bytes / 2)
            .clamp(MIN_BYTES, MAX_BYTES);
        self.measuring_since = now;
        self.received_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u32 = 256 << 10;

    /// Fetches for `seconds` over a path with this round trip and bandwidth, with as much in flight
    /// as the budget allows. Returns the budget at the end.
    fn run(
        budget: &mut RequestBudget,
        start_s: f64,
        seconds: f64,
        rtt_s: f64,
        bytes_per_s: f64,
    ) -> u64 {
        let tick = |at: f64| Tick((at * 1e9) as u64);
        let mut now = start_s;
        while now < start_s + seconds {
            budget.begin(tick(now));
            let chunks = (budget.bytes / u64::from(CHUNK_BYTES)).max(1);
            now += rtt_s;
            for _ in 0..chunks {
                now += f64::from(CHUNK_BYTES) / bytes_per_s;
                budget.record_arrival(tick(now), CHUNK_BYTES);
            }
        }
        budget.bytes
    }

    #[test]
    fn budget_settles_near_one_second_under_a_rate_limit() {
        for limit in [512 << 10, 1 << 20, 4 << 20] {
            let bytes = run(
                &mut RequestBudget::new(),
                1.0,
                30.0,
                0.001,
                f64::from(limit),
            );
            assert!(
                (limit as u64 / 2..=limit as u64 * 2).contains(&bytes),
                "{bytes} at {limit} bytes/s"
            );
        }
        assert_eq!(
            run(&mut RequestBudget::new(), 1.0, 60.0, 0.001, 16_384.0),
            MIN_BYTES
        );
    }

    #[test]
    fn budget_saturates_fast_and_high_latency_links() {
        assert_eq!(
            run(&mut RequestBudget::new(), 1.0, 1.0, 0.000_1, 1e9),
            MAX_BYTES
        );
        let satellite = run(&mut RequestBudget::new(), 1.0, 60.0, 0.6, 6e6);
        assert!(
            satellite > 2 << 20,
            "{satellite} bytes over a path that holds 3.6 MB"
        );
    }

    #[test]
    fn a_pause_discards_the_measurement() {
        let mut budget = RequestBudget::new();
        run(&mut budget, 1.0, 1.0, 0.000_1, 1e9);
        budget.begin(Tick(2_500_000_000));
        assert_eq!(budget.bytes, MAX_BYTES, "a short pause changes nothing");
        budget.begin(Tick(9_000_000_000));
        assert_eq!(budget.bytes, INITIAL_BYTES);
    }
}
