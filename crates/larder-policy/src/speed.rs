//! Measures transfer speed over the last ten seconds, for display to users. The planner uses its
//! own measurements, such as those in `concurrency_window`.

use crate::Tick;

/// The number of seconds over which speed is averaged.
const WINDOW_S: usize = 10;
const SECOND_NS: u64 = 1_000_000_000;

/// Byte counts for the last ten seconds, in one-second buckets.
#[derive(Clone, Debug, Default)]
pub struct Speed {
    bytes_by_second: [u64; WINDOW_S],
    /// The latest second in which bytes were transferred.
    newest_s: u64,
    /// The time of the first bytes after a pause of ten seconds or more.
    active_since: Tick,
}

fn bucket_index(second: u64) -> usize {
    (second % WINDOW_S as u64) as usize
}

impl Speed {
    /// Records transferred bytes.
    pub fn record(&mut self, now: Tick, bytes: u64) {
        let second = now.0 / SECOND_NS;
        // Clear the buckets that are reused for the seconds since the last record.
        let elapsed_s = second.saturating_sub(self.newest_s).min(WINDOW_S as u64);
        for age in 0..elapsed_s {
            self.bytes_by_second[bucket_index(second - age)] = 0;
        }
        self.newest_s = self.newest_s.max(second);
        if self.bytes_by_second.iter().all(|bytes| *bytes == 0) {
            self.active_since = now;
        }
        self.bytes_by_second[bucket_index(second)] += bytes;
    }

    /// Returns the mean speed over the last ten seconds, or since the transfer became active if
    /// that is more recent. Averages over at least one second, so that the first bytes do not give
    /// an absurdly high speed.
    pub fn bytes_per_s(&self, now: Tick) -> f64 {
        let second = now.0 / SECOND_NS;
        let window_seconds = (0..WINDOW_S as u64).filter_map(|age| second.checked_sub(age));
        let recent = window_seconds
            .filter(|second| *second <= self.newest_s && self.newest_s - second < WINDOW_S as u64);
        let bytes: u64 = recent
            .map(|second| self.bytes_by_second[bucket_index(second)])
            .sum();

        // The newest bucket covers only the part of the current second that has passed.
        let window_ns = (WINDOW_S as u64 - 1) * SECOND_NS + now.0 % SECOND_NS;
        let elapsed_ns = window_ns
            .min(now.0.saturating_sub(self.active_since.0))
            .max(SECOND_NS);
        bytes as f64 * 1e9 / elapsed_ns as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_ms(ms: u64) -> Tick {
        Tick(ms * 1_000_000)
    }

    #[test]
    fn speed_is_averaged_over_the_last_ten_seconds() {
        let mut speed = Speed::default();
        let assert_close = |speed: &Speed, ms, expected: f64| {
            let actual = speed.bytes_per_s(at_ms(ms));
            assert!(
                (actual - expected).abs() <= expected * 0.02,
                "{ms} ms: {actual}, not {expected}"
            );
        };
        assert_close(&speed, 5, 0.0);
        for tenth in 0..300 {
            speed.record(at_ms(5_000 + tenth * 100), 1000);
        }
        assert_close(&speed, 35_000, 10_000.0);
        for tenth in 0..200 {
            speed.record(at_ms(35_000 + tenth * 100), 50);
        }
        assert_close(&speed, 55_000, 500.0);
        assert_close(&speed, 60_500, 2000.0 / 9.5);
        assert_close(&speed, 66_000, 0.0);
        speed.record(at_ms(3_600_000), 700);
        assert_close(&speed, 3_600_001, 700.0);
    }
}
