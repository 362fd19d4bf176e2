//! Reports the progress of requested files. While chunks of a file arrive, its numbers come from the planner,
//! and otherwise from the last survey.

use super::Fetch;
use super::orders::is_below;
use super::records::Switches;
use super::requested_files::{Phase, RequestedFile};
use super::scheduler::Scheduler;
use larder_core::NodeId;
use larder_policy::{Amount, NetworkMode, Tick, TransferProgress, TransferState};
use std::time::Duration;

/// The fetch of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct FileFetch {
    /// The file.
    pub node: NodeId,
    /// 1 to 10, where 10 is the most urgent; 0 for files that only rules keep on this device.
    pub priority: u8,
    /// How far it is. It is also paused if all fetches or everything is.
    pub progress: TransferProgress,
    /// Time without progress after which the fetch fails.
    pub ttl: Option<Duration>,
    /// Limit in bytes per second.
    pub limit_bytes_per_s: Option<u64>,
    /// Why it failed.
    pub why: Option<String>,
    order: u64,
}

/// Progress of all fetches.
#[derive(Clone, Debug)]
pub struct Report {
    /// Sorted by state, then by the order in which they are fetched.
    pub files: Vec<FileFetch>,
    /// The switches for everything and for each direction.
    pub paused: Switches,
    /// Chunks received with wrong bytes since the start.
    pub wrong_chunks: u64,
}

/// Numbers of all fetches, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchCounts {
    /// Chunks that readers, requests and rules wait for, including those that are being sent.
    pub queued_chunks: usize,
    /// Bytes of chunks received since the start.
    pub received_bytes: u64,
}

impl Fetch {
    /// Returns how much is queued, and how much has arrived.
    pub fn counts(&self) -> FetchCounts {
        let queued_chunks = self.shared.scheduler.lock().planner.census().chunks;
        FetchCounts { queued_chunks, received_bytes: self.shared.causes.lock().received_bytes }
    }

    /// Reports on the requested files that are `top` or below it.
    pub fn report(&self, top: NodeId) -> Report {
        let shared = &*self.shared;
        let mut report = shared.scheduler.lock().report(shared.now());
        report.files.retain(|file| top == NodeId::ROOT || is_below(&*shared.catalog, file.node, top));
        for FileFetch { node, progress, .. } in &mut report.files {
            // A file that was paused at the start has not been surveyed yet.
            if progress.total == Amount::default()
                && let Ok(found) = shared.survey_file(*node, None)
            {
                (progress.total, progress.done) = (found.total, found.here);
            }
        }
        report.files.sort_by_key(|file| (file.progress.state, std::cmp::Reverse(file.priority), file.order));
        report
    }
}

impl Scheduler {
    fn report(&self, now: Tick) -> Report {
        let files = self.requested.files.iter().map(|(id, file)| FileFetch {
            node: *id,
            priority: file.transfer.priority,
            progress: self.progress(file, now),
            ttl: file.transfer.ttl_ms.map(Duration::from_millis),
            limit_bytes_per_s: file.transfer.limit_bytes_per_s,
            why: if let Phase::Ended(_, why) = &file.phase { why.clone() } else { None },
            order: file.transfer.order,
        });
        let wrong_chunks = self.planner.census().wrong_bodies;
        Report { files: files.collect(), paused: self.requested.switches, wrong_chunks }
    }

    fn progress(&self, file: &RequestedFile, now: Tick) -> TransferProgress {
        let (moving, are_pages) = match file.phase {
            Phase::Transferring { job, are_pages, .. } => (self.planner.progress(job, now), are_pages),
            _ => (None, false),
        };
        let is_held = self.holds_fetches() || self.network_mode == NetworkMode::Offline;
        let state = match file.phase {
            Phase::Ended(state, _) => state,
            _ if is_held || file.phase == Phase::Paused => TransferState::Paused,
            _ => moving.map_or(TransferState::Pending, |job| job.state),
        };
        // Pages of the manifest are not a part of the file.
        let moving = moving.filter(|_| !are_pages);
        let (total, here) = file.known.unwrap_or_default();
        let done = moving.map_or(here, |job| job.done);
        let done = Amount { bytes: done.bytes.min(total.bytes), chunks: done.chunks.min(total.chunks) };
        let speed_bytes_per_s = moving.map_or(0.0, |job| job.speed_bytes_per_s);
        TransferProgress { state, done, total, speed_bytes_per_s }
    }
}
