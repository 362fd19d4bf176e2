//! Drops the kernel's cached pages of files that other frontends have changed.
//!
//! Dropping pages blocks on any page held by a pending read, which may itself be waiting for a
//! server. A separate task therefore does the dropping, and defers each file until its reads
//! have completed. In the meantime, new opens of the file bypass the page cache
//! ([`PageDropQueue::is_pending`]). A file that was replaced while open needs none of this, because
//! its new content has a new inode.

use larder_core::{NodeId, RefCounts};
use larder_drive::Inode;
use larder_store::workers::{Pool, Task};
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

/// Maximum number of queued files, at 16 bytes each.
const MAX_QUEUED: usize = 65_536;
/// Number of pending-read counters. Inodes share counters, which is harmless: a collision only
/// makes them wait for each other's reads.
const COUNTERS: usize = 1024;

static POOL: Pool = Pool::new("larder-pages", 8, 256);

#[derive(Default)]
struct PageQueue {
    queue: VecDeque<NodeId>,
    /// Files that had pending reads when it was their turn.
    deferred: Vec<NodeId>,
    /// The number of times that each node is in `queue`, in `deferred`, or being processed.
    pending: RefCounts<NodeId>,
    /// The number of nodes ever queued.
    pushed: u64,
    /// How many of those nodes have been processed or deferred, which happens in queue order.
    processed_or_deferred: u64,
    is_shut_down: bool,
}

/// The queue between the notifying task and the task that drops pages.
pub(crate) struct PageDropQueue {
    state: Mutex<PageQueue>,
    /// The task that calls [`PageDropQueue::run`].
    pub(crate) task: Task,
    changed: Condvar,
    /// The number of pending reads, by inode number modulo [`COUNTERS`].
    reads: [AtomicU32; COUNTERS],
    /// The length of `PageQueue::deferred`, which a finished read can check without the lock.
    deferred_count: AtomicUsize,
}

impl Default for PageDropQueue {
    fn default() -> Self {
        let reads = std::array::from_fn(|_| AtomicU32::new(0));
        Self {
            state: Mutex::default(),
            task: Task::new(&POOL),
            changed: Condvar::new(),
            reads,
            deferred_count: AtomicUsize::new(0),
        }
    }
}

/// Guard for a pending read. Drop it after the reply has been sent.
pub(crate) struct PendingRead {
    pages: Arc<PageDropQueue>,
    inode: Inode,
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        let reads_before = self
            .pages
            .counter(self.inode)
            .fetch_sub(1, Ordering::SeqCst);
        if reads_before == 1 && self.pages.deferred_count.load(Ordering::SeqCst) > 0 {
            // The last read has ended, so a deferred file may be ready.
            self.pages.task.wake();
        }
    }
}

impl PageDropQueue {
    fn counter(&self, inode: Inode) -> &AtomicU32 {
        &self.reads[inode.0 as usize % COUNTERS]
    }

    fn has_pending_reads(&self, inode: Inode) -> bool {
        self.counter(inode).load(Ordering::SeqCst) > 0
    }

    /// Records a pending read of `inode`. Send the reply before dropping the guard.
    pub(crate) fn begin_read(self: &Arc<Self>, inode: Inode) -> PendingRead {
        self.counter(inode).fetch_add(1, Ordering::SeqCst);
        PendingRead {
            pages: self.clone(),
            inode,
        }
    }

    /// Queues a node whose pages have to be dropped. Returns false if the queue is full.
    pub(crate) fn push(&self, id: NodeId) -> bool {
        let mut state = self.state.lock();
        if state.queue.len() >= MAX_QUEUED {
            return false;
        }
        state.pending.add(id);
        state.queue.push_back(id);
        state.pushed += 1;
        self.task.wake();
        true
    }

    /// Returns true if pages of this node still have to be dropped.
    pub(crate) fn is_pending(&self, id: NodeId) -> bool {
        self.state.lock().pending.contains(&id)
    }

    /// Waits until every node queued so far has been processed, or deferred because of pending
    /// reads. Returns false if that takes longer than `timeout`.
    pub(crate) fn flush(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        let pushed = state.pushed;
        let is_behind =
            |state: &mut PageQueue| state.processed_or_deferred < pushed && !state.is_shut_down;
        !self
            .changed
            .wait_while_for(&mut state, is_behind, timeout)
            .timed_out()
    }

    /// Ends the task, without waiting for it.
    pub(crate) fn shut_down(&self) {
        self.state.lock().is_shut_down = true;
        self.task.wake();
        self.changed.notify_all();
    }

    /// Calls `drop_pages` for each queued node without pending reads. `inode` returns the inode
    /// number of a node.
    pub(crate) fn run(&self, inode: impl Fn(NodeId) -> Inode, drop_pages: impl Fn(Inode)) {
        let mut state = self.state.lock();
        while !state.is_shut_down {
            let Some((id, is_from_queue)) = self.next(&mut state, &inode) else {
                return;
            };
            parking_lot::MutexGuard::unlocked(&mut state, || drop_pages(inode(id)));
            // A deferred node was already counted when it was deferred.
            if is_from_queue {
                state.processed_or_deferred += 1;
            }
            state.pending.remove(&id);
            self.changed.notify_all();
        }

        drop(state);
        self.task.detach();
    }

    /// Takes a node that has no pending reads. The second value is true if the node came straight
    /// from the queue, and false if it had been deferred.
    fn next(
        &self,
        state: &mut PageQueue,
        inode: &impl Fn(NodeId) -> Inode,
    ) -> Option<(NodeId, bool)> {
        let found = state
            .deferred
            .iter()
            .position(|id| !self.has_pending_reads(inode(*id)));
        if let Some(index) = found {
            let id = state.deferred.swap_remove(index);
            self.deferred_count
                .store(state.deferred.len(), Ordering::SeqCst);
            return Some((id, false));
        }

        while let Some(id) = state.queue.pop_front() {
            // Defer the node before checking for reads, and undo that if there are none. A read
            // that ends right after the check then sees `deferred_count` and wakes this task.
            state.deferred.push(id);
            self.deferred_count
                .store(state.deferred.len(), Ordering::SeqCst);
            if !self.has_pending_reads(inode(id)) {
                state.deferred.pop();
                self.deferred_count
                    .store(state.deferred.len(), Ordering::SeqCst);
                return Some((id, true));
            }
            state.processed_or_deferred += 1;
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
        let to_inode = |id: NodeId| Inode(id.0);
        let step = move || {
            running.run(to_inode, |inode| {
                dropped.send(inode.0).expect("the receiver is alive")
            });
            None
        };
        pages.task.attach(step).expect("a thread starts");
        let first = pages.begin_read(Inode(7));
        let second = pages.begin_read(Inode(7));
        assert!(pages.push(NodeId(7)) && pages.push(NodeId(8)));
        let timeout = Duration::from_secs(30);
        assert!(pages.flush(timeout), "deferred pages delay nothing");
        assert_eq!(drops.recv_timeout(timeout), Ok(8));
        assert!(pages.is_pending(NodeId(7)));
        drop(first);
        assert!(pages.push(NodeId(9)));
        assert_eq!(
            drops.recv_timeout(timeout),
            Ok(9),
            "inode 7 is still being read"
        );
        drop(second);
        assert_eq!(drops.recv_timeout(timeout), Ok(7));
        pages.shut_down();
        pages.task.detach();
        assert!(!pages.is_pending(NodeId(7)));
    }

    #[test]
    fn the_queue_is_bounded() {
        let pages = PageDropQueue::default();
        assert!((0..MAX_QUEUED as u64).all(|i| pages.push(NodeId(i))));
        assert!(!pages.push(NodeId(0)));
    }
}
