//! Finds the sending rate that keeps the line busy without filling its queue.
//!
//! Like LEDBAT (RFC 6817), this treats the round-trip time above its minimum as time spent in a
//! queue, and steers toward a fixed delay. There is no limit until that delay is first exceeded, so
//! a fast network is not slowed down.
//!
//! A server has many peers, and only the delay that they all see is on its own line. A phone with a
//! weak signal therefore does not slow down the other clients.

use crate::{Rate, Tick};
use larder_core::LineSample;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The delay to steer toward. It exceeds the 40 ms by which Linux may delay an acknowledgment.
const TARGET_DELAY: Duration = Duration::from_millis(45);
/// The time between two adjustments.
const INTERVAL: Duration = Duration::from_millis(200);
/// The time in which an excess in the queue should drain.
const DRAIN_TIME: Duration = Duration::from_millis(600);
/// The growth of the rate per interval while the queue is empty.
const GROWTH: f64 = 0.05;
/// The growth per interval once the queue has stayed empty for [`FAST_GROWTH_TIME`]. The line is
/// then much faster than the limit, for example because a slow peer has caused that limit.
const FAST_GROWTH: f64 = 0.25;
const FAST_GROWTH_TIME: Duration = Duration::from_secs(2);
/// With several peers, the rate is lowered for one interval in this many. That empties the queue, so
/// that a peer which joined later learns its true minimum. Source: BBR's ProbeRTT.
const PROBE_INTERVALS: u32 = 50;
/// The share of the rate in that interval, which drains twice the [`TARGET_DELAY`].
const PROBE_SHARE: f64 = 0.5;
/// The rate stays above this share of the best throughput. Delays can have other causes, such as
/// another machine's upload or a weak radio signal, and those must not stop transfers altogether.
const MIN_SHARE: f64 = 0.25;
/// The lowest rate, in bytes per second.
const MIN_RATE: f64 = 32_768.0;
/// Everything is measured again after this much idle time, which would distort the throughput.
const MAX_IDLE: Duration = Duration::from_secs(3);
/// Everything is also measured again if slowing down has not helped for this long, because the route
/// may have changed.
const MAX_DELAYED_TIME: Duration = Duration::from_secs(20);
/// A peer is calibrated after this many intervals under a limit, which drain a queue of a second.
const CALIBRATION_INTERVALS: u32 = 12;
/// See [`AutoRate::for_server`].
const MAX_FLOOR_TIME: Duration = Duration::from_secs(1);
/// Everything is also measured again after this many different peers, which bounds the memory.
const MAX_PEERS: usize = 1024;

/// Steers the rate of the transfers that yield to other traffic.
#[derive(Debug, Default)]
pub struct AutoRate {
    /// See [`AutoRate::for_server`].
    excuses_lasting_delays: bool,
    interval: Option<Interval>,
    finished_intervals: u32,
    peers: BTreeMap<IpAddr, Peer>,
    bytes_per_s: Option<f64>,
    /// The recent throughput, and its highest value, in bytes per second.
    throughput: f64,
    best_throughput: f64,
    /// For how long the delay has been above the target.
    delayed_time: Duration,
    /// For how long the rate has been at its lower bound.
    floor_time: Duration,
    /// For how long the queue has been nearly empty.
    empty_time: Duration,
}

#[derive(Debug)]
struct Interval {
    started_at: Tick,
    acknowledged_bytes: u64,
}

#[derive(Debug)]
struct Peer {
    /// The shortest round trip on any of the peer's connections.
    base_round_trip: Duration,
    /// The part of the delay that slowing down did not remove.
    excused_delay: Duration,
    /// The intervals until `base_round_trip` can be trusted, or 0 if the peer is *calibrated*. A peer
    /// that joins while the queue is full sees no delay at all.
    calibration_intervals: u32,
    /// The shortest round trip in this interval, which ignores brief spikes.
    round_trip: Option<Duration>,
}

impl Peer {
    /// Returns the delay in this interval, if the peer has received anything.
    fn delay(&self) -> Option<Duration> {
        Some(self.round_trip?.saturating_sub(self.base_round_trip))
    }
}

impl AutoRate {
    /// Creates the controller of a server. People wait for its transfers, so a delay that remains at
    /// the lowest rate is put down to the client's network. The default keeps yielding instead.
    pub fn for_server() -> Self {
        Self {
            excuses_lasting_delays: true,
            ..Self::default()
        }
    }

    /// Records a sample from a transfer, and returns the limit to apply. A sample without
    /// acknowledged bytes only lets an old limit expire.
    pub fn update(&mut self, now: Tick, sample: LineSample) -> Option<Rate> {
        if self.delayed_time > MAX_DELAYED_TIME || self.peers.len() >= MAX_PEERS {
            self.interval = None;
        }
        let interval = match &mut self.interval {
            Some(interval) if now.since(interval.started_at) < MAX_IDLE => interval,
            // The first sample may be from before the transfer, so it is ignored.
            _ => {
                *self = Self {
                    excuses_lasting_delays: self.excuses_lasting_delays,
                    ..Self::default()
                };
                if sample.acknowledged_bytes > 0 {
                    self.start_interval(now);
                }
                return None;
            }
        };
        if sample.acknowledged_bytes == 0 {
            return self.limit();
        }

        interval.acknowledged_bytes += sample.acknowledged_bytes;
        let bytes = interval.acknowledged_bytes;
        let elapsed = now.since(interval.started_at);
        if elapsed >= INTERVAL / 2 {
            self.record_round_trip(sample);
        }
        if elapsed >= INTERVAL {
            self.finish_interval(bytes, elapsed);
            self.start_interval(now);
        }
        self.limit()
    }

    fn finish_interval(&mut self, bytes: u64, elapsed: Duration) {
        let delay = self.shared_delay();
        if !self.is_probing() {
            self.adjust(delay, bytes, elapsed);
        }

        let is_excused = self.excuses_lasting_delays && self.floor_time > MAX_FLOOR_TIME;
        if is_excused {
            self.bytes_per_s = None;
            self.best_throughput = self.throughput;
            self.delayed_time = Duration::ZERO;
            self.floor_time = Duration::ZERO;
        }

        for peer in self.peers.values_mut() {
            if let Some(own_delay) = peer.delay()
                && (is_excused || own_delay < peer.excused_delay)
            {
                peer.excused_delay = own_delay;
            }
            peer.calibration_intervals = if delay < TARGET_DELAY {
                0
            } else {
                peer.calibration_intervals.saturating_sub(1)
            };
            peer.round_trip = None;
        }
        self.finished_intervals += 1;
    }

    fn start_interval(&mut self, now: Tick) {
        self.interval = Some(Interval {
            started_at: now,
            acknowledged_bytes: 0,
        });
    }

    fn is_probing(&self) -> bool {
        self.peers.len() > 1 && self.finished_intervals.is_multiple_of(PROBE_INTERVALS)
    }

    fn limit(&self) -> Option<Rate> {
        let share = if self.is_probing() { PROBE_SHARE } else { 1.0 };
        self.bytes_per_s
            .map(|rate| Rate::new((rate * share) as u64))
    }

    fn record_round_trip(&mut self, sample: LineSample) {
        let is_first = self.peers.is_empty();
        let peer = self.peers.entry(sample.peer).or_insert(Peer {
            base_round_trip: Duration::MAX,
            excused_delay: Duration::ZERO,
            calibration_intervals: if is_first { 0 } else { CALIBRATION_INTERVALS },
            round_trip: None,
        });
        peer.base_round_trip = peer.base_round_trip.min(sample.min_round_trip);
        let shortest = peer.round_trip.unwrap_or(Duration::MAX);
        peer.round_trip = Some(shortest.min(sample.round_trip));
    }

    /// Returns the shortest delay of this interval's peers, preferring those that are calibrated.
    fn shared_delay(&self) -> Duration {
        let delays = self.peers.values().filter_map(|peer| {
            let delay = peer.delay()?.saturating_sub(peer.excused_delay);
            Some((peer.calibration_intervals > 0, delay))
        });
        delays.min().map_or(Duration::ZERO, |(_, delay)| delay)
    }

    fn adjust(&mut self, delay: Duration, bytes: u64, elapsed: Duration) {
        let throughput = bytes as f64 / elapsed.as_secs_f64();
        self.throughput = if self.throughput > 0.0 {
            self.throughput.midpoint(throughput)
        } else {
            throughput
        };
        self.best_throughput = self.best_throughput.max(self.throughput);

        if delay < TARGET_DELAY / 4 {
            self.empty_time += elapsed;
        } else {
            self.empty_time = Duration::ZERO;
        }

        if let Some(excess) = delay.checked_sub(TARGET_DELAY) {
            // While there is a queue, the throughput is the capacity of the line.
            let share = (1.0 - excess.div_duration_f64(DRAIN_TIME)).clamp(0.6, 0.95);
            let min_rate = MIN_RATE.max(self.best_throughput * MIN_SHARE);
            self.bytes_per_s = Some(min_rate.max(self.throughput * share));
            self.delayed_time += elapsed;
            if self.throughput * share <= min_rate {
                self.floor_time += elapsed;
            }
        } else if let Some(rate) = self.bytes_per_s {
            let growth = if self.empty_time > FAST_GROWTH_TIME {
                FAST_GROWTH
            } else {
                GROWTH
            };
            let headroom = 1.0 - delay.div_duration_f64(TARGET_DELAY);
            let rate = rate * (1.0 + growth * headroom);
            self.bytes_per_s = Some(rate.min(2.0 * self.best_throughput).max(MIN_RATE));
            self.delayed_time = Duration::ZERO;
            self.floor_time = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(10);
    /// The capacity of a line of 10 Mbit/s, in bytes per second.
    const HOME_LINE: f64 = 1.25e6;

    /// A queue that holds a second, in front of a line.
    struct Queue {
        capacity: f64,
        bytes: f64,
    }

    impl Queue {
        fn new(capacity: f64) -> Self {
            let bytes = 0.0;
            Self { capacity, bytes }
        }

        /// Adds `bytes`, and returns how many leave the queue in this step.
        fn carry(&mut self, bytes: f64) -> f64 {
            self.bytes = self.capacity.min(self.bytes + bytes);
            let carried = self.bytes.min(self.capacity * STEP.as_secs_f64());
            self.bytes -= carried;
            carried
        }

        fn delay(&self) -> Duration {
            Duration::from_secs_f64(self.bytes / self.capacity)
        }
    }

    struct Receiver {
        round_trip: Duration,
        /// The delay that other people's traffic causes.
        other_delay: Duration,
        /// The receiver's own line.
        queue: Queue,
        first_step: usize,
        /// One sample for each step. The sender sees it a round trip later.
        samples: Vec<LineSample>,
    }

    impl Receiver {
        fn new(round_trip_ms: u64) -> Self {
            Self {
                round_trip: Duration::from_millis(round_trip_ms),
                other_delay: Duration::ZERO,
                queue: Queue::new(f64::MAX),
                first_step: 0,
                samples: Vec::new(),
            }
        }

        fn receive(&mut self, peer: IpAddr, bytes: f64, line_delay: Duration) {
            let acknowledged_bytes = self.queue.carry(bytes) as u64;
            let round_trip = self.round_trip + line_delay + self.queue.delay();
            let previous = self.samples.last().map(|sample| sample.min_round_trip);
            let handshake = self.round_trip + line_delay;
            self.samples.push(LineSample {
                peer,
                round_trip: round_trip + self.other_delay,
                min_round_trip: previous.unwrap_or(handshake).min(round_trip),
                acknowledged_bytes,
            });
        }

        fn arrived_sample(&self) -> Option<LineSample> {
            let steps = self.round_trip.div_duration_f64(STEP) as usize;
            self.samples.iter().rev().nth(steps).copied()
        }
    }

    /// Sends for a minute. Returns the share of the line and its sorted delays in the second half.
    fn send(mut auto: AutoRate, capacity: f64, receivers: &mut [Receiver]) -> (f64, Vec<Duration>) {
        let mut line = Queue::new(capacity);
        let mut limit: Option<Rate> = None;
        let mut sent = 0.0;
        let mut delays = Vec::new();

        for step in 0..6000 {
            let rate = limit.map_or(2.0 * capacity, |rate| rate.bytes_per_s() as f64);
            let mut active: Vec<_> = receivers
                .iter_mut()
                .filter(|receiver| receiver.first_step <= step)
                .collect();
            // TCP sends no faster than the fastest receiver's line, once that line's queue is full.
            let fastest = active.iter().map(|receiver| receiver.queue.capacity);
            let rate = rate.min(2.0 * fastest.fold(0.0, f64::max));
            let carried = line.carry(rate * STEP.as_secs_f64());

            let mut remaining = carried;
            let count = active.len();
            for (number, receiver) in active.iter_mut().enumerate() {
                // The slower receivers come first, and leave what they cannot use to the others.
                let usable = 2.0 * receiver.queue.capacity * STEP.as_secs_f64();
                let bytes = usable.min(remaining / (count - number) as f64);
                remaining -= bytes;

                let peer = IpAddr::from([192, 0, 2, number as u8]);
                receiver.receive(peer, bytes, line.delay());
                if let Some(sample) = receiver.arrived_sample() {
                    limit = auto.update(Tick(0).after(STEP * step as u32), sample);
                }
            }

            if step >= 3000 {
                sent += carried;
                delays.push(line.delay());
            }
        }
        delays.sort();
        (sent / capacity / 30.0, delays)
    }

    fn assert_is_steered((share, delays): (f64, Vec<Duration>), percentile: usize) {
        let delay = delays[delays.len() * percentile / 100 - 1];
        assert!(
            share >= 0.9 && delay.as_millis() <= 100,
            "{share} {delay:?}"
        );
    }

    #[test]
    fn a_transfer_uses_most_of_the_line_and_keeps_the_queue_short() {
        for capacity in [HOME_LINE / 10.0, HOME_LINE, HOME_LINE * 10.0] {
            for round_trip_ms in [1, 50, 100] {
                for auto in [AutoRate::default(), AutoRate::for_server()] {
                    let mut receivers = [Receiver::new(round_trip_ms)];
                    assert_is_steered(send(auto, capacity, &mut receivers), 100);
                }
            }
        }
    }

    #[test]
    fn peers_that_join_later_do_not_lengthen_the_queue() {
        let arrivals = [(10, 0), (150, 25), (60, 800), (30, 1600)];
        let mut receivers = arrivals.map(|(round_trip_ms, first_step)| Receiver {
            first_step,
            ..Receiver::new(round_trip_ms)
        });
        // The queue overshoots for a moment after each probe.
        assert_is_steered(send(AutoRate::for_server(), HOME_LINE, &mut receivers), 95);
    }

    #[test]
    fn a_slow_peer_does_not_slow_down_the_others() {
        let phone = Receiver {
            queue: Queue::new(HOME_LINE / 10.0),
            ..Receiver::new(50)
        };
        let office = Receiver {
            first_step: 1000,
            ..Receiver::new(10)
        };
        let (share, _) = send(
            AutoRate::for_server(),
            HOME_LINE * 100.0,
            &mut [phone, office],
        );
        assert!(share >= 0.9, "{share}");
    }

    #[test]
    fn delays_from_others_slow_a_transfer_but_do_not_stop_it() {
        let receiver = Receiver {
            other_delay: Duration::from_millis(300),
            ..Receiver::new(50)
        };
        let (share, _) = send(AutoRate::default(), HOME_LINE, &mut [receiver]);
        assert!((0.2..0.4).contains(&share), "{share}");
    }

    #[test]
    fn a_server_does_not_slow_down_for_a_clients_own_delay() {
        let phone = Receiver {
            other_delay: Duration::from_millis(80),
            ..Receiver::new(25)
        };
        assert_is_steered(send(AutoRate::for_server(), HOME_LINE, &mut [phone]), 95);
    }

    /// Takes a sample every 100 ms, whose round trip jumps from 5 to 100 ms at the 50th.
    fn limits_after_a_jump(acknowledged_bytes: impl Fn(u32) -> u64) -> Vec<Option<Rate>> {
        let mut auto = AutoRate::default();
        let limit = |step| {
            let round_trip = Duration::from_millis(if step < 50 { 5 } else { 100 });
            let sample = LineSample {
                peer: IpAddr::from([192, 0, 2, 1]),
                round_trip,
                min_round_trip: round_trip,
                acknowledged_bytes: acknowledged_bytes(step),
            };
            auto.update(Tick(0).after(Duration::from_millis(100) * step), sample)
        };
        (0..300).map(limit).collect()
    }

    #[test]
    fn a_longer_route_does_not_count_as_a_queue_for_long() {
        let limits = limits_after_a_jump(|_| 128 << 10);
        assert!(limits[100].is_some() && limits[299].is_none());
    }

    #[test]
    fn a_limit_expires_when_the_transfer_has_ended() {
        let limits = limits_after_a_jump(|step| if step <= 100 { 128 << 10 } else { 0 });
        assert!(limits[100].is_some() && limits[140].is_none());
    }
}
