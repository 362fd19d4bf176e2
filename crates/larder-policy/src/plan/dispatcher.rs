//! The queued chunks, the requests in flight, and whether another one may start. `planner` has the jobs.

use super::chunk::{Chunk, ChunkSlab, Stage};
use super::class::Class;
use super::concurrency_window::{ConcurrencyWindow, IN_FLIGHT_MAX};
use super::messages::{ChunkRequest, JobId, PlannerAction, RequestId};
use super::precedence::Precedence;
use super::queue::Queues;
use super::request_budget::RequestBudget;
use super::server_backoff::{FailedRequest, ServerBackoff};
use crate::{Tick, retry};
use larder_core::NodeId;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// Which requests may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// All of them.
    Open,
    /// Only Readers: transfers are paused, but reads of applications go on.
    Readers,
    /// None: reads are paused, too, or the server cannot be reached.
    Shut,
}

impl Admission {
    fn allows(self, class: Class) -> bool {
        match self {
            Admission::Open => true,
            Admission::Readers => class == Class::READER,
            Admission::Shut => false,
        }
    }
}

/// A request in flight.
pub(super) struct InFlight {
    pub(super) request: RequestId,
    pub(super) slot: u32,
    /// The class that was last reported to the caller.
    reported_class: Class,
    /// The first request of the call that this one belongs to. The requests of a call are adjacent in
    /// `requests`.
    with: RequestId,
    /// The time at which the previous chunk of the same response had arrived.
    since: Option<Tick>,
    /// Its call has no limit on its size.
    is_together: bool,
}

/// The call that was started last. It takes more chunks until a poll starts nothing, or an event comes.
struct OpenBatch {
    with: RequestId,
    class: Class,
    of: NodeId,
    chunks: usize,
    is_together: bool,
}

/// The chunks that jobs want, and the requests for them.
pub(super) struct Dispatcher {
    pub(super) chunks: ChunkSlab,
    queues: Queues,
    /// Failed chunks, by the tick of their retry.
    waits: BTreeSet<(Tick, u32)>,
    /// The requests in flight, in at most [`IN_FLIGHT_MAX`] calls.
    requests: Vec<InFlight>,
    open_batch: Option<OpenBatch>,
    next_request: RequestId,
    window: ConcurrencyWindow,
    budget: RequestBudget,
    precedence: Precedence,
    pub(super) server_backoff: ServerBackoff,
    admission: Admission,
}

impl Dispatcher {
    pub(super) fn new() -> Self {
        Self {
            chunks: ChunkSlab::new(),
            queues: Queues::new(),
            waits: BTreeSet::new(),
            requests: Vec::new(),
            open_batch: None,
            next_request: RequestId(1),
            window: ConcurrencyWindow::new(),
            budget: RequestBudget::new(),
            precedence: Precedence::new(),
            server_backoff: ServerBackoff::new(),
            admission: Admission::Open,
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.waits.len()
    }

    /// Moves a chunk to `class`, unless it is in a higher one.
    pub(super) fn raise_class(
        &mut self,
        slot: u32,
        class: Class,
        now: Tick,
        out: &mut VecDeque<PlannerAction>,
    ) {
        let highest = self.chunks.at(slot).class.map_or(class, |old| old.min(class));
        self.update_class(slot, Some(highest), now, out);
    }

    /// Moves a chunk to another class. `None` makes it idle.
    pub(super) fn update_class(
        &mut self,
        slot: u32,
        class: Option<Class>,
        now: Tick,
        out: &mut VecDeque<PlannerAction>,
    ) {
        let old = std::mem::replace(&mut self.chunks.at_mut(slot).class, class);
        if old == class {
            return;
        }
        // A program must not wait behind a whole file.
        let is_read = class.is_some_and(|class| class <= Class::READAHEAD);
        self.chunks.at_mut(slot).is_together &= class.is_some() && !is_read;
        match (self.chunks.at(slot).stage, class) {
            (Stage::Idle, _) => self.queue(slot, Queues::push_back),
            (Stage::Queued, _) => {
                self.queues.unlink(old.expect("a queued chunk has a class"), slot);
                self.queue(slot, Queues::push_back);
            }
            (Stage::Waiting(until), None) => {
                self.waits.remove(&(until, slot));
                self.chunks.at_mut(slot).stage = Stage::Idle;
            }
            (Stage::Waiting(until), Some(Class::READER)) => {
                self.waits.remove(&(until, slot));
                self.wait(slot, until.min(now.after(retry::URGENT_CEILING)));
            }
            (Stage::Waiting(_), Some(_)) => {}
            // The rest of the file gets ordinary calls, so this happens once.
            (Stage::InFlight, _) if is_read && self.is_in_gathered_call(slot) => {
                self.abandon_call_of(slot, out)
            }
            // If readers left their calls to bulk work, all calls could become bulk work, and the next reader
            // would find none free.
            (Stage::InFlight, Some(class))
                if self.admission.allows(class)
                    && (class == Class::READER || self.bulk_in_flight() < IN_FLIGHT_MAX) => {}
            (Stage::InFlight, Some(class)) if self.admission.allows(class) => self.abandon_call_of(slot, out),
            (Stage::InFlight, _) => self.abandon(slot, out),
        }
    }

    /// Stops adding chunks to the call that was started last.
    pub(super) fn close(&mut self) {
        self.open_batch = None;
    }

    /// Returns true if a request for a chunk of `job` is in flight.
    pub(super) fn is_active(&self, job: JobId) -> bool {
        self.requests.iter().any(|flight| self.chunks.is_wanted(flight.slot, job))
    }

    /// Returns the number of calls in flight.
    pub(super) fn calls_in_flight(&self) -> usize {
        self.requests.chunk_by(|a, b| a.with == b.with).count()
    }

    /// Changes which requests may start, and abandons those in flight that may not run any more.
    pub(super) fn set_admission(&mut self, admission: Admission, out: &mut VecDeque<PlannerAction>) {
        self.admission = admission;
        let class = |slot| self.chunks.at(slot).class.expect("a chunk in flight has a class");
        let stopped: Vec<u32> = self
            .requests
            .iter()
            .map(|flight| flight.slot)
            .filter(|slot| !admission.allows(class(*slot)))
            .collect();
        // In reverse order of start, because each one goes to the front of its queue: this restores their
        // order.
        stopped.into_iter().rev().for_each(|slot| self.abandon(slot, out));
    }

    /// Removes a chunk in any state.
    pub(super) fn remove(&mut self, slot: u32, out: &mut VecDeque<PlannerAction>) -> Chunk {
        let chunk = self.chunks.at(slot);
        match chunk.stage {
            Stage::Idle => {}
            Stage::Queued => self.queues.unlink(chunk.class.expect("a queued chunk has a class"), slot),
            Stage::Waiting(until) => _ = self.waits.remove(&(until, slot)),
            Stage::InFlight => {
                if let Some(flight) = self.remove_request(|flight| flight.slot == slot) {
                    out.push_back(PlannerAction::Abandon(flight.request));
                }
            }
        }
        self.chunks.remove(slot)
    }

    /// Removes and returns the chunk of `request`, which has arrived.
    pub(super) fn arrived(&mut self, request: RequestId, now: Tick) -> Option<Chunk> {
        let calls = self.calls_in_flight();
        let flight = self.remove_request(|flight| flight.request == request)?;
        let chunk = self.chunks.remove(flight.slot);
        let took = flight.since.map(|since| now.since(since));
        self.precedence.arrived(now, chunk.size_bytes, took, calls);
        if let Some(next) = self.requests.iter_mut().find(|next| next.with == flight.with) {
            next.since = Some(now);
        }
        for other in &self.requests {
            let other = self.chunks.at_mut(other.slot);
            other.has_waited |= chunk.is_less_urgent_than(other);
        }
        self.window.arrived(now, chunk.size_bytes, calls);
        self.budget.arrived(now, chunk.size_bytes);
        self.server_backoff.reset();
        Some(chunk)
    }

    /// Removes a request from those in flight. Its chunk stays marked as in flight.
    pub(super) fn remove_request(&mut self, is_it: impl Fn(&InFlight) -> bool) -> Option<InFlight> {
        let index = self.requests.iter().position(is_it)?;
        Some(self.requests.remove(index))
    }

    /// Schedules the retry of a chunk that failed and whose request was removed. After a wrong body the wait
    /// stays short: the server responds, so a longer wait would not relieve it.
    pub(super) fn try_again(&mut self, slot: u32, now: Tick, jitter: u32, is_wrong: bool) {
        let chunk = self.chunks.at_mut(slot);
        chunk.failures = chunk.failures.saturating_add(1);
        let ceiling = match chunk.class {
            _ if is_wrong => retry::BASE,
            Some(Class::READER) => retry::URGENT_CEILING,
            _ => retry::CEILING,
        };
        let until = now.after(retry::delay(chunk.failures, ceiling, jitter));
        self.wait(slot, until);
    }

    /// Records a server failure; `wait` is the Retry-After of the server. The window shrinks once for all
    /// requests that were in flight together.
    pub(super) fn server_failed(&mut self, id: RequestId, now: Tick, wait: Option<Duration>, jitter: u32) {
        let failed = FailedRequest { id, next: self.next_request, retry_after: wait };
        if self.server_backoff.record_failure(failed, now, jitter) {
            self.window.shrink(now);
        }
    }

    /// Moves the chunks whose retry is due at `now` to the front of their class.
    pub(super) fn queue_due(&mut self, now: Tick) {
        if self.waits.first().is_none_or(|(until, _)| *until > now) {
            return;
        }
        let later = self.waits.split_off(&(Tick(now.0.saturating_add(1)), 0));
        let due = std::mem::replace(&mut self.waits, later);
        due.into_iter().rev().for_each(|(_, slot)| self.queue(slot, Queues::push_front));
    }

    /// Abandons the less urgent chunks that would delay the next one, unless that may not start anyway.
    pub(super) fn abandon_less_urgent(&mut self, now: Tick, out: &mut VecDeque<PlannerAction>) {
        let Some((class, slot)) = self.queues.first() else { return };
        if !self.admission.allows(class) || self.server_backoff.resumes_at(class) > now {
            return;
        }
        let cut_off = self.precedence.cut_off(self.chunks.at(slot), self.in_flight());
        // In reverse order of start, as in `set_admission`.
        for id in cut_off.iter().rev() {
            if let Some(slot) = self.chunks.slot(id) {
                self.chunks.at_mut(slot).was_cut_off = true;
                self.abandon(slot, out);
            }
        }
    }

    /// Returns the next request, if one may start.
    pub(super) fn start(&mut self, now: Tick, batch: usize) -> Option<ChunkRequest> {
        let open_batch = self.open_batch.take();
        let (class, slot) = self.queues.first()?;
        let of = self.chunks.at(slot).of;
        // A single chunk can make its call fail. Requested alone, the others arrive.
        let is_alone = self.chunks.at(slot).wrong_bodies > 0;
        let is_together = self.chunks.at(slot).is_together;
        let goes_with =
            |call: &OpenBatch| (call.class, call.of, call.is_together) == (class, of, is_together);
        let begun =
            open_batch.filter(|call| !is_alone && goes_with(call) && (is_together || call.chunks < batch));
        let may_start = match begun {
            Some(_) if is_together => !self.has_to_wait(slot),
            Some(_) => self.budget.extends_a_call(self.bytes_before(class)) && !self.has_to_wait(slot),
            None => self.opens_at(class, slot)? <= now,
        };
        if !may_start {
            return None;
        }
        if self.requests.is_empty() {
            self.budget.begin(now);
            self.precedence.begin(now);
        }
        let id = self.next_request;
        self.next_request = RequestId(id.0 + 1);
        let mut call = begun.unwrap_or(OpenBatch { with: id, class, of, chunks: 0, is_together });
        call.chunks += 1;
        let with = call.with;
        self.open_batch = Some(call).filter(|_| !is_alone);
        self.queues.unlink(class, slot);
        let chunk = self.chunks.at_mut(slot);
        chunk.stage = Stage::InFlight;
        chunk.has_waited = false;
        chunk.is_together = false;
        self.requests.push(InFlight {
            request: id,
            slot,
            reported_class: class,
            with,
            since: None,
            is_together,
        });
        Some(ChunkRequest { id, chunk: chunk.id, urgency: class.urgency(), of, with, is_together })
    }

    /// Returns a request whose class has changed since it was last reported to the caller.
    pub(super) fn unreported(&self) -> Option<(usize, Class)> {
        self.requests.iter().enumerate().find_map(|(index, flight)| {
            self.chunks
                .at(flight.slot)
                .class
                .filter(|class| *class != flight.reported_class)
                .map(|class| (index, class))
        })
    }

    /// Reports such a request to the caller.
    pub(super) fn report_class(&mut self) -> Option<PlannerAction> {
        let (index, class) = self.unreported()?;
        self.requests[index].reported_class = class;
        Some(PlannerAction::Reprioritize(self.requests[index].request, class.urgency()))
    }

    /// Returns when a request may start if no event comes first.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        let queued = self.queues.first().and_then(|(class, slot)| self.opens_at(class, slot));
        let retried =
            self.waits.first().map(|(until, _)| *until).filter(|_| self.admission != Admission::Shut);
        [queued, retried].into_iter().flatten().min()
    }

    /// Returns when a call for the first queued chunk may start; `None` if only an event can allow it. The
    /// same condition holds up this chunk, which is in `slot`, and those after it.
    fn opens_at(&self, class: Class, slot: u32) -> Option<Tick> {
        let in_flight = self.calls_in_flight();
        let bulk = self.bulk_in_flight();
        let has_free_call = if class == Class::READER {
            in_flight < self.window.size() || (in_flight == bulk && in_flight < IN_FLIGHT_MAX)
        } else {
            in_flight < self.window.size()
                && bulk + 1 < self.window.size()
                && self.budget.allows_a_call(self.bytes_before(class))
                && !self.has_to_wait(slot)
        };
        (has_free_call && self.admission.allows(class)).then(|| self.server_backoff.resumes_at(class))
    }

    /// Returns the bytes in flight that are at least as urgent as `class`. Readers wait for no others.
    fn bytes_before(&self, class: Class) -> u64 {
        if class == Class::READER {
            return 0;
        }
        let before = self.in_flight().filter(|chunk| chunk.class.is_some_and(|other| other <= class));
        before.map(|chunk| u64::from(chunk.size_bytes)).sum()
    }

    /// Returns true if a chunk would delay more urgent ones.
    fn has_to_wait(&self, slot: u32) -> bool {
        self.precedence.has_to_wait(self.chunks.at(slot), self.in_flight())
    }

    /// Returns the chunks in flight, in the order in which they were requested.
    fn in_flight(&self) -> impl Iterator<Item = &Chunk> {
        self.requests.iter().map(|flight| self.chunks.at(flight.slot))
    }

    /// Returns the number of calls in flight with at least one chunk that no application waits for.
    fn bulk_in_flight(&self) -> usize {
        let is_bulk = |flight: &InFlight| self.chunks.at(flight.slot).class != Some(Class::READER);
        self.requests.chunk_by(|a, b| a.with == b.with).filter(|call| call.iter().any(is_bulk)).count()
    }

    fn is_in_gathered_call(&self, slot: u32) -> bool {
        self.requests.iter().any(|flight| flight.slot == slot && flight.is_together)
    }

    /// Abandons the call of the chunk in `slot`, with all its chunks.
    fn abandon_call_of(&mut self, slot: u32, out: &mut VecDeque<PlannerAction>) {
        let with = self.requests.iter().find(|flight| flight.slot == slot).map(|flight| flight.with);
        let together = self.requests.iter().filter(|flight| Some(flight.with) == with);
        let slots: Vec<u32> = together.map(|flight| flight.slot).collect();
        slots.into_iter().rev().for_each(|slot| self.abandon(slot, out));
    }

    /// Puts the chunk of a request back at the front of its queue.
    pub(super) fn put_back(&mut self, request: RequestId) {
        if let Some(flight) = self.remove_request(|flight| flight.request == request) {
            self.queue(flight.slot, Queues::push_front);
        }
    }

    fn abandon(&mut self, slot: u32, out: &mut VecDeque<PlannerAction>) {
        if let Some(flight) = self.remove_request(|flight| flight.slot == slot) {
            out.push_back(PlannerAction::Abandon(flight.request));
        }
        self.queue(slot, Queues::push_front);
    }

    /// Queues a chunk that is in no queue, or makes it idle if it has no class.
    fn queue(&mut self, slot: u32, push: impl Fn(&mut Queues, Class, u32)) {
        let chunk = self.chunks.at_mut(slot);
        match chunk.class {
            None => chunk.stage = Stage::Idle,
            Some(class) => {
                chunk.stage = Stage::Queued;
                push(&mut self.queues, class, slot);
            }
        }
    }

    fn wait(&mut self, slot: u32, until: Tick) {
        self.chunks.at_mut(slot).stage = Stage::Waiting(until);
        self.waits.insert((until, slot));
    }
}
