//! Known time: a lower bound of the real time that a wrongly set clock cannot move far.
//!
//! A clock may be wrong by years, for a moment or from boot on. Known time is the newest time that was
//! accepted, plus the machine's uptime since then. A clock that is behind known time is accepted. A clock
//! that is ahead is accepted only for the time that the machine may have been off: when a drive is opened for
//! the first time in a boot, and shortly after the boot, and only up to an allowance. Uptime measures all
//! other time, also while the drive is closed. Otherwise a user has to accept the clock.

use crate::{Clock, DriveParts};
use larder_core::{Result, Timestamp};
use larder_store::Catalog;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use parking_lot::Mutex;
use std::time::Duration;

const NEVER: Timestamp = Timestamp(i64::MIN);
pub(crate) const HOUR_NS: i64 = 3600 * 1_000_000_000;
pub(crate) const DAY_NS: i64 = 24 * HOUR_NS;
/// The uptime until which the clock may leap again. A machine whose clock stops without power gets the time
/// from the network some minutes after a boot. The first purge, an hour after the start, still notices that.
const BOOTING_NS: i64 = 2 * HOUR_NS;

/// The state of known time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KnownTimeState {
    /// The newest time that was accepted.
    pub(crate) at: Timestamp,
    /// The uptime at that time.
    uptime_ns: i64,
    /// The known time of the newest commit that was made while the clock was behind.
    pub(crate) behind: Timestamp,
    /// The total time by which the clock was accepted ahead of known time since the machine booted.
    pub(crate) leap_used_ns: i64,
    /// True if the clock was compared with known time before in this boot.
    pub(crate) is_compared: bool,
}

impl KnownTimeState {
    /// Reads the stored state. Its uptime counts only in the boot in which it was stored.
    pub(crate) fn load(catalog: &dyn Catalog, clock: &Clock) -> Result<Option<Self>> {
        let record = catalog.record(RawTable::Settings, settings::KNOWN_TIME)?;
        let Some(known) = record.and_then(|bytes| Self::decode(&bytes, uptime_ns(clock))) else {
            return Ok(None);
        };
        let uptime = catalog.record(RawTable::Settings, settings::KNOWN_UPTIME)?.zip(clock.boot());
        Ok(Some(uptime.map_or(known, |(record, boot)| known.with_uptime(&record, &boot))))
    }

    fn time(&self, uptime_ns: i64) -> Timestamp {
        Timestamp(self.at.0.saturating_add(uptime_ns.saturating_sub(self.uptime_ns)))
    }

    fn since(at: Timestamp, uptime_ns: i64) -> Self {
        Self { at, uptime_ns, behind: NEVER, leap_used_ns: 0, is_compared: false }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [self.at.0.to_be_bytes(), self.behind.0.to_be_bytes()].concat()
    }

    fn decode(bytes: &[u8], uptime_ns: i64) -> Option<Self> {
        let ([at, behind], []) = bytes.as_chunks::<8>() else { return None };
        let time = |bytes: &[u8; 8]| Timestamp(i64::from_be_bytes(*bytes));
        Some(Self { behind: time(behind), ..Self::since(time(at), uptime_ns) })
    }

    pub(crate) fn encode_uptime(&self, boot: &str) -> Vec<u8> {
        let numbers = [self.at.0, self.uptime_ns, self.leap_used_ns].map(i64::to_be_bytes);
        [numbers.as_flattened(), boot.as_bytes()].concat()
    }

    /// Adopts the uptime of a record if it belongs to the same accepted time and the same boot.
    fn with_uptime(self, record: &[u8], boot: &str) -> Self {
        match record.split_at_checked(24).map(|(numbers, name)| (numbers.as_chunks::<8>().0, name)) {
            Some(([at, uptime, leapt], name))
                if i64::from_be_bytes(*at) == self.at.0 && name == boot.as_bytes() =>
            {
                let uptime_ns = i64::from_be_bytes(*uptime);
                let leap_used_ns = i64::from_be_bytes(*leapt);
                Self { uptime_ns, leap_used_ns, is_compared: true, ..self }
            }
            _ => self,
        }
    }
}

/// The known time of an open drive.
pub(crate) struct KnownTime(Mutex<KnownTimeState>);

impl KnownTime {
    /// Reads the stored record. Without one, known time is the drive's newest change; an empty drive has
    /// nothing to lose and accepts the clock.
    pub(crate) fn load(parts: &DriveParts) -> Result<Self> {
        let DriveParts { catalog, clock, .. } = parts;
        if let Some(known) = KnownTimeState::load(&**catalog, clock)? {
            return Ok(Self(Mutex::new(known)));
        }
        let now = clock.now();
        let is_empty = catalog.counts()?.nodes <= 1;
        let at = if is_empty { now } else { catalog.newest_ctime()?.min(now) };
        Ok(Self::since(at, uptime_ns(clock)))
    }

    fn since(at: Timestamp, uptime_ns: i64) -> Self {
        Self(Mutex::new(KnownTimeState::since(at, uptime_ns)))
    }

    /// Compares the clock `now` with known time. Returns the accepted time and, if the clock is too far ahead
    /// of it, by how much. The clock may leap ahead only at the first call in a boot and until
    /// [`BOOTING_NS`], by at most `leap_max_ns` in total.
    pub(crate) fn compare(
        &self,
        now: Timestamp,
        uptime_ns: i64,
        leap_max_ns: i64,
    ) -> (Timestamp, Option<Duration>) {
        let mut known = self.0.lock();
        let time = known.time(uptime_ns);
        let ahead_ns = now.0.saturating_sub(time.0).max(0);
        let leap_used_ns = known.leap_used_ns.saturating_add(ahead_ns);
        let may_leap = (!known.is_compared || uptime_ns < BOOTING_NS) && leap_used_ns <= leap_max_ns;
        known.is_compared = true;
        if ahead_ns > 0 && !may_leap {
            *known = KnownTimeState { at: time, uptime_ns, ..*known };
            // Time servers correct smaller differences. They are not worth a warning.
            let is_far = ahead_ns > HOUR_NS;
            return (time, is_far.then(|| Duration::from_nanos(ahead_ns.unsigned_abs())));
        }
        *known = KnownTimeState { at: time.max(now), uptime_ns, leap_used_ns, ..*known };
        (now.min(known.at), None)
    }

    pub(crate) fn believe(&self, now: Timestamp, uptime_ns: i64) {
        let mut known = self.0.lock();
        let behind = known.behind.min(now);
        *known = KnownTimeState { at: now, uptime_ns, behind, is_compared: true, ..*known };
    }

    /// Registers a commit at this time. Returns true if the state has to be stored.
    pub(crate) fn committed(&self, at: Timestamp, uptime_ns: i64) -> bool {
        let mut known = self.0.lock();
        let time = known.time(uptime_ns);
        if time.0.saturating_sub(at.0) <= DAY_NS || time.0.saturating_sub(known.behind.0) < HOUR_NS {
            return false;
        }
        known.behind = time;
        true
    }

    pub(crate) fn known(&self) -> KnownTimeState {
        *self.0.lock()
    }
}

/// Returns the uptime in nanoseconds. Enough for 292 years without a reboot.
pub(crate) fn uptime_ns(clock: &Clock) -> i64 {
    i64::try_from(clock.monotonic().as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reopened_drive_accepts_only_a_bounded_clock_leap() {
        let record = KnownTime::since(Timestamp(10 * DAY_NS), 0).known().encode();
        let at = |now: i64, uptime: i64| {
            let known = KnownTime(Mutex::new(KnownTimeState::decode(&record, 0).expect("record is valid")));
            let (time, ahead) = known.compare(Timestamp(now), uptime, 2 * DAY_NS);
            (time.0, ahead.map(|ahead| ahead.as_nanos() as i64), known.known().at.0)
        };
        // One day later, slightly behind, far behind, and further ahead than is accepted.
        assert_eq!(at(11 * DAY_NS, 0), (11 * DAY_NS, None, 11 * DAY_NS));
        assert_eq!(at(9 * DAY_NS, 0), (9 * DAY_NS, None, 10 * DAY_NS));
        assert_eq!(at(-400 * DAY_NS, 0), (-400 * DAY_NS, None, 10 * DAY_NS));
        let later = 10 * DAY_NS + HOUR_NS;
        let ahead = (later, Some(400 * DAY_NS - HOUR_NS), later);
        assert_eq!(at(410 * DAY_NS, HOUR_NS), ahead);
        // Uptime confirms this time.
        assert_eq!(at(40 * DAY_NS, 29 * DAY_NS), (40 * DAY_NS, None, 40 * DAY_NS));
    }

    #[test]
    fn clock_steps_use_one_shared_allowance() {
        let known = KnownTime::since(Timestamp(0), 0);
        let look = |now: i64, uptime: i64| {
            let (time, ahead) = known.compare(Timestamp(now), uptime, 2 * DAY_NS);
            (time.0, ahead.map(|ahead| ahead.as_nanos() as i64))
        };
        assert_eq!(look(DAY_NS, 0), (DAY_NS, None));
        assert_eq!(look(2 * DAY_NS, 0), (2 * DAY_NS, None));
        assert_eq!(look(3 * DAY_NS, 0), (2 * DAY_NS, Some(DAY_NS)));
        // Setting the clock back restores none of the allowance, and passing time uses none of it.
        assert_eq!(look(0, 0), (0, None));
        assert_eq!(look(3 * DAY_NS, DAY_NS), (3 * DAY_NS, None));
        assert_eq!(look(5 * DAY_NS, 2 * DAY_NS), (4 * DAY_NS, Some(DAY_NS)));
        // A difference of an hour gets no warning, but is not accepted either.
        assert_eq!(look(4 * DAY_NS + HOUR_NS, 2 * DAY_NS), (4 * DAY_NS, None));
        known.believe(Timestamp(9 * DAY_NS), 2 * DAY_NS);
        assert_eq!(look(11 * DAY_NS, 2 * DAY_NS), (9 * DAY_NS, Some(2 * DAY_NS)));
    }

    #[test]
    fn a_clock_leaps_only_at_the_first_look_and_after_a_boot() {
        let look = |known: &KnownTime, now: i64, uptime: i64| {
            let (time, ahead) = known.compare(Timestamp(now), uptime, 9 * DAY_NS);
            (time.0, ahead.is_some())
        };
        // The drive is opened for the first time five days after the boot.
        let known = KnownTime::since(Timestamp(0), 5 * DAY_NS);
        assert_eq!(look(&known, 3 * DAY_NS, 5 * DAY_NS), (3 * DAY_NS, false));
        assert_eq!(look(&known, 5 * DAY_NS, 6 * DAY_NS), (4 * DAY_NS, true), "the machine was running");
        // The network sets the clock.
        let known = KnownTime::since(Timestamp(0), 0);
        assert_eq!(look(&known, 0, 0), (0, false));
        assert_eq!(look(&known, DAY_NS, BOOTING_NS - 1), (DAY_NS, false));
        assert_eq!(look(&known, 2 * DAY_NS, BOOTING_NS), (DAY_NS + 1, true), "too late");
    }

    #[test]
    fn commits_while_the_clock_is_behind_are_recorded_hourly() {
        let known = KnownTime::since(Timestamp(10 * DAY_NS), 5);
        let noted = |at: i64, uptime: i64| known.committed(Timestamp(at), uptime);
        assert!(!noted(10 * DAY_NS, 5) && !noted(9 * DAY_NS, 5) && !noted(400 * DAY_NS, 5));
        assert!(noted(8 * DAY_NS, 6));
        assert!(!noted(-8 * DAY_NS, 7) && !noted(-8 * DAY_NS, HOUR_NS));
        assert!(noted(8 * DAY_NS, HOUR_NS + 6));
        let kept = known.known();
        assert_eq!(kept.behind, Timestamp(10 * DAY_NS + HOUR_NS + 1));
        assert_eq!(KnownTimeState::decode(&kept.encode(), 5), Some(kept));
        assert_eq!(KnownTimeState::decode(b"short", 5), None);
    }

    #[test]
    fn uptime_applies_only_to_its_own_record_and_boot() {
        let known = KnownTime::since(Timestamp(10 * DAY_NS), 5);
        known.compare(Timestamp(11 * DAY_NS), 5, 2 * DAY_NS);
        let kept = known.known();
        let record = known.known().encode_uptime("a");
        let read = KnownTimeState::decode(&kept.encode(), 9).expect("record is valid");
        assert_eq!(read.with_uptime(&record, "a"), kept);
        let another = KnownTimeState { at: Timestamp(12 * DAY_NS), ..read };
        assert_eq!(another.with_uptime(&record, "a"), another);
        assert_eq!((read.with_uptime(&record, "b"), read.with_uptime(b"short", "")), (read, read));
    }
}
