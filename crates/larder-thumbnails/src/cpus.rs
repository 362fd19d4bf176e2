//! Limits the number of running decoders. Users take turns, so that one user's slow files do not
//! keep the others waiting.

use larder_core::{Result, stop};
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::time::Duration;

/// How often a request that is waiting for a CPU checks whether it has been canceled.
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The CPUs that are available for decoding.
pub(crate) struct Cpus {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    free: usize,
    /// The users who get the next CPUs, in order. Only one request of each user is in this queue,
    /// and the user's other requests wait to join it.
    queue: VecDeque<String>,
}

/// A permit to use one CPU.
pub(crate) struct CpuPermit<'a>(&'a Cpus);

impl Cpus {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            state: Mutex::new(State {
                free: count,
                queue: VecDeque::new(),
            }),
            changed: Condvar::new(),
        }
    }

    /// Waits until a CPU is free and it is the turn of `user`.
    ///
    /// # Errors
    /// Errors from [`stop::check`].
    pub(crate) fn acquire(&self, user: &str) -> Result<CpuPermit<'_>> {
        let mut state = self.state.lock();
        while state.queue.iter().any(|queued| queued == user) {
            self.changed.wait_for(&mut state, CANCEL_POLL_INTERVAL);
            stop::check()?;
        }

        state.queue.push_back(user.to_owned());
        let may_start = |state: &State| state.free > 0 && state.queue[0] == user;
        let mut outcome = Ok(());
        while outcome.is_ok() && !may_start(&state) {
            self.changed.wait_for(&mut state, CANCEL_POLL_INTERVAL);
            outcome = stop::check();
        }

        // Leave the queue even if the request was canceled, so that the next user gets a turn.
        state.queue.retain(|queued| queued != user);
        self.changed.notify_all();
        outcome?;
        state.free -= 1;
        Ok(CpuPermit(self))
    }
}

impl Drop for CpuPermit<'_> {
    fn drop(&mut self) {
        self.0.state.lock().free += 1;
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Stop;

    #[test]
    fn a_user_waits_for_only_one_request_of_each_other_user() {
        let cpus = &Cpus::new(1);
        let order = &Mutex::new(Vec::new());
        let running = cpus.acquire("ann").expect("a CPU is free");
        std::thread::scope(|scope| {
            for user in ["ann", "ann", "ann", "ben"] {
                scope.spawn(move || cpus.acquire(user).map(|_permit| order.lock().push(user)));
                while !cpus.state.lock().queue.iter().any(|queued| queued == user) {
                    std::thread::yield_now();
                }
            }
            drop(running);
        });
        assert_eq!(*order.lock(), ["ann", "ben", "ann", "ann"]);
    }

    #[test]
    fn a_canceled_request_leaves_the_queue() {
        let cpus = Cpus::new(0);
        let stop = Stop::new();
        stop.set();
        assert!(stop.scope(|| cpus.acquire("ann").is_err()));
        assert!(cpus.state.lock().queue.is_empty());
    }
}
