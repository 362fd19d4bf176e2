//! A token bucket for bytes, built on governor, which counts cells.
//!
//! One byte per cell does not work: governor keeps whole nanoseconds per cell, so 500 MiB/s came
//! out 76 % too fast. Here a cell is the bytes of 1/10,000 s, and the part of a cell that a charge
//! leaves over is carried into the next charge. Only [`crate::throttle`] uses this module.

use crate::{Rate, Tick};
use governor::clock::Clock;
use governor::middleware::NoOpMiddleware;
use governor::nanos::Nanos;
use governor::state::{InMemoryState, NotKeyed};
use governor::{Quota, RateLimiter};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Cells per second: few enough that a cell's duration in nanoseconds is exact to 0.1 %, and enough
/// that a piece has several cells.
const CELLS_PER_S: u64 = 10_000;
/// Extra capacity beyond two pieces, as the time that it takes to fill. It makes up for a task that
/// woke up late.
const SLACK: Duration = Duration::from_millis(100);

/// A bucket that fills at a given rate. One charge takes at most one piece.
pub struct Bucket {
    limiter: RateLimiter<NotKeyed, InMemoryState, ManualClock, NoOpMiddleware<Nanos>>,
    clock: ManualClock,
    cell_bytes: u64,
    piece_bytes: u64,
    burst_cells: u32,
    /// Bytes charged that do not fill a cell yet.
    carry_bytes: u64,
    /// Bytes taken from the limiter and not spent yet.
    reserved_bytes: u64,
}

impl Bucket {
    /// Creates an empty bucket that starts to fill at `now`.
    pub fn new(rate: Rate, now: Tick) -> Self {
        let cell_bytes = (rate.bytes_per_s() / CELLS_PER_S).max(1);
        let piece_bytes = piece_bytes(rate);
        let slack_bytes = (u128::from(rate.bytes_per_s()) * SLACK.as_millis() / 1000) as u64;
        let burst_cells = u32::try_from((2 * piece_bytes + slack_bytes) / cell_bytes + 2).unwrap_or(u32::MAX);
        let period = Duration::from_nanos(
            (u128::from(cell_bytes) * 1_000_000_000 / u128::from(rate.bytes_per_s())) as u64,
        );
        let burst = NonZeroU32::new(burst_cells).unwrap_or(NonZeroU32::MIN);
        let quota =
            Quota::with_period(period).expect("a cell takes at least a nanosecond").allow_burst(burst);
        let clock = ManualClock::at(now);
        let bucket = Self {
            limiter: RateLimiter::direct_with_clock(quota, clock.clone()),
            clock,
            cell_bytes,
            piece_bytes,
            burst_cells,
            carry_bytes: 0,
            reserved_bytes: 0,
        };
        bucket.drain(burst_cells);
        bucket
    }

    /// Returns the most bytes of one charge.
    pub fn piece_bytes(&self) -> u64 {
        self.piece_bytes
    }

    /// Returns the time that an empty bucket takes to fill.
    pub fn fill_time(&self, rate: Rate) -> Duration {
        Duration::from_secs_f64(self.burst_cells as f64 * self.cell_bytes as f64 / rate.bytes_per_s() as f64)
    }

    /// Reserves `bytes`, at most one piece, for the next [`Bucket::spend`]. The reservation stays
    /// if another bucket of the same request is empty, so asking again charges nothing more.
    ///
    /// # Errors
    /// The tick at which to try again.
    pub fn reserve(&mut self, bytes: u64, now: Tick) -> Result<(), Tick> {
        self.clock.set(now);
        let bytes = bytes.min(self.piece_bytes);
        let Some(missing) = bytes.checked_sub(self.reserved_bytes).filter(|missing| *missing > 0) else {
            return Ok(());
        };
        let due = self.carry_bytes + missing;
        let cells = u32::try_from(due / self.cell_bytes).unwrap_or(u32::MAX);
        if let Some(cells) = NonZeroU32::new(cells) {
            match self.limiter.check_n(cells) {
                Ok(Ok(())) => {}
                Ok(Err(until)) => return Err(Tick(until.earliest_possible().as_u64())),
                Err(_) => unreachable!("a piece and the carry fit the burst of two pieces"),
            }
        }
        self.carry_bytes = due % self.cell_bytes;
        self.reserved_bytes = bytes;
        Ok(())
    }

    /// Spends reserved bytes.
    pub fn spend(&mut self, bytes: u64) {
        self.reserved_bytes = self.reserved_bytes.saturating_sub(bytes);
    }

    /// Reduces the contents to one piece. Called after a pause, so that a pause does not allow a burst.
    pub fn limit_burst(&self, now: Tick) {
        self.clock.set(now);
        let piece_cells = u32::try_from(self.piece_bytes / self.cell_bytes + 1).unwrap_or(u32::MAX);
        self.drain(self.burst_cells.saturating_sub(piece_cells));
    }

    fn drain(&self, cells: u32) {
        if let Some(cells) = NonZeroU32::new(cells) {
            // An error means that the bucket holds fewer cells; then there is nothing to drain.
            let _ = self.limiter.check_n(cells);
        }
    }
}

/// Returns the bytes granted at a time. Small at low rates, so that eight streams at 64 KiB/s still
/// take turns twice a second; large at high rates, so that granting costs little.
fn piece_bytes(rate: Rate) -> u64 {
    match rate.bytes_per_s() {
        0..0x4_0000 => 4 << 10,
        0x4_0000..0x10_0000 => 16 << 10,
        _ => 64 << 10,
    }
}

/// The clock that governor reads. It shows the tick of the latest call.
#[derive(Clone, Debug)]
struct ManualClock(Arc<AtomicU64>);

impl ManualClock {
    fn at(now: Tick) -> Self {
        ManualClock(Arc::new(AtomicU64::new(now.0)))
    }

    fn set(&self, now: Tick) {
        self.0.store(now.0, Ordering::Relaxed);
    }
}

impl Clock for ManualClock {
    type Instant = Nanos;

    fn now(&self) -> Nanos {
        self.0.load(Ordering::Relaxed).into()
    }
}
