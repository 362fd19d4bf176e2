//! Fetches pinned files, at a lower priority than any user request.
//!
//! The set of pinned files follows from the rules, so only their pauses are persisted.

use super::commands::{FetchCommand, MAX_REQUESTED_FILES};
use super::paused_paths::PausedPaths;
use super::records::{FetchRecord, LOWEST_PRIORITY};
use super::{FetchState, Fetcher};
use larder_core::{NodeId, Result, existing};

/// The priority of pinned files, below all user priorities.
pub(super) const PRIORITY: u8 = LOWEST_PRIORITY;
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

/// The pinned files that are queued for fetching.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinnedFetches {
    /// The number of files.
    pub files: usize,
    /// How many of them are among the [failures](Fetcher::failures).
    pub failing: usize,
}

impl FetchState {
    /// Queues a file at the lowest priority, unless it is complete or already queued.
    pub(super) fn queue_lowest(&self, id: NodeId, is_pinned: bool) -> Result<PinOutcome> {
        let scan = existing(self.scan_file(id, None))?;
        let Some(scan) = scan.filter(|scan| !scan.missing.is_empty()) else {
            // The fetch of an earlier version may still be waiting for a retry.
            let requested = &mut self.scheduler.lock().requested;
            if requested.get(id).is_some() {
                requested.rescan(id, self.now());
                self.feed_task.wake();
            }
            return Ok(PinOutcome::Local);
        };

        // A command that follows a change of the paused paths must find this file.
        let _guard = self.records.lock();
        let is_paused = PausedPaths::load(&*self.catalog)?.covers(&*self.catalog, id)?;

        let mut scheduler = self.scheduler.lock();
        let now = self.now();
        let requested = &mut scheduler.requested;
        if requested.get(id).is_some() {
            requested.rescan(id, now);
        } else {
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
        }
        if let Some(file) = requested.files.get_mut(&id) {
            file.is_pinned |= is_pinned;
        }

        self.pump(&mut scheduler);
        self.feed_task.wake();
        Ok(PinOutcome::Fetching)
    }
}

impl Fetcher {
    /// Fetches the missing chunks of a pinned file. Neither an error nor a user's command ends the
    /// fetch, until [`Fetcher::unpin`] or [`Fetcher::retain`] releases the file.
    pub fn pin(&self, id: NodeId) -> Result<PinOutcome> {
        let is_pinned = true;
        self.shared.queue_lowest(id, is_pinned)
    }

    /// Fetches a file that no user has asked for. A lasting error ends the fetch silently.
    pub fn request_in_background(&self, id: NodeId) -> Result<PinOutcome> {
        let is_pinned = false;
        self.shared.queue_lowest(id, is_pinned)
    }

    /// Records that no rule pins a file any longer. Its fetch continues, but can be canceled.
    pub fn unpin(&self, id: NodeId) {
        if let Some(file) = self.shared.scheduler.lock().requested.files.get_mut(&id) {
            file.is_pinned = false;
        }
    }

    /// Counts the pinned files that are queued.
    pub fn pinned_fetches(&self) -> PinnedFetches {
        let requested = &self.shared.scheduler.lock().requested;
        let mut counts = PinnedFetches::default();
        for file in requested.files.values() {
            if file.is_pinned && !file.phase.is_finished() {
                counts.files += 1;
                counts.failing += usize::from(requested.failure_of(file).is_some());
            }
        }
        counts
    }

    /// Calls `listener` whenever a read finds a damaged chunk on this device. It must not block.
    pub fn set_damage_listener(&self, listener: impl Fn() + Send + Sync + 'static) {
        *self.shared.damage_listener.write() = Box::new(listener);
    }

    /// Reports that a stored chunk is damaged, so that a pinned file may be incomplete now.
    pub fn report_damage(&self) {
        (self.shared.damage_listener.read())();
    }

    /// Cancels the unfinished fetches for which `should_keep` returns false. The callback's second
    /// argument is true if no user has requested the file.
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
                self.unpin(id);
                unwanted.push(id);
            }
        }
        self.apply_to_files(FetchCommand::Cancel, unwanted.into_iter())?;
        self.cancel_failures_if(|id, priority| !should_keep(id, priority == PRIORITY));
        Ok(())
    }
}
