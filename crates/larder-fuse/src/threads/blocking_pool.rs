//! Thread pools for requests that may block on another machine, such as a server or a host device.
//! They keep the request reader threads free, so that locally available lookups and attributes
//! never have to wait.
//!
//! Like the reader threads, a pool may complete requests out of order. This is safe because the
//! kernel waits for a reply before sending a request that depends on it.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;

/// Maximum number of threads for blocking lookups and listings. Each serves one blocked process,
/// and further requests are queued.
pub(crate) const MAX_NAME_THREADS: usize = 32;
/// Maximum number of threads for content requests. This exceeds the kernel's limit of 64 read-ahead
/// requests, so read-ahead cannot occupy the whole pool.
pub(crate) const MAX_CONTENT_THREADS: usize = 96;

type Work = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct PoolState {
    /// One job per queued request, including a copy of any write data. The kernel bounds both the
    /// number of requests and the size of a write.
    waiting: VecDeque<Work>,
    /// Wakeup signals of the idle threads, used in LIFO order because the most recently idle
    /// thread's stack is still in the CPU caches.
    idle: Vec<Arc<Condvar>>,
    /// All threads. A new thread is started only when none is idle.
    threads: Vec<JoinHandle<()>>,
    is_shut_down: bool,
}

/// The queue of one pool, and its threads.
pub(crate) struct BlockingPool {
    max_threads: usize,
    state: Mutex<PoolState>,
}

impl BlockingPool {
    /// Creates a pool that starts up to `max_threads` threads.
    pub(crate) fn new(max_threads: usize) -> Arc<Self> {
        Arc::new(Self {
            max_threads,
            state: Mutex::default(),
        })
    }

    /// Queues `work` for the next free thread. Runs it on the calling thread if the pool cannot
    /// start any thread at all.
    pub(crate) fn run(self: &Arc<Self>, work: Work) {
        let mut state = self.state.lock();
        if state.is_shut_down {
            return;
        }
        let idle = state.idle.pop();
        if idle.is_none() && state.threads.len() < self.max_threads {
            let pool = self.clone();
            let thread = std::thread::Builder::new().name("larder-blocking".into());
            match thread.spawn(move || pool.serve()) {
                Ok(thread) => state.threads.push(thread),
                Err(_) if state.threads.is_empty() => {
                    drop(state);
                    return work();
                }
                // An existing thread picks up the job once it is free.
                Err(_) => {}
            }
        }
        state.waiting.push_back(work);
        drop(state);
        if let Some(signal) = idle {
            signal.notify_one();
        }
    }

    /// Runs queued work until [`BlockingPool::shut_down`].
    fn serve(&self) {
        let signal = Arc::new(Condvar::new());
        let mut state = self.state.lock();
        while !state.is_shut_down {
            if let Some(work) = state.waiting.pop_front() {
                parking_lot::MutexGuard::unlocked(&mut state, work);
            } else {
                state.idle.push(signal.clone());
                signal.wait(&mut state);
            }
        }
    }

    /// Stops the threads. Queued work is dropped, because the kernel no longer needs the replies.
    pub(crate) fn shut_down(&self) {
        let mut state = self.state.lock();
        state.is_shut_down = true;
        let dropped = std::mem::take(&mut state.waiting);
        let idle = std::mem::take(&mut state.idle);
        drop(state);
        drop(dropped);
        for signal in idle {
            signal.notify_one();
        }
    }

    /// Takes the thread handles, so that they can be joined after [`BlockingPool::shut_down`].
    pub(crate) fn take_threads(&self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut self.state.lock().threads)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    /// How long a test waits for a thread.
    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn blocked_job_does_not_delay_other_jobs() {
        let pool = BlockingPool::new(2);
        let (done, results) = mpsc::channel();
        let (unblock, unblocked) = mpsc::channel::<()>();
        let blocked_done = done.clone();
        pool.run(Box::new(move || {
            // Blocks until the test drops the sender.
            let _ = unblocked.recv_timeout(TIMEOUT);
            blocked_done.send("waited").expect("the test listens");
        }));
        for _ in 0..100 {
            let done = done.clone();
            pool.run(Box::new(move || {
                done.send("at once").expect("the test listens")
            }));
            assert_eq!(results.recv_timeout(TIMEOUT), Ok("at once"));
        }
        drop(unblock);
        assert_eq!(results.recv_timeout(TIMEOUT), Ok("waited"));
        pool.shut_down();
        let threads = pool.take_threads();
        assert_eq!(threads.len(), 2, "the pool starts no more than its maximum");
        threads
            .into_iter()
            .for_each(|thread| thread.join().expect("no panic"));
    }
}
