//! Lets urgent chunks overtake less urgent ones over a slow connection.
//!
//! Requested chunks cannot be overtaken, and share the connection with all chunks that are requested later.
//! Therefore an urgent chunk waits for one less urgent chunk at most. The others in flight are abandoned, and
//! requested again later. That happens to each chunk only once, so less urgent work always makes progress.
//!
//! The speed of the connection is measured between two chunks of one response. That time contains no round
//! trip, so a long path does not count as a slow one.
//!
//! See `docs/decisions/0166-urgent-chunks-wait-for-one-other.md`.

use super::chunk::Chunk;
use super::class::Class;
use crate::Tick;
use larder_core::{ChunkId, chunker};
use std::time::Duration;

/// The connection counts as slow for a chunk that takes longer than this on its own. For a chunk of mean
/// size, that is below 4 MiB/s. Beside three other calls, the chunk takes four times as long.
const SLOW: Duration = Duration::from_millis(65);
/// Chunks that arrive within this time are not abandoned. Abandoning them closes their connection, and
/// opening another one takes as long.
const RECONNECT: Duration = Duration::from_millis(125);
/// The highest speed that counts, so that the measurement soon follows if the connection becomes slow. Not
/// even the longest chunk takes [`SLOW`] at this speed.
const FAST_BYTES_PER_S: f64 = 16.0 * 1024.0 * 1024.0;
/// The weight of a new measurement beside the earlier ones.
const WEIGHT: f64 = 0.25;
/// The measurements are outdated after this time without a request: there may be another limit by now.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The measured speed of the connection, and the resulting precedence.
pub(super) struct Precedence {
    /// `None` before the first measurement. Nothing is abandoned until then.
    bytes_per_s: Option<f64>,
    arrived_at: Tick,
}

impl Precedence {
    pub(super) fn new() -> Self {
        Self { bytes_per_s: None, arrived_at: Tick(0) }
    }

    /// Records that a request starts while nothing is in flight.
    pub(super) fn begin(&mut self, now: Tick) {
        if now.since(self.arrived_at) > IDLE_MAX {
            self.bytes_per_s = None;
        }
    }

    /// Records an arrival while `calls` were in flight. `took` is the time since the chunk before it in the
    /// same response.
    pub(super) fn arrived(&mut self, now: Tick, bytes: u32, took: Option<Duration>, calls: usize) {
        self.arrived_at = now;
        let Some(took) = took else { return };
        // The calls share the connection.
        let measured = (f64::from(bytes) * calls as f64 / took.as_secs_f64()).min(FAST_BYTES_PER_S);
        let old = self.bytes_per_s.unwrap_or(measured);
        self.bytes_per_s = Some(old + (measured - old) * WEIGHT);
    }

    /// Returns the chunks in flight that have to be abandoned before `next` is requested. The one that was
    /// requested first is not among them: it arrives soonest. `in_flight` is in the order of the requests.
    pub(super) fn cut_off<'a>(
        &self,
        next: &Chunk,
        in_flight: impl Iterator<Item = &'a Chunk>,
    ) -> Vec<ChunkId> {
        if !self.takes_longer(u64::from(next.size_bytes), SLOW) {
            return Vec::new();
        }
        let others = in_flight.filter(|chunk| chunk.is_less_urgent_than(next)).skip(1);
        let others: Vec<&Chunk> = others.filter(|chunk| !chunk.was_cut_off).collect();
        let bytes: u64 = others.iter().map(|chunk| u64::from(chunk.size_bytes)).sum();
        if self.takes_longer(bytes, RECONNECT) {
            others.iter().map(|chunk| chunk.id).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns true if `next` may not be requested yet, because a more urgent chunk would wait for a second
    /// less urgent one. A chunk that was cut off also waits until no other fetch is in flight, because the
    /// first one is spared.
    pub(super) fn has_to_wait<'a>(&self, next: &Chunk, in_flight: impl Iterator<Item = &'a Chunk>) -> bool {
        let reads = Some(Class::READAHEAD);
        if next.class <= reads || !self.takes_longer(chunker::AVG_BYTES as u64, SLOW) {
            return false;
        }
        let mut is_alone = true;
        let mut delays_others = false;
        for chunk in in_flight {
            if next.is_less_urgent_than(chunk) {
                if chunk.has_waited {
                    return true;
                }
                delays_others = true;
            }
            is_alone &= chunk.class <= reads;
        }
        !is_alone && (delays_others || next.was_cut_off)
    }

    fn takes_longer(&self, bytes: u64, than: Duration) -> bool {
        self.bytes_per_s.is_some_and(|speed| bytes as f64 > speed * than.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u32 = chunker::AVG_BYTES as u32;

    /// Returns true if the connection is slow after `count` chunks that took this long each.
    fn is_slow(precedence: &mut Precedence, took_ms: u64, count: usize) -> bool {
        let took = Some(Duration::from_millis(took_ms));
        (0..count).for_each(|_| precedence.arrived(Tick(1), CHUNK_BYTES, took, 1));
        precedence.takes_longer(CHUNK_BYTES.into(), SLOW)
    }

    #[test]
    fn a_short_stall_does_not_make_a_connection_slow() {
        let mut precedence = Precedence::new();
        assert!(!is_slow(&mut precedence, 2, 10));
        assert!(!is_slow(&mut precedence, 2000, 1));
        assert!(is_slow(&mut precedence, 250, 10));
    }

    #[test]
    fn a_pause_discards_the_measurement() {
        let mut precedence = Precedence::new();
        assert!(is_slow(&mut precedence, 250, 1));
        precedence.begin(Tick(1_000_000_000));
        assert!(is_slow(&mut precedence, 0, 0), "a short pause changes nothing");
        precedence.begin(Tick(2_000_000_000));
        assert!(!is_slow(&mut precedence, 0, 0));
    }
}
