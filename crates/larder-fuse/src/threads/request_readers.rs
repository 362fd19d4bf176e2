//! Limits how many threads wait for kernel requests at once, using the leader/followers pattern
//! (Schmidt et al., "Pattern-Oriented Software Architecture", volume 2).
//!
//! The kernel hands each request to the thread that has waited longest. With many waiting threads,
//! every request hits cold caches and often has to wake another CPU, which costs more than most
//! requests. So only a few threads take turns waiting in read(2). The rest are parked, and one
//! takes over when the active threads are all busy.

use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::Duration;

/// Number of threads that wait for requests while the rest are parked. With only one, every request
/// would have to wake a second thread before running.
const WAITING_THREADS: usize = 2;
/// Maximum time that a thread stays parked. It then waits for a request again, which is also how it
/// notices an umount(8).
const PARK_TIMEOUT: Duration = Duration::from_millis(200);

/// Coordinates the threads that read kernel requests.
pub(crate) struct RequestReaders {
    state: Mutex<ReaderThreads>,
    /// [`PARK_TIMEOUT`], except in tests.
    park_timeout: Duration,
}

struct ReaderThreads {
    /// Number of threads that wait in read(2), or are about to.
    waiting: usize,
    /// Wakeup signals of the parked threads, used in LIFO order because the most recently parked
    /// thread's stack is still in the CPU caches.
    parked: Vec<Arc<Condvar>>,
    /// True if this process is about to unmount.
    is_shutting_down: bool,
}

impl RequestReaders {
    /// Creates the coordinator for `threads` threads, all of which start out waiting for requests.
    pub(crate) fn new(threads: usize) -> Self {
        let state = ReaderThreads {
            waiting: threads,
            parked: Vec::new(),
            is_shutting_down: false,
        };
        Self {
            state: Mutex::new(state),
            park_timeout: PARK_TIMEOUT,
        }
    }

    /// Records that this thread has read a request. Wakes a parked thread if no other thread is
    /// waiting for the next request.
    pub(crate) fn begin(&self) {
        let mut state = self.state.lock();
        state.waiting = state.waiting.saturating_sub(1);
        if state.waiting == 0
            && let Some(next) = state.parked.pop()
        {
            state.waiting = 1;
            drop(state);
            next.notify_one();
        }
    }

    /// Records that this thread has finished its request, and returns once it is this thread's turn
    /// to wait for another request. This can block for [`PARK_TIMEOUT`], so the caller must not
    /// hold anything that other threads need.
    pub(crate) fn finish(&self) {
        let mut state = self.state.lock();
        if state.waiting < WAITING_THREADS || state.is_shutting_down {
            state.waiting += 1;
            return;
        }
        let signal = Arc::new(Condvar::new());
        state.parked.push(signal.clone());
        signal.wait_for(&mut state, self.park_timeout);
        // If the signal is still in `parked`, the wait timed out, and this thread must count itself
        // as waiting. Otherwise the thread that woke it has already done so.
        if let Some(at) = state
            .parked
            .iter()
            .position(|parked| Arc::ptr_eq(parked, &signal))
        {
            state.parked.remove(at);
            state.waiting += 1;
        }
    }

    /// Wakes all threads and disables parking. Call this before unmounting, so that every thread
    /// notices the unmount immediately.
    pub(crate) fn shut_down(&self) {
        let mut state = self.state.lock();
        state.is_shutting_down = true;
        let parked = std::mem::take(&mut state.parked);
        state.waiting += parked.len();
        drop(state);
        for signal in parked {
            signal.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{self, Receiver};

    /// How long a test waits for a thread.
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Simulates three threads. Two wait for requests, and the third is parked after handling a
    /// request. The receiver gets a message when the parked thread is woken.
    fn with_one_parked() -> (Arc<RequestReaders>, Receiver<()>) {
        let readers = Arc::new(RequestReaders {
            park_timeout: 10 * TIMEOUT,
            ..RequestReaders::new(3)
        });
        let (woken_sender, woken) = mpsc::channel();
        let parked = readers.clone();
        std::thread::spawn(move || {
            parked.begin();
            parked.finish();
            // The test may have finished already.
            let _ = woken_sender.send(());
        });
        while readers.state.lock().parked.is_empty() {
            std::thread::yield_now();
        }
        (readers, woken)
    }

    /// Returns how many threads wait for requests, and how many are parked.
    fn counts(readers: &RequestReaders) -> (usize, usize) {
        let state = readers.state.lock();
        (state.waiting, state.parked.len())
    }

    #[test]
    fn a_parked_thread_takes_over_when_all_others_are_busy() {
        let (readers, woken) = with_one_parked();
        readers.begin();
        readers.begin();
        woken
            .recv_timeout(TIMEOUT)
            .expect("the parked thread returns");
        assert_eq!(counts(&readers), (1, 0));
    }

    #[test]
    fn parked_thread_resumes_after_the_timeout() {
        let readers = RequestReaders {
            park_timeout: Duration::from_millis(1),
            ..RequestReaders::new(3)
        };
        readers.begin();
        readers.finish();
        assert_eq!(counts(&readers), (3, 0));
    }

    #[test]
    fn no_thread_is_parked_during_an_unmount() {
        let (readers, woken) = with_one_parked();
        readers.shut_down();
        woken
            .recv_timeout(TIMEOUT)
            .expect("the parked thread returns");
        assert_eq!(counts(&readers), (3, 0));
        readers.begin();
        readers.finish();
        assert_eq!(counts(&readers), (3, 0));
    }

    #[test]
    fn threads_that_are_needed_are_not_parked() {
        let readers = RequestReaders::new(2);
        for _ in 0..100 {
            readers.begin();
            readers.begin();
            readers.finish();
            readers.finish();
        }
        assert_eq!(counts(&readers), (2, 0));
    }
}
