//! Tracks reads that are waiting for chunks, and their read-ahead.
//!
//! This module only holds state. The caller runs the callbacks of finished reads after releasing
//! its lock.

use super::reading_process::{ReadContext, ReadingProcess};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use larder_device_proto::ChunkSlice;
use larder_policy::Tick;
use larder_policy::plan::{JobId, JobOutcome, PlannerEvent, Urgency};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// A read counts as a retry if it follows a timed-out read within this time. The kernel retries a
/// failed read-ahead immediately.
const RETRY_WINDOW: Duration = Duration::from_secs(1);

/// Chunks by id.
pub(crate) type ChunkBodies = HashMap<ChunkId, Bytes>;
/// Distinct chunks with their lengths in bytes.
pub(crate) type Chunks = Vec<(ChunkId, u32)>;
/// Receives a read's missing chunks, or the error. Runs with no lock held on the thread that
/// received the last chunk, so it must not wait for another chunk.
pub(crate) type ReadCallback = Box<dyn FnOnce(Result<ChunkBodies>) + Send>;

/// The file that is read, and the process that reads it.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) file: NodeId,
    pub(super) context: ReadContext,
    /// The process, if it is known.
    pub(super) process: Option<Arc<ReadingProcess>>,
}

impl Reader {
    /// Returns the id of the process, if it is known.
    pub(super) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.pid)
    }
}

/// A read that lacks chunks.
pub(super) struct PendingRead {
    pub(super) reader: Reader,
    /// The chunks that were missing when the read was last started.
    pub(super) chunks: Chunks,
    /// The slices whose keys stand in `chunks` and `bodies` instead of their chunks.
    pub(super) slices: Vec<ChunkSlice>,
    /// The chunks that have arrived so far.
    pub(super) bodies: ChunkBodies,
    pub(super) may_share_call: bool,
    /// True if a thread waits for the read. Such a read is never held, because the thread may have
    /// locked the file.
    pub(super) is_blocking: bool,
    pub(super) callback: ReadCallback,
}

/// A read whose chunks have been requested.
pub(super) struct WaitingRead {
    pub(super) read: PendingRead,
    /// The time at which the read fails if the server stays silent.
    pub(super) deadline: Tick,
    /// The time at which the read fails if none of its chunks arrives, even though the server is
    /// responding.
    pub(super) max_deadline: Tick,
}

struct Job {
    reader: Reader,
    /// The chunks that have not arrived yet, each once.
    missing: Vec<ChunkId>,
    /// `None` for read-ahead and prefetching, or if the read has given up.
    waiting: Option<WaitingRead>,
    /// True if the last request for one of the chunks failed because its only source is
    /// unreachable.
    is_unreachable: bool,
    /// True if a request for one of the chunks has failed.
    has_failed: bool,
    /// The deadline at which the read gave up.
    gave_up_at: Option<Tick>,
}

/// The planner's jobs that belong to readers.
#[derive(Default)]
pub(super) struct Readers {
    jobs: HashMap<JobId, Job>,
    /// Maps each missing chunk to the jobs that need it, so that an arrival only touches those
    /// jobs.
    jobs_by_chunk: HashMap<ChunkId, Vec<JobId>>,
    /// Finished reads and their outcomes.
    completed: Vec<(ReadCallback, Result<ChunkBodies>)>,
}

impl Readers {
    /// Adds a job for one or more missing chunks.
    pub(super) fn add(
        &mut self,
        job: JobId,
        reader: Reader,
        missing: Vec<ChunkId>,
        waiting: Option<WaitingRead>,
    ) {
        let mut has_failed = false;
        for id in &missing {
            let jobs = self.jobs_by_chunk.entry(*id).or_default();
            has_failed |= jobs
                .iter()
                .filter_map(|other| self.jobs.get(other))
                .any(|other| other.has_failed);
            jobs.push(job);
        }
        self.jobs.insert(
            job,
            Job {
                reader,
                missing,
                waiting,
                is_unreachable: false,
                has_failed,
                gave_up_at: None,
            },
        );
    }

    /// Finishes a read. The next [`Readers::take_completed`] returns it.
    pub(super) fn complete(&mut self, callback: ReadCallback, outcome: Result<ChunkBodies>) {
        self.completed.push((callback, outcome));
    }

    /// Takes the reads that have finished since the last call, with their outcomes.
    pub(super) fn take_completed(&mut self) -> Vec<(ReadCallback, Result<ChunkBodies>)> {
        std::mem::take(&mut self.completed)
    }

    /// Returns the number of chunks that are being read ahead.
    pub(super) fn read_ahead_chunks(&self) -> usize {
        self.jobs
            .values()
            .filter(|job| job.waiting.is_none())
            .map(|job| job.missing.len())
            .sum()
    }

    /// Delivers a chunk to the jobs that need it, and extends the deadline of incomplete reads to
    /// `max_deadline`. Returns the chunk's reader, preferring a blocked reader over read-ahead.
    pub(super) fn deliver(
        &mut self,
        id: &ChunkId,
        body: &Bytes,
        max_deadline: Tick,
    ) -> Option<Reader> {
        let mut reader: Option<Reader> = None;
        for job_id in self.jobs_by_chunk.remove(id)? {
            let Some(job) = self.jobs.get_mut(&job_id) else {
                continue;
            };

            job.missing.retain(|missing| missing != id);
            if reader.is_none() || job.waiting.is_some() {
                reader = Some(job.reader.clone());
            }
            if let Some(waiting) = &mut job.waiting {
                waiting.read.bodies.insert(*id, body.clone());
                waiting.deadline = max_deadline;
                waiting.max_deadline = max_deadline;
            }

            if !job.missing.is_empty() {
                continue;
            }
            let finished = self.jobs.remove(&job_id);
            if let Some(waiting) = finished.and_then(|job| job.waiting) {
                self.completed
                    .push((waiting.read.callback, Ok(waiting.read.bodies)));
            }
        }
        reader
    }

    /// Records that a chunk request failed. `is_unreachable` means that the chunk's only source is
    /// unreachable.
    pub(super) fn record_failure(&mut self, id: &ChunkId, is_unreachable: bool) {
        for job in self.jobs_by_chunk.get(id).into_iter().flatten() {
            if let Some(job) = self.jobs.get_mut(job) {
                job.is_unreachable = is_unreachable;
                job.has_failed = true;
            }
        }
    }

    /// Returns true if a read has just timed out on one of these chunks and its source is still
    /// unreachable.
    pub(super) fn is_retry(&self, ids: &[ChunkId], now: Tick) -> bool {
        let jobs = ids
            .iter()
            .filter_map(|id| self.jobs_by_chunk.get(id))
            .flatten();
        jobs.filter_map(|job| self.jobs.get(job)).any(|job| {
            job.is_unreachable
                && job
                    .gave_up_at
                    .is_some_and(|at| now.since(at) < RETRY_WINDOW)
        })
    }

    /// Handles a finished planner job, and returns true if it belonged to a reader. `cause` is the
    /// chunk error that failed the job.
    pub(super) fn finish_job(
        &mut self,
        id: JobId,
        outcome: JobOutcome,
        cause: Option<&Error>,
    ) -> bool {
        let Some(job) = self.remove(id) else {
            return false;
        };
        if let Some(waiting) = job.waiting {
            let kind = outcome.error_kind().unwrap_or(ErrorKind::Unavailable);
            let error = match cause {
                Some(cause) if kind != ErrorKind::Unavailable => {
                    Error::new(kind, cause.to_string())
                }
                _ => timeout_error(kind, &job.missing),
            };
            self.completed.push((waiting.read.callback, Err(error)));
        }
        true
    }

    fn remove(&mut self, id: JobId) -> Option<Job> {
        let job = self.jobs.remove(&id)?;
        for chunk in &job.missing {
            if let Some(jobs) = self.jobs_by_chunk.get_mut(chunk) {
                jobs.retain(|other| *other != id);
                if jobs.is_empty() {
                    self.jobs_by_chunk.remove(chunk);
                }
            }
        }
        Some(job)
    }

    /// Returns the earliest deadline of a read.
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.jobs
            .values()
            .filter_map(|job| Some(job.waiting.as_ref()?.deadline))
            .min()
    }

    /// Extends the reads that wait only for a slow line to `deadline`, and returns their jobs.
    pub(super) fn extend_deadlines(&mut self, deadline: Tick) -> Vec<JobId> {
        let mut extended = Vec::new();
        for (id, job) in &mut self.jobs {
            if let Some(read) = &mut job.waiting
                && !job.has_failed
            {
                read.deadline = deadline;
                read.max_deadline = deadline;
                extended.push(*id);
            }
        }
        extended
    }

    /// Makes all waiting reads fail by `deadline` if the server stays silent.
    pub(super) fn shorten_deadlines(&mut self, deadline: Tick) {
        for job in self.jobs.values_mut() {
            if let Some(read) = &mut job.waiting {
                read.deadline = read.deadline.min(deadline);
            }
        }
    }

    /// Returns the reads whose deadline has passed. A read that got a shortened deadline during an
    /// outage is extended to the normal deadline, unless the server is still not responding
    /// (`is_silent`).
    pub(super) fn overdue(&mut self, now: Tick, is_silent: bool) -> Vec<JobId> {
        let mut overdue = Vec::new();
        for (id, job) in &mut self.jobs {
            let Some(read) = job.waiting.as_mut().filter(|read| read.deadline <= now) else {
                continue;
            };
            if !is_silent {
                read.deadline = read.max_deadline;
            }
            if read.deadline <= now {
                overdue.push(*id);
            }
        }
        overdue
    }

    /// Fails the selected reads with `error`, or with a timeout if `error` is `None`. Returns the
    /// events that demote their jobs to read-ahead, so that the chunks still arrive for a later
    /// read.
    pub(super) fn fail_reads(
        &mut self,
        error: Option<&Error>,
        is_selected: impl Fn(JobId) -> bool,
    ) -> Vec<PlannerEvent> {
        let mut events = Vec::new();
        for (id, job) in self.jobs.iter_mut().filter(|(id, _)| is_selected(**id)) {
            if let Some(waiting) = job.waiting.take() {
                // Forget the process, so that its exit does not cancel the job.
                job.reader.process = None;
                let is_timeout = error.is_none();
                job.gave_up_at = is_timeout.then_some(waiting.deadline);
                let error = match error {
                    Some(error) => Error::new(error.kind(), error.to_string()),
                    None => timeout_error(ErrorKind::Unavailable, &job.missing),
                };
                self.completed.push((waiting.read.callback, Err(error)));
                events.push(PlannerEvent::Reprioritize(*id, Urgency::ReadAhead));
            }
        }
        events
    }

    /// Returns true if the process is known for at least one reader.
    pub(super) fn has_known_processes(&self) -> bool {
        self.jobs.values().any(|job| job.reader.process.is_some())
    }

    /// Returns each known reading process once, with the context of one of its reads.
    pub(super) fn processes(&self) -> Vec<(Arc<ReadingProcess>, ReadContext)> {
        let mut processes: Vec<(Arc<ReadingProcess>, ReadContext)> = Vec::new();
        for reader in self.jobs.values().map(|job| &job.reader) {
            if let Some(process) = &reader.process
                && processes.iter().all(|(other, _)| other.pid != process.pid)
            {
                processes.push((process.clone(), reader.context));
            }
        }
        processes
    }

    /// Returns the events that cancel the jobs for which `is_selected` returns true.
    pub(super) fn cancel(&self, is_selected: impl Fn(&Reader) -> bool) -> Vec<PlannerEvent> {
        let selected = self.jobs.iter().filter(|(_, job)| is_selected(&job.reader));
        selected.map(|(id, _)| PlannerEvent::Cancel(*id)).collect()
    }

    /// Removes the jobs that need a chunk, and returns each with its read if that is still waiting.
    pub(super) fn take_jobs_for(&mut self, id: &ChunkId) -> Vec<(JobId, Option<PendingRead>)> {
        let mut taken = Vec::new();
        for job_id in self.jobs_by_chunk.remove(id).unwrap_or_default() {
            if let Some(job) = self.remove(job_id) {
                taken.push((job_id, job.waiting.map(|waiting| waiting.read)));
            }
        }
        taken
    }

    /// Returns the file of each waiting read.
    pub(super) fn awaited_files(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.jobs.values().filter(|job| job.waiting.is_some());
        waiting.map(|job| job.reader.file)
    }

    /// Returns the file of each job of the process `pid`.
    pub(super) fn files_of(&self, pid: u32) -> impl Iterator<Item = NodeId> {
        let readers = self.jobs.values().map(|job| &job.reader);
        readers
            .filter(move |reader| reader.pid() == Some(pid))
            .map(|reader| reader.file)
    }

    /// Takes the selected reads out of their jobs, except for blocking reads. Returns the reads,
    /// and the events that cancel their jobs and the selected read-ahead.
    pub(super) fn interrupt(
        &mut self,
        is_selected: impl Fn(&Reader) -> bool,
    ) -> (Vec<PendingRead>, Vec<PlannerEvent>) {
        let mut reads = Vec::new();
        let mut events = Vec::new();
        for (id, job) in &mut self.jobs {
            let is_blocking = matches!(&job.waiting, Some(waiting) if waiting.read.is_blocking);
            if is_blocking || !is_selected(&job.reader) {
                continue;
            }
            if let Some(waiting) = job.waiting.take() {
                reads.push(waiting.read);
            }
            events.push(PlannerEvent::Cancel(*id));
        }
        (reads, events)
    }
}

fn timeout_error(kind: ErrorKind, missing: &[ChunkId]) -> Error {
    let first = missing
        .first()
        .map_or_else(String::new, ToString::to_string);
    Error::new(kind, format!("chunk {first} did not arrive in time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [ChunkId; 2] = [ChunkId([1; 32]), ChunkId([2; 32])];

    /// Returns `Readers` with one read, which waits for both chunks until tick 10.
    fn waiting() -> Readers {
        let process = Some(Arc::new(ReadingProcess {
            pid: 7,
            name: "cat".into(),
            executable: None,
            is_thumbnailer: false,
        }));
        let reader = Reader {
            file: NodeId(2),
            context: ReadContext::default(),
            process,
        };
        let read = PendingRead {
            reader: reader.clone(),
            chunks: IDS.map(|id| (id, 1)).to_vec(),
            bodies: ChunkBodies::new(),
            slices: Vec::new(),
            may_share_call: false,
            is_blocking: false,
            callback: Box::new(|_| {}),
        };
        let waiting = WaitingRead {
            read,
            deadline: Tick(10),
            max_deadline: Tick(10),
        };
        let mut readers = Readers::default();
        readers.add(JobId(1), reader, IDS.to_vec(), Some(waiting));
        readers
    }

    #[test]
    fn each_arriving_chunk_extends_the_deadline() {
        let mut readers = waiting();
        assert_eq!(readers.overdue(Tick(10), true), [JobId(1)]);
        assert!(readers.deliver(&IDS[0], &Bytes::new(), Tick(15)).is_some());
        assert_eq!(readers.overdue(Tick(14), true), []);
        assert_eq!(readers.overdue(Tick(15), false), [JobId(1)]);
        readers.deliver(&IDS[1], &Bytes::new(), Tick(20));
        let completed = readers.take_completed();
        assert!(matches!(&completed[..], [(_, Ok(bodies))] if bodies.len() == 2));
    }

    #[test]
    fn a_read_waits_while_data_flows_unless_its_own_requests_fail() {
        let mut readers = waiting();
        assert_eq!(readers.extend_deadlines(Tick(20)), [JobId(1)]);
        assert_eq!(readers.overdue(Tick(19), false), []);

        readers.record_failure(&IDS[0], false);
        assert_eq!(readers.extend_deadlines(Tick(30)), []);
        assert_eq!(readers.overdue(Tick(20), false), [JobId(1)]);
    }

    #[test]
    fn detects_a_retried_read_of_an_unreachable_file() {
        let mut readers = waiting();
        readers.record_failure(&IDS[0], true);
        assert!(
            !readers.is_retry(&IDS, Tick(10)),
            "the first read still waits"
        );
        readers.fail_reads(None, |_| true);
        assert!(readers.is_retry(&IDS, Tick(11)));
        assert!(
            !readers.is_retry(&IDS, Tick(10).after(RETRY_WINDOW)),
            "a later read is not a retry"
        );
        readers.record_failure(&IDS[0], false);
        assert!(!readers.is_retry(&IDS, Tick(11)), "the machine is back");
    }

    #[test]
    fn timed_out_read_becomes_read_ahead_without_a_process() {
        let mut readers = waiting();
        assert_eq!(readers.processes().len(), 1);
        let events = readers.fail_reads(None, |_| true);
        assert_eq!(
            events,
            [PlannerEvent::Reprioritize(JobId(1), Urgency::ReadAhead)]
        );
        assert_eq!(
            (
                readers.processes().len(),
                readers.read_ahead_chunks(),
                readers.take_completed().len()
            ),
            (0, 2, 1)
        );
    }
}
