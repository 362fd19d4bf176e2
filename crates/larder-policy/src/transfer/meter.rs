//! The speed of a transfer, and how often its progress is reported and stored. This is only about progress:
//! each change of the state is reported and stored at once.

use crate::Tick;
use crate::speed::Speed;
use std::time::Duration;

/// The shortest time between two reports of progress.
const REPORT_PAUSE: Duration = Duration::from_millis(250);
/// The shortest time between two commits that store only progress. If the process dies, the progress of this
/// time is lost.
const STORE_PAUSE: Duration = Duration::from_secs(5);

/// Measures the progress of one transfer.
#[derive(Clone, Debug)]
pub struct TransferMeter {
    speed: Speed,
    done_bytes: u64,
    reported_at: Option<Tick>,
    stored_at: Tick,
}

impl TransferMeter {
    /// Measures from now on a transfer of which `done_bytes` have arrived, and were just stored.
    pub fn new(now: Tick, done_bytes: u64) -> Self {
        Self { speed: Speed::default(), done_bytes, reported_at: None, stored_at: now }
    }

    /// Returns how much has arrived.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes
    }

    /// Records that `done_bytes` have arrived by now. Fewer than before change nothing.
    pub fn arrived(&mut self, now: Tick, done_bytes: u64) {
        if let Some(new_bytes) = done_bytes.checked_sub(self.done_bytes) {
            self.speed.moved(now, new_bytes);
            self.done_bytes = done_bytes;
        }
    }

    /// Returns the mean speed over the last ten seconds.
    pub fn speed_bytes_per_s(&self, now: Tick) -> u64 {
        self.speed.bytes_per_s(now) as u64
    }

    /// Returns true if the caller should report the progress now: at most four times a second.
    pub fn claim_report(&mut self, now: Tick) -> bool {
        let is_due = self.reported_at.is_none_or(|at| now.since(at) >= REPORT_PAUSE);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// Returns true if the caller should store the progress now: at most every five seconds.
    pub fn claim_store(&mut self, now: Tick) -> bool {
        let is_due = now.since(self.stored_at) >= STORE_PAUSE;
        if is_due {
            self.stored_at = now;
        }
        is_due
    }
}

/// Returns `part` as a whole percentage of `whole`. It is 100 only if all of it is there.
pub fn percent_of(part: u64, whole: u64) -> u64 {
    if whole == 0 { 100 } else { u64::try_from(u128::from(part) * 100 / u128::from(whole)).unwrap_or(100) }
}

/// Returns a part of a file in percent, rounded to two decimals. Only the whole file is 100 %.
pub fn fine_percent_of(part: u64, whole: u64) -> f64 {
    let whole = whole.max(1);
    let hundredths = (u128::from(part) * 10_000 + u128::from(whole / 2)) / u128::from(whole);
    let most = if part < whole { 9_999 } else { 10_000 };
    hundredths.min(most) as f64 / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_file_is_complete() {
        let all =
            [fine_percent_of(10 << 20, 2 << 30), fine_percent_of(199_999, 200_000), fine_percent_of(5, 5)];
        assert_eq!(all, [0.49, 99.99, 100.0]);
        assert_eq!(fine_percent_of(0, 0), 0.0, "an empty file is published at once");
    }

    #[test]
    fn progress_is_reported_and_stored_now_and_then() {
        let at = |ms: u64| Tick(0).after(Duration::from_millis(ms));
        let mut meter = TransferMeter::new(at(0), 100);
        let mut reports = 0;
        let mut stores = 0;
        for tenth in 0..200 {
            let now = at(tenth * 100);
            meter.arrived(now, 100 + tenth * 50);
            reports += u32::from(meter.claim_report(now));
            stores += u32::from(meter.claim_store(now));
        }
        // Every 300 ms, because there are ten calls a second.
        assert_eq!((reports, stores), (67, 3));
        meter.arrived(at(20_000), 7);
        assert_eq!(meter.done_bytes(), 100 + 199 * 50, "bytes never shrink");
        assert!((450..=550).contains(&meter.speed_bytes_per_s(at(20_000))));
    }
}
