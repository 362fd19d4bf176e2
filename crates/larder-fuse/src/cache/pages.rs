//! Drops the kernel's cached pages of files that other doors have changed.
//!
//! The kernel then waits for each page that a pending read holds, and that read may be waiting for a server.
//! So a separate thread does this, and defers a file until its reads are answered. In the meantime, the file
//! is opened without the page cache ([`PageDropQueue::is_pending`]). A file that was replaced while it was
//! open needs none of this, because its new content has a new inode.

use larder_core::{NodeId, RefCounts};
use larder_drive::Inode;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// The most queued files, 16 bytes each.
const QUEUE_MAX: usize = 65_536;
/// The number of counters of pending reads. Inodes that share a counter only wait for each other's reads.
const COUNTERS: usize = 1024;

#[derive(Default)]
struct PageQueue {
    queue: VecDeque<NodeId>,
    /// Files that had pending reads when it was their turn.
    deferred: Vec<NodeId>,
    /// The number of times that each node is in `queue`, in `deferred`, or being processed.
    pending: RefCounts<NodeId>,
    /// The number of nodes ever queued, and how many of them were processed or deferred, in order.
    pushed: u64,
    passed: u64,
    ended: bool,
}

/// The queue between the notifying thread and the thread that drops pages.
pub(crate) struct PageDropQueue {
    state: Mutex<PageQueue>,
    changed: Condvar,
    reads: [AtomicU32; COUNTERS],
    deferred: AtomicUsize,
}

impl Default for PageDropQueue {
    fn default() -> Self {
        let reads = std::array::from_fn(|_| AtomicU32::new(0));
        Self { state: Mutex::default(), changed: Condvar::new(), reads, deferred: AtomicUsize::new(0) }
    }
}

/// A pending read. Drop it after the read is answered.
pub(crate) struct PendingRead {
    pages: Arc<PageDropQueue>,
    inode: Inode,
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        let before = self.pages.counter(self.inode).fetch_sub(1, Ordering::SeqCst);
        if before == 1 && self.pages.deferred.load(Ordering::SeqCst) > 0 {
            // Taking the lock ensures that a thread which saw the old count is waiting by now and gets the
            // signal.
            drop(self.pages.state.lock());
            self.pages.changed.notify_all();
        }
    }
}

impl PageDropQueue {
    fn counter(&self, inode: Inode) -> &AtomicU32 {
        &self.reads[inode.0 as usize % COUNTERS]
    }

    fn is_read(&self, inode: Inode) -> bool {
        self.counter(inode).load(Ordering::SeqCst) > 0
    }

    /// Records a read of `inode`. The read must be answered before the returned value is dropped.
    pub(crate) fn reading(self: &Arc<Self>, inode: Inode) -> PendingRead {
        self.counter(inode).fetch_add(1, Ordering::SeqCst);
        PendingRead { pages: self.clone(), inode }
    }

    /// Queues a node whose pages have to be dropped. Returns false if the queue is full.
    pub(crate) fn push(&self, id: NodeId) -> bool {
        let mut state = self.state.lock();
        if state.queue.len() >= QUEUE_MAX {
            return false;
        }
        state.pending.add(id);
        state.queue.push_back(id);
        state.pushed += 1;
        self.changed.notify_all();
        true
    }

    /// Returns true if pages of this node still have to be dropped.
    pub(crate) fn is_pending(&self, id: NodeId) -> bool {
        self.state.lock().pending.contains(&id)
    }

    /// Waits until everything queued so far was processed, or deferred because of reads. Returns false after
    /// `limit`.
    pub(crate) fn flush(&self, limit: Duration) -> bool {
        let mut state = self.state.lock();
        let pushed = state.pushed;
        let behind = |state: &mut PageQueue| state.passed < pushed && !state.ended;
        !self.changed.wait_while_for(&mut state, behind, limit).timed_out()
    }

    /// Makes [`PageDropQueue::run`] return.
    pub(crate) fn end(&self) {
        self.state.lock().ended = true;
        self.changed.notify_all();
    }

    /// Calls `drop_pages` for each queued node until [`PageDropQueue::end`]. `inode` returns the inode number
    /// of a node.
    pub(crate) fn run(&self, inode: impl Fn(NodeId) -> Inode, drop_pages: impl Fn(Inode)) {
        let mut state = self.state.lock();
        while !state.ended {
            let Some((id, is_next)) = self.next(&mut state, &inode) else {
                self.changed.wait(&mut state);
                continue;
            };
            parking_lot::MutexGuard::unlocked(&mut state, || drop_pages(inode(id)));
            state.passed += u64::from(is_next);
            state.pending.remove(&id);
            self.changed.notify_all();
        }
    }

    /// Takes a node without pending reads. The second value is true if it was not deferred before.
    fn next(&self, state: &mut PageQueue, inode: &impl Fn(NodeId) -> Inode) -> Option<(NodeId, bool)> {
        let found = state.deferred.iter().position(|id| !self.is_read(inode(*id)));
        if let Some(at) = found {
            let id = state.deferred.swap_remove(at);
            self.deferred.store(state.deferred.len(), Ordering::SeqCst);
            return Some((id, false));
        }
        while let Some(id) = state.queue.pop_front() {
            state.deferred.push(id);
            // Set before the check, so that a read which ends after the check sees it.
            self.deferred.store(state.deferred.len(), Ordering::SeqCst);
            if !self.is_read(inode(id)) {
                state.deferred.pop();
                self.deferred.store(state.deferred.len(), Ordering::SeqCst);
                return Some((id, true));
            }
            state.passed += 1;
            self.changed.notify_all();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn pages_are_dropped_after_their_reads_without_delaying_others() {
        let pages = Arc::new(PageDropQueue::default());
        let (dropped, drops) = mpsc::channel();
        let running = pages.clone();
        let own = |id: NodeId| Inode(id.0);
        let thread = std::thread::spawn(move || {
            running.run(own, |inode| dropped.send(inode.0).expect("the test waits for it"))
        });
        let first = pages.reading(Inode(7));
        let second = pages.reading(Inode(7));
        assert!(pages.push(NodeId(7)) && pages.push(NodeId(8)));
        let limit = Duration::from_secs(30);
        assert!(pages.flush(limit), "deferred pages delay nothing");
        assert_eq!(drops.recv_timeout(limit), Ok(8));
        assert!(pages.is_pending(NodeId(7)));
        drop(first);
        assert!(pages.push(NodeId(9)));
        assert_eq!(drops.recv_timeout(limit), Ok(9), "page 7 is still being read");
        drop(second);
        assert_eq!(drops.recv_timeout(limit), Ok(7));
        pages.end();
        thread.join().expect("no panic");
        assert!(!pages.is_pending(NodeId(7)));
    }

    #[test]
    fn the_queue_is_bounded() {
        let pages = PageDropQueue::default();
        assert!((0..QUEUE_MAX as u64).all(|i| pages.push(NodeId(i))));
        assert!(!pages.push(NodeId(0)));
    }
}
