//! Known time: the one rule for a clock that leaps. History, the trash and all else that ends by age use it.
//!
//! A clock may be wrong by years, for a moment or from boot on. So while a machine runs, only its uptime
//! counts. The clock shows just how long the machine was off: right after a boot it may be ahead, up to a
//! limit. A clock that is behind never sets known time back.
//!
//! See `docs/decisions/0061-history-expires-by-uptime.md`.

use larder_core::{DAY_NS, HOUR_NS, Timestamp};

/// The most by which a clock may leap in one boot, however long things are kept.
const LEAP_MAX_NS: i64 = 15 * DAY_NS;
/// The uptime until which the clock may leap again. A machine whose clock stops without power gets the time
/// from the network some minutes after a boot. The first purge, an hour after the start, still notices that.
const BOOTING_NS: i64 = 2 * HOUR_NS;

/// Returns how far a clock may leap in one boot, so that a wrong one costs at most the older half of what is
/// kept for `kept_ns`. If nothing is kept, the general limit applies.
pub fn leap_max_ns(kept_ns: i64) -> i64 {
    if kept_ns == 0 { LEAP_MAX_NS } else { (kept_ns / 2).min(LEAP_MAX_NS) }
}

/// A lower bound of the real time that a wrongly set clock cannot move far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownTime {
    /// The time at the last comparison with the clock.
    pub at: Timestamp,
    /// The uptime then; `None` if that was in another boot.
    pub uptime_ns: Option<i64>,
    /// The sum of the leaps that were accepted in this boot.
    pub leapt_ns: i64,
}

impl KnownTime {
    /// Returns a time that was known before this boot.
    pub fn new(at: Timestamp) -> Self {
        Self { at, uptime_ns: None, leapt_ns: 0 }
    }

    /// Returns the time by uptime alone.
    pub fn by_uptime(&self, uptime_ns: i64) -> Timestamp {
        let passed_ns = self.uptime_ns.map_or(0, |last_ns| uptime_ns.saturating_sub(last_ns).max(0));
        Timestamp(self.at.0.saturating_add(passed_ns))
    }

    /// Advances by uptime, and then to the clock `now` if that may leap: at the first call in a boot and in
    /// the first two hours, by at most `leap_max_ns` in total. Returns by how much the clock is still ahead.
    pub fn advance(&mut self, now: Timestamp, uptime_ns: i64, leap_max_ns: i64) -> i64 {
        self.at = self.by_uptime(uptime_ns);
        let is_booting = self.uptime_ns.replace(uptime_ns).is_none() || uptime_ns < BOOTING_NS;
        let ahead_ns = now.0.saturating_sub(self.at.0).max(0);
        let leapt_ns = self.leapt_ns.saturating_add(ahead_ns);
        if !is_booting || leapt_ns > leap_max_ns {
            return ahead_ns;
        }
        self.at = self.at.max(now);
        self.leapt_ns = leapt_ns;
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns known time afterwards, and by how much the clock is ahead of it.
    fn advance(known: &mut KnownTime, now_ns: i64, uptime_ns: i64) -> (i64, i64) {
        let ahead_ns = known.advance(Timestamp(now_ns), uptime_ns, 2 * DAY_NS);
        (known.at.0, ahead_ns)
    }

    #[test]
    fn after_a_boot_only_a_bounded_leap_is_accepted() {
        let booted = || KnownTime::new(Timestamp(10 * DAY_NS));
        // One day later, slightly behind, far behind, and further ahead than is accepted.
        for (now, known, ahead) in [(11, 11, 0), (9, 10, 0), (-400, 10, 0), (410, 10, 400)] {
            assert_eq!(advance(&mut booted(), now * DAY_NS, 0), (known * DAY_NS, ahead * DAY_NS));
        }
        let running = || KnownTime { uptime_ns: Some(0), ..booted() };
        let later = (10 * DAY_NS + HOUR_NS, 400 * DAY_NS - HOUR_NS);
        assert_eq!(advance(&mut running(), 410 * DAY_NS, HOUR_NS), later);
        assert_eq!(advance(&mut running(), 40 * DAY_NS, 30 * DAY_NS), (40 * DAY_NS, 0), "uptime confirms it");
    }

    #[test]
    fn clock_steps_use_one_shared_allowance() {
        let known = &mut KnownTime::new(Timestamp(0));
        assert_eq!(advance(known, DAY_NS, 0), (DAY_NS, 0));
        assert_eq!(advance(known, 2 * DAY_NS, 0), (2 * DAY_NS, 0));
        assert_eq!(advance(known, 3 * DAY_NS, 0), (2 * DAY_NS, DAY_NS));
        // Setting the clock back restores none of the allowance, and passing time uses none of it.
        assert_eq!(advance(known, 0, 0), (2 * DAY_NS, 0));
        assert_eq!(advance(known, 3 * DAY_NS, 0), (2 * DAY_NS, DAY_NS));
        assert_eq!(advance(known, 3 * DAY_NS, DAY_NS), (3 * DAY_NS, 0));
        assert_eq!(advance(known, 5 * DAY_NS, 2 * DAY_NS), (4 * DAY_NS, DAY_NS));
    }

    #[test]
    fn a_clock_leaps_only_at_the_first_look_and_after_a_boot() {
        // The drive is opened for the first time five days after the boot.
        let known = &mut KnownTime::new(Timestamp(0));
        assert_eq!(advance(known, DAY_NS, 5 * DAY_NS), (DAY_NS, 0));
        assert_eq!(advance(known, 3 * DAY_NS, 6 * DAY_NS), (2 * DAY_NS, DAY_NS), "the machine was running");
        // The network sets the clock.
        let known = &mut KnownTime::new(Timestamp(0));
        assert_eq!(advance(known, 0, 0), (0, 0));
        assert_eq!(advance(known, DAY_NS, BOOTING_NS - 1), (DAY_NS, 0));
        assert_eq!(advance(known, 2 * DAY_NS, BOOTING_NS), (DAY_NS + 1, DAY_NS - 1), "too late");
    }
}
