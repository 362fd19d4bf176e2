//! The table of wanted chunks. The stage of a chunk must agree with `dispatcher`, which has the chunk in a
//! queue, among the retries or among the requests.

use super::class::Class;
use super::messages::JobId;
use crate::Tick;
use larder_core::{ChunkId, NodeId};
use std::collections::HashMap;

/// An empty table with more slots than this frees its memory. A table of a million slots takes well over 100
/// MB.
const KEPT_SLOTS: usize = 4096;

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
    /// A file that contains the chunk: the one that the first job named.
    pub(super) of: NodeId,
    pub(super) size_bytes: u32,
    pub(super) stage: Stage,
    /// The highest class among the jobs that want the chunk and are not paused. `None` exactly while the
    /// chunk is idle.
    pub(super) class: Option<Class>,
    pub(super) failures: u32,
    pub(super) wrong_bodies: u32,
    /// Its request was abandoned for a more urgent chunk. That happens once only.
    pub(super) was_cut_off: bool,
    /// Its next request belongs to a call without a limit on its size.
    pub(super) is_together: bool,
    /// A less urgent chunk has arrived while this one was in flight.
    pub(super) has_waited: bool,
    pub(super) wanted_by: Wants,
}

impl Chunk {
    /// Returns true if `other` is more urgent. Read-ahead is as urgent as reads: its program needs it next.
    pub(super) fn is_less_urgent_than(&self, other: &Chunk) -> bool {
        self.class > other.class.max(Some(Class::READAHEAD))
    }
}

/// The jobs that want a chunk. There is nearly always one, which needs no allocation.
pub(super) enum Wants {
    One(JobId),
    Many(Vec<JobId>),
}

impl Wants {
    pub(super) fn jobs(&self) -> &[JobId] {
        match self {
            Wants::One(job) => std::slice::from_ref(job),
            Wants::Many(jobs) => jobs,
        }
    }

    fn add(&mut self, job: JobId) {
        match self {
            Wants::One(first) => *self = Wants::Many(vec![*first, job]),
            Wants::Many(jobs) => jobs.push(job),
        }
    }

    fn remove(&mut self, job: JobId) {
        let mut rest: Vec<JobId> = self.jobs().iter().copied().filter(|other| *other != job).collect();
        *self = match rest[..] {
            [one] => Wants::One(one),
            _ => {
                rest.shrink_to_fit();
                Wants::Many(rest)
            }
        };
    }
}

/// All wanted chunks. Each keeps its slot until it is removed.
pub(super) struct ChunkSlab {
    slots: Vec<Option<Chunk>>,
    free: Vec<u32>,
    by_id: HashMap<ChunkId, u32>,
}

impl ChunkSlab {
    pub(super) fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), by_id: HashMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the slot of a chunk.
    pub(super) fn slot(&self, id: &ChunkId) -> Option<u32> {
        self.by_id.get(id).copied()
    }

    /// Returns the chunk in `slot`.
    pub(super) fn at(&self, slot: u32) -> &Chunk {
        self.slots[slot as usize].as_ref().expect("queued and in-flight slots are occupied")
    }

    /// Returns the chunk in `slot`, for changes.
    pub(super) fn at_mut(&mut self, slot: u32) -> &mut Chunk {
        self.slots[slot as usize].as_mut().expect("queued and in-flight slots are occupied")
    }

    /// Returns true if `job` wants the chunk in `slot`. Jobs keep the slots of removed chunks, and a slot may
    /// have been reused since.
    pub(super) fn is_wanted(&self, slot: u32, job: JobId) -> bool {
        let chunk = self.slots.get(slot as usize).and_then(Option::as_ref);
        chunk.is_some_and(|chunk| chunk.wanted_by.jobs().contains(&job))
    }

    /// Records that `job` wants the chunk. Returns the chunk's slot, or `None` if the job already wants it.
    pub(super) fn want(&mut self, id: ChunkId, size_bytes: u32, of: NodeId, job: JobId) -> Option<u32> {
        if let Some(slot) = self.slot(&id) {
            let wants = &mut self.at_mut(slot).wanted_by;
            // Jobs are added one after the other, so this job could only be the last one.
            if wants.jobs().last() == Some(&job) {
                return None;
            }
            wants.add(job);
            return Some(slot);
        }
        let chunk = Chunk {
            id,
            of,
            size_bytes,
            stage: Stage::Idle,
            class: None,
            failures: 0,
            wrong_bodies: 0,
            was_cut_off: false,
            is_together: false,
            has_waited: false,
            wanted_by: Wants::One(job),
        };
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("CHUNKS_MAX is below 2^32")
        });
        self.slots[slot as usize] = Some(chunk);
        self.by_id.insert(id, slot);
        Some(slot)
    }

    /// Records that `job` does not want the chunk any more. Returns true if no other job wants it.
    pub(super) fn unwant(&mut self, slot: u32, job: JobId) -> bool {
        let wants = &mut self.at_mut(slot).wanted_by;
        wants.remove(job);
        wants.jobs().is_empty()
    }

    /// Removes the chunk and frees its slot.
    pub(super) fn remove(&mut self, slot: u32) -> Chunk {
        let chunk = self.slots[slot as usize].take().expect("the slot is occupied");
        self.by_id.remove(&chunk.id);
        self.free.push(slot);
        if self.by_id.is_empty() && self.slots.len() > KEPT_SLOTS {
            *self = Self::new();
        }
        chunk
    }
}
