//! Requests garbage collection when writers run out of disk space.
//!
//! Rejecting a chunk requests a collection. Until space is available again, every released lease
//! requests another, because the chunks of a failed file copy stay leased until the file is closed
//! or removed. A writer waits for such a collection before failing, so that the space of a failed
//! copy appears to be freed immediately.
//!
//! Writers also wait for the first collection that they request in a shortage, because the server
//! thins large histories before it.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// The longest time that a writer waits for a collection.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// The maximum number of waiting writers. Additional writers fail immediately, because a mount has
/// only eight threads for all requests.
const MAX_WAITERS: usize = 4;

/// Signaling between writers and the garbage collection thread. This type never runs a collection
/// itself.
#[derive(Default)]
pub struct SpaceShortage {
    state: Mutex<ShortageState>,
    changed: Condvar,
}

#[derive(Default)]
struct ShortageState {
    /// True if a chunk was rejected and no later free space check has succeeded.
    is_short: bool,
    is_requested: bool,
    first_request: FirstRequest,
    is_shut_down: bool,
    /// True if a thread is serving collection requests.
    has_collector: bool,
    is_running: bool,
    /// The number of collections that have finished.
    finished_collections: u64,
    /// The size of the chunks whose leases were released since the last collection began, which the
    /// next collection may free.
    released_bytes: u64,
    waiting_writers: usize,
    /// The value of `finished_collections` when a writer last timed out, so that other writers do
    /// not wait for the same collection.
    timed_out_at: Option<u64>,
}

/// The progress of the request that the first rejection of a shortage has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FirstRequest {
    /// There is none, or it has been served.
    #[default]
    Done,
    Made,
    /// The collector is serving it.
    Taken,
}

/// A running collection. Dropping it wakes the writers that wait for it.
pub(crate) struct CollectionGuard<'a>(&'a SpaceShortage);

impl Drop for CollectionGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_running = false;
        state.finished_collections += 1;
        self.0.changed.notify_all();
    }
}

impl SpaceShortage {
    /// Reports that a chunk was rejected for lack of space.
    pub(crate) fn report_full(&self) {
        let mut state = self.state.lock();
        if !state.is_short {
            state.first_request = FirstRequest::Made;
        }
        state.is_short = true;
        state.is_requested = true;
        self.changed.notify_all();
    }

    /// Requests a collection although no chunk was rejected.
    pub fn request(&self) {
        self.state.lock().is_requested = true;
        self.changed.notify_all();
    }

    /// Reports that a check found enough free space.
    pub(crate) fn report_space_available(&self) {
        self.state.lock().is_short = false;
    }

    /// Reports that a lease on `bytes` of chunks was released. They may now be unreferenced, so a
    /// collection could free space.
    pub(crate) fn report_lease_released(&self, bytes: u64) {
        let mut state = self.state.lock();
        state.released_bytes = state.released_bytes.saturating_add(bytes);
        if state.is_short {
            state.is_requested = true;
            self.changed.notify_all();
        }
    }

    /// Reports that a collection begins.
    pub(crate) fn begin_collection(&self) -> CollectionGuard<'_> {
        let mut state = self.state.lock();
        state.is_running = true;
        state.released_bytes = 0;
        CollectionGuard(self)
    }

    /// Returns the number of collections that have finished.
    pub(crate) fn finished_collections(&self) -> u64 {
        self.state.lock().finished_collections
    }

    /// Waits for a collection that might free `len` bytes. `finished_collections` is the collection
    /// count that the caller last saw. Returns true once another collection has finished. Returns
    /// false on timeout, or immediately if no collection would help.
    pub(crate) fn wait_for_collection(&self, len: u64, finished_collections: u64) -> bool {
        let mut state = self.state.lock();
        if state.finished_collections != finished_collections {
            return true;
        }

        let may_help = state.is_running
            || state.first_request != FirstRequest::Done
            || state.released_bytes >= len;
        let will_run = state.has_collector
            && !state.is_shut_down
            && state.timed_out_at != Some(finished_collections);
        if !may_help || !will_run || state.waiting_writers >= MAX_WAITERS {
            return false;
        }

        state.is_requested |= state.released_bytes >= len;
        self.changed.notify_all();

        state.waiting_writers += 1;
        let is_pending = |state: &mut ShortageState| {
            let is_served = state.finished_collections != finished_collections
                && state.first_request == FirstRequest::Done;
            !is_served && !state.is_shut_down
        };
        let wait_result = self
            .changed
            .wait_while_for(&mut state, is_pending, MAX_WAIT);
        state.waiting_writers -= 1;

        if wait_result.timed_out() {
            state.timed_out_at = Some(state.finished_collections);
        }
        state.finished_collections != finished_collections
    }

    /// Reports that the collector has done all it can for the last request.
    pub fn finish_request(&self) {
        let mut state = self.state.lock();
        if state.first_request == FirstRequest::Taken {
            state.first_request = FirstRequest::Done;
            self.changed.notify_all();
        }
    }

    /// Finishes the last request, waits for the next one and clears it. Returns false once the store
    /// is closed.
    pub fn wait_for_request(&self) -> bool {
        self.finish_request();

        let mut state = self.state.lock();
        state.has_collector = true;
        self.changed.wait_while(&mut state, |state| {
            !state.is_requested && !state.is_shut_down
        });
        state.is_requested = false;
        if state.first_request == FirstRequest::Made {
            state.first_request = FirstRequest::Taken;
        }
        !state.is_shut_down
    }

    /// Makes all current and future calls to [`SpaceShortage::wait_for_request`] return, because
    /// the store is closing.
    pub fn shut_down(&self) {
        self.state.lock().is_shut_down = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_request(shortage: &SpaceShortage) -> bool {
        std::mem::take(&mut shortage.state.lock().is_requested)
    }

    #[test]
    fn released_leases_request_gc_only_during_a_shortage() {
        let shortage = SpaceShortage::default();
        shortage.report_lease_released(1);
        assert!(!take_request(&shortage), "there is space");
        shortage.report_full();
        assert!(shortage.wait_for_request());
        shortage.report_lease_released(1);
        assert!(take_request(&shortage));
        shortage.report_space_available();
        shortage.report_lease_released(1);
        assert!(!take_request(&shortage));
        shortage.shut_down();
        assert!(!shortage.wait_for_request());
    }

    #[test]
    fn writers_wait_only_for_a_collection_that_may_help() {
        let shortage = SpaceShortage::default();
        shortage.report_lease_released(10);
        assert!(
            !shortage.wait_for_collection(5, 0),
            "no thread runs collections"
        );
        shortage.report_full();
        assert!(shortage.wait_for_request());
        drop(shortage.begin_collection());
        shortage.finish_request();
        assert!(
            shortage.wait_for_collection(5, 0),
            "a collection has finished since the rejection"
        );
        assert!(
            !shortage.wait_for_collection(5, 1),
            "nothing was released since"
        );
        shortage.report_lease_released(10);
        assert!(
            !shortage.wait_for_collection(11, 1),
            "too little was released"
        );
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| shortage.wait_for_collection(10, 1));
            while shortage.state.lock().waiting_writers == 0 {
                std::thread::yield_now();
            }
            assert!(
                shortage.wait_for_request(),
                "the writer requests a collection"
            );
            drop(shortage.begin_collection());
            assert!(writer.join().expect("no panic"));
        });
    }

    #[test]
    fn the_first_rejection_waits_for_its_own_collection() {
        let shortage = SpaceShortage::default();
        shortage.request();
        assert!(shortage.wait_for_request());
        shortage.report_full();
        // This collection answers the earlier request.
        drop(shortage.begin_collection());

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| shortage.wait_for_collection(10, 1));
            while shortage.state.lock().waiting_writers == 0 && !writer.is_finished() {
                std::thread::yield_now();
            }
            assert!(shortage.wait_for_request());
            drop(shortage.begin_collection());
            assert!(
                !writer.is_finished(),
                "that may have been another collection"
            );
            shortage.finish_request();
            assert!(writer.join().expect("no panic"));
        });

        shortage.report_full();
        assert!(!shortage.wait_for_collection(10, 2), "the disk stays full");
    }
}
