//! Reports the progress of requested files. While chunks of a file arrive, its numbers come from the planner,
//! and otherwise from the last survey.

use super::orders::is_below;
use super::records::Switches;
use super::requested_files::{Phase, RequestedFile};
use super::{Fetch, FetchState};
use larder_core::{NodeId, Result};
use larder_policy::plan::{self, Amount};
use larder_policy::{NetworkMode, TransferState};
use std::time::Duration;

/// Progress of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct FetchProgress {
    /// The file.
    pub node: NodeId,
    /// 1 to 10, where 10 is the most urgent; 0 for files that only rules keep on this device.
    pub priority: u8,
    /// The state of its fetch. It is also paused if all fetches or everything is.
    pub state: TransferState,
    /// The part that is on this device.
    pub done: Amount,
    /// The whole file; `chunks` is 0 until their number is known.
    pub total: Amount,
    /// Bytes per second, averaged over the last ten seconds.
    pub speed_bytes_per_s: f64,
    /// Time left at that speed.
    pub left: Option<Duration>,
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
    pub files: Vec<FetchProgress>,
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

    /// Reports on the requested files: all, or those that are `top` or below it.
    pub fn report(&self, top: Option<NodeId>) -> Result<Report> {
        let shared = &*self.shared;
        let (mut files, paused, wrong_chunks) = shared.progress_of();
        if let Some(top) = top {
            files.retain(|file| is_below(&*shared.catalog, file.node, top));
        }
        for file in files.iter_mut().filter(|file| file.total == Amount::default()) {
            // A file that was paused at the start has not been surveyed yet.
            if let Ok(found) = shared.survey_file(file.node, None) {
                (file.total, file.done) = (found.total, found.here);
            }
        }
        files.sort_by_key(|file| (file.state, std::cmp::Reverse(file.priority), file.order));
        Ok(Report { files, paused, wrong_chunks })
    }
}

impl FetchState {
    fn progress_of(&self) -> (Vec<FetchProgress>, Switches, u64) {
        let scheduler = self.scheduler.lock();
        let now = self.now();
        let switches = scheduler.requested.switches();
        let is_held = switches.is_fetching_paused() || scheduler.network_mode != NetworkMode::Online;
        let files = scheduler.requested.files.iter().map(|(id, file)| {
            let moving = match file.phase {
                Phase::Transferring { job, .. } => scheduler.planner.progress(job, now),
                _ => None,
            };
            progress_of(*id, file, moving, is_held)
        });
        (files.collect(), switches, scheduler.planner.census().wrong_bodies)
    }
}

fn progress_of(
    node: NodeId,
    file: &RequestedFile,
    moving: Option<plan::JobProgress>,
    is_held: bool,
) -> FetchProgress {
    let (total, here) = file.known.unwrap_or_default();
    let state = match (&file.phase, &moving) {
        (Phase::Done, _) => TransferState::Completed,
        (Phase::Cancelled, _) => TransferState::Cancelled,
        (Phase::Failed(_), _) => TransferState::Failed,
        (Phase::Paused, _) => TransferState::Paused,
        _ if is_held => TransferState::Paused,
        (_, Some(progress)) if progress.state == plan::JobState::Active => TransferState::InProgress,
        _ => TransferState::Pending,
    };
    let are_pages = matches!(file.phase, Phase::Transferring { are_pages: true, .. });
    let at = moving.filter(|_| !are_pages);
    let done = at.map_or(here, |progress| progress.done);
    let done = Amount { bytes: done.bytes.min(total.bytes), chunks: done.chunks.min(total.chunks) };
    let speed_bytes_per_s = at.map_or(0.0, |progress| progress.speed_bytes_per_s);
    let left_bytes = total.bytes - done.bytes;
    let left = Duration::try_from_secs_f64(left_bytes as f64 / speed_bytes_per_s).ok();
    let why = match &file.phase {
        Phase::Failed(why) => Some(why.clone()),
        _ => None,
    };
    FetchProgress {
        node,
        priority: file.transfer.priority,
        state,
        done,
        total,
        speed_bytes_per_s,
        left,
        ttl: file.transfer.ttl_ms.map(Duration::from_millis),
        limit_bytes_per_s: file.transfer.limit_bytes_per_s,
        why,
        order: file.transfer.order,
    }
}
