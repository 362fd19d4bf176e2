//! Checks that a rate limit is kept, also on a busy machine: that can only make transfers slower.

use std::time::Instant;

/// One mebibyte.
pub const MIB: f64 = 1_048_576.0;
/// Relative tolerance of a limit.
const TOLERANCE: f64 = 0.03;
/// How long an idle limit collects credit, in seconds. A transfer that starts within this time after the
/// limit was set, or after another transfer, may use that credit at once.
const CREDIT_S: f64 = 0.1;
/// The two pieces that a limit of 1 MiB/s or more may grant beyond its credit.
const PIECES: f64 = 2.0 * 65_536.0;
/// The part of a limit that transfers must reach, and the part of the fastest one's rate that each of them
/// must have. `larder-policy` tests how precise limits and shares are, with a simulated clock.
const REACHED: f64 = 0.5;
/// Maximum number of measurements of one limit. Other programs may keep the machine busy for some of them.
const ATTEMPTS: usize = 10;

/// A transfer that has ended.
pub struct Transfer {
    bytes: usize,
    started: Instant,
    ended: Instant,
}

impl Transfer {
    /// Measures `transfer`, which returns the number of bytes.
    pub fn measure(transfer: impl FnOnce() -> usize) -> Transfer {
        let started = Instant::now();
        let bytes = transfer();
        Transfer { bytes, started, ended: Instant::now() }
    }

    /// Returns the rate in bytes per second.
    pub fn rate(&self) -> f64 {
        self.bytes as f64 / (self.ended - self.started).as_secs_f64()
    }
}

/// Returns the bytes of simultaneous transfers and the seconds from the first start to the last end. The sum
/// of their rates would be higher than this common rate, because none of them lasts the whole time.
fn total(transfers: &[Transfer]) -> (f64, f64) {
    let started = transfers.iter().map(|transfer| transfer.started).min().expect("there is a transfer");
    let ended = transfers.iter().map(|transfer| transfer.ended).max().expect("there is a transfer");
    let bytes = transfers.iter().map(|transfer| transfer.bytes).sum::<usize>();
    (bytes as f64, (ended - started).as_secs_f64())
}

/// Panics unless the simultaneous transfers that `measure` returns keep the limit. They must never exceed it
/// by more than its credit. The machine may delay some of them, so they are measured again if they are far
/// below the limit, or have very unequal rates.
#[track_caller]
pub fn assert_keeps(limit: f64, mut measure: impl FnMut() -> Vec<Transfer>) {
    let mut seen = Vec::new();
    for _ in 0..ATTEMPTS {
        let transfers = measure();
        let (bytes, seconds) = total(&transfers);
        let rates: Vec<_> = transfers.iter().map(Transfer::rate).collect();
        let allowed = limit * (seconds * (1.0 + TOLERANCE) + CREDIT_S) + PIECES;
        assert!(bytes < allowed, "{bytes} bytes in {seconds:.3} s exceed {limit}: {rates:?}");
        let least = rates.iter().copied().fold(f64::INFINITY, f64::min);
        let most = rates.iter().copied().fold(0.0, f64::max);
        if bytes / seconds > limit * REACHED && least > most * REACHED {
            return;
        }
        seen.push(rates);
    }
    panic!("{limit} is not reached, or not shared: {seen:?}");
}
