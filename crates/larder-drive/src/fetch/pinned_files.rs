//! Fetches pinned files, at a lower priority than any user request.
//!
//! The set of pinned files follows from the rules, so only their pauses are persisted.

use super::Fetcher;
use super::commands::{FetchCommand, MAX_REQUESTED_FILES};
use super::paused_paths::PausedPaths;
use super::records::FetchRecord;
use super::residency;
use larder_core::{ChunkId, NodeId, Result, existing};

/// The priority of pinned files, below all user priorities.
pub(super) const PRIORITY: u8 = 0;
/// Maximum number of queued pinned files. The caller adds more once some have finished. Files that
/// a user requested or paused do not count toward this limit, because a user may have paused
/// thousands of them.
const MAX_QUEUED: usize = 1000;

/// Result of [`Fetcher::pin`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PinOutcome {
    /// The whole file is on this device, or the node is no longer a file.
    Local,
    /// The file is being fetched.
    Fetching,
    /// Too many files are being fetched; try again later.
    QueueFull,
}

impl Fetcher {
    /// Fetches the missing chunks of a file.
    pub fn pin(&self, id: NodeId) -> Result<PinOutcome> {
        let shared = &*self.shared;
        let scan = existing(shared.scan_file(id, None))?;
        let Some(scan) = scan.filter(|scan| !scan.missing.is_empty()) else {
            return Ok(PinOutcome::Local);
        };

        // A command that follows a change of the paused paths must find this file.
        let _guard = shared.records.lock();
        let is_paused = PausedPaths::load(&*shared.catalog)?.covers(&*shared.catalog, id)?;

        let mut scheduler = shared.scheduler.lock();
        let now = shared.now();
        let requested = &mut scheduler.requested;
        if requested.get(id).is_some() {
            return Ok(PinOutcome::Fetching);
        }
        let queued = requested.waiting_with_priority(PRIORITY);
        let is_queue_full = queued.take(MAX_QUEUED).count() == MAX_QUEUED;
        if is_queue_full || requested.unfinished_count() >= MAX_REQUESTED_FILES {
            return Ok(PinOutcome::QueueFull);
        }

        let request = FetchRecord {
            order: requested.next_order,
            is_paused,
            ..FetchRecord::new(PRIORITY, None, None)
        };
        requested.add(id, request, Some((scan.total, scan.local)), now);
        shared.pump(&mut scheduler);
        shared.feed_task.wake();
        Ok(PinOutcome::Fetching)
    }

    /// Cancels the unfinished fetches for which `should_keep` returns false. The callback's second
    /// argument is true if the file is only pinned, and was not requested by a user.
    pub fn retain(&self, should_keep: impl Fn(NodeId, bool) -> bool) -> Result<()> {
        let shared = &*self.shared;
        let _guard = shared.records.lock();
        let unfinished: Vec<(NodeId, bool)> = {
            let scheduler = shared.scheduler.lock();
            let files = scheduler
                .requested
                .files
                .iter()
                .filter(|(_, file)| !file.phase.is_finished());
            files
                .map(|(id, file)| (*id, file.request.priority == PRIORITY))
                .collect()
        };

        let mut unwanted = Vec::new();
        for (id, is_pinned) in unfinished {
            if !should_keep(id, is_pinned) {
                unwanted.push(id);
            }
        }
        self.apply_to_files(FetchCommand::Cancel, unwanted.into_iter())?;
        self.cancel_failures_if(|id, priority| !should_keep(id, priority == PRIORITY));
        shared.scheduler.lock().requested.has_given_up = false;
        Ok(())
    }

    /// Returns true if a fetch has failed or was canceled since the last [`Fetcher::retain`].
    pub fn has_given_up(&self) -> bool {
        self.shared.scheduler.lock().requested.has_given_up
    }

    /// Returns the locally stored chunks of a file, with their lengths in bytes.
    ///
    /// # Errors
    /// `NotFound`; store errors.
    pub fn resident_chunks(&self, id: NodeId) -> Result<Vec<(ChunkId, u64)>> {
        let node = self.shared.catalog.node(id)?;
        match node.manifest_root() {
            Some(root) => residency::resident_chunks(&*self.shared.chunks, root),
            None => Ok(Vec::new()),
        }
    }
}
