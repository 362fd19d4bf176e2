//! Known time: a clock that is protected against wall clock jumps. History, the trash and
//! everything else that expires by age use it.
//!
//! The wall clock may be off by years, either briefly or since boot. While the machine is running,
//! known time therefore advances only with uptime. The wall clock is used only to learn how long
//! the machine was off: shortly after boot, known time may jump forward to it, up to a limit. Known
//! time never moves backward.
//!
//! See `docs/decisions/0061-history-expires-by-uptime.md`.

use larder_core::{DAY_NS, HOUR_NS, Timestamp};

/// Maximum total clock jump accepted per boot, regardless of the retention period.
const MAX_JUMP_NS: i64 = 15 * DAY_NS;
/// Clock jumps are accepted until this uptime. A machine without a battery-backed clock gets the
/// time from the network a few minutes after boot, and the first purge, an hour after startup,
/// still has to pick up that correction.
const BOOT_WINDOW_NS: i64 = 2 * HOUR_NS;

/// Returns the maximum clock jump per boot for a retention period of `retention_ns`, chosen so that
/// a wrong clock expires at most the older half of the retained data. If `retention_ns` is 0, the
/// global limit applies.
pub fn max_jump_ns(retention_ns: i64) -> i64 {
    if retention_ns == 0 {
        MAX_JUMP_NS
    } else {
        (retention_ns / 2).min(MAX_JUMP_NS)
    }
}

/// A lower bound on the real time. A misconfigured wall clock can move it only by a limited amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownTime {
    /// The known time at the last comparison with the wall clock.
    pub at: Timestamp,
    /// The uptime at that comparison, or `None` if it happened in an earlier boot.
    pub uptime_ns: Option<i64>,
    /// The total of the clock jumps accepted in this boot.
    pub jumped_ns: i64,
}

impl KnownTime {
    /// Creates a known time from a value recorded before this boot.
    pub fn new(at: Timestamp) -> Self {
        Self {
            at,
            uptime_ns: None,
            jumped_ns: 0,
        }
    }

    /// Returns the known time, advanced by uptime only.
    pub fn advanced_by_uptime(&self, uptime_ns: i64) -> Timestamp {
        let elapsed_ns = self
            .uptime_ns
            .map_or(0, |last_ns| uptime_ns.saturating_sub(last_ns).max(0));
        Timestamp(self.at.0.saturating_add(elapsed_ns))
    }

    /// Advances by uptime, and then jumps to the wall clock time `now` if allowed. Jumps are
    /// allowed on the first call after a boot and during the first two hours of uptime, up to
    /// `max_jump_ns` in total. Returns how far the wall clock is still ahead.
    pub fn advance(&mut self, now: Timestamp, uptime_ns: i64, max_jump_ns: i64) -> i64 {
        self.at = self.advanced_by_uptime(uptime_ns);
        let is_first_call = self.uptime_ns.is_none();
        self.uptime_ns = Some(uptime_ns);

        let is_booting = is_first_call || uptime_ns < BOOT_WINDOW_NS;
        let ahead_ns = now.0.saturating_sub(self.at.0).max(0);
        let jumped_ns = self.jumped_ns.saturating_add(ahead_ns);
        if !is_booting || jumped_ns > max_jump_ns {
            return ahead_ns;
        }
        self.at = self.at.max(now);
        self.jumped_ns = jumped_ns;
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the new known time, and how far the wall clock is ahead of it.
    fn advance(known_time: &mut KnownTime, now_ns: i64, uptime_ns: i64) -> (i64, i64) {
        let ahead_ns = known_time.advance(Timestamp(now_ns), uptime_ns, 2 * DAY_NS);
        (known_time.at.0, ahead_ns)
    }

    #[test]
    fn clock_jump_after_boot_is_bounded() {
        let booted = || KnownTime::new(Timestamp(10 * DAY_NS));
        // The wall clock is one day ahead, slightly behind, far behind, and too far ahead to be
        // accepted.
        for (now, known, ahead) in [(11, 11, 0), (9, 10, 0), (-400, 10, 0), (410, 10, 400)] {
            assert_eq!(
                advance(&mut booted(), now * DAY_NS, 0),
                (known * DAY_NS, ahead * DAY_NS)
            );
        }
        let running = || KnownTime {
            uptime_ns: Some(0),
            ..booted()
        };
        let later = (10 * DAY_NS + HOUR_NS, 400 * DAY_NS - HOUR_NS);
        assert_eq!(advance(&mut running(), 410 * DAY_NS, HOUR_NS), later);
        assert_eq!(
            advance(&mut running(), 40 * DAY_NS, 30 * DAY_NS),
            (40 * DAY_NS, 0),
            "uptime confirms it"
        );
    }

    #[test]
    fn clock_jumps_share_one_allowance() {
        let known_time = &mut KnownTime::new(Timestamp(0));
        assert_eq!(advance(known_time, DAY_NS, 0), (DAY_NS, 0));
        assert_eq!(advance(known_time, 2 * DAY_NS, 0), (2 * DAY_NS, 0));
        assert_eq!(advance(known_time, 3 * DAY_NS, 0), (2 * DAY_NS, DAY_NS));
        // Setting the clock back restores none of the allowance, and passing time uses none of it.
        assert_eq!(advance(known_time, 0, 0), (2 * DAY_NS, 0));
        assert_eq!(advance(known_time, 3 * DAY_NS, 0), (2 * DAY_NS, DAY_NS));
        assert_eq!(advance(known_time, 3 * DAY_NS, DAY_NS), (3 * DAY_NS, 0));
        assert_eq!(
            advance(known_time, 5 * DAY_NS, 2 * DAY_NS),
            (4 * DAY_NS, DAY_NS)
        );
    }

    #[test]
    fn jumps_only_on_first_call_or_shortly_after_boot() {
        // The drive is opened for the first time five days after the boot.
        let known = &mut KnownTime::new(Timestamp(0));
        assert_eq!(advance(known, DAY_NS, 5 * DAY_NS), (DAY_NS, 0));
        assert_eq!(
            advance(known, 3 * DAY_NS, 6 * DAY_NS),
            (2 * DAY_NS, DAY_NS),
            "the machine was running"
        );
        // The clock is set from the network after boot.
        let known = &mut KnownTime::new(Timestamp(0));
        assert_eq!(advance(known, 0, 0), (0, 0));
        assert_eq!(advance(known, DAY_NS, BOOT_WINDOW_NS - 1), (DAY_NS, 0));
        assert_eq!(
            advance(known, 2 * DAY_NS, BOOT_WINDOW_NS),
            (DAY_NS + 1, DAY_NS - 1),
            "too late"
        );
    }
}
