//! Cancels calls from another thread, or makes them urgent. Neither can be taken back, so calls that end
//! separately need handles of their own.

use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

/// Cancels the calls that use it, present and future ones. Clones share its state.
#[derive(Clone, Debug, Default)]
pub struct Cancel(Arc<Signals>);

#[derive(Debug, Default)]
struct Signals {
    cancelled: Signal,
    urgent: Signal,
}

impl Cancel {
    /// Returns a handle that is neither cancelled nor urgent.
    pub fn new() -> Self {
        Self::default()
    }

    /// Cancels the calls.
    pub fn cancel(&self) {
        self.0.cancelled.set();
    }

    /// Returns true if the calls were cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.0.cancelled.state.lock().is_set
    }

    /// Gives the calls priority, because an application waits for their data.
    pub fn hurry(&self) {
        self.0.urgent.set();
    }

    /// Returns true if an application waits for the data of the calls.
    pub fn is_urgent(&self) -> bool {
        self.0.urgent.state.lock().is_set
    }

    /// Returns once the calls are urgent.
    pub async fn hurried(&self) {
        self.0.urgent.wait().await;
    }

    /// Returns once the calls are cancelled.
    pub async fn cancelled(&self) {
        self.0.cancelled.wait().await;
    }
}

/// Is set once, and then wakes the tasks that wait for it.
#[derive(Debug, Default)]
struct Signal {
    state: Mutex<CancelState>,
}

#[derive(Debug, Default)]
struct CancelState {
    is_set: bool,
    waiting: Vec<Waker>,
}

impl Signal {
    fn set(&self) {
        let mut state = self.state.lock();
        state.is_set = true;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    async fn wait(&self) {
        poll_fn(|context| {
            let mut state = self.state.lock();
            if state.is_set {
                return Poll::Ready(());
            }
            if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                state.waiting.push(context.waker().clone());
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
        cancel.hurry();
        assert!(cancelled.as_mut().poll(&mut context).is_pending(), "urgent calls go on");
        cancel.cancel();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
        assert!(cancelled.as_mut().poll(&mut context).is_ready());
        assert!(pin!(cancel.hurried()).poll(&mut context).is_ready(), "later waits end at once");
    }
}
