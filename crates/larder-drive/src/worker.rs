//! Background threads. A [`Worker`] has a name and a stop signal. Its thread is joined when the
//! worker is dropped, and a panic in the thread is logged. Work that exists once per project is a
//! [`Task`] instead, which borrows a thread for each step.
//!
//! A worker waits on a [`workers::WaitQueue`] or inside [`workers::idle`]. At all other times,
//! tests that wait for the background work to finish see it as busy.

use larder_core::{Error, Result, Stop};
use larder_store::workers::{self, Task};
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

/// State that background threads work on.
pub trait Stoppable {
    /// Makes all threads that work on this state return soon: sets a flag, wakes them, and cancels
    /// their pending calls. May be called repeatedly.
    fn stop(&self);
}

impl Stoppable for Stop {
    fn stop(&self) {
        self.set();
    }
}

/// A background thread or task that works on shared state until it is stopped.
pub struct Worker<T: Stoppable> {
    state: Arc<T>,
    runner: Runner,
}

enum Runner {
    Thread(Mutex<Option<JoinHandle<()>>>),
    Task(Task),
}

impl<T: Stoppable + Send + Sync + 'static> Worker<T> {
    /// Calls `run` with `state` on a new thread. `run` must return soon after [`Stoppable::stop`].
    pub fn spawn(
        name: &'static str,
        state: &Arc<T>,
        run: impl FnOnce(&T) + Send + 'static,
    ) -> Result<Self> {
        let shared = state.clone();
        let run = move || {
            if catch_unwind(AssertUnwindSafe(|| run(&shared))).is_err() {
                tracing::error!(thread = name, "background thread panicked");
            }
        };
        let started = workers::spawn(name, run);
        let thread = started.map_err(|e| Error::io("starting a thread", e))?;
        Ok(Self {
            state: state.clone(),
            runner: Runner::Thread(Mutex::new(Some(thread))),
        })
    }

    /// Calls `step` with `state` whenever `task` is woken from now on, and at the time that the
    /// previous step returned. `step` must return soon after [`Stoppable::stop`].
    pub fn attach(
        task: Task,
        state: &Arc<T>,
        mut step: impl FnMut(&T) -> Option<Instant> + Send + 'static,
    ) -> Result<Self> {
        let shared = state.clone();
        task.attach(move || step(&shared))
            .map_err(|e| Error::io("starting a thread", e))?;
        Ok(Self {
            state: state.clone(),
            runner: Runner::Task(task),
        })
    }
}

impl<T: Stoppable> Worker<T> {
    /// Stops the worker and waits for it, unless called by the worker itself.
    pub fn shut_down(&self) {
        self.state.stop();
        let thread = match &self.runner {
            Runner::Thread(thread) => thread,
            Runner::Task(task) => return task.detach(),
        };

        if let Some(thread) = thread.lock().take()
            && thread.thread().id() != std::thread::current().id()
        {
            // The thread has already logged any panic.
            let _ = thread.join();
        }
    }
}

impl<T: Stoppable> Drop for Worker<T> {
    fn drop(&mut self) {
        self.shut_down();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Condvar;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[derive(Default)]
    struct TestState {
        stopped: Mutex<bool>,
        changed: Condvar,
        exited: AtomicUsize,
    }

    impl TestState {
        fn run(&self) {
            let mut stopped = self.stopped.lock();
            self.changed.wait_while(&mut stopped, |stopped| !*stopped);
            self.exited.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Stoppable for TestState {
        fn stop(&self) {
            *self.stopped.lock() = true;
            self.changed.notify_all();
        }
    }

    #[test]
    fn dropping_a_worker_stops_its_thread() {
        let state = Arc::new(TestState::default());
        drop(Worker::spawn("test", &state, TestState::run).expect("thread starts"));
        assert_eq!(state.exited.load(Ordering::Relaxed), 1);
        assert_eq!(
            Arc::strong_count(&state),
            1,
            "nothing else refers to the state"
        );
    }

    #[test]
    fn workers_that_share_state_stop_together() {
        let state = Arc::new(TestState::default());
        let workers =
            [0; 3].map(|_| Worker::spawn("test", &state, TestState::run).expect("thread starts"));
        state.stop();
        workers.iter().for_each(Worker::shut_down);
        assert_eq!(state.exited.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn a_thread_may_drop_its_own_worker() {
        let state = Arc::new(TestState::default());
        let (sender, receiver) = std::sync::mpsc::channel::<Worker<TestState>>();
        let (done_sender, done_receiver) = std::sync::mpsc::channel();
        let run = move |_: &TestState| {
            drop(receiver.recv());
            done_sender.send(()).expect("the test waits");
        };
        sender
            .send(Worker::spawn("test", &state, run).expect("thread starts"))
            .expect("the thread runs");
        done_receiver.recv().expect("the thread did not panic");
        assert!(*state.stopped.lock());
    }

    #[test]
    fn panicked_worker_can_be_shut_down() {
        let state = Arc::new(TestState::default());
        let worker =
            Worker::spawn("test", &state, |_| panic!("on purpose")).expect("thread starts");
        worker.shut_down();
        worker.shut_down();
        assert_eq!(
            Arc::strong_count(&state),
            2,
            "the thread has released the state"
        );
    }
}
