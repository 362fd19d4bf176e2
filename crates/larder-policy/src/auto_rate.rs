//! Finds the upload rate that keeps the line busy without filling its queue.
//!
//! Like LEDBAT (RFC 6817), this treats the round-trip time above its minimum as time spent in a
//! queue, and steers toward a fixed delay. There is no limit until that delay is first exceeded, so
//! a fast network is not slowed down.

use crate::{Rate, Tick};
use std::time::Duration;

/// The delay to steer toward. It exceeds the 40 ms by which Linux may delay an acknowledgment.
const TARGET_DELAY: Duration = Duration::from_millis(45);
/// The time between two adjustments.
const INTERVAL: Duration = Duration::from_millis(200);
/// The time in which an excess in the queue should drain.
const DRAIN_TIME: Duration = Duration::from_millis(600);
/// The growth of the rate per interval while the queue is empty.
const MAX_GROWTH: f64 = 0.05;
/// The rate stays above this share of the best throughput. Delays can have other causes, such as
/// another machine's upload or a weak radio signal, and those must not stop uploads altogether.
const MIN_SHARE: f64 = 0.25;
/// The lowest rate, in bytes per second.
const MIN_RATE: f64 = 32_768.0;
/// Everything is measured again after this much idle time, which would distort the throughput.
const MAX_IDLE: Duration = Duration::from_secs(3);
/// Everything is also measured again if slowing down has not helped for this long, because the route
/// may have changed.
const MAX_DELAYED_TIME: Duration = Duration::from_secs(20);

/// What TCP knows about the connections to a server.
#[derive(Clone, Copy, Debug, Default)]
pub struct LineSample {
    /// The current round-trip time of one connection.
    pub round_trip: Duration,
    /// The shortest round-trip time of that connection.
    pub min_round_trip: Duration,
    /// The bytes that the server has acknowledged so far, on all connections.
    pub acknowledged_bytes: u64,
}

/// Steers the rate of background uploads.
#[derive(Debug, Default)]
pub struct AutoRate {
    interval: Option<Interval>,
    bytes_per_s: Option<f64>,
    /// The recent throughput, and its highest value, in bytes per second.
    throughput: f64,
    best_throughput: f64,
    /// For how long the delay has been above the target.
    delayed_time: Duration,
}

#[derive(Debug)]
struct Interval {
    started_at: Tick,
    first_acknowledged_bytes: u64,
    /// The shortest round trip in this interval, which ignores brief spikes.
    round_trip: Duration,
    /// The shortest round trip since the upload began.
    base_round_trip: Duration,
}

impl Interval {
    fn new(now: Tick, sample: LineSample, base_round_trip: Duration) -> Self {
        Self {
            started_at: now,
            first_acknowledged_bytes: sample.acknowledged_bytes,
            round_trip: Duration::MAX,
            base_round_trip,
        }
    }
}

impl AutoRate {
    /// Records a sample that was taken during an upload, and returns the limit to apply.
    pub fn update(&mut self, now: Tick, sample: LineSample) -> Option<Rate> {
        if self.delayed_time > MAX_DELAYED_TIME {
            self.interval = None;
        }
        let interval = match &mut self.interval {
            Some(interval) if now.since(interval.started_at) < MAX_IDLE => interval,
            // The first sample may be from before the upload, so its times are ignored.
            _ => {
                *self = Self::default();
                self.interval = Some(Interval::new(now, sample, Duration::MAX));
                return None;
            }
        };

        let bytes = sample
            .acknowledged_bytes
            .saturating_sub(interval.first_acknowledged_bytes);
        let elapsed = now.since(interval.started_at);
        if bytes > 0 && elapsed >= INTERVAL / 2 {
            interval.round_trip = interval.round_trip.min(sample.round_trip);
            interval.base_round_trip = interval.base_round_trip.min(sample.min_round_trip);
        }
        if bytes > 0 && elapsed >= INTERVAL {
            let delay = interval.round_trip.saturating_sub(interval.base_round_trip);
            *interval = Interval::new(now, sample, interval.base_round_trip);
            self.adjust(delay, bytes, elapsed);
        }
        self.bytes_per_s.map(|rate| Rate::new(rate as u64))
    }

    fn adjust(&mut self, delay: Duration, bytes: u64, elapsed: Duration) {
        let throughput = bytes as f64 / elapsed.as_secs_f64();
        self.throughput = if self.throughput > 0.0 {
            self.throughput.midpoint(throughput)
        } else {
            throughput
        };
        self.best_throughput = self.best_throughput.max(self.throughput);

        if let Some(excess) = delay.checked_sub(TARGET_DELAY) {
            // While there is a queue, the throughput is the capacity of the line.
            let share = (1.0 - excess.div_duration_f64(DRAIN_TIME)).clamp(0.6, 0.95);
            let min_rate = MIN_RATE.max(self.best_throughput * MIN_SHARE);
            self.bytes_per_s = Some(min_rate.max(self.throughput * share));
            self.delayed_time += elapsed;
        } else if let Some(rate) = self.bytes_per_s {
            let headroom = 1.0 - delay.div_duration_f64(TARGET_DELAY);
            let rate = rate * (1.0 + MAX_GROWTH * headroom);
            self.bytes_per_s = Some(rate.min(2.0 * self.best_throughput).max(MIN_RATE));
            self.delayed_time = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uploads for a minute over a line whose queue holds a second, on which others cause
    /// `other_delay`. Returns the share of the line and the longest own delay in the second half.
    fn upload(capacity: f64, round_trip_ms: u64, other_delay: Duration) -> (f64, Duration) {
        const STEP: Duration = Duration::from_millis(10);
        let min_round_trip = Duration::from_millis(round_trip_ms);
        let mut auto = AutoRate::default();
        let mut samples = vec![LineSample::default(); round_trip_ms as usize / 10 + 1];
        let mut queued = 0.0;
        let mut sent = 0.0;
        for step in 0..6000 {
            let limit = auto.update(Tick(0).after(STEP * step), samples[step as usize]);
            let rate = limit.map_or(2.0 * capacity, |rate| rate.bytes_per_s() as f64);
            queued = capacity.min(queued + rate * STEP.as_secs_f64());
            let carried = queued.min(capacity * STEP.as_secs_f64());
            queued -= carried;
            sent += carried;
            samples.push(LineSample {
                round_trip: min_round_trip
                    + other_delay
                    + Duration::from_secs_f64(queued / capacity),
                min_round_trip,
                acknowledged_bytes: sent as u64,
            });
        }

        let longest = samples[3000..].iter().map(|sample| sample.round_trip).max();
        (
            sent / capacity / 60.0,
            longest.unwrap_or_default() - min_round_trip - other_delay,
        )
    }

    #[test]
    fn an_upload_uses_most_of_the_line_and_keeps_the_queue_short() {
        for capacity in [125e3, 1.25e6, 12.5e6] {
            for round_trip_ms in [1, 50, 100] {
                let (share, delay) = upload(capacity, round_trip_ms, Duration::ZERO);
                assert!(
                    share >= 0.9 && delay.as_millis() <= 100,
                    "{share} {delay:?}"
                );
            }
        }
    }

    #[test]
    fn a_longer_route_does_not_count_as_a_queue_for_long() {
        let mut auto = AutoRate::default();
        let limits: Vec<_> = (0..300u32)
            .map(|step| {
                let round_trip = Duration::from_millis(if step < 50 { 5 } else { 100 });
                let sample = LineSample {
                    round_trip,
                    min_round_trip: round_trip,
                    acknowledged_bytes: u64::from(step) << 17,
                };
                auto.update(Tick(0).after(Duration::from_millis(100) * step), sample)
            })
            .collect();
        assert!(limits[100].is_some() && limits[299].is_none());
    }

    #[test]
    fn delays_from_others_slow_an_upload_but_do_not_stop_it() {
        let (share, _) = upload(1.25e6, 50, Duration::from_millis(300));
        assert!((0.2..0.4).contains(&share), "{share}");
    }
}
