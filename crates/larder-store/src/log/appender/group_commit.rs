//! Group commit: concurrent callers share one sync of the log.
//!
//! A sync covers everything appended before it starts. Later callers wait for the next sync. One of
//! them starts that sync as soon as the disk is free, and the others sleep until it completes.
//!
//! See `docs/decisions/0401-small-request-cost.md`.

use crate::log::format::position::LogPosition;
use larder_core::{Error, Result};
use parking_lot::{Condvar, Mutex, MutexGuard};

/// Counters of the syncs of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncStats {
    /// Number of syncs.
    pub count: u64,
    /// Number of calls that had to wait for a sync.
    pub waiters: u64,
}

/// The syncs of a log, which run one at a time.
#[derive(Default)]
pub(super) struct GroupCommit {
    state: Mutex<SyncState>,
    /// One condition variable for even-numbered syncs and one for odd-numbered syncs. Two are
    /// enough, because callers only wait for the running sync or the next one.
    changed: [Condvar; 2],
}

#[derive(Default)]
struct SyncState {
    /// Everything before this position is durable.
    durable: LogPosition,
    /// The position that the running sync will make durable, if a sync is running.
    running_to: Option<LogPosition>,
    failure: Option<String>,
    /// `stats.count` doubles as the number of the running sync, or of the next one if none is
    /// running.
    stats: SyncStats,
}

impl GroupCommit {
    /// Waits until everything before `position` is durable. If no sync is running, this caller runs
    /// `sync` on behalf of all waiters. `end` returns the end of the log and must not wait for a
    /// sync.
    ///
    /// # Errors
    /// `Unavailable` if `sync` fails. All later calls then fail too.
    pub(super) fn wait_durable(
        &self,
        position: LogPosition,
        end: impl Fn() -> LogPosition,
        sync: impl Fn() -> Result<()>,
    ) -> Result<()> {
        let mut state = self.state.lock();
        if state.durable < position {
            state.stats.waiters += 1;
        }

        loop {
            if let Some(reason) = &state.failure {
                return Err(Error::unavailable(format!(
                    "cannot sync the store: {reason}"
                )));
            }
            if state.durable >= position {
                return Ok(());
            }

            if let Some(covered) = state.running_to {
                let running = state.stats.count;
                let number = if position <= covered {
                    running
                } else {
                    running + 1
                };
                self.condvar_for(number).wait(&mut state);
                continue;
            }

            // `end` takes the log lock, which an append may hold for a long time. Unlock the state
            // in the meantime, so that other callers can return.
            let count = state.stats.count;
            let covered = MutexGuard::unlocked(&mut state, &end);
            if state.running_to.is_some() || state.stats.count != count {
                // Another caller started a sync while the state was unlocked.
                continue;
            }

            state.running_to = Some(covered);
            drop(state);
            let outcome = sync();
            state = self.state.lock();
            state.running_to = None;

            let number = state.stats.count;
            state.stats.count += 1;
            match outcome {
                Ok(()) => {
                    state.durable = covered;
                    // To keep the disk busy, first wake one caller that needs the next sync. That
                    // caller then runs it.
                    self.condvar_for(number + 1).notify_one();
                }
                Err(error) => {
                    state.failure = Some(error.to_string());
                    self.condvar_for(number + 1).notify_all();
                }
            }
            self.condvar_for(number).notify_all();
        }
    }

    /// Returns true if [`GroupCommit::wait_durable`] would succeed at once.
    pub(super) fn is_durable(&self, position: LogPosition) -> bool {
        let state = self.state.lock();
        state.failure.is_none() && state.durable >= position
    }

    /// Returns the position up to which syncs have succeeded, even if a later one has failed.
    pub(super) fn durable_end(&self) -> LogPosition {
        self.state.lock().durable
    }

    pub(super) fn stats(&self) -> SyncStats {
        self.state.lock().stats
    }

    /// Returns the condition variable for callers that need the sync with this number.
    fn condvar_for(&self, number: u64) -> &Condvar {
        &self.changed[(number % 2) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::thread;

    /// A log whose syncs block until the test sends their outcomes.
    struct SlowLog {
        group_commit: GroupCommit,
        end: AtomicU64,
        outcomes: Mutex<Receiver<Result<()>>>,
    }

    impl SlowLog {
        fn new() -> (Self, Sender<Result<()>>) {
            let (sender, outcomes) = channel();
            let outcomes = Mutex::new(outcomes);
            (
                Self {
                    group_commit: GroupCommit::default(),
                    end: AtomicU64::new(0),
                    outcomes,
                },
                sender,
            )
        }

        /// Appends a record, and waits until it is durable.
        fn store(&self) -> Result<()> {
            let position = LogPosition(self.end.fetch_add(1, Ordering::SeqCst) + 1);
            let end = || LogPosition(self.end.load(Ordering::SeqCst));
            let sync = || {
                self.outcomes
                    .lock()
                    .recv()
                    .expect("the test sends an outcome")
            };
            self.group_commit.wait_durable(position, end, sync)
        }

        /// Returns once a sync is running. That sync does not cover records that are stored later.
        fn wait_for_sync(&self) {
            while self.group_commit.state.lock().running_to.is_none() {
                thread::yield_now();
            }
        }

        /// Blocks until `count` calls have had to wait for a sync.
        fn wait_for_waiters(&self, count: u64) {
            while self.group_commit.stats().waiters < count {
                thread::yield_now();
            }
        }
    }

    #[test]
    fn callers_during_a_sync_share_the_next_one() {
        let (log, outcomes) = SlowLog::new();
        thread::scope(|scope| {
            let first = scope.spawn(|| log.store());
            log.wait_for_sync();
            let later = [(); 3].map(|()| scope.spawn(|| log.store()));
            log.wait_for_waiters(4);
            outcomes.send(Ok(())).expect("a sync is running");
            // The first caller returns although the next sync is still running.
            first
                .join()
                .expect("no panic")
                .expect("the first record is durable");
            assert_eq!(log.group_commit.stats().count, 1);
            outcomes.send(Ok(())).expect("a sync is running");
            for caller in later {
                caller
                    .join()
                    .expect("no panic")
                    .expect("the later records are durable");
            }
        });
        assert_eq!(
            log.group_commit.stats(),
            SyncStats {
                count: 2,
                waiters: 4
            }
        );
    }

    #[test]
    fn callers_can_return_while_an_append_delays_the_next_sync() {
        let group_commit = GroupCommit::default();
        let end = || {
            assert!(
                group_commit.state.try_lock().is_some(),
                "a caller whose record is durable would wait"
            );
            LogPosition(1)
        };
        group_commit
            .wait_durable(LogPosition(1), end, || Ok(()))
            .expect("the record is durable");
        assert_eq!(
            group_commit.stats(),
            SyncStats {
                count: 1,
                waiters: 1
            }
        );
    }

    #[test]
    fn failed_sync_fails_all_current_and_later_callers() {
        let (log, outcomes) = SlowLog::new();
        thread::scope(|scope| {
            let first = scope.spawn(|| log.store());
            log.wait_for_sync();
            let later = [(); 3].map(|()| scope.spawn(|| log.store()));
            log.wait_for_waiters(4);
            outcomes
                .send(Err(Error::unavailable("the disk is gone")))
                .expect("a sync is running");
            for caller in later.into_iter().chain([first]) {
                assert!(caller.join().expect("no panic").is_err());
            }
        });
        assert!(log.store().is_err());
        assert_eq!(log.group_commit.stats().count, 1);
    }
}
