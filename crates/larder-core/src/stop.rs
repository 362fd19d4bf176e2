//! Cooperative cancellation of blocking work.
//!
//! The code that starts work on a thread runs it inside [`Stop::during`], and sets the flag when the result
//! is no longer needed. Long loops call [`check`] between steps. A loop inside a commit must not call it,
//! because a commit is atomic. Threads that never ran inside [`Stop::during`], such as those of a mount, are
//! never cancelled.
//!
//! Work that a client would begin again with its next request uses [`finish`].

use crate::{Error, ErrorKind, Result};
use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

thread_local! {
    /// The work that this thread runs now.
    static CURRENT: RefCell<Option<Work>> = const { RefCell::new(None) };
}

#[derive(Clone)]
struct Work {
    stop: Stop,
    /// It runs inside [`finish`].
    is_finishing: bool,
}

impl Work {
    fn is_cancelled(&self) -> bool {
        self.stop.is_set() && !(self.is_finishing && self.stop.may_finish())
    }
}

/// A cancellation flag. Clones share its state.
#[derive(Clone, Default)]
pub struct Stop(Arc<StopState>);

#[derive(Default)]
struct StopState {
    is_set: AtomicBool,
    /// Held from a look at the flag until the pause begins, so that no pause misses its end.
    pausing: Mutex<()>,
    was_set: Condvar,
    /// The calls of [`step`] so far.
    steps: AtomicU64,
    /// Returns true if cancelled work may go on inside [`finish`]. `None` if it always may.
    may_finish: Option<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl Stop {
    /// Creates a flag that is not set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a flag for work that may [`finish`] while `may_finish` returns true. Each [`check`] of
    /// cancelled work calls it there. It may block, which pauses the work.
    pub fn with_finish(may_finish: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(StopState { may_finish: Some(Box::new(may_finish)), ..StopState::default() }))
    }

    /// Cancels the work: its next call of [`check`] fails, and its pause ends. A flag cannot be reset.
    pub fn set(&self) {
        self.0.is_set.store(true, Ordering::Release);
        drop(self.0.pausing.lock());
        self.0.was_set.notify_all();
    }

    /// Waits for `time`, or until the flag is set. Returns false if it is set.
    pub fn pause(&self, time: Duration) -> bool {
        let pausing = self.0.pausing.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.0.was_set.wait_timeout_while(pausing, time, |()| !self.is_set()));
        !self.is_set()
    }

    /// Returns true if the flag is set.
    pub fn is_set(&self) -> bool {
        self.0.is_set.load(Ordering::Acquire)
    }

    /// Returns how far the work is: how often it has called [`step`].
    pub fn steps(&self) -> u64 {
        self.0.steps.load(Ordering::Relaxed)
    }

    /// Runs `work` on this thread. Until it returns, [`check`] reads this flag.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        run(Work { stop: self.clone(), is_finishing: false }, work)
    }

    fn may_finish(&self) -> bool {
        self.0.may_finish.as_ref().is_none_or(|may_finish| may_finish())
    }
}

fn run<T>(now: Work, work: impl FnOnce() -> T) -> T {
    let before = CURRENT.replace(Some(now));
    let _previous = PreviousWork(before);
    work()
}

/// Restores the previous work of the thread when dropped, even if the present one panicked.
struct PreviousWork(Option<Work>);

impl Drop for PreviousWork {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Runs a part of the work of this thread that goes on although it was cancelled. Use it for what can take
/// longer than a client waits: otherwise, each repeated request would begin again and never end. The work may
/// pause for long ([`Stop::with_finish`]), so it must not hold a lock for which other users wait.
pub fn finish<T>(work: impl FnOnce() -> T) -> T {
    match CURRENT.with_borrow(Option::clone) {
        Some(Work { stop, .. }) => run(Work { stop, is_finishing: true }, work),
        None => work(),
    }
}

/// Checks whether the work of this thread was cancelled. Takes a few nanoseconds.
///
/// # Errors
/// `Unavailable` if the flag of the work is set, unless it may [`finish`].
pub fn check() -> Result<()> {
    let is_cancelled = CURRENT.with_borrow(|current| current.as_ref().is_some_and(Work::is_cancelled));
    if is_cancelled { Err(Error::new(ErrorKind::Unavailable, "the operation was cancelled")) } else { Ok(()) }
}

/// Counts a file or folder that the work of this thread begins with, for those who watch its progress.
///
/// # Errors
/// Same as [`check`].
pub fn step() -> Result<()> {
    CURRENT.with_borrow(|current| {
        if let Some(work) = current {
            work.stop.0.steps.fetch_add(1, Ordering::Relaxed);
        }
    });
    check()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_own_flag_stops_work() {
        let outer = Stop::new();
        let inner = Stop::new();
        inner.set();
        outer.during(|| {
            assert!(check().is_ok());
            inner.during(|| assert_eq!(check().map_err(|e| e.kind()), Err(ErrorKind::Unavailable)));
            assert!(check().is_ok());
            outer.set();
            assert!(check().is_err());
        });
        assert!(check().is_ok(), "no flag outside of work");
    }

    #[test]
    fn cancelled_work_is_finished_while_it_may() {
        static MAY_FINISH: AtomicBool = AtomicBool::new(true);
        let stop = Stop::with_finish(|| MAY_FINISH.load(Ordering::Relaxed));
        stop.set();
        let finishes = || stop.during(|| finish(check)).is_ok();
        assert!(finishes());
        assert!(stop.during(check).is_err(), "only what must be finished goes on");
        MAY_FINISH.store(false, Ordering::Relaxed);
        assert!(!finishes());
    }

    #[test]
    fn a_pause_ends_with_its_time_or_with_the_flag() {
        let stop = Stop::new();
        assert!(stop.pause(Duration::from_millis(1)));
        std::thread::scope(|scope| {
            scope.spawn(|| stop.set());
            assert!(!stop.pause(Duration::MAX));
        });
        assert!(!stop.pause(Duration::MAX), "later pauses do not begin");
    }

    #[test]
    fn a_panic_leaves_no_flag_behind() {
        let stop = Stop::new();
        stop.set();
        let work = std::panic::AssertUnwindSafe(|| stop.during(|| panic!("work failed")));
        assert!(std::panic::catch_unwind(work).is_err());
        assert!(check().is_ok());
    }
}
