//! A handle for canceling or prioritizing calls from another thread. Neither action can be undone,
//! so calls that must be canceled independently need separate handles.

use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

/// A cancellation handle. Canceling affects both current and future calls that use the handle.
/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Cancel(Arc<Signals>);

#[derive(Debug, Default)]
struct Signals {
    cancelled: Signal,
    urgent: Signal,
    is_requested: AtomicBool,
    has_progressed: AtomicBool,
}

impl Cancel {
    /// Creates a handle that is neither canceled nor urgent.
    pub fn new() -> Self {
        Self::default()
    }

    /// Cancels all calls that use this handle.
    pub fn cancel(&self) {
        self.0.cancelled.set();
    }

    /// Returns true if the handle has been canceled.
    pub fn is_cancelled(&self) -> bool {
        self.0.cancelled.state.lock().is_set
    }

    /// Marks the calls as urgent, because an application is waiting for their data.
    pub fn mark_urgent(&self) {
        self.0.urgent.set();
    }

    /// Returns true if an application is waiting for the data of these calls.
    pub fn is_urgent(&self) -> bool {
        self.0.urgent.state.lock().is_set
    }

    /// Ranks the calls above background work, such as pins.
    pub fn mark_requested(&self) {
        self.0.is_requested.store(true, Ordering::Relaxed);
    }

    /// Returns true if the calls rank above background work.
    pub fn is_requested(&self) -> bool {
        self.0.is_requested.load(Ordering::Relaxed)
    }

    /// Records that a call has received part of a chunk.
    pub fn record_progress(&self) {
        self.0.has_progressed.store(true, Ordering::Relaxed);
    }

    /// Returns true if progress has been recorded since this method was last called.
    pub fn take_progress(&self) -> bool {
        self.0.has_progressed.swap(false, Ordering::Relaxed)
    }

    /// Waits until the calls are marked as urgent.
    pub async fn urgent(&self) {
        self.0.urgent.wait().await;
    }

    /// Waits until the handle is canceled.
    pub async fn cancelled(&self) {
        self.0.cancelled.wait().await;
    }
}

/// A one-shot flag that wakes all waiting tasks when it is set.
#[derive(Debug, Default)]
struct Signal {
    state: Mutex<SignalState>,
}

#[derive(Debug, Default)]
struct SignalState {
    is_set: bool,
    wakers: Vec<Waker>,
}

impl Signal {
    fn set(&self) {
        let mut state = self.state.lock();
        state.is_set = true;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    async fn wait(&self) {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if state.is_set {
                return Poll::Ready(());
            }
            if !state
                .wakers
                .iter()
                .any(|waker| waker.will_wake(context.waker()))
            {
                state.wakers.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_waiting_call_is_woken_once() {
        let cancel = Cancel::new();
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(wakes.clone());
        let mut context = Context::from_waker(&waker);
        let other = cancel.clone();
        let mut cancelled = pin!(other.cancelled());
        for _ in 0..3 {
            assert!(cancelled.as_mut().poll(&mut context).is_pending());
        }
        cancel.mark_urgent();
        assert!(
            cancelled.as_mut().poll(&mut context).is_pending(),
            "urgent calls continue"
        );
        cancel.cancel();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(cancelled.as_mut().poll(&mut context).is_ready());
        assert!(
            pin!(cancel.urgent()).poll(&mut context).is_ready(),
            "later waits return immediately"
        );
    }
}
