//! Lists the fetches that have failed, until they are repeated or the user gives up on them.

use super::Fetcher;
use super::downloads::is_at_or_below;
use super::requested_files::Phase;
use crate::is_in_tree;
use larder_core::NodeId;

impl Fetcher {
    /// Returns the files whose fetch has failed, each with the reason. Files that were deleted
    /// since, or that a program has read completely, are left out.
    pub fn failures(&self) -> Vec<(NodeId, String)> {
        let shared = &*self.shared;
        let mut failures = shared.scheduler.lock().requested.failures();
        failures.retain(|(id, _)| {
            let scan = shared.scan_file(*id, None);
            let is_complete = scan.is_ok_and(|scan| scan.missing.is_empty());
            !is_complete && is_in_tree(&*shared.catalog, *id).unwrap_or(true)
        });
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
            for (id, _) in requested.failures() {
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
