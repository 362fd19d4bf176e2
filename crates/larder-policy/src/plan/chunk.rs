//! The table of wanted chunks. Each chunk's stage must match where `dispatcher` tracks the chunk:
//! in a queue, awaiting a retry, or in a request.

use super::class::Class;
use super::messages::{JobId, TransferRequest};
use crate::Tick;
use larder_core::{ChunkId, NodeId};
use std::collections::HashMap;

/// When the table becomes empty, it frees its memory if it has more slots than this. A million
/// slots take well over 100 MB.
const MAX_RETAINED_SLOTS: usize = 4096;

/// The stage of a chunk in the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Wanted by paused jobs only.
    Idle,
    /// In the queue of its class.
    Queued,
    /// Failed; to be retried at this tick.
    Waiting(Tick),
    /// Requested.
    InFlight,
}

/// A chunk that at least one job wants.
pub(super) struct Chunk {
    pub(super) id: ChunkId,
    /// A file that contains the chunk. It is the file of the first job that wanted the chunk.
    pub(super) file: NodeId,
    pub(super) size_bytes: u32,
    pub(super) stage: Stage,
    /// The highest class among the jobs that want the chunk and are not paused. `None` exactly
    /// while the chunk is idle.
    pub(super) class: Option<Class>,
    pub(super) failures: u32,
    pub(super) hash_mismatches: u32,
    /// Whether a request for this chunk was preempted by a more urgent chunk. A chunk is preempted
    /// at most once.
    pub(super) was_preempted: bool,
    /// Whether the chunk's next request belongs to a call with no size limit.
    pub(super) is_grouped: bool,
    /// Whether the chunk may be requested together with chunks of other files.
    pub(super) may_share_call: bool,
    /// A less urgent chunk has arrived while this one was in flight.
    pub(super) was_overtaken: bool,
    pub(super) wanted_by: JobList,
}

impl Chunk {
    /// Returns true if `other` is more urgent. Read-ahead ranks equal to reads here, because the
    /// application needs that data next.
    pub(super) fn is_less_urgent_than(&self, other: &Chunk) -> bool {
        // A greater class is served later.
        self.class > other.class.max(Some(Class::READ_AHEAD))
    }
}

/// The jobs that want a chunk. There is nearly always one, which needs no allocation.
pub(super) enum JobList {
    One(JobId),
    Many(Vec<JobId>),
}

impl JobList {
    pub(super) fn jobs(&self) -> &[JobId] {
        match self {
            JobList::One(job) => std::slice::from_ref(job),
            JobList::Many(jobs) => jobs,
        }
    }

    fn add(&mut self, job: JobId) {
        match self {
            JobList::One(first) => *self = JobList::Many(vec![*first, job]),
            JobList::Many(jobs) => jobs.push(job),
        }
    }

    fn remove(&mut self, job: JobId) {
        let mut rest: Vec<JobId> = self
            .jobs()
            .iter()
            .copied()
            .filter(|other| *other != job)
            .collect();
        *self = match rest[..] {
            [one] => JobList::One(one),
            _ => {
                rest.shrink_to_fit();
                JobList::Many(rest)
            }
        };
    }
}

/// All wanted chunks. Each keeps its slot until it is removed.
pub(super) struct ChunkSlab {
    slots: Vec<Option<Chunk>>,
    free_slots: Vec<u32>,
    by_id: HashMap<ChunkId, u32>,
}

impl ChunkSlab {
    pub(super) fn new() -> Self {
        Self {
            slots: Vec::new(),
            free_slots: Vec::new(),
            by_id: HashMap::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the slot of a chunk.
    pub(super) fn slot(&self, id: &ChunkId) -> Option<u32> {
        self.by_id.get(id).copied()
    }

    /// Returns the chunk in `slot`.
    pub(super) fn get(&self, slot: u32) -> &Chunk {
        self.slots[slot as usize]
            .as_ref()
            .expect("queued and in-flight slots are occupied")
    }

    /// Returns a mutable reference to the chunk in `slot`.
    pub(super) fn get_mut(&mut self, slot: u32) -> &mut Chunk {
        self.slots[slot as usize]
            .as_mut()
            .expect("queued and in-flight slots are occupied")
    }

    /// Returns true if `job` wants the chunk in `slot`. A job still lists the slots of chunks that
    /// were removed, so the slot may be empty or hold a different chunk by now.
    pub(super) fn is_wanted_by(&self, slot: u32, job: JobId) -> bool {
        let chunk = self.slots.get(slot as usize).and_then(Option::as_ref);
        chunk.is_some_and(|chunk| chunk.wanted_by.jobs().contains(&job))
    }

    /// Records that the job of `request` wants the chunk. Returns the chunk's slot, or `None` if
    /// the job already wants it.
    pub(super) fn add_job(
        &mut self,
        id: ChunkId,
        size_bytes: u32,
        request: &TransferRequest,
    ) -> Option<u32> {
        let TransferRequest {
            job,
            file,
            may_share_call,
            ..
        } = *request;

        if let Some(slot) = self.slot(&id) {
            let jobs = &mut self.get_mut(slot).wanted_by;
            // A job adds all its chunks before the next job does, so if this job is in the list, it
            // is the last entry.
            if jobs.jobs().last() == Some(&job) {
                return None;
            }
            jobs.add(job);
            return Some(slot);
        }

        let chunk = Chunk {
            id,
            file,
            size_bytes,
            stage: Stage::Idle,
            class: None,
            failures: 0,
            hash_mismatches: 0,
            was_preempted: false,
            is_grouped: false,
            may_share_call,
            was_overtaken: false,
            wanted_by: JobList::One(job),
        };

        let slot = match self.free_slots.pop() {
            Some(slot) => slot,
            None => {
                self.slots.push(None);
                u32::try_from(self.slots.len() - 1).expect("MAX_CHUNKS is below 2^32")
            }
        };
        self.slots[slot as usize] = Some(chunk);
        self.by_id.insert(id, slot);
        Some(slot)
    }

    /// Records that `job` does not want the chunk any more. Returns true if no other job wants it.
    pub(super) fn remove_job(&mut self, slot: u32, job: JobId) -> bool {
        let jobs = &mut self.get_mut(slot).wanted_by;
        jobs.remove(job);
        jobs.jobs().is_empty()
    }

    /// Removes the chunk and frees its slot.
    pub(super) fn remove(&mut self, slot: u32) -> Chunk {
        let chunk = self.slots[slot as usize]
            .take()
            .expect("the slot is occupied");
        self.by_id.remove(&chunk.id);
        self.free_slots.push(slot);
        if self.by_id.is_empty() && self.slots.len() > MAX_RETAINED_SLOTS {
            *self = Self::new();
        }
        chunk
    }
}
