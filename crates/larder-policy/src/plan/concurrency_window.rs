//! The concurrency window, which limits the number of requests in flight.
//!
//! The window size is tuned by hill climbing. A trial grows the window by one, and the new size is
//! kept if throughput rises by at least half of the ideal gain from one more request. Otherwise the
//! window shrinks back and waits before the next trial.
//!
//! As a result, the window stays small under a rate limit or on a low-latency link, where extra
//! requests only compete with each other. It grows on a high-latency link, where requests mostly
//! wait for the round trip. A server failure halves the window, as in TCP (RFC 5681 § 3.1: additive
//! increase, multiplicative decrease).

use crate::Tick;
use std::time::Duration;

/// Minimum window size. One slot is reserved for blocked applications; *bulk* work gets the rest.
pub const MIN_IN_FLIGHT: usize = 2;
/// Maximum window size. Eight calls of one 256 KiB chunk each saturate 100 Mbit/s at 160 ms
/// latency, and each call costs a connection and a chunk's worth of memory.
pub const MAX_IN_FLIGHT: usize = 8;
/// Initial window size. 1 MiB in flight saturates 100 Mbit/s at 80 ms latency.
const INITIAL_IN_FLIGHT: usize = 4;
/// Minimum duration of a throughput measurement. Shorter intervals would mostly measure scheduler
/// noise.
const MIN_MEASUREMENT: Duration = Duration::from_millis(50);
/// The number of measurements to wait after a failed trial.
const COOLDOWN_AFTER_TRIAL: u8 = 16;
/// The number of measurements to wait after a server failure.
const COOLDOWN_AFTER_FAILURE: u8 = 4;

/// The size of the window, and the measurement that adapts it.
pub(super) struct ConcurrencyWindow {
    size: usize,
    measuring_since: Tick,
    received_bytes: u64,
    arrivals: usize,
    /// The throughput at the size before the current trial.
    base_bytes_per_s: f64,
    in_trial: bool,
    /// The number of measurements left before the next trial.
    cooldown: u8,
}

impl ConcurrencyWindow {
    pub(super) fn new() -> Self {
        Self {
            size: INITIAL_IN_FLIGHT,
            measuring_since: Tick(0),
            received_bytes: 0,
            arrivals: 0,
            base_bytes_per_s: 0.0,
            in_trial: false,
            cooldown: 0,
        }
    }

    /// Returns how many requests may be in flight.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Records an arrival while `in_flight` requests were running. If bulk work did not fill the
    /// window, the measurement starts again, because the throughput then says nothing about the
    /// window.
    pub(super) fn record_arrival(&mut self, now: Tick, bytes: u32, in_flight: usize) {
        let bulk_slots = self.size - 1;
        if in_flight < bulk_slots {
            self.restart_measurement(now);
            return;
        }

        self.received_bytes += u64::from(bytes);
        self.arrivals += 1;
        let elapsed = now.since(self.measuring_since);
        if self.arrivals >= 2 * self.size && elapsed >= MIN_MEASUREMENT {
            self.adjust(self.received_bytes as f64 / elapsed.as_secs_f64());
            self.restart_measurement(now);
        }
    }

    /// Halves the window.
    pub(super) fn shrink(&mut self, now: Tick) {
        self.size = (self.size / 2).max(MIN_IN_FLIGHT);
        self.in_trial = false;
        self.cooldown = COOLDOWN_AFTER_FAILURE;
        self.restart_measurement(now);
    }

    fn adjust(&mut self, bytes_per_s: f64) {
        if self.in_trial {
            // Subtract the slot that the trial added, and the slot for blocked applications.
            let bulk_slots_before = self.size as f64 - 2.0;
            let required_gain = 1.0 + 0.5 / bulk_slots_before;
            if bytes_per_s < self.base_bytes_per_s * required_gain {
                self.size -= 1;
                self.in_trial = false;
                self.cooldown = COOLDOWN_AFTER_TRIAL;
                return;
            }
        }

        self.base_bytes_per_s = bytes_per_s;
        self.in_trial = self.cooldown == 0 && self.size < MAX_IN_FLIGHT;
        self.cooldown = self.cooldown.saturating_sub(1);
        if self.in_trial {
            self.size += 1;
        }
    }

    fn restart_measurement(&mut self, now: Tick) {
        self.measuring_since = now;
        self.received_bytes = 0;
        self.arrivals = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u32 = 256 << 10;

    /// Simulates transferring chunks for `seconds` over a path with a round trip of `rtt_ms` and
    /// the given bandwidth in bytes per second. Returns the size of the window after each chunk.
    fn run(
        window: &mut ConcurrencyWindow,
        start_s: u64,
        seconds: u64,
        rtt_ms: u64,
        link_bytes_per_s: f64,
    ) -> Vec<usize> {
        let mut now = start_s as f64;
        let mut sizes = Vec::new();
        while now < (start_s + seconds) as f64 {
            let in_flight = window.size() - 1;
            let latency_bound = (rtt_ms as f64 / 1000.0) / in_flight as f64;
            now += latency_bound.max(f64::from(CHUNK_BYTES) / link_bytes_per_s);
            window.record_arrival(Tick((now * 1e9) as u64), CHUNK_BYTES, in_flight);
            sizes.push(window.size());
        }
        sizes
    }

    #[test]
    fn window_grows_to_maximum_at_high_latency() {
        let mut window = ConcurrencyWindow::new();
        run(&mut window, 0, 30, 200, 1e9);
        assert_eq!(window.size(), MAX_IN_FLIGHT);
    }

    #[test]
    fn window_shrinks_back_if_throughput_does_not_grow() {
        let mut window = ConcurrencyWindow::new();
        let sizes = run(&mut window, 0, 60, 10, 12.5e6);
        assert!(
            sizes.iter().all(|size| *size <= INITIAL_IN_FLIGHT + 1),
            "{:?}",
            sizes.iter().max()
        );
        let tries = sizes
            .iter()
            .filter(|size| **size > INITIAL_IN_FLIGHT)
            .count();
        assert!(
            tries > 0 && tries * 8 < sizes.len(),
            "{tries} of {}",
            sizes.len()
        );
    }

    #[test]
    fn failures_halve_the_window_and_it_grows_again() {
        let mut window = ConcurrencyWindow::new();
        run(&mut window, 0, 30, 200, 1e9);
        let now = Tick(30_000_000_000);
        let sizes: Vec<usize> = (0..4)
            .map(|_| {
                window.shrink(now);
                window.size()
            })
            .collect();
        assert_eq!(sizes, [4, 2, 2, 2]);
        run(&mut window, 30, 60, 200, 1e9);
        assert_eq!(window.size(), MAX_IN_FLIGHT);
    }

    #[test]
    fn idle_time_is_not_measured() {
        let mut window = ConcurrencyWindow::new();
        for second in 0..1000 {
            window.record_arrival(Tick(second * 1_000_000_000), CHUNK_BYTES, 1);
        }
        assert_eq!(window.size(), INITIAL_IN_FLIGHT);
    }
}
