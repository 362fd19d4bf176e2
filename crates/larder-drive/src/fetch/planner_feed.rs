//! Feeds the missing chunks of requested files to the planner, a limited number at a time.
//!
//! A single task scans each file's manifest for missing chunks. It does not hold the scheduler
//! lock while doing so, so `offer_to_planner` checks whether the file was paused or canceled in the
//! meantime.

use super::requested_files::{Phase, RequestedFile};
use super::residency::{ScanResult, ScannedPrefix, scan};
use super::scheduler::SchedulerGuard;
use super::{FetchState, pinned_files, records};
use larder_core::{Error, ErrorKind, NodeId, Result};
use larder_policy::plan::{PlannerEvent, Priority, TransferRequest, Urgency};
use parking_lot::MutexGuard;
use std::time::{Duration, Instant};

/// The free space at which fetching resumes after the disk was full.
const RESUME_BYTES: u64 = 2 << 20;

impl FetchState {
    /// Scans the next requested file, and passes its missing chunks to the planner. Returns when
    /// there may be more to do.
    pub(super) fn feed_planner(&self) -> Option<Instant> {
        let mut scheduler = self.scheduler.lock();
        if scheduler.is_shut_down {
            return None;
        }

        let now = self.now();
        let timer = scheduler.requested.fire_timers(now);
        if !scheduler.requested.stale_records.is_empty() {
            MutexGuard::unlocked(&mut scheduler, || self.delete_stale_records());
        } else if let Some(check_at) = scheduler.requested.obstacles.next_space_check() {
            if now < check_at {
                return Some(self.instant(check_at.min(timer.unwrap_or(check_at))));
            }

            // Asking the store is cheaper than downloading chunks that it may reject.
            let check = || self.chunks.check_space(RESUME_BYTES);
            let checked = MutexGuard::unlocked(&mut scheduler, check);
            let requested = &mut scheduler.requested;
            match checked {
                Err(error) if error.kind().is_full() && requested.unfinished_count() > 0 => {
                    requested
                        .obstacles
                        .record_full_disk((&error).into(), self.now());
                }
                _ => requested.obstacles.record_space(),
            }
        } else if let Some((id, scanned_prefix)) = scheduler.requested.next(now) {
            let run_scan = || self.shutdown.scope(|| self.scan_file(id, scanned_prefix));
            let scan = MutexGuard::unlocked(&mut scheduler, run_scan);
            if scheduler.is_shut_down {
                // Shutdown canceled the scan. Keep the request so that it resumes after a restart.
                return None;
            }
            self.offer_to_planner(&mut scheduler, id, scan);
        } else {
            return timer.map(|at| self.instant(at));
        }
        Some(Instant::now())
    }

    /// Deletes the records of finished fetches.
    fn delete_stale_records(&self) {
        let _guard = self.records.lock();
        let finished = {
            let requested = &mut self.scheduler.lock().requested;
            let mut finished = std::mem::take(&mut requested.stale_records);
            // A file that has been requested again still needs its record, but a pin needs none.
            finished.retain(|id| requested.get(*id).is_none_or(RequestedFile::is_only_pinned));
            finished
        };
        let delete_ops = finished.iter().map(|id| records::file_op(*id, None));
        if let Err(error) = self.records.store(delete_ops.collect()) {
            tracing::warn!(%error, "failed to delete the records of finished fetches");
        }
    }

    /// Scans a file, resuming after `scanned_prefix` if one is given.
    ///
    /// # Errors
    /// `NotFound` if the node is no longer a file; errors from [`scan`].
    pub(super) fn scan_file(
        &self,
        id: NodeId,
        scanned_prefix: Option<ScannedPrefix>,
    ) -> Result<ScanResult> {
        let node = self.catalog.node(id)?;
        let root = node
            .manifest_root()
            .ok_or_else(|| Error::not_found(format!("node {id} is not a file")))?;
        scan(self.chunks_of(id)?, root, scanned_prefix)
    }

    fn offer_to_planner(
        &self,
        scheduler: &mut SchedulerGuard<'_>,
        id: NodeId,
        scan: Result<ScanResult>,
    ) {
        let now = self.now();
        let file = match scheduler.requested.files.get_mut(&id) {
            Some(file) if file.phase == Phase::Scanning => file,
            // The fetch was paused or canceled during the scan.
            _ => return,
        };

        let scan = match scan {
            Ok(scan) => scan,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let gone = Phase::failed("the file no longer exists".to_owned());
                return scheduler.requested.set_phase(id, gone, now);
            }
            Err(error) => return scheduler.requested.fail(id, (&error).into(), now),
        };

        file.total_and_local = Some((scan.total, scan.local));
        if scan.missing.is_empty() {
            return scheduler.requested.finish_scan(id, now);
        }
        file.scanned_prefix = scan.scanned_prefix;

        let request = file.request;
        let urgency = match request.priority {
            pinned_files::PRIORITY => Urgency::Pin,
            number => {
                Urgency::Requested(Priority::new(number).expect("the request had a valid priority"))
            }
        };
        let chunks = scan.missing.len();
        let are_pages = scan.are_pages;
        let is_focused = urgency != Urgency::Pin && self.should_use_focused_sync(&scan);

        let job = scheduler.new_job();
        let transfer = TransferRequest {
            job,
            urgency,
            file: id,
            // A file with its own rate limit would slow down the others.
            may_share_call: request.limit_bytes_per_s.is_none()
                && self.may_share_call(scan.total.bytes),
            chunks: scan.missing,
            already_local: scan.local,
            deadline: None,
            ttl: request.ttl_ms.map(Duration::from_millis),
        };
        let phase = match scheduler.transfer(now, transfer) {
            Ok(job) => Phase::Transferring {
                job,
                chunks,
                are_pages,
            },
            // The planner is full; the file is scanned again later.
            Err(_) => Phase::Backoff,
        };

        if is_focused {
            // A focused sync asks peers for all of the job's chunks in a single call.
            scheduler.dispatch(now, PlannerEvent::Group(job));
        }
        scheduler.requested.set_phase(id, phase, now);
        self.pump(scheduler);
    }
}
