//! The reads that wait for chunks, and the chunks that are fetched ahead of them.
//!
//! This is state only: the caller answers the reads that ended, after it has released its lock.

use super::reading_program::{Program, ReadContext};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, Result};
use larder_policy::plan::{JobId, JobOutcome, PlannerEvent, Urgency};
use larder_policy::{Tick, TransferScope};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The time in which a read counts as a repetition of one that gave up. The kernel repeats a failed
/// read-ahead at once.
const REPEATED_WITHIN: Duration = Duration::from_secs(1);

/// Chunks by id.
pub(crate) type Bodies = HashMap<ChunkId, Bytes>;
/// Takes the chunks that a read lacked, or the reason why they did not arrive. Runs without a lock on the
/// thread that received the last chunk, so it must not wait for another chunk.
pub(crate) type ReadCallback = Box<dyn FnOnce(Result<Bodies>) + Send>;

/// The file that is read, and the process that reads it.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) of: NodeId,
    pub(super) context: ReadContext,
    /// The process, if it is known.
    pub(super) program: Option<Arc<Program>>,
}

/// A read that waits.
pub(super) struct WaitingRead {
    /// The time at which it fails if the server stays silent.
    pub(super) deadline: Tick,
    /// The time at which it fails if none of its chunks arrives.
    pub(super) latest: Tick,
    /// Those of its chunks that have arrived.
    pub(super) bodies: Bodies,
    pub(super) answer: ReadCallback,
}

struct Job {
    reader: Reader,
    /// The chunks that have not arrived yet, each once.
    missing: Vec<ChunkId>,
    /// `None` if the chunks are fetched ahead, or if their read gave up.
    waiting: Option<WaitingRead>,
    /// True if the last request for one of the chunks failed because only a machine that is away has it.
    is_away: bool,
    /// The deadline at which the read gave up.
    gave_up_at: Option<Tick>,
}

/// The planner's jobs that belong to readers.
#[derive(Default)]
pub(super) struct Readers {
    jobs: HashMap<JobId, Job>,
    /// The jobs that lack a chunk. Each read is thus found by its own chunks only.
    lacking: HashMap<ChunkId, Vec<JobId>>,
    /// Reads that ended, with their outcome.
    answers: Vec<(ReadCallback, Result<Bodies>)>,
}

impl Readers {
    /// Adds a job for chunks that are missing, at least one.
    pub(super) fn add(
        &mut self,
        job: JobId,
        reader: Reader,
        missing: Vec<ChunkId>,
        waiting: Option<WaitingRead>,
    ) {
        for id in &missing {
            self.lacking.entry(*id).or_default().push(job);
        }
        self.jobs.insert(job, Job { reader, missing, waiting, is_away: false, gave_up_at: None });
    }

    /// Ends a read, which gets its answer with the next [`Readers::take_answers`].
    pub(super) fn answer(&mut self, answer: ReadCallback, outcome: Result<Bodies>) {
        self.answers.push((answer, outcome));
    }

    /// Returns the reads that ended since the last call, with their outcomes.
    pub(super) fn take_answers(&mut self) -> Vec<(ReadCallback, Result<Bodies>)> {
        std::mem::take(&mut self.answers)
    }

    /// Returns the number of chunks that are fetched ahead.
    pub(super) fn ahead(&self) -> usize {
        self.jobs.values().filter(|job| job.waiting.is_none()).map(|job| job.missing.len()).sum()
    }

    /// Hands a chunk to the jobs that lack it. Reads that lack more may wait until `latest` for the next one.
    /// Returns the reader of the chunk; a program that waits for it comes first.
    pub(super) fn arrived(&mut self, id: &ChunkId, body: &Bytes, latest: Tick) -> Option<Reader> {
        let mut found: Option<Reader> = None;
        for job_id in self.lacking.remove(id)? {
            let Some(job) = self.jobs.get_mut(&job_id) else { continue };
            job.missing.retain(|missing| missing != id);
            if found.is_none() || job.waiting.is_some() {
                found = Some(job.reader.clone());
            }
            if let Some(waiting) = &mut job.waiting {
                waiting.bodies.insert(*id, body.clone());
                (waiting.deadline, waiting.latest) = (latest, latest);
            }
            if job.missing.is_empty()
                && let Some(Job { waiting: Some(waiting), .. }) = self.jobs.remove(&job_id)
            {
                self.answers.push((waiting.answer, Ok(waiting.bodies)));
            }
        }
        found
    }

    /// Records that a request for a chunk failed: because only a machine that `is_away` has it, or otherwise.
    pub(super) fn failed(&mut self, id: &ChunkId, is_away: bool) {
        for job in self.lacking.get(id).into_iter().flatten() {
            if let Some(job) = self.jobs.get_mut(job) {
                job.is_away = is_away;
            }
        }
    }

    /// Returns true if a read has just waited until its deadline for one of these chunks, and the machine
    /// that has it is still away.
    pub(super) fn is_repeated(&self, ids: &[ChunkId], now: Tick) -> bool {
        let jobs = ids.iter().filter_map(|id| self.lacking.get(id)).flatten();
        jobs.filter_map(|job| self.jobs.get(job))
            .any(|job| job.is_away && job.gave_up_at.is_some_and(|at| now.since(at) < REPEATED_WITHIN))
    }

    /// Handles the end of a planner job. Returns true if it was a reader's. `cause` is the error of the chunk
    /// whose failure ended it.
    pub(super) fn ended(&mut self, id: JobId, outcome: JobOutcome, cause: Option<&Error>) -> bool {
        let Some(job) = self.remove(id) else { return false };
        if let Some(waiting) = job.waiting {
            let kind = outcome.kind().unwrap_or(ErrorKind::Unavailable);
            let error = match cause {
                Some(cause) if kind != ErrorKind::Unavailable => Error::new(kind, cause.to_string()),
                _ => late(kind, &job.missing),
            };
            self.answers.push((waiting.answer, Err(error)));
        }
        true
    }

    fn remove(&mut self, id: JobId) -> Option<Job> {
        let job = self.jobs.remove(&id)?;
        for chunk in &job.missing {
            if let Some(jobs) = self.lacking.get_mut(chunk) {
                jobs.retain(|other| *other != id);
                if jobs.is_empty() {
                    self.lacking.remove(chunk);
                }
            }
        }
        Some(job)
    }

    /// Returns the earliest deadline of a read.
    pub(super) fn next_deadline(&self) -> Option<Tick> {
        self.jobs.values().filter_map(|job| Some(job.waiting.as_ref()?.deadline)).min()
    }

    /// Returns the reads whose deadline has passed. Those that began while the server was silent get the rest
    /// of the usual time unless it `is_silent` still.
    pub(super) fn overdue(&mut self, now: Tick, is_silent: bool) -> Vec<JobId> {
        let mut overdue = Vec::new();
        for (id, job) in &mut self.jobs {
            let Some(read) = job.waiting.as_mut().filter(|read| read.deadline <= now) else { continue };
            if !is_silent {
                read.deadline = read.latest;
            }
            if read.deadline <= now {
                overdue.push(*id);
            }
        }
        overdue
    }

    /// Answers the reads for which `is_meant` returns true with an error. Their chunks are still fetched, as
    /// if ahead of a later read, also if their programs end now. Returns the events for that.
    pub(super) fn give_up(
        &mut self,
        error: Option<&Error>,
        is_meant: impl Fn(JobId) -> bool,
    ) -> Vec<PlannerEvent> {
        let mut events = Vec::new();
        for (id, job) in self.jobs.iter_mut().filter(|(id, _)| is_meant(**id)) {
            if let Some(waiting) = job.waiting.take() {
                job.reader.program = None;
                job.gave_up_at = error.is_none().then_some(waiting.deadline);
                let error = error.map(|error| Error::new(error.kind(), error.to_string()));
                let error = error.unwrap_or_else(|| late(ErrorKind::Unavailable, &job.missing));
                self.answers.push((waiting.answer, Err(error)));
                events.push(PlannerEvent::Reprioritize(*id, Urgency::Readahead));
            }
        }
        events
    }

    /// Returns true if the process of a reader is known.
    pub(super) fn has_programs(&self) -> bool {
        self.jobs.values().any(|job| job.reader.program.is_some())
    }

    /// Returns the readers whose process is known, each process once.
    pub(super) fn programs(&self) -> Vec<(Arc<Program>, ReadContext)> {
        let mut found: Vec<(Arc<Program>, ReadContext)> = Vec::new();
        for reader in self.jobs.values().map(|job| &job.reader) {
            if let Some(program) = &reader.program
                && found.iter().all(|(other, _)| other.pid != program.pid)
            {
                found.push((program.clone(), reader.context));
            }
        }
        found
    }

    /// Returns the events that cancel the jobs for which `is_meant` returns true.
    pub(super) fn cancel(&self, is_meant: impl Fn(&Reader) -> bool) -> Vec<PlannerEvent> {
        let meant = self.jobs.iter().filter(|(_, job)| is_meant(&job.reader));
        meant.map(|(id, _)| PlannerEvent::Cancel(*id)).collect()
    }

    /// Returns the events that make readers of file `of` wait, and cancel the chunks that are fetched ahead
    /// of them.
    pub(super) fn hold(&self, of: NodeId) -> Vec<PlannerEvent> {
        let own = self.jobs.iter().filter(|(_, job)| job.reader.of == of);
        own.map(|(id, job)| match job.waiting {
            Some(_) => PlannerEvent::Pause(TransferScope::Only(*id)),
            None => PlannerEvent::Cancel(*id),
        })
        .collect()
    }

    /// Returns the events that let readers of file `of` continue.
    pub(super) fn let_go(&self, of: NodeId) -> Vec<PlannerEvent> {
        let own = self.jobs.iter().filter(|(_, job)| job.reader.of == of);
        own.map(|(id, _)| PlannerEvent::Resume(TransferScope::Only(*id))).collect()
    }
}

fn late(kind: ErrorKind, missing: &[ChunkId]) -> Error {
    let first = missing.first().map_or_else(String::new, ToString::to_string);
    Error::new(kind, format!("chunk {first} did not arrive in time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: [ChunkId; 2] = [ChunkId([1; 32]), ChunkId([2; 32])];

    /// Returns a read of both chunks that waits until tick 10.
    fn waiting() -> Readers {
        let program = Some(Arc::new(Program { pid: 7, name: "cat".into(), file: None }));
        let reader = Reader { of: NodeId(2), context: ReadContext::default(), program };
        let deadline = Tick(10);
        let latest = Tick(10);
        let bodies = Bodies::new();
        let waiting = WaitingRead { deadline, latest, bodies, answer: Box::new(|_| {}) };
        let mut readers = Readers::default();
        readers.add(JobId(1), reader, IDS.to_vec(), Some(waiting));
        readers
    }

    #[test]
    fn a_read_waits_on_while_its_chunks_arrive() {
        let mut readers = waiting();
        assert_eq!(readers.overdue(Tick(10), true), [JobId(1)]);
        assert!(readers.arrived(&IDS[0], &Bytes::new(), Tick(15)).is_some());
        assert_eq!(readers.overdue(Tick(14), true), []);
        assert_eq!(readers.overdue(Tick(15), false), [JobId(1)]);
        readers.arrived(&IDS[1], &Bytes::new(), Tick(20));
        let answers = readers.take_answers();
        assert!(matches!(&answers[..], [(_, Ok(bodies))] if bodies.len() == 2));
    }

    #[test]
    fn a_repeated_read_of_an_absent_file_is_known() {
        let mut readers = waiting();
        readers.failed(&IDS[0], true);
        assert!(!readers.is_repeated(&IDS, Tick(10)), "the first read still waits");
        readers.give_up(None, |_| true);
        assert!(readers.is_repeated(&IDS, Tick(11)));
        assert!(!readers.is_repeated(&IDS, Tick(10).after(REPEATED_WITHIN)), "a later read is another one");
        readers.failed(&IDS[0], false);
        assert!(!readers.is_repeated(&IDS, Tick(11)), "the machine is back");
    }

    #[test]
    fn chunks_of_a_late_read_need_no_program() {
        let mut readers = waiting();
        assert_eq!(readers.programs().len(), 1);
        let events = readers.give_up(None, |_| true);
        assert_eq!(events, [PlannerEvent::Reprioritize(JobId(1), Urgency::Readahead)]);
        assert_eq!((readers.programs().len(), readers.ahead(), readers.take_answers().len()), (0, 2, 1));
    }
}
