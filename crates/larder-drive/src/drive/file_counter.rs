//! Counts files in the background, so that no reader waits for it. `quota` plans a count when only an upper
//! bound is known. A write that needs the exact number counts by itself.

use crate::{Stoppable, Worker};
use larder_core::Stop;
use larder_store::Catalog;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

/// Counts the files of one project after another. The drives of a server share it.
#[derive(Default)]
pub(super) struct FileCounter {
    planned: Arc<PlannedCounts>,
    /// Started by the first count; `None` if that failed.
    worker: OnceLock<Option<Worker<PlannedCounts>>>,
}

#[derive(Default)]
struct PlannedCounts {
    /// The catalogs of projects, each at most once. The files of the first one are being counted.
    catalogs: Mutex<VecDeque<Arc<dyn Catalog>>>,
    changed: Condvar,
    stop: Stop,
}

impl FileCounter {
    /// Counts the files in `catalog` soon. Does nothing if that is planned already.
    pub(super) fn plan(&self, catalog: &Arc<dyn Catalog>) {
        if self.worker.get_or_init(|| PlannedCounts::start(&self.planned)).is_none() {
            return;
        }
        let mut catalogs = self.planned.catalogs.lock();
        if !catalogs.iter().any(|planned| Arc::ptr_eq(planned, catalog)) {
            catalogs.push_back(catalog.clone());
            self.planned.changed.notify_all();
        }
    }
}

impl PlannedCounts {
    fn start(planned: &Arc<Self>) -> Option<Worker<Self>> {
        let worker = Worker::spawn("larder-count", planned, Self::run);
        if let Err(error) = &worker {
            tracing::warn!(%error, "starting the thread that counts files failed");
        }
        worker.ok()
    }

    fn run(&self) {
        while let Some(catalog) = self.next() {
            if let Err(error) = self.stop.during(|| catalog.used_bytes()) {
                tracing::debug!(%error, "files not counted");
            }
            self.catalogs.lock().pop_front();
        }
    }

    /// Waits for the next catalog. Returns `None` once the thread has to end.
    fn next(&self) -> Option<Arc<dyn Catalog>> {
        let mut catalogs = self.catalogs.lock();
        self.changed.wait_while(&mut catalogs, |catalogs| catalogs.is_empty() && !self.stop.is_set());
        catalogs.front().filter(|_| !self.stop.is_set()).cloned()
    }
}

impl Stoppable for PlannedCounts {
    fn stop(&self) {
        // Locked, so that the thread is either before its look at the flag or waits.
        let _catalogs = self.catalogs.lock();
        self.stop.set();
        self.changed.notify_all();
    }
}
