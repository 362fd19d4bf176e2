//! Measures out bytes with a [`TokenBucket`], whose tokens are called cells here.
//!
//! Using one cell per byte does not work: `governor` stores whole nanoseconds per cell, so a 500
//! MiB/s limit ran 76% too fast. Instead, a cell is the number of bytes allowed in 1/10,000 s, and
//! any fraction of a cell is carried over to the next charge. A *grant* is the largest number of
//! bytes that a single charge can take. [`crate::rate_limit`] builds on this module.

use crate::token_bucket::{Allowance, TokenBucket};
use crate::{Rate, Tick};
use std::time::Duration;

/// Cells per second. Low enough that a cell's duration in nanoseconds is accurate to 0.1%, and high
/// enough that one grant spans several cells.
const CELLS_PER_S: u64 = 10_000;
/// The bucket's capacity in addition to two grants, expressed as the time that it takes to fill.
/// Compensates for tasks that wake up late.
const SLACK: Duration = Duration::from_millis(100);

/// A token bucket that fills at a fixed rate. A single charge takes at most one grant of
/// `grant_bytes`.
pub struct Bucket {
    cells: TokenBucket,
    cell_bytes: u64,
    grant_bytes: u64,
    burst_cells: u32,
    /// Bytes that have been charged, but do not add up to a whole cell yet.
    carry_bytes: u64,
    /// Bytes taken from the bucket and not spent yet.
    reserved_bytes: u64,
}

impl Bucket {
    /// Creates an empty bucket that starts to fill at `now`.
    pub fn new(rate: Rate, now: Tick) -> Self {
        let cell_bytes = (rate.bytes_per_s() / CELLS_PER_S).max(1);
        let grant_bytes = grant_bytes(rate);
        let slack_bytes = (u128::from(rate.bytes_per_s()) * SLACK.as_millis() / 1000) as u64;
        // Two extra cells cover the rounding of the division and the carry.
        let burst_cells =
            u32::try_from((2 * grant_bytes + slack_bytes) / cell_bytes + 2).unwrap_or(u32::MAX);
        let period = Duration::from_nanos(
            (u128::from(cell_bytes) * 1_000_000_000 / u128::from(rate.bytes_per_s())) as u64,
        );

        let mut bucket = Self {
            cells: TokenBucket::full(Allowance {
                burst: burst_cells,
                period,
            }),
            cell_bytes,
            grant_bytes,
            burst_cells,
            carry_bytes: 0,
            reserved_bytes: 0,
        };
        bucket.drain(burst_cells, now);
        bucket
    }

    /// Returns the grant size, which is the maximum number of bytes per charge.
    pub fn grant_bytes(&self) -> u64 {
        self.grant_bytes
    }

    /// Returns the time that an empty bucket takes to fill.
    pub fn fill_time(&self, rate: Rate) -> Duration {
        Duration::from_secs_f64(
            self.burst_cells as f64 * self.cell_bytes as f64 / rate.bytes_per_s() as f64,
        )
    }

    /// Reserves `bytes`, up to the grant size, for the next [`Bucket::spend`]. The reservation
    /// persists if the request is blocked on another bucket, so a retry is not charged twice.
    ///
    /// # Errors
    /// Returns the tick at which to retry if the bucket has too few tokens.
    pub fn reserve(&mut self, bytes: u64, now: Tick) -> Result<(), Tick> {
        let bytes = bytes.min(self.grant_bytes);
        if bytes <= self.reserved_bytes {
            return Ok(());
        }

        // One grant plus the carry always fits in a burst, which has room for two grants.
        let owed_bytes = self.carry_bytes + bytes - self.reserved_bytes;
        let cells = u32::try_from(owed_bytes / self.cell_bytes).unwrap_or(u32::MAX);
        self.cells.take(cells, now)?;

        self.carry_bytes = owed_bytes % self.cell_bytes;
        self.reserved_bytes = bytes;
        Ok(())
    }

    /// Spends reserved bytes.
    pub fn spend(&mut self, bytes: u64) {
        self.reserved_bytes = self.reserved_bytes.saturating_sub(bytes);
    }

    /// Drains the bucket down to one grant. Called after a pause to prevent a burst.
    pub fn limit_burst(&mut self, now: Tick) {
        let grant_cells = u32::try_from(self.grant_bytes / self.cell_bytes + 1).unwrap_or(u32::MAX);
        self.drain(self.burst_cells.saturating_sub(grant_cells), now);
    }

    fn drain(&mut self, cells: u32, now: Tick) {
        // An error means that the bucket holds fewer cells; then there is nothing to drain.
        let _ = self.cells.take(cells, now);
    }
}

/// Returns the grant size for a rate. Grants are small at low rates, so that eight streams sharing
/// 64 KiB/s each get a turn twice a second, and large at high rates to reduce overhead.
fn grant_bytes(rate: Rate) -> u64 {
    let kib_per_s = rate.bytes_per_s() / 1024;
    match kib_per_s {
        0..256 => 4 << 10,
        256..1024 => 16 << 10,
        _ => 64 << 10,
    }
}
