//! Background work that uses a thread only while it has something to do.
//!
//! A device may have thousands of projects, and nearly all of them are idle. Each project therefore
//! has [`Task`]s instead of threads. A task runs one *step* when it is woken or its deadline
//! passes, on a thread of the [`Pool`] for its kind of work.
//!
//! A step may block, and may wait for a task of another pool. It must not wait for a task of its
//! own pool, because that task might never get a thread.

use super::{Activity, CURRENT, Phase};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, Thread, ThreadId};
use std::time::{Duration, Instant};

/// A step that has run for this long no longer counts against the width of its pool.
const SLOW_STEP: Duration = Duration::from_millis(250);
/// How long a spare thread waits for work before it exits.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

type TaskId = u64;
type Step = Box<dyn FnMut() -> Option<Instant> + Send>;

/// The threads for one kind of work. Tasks run in the order in which they became due.
///
/// Once used, a pool always keeps one thread, so that work continues even if the process cannot
/// start any more.
pub struct Pool {
    name: &'static str,
    width: usize,
    max_threads: usize,
    next_id: AtomicU64,
    state: Mutex<PoolState>,
    step_finished: Condvar,
}

struct PoolState {
    tasks: BTreeMap<TaskId, TaskState>,
    /// The tasks that have a due time and are not running.
    queue: BTreeSet<(Instant, TaskId)>,
    /// The steps in progress, oldest first.
    running: Vec<RunningStep>,
    /// All other threads. The last one is woken first, because its caches are warm.
    parked: Vec<ParkedThread>,
}

struct TaskState {
    activity: Arc<Activity>,
    due_at: Option<Instant>,
    /// `None` while a thread runs the step.
    step: Option<Step>,
}

struct RunningStep {
    task: TaskId,
    thread: ThreadId,
    started_at: Instant,
}

struct ParkedThread {
    thread: Thread,
    /// When the thread looks at the queue again without being woken.
    until: Option<Instant>,
}

/// A handle to recurring work in a [`Pool`]. The steps of one task never overlap.
#[derive(Clone, Copy)]
pub struct Task {
    pool: &'static Pool,
    id: TaskId,
}

impl Task {
    /// Creates a handle. Waking it has no effect until a step is [attached](Self::attach).
    pub fn new(pool: &'static Pool) -> Self {
        let id = pool.next_id.fetch_add(1, Ordering::Relaxed);
        Self { pool, id }
    }

    /// Calls `step` whenever the task is woken, until it is [detached](Self::detach) or panics.
    /// `step` returns the time at which it has to run again even if nothing wakes it.
    ///
    /// # Errors
    /// If the pool's first thread cannot be started.
    pub fn attach(
        self,
        step: impl FnMut() -> Option<Instant> + Send + 'static,
    ) -> std::io::Result<()> {
        let task = TaskState {
            activity: Activity::register(self.pool.name),
            due_at: None,
            step: Some(Box::new(step)),
        };

        let mut state = self.pool.state.lock();
        if state.has_no_threads() {
            self.pool.add_thread(&mut state)?;
        }
        state.tasks.insert(self.id, task);
        Ok(())
    }

    /// Drops the step. Waits for it if it is running on another thread.
    pub fn detach(self) {
        let mut state = self.pool.state.lock();
        let task = state.tasks.remove(&self.id);
        if let Some(task) = &task
            && task.step.is_some()
            && let Some(due_at) = task.due_at
        {
            state.queue.remove(&(due_at, self.id));
            task.activity.set_phase(Phase::Waiting);
        }

        let this_thread = thread::current().id();
        let is_awaited = |step: &RunningStep| step.task == self.id && step.thread != this_thread;
        while state.running.iter().any(is_awaited) {
            self.pool.step_finished.wait(&mut state);
        }

        // The step may own other tasks of this pool.
        drop(state);
        drop(task);
    }

    /// Runs a step as soon as possible. If a step is running, another one follows it.
    pub fn wake(self) {
        self.wake_at(Instant::now());
    }

    /// Runs a step at `at`, unless one starts earlier.
    pub fn wake_at(self, at: Instant) {
        let mut state = self.pool.state.lock();
        state.schedule(self.id, at);
        self.pool.assign_thread(state);
    }

    /// Wakes an idle one of several tasks that do the same work. If none is idle, wakes all of
    /// them, so that the first to finish takes the work.
    pub fn wake_one(tasks: &[Self]) {
        match tasks.iter().find(|task| task.is_idle()) {
            Some(task) => task.wake(),
            None => tasks.iter().for_each(|task| task.wake()),
        }
    }

    fn is_idle(self) -> bool {
        let state = self.pool.state.lock();
        let task = state.tasks.get(&self.id);
        task.is_some_and(|task| task.step.is_some() && task.due_at.is_none())
    }
}

impl Pool {
    /// Creates a pool whose threads and workers are called `name`.
    ///
    /// It runs `width` steps at a time, so that waking many tasks at once starts few threads. Slow
    /// steps do not count, so they delay other tasks only once they occupy all `max_threads`.
    pub const fn new(name: &'static str, width: usize, max_threads: usize) -> Self {
        assert!(0 < width && width <= max_threads);
        Self {
            name,
            width,
            max_threads,
            next_id: AtomicU64::new(0),
            state: Mutex::new(PoolState {
                tasks: BTreeMap::new(),
                queue: BTreeSet::new(),
                running: Vec::new(),
                parked: Vec::new(),
            }),
            step_finished: Condvar::new(),
        }
    }

    /// Returns when the first queued task may start, provided that no step finishes until then.
    fn next_start(&self, state: &PoolState) -> Option<Instant> {
        if state.running.len() >= self.max_threads {
            return None;
        }

        let &(due_at, _) = state.queue.first()?;
        match state.running.iter().nth_back(self.width - 1) {
            Some(step) => Some(due_at.max(step.started_at + SLOW_STEP)),
            None => Some(due_at),
        }
    }

    /// Like [`Self::next_start`], but returns `None` if a parked thread wakes in time anyway.
    fn unattended_start(&self, state: &PoolState) -> Option<Instant> {
        let start = self.next_start(state)?.max(Instant::now());
        let mut wakeups = state.parked.iter().filter_map(|parked| parked.until);
        let is_attended = wakeups.any(|until| until <= start);
        if is_attended { None } else { Some(start) }
    }

    /// Makes sure that a thread is awake when the first queued task may start.
    fn assign_thread(&'static self, mut state: MutexGuard<'_, PoolState>) {
        if self.unattended_start(&state).is_none() {
            return;
        }

        if let Some(parked) = state.parked.last_mut() {
            parked.until = Some(Instant::now());
            let thread = parked.thread.clone();
            drop(state);
            thread.unpark();
        } else if let Err(error) = self.add_thread(&mut state) {
            // The task runs when a running step has finished.
            tracing::warn!(%error, pool = self.name, "cannot start another thread");
        }
    }

    fn add_thread(&'static self, state: &mut PoolState) -> std::io::Result<()> {
        let builder = thread::Builder::new().name(self.name.into());
        let handle = builder.spawn(move || self.run_thread())?;
        state.parked.push(ParkedThread {
            thread: handle.thread().clone(),
            until: Some(Instant::now()),
        });
        Ok(())
    }

    fn run_thread(&'static self) {
        let thread = thread::current();
        let mut exit_at = Instant::now() + KEEP_ALIVE;
        let mut state = self.state.lock();
        loop {
            state
                .parked
                .retain(|other| other.thread.id() != thread.id());
            let now = Instant::now();
            if self.next_start(&state).is_some_and(|start| start <= now) {
                state = self.run_step(state);
                exit_at = Instant::now() + KEEP_ALIVE;
                continue;
            }

            let until = match self.unattended_start(&state) {
                Some(start) => Some(start),
                None if state.has_no_threads() => None,
                None if now < exit_at => Some(exit_at),
                None => return,
            };
            state.parked.push(ParkedThread {
                thread: thread.clone(),
                until,
            });
            MutexGuard::unlocked(&mut state, || match until {
                Some(until) => thread::park_timeout(until - now),
                None => thread::park(),
            });
        }
    }

    /// Runs a step of the first queued task, with the lock released.
    fn run_step(
        &'static self,
        mut state: MutexGuard<'static, PoolState>,
    ) -> MutexGuard<'static, PoolState> {
        let (_, id) = state.queue.pop_first().expect("a task is due");
        let task = state.tasks.get_mut(&id).expect("a queued task is attached");
        let mut step = task.step.take().expect("a queued task is not running");
        let activity = task.activity.clone();
        task.due_at = None;
        state.running.push(RunningStep {
            task: id,
            thread: thread::current().id(),
            started_at: Instant::now(),
        });
        self.assign_thread(state);

        // Unlike `Activity::run`, this leaves the task busy until it is known not to be due again.
        let outer = CURRENT.replace(activity.clone());
        activity.resume();
        let outcome = catch_unwind(AssertUnwindSafe(&mut step));
        CURRENT.set(outer);
        if outcome.is_err() {
            tracing::error!(thread = self.name, "background thread panicked");
        }

        let mut state = self.state.lock();
        let mut due_at = None;
        if let (Ok(deadline), Some(task)) = (outcome, state.tasks.get_mut(&id)) {
            task.step = Some(step);
            due_at = task.due_at.take().into_iter().chain(deadline).min();
        } else {
            state.tasks.remove(&id);
            MutexGuard::unlocked(&mut state, || drop(step));
        }

        // A task that is due again goes behind those that have waited during its step.
        let now = Instant::now();
        if due_at.is_none_or(|at| at > now) {
            activity.set_phase(Phase::Waiting);
        }
        if let Some(at) = due_at {
            state.schedule(id, at.max(now));
        }
        state.running.retain(|step| step.task != id);
        self.step_finished.notify_all();
        state
    }
}

impl PoolState {
    /// Returns true if no thread is running a step or parked.
    fn has_no_threads(&self) -> bool {
        self.running.is_empty() && self.parked.is_empty()
    }

    /// Makes a task due at `at`, unless it is due earlier.
    fn schedule(&mut self, id: TaskId, at: Instant) {
        let Some(task) = self.tasks.get_mut(&id) else {
            return;
        };
        let at = task.due_at.map_or(at, |due_at| due_at.min(at));
        let previous = task.due_at.replace(at);
        if task.step.is_none() {
            return;
        }

        if let Some(previous) = previous {
            self.queue.remove(&(previous, id));
        }
        self.queue.insert((at, id));
        if at <= Instant::now() {
            task.activity.set_phase(Phase::Woken);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{hold, release, wait_for_matching};
    use super::*;
    use std::collections::HashSet;
    use std::sync::mpsc::{Receiver, Sender, channel};

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn start(pool: &'static Pool, step: impl FnMut() -> Option<Instant> + Send + 'static) -> Task {
        let task = Task::new(pool);
        task.attach(step).expect("a thread starts");
        task.wake();
        task
    }

    /// Starts a task whose steps announce themselves, and then block until the sender is dropped.
    fn start_blocked(pool: &'static Pool) -> (Task, Receiver<()>, Sender<()>) {
        let (announce, steps) = channel();
        let (gate, opened) = channel();
        let task = start(pool, move || {
            let _ = announce.send(());
            let _ = opened.recv();
            None
        });
        steps.recv_timeout(TIMEOUT).expect("the first step starts");
        (task, steps, gate)
    }

    fn settle(pool: &Pool) {
        let deadline = Instant::now() + TIMEOUT;
        wait_for_matching(|name| name == pool.name, deadline).expect("the pool becomes idle");
    }

    #[test]
    fn many_tasks_share_few_threads() {
        static POOL: Pool = Pool::new("many", 2, 3);
        let (sender, threads) = channel();
        for _ in 0..1000 {
            let sender = sender.clone();
            start(&POOL, move || {
                sender.send(thread::current().id()).expect("the test waits");
                None
            });
        }

        settle(&POOL);
        let threads: Vec<_> = threads.try_iter().collect();
        assert_eq!(threads.len(), 1000);
        assert!(threads.iter().collect::<HashSet<_>>().len() <= 3);
    }

    #[test]
    fn blocked_steps_do_not_hold_up_other_tasks() {
        static POOL: Pool = Pool::new("blocked", 1, 3);
        let _blocked = [(); 3].map(|()| start_blocked(&POOL));
        assert_eq!(POOL.state.lock().running.len(), 3);
    }

    #[test]
    fn wakeups_during_a_step_cause_one_more_step() {
        static POOL: Pool = Pool::new("again", 2, 2);
        let (task, steps, gate) = start_blocked(&POOL);
        task.wake();
        task.wake();

        drop(gate);
        settle(&POOL);
        assert_eq!(steps.try_iter().count(), 1);
    }

    #[test]
    fn an_early_deadline_does_not_wait_for_a_late_one() {
        static POOL: Pool = Pool::new("deadlines", 1, 1);
        start(&POOL, || Some(Instant::now() + 10 * TIMEOUT));
        settle(&POOL);

        let (sender, steps) = channel();
        let task = start(&POOL, move || {
            sender.send(()).expect("the test waits");
            Some(Instant::now() + Duration::from_millis(1))
        });
        for _ in 0..3 {
            steps.recv_timeout(TIMEOUT).expect("the deadline passes");
        }
        task.detach();
    }

    #[test]
    fn a_held_task_runs_when_it_is_released() {
        static POOL: Pool = Pool::new("held-task", 1, 1);
        let (task, steps, _) = start_blocked(&POOL);
        hold(POOL.name, Instant::now() + TIMEOUT).expect("the task is held");
        task.wake();
        settle(&POOL);
        assert_eq!(steps.try_iter().count(), 0);

        release(POOL.name).expect("the task is released");
        settle(&POOL);
        assert_eq!(steps.try_iter().count(), 1);
    }

    #[test]
    fn detaching_drops_the_step_even_if_it_is_running_or_queued() {
        static POOL: Pool = Pool::new("detach", 1, 1);
        let (running, steps, gate) = start_blocked(&POOL);
        start(&POOL, || None).detach();
        assert!(POOL.state.lock().queue.is_empty());

        drop(gate);
        running.detach();
        let disconnected = std::sync::mpsc::TryRecvError::Disconnected;
        assert_eq!(steps.try_recv(), Err(disconnected));
    }

    #[test]
    fn the_pool_outlives_tasks_that_panic_or_detach_themselves() {
        static POOL: Pool = Pool::new("survivor", 1, 1);
        start(&POOL, || panic!("on purpose"));
        let task = Task::new(&POOL);
        let step = move || {
            task.detach();
            Some(Instant::now())
        };
        task.attach(step).expect("the thread exists");
        task.wake();

        let _last = start_blocked(&POOL);
        assert_eq!(POOL.state.lock().tasks.len(), 1);
    }
}
