//! The state of each requested file, and the order in which they are served. Each change of a phase goes
//! through `enter`, which keeps the queues, timers and counters right.

use super::records::{FetchRecord, FetchRecords, Switches};
use super::residency::SurveyedPart;
use larder_core::{Error, ErrorKind, NodeId};
use larder_policy::plan::{JobId, JobOutcome};
use larder_policy::{Amount, Tick, TransferState};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::Duration;

/// Number of chunks of one priority in the planner at which no more files of that priority are surveyed. Each
/// priority may exceed it by one [`super::residency::PIECE`]; the sum stays well within the planner's limit.
const OFFERED_MAX: usize = 8192;
/// Number of ended files that progress reports still show.
const ENDED_MAX: usize = 1000;
/// Maximum number of times that a file is surveyed again if the server no longer has its chunks. The event of
/// its change may be on its way.
const CHANGED_MAX: u32 = 10;
/// Pause before such a file is surveyed again.
const CHANGED_WAIT: Duration = Duration::from_secs(1);

/// The step at which the fetch of a file is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Waits to be surveyed.
    Waiting,
    /// Being surveyed.
    Surveying,
    /// Some of its chunks, or manifest pages, are in the planner.
    Transferring {
        job: JobId,
        chunks: usize,
        are_pages: bool,
    },
    /// Will be surveyed again when its timer fires.
    Backoff,
    Paused,
    /// In a final state; with the reason if it has failed.
    Ended(TransferState, Option<String>),
}

impl Phase {
    const COMPLETED: Self = Phase::Ended(TransferState::Completed, None);
    pub(super) const CANCELLED: Self = Phase::Ended(TransferState::Cancelled, None);

    pub(super) fn failed(why: String) -> Self {
        Phase::Ended(TransferState::Failed, Some(why))
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self, Phase::Ended(..))
    }
}

/// A requested file.
pub(super) struct RequestedFile {
    pub(super) transfer: FetchRecord,
    pub(super) phase: Phase,
    /// The total amount and the amount on this device, as of the last survey.
    pub(super) known: Option<(Amount, Amount)>,
    /// The part that need not be surveyed again.
    pub(super) surveyed: Option<SurveyedPart>,
    /// It was requested again since the last survey began, perhaps because it has changed.
    is_asked_again: bool,
    changed: u32,
    timer: Option<Tick>,
}

/// All requested files.
#[derive(Default)]
pub(super) struct RequestedFiles {
    pub(super) files: BTreeMap<NodeId, RequestedFile>,
    moving: HashMap<JobId, NodeId>,
    waiting: BTreeSet<(Reverse<u8>, u64, NodeId)>,
    timers: BTreeSet<(Tick, NodeId)>,
    /// Files that ended, the oldest first.
    ended: VecDeque<NodeId>,
    /// Files that ended and whose records are still in the catalog.
    pub(super) stale_records: Vec<NodeId>,
    offered: [usize; 11],
    pub(super) next_order: u64,
    pub(super) switches: Switches,
}

impl From<FetchRecords> for RequestedFiles {
    fn from(FetchRecords { files, switches }: FetchRecords) -> Self {
        let mut requested = Self { switches, ..Self::default() };
        files.into_iter().for_each(|(id, transfer)| requested.add(id, transfer, None, Tick(0)));
        requested
    }
}

impl RequestedFiles {
    /// Returns the number of files that have not ended.
    pub(super) fn unfinished(&self) -> usize {
        self.files.len() - self.ended.len()
    }

    /// Returns a file that has not ended.
    pub(super) fn get(&self, id: NodeId) -> Option<&RequestedFile> {
        self.files.get(&id).filter(|file| !file.phase.has_ended())
    }

    pub(super) fn is_held(&self, id: NodeId) -> bool {
        self.files.get(&id).is_some_and(|file| file.phase == Phase::Paused)
    }

    /// Iterates over the files of a priority that wait to be surveyed, in the order of their requests.
    pub(super) fn waiting_with(&self, priority: u8) -> impl Iterator<Item = NodeId> {
        let first = (Reverse(priority), 0, NodeId(0));
        let last = (Reverse(priority), u64::MAX, NodeId(u64::MAX));
        self.waiting.range(first..=last).map(|(_, _, id)| *id)
    }

    /// Adds a file that is unknown or has ended.
    pub(super) fn add(
        &mut self,
        id: NodeId,
        transfer: FetchRecord,
        known: Option<(Amount, Amount)>,
        now: Tick,
    ) {
        if self.files.contains_key(&id) {
            self.ended.retain(|ended| *ended != id);
        }
        self.next_order = self.next_order.max(transfer.order + 1);
        let phase = Phase::Paused;
        let file = RequestedFile {
            transfer,
            phase,
            known,
            surveyed: None,
            is_asked_again: false,
            changed: 0,
            timer: None,
        };
        self.files.insert(id, file);
        let phase = if transfer.is_paused { Phase::Paused } else { Phase::Waiting };
        self.enter(id, phase, now);
    }

    pub(super) fn is_waiting(&self, id: NodeId) -> bool {
        self.files.get(&id).is_some_and(|file| file.phase == Phase::Waiting)
    }

    /// Replaces the request of a file that has not ended, and returns the planner's job for it, if there is
    /// one. Returns `None` for any other file.
    pub(super) fn replace_request(
        &mut self,
        id: NodeId,
        transfer: FetchRecord,
        now: Tick,
    ) -> Option<Option<JobId>> {
        let file = self.get(id)?;
        let job = if let Phase::Transferring { job, .. } = file.phase { Some(job) } else { None };
        // A job in the planner cannot change its ttl: it has to be replaced.
        let needs_new_job = job.is_some() && file.transfer.ttl_ms != transfer.ttl_ms;
        let phase = if needs_new_job { Phase::Waiting } else { file.phase.clone() };
        // Leaves the queues under the old priority, and enters them under the new one.
        self.enter(id, Phase::Surveying, now);
        let file = self.files.get_mut(&id)?;
        file.transfer = transfer;
        file.is_asked_again = true;
        if needs_new_job {
            // The chunks of the former job may not arrive.
            file.surveyed = None;
        }
        self.enter(id, phase, now);
        Some(job)
    }

    /// Moves a file to another phase, and updates the queues, timers and counters accordingly.
    pub(super) fn enter(&mut self, id: NodeId, phase: Phase, now: Tick) {
        let Some(file) = self.files.get_mut(&id) else { return };
        let place = (Reverse(file.transfer.priority), file.transfer.order, id);
        self.waiting.remove(&place);
        if let Some(timer) = file.timer.take() {
            self.timers.remove(&(timer, id));
        }
        if let Phase::Transferring { job, chunks, .. } = file.phase {
            self.moving.remove(&job);
            self.offered[usize::from(file.transfer.priority)] -= chunks;
        }
        file.timer = match &phase {
            Phase::Backoff => Some(now.after(CHANGED_WAIT)),
            Phase::Waiting | Phase::Paused => {
                file.transfer.ttl_ms.map(|ttl| now.after(Duration::from_millis(ttl)))
            }
            _ => None,
        };
        self.timers.extend(file.timer.map(|timer| (timer, id)));
        match &phase {
            Phase::Waiting => _ = self.waiting.insert(place),
            Phase::Transferring { job, chunks, .. } => {
                self.moving.insert(*job, id);
                self.offered[usize::from(file.transfer.priority)] += chunks;
            }
            // What was found missing is not on its way.
            Phase::Paused | Phase::Backoff => file.surveyed = None,
            Phase::Ended(..) => {
                self.ended.push_back(id);
                self.stale_records.push(id);
            }
            _ => {}
        }
        file.phase = phase;
        if self.ended.len() > ENDED_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.files.remove(&oldest);
        }
    }

    /// Handles the end of a planner job. Returns true if it belonged to one of these files.
    pub(super) fn ended(
        &mut self,
        job: JobId,
        outcome: JobOutcome,
        cause: Option<&Error>,
        now: Tick,
    ) -> bool {
        let Some(id) = self.moving.get(&job).copied() else { return false };
        let Some(file) = self.files.get_mut(&id) else { return false };
        let phase = match outcome {
            JobOutcome::Done => {
                file.changed = 0;
                Phase::Waiting
            }
            JobOutcome::Refused(ErrorKind::Conflict | ErrorKind::NotFound) if file.changed < CHANGED_MAX => {
                file.changed += 1;
                Phase::Backoff
            }
            JobOutcome::Expired | JobOutcome::TimedOut => Phase::failed(expired(&file.transfer)),
            JobOutcome::Cancelled => Phase::CANCELLED,
            JobOutcome::Corrupt | JobOutcome::Refused(_) => Phase::failed(
                cause.map_or_else(|| "the server sent wrong content".to_owned(), ToString::to_string),
            ),
        };
        self.enter(id, phase, now);
        true
    }

    /// Handles the timers that are due, and returns the time of the next one.
    pub(super) fn wake(&mut self, now: Tick) -> Option<Tick> {
        while let Some((at, id)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            let Some(file) = self.files.get(&id) else {
                self.timers.remove(&(at, id));
                continue;
            };
            let phase = match file.phase {
                Phase::Backoff => Phase::Waiting,
                _ => Phase::failed(expired(&file.transfer)),
            };
            self.enter(id, phase, now);
        }
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the next file to survey whose priority has room in the planner, and the part of it that was
    /// surveyed before.
    pub(super) fn next(&mut self, now: Tick) -> Option<(NodeId, Option<SurveyedPart>)> {
        let (id, surveyed) = (0..=10).rev().find_map(|priority: u8| {
            let id = self.waiting_with(priority).next()?;
            let has_room = self.offered[usize::from(priority)] < OFFERED_MAX;
            has_room.then(|| (id, self.files[&id].surveyed))
        })?;
        self.enter(id, Phase::Surveying, now);
        self.files.get_mut(&id)?.is_asked_again = false;
        Some((id, surveyed))
    }

    /// Handles a survey that found nothing missing. The survey may have missed a change that was the reason
    /// of a later request.
    pub(super) fn found_whole(&mut self, id: NodeId, now: Tick) {
        let is_asked_again = self.files.get(&id).is_some_and(|file| file.is_asked_again);
        self.enter(id, if is_asked_again { Phase::Waiting } else { Phase::COMPLETED }, now);
    }
}

fn expired(transfer: &FetchRecord) -> String {
    let ttl_s = transfer.ttl_ms.unwrap_or_default() as f64 / 1000.0;
    format!("no progress for {ttl_s} s")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch::residency::survey;
    use larder_core::{ChunkId, Extent, Head};
    use larder_store::memory::MemoryChunks;

    fn transfer(priority: u8, order: u64) -> FetchRecord {
        FetchRecord { priority, ttl_ms: None, order, is_paused: false, limit_bytes_per_s: None }
    }

    /// Files 1 to `count`, requested in this order.
    fn files(count: u64, priority: impl Fn(u64) -> u8) -> RequestedFiles {
        let mut requested = RequestedFiles::default();
        (1..=count).for_each(|id| requested.add(NodeId(id), transfer(priority(id), id), None, Tick(0)));
        requested
    }

    fn moving(requested: &mut RequestedFiles, id: NodeId, chunks: usize) {
        let phase = Phase::Transferring { job: JobId(id.0), chunks, are_pages: false };
        requested.enter(id, phase, Tick(0));
    }

    #[test]
    fn a_full_priority_does_not_block_others() {
        let mut requested = files(6, |id| if id % 2 == 0 { 9 } else { 3 });
        let next = |requested: &mut RequestedFiles| requested.next(Tick(0)).map(|(id, _)| id.0);
        assert_eq!(next(&mut requested), Some(2));
        moving(&mut requested, NodeId(2), OFFERED_MAX);
        assert_eq!([next(&mut requested), next(&mut requested)], [Some(1), Some(3)], "4 and 6 have no room");
        moving(&mut requested, NodeId(1), OFFERED_MAX);
        assert_eq!(next(&mut requested), None);
        requested.replace_request(NodeId(2), transfer(5, 2), Tick(0));
        assert_eq!(next(&mut requested), Some(4), "its chunks count for its new priority");
        requested.ended(JobId(1), JobOutcome::Done, None, Tick(0));
        assert_eq!([next(&mut requested), next(&mut requested)], [Some(6), Some(1)]);
        assert_eq!(requested.offered.iter().sum::<usize>(), OFFERED_MAX);
    }

    #[test]
    fn the_number_of_remembered_ended_fetches_is_bounded() {
        let count = ENDED_MAX as u64 + 50;
        let mut requested = files(count, |_| 5);
        (1..count).for_each(|id| requested.enter(NodeId(id), Phase::COMPLETED, Tick(0)));
        assert_eq!((requested.files.len(), requested.unfinished()), (ENDED_MAX + 1, 1));
        assert!(!requested.files.contains_key(&NodeId(1)), "the oldest goes first");
        requested.add(NodeId(count - 1), transfer(5, count + 1), None, Tick(0));
        assert_eq!((requested.files.len(), requested.unfinished()), (ENDED_MAX + 1, 2));
    }

    #[test]
    fn a_file_requested_during_a_survey_is_surveyed_again() {
        let mut requested = files(1, |_| 5);
        for is_asked_again in [true, false] {
            assert!(requested.next(Tick(0)).is_some());
            if is_asked_again {
                assert_eq!(requested.replace_request(NodeId(1), transfer(5, 1), Tick(0)), Some(None));
            }
            requested.found_whole(NodeId(1), Tick(0));
            assert_eq!(requested.is_waiting(NodeId(1)), is_asked_again);
        }
        assert_eq!(requested.unfinished(), 0);
    }

    #[test]
    fn what_the_planner_refused_is_surveyed_again() {
        let lacking = Extent { id: ChunkId::from_body(b"a"), len_bytes: 1 };
        let head = Head { size_bytes: 1, allocated_bytes: 1, depth: 0, extents: vec![lacking] };
        let found = survey(&MemoryChunks::default(), &head, None).expect("the data is readable");
        let mut requested = files(1, |_| 5);
        assert_eq!(requested.next(Tick(0)), Some((NodeId(1), None)));
        requested.files.get_mut(&NodeId(1)).expect("the file is requested").surveyed = found.known;
        requested.enter(NodeId(1), Phase::Backoff, Tick(0));
        let now = Tick(0).after(CHANGED_WAIT);
        requested.wake(now);
        assert_eq!(requested.next(now), Some((NodeId(1), None)));
    }

    #[test]
    fn a_changed_file_is_surveyed_again_only_a_few_times() {
        let mut requested = files(1, |_| 5);
        let mut now = Tick(0);
        let mut tries = 0;
        while let Some((id, _)) = requested.next(now) {
            moving(&mut requested, id, 1);
            requested.ended(JobId(1), JobOutcome::Refused(ErrorKind::Conflict), None, now);
            assert_eq!(requested.next(now), None, "the retry is delayed");
            now = now.after(CHANGED_WAIT);
            requested.wake(now);
            tries += 1;
        }
        assert_eq!(tries, CHANGED_MAX + 1);
        assert!(matches!(requested.files[&NodeId(1)].phase, Phase::Ended(TransferState::Failed, _)));
    }
}
