//! Tracks the state of each requested file and the order in which files are served. Every phase
//! transition goes through `set_phase`, which keeps the queues, timers and counters consistent.
//!
//! On a device, an error never ends the fetch of a file that a user has pinned or requested. The
//! file stays queued with the reason, and is retried.

use super::obstacles::{FetchFailure, Obstacles};
use super::records::{FetchRecord, FetchRecords, LOWEST_PRIORITY};
use super::residency::ScannedPrefix;
use larder_core::{Error, ErrorKind, NodeId};
use larder_policy::plan::{JobId, JobOutcome};
use larder_policy::{Amount, Tick, TransferState, retry};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

/// Once the planner holds this many chunks of one priority, no more files of that priority are
/// scanned for missing chunks. Each priority may overshoot by up to
/// [`super::residency::MAX_CHUNKS_PER_SCAN`], and the total still stays well within the planner's
/// limit.
const MAX_CHUNKS_IN_PLANNER: usize = 8192;
/// The most urgent priority.
const MAX_PRIORITY: u8 = 10;
/// Number of finished files retained for progress reports.
const MAX_FINISHED_FILES: usize = 1000;
/// Maximum number of repeated scans when the server no longer has a file's chunks. The file has
/// probably changed, and the change event may still be in transit.
const MAX_RESCANS: u32 = 10;
/// Delay before each repeated scan.
const RESCAN_DELAY: Duration = Duration::from_secs(1);
/// Each file that waits for a retry delays the next one by this much, so that thousands of failing
/// files cause only a few requests per second.
const RETRY_SPACING: Duration = Duration::from_millis(250);
/// The longest wait for a retry, however many files are failing.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);

/// The current phase of a file's fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Queued for a scan, which finds the missing chunks.
    Waiting,
    /// Being scanned.
    Scanning,
    /// Some of its chunks, or manifest pages, are in the planner.
    Transferring {
        job: JobId,
        chunks: usize,
        are_pages: bool,
    },
    /// Will be scanned again when its timer fires.
    Backoff,
    Paused,
    /// The fetch has reached a final state. Includes the reason if it failed.
    Finished(TransferState, Option<String>),
}

impl Phase {
    const COMPLETED: Self = Phase::Finished(TransferState::Completed, None);
    pub(super) const CANCELLED: Self = Phase::Finished(TransferState::Cancelled, None);

    pub(super) fn failed(reason: String) -> Self {
        Phase::Finished(TransferState::Failed, Some(reason))
    }

    pub(super) fn is_finished(&self) -> bool {
        matches!(self, Phase::Finished(..))
    }
}

/// A requested file.
pub(super) struct RequestedFile {
    pub(super) request: FetchRecord,
    pub(super) phase: Phase,
    /// True if a rule pins the file, whether or not a user has also requested it.
    pub(super) is_pinned: bool,
    /// Why the last attempt failed, unless there has been progress since.
    failure: Option<FetchFailure>,
    /// The time of the first failure since the last progress. The TTL counts from then.
    failing_since: Option<Tick>,
    /// The size of the whole file and of the part that is on this device, as of the last scan.
    pub(super) total_and_local: Option<(Amount, Amount)>,
    /// The prefix of the file that does not need to be scanned again.
    pub(super) scanned_prefix: Option<ScannedPrefix>,
    /// True if the file was requested again since the last scan started, perhaps because it
    /// changed.
    is_requested_again: bool,
    /// The number of attempts that have failed in a row.
    rescans: u32,
    /// When the backoff ends or, for a waiting or paused file, when its TTL expires.
    timer: Option<Tick>,
}

impl RequestedFile {
    /// Returns true if a user expects the file, unlike one that the device fetches on its own.
    pub(super) fn is_promised(&self) -> bool {
        self.is_pinned || self.request.priority != LOWEST_PRIORITY
    }

    /// Returns true if a rule pins the file, and no user has requested it.
    pub(super) fn is_only_pinned(&self) -> bool {
        self.is_pinned && self.request.priority == LOWEST_PRIORITY
    }

    /// Returns when the request expires if the file makes no progress from `now` on.
    fn expires_at(&self, now: Tick) -> Option<Tick> {
        let ttl = Duration::from_millis(self.request.ttl_ms?);
        Some(self.failing_since.unwrap_or(now).after(ttl))
    }

    /// Returns how long to back off while `others` files are waiting for a retry too.
    fn retry_delay(&self, others: usize) -> Duration {
        if self.failure.is_none() {
            return RESCAN_DELAY;
        }
        let backoff = retry::delay(self.rescans, retry::MAX_DELAY, u32::MAX);
        (backoff + RETRY_SPACING * others as u32).min(MAX_RETRY_DELAY)
    }
}

/// What the planner must do after the request for an unfinished file was replaced.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum JobUpdate {
    /// The file has no job in the planner.
    Nothing,
    Cancel(JobId),
    Reprioritize(JobId),
}

/// All requested files.
#[derive(Default)]
pub(super) struct RequestedFiles {
    pub(super) files: BTreeMap<NodeId, RequestedFile>,
    transferring: HashMap<JobId, NodeId>,
    /// The files that wait for a scan, by descending priority and then by request order.
    waiting: BTreeSet<(Reverse<u8>, u64, NodeId)>,
    timers: BTreeSet<(Tick, NodeId)>,
    /// The files in [`Phase::Backoff`].
    backing_off: BTreeSet<NodeId>,
    /// Finished files, oldest first.
    finished: VecDeque<NodeId>,
    /// Finished files whose records still have to be deleted from the catalog.
    pub(super) stale_records: Vec<NodeId>,
    /// Indexed by priority.
    chunks_in_planner: [usize; MAX_PRIORITY as usize + 1],
    pub(super) next_order: u64,
    pub(super) obstacles: Obstacles,
    /// False on a server, where an error ends a fetch.
    retries_failures: bool,
}

impl RequestedFiles {
    /// Queues the stored requests.
    pub(super) fn new(files: FetchRecords, retries_failures: bool) -> Self {
        let mut requested = Self {
            retries_failures,
            ..Self::default()
        };
        for (id, request) in files {
            requested.add(id, request, None, Tick(0));
        }
        requested
    }

    /// Returns the number of unfinished files.
    pub(super) fn unfinished_count(&self) -> usize {
        self.files.len() - self.finished.len()
    }

    /// Returns the file if its fetch is unfinished.
    pub(super) fn get(&self, id: NodeId) -> Option<&RequestedFile> {
        self.files.get(&id).filter(|file| !file.phase.is_finished())
    }

    /// Returns the requests that have ended with a failure, oldest first, each with the reason.
    pub(super) fn given_up(&self) -> Vec<(NodeId, String)> {
        let failure = |id: &NodeId| {
            let file = self.files.get(id).filter(|file| file.is_promised())?;
            match &file.phase {
                Phase::Finished(TransferState::Failed, reason) => Some((*id, reason.clone()?)),
                _ => None,
            }
        };
        self.finished.iter().filter_map(failure).collect()
    }

    /// Returns why a pinned or requested file cannot proceed, although it is still being retried.
    pub(super) fn failure_of<'a>(&'a self, file: &'a RequestedFile) -> Option<&'a FetchFailure> {
        if !file.is_promised() || file.phase.is_finished() || file.phase == Phase::Paused {
            return None;
        }
        self.obstacles.failure().or(file.failure.as_ref())
    }

    /// Iterates over the files of a priority that wait to be scanned, in the order of their
    /// requests.
    pub(super) fn waiting_with_priority(&self, priority: u8) -> impl Iterator<Item = NodeId> {
        let first = (Reverse(priority), 0, NodeId(0));
        let last = (Reverse(priority), u64::MAX, NodeId(u64::MAX));
        self.waiting.range(first..=last).map(|(_, _, id)| *id)
    }

    /// Adds a new file, or restarts a finished one.
    pub(super) fn add(
        &mut self,
        id: NodeId,
        request: FetchRecord,
        total_and_local: Option<(Amount, Amount)>,
        now: Tick,
    ) {
        if self.files.contains_key(&id) {
            self.finished.retain(|finished| *finished != id);
        }
        self.next_order = self.next_order.max(request.order + 1);

        let file = RequestedFile {
            request,
            // A placeholder until `set_phase` below.
            phase: Phase::Paused,
            is_pinned: false,
            failure: None,
            failing_since: None,
            total_and_local,
            scanned_prefix: None,
            is_requested_again: false,
            rescans: 0,
            timer: None,
        };
        self.files.insert(id, file);

        let phase = if request.is_paused {
            Phase::Paused
        } else {
            Phase::Waiting
        };
        self.set_phase(id, phase, now);
    }

    /// Replaces the request of a file. Returns `None` if the file is unknown or finished.
    pub(super) fn replace_request(
        &mut self,
        id: NodeId,
        request: FetchRecord,
        now: Tick,
    ) -> Option<JobUpdate> {
        let file = self.get(id)?;
        // The TTL of a job in the planner cannot be changed, so a new TTL requires a new job.
        let has_new_ttl = file.request.ttl_ms != request.ttl_ms;
        let update = match file.phase {
            Phase::Transferring { job, .. } if has_new_ttl => JobUpdate::Cancel(job),
            Phase::Transferring { job, .. } => JobUpdate::Reprioritize(job),
            _ => JobUpdate::Nothing,
        };
        let needs_new_job = matches!(update, JobUpdate::Cancel(_));
        let phase = if needs_new_job || file.phase == Phase::Backoff {
            Phase::Waiting
        } else {
            file.phase.clone()
        };

        // The queues and counters are keyed by priority. Pass through `Scanning`, which is in none
        // of them, so that the file leaves under its old priority and returns under the new one.
        self.set_phase(id, Phase::Scanning, now);
        let file = self.files.get_mut(&id)?;
        file.request = request;
        file.failing_since = None;
        file.is_requested_again = true;
        if needs_new_job {
            // The old job's chunks may never arrive, so scan the file from the start.
            file.scanned_prefix = None;
        }
        self.set_phase(id, phase, now);
        Some(update)
    }

    /// Moves a file to another phase, and updates the queues, timers and counters accordingly.
    pub(super) fn set_phase(&mut self, id: NodeId, phase: Phase, now: Tick) {
        let Some(file) = self.files.get_mut(&id) else {
            return;
        };

        // Leave the old phase.
        let queue_key = (Reverse(file.request.priority), file.request.order, id);
        self.waiting.remove(&queue_key);
        self.backing_off.remove(&id);
        if let Some(timer) = file.timer.take() {
            self.timers.remove(&(timer, id));
        }
        if let Phase::Transferring { job, chunks, .. } = file.phase {
            self.transferring.remove(&job);
            self.chunks_in_planner[usize::from(file.request.priority)] -= chunks;
        }

        // Enter the new phase.
        file.timer = match &phase {
            Phase::Backoff => {
                let retry_at = now.after(file.retry_delay(self.backing_off.len()));
                Some(retry_at.min(file.expires_at(now).unwrap_or(retry_at)))
            }
            Phase::Waiting | Phase::Paused => file.expires_at(now),
            _ => None,
        };
        if let Some(timer) = file.timer {
            self.timers.insert((timer, id));
        }
        match &phase {
            Phase::Waiting => _ = self.waiting.insert(queue_key),
            Phase::Transferring { job, chunks, .. } => {
                self.transferring.insert(*job, id);
                self.chunks_in_planner[usize::from(file.request.priority)] += chunks;
            }
            // The chunks that the last scan found missing are no longer being fetched.
            Phase::Paused => file.scanned_prefix = None,
            Phase::Backoff => {
                file.scanned_prefix = None;
                self.backing_off.insert(id);
            }
            Phase::Finished(..) => {
                self.finished.push_back(id);
                self.stale_records.push(id);
            }
            Phase::Scanning => {}
        }
        file.phase = phase;

        if self.finished.len() > MAX_FINISHED_FILES
            && let Some(oldest) = self.finished.pop_front()
        {
            self.files.remove(&oldest);
        }
        if self.unfinished_count() == 0 {
            self.obstacles.clear();
        }
    }

    /// Ends the request for a file with the finished `phase`. A pinned file stays queued for its
    /// pin. The caller must cancel any job of the file.
    pub(super) fn end_request(&mut self, id: NodeId, phase: Phase, now: Tick) {
        let Some(file) = self.get(id).filter(|file| file.is_pinned) else {
            return self.set_phase(id, phase, now);
        };

        let is_paused = file.phase == Phase::Paused;
        let request = FetchRecord {
            order: file.request.order,
            is_paused,
            ..FetchRecord::new(LOWEST_PRIORITY, None, None)
        };
        if !is_paused {
            self.set_phase(id, Phase::Backoff, now);
        }
        self.replace_request(id, request, now);
        self.stale_records.push(id);
    }

    /// Makes sure that an unfinished file is scanned once more, because it may have changed.
    pub(super) fn rescan(&mut self, id: NodeId, now: Tick) {
        let Some(file) = self.files.get_mut(&id) else {
            return;
        };
        file.is_requested_again = true;
        if file.phase == Phase::Backoff {
            self.set_phase(id, Phase::Waiting, now);
        }
    }

    /// Handles a failed attempt to fetch a file. The caller must cancel any job of the file.
    pub(super) fn fail(&mut self, id: NodeId, failure: FetchFailure, now: Tick) {
        let Some(file) = self.files.get_mut(&id) else {
            return;
        };
        if !self.retries_failures || !file.is_promised() {
            return self.set_phase(id, Phase::failed(failure.reason.to_string()), now);
        }

        file.failing_since.get_or_insert(now);
        if failure.kind.is_full() {
            self.obstacles.record_full_disk(failure, now);
            self.set_phase(id, Phase::Backoff, now);
        } else {
            file.failure = Some(failure);
            self.retry(id, now);
        }
    }

    /// Schedules the next attempt after a failure. A file that has changed during the attempt is
    /// retried at once, because the failure says nothing about its new content.
    fn retry(&mut self, id: NodeId, now: Tick) {
        let Some(file) = self.files.get_mut(&id) else {
            return;
        };
        file.rescans = file.rescans.saturating_add(1);

        let phase = if file.is_requested_again {
            Phase::Waiting
        } else {
            Phase::Backoff
        };
        self.set_phase(id, phase, now);
    }

    /// Takes all files out of the planner while the disk is full. Returns the jobs to cancel.
    pub(super) fn hold_for_space(&mut self, now: Tick) -> Vec<JobId> {
        if self.obstacles.next_space_check().is_none() {
            return Vec::new();
        }
        let transferring = self.transferring.clone();
        for id in transferring.values() {
            self.set_phase(*id, Phase::Backoff, now);
        }
        transferring.into_keys().collect()
    }

    /// Records that a chunk of the file `id` has been stored. Returns true if that ends a failure.
    /// The files that failed in the same way are then retried at once. For example, the host of a
    /// published folder has come back.
    pub(super) fn record_progress(&mut self, id: NodeId, now: Tick) -> bool {
        self.obstacles.record_progress();
        let Some(file) = self.files.get_mut(&id) else {
            return false;
        };
        file.failing_since = None;
        let Some(ended) = file.failure.as_ref().map(|failure| failure.kind) else {
            return false;
        };

        let mut recovered = Vec::new();
        for (id, file) in &mut self.files {
            if file.failure.as_ref().map(|failure| failure.kind) == Some(ended) {
                file.failure = None;
                recovered.push(*id);
            }
        }
        for id in recovered {
            self.rescan(id, now);
        }
        true
    }

    /// Ends every backoff. The reasons stay until there is progress.
    pub(super) fn retry_now(&mut self, now: Tick) {
        self.obstacles.skip_backoff(now);
        for id in self.backing_off.clone() {
            self.set_phase(id, Phase::Waiting, now);
        }
    }

    /// Handles a finished planner job. Returns true if it belonged to a requested file.
    pub(super) fn finish_job(
        &mut self,
        job: JobId,
        outcome: JobOutcome,
        cause: Option<&Error>,
        now: Tick,
    ) -> bool {
        let Some(id) = self.transferring.get(&job).copied() else {
            return false;
        };
        let Some(file) = self.files.get_mut(&id) else {
            return false;
        };

        match outcome {
            JobOutcome::Done => {
                // A job may cover only part of the file, so scan for more missing chunks.
                file.rescans = 0;
                self.record_progress(id, now);
                self.set_phase(id, Phase::Waiting, now);
            }
            JobOutcome::Rejected(ErrorKind::Conflict | ErrorKind::NotFound)
                if file.rescans < MAX_RESCANS =>
            {
                self.retry(id, now);
            }
            JobOutcome::Expired | JobOutcome::TimedOut => {
                let expired = Phase::failed(timeout_message(&file.request));
                self.end_request(id, expired, now);
            }
            JobOutcome::Cancelled => self.end_request(id, Phase::CANCELLED, now),
            JobOutcome::Corrupt | JobOutcome::Rejected(_) => {
                let wrong_content = Error::corrupt("the server sent wrong content");
                self.fail(id, cause.unwrap_or(&wrong_content).into(), now);
            }
        }
        true
    }

    /// Handles the timers that are due, and returns the time of the next one.
    pub(super) fn fire_timers(&mut self, now: Tick) -> Option<Tick> {
        while let Some((at, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            let Some(file) = self.files.get(&id) else {
                self.timers.remove(&(at, id));
                continue;
            };
            if file.phase == Phase::Backoff {
                self.set_phase(id, Phase::Waiting, now);
            } else {
                let expired = Phase::failed(timeout_message(&file.request));
                self.end_request(id, expired, now);
            }
        }
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the next file to scan whose priority has room in the planner, and the prefix that
    /// has already been scanned.
    pub(super) fn next(&mut self, now: Tick) -> Option<(NodeId, Option<ScannedPrefix>)> {
        let id = (0..=MAX_PRIORITY).rev().find_map(|priority: u8| {
            let id = self.waiting_with_priority(priority).next()?;
            let has_room = self.chunks_in_planner[usize::from(priority)] < MAX_CHUNKS_IN_PLANNER;
            has_room.then_some(id)
        })?;
        self.set_phase(id, Phase::Scanning, now);

        let file = self.files.get_mut(&id)?;
        if file.is_pinned && file.is_requested_again {
            // A chunk of the prefix may have been evicted, or found damaged.
            file.scanned_prefix = None;
        }
        file.is_requested_again = false;
        Some((id, file.scanned_prefix))
    }

    /// Handles a scan that found nothing missing. If the file was requested again meanwhile, it is
    /// scanned again, because the scan may have missed the change that prompted the new request.
    pub(super) fn finish_scan(&mut self, id: NodeId, now: Tick) {
        let is_requested_again = self
            .files
            .get(&id)
            .is_some_and(|file| file.is_requested_again);
        let phase = if is_requested_again {
            Phase::Waiting
        } else {
            Phase::COMPLETED
        };
        self.set_phase(id, phase, now);
    }
}

fn timeout_message(request: &FetchRecord) -> String {
    let ttl_s = request.ttl_ms.unwrap_or_default() as f64 / 1000.0;
    format!("no progress for {ttl_s} s")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch::residency::scan;
    use crate::fetch::residency::tests::unhosted;
    use larder_core::{ChunkId, Extent, ManifestRoot};
    use larder_store::memory::MemoryChunks;

    fn request(priority: u8, order: u64) -> FetchRecord {
        FetchRecord {
            priority,
            ttl_ms: None,
            order,
            is_paused: false,
            limit_bytes_per_s: None,
        }
    }

    /// Returns files 1 to `count`, requested in that order.
    fn files(count: u64, priority: impl Fn(u64) -> u8) -> RequestedFiles {
        let mut requested = RequestedFiles::default();
        (1..=count)
            .for_each(|id| requested.add(NodeId(id), request(priority(id), id), None, Tick(0)));
        requested
    }

    fn start_transfer(requested: &mut RequestedFiles, id: NodeId, chunks: usize) {
        let phase = Phase::Transferring {
            job: JobId(id.0),
            chunks,
            are_pages: false,
        };
        requested.set_phase(id, phase, Tick(0));
    }

    #[test]
    fn a_full_priority_does_not_block_others() {
        let mut requested = files(6, |id| if id % 2 == 0 { 9 } else { 3 });
        let next = |requested: &mut RequestedFiles| requested.next(Tick(0)).map(|(id, _)| id.0);
        assert_eq!(next(&mut requested), Some(2));
        start_transfer(&mut requested, NodeId(2), MAX_CHUNKS_IN_PLANNER);
        assert_eq!(
            [next(&mut requested), next(&mut requested)],
            [Some(1), Some(3)],
            "4 and 6 have no room"
        );
        start_transfer(&mut requested, NodeId(1), MAX_CHUNKS_IN_PLANNER);
        assert_eq!(next(&mut requested), None);
        requested.replace_request(NodeId(2), request(5, 2), Tick(0));
        assert_eq!(
            next(&mut requested),
            Some(4),
            "its chunks count toward its new priority"
        );
        requested.finish_job(JobId(1), JobOutcome::Done, None, Tick(0));
        assert_eq!(
            [next(&mut requested), next(&mut requested)],
            [Some(6), Some(1)]
        );
        assert_eq!(
            requested.chunks_in_planner.iter().sum::<usize>(),
            MAX_CHUNKS_IN_PLANNER
        );
    }

    /// Starts the next file, and lets its job fail.
    fn reject_next(requested: &mut RequestedFiles, kind: ErrorKind, now: Tick) {
        let (id, _) = requested.next(now).expect("a file is waiting");
        start_transfer(requested, id, 1);
        let error = Error::new(kind, "no");
        requested.finish_job(JobId(id.0), JobOutcome::Rejected(kind), Some(&error), now);
    }

    #[test]
    fn retries_are_spread_out_until_one_of_them_succeeds() {
        let records = (1..=1000).map(|id| (NodeId(id), request(5, id)));
        let mut requested = RequestedFiles::new(records.collect(), true);
        for _ in 0..1000 {
            reject_next(&mut requested, ErrorKind::Denied, Tick(0));
        }

        let now = Tick(0).after(Duration::from_secs(1));
        requested.fire_timers(now);
        assert_eq!(requested.waiting.len(), 4);

        requested.record_progress(NodeId(1), now);
        assert_eq!(requested.waiting.len(), 1000);
        assert!(requested.files.values().all(|file| file.failure.is_none()));
    }

    #[test]
    fn a_failing_request_expires_on_time_and_leaves_the_pin() {
        for is_pinned in [false, true] {
            let id = NodeId(1);
            let record = FetchRecord::new(5, Some(Duration::from_secs(10)), None);
            let mut requested = RequestedFiles::new(vec![(id, record)], true);
            requested
                .files
                .get_mut(&id)
                .expect("it is queued")
                .is_pinned = is_pinned;

            let mut now = Tick(0);
            while requested.stale_records.is_empty() {
                reject_next(&mut requested, ErrorKind::Denied, now);
                now = requested.fire_timers(now).expect("a retry is due");
                requested.fire_timers(now);
            }

            assert_eq!(now.since(Tick(0)), Duration::from_secs(10));
            assert_eq!(requested.next(now).is_some(), is_pinned);
            assert_eq!(requested.given_up().is_empty(), is_pinned);
        }
    }

    #[test]
    fn history_of_finished_fetches_is_bounded() {
        let count = MAX_FINISHED_FILES as u64 + 50;
        let mut requested = files(count, |_| 5);
        (1..count).for_each(|id| requested.set_phase(NodeId(id), Phase::COMPLETED, Tick(0)));
        assert_eq!(
            (requested.files.len(), requested.unfinished_count()),
            (MAX_FINISHED_FILES + 1, 1)
        );
        assert!(
            !requested.files.contains_key(&NodeId(1)),
            "the oldest is dropped first"
        );
        requested.add(NodeId(count - 1), request(5, count + 1), None, Tick(0));
        assert_eq!(
            (requested.files.len(), requested.unfinished_count()),
            (MAX_FINISHED_FILES + 1, 2)
        );
    }

    #[test]
    fn a_file_requested_during_a_scan_is_scanned_again() {
        let mut requested = files(1, |_| 5);
        for is_requested_again in [true, false] {
            assert!(requested.next(Tick(0)).is_some());
            if is_requested_again {
                assert_eq!(
                    requested.replace_request(NodeId(1), request(5, 1), Tick(0)),
                    Some(JobUpdate::Nothing)
                );
            }
            requested.finish_scan(NodeId(1), Tick(0));
            let is_waiting = requested.files[&NodeId(1)].phase == Phase::Waiting;
            assert_eq!(is_waiting, is_requested_again);
        }
        assert_eq!(requested.unfinished_count(), 0);
    }

    #[test]
    fn a_file_that_changes_during_a_failing_attempt_does_not_back_off() {
        for kind in [ErrorKind::Denied, ErrorKind::NotFound] {
            let id = NodeId(1);
            let mut requested = RequestedFiles::new(vec![(id, request(5, 1))], true);
            assert!(requested.next(Tick(0)).is_some());
            start_transfer(&mut requested, id, 1);

            requested.rescan(id, Tick(0));
            requested.finish_job(JobId(1), JobOutcome::Rejected(kind), None, Tick(0));
            assert_eq!(requested.files[&id].phase, Phase::Waiting);

            reject_next(&mut requested, kind, Tick(0));
            assert_eq!(requested.files[&id].phase, Phase::Backoff);
        }
    }

    #[test]
    fn file_rejected_by_the_planner_is_scanned_again() {
        let missing = Extent {
            id: ChunkId::from_body(b"a"),
            len_bytes: 1,
        };
        let root = ManifestRoot {
            size_bytes: 1,
            allocated_bytes: 1,
            depth: 0,
            extents: vec![missing],
        };
        let found =
            scan(unhosted(&MemoryChunks::default()), &root, None).expect("the data is readable");
        let mut requested = files(1, |_| 5);
        assert_eq!(requested.next(Tick(0)), Some((NodeId(1), None)));
        requested
            .files
            .get_mut(&NodeId(1))
            .expect("the file is requested")
            .scanned_prefix = found.scanned_prefix;
        requested.set_phase(NodeId(1), Phase::Backoff, Tick(0));
        let now = Tick(0).after(RESCAN_DELAY);
        requested.fire_timers(now);
        assert_eq!(requested.next(now), Some((NodeId(1), None)));
    }

    #[test]
    fn a_changed_file_is_scanned_again_only_a_few_times() {
        let mut requested = files(1, |_| 5);
        let mut now = Tick(0);
        let mut tries = 0;
        while let Some((id, _)) = requested.next(now) {
            start_transfer(&mut requested, id, 1);
            requested.finish_job(
                JobId(1),
                JobOutcome::Rejected(ErrorKind::Conflict),
                None,
                now,
            );
            assert_eq!(requested.next(now), None, "the retry is delayed");
            now = now.after(RESCAN_DELAY);
            requested.fire_timers(now);
            tries += 1;
        }
        assert_eq!(tries, MAX_RESCANS + 1);
        assert!(matches!(
            requested.files[&NodeId(1)].phase,
            Phase::Finished(TransferState::Failed, _)
        ));
    }
}
