//! The known time of a server, which the drives of all its projects share. The first project stores it.

use crate::known_time::{DAY_NS, HOUR_NS, KnownTime, KnownTimeState, uptime_ns};
use crate::{Clock, DriveParts};
use larder_core::{Result, Timestamp};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::{Catalog, Commit, Durability, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The most by which a clock may be ahead and still be accepted, regardless of the history period.
const LEAP_MAX_NS: i64 = 15 * DAY_NS;

/// Known time, and where it is stored.
pub(crate) struct SharedTime {
    known: KnownTime,
    clock: Clock,
    /// The catalog of the first project.
    catalog: Arc<dyn Catalog>,
    /// The maximum total time by which the clock may leap ahead in one boot: half of the history of the first
    /// project.
    leap_max_ns: i64,
    /// The part of [`KnownTimeState::leap_used_ns`] that a user has confirmed as real time.
    confirmed_ns: AtomicI64,
}

impl SharedTime {
    /// Loads the known time of the first project, which keeps its history for `history_ns`.
    pub(super) fn load(parts: &DriveParts, history_ns: i64) -> Result<Self> {
        Ok(Self {
            known: KnownTime::load(parts)?,
            clock: parts.clock.clone(),
            catalog: parts.catalog.clone(),
            leap_max_ns: leap_max_ns(history_ns),
            confirmed_ns: AtomicI64::new(0),
        })
    }

    /// Returns the present state.
    pub(super) fn known(&self) -> KnownTimeState {
        self.known.known()
    }

    /// Compares the clock with known time, as [`KnownTime::compare`] does. Accepting a wrong clock costs a
    /// project that keeps its history for `history_ns` at most half of it.
    pub(super) fn compare(&self, history_ns: i64) -> (Timestamp, Option<Duration>) {
        let (time, ahead) = self.known.compare(self.clock.now(), uptime_ns(&self.clock), self.leap_max_ns);
        // The accepted leap may be too long for a project with a shorter history than the first one.
        let leapt_ns = self.known().leap_used_ns.min(self.leap_max_ns);
        let leapt_ns = leapt_ns.saturating_sub(self.confirmed_ns.load(Ordering::Relaxed));
        let excess_ns = leapt_ns.saturating_sub(leap_max_ns(history_ns)).max(0);
        (Timestamp(time.0.saturating_sub(excess_ns)), ahead)
    }

    /// Accepts the clock, however far it is off, and stores that.
    pub(super) fn accept_clock(&self) -> Result<()> {
        self.known.believe(self.clock.now(), uptime_ns(&self.clock));
        self.confirmed_ns.store(self.known().leap_used_ns, Ordering::Relaxed);
        self.store()
    }

    /// Stores known time, unless the stored one is of this boot and less than an hour older.
    pub(super) fn keep_hourly(&self) -> Result<()> {
        // The next start in this boot must see that the clock was compared before.
        let kept = KnownTimeState::load(&*self.catalog, &self.clock)?.filter(|kept| kept.is_compared);
        let is_recent = kept.is_some_and(|kept| self.known().at.0.saturating_sub(kept.at.0) < HOUR_NS);
        if is_recent { Ok(()) } else { self.store() }
    }

    /// Stores known time if the time of a commit shows that the clock is far behind it, at most once an hour.
    pub(super) fn note_commit(&self, at: Timestamp) {
        if self.known.committed(at, uptime_ns(&self.clock))
            && let Err(error) = self.store()
        {
            // This process still knows it, and the next purge stores it.
            tracing::warn!(%error, "recording that the clock is behind failed");
        }
    }

    /// Stores known time.
    pub(super) fn store(&self) -> Result<()> {
        let known = self.known();
        let uptime = self.clock.boot().map(|boot| known.encode_uptime(&boot));
        let mut ops = Vec::new();
        for (key, value) in [(settings::KNOWN_TIME, Some(known.encode())), (settings::KNOWN_UPTIME, uptime)] {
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

/// Returns how far a clock may leap ahead so that a wrong one costs at most half of the history.
fn leap_max_ns(history_ns: i64) -> i64 {
    if history_ns == 0 { LEAP_MAX_NS } else { (history_ns / 2).min(LEAP_MAX_NS) }
}
