//! Enforces bandwidth limits, and updates them when they are changed or when a time window starts
//! or ends. A change is saved before it takes effect, so a failed save changes nothing. The streams
//! themselves are delayed by `shaper`.

use crate::accounts::{AccountTree, LimitPair, LimitTarget, RatePair};
use crate::auto_limit::AutoLimit;
use crate::limit_table::{LimitTable, LimitUpdate, ModeChoice, RateLimits};
use crate::read_priority::ReadPriority;
use crate::shaper::{LimitNode, Shaper};
use larder_core::{Error, NodeId, ProjectNumber, Result};
use larder_device_proto::WireLimits;
use larder_drive::{Drive, Stoppable, Worker};
use larder_policy::auto_rate::AutoRate;
use larder_policy::{Direction, Gate, NetworkMode, Rate, Speed, Timetable};
use larder_store::Op;
use larder_store::workers;
use larder_system::clock;
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The maximum interval between wall clock checks. The clock can be adjusted, or jump after the
/// machine has been suspended.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// See [`Limiter::on_change`].
type Listener = Box<dyn Fn() -> bool + Send + Sync>;

/// Enforces bandwidth limits.
pub struct Limiter {
    shaper: Arc<Shaper>,
    /// The limit for both directions together.
    total: Arc<LimitNode>,
    root: Arc<LimitPair>,
    /// The direction in which this machine sends.
    outgoing: Direction,
    /// Below the outgoing limit. It is on unless the user has set that limit to `off`.
    auto_limit: AutoLimit,
    accounts: Arc<AccountTree>,
    /// On a server, each account's share of `root`.
    fixed_shares: Arc<AccountTree>,
    /// On a server, each account's share of `auto_limit`.
    steered_shares: Arc<AccountTree>,
    /// A copy of [`LimitTable::exempts_lan`] that streams can read without a lock.
    exempts_lan: AtomicBool,
    table: Arc<Mutex<LimitTable>>,
    /// On a device, the limits that its server has set for it. They cap the device's own limits.
    server_limits: Mutex<WireLimits>,
    /// On a device, true if the system has said that its network is metered.
    is_system_metered: AtomicBool,
    gate: watch::Sender<Gate>,
    listeners: Mutex<Vec<Listener>>,
    read_priority: ReadPriority,
    /// On a device, the measured speed of each [`Direction`].
    speeds: [Mutex<Speed>; 2],
    changed: Notify,
    /// Notified after the current rates have been applied.
    applied: watch::Sender<()>,
    /// Serializes changes to the limits.
    update_lock: Mutex<()>,
    /// Serializes reading and applying the limits, so that older limits never overwrite newer ones.
    apply_lock: Mutex<()>,
}

impl Limiter {
    /// Creates a limiter for a server that enforces `table`. [`Limiter::run`] must run for as long
    /// as it is used.
    pub fn new(table: LimitTable) -> Arc<Self> {
        Self::sending(Direction::Down, table, |_, _| None)
    }

    /// Creates a limiter for a device, like [`Limiter::new`]. `fetch_limit` returns the rate limit
    /// for a user-requested fetch of the given file.
    pub fn with_fetch_limits(
        table: LimitTable,
        fetch_limit: impl Fn(ProjectNumber, NodeId) -> Option<Rate> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Self::sending(Direction::Up, table, fetch_limit)
    }

    fn sending(
        outgoing: Direction,
        table: LimitTable,
        fetch_limit: impl Fn(ProjectNumber, NodeId) -> Option<Rate> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (shaper, top) = Shaper::start();
        let total = top.child();
        let root = Arc::new(LimitPair::below(&total));
        let auto_limit = match outgoing {
            Direction::Up => AutoLimit::new(&root.up, AutoRate::default),
            Direction::Down => AutoLimit::new(&root.down, AutoRate::for_server),
        };
        let steered = LimitPair {
            up: root.up.clone(),
            down: auto_limit.node().clone(),
        };

        let table = Arc::new(Mutex::new(table));
        let shared_table = table.clone();
        let rates = move |account: &LimitTarget| {
            if let LimitTarget::Fetch((project, file)) = account {
                return RatePair {
                    up: None,
                    down: fetch_limit(ProjectNumber(*project), NodeId(*file)),
                };
            }
            enforced_rates(&shared_table.lock(), account)
        };
        // A server's accounts are beside its own limits, for the reason given in `connection`.
        let accounts_root = match outgoing {
            Direction::Up => root.clone(),
            Direction::Down => Arc::new(LimitPair::below(&top)),
        };

        let limiter = Self {
            shaper,
            total,
            outgoing,
            auto_limit,
            accounts: AccountTree::new(accounts_root, Box::new(rates)),
            fixed_shares: AccountTree::unlimited(root.clone()),
            steered_shares: AccountTree::unlimited(Arc::new(steered)),
            exempts_lan: AtomicBool::new(false),
            root,
            table,
            server_limits: Mutex::default(),
            is_system_metered: AtomicBool::new(false),
            gate: watch::Sender::default(),
            listeners: Mutex::default(),
            read_priority: ReadPriority::default(),
            speeds: Default::default(),
            changed: Notify::new(),
            applied: watch::Sender::default(),
            update_lock: Mutex::default(),
            apply_lock: Mutex::default(),
        };
        limiter.apply();
        Arc::new(limiter)
    }

    /// Records that a device has transferred `bytes`.
    pub fn record_transferred(&self, direction: Direction, bytes: u64) {
        let mut speed = self.speeds[direction as usize].lock();
        speed.record(clock::tick(), bytes);
    }

    /// Returns the average speed of all transfers of a device over the last ten seconds.
    pub fn speed_bytes_per_s(&self, direction: Direction) -> u64 {
        let speed = self.speeds[direction as usize].lock();
        speed.bytes_per_s(clock::tick()) as u64
    }

    /// Returns the top-level limits for each direction.
    pub fn root(&self) -> &Arc<LimitPair> {
        &self.root
    }

    /// Returns the limit `auto`, which is below the limit for the bytes that this machine sends.
    pub fn auto_limit(&self) -> &AutoLimit {
        &self.auto_limit
    }

    pub(crate) fn fixed_shares(&self) -> &AccountTree {
        &self.fixed_shares
    }

    pub(crate) fn steered_shares(&self) -> &AccountTree {
        &self.steered_shares
    }

    pub(crate) fn exempts_lan(&self) -> bool {
        self.exempts_lan.load(Ordering::Relaxed)
    }

    /// Returns the limits of users, devices and files.
    pub fn accounts(&self) -> &Arc<AccountTree> {
        &self.accounts
    }

    /// Saves `change`, together with the audit log operations in `audit_ops`, and applies it
    /// immediately.
    ///
    /// # Errors
    /// Errors from validating or saving the change, in which case nothing changes.
    pub fn change(&self, drive: &Drive, change: LimitUpdate, audit_ops: Vec<Op>) -> Result<()> {
        let _guard = self.update_lock.lock();
        let before = self.table.lock().clone();
        let table = before.with_update(change)?;
        table.save(drive, &before, audit_ops)?;
        self.replace_table(table);
        Ok(())
    }

    /// Removes the limits of users and devices for which `exists` returns false.
    pub fn prune_deleted(
        &self,
        drive: &Drive,
        exists: impl Fn(&LimitTarget) -> Result<bool>,
    ) -> Result<()> {
        self.edit(drive, |table| {
            *table = table.without_deleted(exists)?;
            Ok(())
        })
    }

    /// Saves and applies the changes that `edit` makes, if there are any.
    ///
    /// # Errors
    /// Errors from `edit` and from saving, in which case nothing changes.
    pub fn edit<T>(
        &self,
        drive: &Drive,
        edit: impl FnOnce(&mut LimitTable) -> Result<T>,
    ) -> Result<T> {
        let _guard = self.update_lock.lock();
        let before = self.table.lock().clone();
        let mut table = before.clone();
        let outcome = edit(&mut table)?;
        if table != before {
            table.save(drive, &before, Vec::new())?;
            self.replace_table(table);
        }
        Ok(outcome)
    }

    /// Returns the limits that a device's server has last announced.
    pub fn server_limits(&self) -> WireLimits {
        *self.server_limits.lock()
    }

    /// Sets the limits that a device's server has set for it, with immediate effect.
    pub fn set_server_limits(&self, limits: WireLimits) {
        *self.server_limits.lock() = limits;
        self.apply();
    }

    fn replace_table(&self, table: LimitTable) {
        *self.table.lock() = table;
        self.apply();
        self.changed.notify_one();
    }

    /// Reads the configured limits without copying them.
    pub fn with_table<T>(&self, read: impl FnOnce(&LimitTable) -> T) -> T {
        read(&self.table.lock())
    }

    /// Returns the configured limits.
    pub fn table(&self) -> LimitTable {
        self.table.lock().clone()
    }

    /// Grants bandwidth to waiting streams and applies time-of-day schedules. Never returns.
    pub async fn run(self: Arc<Self>) {
        let granting = self.shaper.clone().run();
        let scheduling = async {
            loop {
                let is_scheduled = {
                    let table = self.table.lock();
                    table
                        .per_account
                        .values()
                        .chain(
                            table
                                .own
                                .values()
                                .filter(|own| !own.is_delivered)
                                .map(|own| &own.limits),
                        )
                        .chain([&table.global])
                        .any(|limits| limits.is_scheduled())
                };
                let until_next_check = clock::until_next_minute().min(CLOCK_CHECK_INTERVAL);
                tokio::select! {
                    () = tokio::time::sleep(until_next_check), if is_scheduled => self.apply(),
                    // The change is already applied, but may affect `is_scheduled`.
                    () = self.changed.notified() => {}
                }
            }
        };
        tokio::join!(granting, scheduling, self.read_priority.run());
    }

    /// Returns the queue in which a device's other downloads yield to reads.
    pub fn read_priority(&self) -> &ReadPriority {
        &self.read_priority
    }

    /// Returns the gate that decides which of a device's content may move now.
    pub fn gate(&self) -> Gate {
        *self.gate.borrow()
    }

    /// Returns a receiver that follows [`Limiter::gate`].
    pub fn watch_gate(&self) -> watch::Receiver<Gate> {
        self.gate.subscribe()
    }

    /// Calls `listener` after each change of the gate, until it returns false. The listener must
    /// neither block nor change the limiter.
    pub fn on_gate_change(&self, listener: impl Fn() -> bool + Send + Sync + 'static) {
        let gate = Mutex::new(self.watch_gate());
        self.on_change(move || {
            let has_changed = gate.lock().borrow_and_update().has_changed();
            if has_changed { listener() } else { true }
        });
    }

    /// Like [`Limiter::on_gate_change`], but whenever any limit may have changed.
    pub fn on_change(&self, listener: impl Fn() -> bool + Send + Sync + 'static) {
        self.listeners.lock().push(Box::new(listener));
    }

    /// Returns how much a device may use its network.
    pub fn network_mode(&self) -> NetworkMode {
        self.gate().mode
    }

    fn update_gate(&self) {
        let table = self.table.lock();
        let mode = match table.network_mode {
            ModeChoice::Auto if self.is_system_metered.load(Ordering::SeqCst) => {
                NetworkMode::Metered
            }
            ModeChoice::Auto | ModeChoice::Online => NetworkMode::Online,
            ModeChoice::Metered => NetworkMode::Metered,
            ModeChoice::Paused => NetworkMode::Paused,
        };
        let up = table.global.up.as_ref();
        let minutes_left = up.and_then(|up| up.pause_minutes_left(clock::week_minute()));
        drop(table);

        let gate = Gate {
            mode,
            uploads_resume_at: minutes_left.map(clock::minutes_later),
        };
        if gate != self.gate() {
            self.gate.send_replace(gate);
        }
    }

    /// Records whether the system's network is metered, which [`ModeChoice::Auto`] follows.
    pub fn set_system_metered(&self, is_metered: bool) {
        self.is_system_metered.store(is_metered, Ordering::SeqCst);
        self.apply();
    }

    /// Runs the limiter on a dedicated thread, for callers that may not have an async runtime.
    pub fn spawn(self: &Arc<Self>) -> Result<Worker<LimiterStop>> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let runtime = runtime.map_err(|e| Error::io("starting a thread", e))?;
        let stop = Arc::new(LimiterStop(watch::Sender::new(false)));
        let mut is_stopped = stop.0.subscribe();
        let limiter = self.clone();
        let run = move |_: &LimiterStop| {
            runtime.block_on(async {
                tokio::select! {
                    () = limiter.run() => {}
                    // An error means that the sender was dropped, which also stops the thread.
                    _ = is_stopped.wait_for(|stopped| *stopped) => {}
                }
            });
        };
        Worker::spawn("larder-pace", &stop, |stop| workers::idle(|| run(stop)))
    }

    fn apply(&self) {
        let _guard = self.apply_lock.lock();
        let (global, exempts_lan) =
            self.with_table(|table| (table.global.clone(), table.exempts_lan));
        self.exempts_lan.store(exempts_lan, Ordering::Relaxed);

        let outgoing_limit = match self.outgoing {
            Direction::Up => &global.up,
            Direction::Down => &global.down,
        };
        let is_off = *outgoing_limit == Some(Timetable::always(None));
        self.auto_limit.set_enabled(!is_off);

        let now = clock::week_minute();
        let is_paused = |limit: &Timetable| limit.pause_minutes_left(now).is_some();
        let is_outside_window = global.up.as_ref().is_some_and(is_paused);
        let [mut up, down, total] = [global.up, global.down, global.total]
            .map(|limit| limit.and_then(|limit| limit.rate_at(now)));
        if is_outside_window {
            // Keep the rate, or uploads would run unlimited until they notice the closed gate.
            up = self.root.up.limit();
        }

        self.total.set_limit(total);
        let server = *self.server_limits.lock();
        let up = lower(up, server.up.map(Rate::new));
        let down = lower(down, server.down.map(Rate::new));
        self.root.set_rates(RatePair { up, down });
        self.accounts.refresh_rates();
        self.update_gate();
        self.applied.send_replace(());
        self.listeners.lock().retain(|listener| listener());
    }

    /// Returns the limits that a device must apply itself, for example to transfers with its peers.
    /// The server-wide limits are left out, because they protect only the server's own connection.
    pub fn device_limits(&self, user: &str, device: &str) -> WireLimits {
        let table = self.table.lock();
        let mut revision = DefaultHasher::new();
        table.of_device(user, device).hash(&mut revision);
        table
            .own
            .get(device)
            .map(|own| own.is_delivered)
            .hash(&mut revision);

        let user = current_rates(table.per_account.get(&LimitTarget::User(user.to_owned())));
        let device = current_rates(
            table
                .per_account
                .get(&LimitTarget::Device(device.to_owned())),
        );
        WireLimits {
            up: lower(user.up, device.up).map(Rate::bytes_per_s),
            down: lower(user.down, device.down).map(Rate::bytes_per_s),
            revision: revision.finish() as u32,
        }
    }

    /// Returns a receiver that is notified after the rates may have changed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.applied.subscribe()
    }
}

/// Returns the rates that a server currently enforces for an account.
fn enforced_rates(table: &LimitTable, account: &LimitTarget) -> RatePair {
    let undelivered = match account {
        LimitTarget::Device(id) => table.own.get(id).filter(|own| !own.is_delivered),
        _ => None,
    };
    let own = current_rates(undelivered.map(|own| &own.limits));
    let imposed = current_rates(table.per_account.get(account));
    RatePair {
        up: lower(own.up, imposed.up),
        down: lower(own.down, imposed.down),
    }
}

/// Returns the rates at the current time of day.
fn current_rates(limits: Option<&RateLimits>) -> RatePair {
    let now = clock::week_minute();
    RatePair {
        up: limits.and_then(|limits| limits.up.as_ref()?.rate_at(now)),
        down: limits.and_then(|limits| limits.down.as_ref()?.rate_at(now)),
    }
}

/// Returns the lower of two limits, where `None` is unlimited.
fn lower(one: Option<Rate>, other: Option<Rate>) -> Option<Rate> {
    one.into_iter().chain(other).min()
}

/// Stops the thread that runs a limiter.
pub struct LimiterStop(watch::Sender<bool>);

impl Stoppable for LimiterStop {
    fn stop(&self) {
        self.0.send_replace(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    fn limits(up_mib: Option<u32>, down_mib: Option<u32>) -> RateLimits {
        let [up, down] =
            [up_mib, down_mib].map(|mib| Some(Timetable::always(mib.map(Rate::mib_per_s))));
        RateLimits {
            up,
            down,
            ..RateLimits::default()
        }
    }

    #[test]
    fn a_device_is_told_the_lower_of_its_own_and_its_users_limits() {
        let limiter = Limiter::new(LimitTable::default());
        let changes = limiter.changes();
        let per_account = [
            (LimitTarget::User("ann".into()), limits(Some(2), Some(3))),
            (LimitTarget::Device("laptop".into()), limits(None, Some(2))),
        ];
        let global = limits(Some(1), Some(1));
        limiter.replace_table(LimitTable {
            global,
            per_account: per_account.into(),
            ..LimitTable::default()
        });
        assert!(changes.has_changed().expect("the limiter exists"));
        let laptop = limiter.device_limits("ann", "laptop");
        assert_eq!([laptop.up, laptop.down], [Some(2 << 20); 2]);
        let desk = limiter.device_limits("ben", "desk");
        assert_eq!([desk.up, desk.down], [None; 2]);
    }

    #[test]
    fn the_start_of_an_upload_pause_does_not_lift_the_limit() {
        let mut table = LimitTable {
            global: limits(Some(1), None),
            ..LimitTable::default()
        };
        let limiter = Limiter::new(table.clone());

        // At any time, one of these lasts for hours.
        let pauses = ["00:00-18:00", "12:00-06:00"]
            .map(|hours| Timetable::with_windows("0", hours).expect("the window is valid"));
        table.global.up = pauses
            .into_iter()
            .max_by_key(|pause| pause.pause_minutes_left(clock::week_minute()));
        limiter.replace_table(table);

        assert!(limiter.gate().uploads_resume_at.is_some());
        assert_eq!(limiter.root.up.limit(), Some(Rate::mib_per_s(1)));
    }

    #[test]
    fn limits_from_the_server_cap_those_of_a_device() {
        let limiter = Limiter::new(LimitTable {
            global: limits(Some(1), None),
            ..LimitTable::default()
        });
        let rates = || [limiter.root.up.limit(), limiter.root.down.limit()];
        limiter.set_server_limits(WireLimits {
            up: Some(2 << 20),
            down: Some(2 << 20),
            revision: 0,
        });
        assert_eq!(rates(), [1, 2].map(|mib| Some(Rate::mib_per_s(mib))));
        limiter.set_server_limits(WireLimits::default());
        assert_eq!(rates(), [Some(Rate::mib_per_s(1)), None]);
    }

    #[test]
    fn listeners_hear_of_each_change_of_the_gate() {
        let limiter = Limiter::new(LimitTable::default());
        let (sender, changes) = std::sync::mpsc::channel();
        let gate = limiter.watch_gate();
        limiter.on_gate_change(move || sender.send(gate.borrow().mode).is_ok());

        for is_metered in [true, true, false] {
            limiter.set_system_metered(is_metered);
        }

        let modes: Vec<_> = changes.try_iter().collect();
        assert_eq!(modes, [NetworkMode::Metered, NetworkMode::Online]);
    }

    #[test]
    fn clock_check_never_overwrites_a_newer_limit() {
        let limiter = Limiter::new(LimitTable::default());
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    limiter.apply();
                }
            });
            let is_always_current = (0..2000).all(|number| {
                let rate = Some(Rate::mib_per_s(1 + number % 2));
                let global = RateLimits {
                    down: Some(Timetable::always(rate)),
                    ..RateLimits::default()
                };
                limiter.replace_table(LimitTable {
                    global,
                    ..LimitTable::default()
                });
                limiter.root.down.limit() == rate
            });
            is_done.store(true, Ordering::Relaxed);
            assert!(is_always_current, "an outdated limit was applied");
        });
    }
}
