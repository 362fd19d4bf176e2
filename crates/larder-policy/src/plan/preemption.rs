//! Lets urgent chunks preempt less urgent ones on a slow connection.
//!
//! Once requested, a chunk cannot be overtaken, and it shares the connection with every later
//! request. To make sure that an urgent chunk waits for at most one less urgent chunk, the others
//! in flight are abandoned and requested again later. Each chunk is preempted at most once, so less
//! urgent work always makes progress.
//!
//! Connection speed is measured between consecutive chunks of one response. That interval contains
//! no round trip, so high latency is not mistaken for low bandwidth.
//!
//! Merely not reading the other responses would tie up their threads until the server dropped them
//! as stalled. Requesting one chunk at a time would always cost a round trip per chunk.

use super::chunk::Chunk;
use super::class::Class;
use crate::Tick;
use larder_core::{ChunkId, chunker};
use std::time::Duration;

/// The connection counts as slow if a chunk would take longer than this with the connection to
/// itself. At the mean chunk size, that is a speed below 4 MiB/s. With three other calls in flight,
/// the chunk takes four times as long.
const SLOW_CHUNK_TIME: Duration = Duration::from_millis(65);
/// Chunks expected within this time are not abandoned, because abandoning closes their connection
/// and reconnecting takes just as long.
const RECONNECT_TIME: Duration = Duration::from_millis(125);
/// Measurements are capped at this speed, so that the average reacts quickly when the connection
/// slows down. At this speed, even the largest chunk takes less than [`SLOW_CHUNK_TIME`].
const MAX_MEASURED_BYTES_PER_S: f64 = 16.0 * 1024.0 * 1024.0;
/// The weight of a new sample in the moving average.
const SAMPLE_WEIGHT: f64 = 0.25;
/// Measurements expire after this much idle time, because the rate limit may have changed.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// Measures the connection's speed and decides which chunks to preempt.
pub(super) struct Preemption {
    /// `None` before the first measurement. Nothing is abandoned until then.
    bytes_per_s: Option<f64>,
    last_arrival_at: Tick,
}

impl Preemption {
    pub(super) fn new() -> Self {
        Self {
            bytes_per_s: None,
            last_arrival_at: Tick(0),
        }
    }

    /// Records that a request starts while nothing is in flight.
    pub(super) fn begin(&mut self, now: Tick) {
        if now.since(self.last_arrival_at) > MAX_IDLE {
            self.bytes_per_s = None;
        }
    }

    /// Records the arrival of a chunk. `calls` is the number of calls in flight, and `elapsed` is
    /// the time since the previous chunk of the same response.
    pub(super) fn record_arrival(
        &mut self,
        now: Tick,
        bytes: u32,
        elapsed: Option<Duration>,
        calls: usize,
    ) {
        self.last_arrival_at = now;
        let Some(elapsed) = elapsed else { return };
        // The calls share the connection, so its total speed is this call's speed times the number
        // of calls.
        let measured =
            (f64::from(bytes) * calls as f64 / elapsed.as_secs_f64()).min(MAX_MEASURED_BYTES_PER_S);
        let old = self.bytes_per_s.unwrap_or(measured);
        self.bytes_per_s = Some(old + (measured - old) * SAMPLE_WEIGHT);
    }

    /// Returns the in-flight chunks to abandon before requesting `next`. The earliest less urgent
    /// chunk is spared, because it will arrive soonest. `in_flight` must be in request order.
    pub(super) fn chunks_to_preempt<'a>(
        &self,
        next: &Chunk,
        in_flight: impl Iterator<Item = &'a Chunk>,
    ) -> Vec<ChunkId> {
        if !self.takes_longer(u64::from(next.size_bytes), SLOW_CHUNK_TIME) {
            return Vec::new();
        }
        let others = in_flight
            .filter(|chunk| chunk.is_less_urgent_than(next))
            .skip(1);
        let others: Vec<&Chunk> = others.filter(|chunk| !chunk.was_preempted).collect();
        let bytes: u64 = others.iter().map(|chunk| u64::from(chunk.size_bytes)).sum();
        if self.takes_longer(bytes, RECONNECT_TIME) {
            others.iter().map(|chunk| chunk.id).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns true if `next` must be delayed. This applies only to bulk chunks (less urgent than
    /// read-ahead) on a slow connection, in three cases:
    ///
    /// - A more urgent chunk in flight has already been overtaken by a less urgent chunk.
    /// - A more urgent chunk is in flight, and at least one chunk in flight is a bulk chunk.
    /// - `next` was preempted before, and a bulk chunk is in flight. `next` cannot be preempted
    ///   again, so it has to be the earliest bulk chunk, which is spared anyway.
    pub(super) fn must_wait<'a>(
        &self,
        next: &Chunk,
        in_flight: impl Iterator<Item = &'a Chunk>,
    ) -> bool {
        let is_bulk = |chunk: &Chunk| chunk.class > Some(Class::READ_AHEAD);
        let is_slow = self.takes_longer(chunker::AVG_BYTES as u64, SLOW_CHUNK_TIME);
        if !is_bulk(next) || !is_slow {
            return false;
        }

        let mut has_other_bulk_fetch = false;
        let mut delays_others = false;
        for chunk in in_flight {
            if next.is_less_urgent_than(chunk) {
                if chunk.was_overtaken {
                    return true;
                }
                delays_others = true;
            }
            if is_bulk(chunk) {
                has_other_bulk_fetch = true;
            }
        }
        has_other_bulk_fetch && (delays_others || next.was_preempted)
    }

    fn takes_longer(&self, bytes: u64, threshold: Duration) -> bool {
        self.bytes_per_s
            .is_some_and(|speed| bytes as f64 > speed * threshold.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u32 = chunker::AVG_BYTES as u32;

    /// Records `count` chunks that took `took_ms` each, and returns true if the connection then
    /// counts as slow.
    fn is_slow(preemption: &mut Preemption, took_ms: u64, count: usize) -> bool {
        let elapsed = Some(Duration::from_millis(took_ms));
        (0..count).for_each(|_| preemption.record_arrival(Tick(1), CHUNK_BYTES, elapsed, 1));
        preemption.takes_longer(CHUNK_BYTES.into(), SLOW_CHUNK_TIME)
    }

    #[test]
    fn a_short_stall_does_not_make_a_connection_slow() {
        let mut preemption = Preemption::new();
        assert!(!is_slow(&mut preemption, 2, 10));
        assert!(!is_slow(&mut preemption, 2000, 1));
        assert!(is_slow(&mut preemption, 250, 10));
    }

    #[test]
    fn a_pause_discards_the_measurement() {
        let mut preemption = Preemption::new();
        assert!(is_slow(&mut preemption, 250, 1));
        preemption.begin(Tick(1_000_000_000));
        assert!(
            is_slow(&mut preemption, 0, 0),
            "a short pause changes nothing"
        );
        preemption.begin(Tick(2_000_000_000));
        assert!(!is_slow(&mut preemption, 0, 0));
    }
}
