//! Checks that a rate limit is enforced. This also works on a busy machine, where transfers can
//! only get slower.

use std::time::Instant;

/// One mebibyte.
pub const MIB: f64 = 1_048_576.0;
/// Relative tolerance of a limit.
const TOLERANCE: f64 = 0.03;
/// Burst allowance of an idle limiter, in seconds. A transfer may immediately use up to this much
/// credit, accumulated since the limit was set or since the previous transfer.
const BURST_SECS: f64 = 0.1;
/// Slack for two grants of 64 KiB each, which a limit of 1 MiB/s or more may allow beyond its
/// credit. A grant is the number of bytes that the limiter releases at once.
const GRANT_SLACK_BYTES: f64 = 2.0 * 65_536.0;
/// The fraction of the limit that the transfers must reach together, and the fraction of the
/// fastest transfer's rate that each must reach. `larder-policy` tests the precision of limits and
/// fair shares with a simulated clock.
const MIN_RATE_FRACTION: f64 = 0.5;
/// Maximum number of measurements of one limit. Other programs may keep the machine busy for some
/// of them.
const ATTEMPTS: usize = 10;

/// A completed transfer.
pub struct Transfer {
    bytes: usize,
    started: Instant,
    finished: Instant,
}

impl Transfer {
    /// Measures `transfer`, which returns the number of bytes.
    pub fn measure(transfer: impl FnOnce() -> usize) -> Transfer {
        let started = Instant::now();
        let bytes = transfer();
        Transfer {
            bytes,
            started,
            finished: Instant::now(),
        }
    }

    /// Returns the rate in bytes per second.
    pub fn rate(&self) -> f64 {
        self.bytes as f64 / (self.finished - self.started).as_secs_f64()
    }
}

/// Returns the total bytes of concurrent transfers, and the seconds from the first start to the
/// last finish. Summing the individual rates would overestimate the combined rate, because no
/// transfer lasts the whole time.
fn total(transfers: &[Transfer]) -> (f64, f64) {
    let started = transfers
        .iter()
        .map(|transfer| transfer.started)
        .min()
        .expect("there is a transfer");
    let finished = transfers
        .iter()
        .map(|transfer| transfer.finished)
        .max()
        .expect("there is a transfer");
    let bytes = transfers
        .iter()
        .map(|transfer| transfer.bytes)
        .sum::<usize>();
    (bytes as f64, (finished - started).as_secs_f64())
}

/// Asserts that the concurrent transfers returned by `measure` respect `limit`. They must never
/// exceed it by more than the burst allowance. A busy machine may delay some transfers, so the
/// measurement is retried if they are far below the limit or have very unequal rates.
#[track_caller]
pub fn assert_rate_limited(limit: f64, mut measure: impl FnMut() -> Vec<Transfer>) {
    let mut measurements = Vec::new();
    for _ in 0..ATTEMPTS {
        let transfers = measure();
        let (bytes, seconds) = total(&transfers);
        let rates: Vec<_> = transfers.iter().map(Transfer::rate).collect();
        let allowed = limit * (seconds * (1.0 + TOLERANCE) + BURST_SECS) + GRANT_SLACK_BYTES;
        assert!(
            bytes < allowed,
            "{bytes} bytes in {seconds:.3} s exceed {limit}: {rates:?}"
        );
        let slowest = rates.iter().copied().fold(f64::INFINITY, f64::min);
        let fastest = rates.iter().copied().fold(0.0, f64::max);
        if bytes / seconds > limit * MIN_RATE_FRACTION && slowest > fastest * MIN_RATE_FRACTION {
            return;
        }
        measurements.push(rates);
    }
    panic!("the limit of {limit} was not reached, or not shared fairly: {measurements:?}");
}
