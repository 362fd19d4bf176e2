//! Tracks what the background workers of this process are doing, so that a test can wait for them
//! or hold one back instead of racing with them.
//!
//! A worker is *idle* while it waits for work, for a timer, or for an event from outside the
//! process. A [`WaitQueue`] marks a worker as busy before waking it. When one worker hands work to
//! another, there is therefore no moment at which both appear idle, and [`wait_until_idle`] needs
//! no quiet period.
//!
//! A worker either has a thread of its own ([`spawn`]), or is a [`Task`] in a [`Pool`].
//!
//! The module is in this crate because it is the lowest one with background threads.

mod pool;

pub use pool::{Pool, Task};

use larder_core::{Error, Result};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::cell::RefCell;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The workers of this process.
static WORKERS: Mutex<Vec<Weak<Activity>>> = Mutex::new(Vec::new());

thread_local! {
    /// The worker that runs on this thread. Other threads have an unregistered placeholder, so that
    /// they can use a [`WaitQueue`] too.
    static CURRENT: RefCell<Arc<Activity>> = RefCell::default();
}

/// What one worker is doing.
#[derive(Default)]
pub struct Activity {
    name: &'static str,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// Whether the worker has to stay in [`Phase::Woken`].
    is_held: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Waiting,
    /// The worker has something to do, and has not started yet.
    Woken,
    Running,
}

impl State {
    fn is_busy(&self) -> bool {
        match self.phase {
            Phase::Waiting => false,
            Phase::Woken => !self.is_held,
            Phase::Running => true,
        }
    }
}

impl Activity {
    /// Registers an idle worker until the result is dropped. This is for async tasks that
    /// [run](Self::run) their steps on a thread pool. For a dedicated thread, use [`spawn`].
    pub fn register(name: &'static str) -> Arc<Self> {
        let activity = Arc::new(Self {
            name,
            ..Self::default()
        });

        let mut workers = WORKERS.lock();
        // Sweeping on every call would take quadratic time with many projects.
        if workers.len() == workers.capacity() {
            workers.retain(|worker| worker.strong_count() > 0);
        }
        workers.push(Arc::downgrade(&activity));
        activity
    }

    /// Runs `work` on this thread on behalf of the worker. Blocks first while the worker is held.
    pub fn run<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let _scope = Scope {
            outer: CURRENT.replace(self.clone()),
        };
        self.resume();
        work()
    }

    fn set_phase(&self, phase: Phase) {
        self.state.lock().phase = phase;
        self.changed.notify_all();
    }

    /// Blocks until the worker is woken, or until `deadline`.
    fn sleep(&self, deadline: Option<Instant>) {
        let mut state = self.state.lock();
        let is_waiting = |state: &mut State| state.phase == Phase::Waiting;
        match deadline {
            Some(deadline) => {
                self.changed
                    .wait_while_until(&mut state, is_waiting, deadline);
            }
            None => self.changed.wait_while(&mut state, is_waiting),
        }
    }

    /// Blocks while the worker is held, and then marks it as running.
    fn resume(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Woken;
        self.changed.wait_while(&mut state, |state| state.is_held);
        state.phase = Phase::Running;
    }

    fn set_held(&self, is_held: bool) {
        self.state.lock().is_held = is_held;
        self.changed.notify_all();
    }

    fn wait_until_idle(&self, deadline: Instant) -> Result<()> {
        let mut state = self.state.lock();
        self.changed
            .wait_while_until(&mut state, |state| state.is_busy(), deadline);

        if Instant::now() >= deadline {
            return Err(Error::unavailable(format!("{} is still busy", self.name)));
        }
        Ok(())
    }
}

/// Ends a call of [`Activity::run`] on drop, even if the work panicked.
struct Scope {
    outer: Arc<Activity>,
}

impl Drop for Scope {
    fn drop(&mut self) {
        let finished = CURRENT.replace(self.outer.clone());
        finished.set_phase(Phase::Waiting);
    }
}

/// Runs `work` as the worker `name`, on a new thread of that name.
///
/// # Errors
/// If the thread cannot be started.
pub fn spawn(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let activity = Activity::register(name);
    activity.set_phase(Phase::Woken);
    std::thread::Builder::new()
        .name(name.into())
        .spawn(move || activity.run(work))
}

/// Counts this thread's worker as idle during `wait`, which waits for a timer or for the network.
/// The caller must not own a lock, because [`hold`] may block the worker when the wait ends.
pub fn idle<T>(wait: impl FnOnce() -> T) -> T {
    let activity = CURRENT.with_borrow(Arc::clone);
    activity.set_phase(Phase::Waiting);
    let outcome = wait();
    activity.resume();
    outcome
}

/// Counts this thread's worker as busy during `wait`, even if it waits on a [`WaitQueue`]. This is
/// for waits in the middle of an operation, where a worker may own locks and must not be held.
pub(crate) fn busy<T>(wait: impl FnOnce() -> T) -> T {
    // The wait marks this unregistered placeholder as idle, instead of the real worker.
    let placeholder = Arc::<Activity>::default();
    placeholder.run(wait)
}

/// Waits for a moment at which every worker is idle or held.
///
/// # Errors
/// `Unavailable`, with the name of a busy worker, at `deadline`.
pub fn wait_until_idle(deadline: Instant) -> Result<()> {
    wait_for_matching(|_| true, deadline)
}

/// Lets the workers called `name` run until they are idle, and then keeps them from starting more
/// work until they are [released](release).
///
/// # Errors
/// `NotFound` if no worker has this name; `Unavailable` if one is still busy at `deadline`.
pub fn hold(name: &str, deadline: Instant) -> Result<()> {
    for worker in named(name)? {
        worker.set_held(true);
    }
    wait_for_matching(|other| other == name, deadline)
}

/// Lets the workers called `name` continue after [`hold`].
///
/// # Errors
/// `NotFound` if no worker has this name.
pub fn release(name: &str) -> Result<()> {
    for worker in named(name)? {
        worker.set_held(false);
    }
    Ok(())
}

/// Releases all workers. Call this before shutting down, because a held worker cannot exit.
pub fn release_all() {
    for worker in WORKERS.lock().iter().filter_map(Weak::upgrade) {
        worker.set_held(false);
    }
}

fn named(name: &str) -> Result<Vec<Arc<Activity>>> {
    let mut workers: Vec<_> = WORKERS.lock().iter().filter_map(Weak::upgrade).collect();
    workers.retain(|worker| worker.name == name);
    if workers.is_empty() {
        return Err(Error::not_found(format!(
            "there is no worker called {name}"
        )));
    }
    Ok(workers)
}

fn wait_for_matching(matches: impl Fn(&str) -> bool, deadline: Instant) -> Result<()> {
    while let Some(worker) = find_busy(&matches) {
        worker.wait_until_idle(deadline)?;
    }
    Ok(())
}

fn find_busy(matches: impl Fn(&str) -> bool) -> Option<Arc<Activity>> {
    let registry = WORKERS.lock();
    let mut workers: Vec<_> = registry.iter().filter_map(Weak::upgrade).collect();
    workers.retain(|worker| matches(worker.name));

    // Lock all states at once. Otherwise work could move to a worker that was already checked.
    let states: Vec<_> = workers.iter().map(|worker| worker.state.lock()).collect();
    let busy = states.iter().position(|state| state.is_busy())?;
    Some(workers[busy].clone())
}

/// A condition variable on which workers wait for work, and count as idle meanwhile.
///
/// As with [`Condvar`], notify while holding the mutex, or after a change made under it.
#[derive(Default)]
pub struct WaitQueue {
    waiters: Mutex<Vec<Arc<Activity>>>,
}

impl WaitQueue {
    /// Creates a queue without waiters.
    pub fn new() -> Self {
        Self::default()
    }

    /// Releases `guard` and blocks until notified.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        self.park(guard, None);
    }

    /// Like [`WaitQueue::wait`], but gives up at `deadline`. Returns true if it was notified.
    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Instant) -> bool {
        self.park(guard, Some(deadline))
    }

    /// Like [`WaitQueue::wait`], but gives up after `timeout`.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) {
        self.park(guard, Instant::now().checked_add(timeout));
    }

    /// Waits for notifications as long as `condition` is true.
    pub fn wait_while<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
    ) {
        while condition(guard) {
            self.park(guard, None);
        }
    }

    /// Like [`WaitQueue::wait_while`], but gives up after `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        let deadline = Instant::now().checked_add(timeout);
        while condition(guard) {
            let was_notified = self.park(guard, deadline);
            if !was_notified {
                return;
            }
        }
    }

    /// Wakes the thread that started waiting most recently, if any.
    ///
    /// With the first-in, first-out order of [`Condvar`], work would rotate through all threads of
    /// a pool. Because the allocator keeps memory per thread, a single reader would then cycle
    /// through more memory than the CPU caches hold.
    pub fn notify_one(&self) {
        let mut waiters = self.waiters.lock();
        if let Some(waiter) = waiters.pop() {
            waiter.set_phase(Phase::Woken);
        }
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        let mut waiters = self.waiters.lock();
        for waiter in waiters.drain(..) {
            waiter.set_phase(Phase::Woken);
        }
    }

    /// Returns true if the thread was notified before `deadline`.
    fn park<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Option<Instant>) -> bool {
        let activity = CURRENT.with_borrow(Arc::clone);
        activity.set_phase(Phase::Waiting);
        self.waiters.lock().push(activity.clone());

        MutexGuard::unlocked(guard, || {
            activity.sleep(deadline);
            let was_still_queued = self.remove(&activity);
            activity.resume();
            !was_still_queued
        })
    }

    /// Removes `activity` from the queue. Returns false if a notification has removed it already.
    fn remove(&self, activity: &Arc<Activity>) -> bool {
        let mut waiters = self.waiters.lock();
        let len_before = waiters.len();
        waiters.retain(|waiter| !Arc::ptr_eq(waiter, activity));
        waiters.len() < len_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::ErrorKind;
    use std::sync::mpsc;

    /// A number that workers wait on.
    #[derive(Default)]
    struct Counter {
        value: Mutex<u32>,
        changed: WaitQueue,
    }

    impl Counter {
        fn increment_from(&self, expected: u32) {
            let mut value = self.value.lock();
            self.changed
                .wait_while(&mut value, |value| *value != expected);
            *value += 1;
            self.changed.notify_all();
        }
    }

    fn deadline() -> Instant {
        Instant::now() + Duration::from_secs(120)
    }

    /// Waits only for the workers called `name`, because other tests share this process.
    fn settle(name: &str) {
        wait_for_matching(|other| other == name, deadline()).expect("the workers become idle");
    }

    #[test]
    fn workers_that_hand_work_back_and_forth_are_not_idle() {
        let counter = Arc::new(Counter::default());
        for first_turn in [0, 1] {
            let counter = counter.clone();
            let take_turns = move || {
                for turn in (first_turn..2000).step_by(2) {
                    counter.increment_from(turn);
                }
            };
            spawn("relay", take_turns).expect("the thread starts");
        }

        settle("relay");
        assert_eq!(*counter.value.lock(), 2000);
    }

    #[test]
    fn held_worker_holds_no_lock_and_continues_when_released() {
        let counter = Arc::new(Counter::default());
        let shared = counter.clone();
        spawn("held", move || shared.increment_from(1)).expect("the thread starts");
        settle("held");

        hold("held", deadline()).expect("the worker is held");
        counter.increment_from(0);
        settle("held");
        assert_eq!(*counter.value.lock(), 1);

        release("held").expect("the worker is released");
        settle("held");
        assert_eq!(*counter.value.lock(), 2);
    }

    #[test]
    fn busy_and_unknown_workers_cannot_be_held() {
        let error = Activity::register("stuck")
            .run(|| hold("stuck", Instant::now()))
            .expect_err("the worker is busy");
        assert!(error.to_string().contains("stuck is still busy"), "{error}");

        let error = hold("misspelled", deadline()).expect_err("the name is unknown");
        assert_eq!(error.kind(), ErrorKind::NotFound);
    }

    #[test]
    fn notify_one_wakes_the_latest_thread_that_still_waits() {
        let counter = Arc::new(Counter::default());
        let (sender, woken) = mpsc::channel();
        for number in 0..3 {
            let counter = counter.clone();
            let sender = sender.clone();
            let wait = move || {
                counter.changed.wait(&mut counter.value.lock());
                sender.send(number).expect("the test waits");
            };
            spawn("pool", wait).expect("the thread starts");
            settle("pool");
        }
        let was_notified = counter
            .changed
            .wait_until(&mut counter.value.lock(), Instant::now());
        assert!(!was_notified);

        for number in [2, 1, 0] {
            counter.changed.notify_one();
            settle("pool");
            assert_eq!(woken.try_iter().collect::<Vec<_>>(), [number]);
        }
    }
}
