//! Computes a project's exact usage in the background, so that readers never wait for it. `quota`
//! schedules a count when only an upper bound is known. A write that needs the exact number counts
//! synchronously.

use crate::{Stoppable, Worker};
use larder_core::Stop;
use larder_store::Catalog;
use larder_store::workers::WaitQueue;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// Counts the files of one project at a time. Shared by all drives of a server.
#[derive(Default)]
pub(super) struct FileCounter {
    queue: Arc<CountQueue>,
    /// Started on first use. `None` if the thread failed to start.
    worker: OnceLock<Option<Worker<CountQueue>>>,
}

#[derive(Default)]
struct CountQueue {
    /// Queued catalogs, without duplicates. The first is currently being counted.
    catalogs: Mutex<VecDeque<Arc<dyn Catalog>>>,
    changed: WaitQueue,
    stop: Stop,
}

impl FileCounter {
    /// Queues a count of the files in `catalog`, unless it is already queued.
    pub(super) fn schedule(&self, catalog: &Arc<dyn Catalog>) {
        let worker = self.worker.get_or_init(|| CountQueue::start(&self.queue));
        if worker.is_none() {
            return;
        }
        let mut catalogs = self.queue.catalogs.lock();
        if !catalogs.iter().any(|queued| Arc::ptr_eq(queued, catalog)) {
            catalogs.push_back(catalog.clone());
            self.queue.changed.notify_all();
        }
    }
}

impl CountQueue {
    fn start(queue: &Arc<Self>) -> Option<Worker<Self>> {
        let worker = Worker::spawn("larder-count", queue, Self::run);
        if let Err(error) = &worker {
            tracing::warn!(%error, "failed to start the file counting thread");
        }
        worker.ok()
    }

    fn run(&self) {
        while let Some(catalog) = self.next() {
            // The result is not needed here, because the catalog remembers it.
            if let Err(error) = self.stop.scope(|| catalog.used_bytes()) {
                tracing::debug!(%error, "failed to count files");
            }
            self.catalogs.lock().pop_front();
        }
    }

    /// Waits for the next catalog. Returns `None` when the thread should exit.
    fn next(&self) -> Option<Arc<dyn Catalog>> {
        let mut catalogs = self.catalogs.lock();
        self.changed.wait_while(&mut catalogs, |catalogs| {
            catalogs.is_empty() && !self.stop.is_set()
        });
        if self.stop.is_set() {
            return None;
        }
        catalogs.front().cloned()
    }
}

impl Stoppable for CountQueue {
    fn stop(&self) {
        // Hold the lock so that the thread cannot miss the wakeup between checking the flag and
        // waiting.
        let _catalogs = self.catalogs.lock();
        self.stop.set();
        self.changed.notify_all();
    }
}
