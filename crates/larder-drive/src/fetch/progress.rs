//! Reports the progress of requested files. Numbers come from the planner during a transfer, and
//! otherwise from the last scan of the file's manifest.

use super::Fetcher;
use super::downloads::is_at_or_below;
use super::fetch_buffer::PrefetchCounts;
use super::requested_files::{Phase, RequestedFile};
use super::scheduler::Scheduler;
use larder_core::NodeId;
use larder_policy::{Amount, Tick, TransferProgress, TransferState};
use std::time::Duration;

/// The status of one file's fetch.
#[derive(Clone, Debug, PartialEq)]
pub struct FileFetch {
    /// The file.
    pub node: NodeId,
    /// 1 to 10, where 10 is the most urgent. 0 for files that are fetched only because they are
    /// pinned or were opened.
    pub priority: u8,
    /// True if a rule pins the file.
    pub is_pinned: bool,
    /// Progress so far. The state is reported as paused if this file is paused, and also during a
    /// global or download pause.
    pub progress: TransferProgress,
    /// True if the user has paused this file or its folder, rather than the whole device.
    pub is_paused: bool,
    /// Time without progress after which the fetch fails.
    pub ttl: Option<Duration>,
    /// The rate limit in bytes per second.
    pub limit_bytes_per_s: Option<u64>,
    /// The reason why the fetch has failed, or why it is being retried.
    pub error: Option<String>,
    order: u64,
}

/// Progress of all fetches.
#[derive(Clone, Debug)]
pub struct FetchReport {
    /// The files, sorted by state and then by the order in which they are fetched.
    pub files: Vec<FileFetch>,
    /// Number of chunks that failed verification since startup.
    pub corrupt_chunks: u64,
}

/// Aggregate fetch counters, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchCounts {
    /// Chunks needed by readers, user requests and rules, including chunks in flight.
    pub queued_chunks: usize,
    /// Bytes of chunks received since startup.
    pub received_bytes: u64,
    /// What became of the prefetched files.
    pub prefetch: PrefetchCounts,
}

impl Fetcher {
    /// Returns how much is queued, and how much has arrived.
    pub fn counts(&self) -> FetchCounts {
        let queued_chunks = self.shared.scheduler.lock().planner.stats().chunks;
        let received_bytes = self.shared.causes.lock().received_bytes;
        FetchCounts {
            queued_chunks,
            received_bytes,
            prefetch: self.shared.fetch_buffer.counts(),
        }
    }

    /// Returns true if no chunk is being fetched, and the reads so far will not cause any more
    /// prefetching.
    pub fn is_idle(&self) -> bool {
        self.shared.prefetch_queue.is_idle() && self.counts().queued_chunks == 0
    }

    /// Reports on the requested files at or below `root`.
    pub fn report(&self, root: NodeId) -> FetchReport {
        let shared = &*self.shared;
        let mut report = shared.scheduler.lock().report(shared.now());
        report.files.retain(|file| {
            root == NodeId::ROOT || is_at_or_below(&*shared.catalog, file.node, root)
        });

        for FileFetch { node, progress, .. } in &mut report.files {
            // A file that was already paused at startup has not been scanned yet.
            if progress.total == Amount::default()
                && let Ok(scan) = shared.scan_file(*node, None)
            {
                progress.total = scan.total;
                progress.done = scan.local;
            }
        }

        report.files.sort_by_key(|file| {
            (
                file.progress.state,
                std::cmp::Reverse(file.priority),
                file.order,
            )
        });
        report
    }
}

impl Scheduler {
    fn report(&self, now: Tick) -> FetchReport {
        let files = self.requested.files.iter().map(|(id, file)| FileFetch {
            node: *id,
            priority: file.request.priority,
            is_pinned: file.is_pinned,
            progress: self.progress(file, now),
            is_paused: file.phase == Phase::Paused,
            ttl: file.request.ttl_ms.map(Duration::from_millis),
            limit_bytes_per_s: file.request.limit_bytes_per_s,
            error: if let Phase::Finished(_, error) = &file.phase {
                error.clone()
            } else {
                let failure = self.requested.failure_of(file);
                failure.map(|failure| failure.reason.to_string())
            },
            order: file.request.order,
        });
        let corrupt_chunks = self.planner.stats().hash_mismatches;
        FetchReport {
            files: files.collect(),
            corrupt_chunks,
        }
    }

    fn progress(&self, file: &RequestedFile, now: Tick) -> TransferProgress {
        let (active, are_pages) = match file.phase {
            Phase::Transferring { job, are_pages, .. } => {
                (self.planner.progress(job, now), are_pages)
            }
            _ => (None, false),
        };
        let is_paused = self.should_pause_fetches();
        let state = match file.phase {
            Phase::Finished(state, _) => state,
            _ if is_paused || file.phase == Phase::Paused => TransferState::Paused,
            _ => active.map_or(TransferState::Pending, |job| job.state),
        };

        // Manifest pages do not count toward the file's progress.
        let active = if are_pages { None } else { active };
        let (total, local) = file.total_and_local.unwrap_or_default();
        let done = active.map_or(local, |job| job.done);
        let done = Amount {
            bytes: done.bytes.min(total.bytes),
            chunks: done.chunks.min(total.chunks),
        };
        let speed_bytes_per_s = active.map_or(0.0, |job| job.speed_bytes_per_s);
        TransferProgress {
            state,
            done,
            total,
            speed_bytes_per_s,
        }
    }
}
