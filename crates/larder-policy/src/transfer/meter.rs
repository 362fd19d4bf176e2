//! Measures a transfer's speed, and limits how often its progress is reported and persisted. State
//! changes are not affected: they are always reported and persisted immediately.

use crate::Tick;
use crate::speed::Speed;
use std::time::Duration;

/// Minimum interval between progress reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between commits that only persist progress. A crash loses the progress made
/// since the last commit.
const PERSIST_INTERVAL: Duration = Duration::from_secs(5);

/// Measures the progress of one transfer.
#[derive(Clone, Debug)]
pub struct TransferMeter {
    speed: Speed,
    done_bytes: u64,
    reported_at: Option<Tick>,
    persisted_at: Tick,
}

impl TransferMeter {
    /// Starts measuring a transfer whose progress of `done_bytes` has just been persisted.
    pub fn new(now: Tick, done_bytes: u64) -> Self {
        Self {
            speed: Speed::default(),
            done_bytes,
            reported_at: None,
            persisted_at: now,
        }
    }

    /// Returns the number of bytes received.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes
    }

    /// Records that a total of `done_bytes` has arrived. A value lower than the previous one is
    /// ignored.
    pub fn record_progress(&mut self, now: Tick, done_bytes: u64) {
        if let Some(new_bytes) = done_bytes.checked_sub(self.done_bytes) {
            self.speed.record(now, new_bytes);
            self.done_bytes = done_bytes;
        }
    }

    /// Returns the mean speed over the last ten seconds.
    pub fn speed_bytes_per_s(&self, now: Tick) -> u64 {
        self.speed.bytes_per_s(now) as u64
    }

    /// Returns true if the caller should report the progress now, and if so, restarts the interval.
    /// Returns true at most four times a second.
    pub fn claim_report(&mut self, now: Tick) -> bool {
        let is_due = self
            .reported_at
            .is_none_or(|at| now.since(at) >= REPORT_INTERVAL);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }

    /// Returns true if the caller should persist the progress now, and if so, restarts the
    /// interval. Returns true at most once every five seconds.
    pub fn claim_persist(&mut self, now: Tick) -> bool {
        let is_due = now.since(self.persisted_at) >= PERSIST_INTERVAL;
        if is_due {
            self.persisted_at = now;
        }
        is_due
    }
}

/// Returns `part` as a percentage of `whole`, rounded down so that only a complete file shows 100.
pub fn percent_of(part: u64, whole: u64) -> u64 {
    if whole == 0 {
        100
    } else {
        u64::try_from(u128::from(part) * 100 / u128::from(whole)).unwrap_or(100)
    }
}

/// Returns `part` as a percentage of `whole`, rounded to two decimals. Only a complete file
/// shows 100.
pub fn precise_percent_of(part: u64, whole: u64) -> f64 {
    let whole = whole.max(1);
    let hundredths = (u128::from(part) * 10_000 + u128::from(whole / 2)) / u128::from(whole);
    let max_hundredths = if part < whole { 9_999 } else { 10_000 };
    hundredths.min(max_hundredths) as f64 / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_file_shows_100_percent() {
        let all = [
            precise_percent_of(10 << 20, 2 << 30),
            precise_percent_of(199_999, 200_000),
            precise_percent_of(5, 5),
        ];
        assert_eq!(all, [0.49, 99.99, 100.0]);
        assert_eq!(
            precise_percent_of(0, 0),
            0.0,
            "callers report 100 themselves once an empty file is complete"
        );
    }

    #[test]
    fn progress_reports_and_commits_are_rate_limited() {
        let at = |ms: u64| Tick(0).after(Duration::from_millis(ms));
        let mut meter = TransferMeter::new(at(0), 100);
        let mut reports = 0;
        let mut stores = 0;
        for tenth in 0..200 {
            let now = at(tenth * 100);
            meter.record_progress(now, 100 + tenth * 50);
            reports += u32::from(meter.claim_report(now));
            stores += u32::from(meter.claim_persist(now));
        }
        // Reports are 300 ms apart rather than 250 ms, because the meter is polled every 100 ms.
        assert_eq!((reports, stores), (67, 3));
        meter.record_progress(at(20_000), 7);
        assert_eq!(
            meter.done_bytes(),
            100 + 199 * 50,
            "progress never decreases"
        );
        assert!((450..=550).contains(&meter.speed_bytes_per_s(at(20_000))));
    }
}
