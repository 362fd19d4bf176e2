//! Checks that a rate limit is enforced. This also works on a busy machine, where transfers can
//! only get slower. `larder-policy` tests with a simulated clock that limits are reached and shared
//! fairly, and the benchmark measures it.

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

/// Asserts that the concurrent transfers returned by `measure` exceed `limit`, in bytes per second,
/// by no more than the burst allowance.
#[track_caller]
pub fn assert_rate_limited(limit: f64, measure: impl FnOnce() -> Vec<Transfer>) {
    let transfers = measure();
    let (bytes, seconds) = total(&transfers);
    let rates: Vec<_> = transfers.iter().map(Transfer::rate).collect();

    let allowed = limit * (seconds * (1.0 + TOLERANCE) + BURST_SECS) + GRANT_SLACK_BYTES;
    assert!(
        bytes < allowed,
        "{bytes} bytes in {seconds:.3} s exceed {limit}: {rates:?}"
    );
}
