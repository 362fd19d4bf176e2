//! Enforces bandwidth limits, and changes them when they are set or when their time window begins or ends. A
//! change is saved before it applies, so that an error changes nothing. `shaper` delays the streams.

use super::accounts::{AccountTree, LimitPair, LimitedAccount, RatePair};
use super::limit_table::{LimitTable, LimitUpdate};
use super::shaper::{LimitNode, Shaper};
use crate::system::clock;
use larder_core::{Error, NodeId, Result, Timestamp};
use larder_drive::{Drive, Stoppable, Worker};
use larder_policy::{NetworkMode, Rate};
use larder_store::Op;
use larder_team::Team;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Maximum interval between looks at the wall clock, which may be set, or may jump after the machine slept.
const LOOK: Duration = Duration::from_secs(10);

/// Enforces bandwidth limits.
pub struct Limiter {
    shaper: Arc<Shaper>,
    /// The limit for both directions together.
    total: Arc<LimitNode>,
    top: Arc<LimitPair>,
    accounts: Arc<AccountTree>,
    set: Arc<Mutex<LimitTable>>,
    changed: Notify,
    /// Serialises changes of the limits.
    changing: Mutex<()>,
    /// Serialises reading the limits and applying them, so that an older one never replaces a newer one.
    applying: Mutex<()>,
}

impl Limiter {
    /// Creates a limiter that enforces `set`. [`Limiter::run`] must run for as long as it is used.
    pub fn new(set: LimitTable) -> Arc<Self> {
        Self::with(set, |_| None)
    }

    /// Does the same as [`Limiter::new`] for a device; `fetch_limit` returns the limit of a single fetch.
    pub fn with(
        set: LimitTable,
        fetch_limit: impl Fn(NodeId) -> Option<Rate> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (shaper, total) = Shaper::start();
        let top = Arc::new(LimitPair { up: total.below(), down: total.below() });
        let set = Arc::new(Mutex::new(set));
        let of = set.clone();
        let rates = move |who: &LimitedAccount| {
            if let LimitedAccount::Fetch(file) = who {
                return RatePair { up: None, down: fetch_limit(NodeId(*file)) };
            }
            let set = of.lock();
            let now = clock::week_minute();
            let limits = set.of.get(who);
            RatePair {
                up: limits.and_then(|limits| limits.up.as_ref()?.at(now)),
                down: limits.and_then(|limits| limits.down.as_ref()?.at(now)),
            }
        };
        let accounts = AccountTree::new(top.clone(), Box::new(rates));
        let limiter = Self {
            shaper,
            total,
            top,
            accounts,
            set,
            changed: Notify::new(),
            changing: Mutex::default(),
            applying: Mutex::default(),
        };
        limiter.apply();
        Arc::new(limiter)
    }

    /// Returns the top limits of both directions.
    pub fn top(&self) -> &Arc<LimitPair> {
        &self.top
    }

    /// Returns the limits of users, devices and files.
    pub fn accounts(&self) -> &Arc<AccountTree> {
        &self.accounts
    }

    /// Applies `change` now, and saves it for the next start, with `noted`.
    ///
    /// # Errors
    /// Errors from saving it; then nothing changes.
    pub fn change(&self, drive: &Drive, change: LimitUpdate, noted: Vec<Op>) -> Result<()> {
        let _one = self.changing.lock();
        let before = self.set.lock().clone();
        let set = before.changed(change)?;
        set.save(drive, &before, noted)?;
        self.put(set);
        Ok(())
    }

    /// Removes the limits of users and devices that no longer exist.
    pub fn forget_gone(&self, team: &Team) -> Result<()> {
        let _one = self.changing.lock();
        let before = self.set.lock().clone();
        let set = before.without_gone(team)?;
        if set != before {
            set.save(team.home(), &before, Vec::new())?;
            self.put(set);
        }
        Ok(())
    }

    fn put(&self, set: LimitTable) {
        *self.set.lock() = set;
        self.apply();
        self.changed.notify_one();
    }

    /// Returns the limits as they are set.
    pub fn table(&self) -> LimitTable {
        self.set.lock().clone()
    }

    /// Grants bandwidth to waiting streams and follows the clock. Never returns.
    pub async fn run(self: Arc<Self>) {
        let granting = self.shaper.clone().run();
        let following = async {
            loop {
                let changes = {
                    let set = self.set.lock();
                    set.of.values().chain([&set.whole]).any(|limits| limits.follow_clock())
                };
                let next = clock::until_next_minute().min(LOOK);
                tokio::select! {
                    () = tokio::time::sleep(next), if changes => self.apply(),
                    () = self.changed.notified() => {}
                }
            }
        };
        tokio::join!(granting, following);
    }

    /// Returns when a device may send again. Returns `None` if its limit is not 0 now.
    pub fn sends_again_at(&self) -> Option<Timestamp> {
        let left = self.set.lock().whole.up.as_ref()?.pause_at(clock::week_minute())?;
        Some(clock::minutes_later(left))
    }

    /// Returns how much a device may use its network.
    pub fn network_mode(&self) -> NetworkMode {
        self.set.lock().network_mode
    }

    /// Runs the limiter on a thread of its own, for callers that may have no asynchronous runtime.
    pub fn spawn(self: &Arc<Self>) -> Result<Worker<LimiterStop>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.map_err(|e| Error::io("starting a thread", e))?;
        let stop = Arc::new(LimiterStop(watch::Sender::new(false)));
        let mut is_stopped = stop.0.subscribe();
        let limiter = self.clone();
        let run = move |_: &LimiterStop| {
            runtime.block_on(async {
                tokio::select! {
                    () = limiter.run() => {}
                    // An error means that the sender is gone, which also ends the thread.
                    _ = is_stopped.wait_for(|stopped| *stopped) => {}
                }
            });
        };
        Worker::spawn("larder-pace", &stop, run)
    }

    fn apply(&self) {
        let _one = self.applying.lock();
        let whole = self.set.lock().whole.clone();
        let now = clock::week_minute();
        let [up, down, total] =
            [whole.up, whole.down, whole.total].map(|limit| limit.and_then(|limit| limit.at(now)));
        self.total.set_limit(total);
        self.top.set_rates(RatePair { up, down });
        self.accounts.apply();
    }
}

/// Ends the thread that runs a limiter.
pub struct LimiterStop(watch::Sender<bool>);

impl Stoppable for LimiterStop {
    fn stop(&self) {
        self.0.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bandwidth::limit_table::RateLimits;
    use larder_policy::Timetable;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn a_look_at_the_clock_replaces_no_newer_limit() {
        let limiter = Limiter::new(LimitTable::default());
        let has_ended = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !has_ended.load(Ordering::Relaxed) {
                    limiter.apply();
                }
            });
            let is_kept = (0..2000).all(|number| {
                let rate = Some(Rate::mib_per_s(1 + number % 2));
                let whole = RateLimits { down: Some(Timetable::always(rate)), ..RateLimits::default() };
                limiter.put(LimitTable { whole, ..LimitTable::default() });
                limiter.top.down.limit() == rate
            });
            has_ended.store(true, Ordering::Relaxed);
            assert!(is_kept, "an older limit applies");
        });
    }
}
