//! The [known time](larder_policy::known_time) of a server, which the drives of all its projects
//! share. The first project stores it.
//!
//! See `docs/decisions/0061-history-expires-by-uptime.md`.

use crate::{Clock, DriveDeps};
use larder_core::{DAY_NS, HOUR_NS, MINUTE_NS, Result, Timestamp};
use larder_policy::known_time::{KnownTime, max_jump_ns};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::{KNOWN_TIME, KNOWN_UPTIME};
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

const NEVER: Timestamp = Timestamp(i64::MIN);
/// After a power failure, the time since known time was last stored counts as a clock jump. To keep
/// that jump small, known time is stored again after `jump_limit_ns` divided by this. By default
/// that is 45 hours, so the record that the daily purge writes is enough.
const UNRECORDED_TIME_DIVISOR: i64 = 8;
/// An accepted clock jump below this is drift, which is not worth a write.
const MIN_RECORDED_JUMP_NS: i64 = MINUTE_NS;

/// Known time, and where it is stored.
pub(crate) struct SharedTime {
    state: Mutex<TimeRecord>,
    clock: Clock,
    /// The catalog of the first project.
    catalog: Arc<dyn Catalog>,
    /// Maximum accepted clock jump per boot, derived from the first project's retention period.
    jump_limit_ns: i64,
    /// The part of [`KnownTime::jumped_ns`] that a user has confirmed as real time.
    confirmed_ns: AtomicI64,
}

/// The persisted state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimeRecord {
    known_time: KnownTime,
    /// Known time of the most recent commit made while the clock was behind.
    last_slow_commit: Timestamp,
}

impl SharedTime {
    /// Loads known time from the first project, whose retention period is `history_ns`. If no
    /// record exists, starts from the time of the newest change. An empty drive has nothing to
    /// lose, so it trusts the clock.
    pub(super) fn load(deps: &DriveDeps, history_ns: i64) -> Result<Self> {
        let DriveDeps { catalog, clock, .. } = deps;
        let state = match TimeRecord::load(&**catalog, clock)? {
            Some(stored) => stored,
            None => {
                // The root folder always exists.
                let is_empty = catalog.counts()?.nodes <= 1;
                let at = if is_empty {
                    clock.now()
                } else {
                    catalog.newest_ctime()?.min(clock.now())
                };
                TimeRecord {
                    known_time: KnownTime::new(at),
                    last_slow_commit: NEVER,
                }
            }
        };
        Ok(Self {
            state: Mutex::new(state),
            clock: clock.clone(),
            catalog: catalog.clone(),
            jump_limit_ns: max_jump_ns(history_ns),
            confirmed_ns: AtomicI64::new(0),
        })
    }

    /// Returns known time as of the last comparison with the clock.
    pub(super) fn known_time(&self) -> Timestamp {
        self.state.lock().known_time.at
    }

    /// Returns known time, advanced by the uptime since the last comparison with the clock.
    pub(super) fn by_uptime(&self) -> Timestamp {
        let known_time = self.state.lock().known_time;
        known_time.advanced_by_uptime(self.clock.uptime_ns())
    }

    /// Returns the known time of the newest commit that was made while the clock was behind.
    pub(super) fn last_slow_commit(&self) -> Timestamp {
        self.state.lock().last_slow_commit
    }

    /// Compares the clock with known time. Returns the accepted time (the current time, as far as
    /// the clock is trusted) and, if the clock is far ahead, by how much. A wrong clock can shorten
    /// a retention period of `history_ns` by at most half.
    pub(super) fn compare(&self, history_ns: i64) -> (Timestamp, Option<Duration>) {
        let known_time = &mut self.state.lock().known_time;
        let now = self.clock.now();
        let ahead_ns = known_time.advance(now, self.clock.uptime_ns(), self.jump_limit_ns);

        // Known time follows a clock jump up to the first project's limit. A shorter retention
        // period has a lower limit, so subtract the part of the jump that exceeds it.
        let unconfirmed_jump_ns = known_time.jumped_ns.min(self.jump_limit_ns)
            - self.confirmed_ns.load(Ordering::Relaxed);
        let excess_ns = unconfirmed_jump_ns
            .saturating_sub(max_jump_ns(history_ns))
            .max(0);
        let accepted_time = Timestamp(now.min(known_time.at).0.saturating_sub(excess_ns));

        // Time servers correct smaller differences, so those do not deserve a warning.
        let ahead = (ahead_ns > HOUR_NS).then(|| Duration::from_nanos(ahead_ns.unsigned_abs()));
        (accepted_time, ahead)
    }

    /// Trusts the clock, however far off it is, and persists the result if the disk has room.
    pub(super) fn accept_clock(&self) -> Result<()> {
        let mut state = self.state.lock();
        state.known_time = KnownTime {
            at: self.clock.now(),
            uptime_ns: Some(self.clock.uptime_ns()),
            ..state.known_time
        };
        state.last_slow_commit = state.last_slow_commit.min(state.known_time.at);
        self.confirmed_ns
            .store(state.known_time.jumped_ns, Ordering::Relaxed);
        drop(state);

        match self.store() {
            // The user may have accepted the clock in order to free space. The value remains in
            // memory, and the next purge stores it.
            Err(error) if error.kind().is_full() => Ok(()),
            stored => stored,
        }
    }

    /// Stores known time, unless the stored value is from this boot and less than an hour old.
    pub(super) fn store_if_stale(&self) -> Result<()> {
        // The stored value must be from this boot, so that a process that restarts without a reboot
        // sees that the clock has already been compared.
        let is_recent = TimeRecord::load(&*self.catalog, &self.clock)?.is_some_and(|stored| {
            let is_same_boot = stored.known_time.uptime_ns.is_some();
            is_same_boot && self.known_time().0.saturating_sub(stored.known_time.at.0) < HOUR_NS
        });
        if is_recent { Ok(()) } else { self.store() }
    }

    /// Stores known time if the stored value is from an earlier boot, predates a clock jump, or is
    /// too old (see [`UNRECORDED_TIME_DIVISOR`]).
    pub(super) fn store_if_needed(&self) -> Result<()> {
        let current = self.state.lock().known_time;
        let can_wait = TimeRecord::load(&*self.catalog, &self.clock)?.is_some_and(|record| {
            let stored = record.known_time;
            let is_same_boot = stored.uptime_ns.is_some();
            let jump_ns = current.jumped_ns.saturating_sub(stored.jumped_ns);
            let age_ns = current.at.0.saturating_sub(stored.at.0);
            is_same_boot
                && jump_ns < MIN_RECORDED_JUMP_NS
                && age_ns < self.jump_limit_ns / UNRECORDED_TIME_DIVISOR
        });
        if can_wait { Ok(()) } else { self.store() }
    }

    /// Records that the clock is far behind known time, if the commit time `at` shows this. Writes
    /// at most once an hour.
    pub(super) fn record_commit(&self, at: Timestamp) {
        let is_new = self.state.lock().record_commit(at, self.clock.uptime_ns());
        if is_new && let Err(error) = self.store() {
            // The value remains in memory, and the next purge stores it.
            tracing::warn!(%error, "failed to record that the clock is behind");
        }
    }

    /// Stores known time.
    pub(super) fn store(&self) -> Result<()> {
        let state = *self.state.lock();
        let values = state.encode(self.clock.boot_id());

        let mut ops = Vec::new();
        for (key, value) in [KNOWN_TIME, KNOWN_UPTIME].into_iter().zip(values) {
            if self.catalog.record(RawTable::Settings, key)? != value {
                ops.push(Op::SetRecord {
                    table: RawTable::Settings,
                    key: key.to_vec(),
                    value,
                });
            }
        }
        if ops.is_empty() {
            return Ok(());
        }

        let commit = Commit {
            at: self.clock.now(),
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        };
        self.catalog.commit(commit).map(drop)
    }
}

impl TimeRecord {
    fn load(catalog: &dyn Catalog, clock: &Clock) -> Result<Option<Self>> {
        let [time, uptime] =
            [KNOWN_TIME, KNOWN_UPTIME].map(|key| catalog.record(RawTable::Settings, key));
        Ok(Self::decode([time?, uptime?], clock.boot_id()))
    }

    /// Registers a commit made at time `at`. Returns true if the record has changed and has to be
    /// stored.
    fn record_commit(&mut self, at: Timestamp, uptime_ns: i64) -> bool {
        let time = self.known_time.advanced_by_uptime(uptime_ns);
        let is_clock_behind = time.0.saturating_sub(at.0) > DAY_NS;
        let is_record_old = time.0.saturating_sub(self.last_slow_commit.0) >= HOUR_NS;
        let is_new = is_clock_behind && is_record_old;
        if is_new {
            self.last_slow_commit = time;
        }
        is_new
    }

    /// Returns the values of [`KNOWN_TIME`] and [`KNOWN_UPTIME`].
    fn encode(&self, boot_id: Option<String>) -> [Option<Vec<u8>>; 2] {
        let KnownTime {
            at,
            uptime_ns,
            jumped_ns,
        } = self.known_time;
        let time = [at.0, self.last_slow_commit.0].map(i64::to_be_bytes);
        let uptime = match (uptime_ns, boot_id) {
            (Some(uptime_ns), Some(boot_id)) => {
                let numbers = [at.0, uptime_ns, jumped_ns].map(i64::to_be_bytes);
                Some([numbers.as_flattened(), boot_id.as_bytes()].concat())
            }
            _ => None,
        };
        [Some(time.concat()), uptime]
    }

    /// Decodes both records. The uptime is used only if it matches the stored time and the current
    /// boot.
    fn decode([time, uptime]: [Option<Vec<u8>>; 2], boot_id: Option<String>) -> Option<Self> {
        let [at, last_slow_commit] = numbers(&time?)?.map(Timestamp);
        let same_boot = match (uptime, boot_id) {
            (Some(uptime), Some(boot_id)) => uptime
                .strip_suffix(boot_id.as_bytes())
                .and_then(numbers::<3>),
            _ => None,
        };
        let known_time = match same_boot {
            Some([stored_at, uptime_ns, jumped_ns]) if stored_at == at.0 => KnownTime {
                at,
                uptime_ns: Some(uptime_ns),
                jumped_ns,
            },
            _ => KnownTime::new(at),
        };
        Some(Self {
            known_time,
            last_slow_commit,
        })
    }
}

/// Parses exactly `N` numbers of eight bytes.
fn numbers<const N: usize>(bytes: &[u8]) -> Option<[i64; N]> {
    let (numbers, []) = bytes.as_chunks::<8>() else {
        return None;
    };
    Some(
        <[[u8; 8]; N]>::try_from(numbers)
            .ok()?
            .map(i64::from_be_bytes),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: KnownTime = KnownTime {
        at: Timestamp(10 * DAY_NS),
        uptime_ns: Some(5),
        jumped_ns: 7,
    };

    #[test]
    fn commits_while_the_clock_is_behind_are_recorded_hourly() {
        let mut record = TimeRecord {
            known_time: KNOWN,
            last_slow_commit: NEVER,
        };
        let mut record_commit = |at: i64, uptime: i64| record.record_commit(Timestamp(at), uptime);
        assert!(
            !record_commit(10 * DAY_NS, 5)
                && !record_commit(9 * DAY_NS, 5)
                && !record_commit(400 * DAY_NS, 5)
        );
        assert!(record_commit(8 * DAY_NS, 6));
        assert!(!record_commit(-8 * DAY_NS, 7) && !record_commit(-8 * DAY_NS, HOUR_NS));
        assert!(record_commit(8 * DAY_NS, HOUR_NS + 6));
        assert_eq!(
            record.last_slow_commit,
            Timestamp(10 * DAY_NS + HOUR_NS + 1)
        );
    }

    #[test]
    fn uptime_applies_only_to_its_own_record_and_boot() {
        let bytes = |numbers: &[i64]| {
            numbers
                .iter()
                .flat_map(|n| n.to_be_bytes())
                .collect::<Vec<u8>>()
        };
        let time = bytes(&[10 * DAY_NS, 3]);
        let uptime = |at_ns| [bytes(&[at_ns, 5, 7]), b"a".to_vec()].concat();
        let record = TimeRecord {
            known_time: KNOWN,
            last_slow_commit: Timestamp(3),
        };
        assert_eq!(
            record.encode(Some("a".into())),
            [Some(time.clone()), Some(uptime(10 * DAY_NS))]
        );
        let read = |uptime, boot_id: &str| {
            TimeRecord::decode([Some(time.clone()), Some(uptime)], Some(boot_id.into()))
        };
        assert_eq!(read(uptime(10 * DAY_NS), "a"), Some(record));
        for (uptime, boot_id) in [
            (uptime(10 * DAY_NS), "b"),
            (uptime(12 * DAY_NS), "a"),
            (b"short".to_vec(), ""),
        ] {
            assert_eq!(
                read(uptime, boot_id),
                Some(TimeRecord {
                    known_time: KnownTime::new(KNOWN.at),
                    ..record
                })
            );
        }
        assert_eq!(
            TimeRecord::decode([Some(b"short".to_vec()), None], None),
            None
        );
    }
}
