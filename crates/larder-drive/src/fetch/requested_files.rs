//! Tracks the state of each requested file and the order in which files are served. Every phase
//! transition goes through `set_phase`, which keeps the queues, timers and counters consistent.

use super::records::{FetchRecord, FetchRecords};
use super::residency::ScannedPrefix;
use larder_core::{Error, ErrorKind, NodeId};
use larder_policy::plan::{JobId, JobOutcome};
use larder_policy::{Amount, Tick, TransferState};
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
    /// The size of the whole file and of the part that is on this device, as of the last scan.
    pub(super) total_and_local: Option<(Amount, Amount)>,
    /// The prefix of the file that does not need to be scanned again.
    pub(super) scanned_prefix: Option<ScannedPrefix>,
    /// True if the file was requested again since the last scan started, perhaps because it
    /// changed.
    is_requested_again: bool,
    rescans: u32,
    /// When the backoff ends or, for a waiting or paused file, when its TTL expires.
    timer: Option<Tick>,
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
    /// Finished files, oldest first.
    finished: VecDeque<NodeId>,
    /// Finished files whose records still have to be deleted from the catalog.
    pub(super) stale_records: Vec<NodeId>,
    /// Indexed by priority.
    chunks_in_planner: [usize; MAX_PRIORITY as usize + 1],
    pub(super) next_order: u64,
    /// True if a fetch has failed or was canceled since the pins were last scanned.
    pub(super) has_given_up: bool,
}

impl From<FetchRecords> for RequestedFiles {
    fn from(files: FetchRecords) -> Self {
        let mut requested = Self::default();
        for (id, request) in files {
            requested.add(id, request, None, Tick(0));
        }
        requested
    }
}

impl RequestedFiles {
    /// Returns the number of unfinished files.
    pub(super) fn unfinished_count(&self) -> usize {
        self.files.len() - self.finished.len()
    }

    /// Returns the file if its fetch is unfinished.
    pub(super) fn get(&self, id: NodeId) -> Option<&RequestedFile> {
        self.files.get(&id).filter(|file| !file.phase.is_finished())
    }

    /// Returns the files whose fetch has failed, oldest first, each with the reason.
    pub(super) fn failures(&self) -> Vec<(NodeId, String)> {
        let failure = |id: &NodeId| match &self.files.get(id)?.phase {
            Phase::Finished(TransferState::Failed, reason) => Some((*id, reason.clone()?)),
            _ => None,
        };
        self.finished.iter().filter_map(failure).collect()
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
        let phase = if needs_new_job {
            Phase::Waiting
        } else {
            file.phase.clone()
        };

        // The queues and counters are keyed by priority. Pass through `Scanning`, which is in none
        // of them, so that the file leaves under its old priority and returns under the new one.
        self.set_phase(id, Phase::Scanning, now);
        let file = self.files.get_mut(&id)?;
        file.request = request;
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
        if let Some(timer) = file.timer.take() {
            self.timers.remove(&(timer, id));
        }
        if let Phase::Transferring { job, chunks, .. } = file.phase {
            self.transferring.remove(&job);
            self.chunks_in_planner[usize::from(file.request.priority)] -= chunks;
        }

        // Enter the new phase.
        self.has_given_up |= matches!(
            phase,
            Phase::Finished(TransferState::Failed | TransferState::Cancelled, _)
        );
        file.timer = match &phase {
            Phase::Backoff => Some(now.after(RESCAN_DELAY)),
            Phase::Waiting | Phase::Paused => file
                .request
                .ttl_ms
                .map(|ttl| now.after(Duration::from_millis(ttl))),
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
            Phase::Paused | Phase::Backoff => file.scanned_prefix = None,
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

        let phase = match outcome {
            JobOutcome::Done => {
                // A job may cover only part of the file, so scan for more missing chunks.
                file.rescans = 0;
                Phase::Waiting
            }
            JobOutcome::Rejected(ErrorKind::Conflict | ErrorKind::NotFound)
                if file.rescans < MAX_RESCANS =>
            {
                file.rescans += 1;
                Phase::Backoff
            }
            JobOutcome::Expired | JobOutcome::TimedOut => {
                Phase::failed(timeout_message(&file.request))
            }
            JobOutcome::Cancelled => Phase::CANCELLED,
            JobOutcome::Corrupt | JobOutcome::Rejected(_) => match cause {
                Some(error) => Phase::failed(error.to_string()),
                None => Phase::failed("the server sent wrong content".to_owned()),
            },
        };
        self.set_phase(id, phase, now);
        true
    }

    /// Handles the timers that are due, and returns the time of the next one.
    pub(super) fn fire_timers(&mut self, now: Tick) -> Option<Tick> {
        while let Some((at, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            let Some(file) = self.files.get(&id) else {
                self.timers.remove(&(at, id));
                continue;
            };
            let phase = match file.phase {
                Phase::Backoff => Phase::Waiting,
                _ => Phase::failed(timeout_message(&file.request)),
            };
            self.set_phase(id, phase, now);
        }
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the next file to scan whose priority has room in the planner, and the prefix that
    /// has already been scanned.
    pub(super) fn next(&mut self, now: Tick) -> Option<(NodeId, Option<ScannedPrefix>)> {
        let (id, scanned_prefix) = (0..=MAX_PRIORITY).rev().find_map(|priority: u8| {
            let id = self.waiting_with_priority(priority).next()?;
            let has_room = self.chunks_in_planner[usize::from(priority)] < MAX_CHUNKS_IN_PLANNER;
            has_room.then(|| (id, self.files[&id].scanned_prefix))
        })?;
        self.set_phase(id, Phase::Scanning, now);
        self.files.get_mut(&id)?.is_requested_again = false;
        Some((id, scanned_prefix))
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
        let found = scan(&MemoryChunks::default(), &root, None).expect("the data is readable");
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
