//! A job: its remaining chunks, and its timeouts.

use super::class::Class;
use super::messages::PlannerSettings;
use crate::speed::Speed;
use crate::{Amount, Tick, TransferProgress, TransferState};
use std::time::Duration;

/// An active job.
pub(super) struct Job {
    pub(super) class: Class,
    pub(super) is_paused: bool,
    /// The slots of the job's chunks, including the slots of chunks that have already arrived.
    pub(super) slots: Vec<u32>,
    pub(super) done: Amount,
    pub(super) total: Amount,
    pub(super) deadline: Option<Tick>,
    pub(super) ttl: Option<Duration>,
    pub(super) last_progress_at: Tick,
    /// The tick under which the job is registered in the planner's timers.
    pub(super) timer: Option<Tick>,
    pub(super) speed: Speed,
}

impl Job {
    /// Returns the class in which the job's chunks are served; `None` while it is paused.
    pub(super) fn effective_class(&self) -> Option<Class> {
        if self.is_paused && !self.ignores_pauses() {
            return None;
        }
        Some(self.class)
    }

    pub(super) fn ignores_pauses(&self) -> bool {
        self.class == Class::READER
    }

    /// Gives a Reader job the default deadline if it has none, so that no application waits
    /// forever.
    pub(super) fn apply_reader_deadline(&mut self, now: Tick, settings: &PlannerSettings) {
        if self.class == Class::READER {
            self.deadline
                .get_or_insert(now.after(settings.reader_timeout));
        }
    }

    /// Returns when the job will time out or expire if it makes no further progress.
    pub(super) fn times_out_at(&self) -> Option<Tick> {
        let expires = self.ttl.map(|ttl| self.last_progress_at.after(ttl));
        [self.deadline, expires].into_iter().flatten().min()
    }

    pub(super) fn is_done(&self) -> bool {
        self.done.chunks == self.total.chunks
    }

    /// Counts a chunk that has arrived.
    pub(super) fn record_arrival(&mut self, now: Tick, size_bytes: u32) {
        self.done = self.done.plus(Amount {
            bytes: u64::from(size_bytes),
            chunks: 1,
        });
        self.last_progress_at = now;
        self.speed.record(now, u64::from(size_bytes));
    }

    pub(super) fn progress(&self, state: TransferState, now: Tick) -> TransferProgress {
        let speed_bytes_per_s = self.speed.bytes_per_s(now);
        TransferProgress {
            state,
            done: self.done,
            total: self.total,
            speed_bytes_per_s,
        }
    }
}
