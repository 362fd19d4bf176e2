//! Cooperative cancellation of blocking work.
//!
//! The code that starts work on a thread runs it inside [`Stop::scope`] and sets the flag when the
//! result is no longer needed. Long loops call [`check`] between steps. A loop inside a commit must
//! not do so, because commits are atomic. Work outside [`Stop::scope`], such as work on a mount's
//! threads, is never canceled.
//!
//! Use [`finish`] for work that a client's retry would otherwise restart from scratch.
//!
//! The flag also carries the work's progress, which the work reports with [`start_phase`] and
//! [`step`].

use crate::{Error, ErrorKind, Result};
use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

thread_local! {
    /// The work currently running on this thread.
    static CURRENT: RefCell<Option<WorkContext>> = const { RefCell::new(None) };
}

#[derive(Clone)]
struct WorkContext {
    stop: Stop,
    /// True inside [`finish`].
    is_finishing: bool,
}

impl WorkContext {
    fn is_cancelled(&self) -> bool {
        if !self.stop.is_set() {
            return false;
        }
        let may_continue = self.is_finishing && self.stop.may_finish();
        !may_continue
    }
}

/// How far some work has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The name of the current phase. `None` if the work has not started one.
    pub phase: Option<&'static str>,
    /// The number of calls to [`step`] since the start of the phase, or of the work if it has no
    /// phases.
    pub done: u64,
    /// The number of steps in the phase; 0 if unknown.
    pub total: u64,
}

/// A cancellation flag. Clones share its state.
#[derive(Clone, Default)]
pub struct Stop(Arc<StopState>);

#[derive(Default)]
struct StopState {
    is_set: AtomicBool,
    /// Held from checking the flag until the wait begins, so that a wakeup cannot be lost.
    pause_lock: Mutex<()>,
    wakeup: Condvar,
    progress: Mutex<Progress>,
    /// Decides whether canceled work may continue inside [`finish`]. `None` means that it always
    /// may.
    may_finish: Option<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl Stop {
    /// Creates a flag that is not set.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a flag whose work may continue inside [`finish`] as long as `may_finish` returns
    /// true. After cancellation, each [`check`] inside `finish` calls `may_finish`, which may block
    /// in order to pause the work.
    pub fn with_finish(may_finish: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(StopState {
            may_finish: Some(Box::new(may_finish)),
            ..StopState::default()
        }))
    }

    /// Cancels the work. Its next [`check`] fails, and any [`Stop::pause`] returns. The flag cannot
    /// be reset.
    pub fn set(&self) {
        self.0.is_set.store(true, Ordering::Release);
        // A `pause` that has just seen the flag unset holds the lock until it waits. Taking the
        // lock ensures that it receives the notification.
        drop(self.0.pause_lock.lock());
        self.0.wakeup.notify_all();
    }

    /// Waits for `duration`, or until the flag is set. Returns false if it is set.
    pub fn pause(&self, duration: Duration) -> bool {
        let pause_lock = self
            .0
            .pause_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let relocked = self
            .0
            .wakeup
            .wait_timeout_while(pause_lock, duration, |()| !self.is_set());
        drop(relocked);
        !self.is_set()
    }

    /// Returns true if the flag is set.
    pub fn is_set(&self) -> bool {
        self.0.is_set.load(Ordering::Acquire)
    }

    /// Returns the progress of the work.
    pub fn progress(&self) -> Progress {
        *self
            .0
            .progress
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` on this thread. Until it returns, [`check`] reads this flag.
    pub fn scope<T>(&self, work: impl FnOnce() -> T) -> T {
        run_in_context(
            WorkContext {
                stop: self.clone(),
                is_finishing: false,
            },
            work,
        )
    }

    fn may_finish(&self) -> bool {
        self.0
            .may_finish
            .as_ref()
            .is_none_or(|may_finish| may_finish())
    }
}

fn run_in_context<T>(context: WorkContext, work: impl FnOnce() -> T) -> T {
    let previous_context = CURRENT.replace(Some(context));
    let _restore = RestoreOnDrop(previous_context);
    work()
}

/// Restores the thread's previous work on drop, even if the current work panicked.
struct RestoreOnDrop(Option<WorkContext>);

impl Drop for RestoreOnDrop {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Runs `work` so that it continues even if this thread's work is canceled. Use this for operations
/// that can outlast a client's timeout, where each retry would otherwise start over and never
/// complete. The work may be paused for a long time (see [`Stop::with_finish`]), so it must not
/// hold a lock that other users wait for.
pub fn finish<T>(work: impl FnOnce() -> T) -> T {
    match CURRENT.with_borrow(Option::clone) {
        Some(WorkContext { stop, .. }) => run_in_context(
            WorkContext {
                stop,
                is_finishing: true,
            },
            work,
        ),
        None => work(),
    }
}

/// Checks whether this thread's work has been canceled. Takes a few nanoseconds.
///
/// # Errors
/// `Unavailable` if the flag is set, unless the work is allowed to [`finish`].
pub fn check() -> Result<()> {
    let is_cancelled =
        CURRENT.with_borrow(|current| current.as_ref().is_some_and(WorkContext::is_cancelled));
    if is_cancelled {
        Err(Error::new(
            ErrorKind::Unavailable,
            "the operation was canceled",
        ))
    } else {
        Ok(())
    }
}

/// Reports progress: this thread's work is starting on another file or folder.
///
/// # Errors
/// Same as [`check`].
pub fn step() -> Result<()> {
    update_progress(|progress| progress.done += 1);
    check()
}

/// Reports progress: this thread's work is starting the phase `name`, which takes `total` calls to
/// [`step`], or an unknown number if `total` is 0.
pub fn start_phase(name: &'static str, total: usize) {
    update_progress(|progress| {
        *progress = Progress {
            phase: Some(name),
            done: 0,
            total: total as u64,
        }
    });
}

fn update_progress(update: impl FnOnce(&mut Progress)) {
    CURRENT.with_borrow(|current| {
        if let Some(work) = current {
            update(
                &mut work
                    .stop
                    .0
                    .progress
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner),
            );
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_cancelled_only_by_its_own_flag() {
        let outer = Stop::new();
        let inner = Stop::new();
        inner.set();
        outer.scope(|| {
            assert!(check().is_ok());
            inner.scope(|| assert_eq!(check().map_err(|e| e.kind()), Err(ErrorKind::Unavailable)));
            assert!(check().is_ok());
            outer.set();
            assert!(check().is_err());
        });
        assert!(check().is_ok(), "no flag outside of work");
    }

    #[test]
    fn cancelled_work_may_finish_while_allowed() {
        static MAY_FINISH: AtomicBool = AtomicBool::new(true);
        let stop = Stop::with_finish(|| MAY_FINISH.load(Ordering::Relaxed));
        stop.set();
        let finishes = || stop.scope(|| finish(check)).is_ok();
        assert!(finishes());
        assert!(
            stop.scope(check).is_err(),
            "only work inside `finish` continues"
        );
        MAY_FINISH.store(false, Ordering::Relaxed);
        assert!(!finishes());
    }

    #[test]
    fn pause_returns_on_timeout_or_cancellation() {
        let stop = Stop::new();
        assert!(stop.pause(Duration::from_millis(1)));
        std::thread::scope(|scope| {
            scope.spawn(|| stop.set());
            assert!(!stop.pause(Duration::MAX));
        });
        assert!(
            !stop.pause(Duration::MAX),
            "later pauses return immediately"
        );
    }

    #[test]
    fn panic_restores_the_previous_flag() {
        let stop = Stop::new();
        stop.set();
        let work = std::panic::AssertUnwindSafe(|| stop.scope(|| panic!("work failed")));
        assert!(std::panic::catch_unwind(work).is_err());
        assert!(check().is_ok());
    }
}
