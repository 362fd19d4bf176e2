//! Lists the fetches that cannot proceed, and those that have expired.

use super::Fetcher;
use super::downloads::is_at_or_below;
use super::obstacles::FetchFailure;
use super::requested_files::Phase;
use crate::is_in_tree;
use larder_core::{Error, NodeId};

/// A pinned or requested file that an error keeps from this device.
#[derive(Clone, Debug)]
pub struct FailedFetch {
    /// The file.
    pub node: NodeId,
    /// The error.
    pub failure: FetchFailure,
    /// True if a rule pins the file.
    pub is_pinned: bool,
    /// False if the request has expired.
    pub is_retried: bool,
}

impl Fetcher {
    /// Returns the files that cannot be fetched now, followed by the expired requests. An expired
    /// request is left out once its file is deleted, or a program has read it completely.
    pub fn failures(&self) -> Vec<FailedFetch> {
        let shared = &*self.shared;
        let scheduler = shared.scheduler.lock();
        let mut failures = Vec::new();
        for (id, file) in &scheduler.requested.files {
            if let Some(failure) = scheduler.requested.failure_of(file) {
                failures.push(FailedFetch {
                    node: *id,
                    failure: failure.clone(),
                    is_pinned: file.is_pinned,
                    is_retried: true,
                });
            }
        }
        let given_up = scheduler.requested.given_up();
        drop(scheduler);

        for (node, reason) in given_up {
            let scan = shared.scan_file(node, None);
            let is_complete = scan.is_ok_and(|scan| scan.missing.is_empty());
            if !is_complete && is_in_tree(&*shared.catalog, node).unwrap_or(true) {
                failures.push(FailedFetch {
                    node,
                    failure: FetchFailure::from(&Error::unavailable(reason)),
                    is_pinned: false,
                    is_retried: false,
                });
            }
        }
        failures
    }

    /// Marks the failed fetches at or below `root` as canceled, and returns their number.
    pub fn cancel_failures(&self, root: NodeId) -> usize {
        self.cancel_failures_if(|id, _| is_at_or_below(&*self.shared.catalog, id, root))
    }

    /// Like [`Fetcher::cancel_failures`], for the files that are selected by ID and priority.
    pub(super) fn cancel_failures_if(&self, is_selected: impl Fn(NodeId, u8) -> bool) -> usize {
        let scheduler = &self.shared.scheduler;
        let mut failed = Vec::new();
        {
            let requested = &scheduler.lock().requested;
            for (id, _) in requested.given_up() {
                failed.push((id, requested.files[&id].request.priority));
            }
        }
        // The callback may read the catalog, so the scheduler must not be locked.
        failed.retain(|(id, priority)| is_selected(*id, *priority));

        let files = &mut scheduler.lock().requested.files;
        for (id, _) in &failed {
            if let Some(file) = files.get_mut(id)
                && file.phase.is_finished()
            {
                file.phase = Phase::CANCELLED;
            }
        }
        failed.len()
    }
}
