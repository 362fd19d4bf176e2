//! The [known time](larder_policy::known_time) of a server, which the drives of all its projects share. The
//! first project stores it.
//!
//! See `docs/decisions/0061-history-expires-by-uptime.md`.

use crate::{Clock, DriveParts};
use larder_core::{DAY_NS, HOUR_NS, Result, Timestamp};
use larder_policy::known_time::{KnownTime, leap_max_ns};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::{KNOWN_TIME, KNOWN_UPTIME};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

const NEVER: Timestamp = Timestamp(i64::MIN);

/// Known time, and where it is stored.
pub(crate) struct SharedTime {
    state: Mutex<TimeRecord>,
    clock: Clock,
    /// The catalog of the first project.
    catalog: Arc<dyn Catalog>,
    /// The most by which the clock may leap in one boot, by the history of the first project.
    leap_max_ns: i64,
    /// The part of [`KnownTime::leapt_ns`] that a user has confirmed as real time.
    confirmed_ns: AtomicI64,
}

/// What is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeRecord {
    known: KnownTime,
    /// The known time of the newest commit that was made while the clock was behind.
    behind: Timestamp,
}

impl SharedTime {
    /// Loads the known time of the first project, which keeps its history for `history_ns`. Without a record,
    /// it is the newest change; an empty drive has nothing to lose and accepts the clock.
    pub(super) fn load(parts: &DriveParts, history_ns: i64) -> Result<Self> {
        let DriveParts { catalog, clock, .. } = parts;
        let state = match TimeRecord::read(&**catalog, clock)? {
            Some(stored) => stored,
            None => {
                let is_empty = catalog.counts()?.nodes <= 1;
                let at = if is_empty { clock.now() } else { catalog.newest_ctime()?.min(clock.now()) };
                TimeRecord { known: KnownTime::new(at), behind: NEVER }
            }
        };
        Ok(Self {
            state: Mutex::new(state),
            clock: clock.clone(),
            catalog: catalog.clone(),
            leap_max_ns: leap_max_ns(history_ns),
            confirmed_ns: AtomicI64::new(0),
        })
    }

    /// Returns known time as of the last comparison.
    pub(super) fn known(&self) -> Timestamp {
        self.state.lock().known.at
    }

    /// Returns the known time of the newest commit that was made while the clock was behind.
    pub(super) fn behind(&self) -> Timestamp {
        self.state.lock().behind
    }

    /// Compares the clock with known time. Returns the accepted time and, if the clock is far ahead of it, by
    /// how much. A wrong clock costs a project that keeps its history for `history_ns` at most half of it.
    pub(super) fn compare(&self, history_ns: i64) -> (Timestamp, Option<Duration>) {
        let known = &mut self.state.lock().known;
        let now = self.clock.now();
        let ahead_ns = known.advance(now, self.clock.uptime_ns(), self.leap_max_ns);
        // The accepted leap may be too long for a project with a shorter history than the first one.
        let leapt_ns = known.leapt_ns.min(self.leap_max_ns) - self.confirmed_ns.load(Ordering::Relaxed);
        let excess_ns = leapt_ns.saturating_sub(leap_max_ns(history_ns)).max(0);
        // Time servers correct smaller differences. They are not worth a warning.
        let ahead = (ahead_ns > HOUR_NS).then(|| Duration::from_nanos(ahead_ns.unsigned_abs()));
        (Timestamp(now.min(known.at).0.saturating_sub(excess_ns)), ahead)
    }

    /// Accepts the clock, however far it is off, and stores that.
    pub(super) fn accept_clock(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.known =
            KnownTime { at: self.clock.now(), uptime_ns: Some(self.clock.uptime_ns()), ..state.known };
        state.behind = state.behind.min(state.known.at);
        self.confirmed_ns.store(state.known.leapt_ns, Ordering::Relaxed);
        drop(state);
        self.store()
    }

    /// Stores known time, unless the stored one is of this boot and less than an hour older.
    pub(super) fn keep_hourly(&self) -> Result<()> {
        // The next start in this boot must see that the clock was compared before.
        let is_recent = TimeRecord::read(&*self.catalog, &self.clock)?.is_some_and(|stored| {
            stored.known.uptime_ns.is_some() && self.known().0.saturating_sub(stored.known.at.0) < HOUR_NS
        });
        if is_recent { Ok(()) } else { self.store() }
    }

    /// Stores known time if the time of a commit shows that the clock is far behind it, at most once an hour.
    pub(super) fn note_commit(&self, at: Timestamp) {
        let is_news = self.state.lock().committed(at, self.clock.uptime_ns());
        if is_news && let Err(error) = self.store() {
            // This process still knows it, and the next purge stores it.
            tracing::warn!(%error, "recording that the clock is behind failed");
        }
    }

    /// Stores known time.
    pub(super) fn store(&self) -> Result<()> {
        let state = *self.state.lock();
        let mut ops = Vec::new();
        for (key, value) in [KNOWN_TIME, KNOWN_UPTIME].into_iter().zip(state.encode(self.clock.boot())) {
            if self.catalog.record(RawTable::Settings, key)? != value {
                ops.push(Op::SetRecord { table: RawTable::Settings, key: key.to_vec(), value });
            }
        }
        if ops.is_empty() {
            return Ok(());
        }
        let at = self.clock.now();
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
        self.catalog.commit(commit).map(drop)
    }
}

impl TimeRecord {
    fn read(catalog: &dyn Catalog, clock: &Clock) -> Result<Option<Self>> {
        let [time, uptime] = [KNOWN_TIME, KNOWN_UPTIME].map(|key| catalog.record(RawTable::Settings, key));
        Ok(Self::decode([time?, uptime?], clock.boot()))
    }

    /// Registers a commit at this time. Returns true if the record has to be stored.
    fn committed(&mut self, at: Timestamp, uptime_ns: i64) -> bool {
        let time = self.known.by_uptime(uptime_ns);
        let is_news = time.0.saturating_sub(at.0) > DAY_NS && time.0.saturating_sub(self.behind.0) >= HOUR_NS;
        if is_news {
            self.behind = time;
        }
        is_news
    }

    /// Returns the values of [`KNOWN_TIME`] and [`KNOWN_UPTIME`].
    fn encode(&self, boot: Option<String>) -> [Option<Vec<u8>>; 2] {
        let KnownTime { at, uptime_ns, leapt_ns } = self.known;
        let uptime = uptime_ns.zip(boot).map(|(uptime_ns, boot)| {
            [[at.0, uptime_ns, leapt_ns].map(i64::to_be_bytes).as_flattened(), boot.as_bytes()].concat()
        });
        [Some([at.0, self.behind.0].map(i64::to_be_bytes).concat()), uptime]
    }

    /// Reads these values. The uptime counts only if it belongs to the same time, and to this boot.
    fn decode([time, uptime]: [Option<Vec<u8>>; 2], boot: Option<String>) -> Option<Self> {
        let [at, behind] = numbers(&time?)?.map(Timestamp);
        let of_boot =
            uptime.zip(boot).and_then(|(uptime, boot)| numbers(uptime.strip_suffix(boot.as_bytes())?));
        let known = match of_boot {
            Some([of, uptime_ns, leapt_ns]) if of == at.0 => {
                KnownTime { at, uptime_ns: Some(uptime_ns), leapt_ns }
            }
            _ => KnownTime::new(at),
        };
        Some(Self { known, behind })
    }
}

/// Parses exactly `N` numbers of eight bytes.
fn numbers<const N: usize>(bytes: &[u8]) -> Option<[i64; N]> {
    let (numbers, []) = bytes.as_chunks::<8>() else { return None };
    Some(<[[u8; 8]; N]>::try_from(numbers).ok()?.map(i64::from_be_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: KnownTime = KnownTime { at: Timestamp(10 * DAY_NS), uptime_ns: Some(5), leapt_ns: 7 };

    #[test]
    fn commits_while_the_clock_is_behind_are_recorded_hourly() {
        let mut record = TimeRecord { known: KNOWN, behind: NEVER };
        let mut noted = |at: i64, uptime: i64| record.committed(Timestamp(at), uptime);
        assert!(!noted(10 * DAY_NS, 5) && !noted(9 * DAY_NS, 5) && !noted(400 * DAY_NS, 5));
        assert!(noted(8 * DAY_NS, 6));
        assert!(!noted(-8 * DAY_NS, 7) && !noted(-8 * DAY_NS, HOUR_NS));
        assert!(noted(8 * DAY_NS, HOUR_NS + 6));
        assert_eq!(record.behind, Timestamp(10 * DAY_NS + HOUR_NS + 1));
    }

    #[test]
    fn uptime_applies_only_to_its_own_record_and_boot() {
        let bytes = |numbers: &[i64]| numbers.iter().flat_map(|n| n.to_be_bytes()).collect::<Vec<u8>>();
        let time = bytes(&[10 * DAY_NS, 3]);
        let uptime = |at_ns| [bytes(&[at_ns, 5, 7]), b"a".to_vec()].concat();
        let record = TimeRecord { known: KNOWN, behind: Timestamp(3) };
        assert_eq!(record.encode(Some("a".into())), [Some(time.clone()), Some(uptime(10 * DAY_NS))]);
        let read =
            |uptime, boot: &str| TimeRecord::decode([Some(time.clone()), Some(uptime)], Some(boot.into()));
        assert_eq!(read(uptime(10 * DAY_NS), "a"), Some(record));
        for (uptime, boot) in
            [(uptime(10 * DAY_NS), "b"), (uptime(12 * DAY_NS), "a"), (b"short".to_vec(), "")]
        {
            assert_eq!(read(uptime, boot), Some(TimeRecord { known: KnownTime::new(KNOWN.at), ..record }));
        }
        assert_eq!(TimeRecord::decode([Some(b"short".to_vec()), None], None), None);
    }
}
