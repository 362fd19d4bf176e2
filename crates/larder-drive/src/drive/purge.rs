//! The purge of history, and its protection against a wrong clock.
//!
//! Purged history is gone for good, so its age is measured in [known time](larder_policy::known_time). A
//! deletion that was committed while the clock was far behind carries a time that is too old. After one,
//! nothing is purged until a whole history period has passed.

use super::shared_time::SharedTime;
use crate::{Clock, Commits};
use larder_core::{HOUR_NS, Result, Timestamp};
use larder_store::{Catalog, Commit, Durability, Op};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The most nodes and versions that one commit of a purge drops. Bounds how long other commits wait.
const PURGE_STEP: usize = 1000;

/// The result of a purge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// Number of nodes, versions and former names that were dropped.
    pub count: usize,
    /// The time by which the clock is ahead of known time, if that is more than is accepted. History that is
    /// old only by this clock was kept.
    pub clock_ahead: Option<Duration>,
    /// Set if the clock was behind when something was deleted or replaced: nothing is purged before this
    /// time.
    pub waits_until: Option<Timestamp>,
}

/// How long a project keeps its history, and the time by which that is measured.
pub struct Retention {
    pub(super) catalog: Arc<dyn Catalog>,
    pub(super) clock: Clock,
    pub(super) commits: Commits,
    pub(super) known_time: Arc<SharedTime>,
    pub(super) history_ns: AtomicI64,
}

impl Retention {
    /// Drops history that is older than [`Retention::history_ns`] and that no reader uses. The next garbage
    /// collection removes its chunks.
    pub fn purge_history(&self) -> Result<Purged> {
        self.purge_history_older(self.history_ns())
    }

    /// Does the same as [`Retention::purge_history`] for history older than `age_ns`.
    pub fn purge_history_older(&self, age_ns: i64) -> Result<Purged> {
        self.commits.discard_failed();
        let (accepted, clock_ahead) = self.look_at_clock();
        if let Some(ahead) = clock_ahead {
            tracing::warn!(
                days = ahead.as_secs() / (24 * 3600),
                "clock is ahead of the known time; keeping history that is old only by this clock; if the \
                 clock is right, run `larder admin gc --accept-clock`"
            );
        }
        self.known_time.store()?;
        // Plus an hour, because commits by a clock that is behind are recorded at most once an hour.
        let until = Timestamp(self.known_time.behind().0.saturating_add(age_ns).saturating_add(HOUR_NS));
        if age_ns > 0 && accepted < until {
            tracing::warn!(until_s = until.secs(), "clock was behind during a commit; postponing the purge");
            return Ok(Purged { count: 0, clock_ahead, waits_until: Some(until) });
        }
        // At age 0 all history goes, even if known time is behind the clock.
        let time = if age_ns == 0 { accepted.max(self.clock.now()) } else { accepted };
        let before = self.commits.unread_until(Timestamp(time.0.saturating_sub(age_ns)));
        let interim_before = self.commits.unread_until(time);
        let mut count = 0;
        loop {
            let ops = vec![Op::PurgeHistory { before, interim_before, limit: PURGE_STEP }];
            // Idempotency keys expire by the time of the commit, also at age 0.
            match self.commit_own(accepted, ops)? {
                0 => return Ok(Purged { count, clock_ahead, waits_until: None }),
                step => count += step,
            }
        }
    }

    /// Accepts the clock, regardless of its difference from known time. Only a user who has checked the clock
    /// may request this.
    pub fn accept_clock(&self) -> Result<()> {
        self.known_time.accept_clock()
    }

    /// Returns the time as far as the clock is accepted. Use it for decisions that cannot be undone, which a
    /// clock that is wrong for a moment must not make.
    pub fn accepted_now(&self) -> Timestamp {
        self.look_at_clock().0
    }

    /// Returns the accepted time, or known time if the clock is behind. Compute expiry times from this: one
    /// that is based on a slow clock would pass as soon as the clock is corrected.
    pub fn known_now(&self) -> Timestamp {
        self.look_at_clock();
        self.known_time.known()
    }

    /// Returns how long replaced and deleted versions are kept, in nanoseconds.
    pub fn history_ns(&self) -> i64 {
        self.history_ns.load(Ordering::Relaxed)
    }

    /// Keeps replaced and deleted versions for `history_ns` nanoseconds from now on.
    pub fn keep_history_for(&self, history_ns: i64) {
        self.history_ns.store(history_ns, Ordering::Relaxed);
    }

    /// Records known time for the next opening. Call it when the drive is opened: while a drive is closed,
    /// nothing else shows how much time passes.
    pub fn note_time(&self) -> Result<()> {
        self.look_at_clock();
        self.known_time.keep_hourly()
    }

    fn look_at_clock(&self) -> (Timestamp, Option<Duration>) {
        self.known_time.compare(self.history_ns())
    }

    fn commit_own(&self, at: Timestamp, ops: Vec<Op>) -> Result<usize> {
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
        Ok(self.catalog.commit(commit)?.purged)
    }
}
