//! A LIFO wait queue for idle worker threads.
//!
//! [`Condvar`] wakes threads in FIFO order, so work rotates through all of them. Because the
//! allocator keeps memory per thread, a single reader would then cycle through more memory than the
//! CPU caches hold.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;

/// Threads waiting for a change to mutex-protected state. To avoid lost wakeups, wake them while
/// holding the mutex, or after a change made under it.
#[derive(Default)]
pub(super) struct IdleThreads(Mutex<Vec<Arc<Condvar>>>);

impl IdleThreads {
    /// Blocks until woken, releasing `guard` while waiting.
    pub(super) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let signal = Arc::new(Condvar::new());
        self.0.lock().push(signal.clone());
        signal.wait(guard);
    }

    /// Wakes the thread that started waiting most recently, if any.
    pub(super) fn wake_one(&self) {
        let last = self.0.lock().pop();
        if let Some(signal) = last {
            signal.notify_one();
        }
    }

    /// Wakes all waiting threads.
    pub(super) fn wake_all(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        for signal in all {
            signal.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    /// How long the test waits for a thread.
    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn wakes_the_most_recent_waiter_first() {
        let shared = Arc::new((Mutex::new(()), IdleThreads::default()));
        let (sender, woken) = mpsc::channel();
        for number in 0..4 {
            let thread_shared = shared.clone();
            let sender = sender.clone();
            std::thread::spawn(move || {
                let (lock, idle) = &*thread_shared;
                idle.wait(&mut lock.lock());
                // The test may have finished already.
                let _ = sender.send(number);
            });
            let (lock, idle) = &*shared;
            let is_waiting = || {
                let _guard = lock.lock();
                idle.0.lock().len() > number
            };
            while !is_waiting() {
                std::thread::yield_now();
            }
        }
        for number in [3, 2] {
            shared.1.wake_one();
            assert_eq!(woken.recv_timeout(TIMEOUT), Ok(number));
        }
        shared.1.wake_all();
        let mut others =
            [(); 2].map(|()| woken.recv_timeout(TIMEOUT).expect("the thread is woken"));
        others.sort_unstable();
        assert_eq!(others, [0, 1]);
        shared.1.wake_one();
    }
}
