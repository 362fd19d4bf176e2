//! Purges expired history, with safeguards against a wrong clock.
//!
//! Purging is irreversible, so age is measured in [known time](larder_policy::known_time). A
//! deletion committed while the clock was far behind looks older than it is. After such a commit,
//! purging is suspended for a full retention period.

use super::holds::HistoryHolds;
use super::shared_time::SharedTime;
use crate::{Clock, Commits};
use larder_core::{DAY_NS, HOUR_NS, Result, Timestamp};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::PURGED_BEFORE;
use larder_store::{Catalog, Commit, Durability, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// Maximum number of nodes and versions to purge per commit. Bounds how long other commits are
/// blocked.
const PURGE_BATCH_SIZE: usize = 1000;
/// The shortest retention period, so that Undo in a file manager works in every project.
const MIN_HISTORY_NS: i64 = DAY_NS;

/// The result of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// Number of nodes, versions and former names that were dropped.
    pub count: usize,
    /// How far the clock is ahead of known time, if that exceeds the tolerance. History that has
    /// expired only according to this clock was kept.
    pub clock_ahead: Option<Duration>,
    /// Set if the clock was behind during a deletion or replacement. No history expires until the
    /// time given here.
    pub postponed_until: Option<Timestamp>,
}

/// A project's history retention period, and the time source used to enforce it.
pub struct Retention {
    pub(super) catalog: Arc<dyn Catalog>,
    pub(super) clock: Clock,
    pub(super) commits: Commits,
    pub(super) known_time: Arc<SharedTime>,
    pub(super) history_ns: AtomicI64,
    pub(super) holds: HistoryHolds,
}

impl Retention {
    /// Drops history that is older than [`Retention::history_ns`] and that no reader or view of the
    /// past uses. The next garbage collection removes its chunks.
    pub fn purge_history(&self) -> Result<Purged> {
        self.purge_history_older_than(self.history_ns())
    }

    /// Like [`Retention::purge_history`], for history older than `age_ns`.
    pub fn purge_history_older_than(&self, age_ns: i64) -> Result<Purged> {
        self.commits.retry_rollbacks();
        let (accepted_time, clock_ahead) = self.advance_known_time();
        if let Some(ahead) = clock_ahead {
            tracing::warn!(
                days = ahead.as_secs() / (24 * 3600),
                "clock is ahead of the known time, so history that has expired only by this clock \
                 is kept; if the clock is correct, run `larder admin gc --accept-clock` to \
                 remove it permanently"
            );
        }
        self.known_time.store()?;

        // An age of 0 purges all history, even if known time is behind the clock.
        let now = accepted_time.max(self.clock.now());
        let time = if age_ns == 0 { now } else { accepted_time };
        let mut before = Timestamp(time.0.saturating_sub(age_ns));

        let resumes_at = self.postponed_until(age_ns);
        let mut postponed_until = None;
        if age_ns > 0 && accepted_time < resumes_at {
            tracing::warn!(
                until_s = resumes_at.secs(),
                "clock was behind during a commit; postponing the purge"
            );
            postponed_until = Some(resumes_at);
            before = Timestamp(i64::MIN);
        }

        let before = self
            .holds
            .begin_purge(self.commits.cap_at_oldest_reader(before));
        // Intermediate states and thinned versions are not part of the history, so they have no
        // retention, and a wrong clock does them no harm.
        let interim_before = self.commits.cap_at_oldest_reader(now);

        let mut count = 0;
        loop {
            let ops = vec![Op::PurgeHistory {
                before,
                interim_before,
                limit: PURGE_BATCH_SIZE,
            }];
            // Idempotency keys expire based on the commit time, so use the accepted time even for
            // an age of 0.
            let purged = self.commit_purge(accepted_time, ops)?;
            if purged == 0 {
                break;
            }
            let is_first_batch = count == 0;
            if is_first_batch {
                self.record_cutoff(accepted_time, before)?;
            }
            count += purged;
        }

        Ok(Purged {
            count,
            clock_ahead,
            postponed_until,
        })
    }

    /// Returns the time until which nothing that is kept for `age_ns` may expire.
    fn postponed_until(&self, age_ns: i64) -> Timestamp {
        // After a commit made while the clock was behind, wait a full `age_ns`. Add an hour,
        // because such commits are recorded at most once an hour.
        let Timestamp(slow_commit_ns) = self.known_time.last_slow_commit();
        Timestamp(
            slow_commit_ns
                .saturating_add(age_ns)
                .saturating_add(HOUR_NS),
        )
    }

    /// Returns the time before which something that is kept for `age_ns` has expired, or `None`
    /// while purging is postponed.
    pub(crate) fn expiry_cutoff(&self, age_ns: i64) -> Option<Timestamp> {
        let now = self.accepted_now_for(age_ns);
        if now < self.postponed_until(age_ns) {
            return None;
        }
        Some(Timestamp(now.0.saturating_sub(age_ns)))
    }

    /// Records that history before `cutoff` is gone, which matters if the retention period is
    /// extended later.
    fn record_cutoff(&self, at: Timestamp, cutoff: Timestamp) -> Result<()> {
        // Only a server opens views of the past.
        if self.commits.is_device() || self.recorded_cutoff()? >= cutoff {
            return Ok(());
        }
        let value = Some(cutoff.0.to_be_bytes().to_vec());
        let op = Op::SetRecord {
            table: RawTable::Settings,
            key: PURGED_BEFORE.to_vec(),
            value,
        };
        match self.commit_purge(at, vec![op]) {
            // A full disk must not stop the purge, which frees space. The next purge records a
            // later cutoff.
            Err(error) if error.kind().is_full() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the cutoff of the last purge, or the earliest possible time if none is recorded.
    fn recorded_cutoff(&self) -> Result<Timestamp> {
        let bytes = self.catalog.record(RawTable::Settings, PURGED_BEFORE)?;
        Ok(Timestamp(
            bytes
                .and_then(|bytes| bytes.try_into().ok())
                .map_or(i64::MIN, i64::from_be_bytes),
        ))
    }

    /// Returns the time before which history has expired under the current retention period.
    pub(crate) fn expired_before(&self) -> Timestamp {
        Timestamp(self.accepted_now().0.saturating_sub(self.history_ns()))
    }

    /// Returns the time since which the history is complete.
    pub(crate) fn history_start(&self) -> Result<Timestamp> {
        Ok(self.expired_before().max(self.recorded_cutoff()?))
    }

    /// Returns the holds that views of the past have on the history.
    pub(crate) fn holds(&self) -> &HistoryHolds {
        &self.holds
    }

    /// Trusts the clock, however far it is from known time. Call this only at the request of a user
    /// who has verified the clock.
    pub fn accept_clock(&self) -> Result<()> {
        self.known_time.accept_clock()
    }

    /// Returns the accepted time: the current time, to the extent that the clock is trusted. Use
    /// this for irreversible decisions, which a temporarily wrong clock must not trigger.
    pub fn accepted_now(&self) -> Timestamp {
        let (accepted_time, _) = self.advance_known_time();
        accepted_time
    }

    /// Like [`Retention::accepted_now`], for something that has its own retention period of
    /// `retention_ns`.
    pub fn accepted_now_for(&self, retention_ns: i64) -> Timestamp {
        let (accepted_time, _) = self.known_time.compare(retention_ns);
        accepted_time
    }

    /// Returns known time. Unlike the accepted time, it does not follow a clock that is behind.
    /// Base expiry times on this value, because an expiry computed from such a clock would pass as
    /// soon as the clock is corrected.
    pub fn known_now(&self) -> Timestamp {
        self.advance_known_time();
        self.known_time.known_time()
    }

    /// Returns how long replaced and deleted versions are kept, in nanoseconds: at least a day.
    pub fn history_ns(&self) -> i64 {
        self.history_ns.load(Ordering::Relaxed).max(MIN_HISTORY_NS)
    }

    /// Sets the retention period for replaced and deleted versions, in nanoseconds.
    pub fn set_history_ns(&self, history_ns: i64) {
        self.history_ns.store(history_ns, Ordering::Relaxed);
    }

    /// Persists known time for the next time the drive is opened. Call this on open, because
    /// nothing else records the passage of time while a drive is closed.
    pub fn record_time(&self) -> Result<()> {
        self.advance_known_time();
        self.known_time.store_if_stale()
    }

    /// Like [`Retention::record_time`], for hourly calls while the drive is open. Writes only after
    /// the clock was corrected, or if the record is old compared with the retention period, so an
    /// idle disk can sleep.
    pub fn record_time_if_needed(&self) -> Result<()> {
        self.advance_known_time();
        self.known_time.store_if_needed()
    }

    /// Updates known time from the clock. Returns the accepted time and [`Purged::clock_ahead`].
    fn advance_known_time(&self) -> (Timestamp, Option<Duration>) {
        self.known_time.compare(self.history_ns())
    }

    fn commit_purge(&self, at: Timestamp, ops: Vec<Op>) -> Result<usize> {
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        };
        let committed = self.catalog.commit(commit)?;
        if committed.purged > 0 {
            self.commits.note_expiry();
        }
        self.commits.subscribers().notify(&committed.changes);
        Ok(committed.purged)
    }
}
