//! Tracks queued chunks and in-flight requests, and decides when another request may start. Jobs
//! are tracked in `planner`.
//!
//! A *request* is for one chunk, and a *call* is a batch of requests that are sent together. *Bulk*
//! work is every chunk that no application is blocked on. A *slot* is a chunk's index in the slab.

use super::MAX_SHARED_CALL_CHUNKS;
use super::chunk::{Chunk, ChunkSlab, Stage};
use super::class::Class;
use super::concurrency_window::{ConcurrencyWindow, MAX_IN_FLIGHT};
use super::messages::{ChunkRequest, JobId, PlannerAction, RequestId};
use super::preemption::Preemption;
use super::queue::Queues;
use super::request_budget::RequestBudget;
use super::server_backoff::{FailedRequest, ServerBackoff};
use super::starvation::Starvation;
use crate::{Tick, retry};
use larder_core::{NodeId, chunker};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// After this many failures, a chunk no longer shares calls. A chunk that the server cannot read
/// cuts its response short every time, and must not hold up the other files.
const MAX_SHARED_FAILURES: u32 = 2;

/// Which requests may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// All requests may start.
    Open,
    /// Only Reader requests may start: transfers are paused, but application reads continue.
    ReadersOnly,
    /// No requests may start: the server is unreachable, or must not be contacted.
    Closed,
}

impl Admission {
    fn allows(self, class: Class) -> bool {
        match self {
            Admission::Open => true,
            Admission::ReadersOnly => class == Class::READER,
            Admission::Closed => false,
        }
    }
}

/// A request in flight.
pub(super) struct InFlight {
    pub(super) request: RequestId,
    pub(super) slot: u32,
    /// The class that was last reported to the caller.
    reported_class: Class,
    /// The first request of the call that this one belongs to. The requests of a call are adjacent
    /// in `requests`.
    call_id: RequestId,
    /// When the previous chunk of the same response arrived.
    previous_arrival_at: Option<Tick>,
    /// Whether the request belongs to a call with no size limit.
    is_grouped: bool,
}

/// The most recently started call. It accepts more chunks until a poll starts nothing or an event
/// arrives.
struct OpenCall {
    call_id: RequestId,
    class: Class,
    kind: CallKind,
    chunks: usize,
    bytes: usize,
}

/// Which chunks a call may contain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    /// A single chunk. One bad chunk can fail a whole call, so requesting it alone lets the others
    /// through.
    Alone,
    /// A limited number of chunks of one file.
    File(NodeId),
    /// Any number of chunks of one file.
    Grouped(NodeId),
    /// Chunks of several files.
    Shared,
}

impl CallKind {
    fn of(chunk: &Chunk) -> Self {
        if chunk.hash_mismatches > 0 {
            CallKind::Alone
        } else if chunk.is_grouped {
            CallKind::Grouped(chunk.file)
        } else if chunk.may_share_call && chunk.failures < MAX_SHARED_FAILURES {
            CallKind::Shared
        } else {
            CallKind::File(chunk.file)
        }
    }

    fn max_chunks(self, batch_size: usize) -> usize {
        match self {
            CallKind::Alone => 1,
            CallKind::File(_) => batch_size,
            CallKind::Grouped(_) => usize::MAX,
            CallKind::Shared => MAX_SHARED_CALL_CHUNKS,
        }
    }
}

/// The chunks that jobs want, and the requests for them.
pub(super) struct Dispatcher {
    pub(super) chunks: ChunkSlab,
    queues: Queues,
    /// Failed chunks, by the tick of their retry.
    retries: BTreeSet<(Tick, u32)>,
    /// The requests in flight, in at most [`MAX_IN_FLIGHT`] calls.
    requests: Vec<InFlight>,
    open_call: Option<OpenCall>,
    next_request: RequestId,
    window: ConcurrencyWindow,
    budget: RequestBudget,
    preemption: Preemption,
    starvation: Starvation,
    pub(super) server_backoff: ServerBackoff,
    admission: Admission,
}

impl Dispatcher {
    pub(super) fn new() -> Self {
        Self {
            chunks: ChunkSlab::new(),
            queues: Queues::new(),
            retries: BTreeSet::new(),
            requests: Vec::new(),
            open_call: None,
            next_request: RequestId(1),
            window: ConcurrencyWindow::new(),
            budget: RequestBudget::new(),
            preemption: Preemption::new(),
            starvation: Starvation::new(),
            server_backoff: ServerBackoff::new(),
            admission: Admission::Open,
        }
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.retries.len()
    }

    /// Moves a chunk to `class`, unless it is already in a more urgent class.
    pub(super) fn raise_class(
        &mut self,
        slot: u32,
        class: Class,
        now: Tick,
        out: &mut VecDeque<PlannerAction>,
    ) {
        let most_urgent = match self.chunks.get(slot).class {
            Some(old) => old.min(class),
            None => class,
        };
        self.update_class(slot, Some(most_urgent), now, out);
    }

    /// Moves a chunk to another class. `None` makes it idle.
    pub(super) fn update_class(
        &mut self,
        slot: u32,
        class: Option<Class>,
        now: Tick,
        out: &mut VecDeque<PlannerAction>,
    ) {
        let old = std::mem::replace(&mut self.chunks.get_mut(slot).class, class);
        if old == class {
            return;
        }

        // A chunk that an application reads is taken out of its group, so that the application does
        // not have to wait for a whole file.
        let is_read = class.is_some_and(|class| class <= Class::READ_AHEAD);
        if class.is_none() || is_read {
            self.chunks.get_mut(slot).is_grouped = false;
        }

        match (self.chunks.get(slot).stage, class) {
            (Stage::Idle, _) => self.queue(slot, Queues::push_back),
            (Stage::Queued, _) => {
                self.queues
                    .unlink(old.expect("a queued chunk has a class"), slot);
                self.queue(slot, Queues::push_back);
            }
            (Stage::Waiting(due_at), None) => {
                self.retries.remove(&(due_at, slot));
                self.chunks.get_mut(slot).stage = Stage::Idle;
            }
            (Stage::Waiting(due_at), Some(Class::READER)) => {
                self.retries.remove(&(due_at, slot));
                self.retry_at(slot, due_at.min(now.after(retry::MAX_URGENT_DELAY)));
            }
            (Stage::Waiting(_), Some(_)) => {}
            // Abandon the grouped call. The rest of the file is then fetched with ordinary calls,
            // so this happens only once.
            (Stage::InFlight, _) if is_read && self.is_in_grouped_call(slot) => {
                self.abandon_call_of(slot, out)
            }
            (Stage::InFlight, Some(class)) if self.admission.allows(class) => {
                // If this change leaves every possible call busy with bulk work, free one call so
                // that the next reader is not blocked.
                if class != Class::READER && self.bulk_in_flight() >= MAX_IN_FLIGHT {
                    self.abandon_call_of(slot, out);
                }
            }
            // The chunk has become idle, or its new class may not run.
            (Stage::InFlight, _) => self.abandon(slot, out),
        }
    }

    /// Stops adding chunks to the call that was started last.
    pub(super) fn close_call(&mut self) {
        self.open_call = None;
    }

    /// Returns true if a request for a chunk of `job` is in flight.
    pub(super) fn is_active(&self, job: JobId) -> bool {
        self.requests
            .iter()
            .any(|flight| self.chunks.is_wanted_by(flight.slot, job))
    }

    /// Returns the number of calls in flight.
    pub(super) fn calls_in_flight(&self) -> usize {
        self.requests
            .chunk_by(|a, b| a.call_id == b.call_id)
            .count()
    }

    /// Changes which requests may start, and abandons those in flight that may not run any more.
    pub(super) fn set_admission(
        &mut self,
        admission: Admission,
        out: &mut VecDeque<PlannerAction>,
    ) {
        self.admission = admission;

        let mut stopped = Vec::new();
        for flight in &self.requests {
            let class = self.chunks.get(flight.slot).class;
            if !admission.allows(class.expect("a chunk in flight has a class")) {
                stopped.push(flight.slot);
            }
        }

        // Each chunk goes to the front of its queue, so iterating in reverse restores the original
        // order.
        for slot in stopped.into_iter().rev() {
            self.abandon(slot, out);
        }
    }

    /// Removes a chunk in any state.
    pub(super) fn remove(&mut self, slot: u32, out: &mut VecDeque<PlannerAction>) -> Chunk {
        let chunk = self.chunks.get(slot);
        match chunk.stage {
            Stage::Idle => {}
            Stage::Queued => self
                .queues
                .unlink(chunk.class.expect("a queued chunk has a class"), slot),
            Stage::Waiting(due_at) => _ = self.retries.remove(&(due_at, slot)),
            Stage::InFlight => {
                if let Some(flight) = self.remove_request(|flight| flight.slot == slot) {
                    out.push_back(PlannerAction::Abandon(flight.request));
                }
            }
        }
        self.chunks.remove(slot)
    }

    /// Removes and returns the chunk of `request`, which has arrived.
    pub(super) fn record_arrival(&mut self, request: RequestId, now: Tick) -> Option<Chunk> {
        let calls = self.calls_in_flight();
        let flight = self.remove_request(|flight| flight.request == request)?;
        let chunk = self.chunks.remove(flight.slot);
        let elapsed = flight.previous_arrival_at.map(|since| now.since(since));
        self.preemption
            .record_arrival(now, chunk.size_bytes, elapsed, calls);
        if let Some(next) = self
            .requests
            .iter_mut()
            .find(|next| next.call_id == flight.call_id)
        {
            next.previous_arrival_at = Some(now);
        }
        for other in &self.requests {
            let other = self.chunks.get_mut(other.slot);
            other.was_overtaken |= chunk.is_less_urgent_than(other);
        }
        self.window.record_arrival(now, chunk.size_bytes, calls);
        self.budget.record_arrival(now, chunk.size_bytes);
        self.server_backoff.reset();
        Some(chunk)
    }

    /// Removes a request from those in flight. Its chunk stays marked as in flight.
    pub(super) fn remove_request(
        &mut self,
        predicate: impl Fn(&InFlight) -> bool,
    ) -> Option<InFlight> {
        let index = self.requests.iter().position(predicate)?;
        Some(self.requests.remove(index))
    }

    /// Schedules a retry for a failed chunk whose request has been removed. The delay stays short
    /// after a hash mismatch, because the server is responding and does not need relief.
    pub(super) fn schedule_retry(
        &mut self,
        slot: u32,
        now: Tick,
        jitter: u32,
        is_hash_mismatch: bool,
    ) {
        let chunk = self.chunks.get_mut(slot);
        chunk.failures = chunk.failures.saturating_add(1);
        let ceiling = match chunk.class {
            _ if is_hash_mismatch => retry::BASE_DELAY,
            Some(Class::READER) => retry::MAX_URGENT_DELAY,
            _ => retry::MAX_DELAY,
        };
        let due_at = now.after(retry::delay(chunk.failures, ceiling, jitter));
        self.retry_at(slot, due_at);
    }

    /// Records a server failure, along with the server's `Retry-After` delay, if any. The window
    /// shrinks only once for all requests that were in flight together.
    pub(super) fn record_server_failure(
        &mut self,
        id: RequestId,
        now: Tick,
        retry_after: Option<Duration>,
        jitter: u32,
    ) {
        let failed = FailedRequest {
            id,
            next_id: self.next_request,
            retry_after,
        };
        let is_new_failure = self.server_backoff.record_failure(failed, now, jitter);
        if is_new_failure {
            self.window.shrink(now);
        }
    }

    /// Moves the chunks whose retry is due at `now` to the front of their class.
    pub(super) fn queue_due_retries(&mut self, now: Tick) {
        if self.retries.first().is_none_or(|(due_at, _)| *due_at > now) {
            return;
        }
        let next_tick = Tick(now.0.saturating_add(1));
        let later = self.retries.split_off(&(next_tick, u32::MIN));
        let due = std::mem::replace(&mut self.retries, later);
        for (_, slot) in due.into_iter().rev() {
            self.queue(slot, Queues::push_front);
        }
    }

    /// Abandons the less urgent chunks in flight that would delay the first queued chunk. Does
    /// nothing if that chunk may not start yet anyway.
    pub(super) fn preempt_less_urgent(&mut self, now: Tick, out: &mut VecDeque<PlannerAction>) {
        let Some((class, slot)) = self.queues.first() else {
            return;
        };
        if !self.admission.allows(class) || self.server_backoff.resumes_at(class) > now {
            return;
        }
        let preempted = self
            .preemption
            .chunks_to_preempt(self.chunks.get(slot), self.in_flight());
        // Abandon the latest request first, so that the queue keeps the original order, as in
        // `set_admission`.
        for id in preempted.iter().rev() {
            if let Some(slot) = self.chunks.slot(id) {
                self.chunks.get_mut(slot).was_preempted = true;
                self.abandon(slot, out);
            }
        }
    }

    /// Returns the next request, if one may start.
    pub(super) fn start(&mut self, now: Tick, batch_size: usize) -> Option<ChunkRequest> {
        let last_call = self.open_call.take();
        let first = self.queues.first()?;

        // Readers and the call that is being filled go ahead of an overdue chunk.
        let joins_call = last_call
            .as_ref()
            .is_some_and(|call| self.can_join(call, first, batch_size));
        let overdue = if joins_call || first.0 == Class::READER {
            None
        } else {
            self.overdue(now)
        };
        let (class, slot) = overdue.unwrap_or(first);
        let Chunk {
            file,
            size_bytes,
            is_grouped,
            ..
        } = *self.chunks.get(slot);

        let kind = CallKind::of(self.chunks.get(slot));
        let open_call = if joins_call { last_call } else { None };

        let may_start = match &open_call {
            Some(_) if is_grouped => !self.must_wait(slot),
            // A shared call may always grow to the size of an average chunk, because it then delays
            // other work no more than a single chunk would.
            Some(call)
                if kind == CallKind::Shared
                    && call.bytes + size_bytes as usize <= chunker::AVG_BYTES =>
            {
                true
            }
            Some(_) => {
                self.budget.can_extend_call(self.bytes_ahead_of(class)) && !self.must_wait(slot)
            }
            None => overdue.is_some() || self.earliest_start(class, slot)? <= now,
        };
        if !may_start {
            return None;
        }

        if self.requests.is_empty() {
            self.budget.begin(now);
            self.preemption.begin(now);
        }

        let id = self.next_request;
        self.next_request = RequestId(id.0 + 1);
        let mut call = open_call.unwrap_or(OpenCall {
            call_id: id,
            class,
            kind,
            chunks: 0,
            bytes: 0,
        });
        call.chunks += 1;
        call.bytes += size_bytes as usize;
        let call_id = call.call_id;
        self.open_call = Some(call);

        self.queues.unlink(class, slot);
        let chunk = self.chunks.get_mut(slot);
        chunk.stage = Stage::InFlight;
        chunk.was_overtaken = false;
        // Grouping applies only to the first attempt.
        chunk.is_grouped = false;
        self.requests.push(InFlight {
            request: id,
            slot,
            reported_class: class,
            call_id,
            previous_arrival_at: None,
            is_grouped,
        });

        self.starvation
            .record_start(class, size_bytes, &self.queues, |classes| {
                self.requests
                    .iter()
                    .any(|flight| classes.contains(&flight.reported_class))
            });
        Some(ChunkRequest {
            id,
            chunk: chunk.id,
            urgency: class.urgency(),
            file,
            call_id,
            is_grouped,
        })
    }

    /// Returns true if a queued chunk is of the same kind as `call`, and the call is not full.
    fn can_join(&self, call: &OpenCall, (class, slot): (Class, u32), batch_size: usize) -> bool {
        let kind = CallKind::of(self.chunks.get(slot));
        let max_shared_bytes = chunker::AVG_BYTES.max(self.budget.max_shared_call_bytes() as usize);
        let is_full = call.chunks >= kind.max_chunks(batch_size)
            || (kind == CallKind::Shared && call.bytes >= max_shared_bytes);
        (call.class, call.kind) == (class, kind) && !is_full
    }

    /// Returns a chunk that may start out of turn now. The budget does not apply to that chunk,
    /// because the more urgent work never leaves any of it.
    fn overdue(&self, now: Tick) -> Option<(Class, u32)> {
        let (class, slot) = self.starvation.overdue(&self.queues)?;
        let may_start = self.has_free_bulk_call()
            && self.admission.allows(class)
            && self.server_backoff.resumes_at(class) <= now;
        may_start.then_some((class, slot))
    }

    /// Returns true if a bulk call would leave one call of the window free for readers.
    fn has_free_bulk_call(&self) -> bool {
        let size = self.window.size();
        self.calls_in_flight() < size && self.bulk_in_flight() + 1 < size
    }

    /// Returns the index and new class of a request whose class changed since it was last reported.
    pub(super) fn unreported_class_change(&self) -> Option<(usize, Class)> {
        for (index, flight) in self.requests.iter().enumerate() {
            if let Some(class) = self.chunks.get(flight.slot).class
                && class != flight.reported_class
            {
                return Some((index, class));
            }
        }
        None
    }

    /// Returns the action that reports the next unreported class change.
    pub(super) fn report_class(&mut self) -> Option<PlannerAction> {
        let (index, class) = self.unreported_class_change()?;
        self.requests[index].reported_class = class;
        Some(PlannerAction::Reprioritize(
            self.requests[index].request,
            class.urgency(),
        ))
    }

    /// Returns when a request may start if no event comes first.
    pub(super) fn wake_at(&self) -> Option<Tick> {
        let queued = self
            .queues
            .first()
            .and_then(|(class, slot)| self.earliest_start(class, slot));
        if self.admission == Admission::Closed {
            return queued;
        }
        let retried = self.retries.first().map(|(due_at, _)| *due_at);
        [queued, retried].into_iter().flatten().min()
    }

    /// Returns when a call for the first queued chunk, which is in `slot`, may start, or `None` if
    /// only an event can unblock it. Whatever blocks this chunk also blocks those queued behind it.
    fn earliest_start(&self, class: Class, slot: u32) -> Option<Tick> {
        let has_free_call = if class == Class::READER {
            let in_flight = self.calls_in_flight();
            let is_first_reader = in_flight == self.bulk_in_flight();
            in_flight < self.window.size() || (is_first_reader && in_flight < MAX_IN_FLIGHT)
        } else {
            self.has_free_bulk_call()
                && self.budget.can_start_call(self.bytes_ahead_of(class))
                && !self.must_wait(slot)
        };
        if !has_free_call || !self.admission.allows(class) {
            return None;
        }
        Some(self.server_backoff.resumes_at(class))
    }

    /// Returns the bytes in flight that are at least as urgent as `class`. Always 0 for Readers,
    /// which never wait for other chunks.
    fn bytes_ahead_of(&self, class: Class) -> u64 {
        if class == Class::READER {
            return 0;
        }
        let ahead = self
            .in_flight()
            .filter(|chunk| chunk.class.is_some_and(|other| other <= class));
        ahead.map(|chunk| u64::from(chunk.size_bytes)).sum()
    }

    /// Returns true if a chunk would delay more urgent ones.
    fn must_wait(&self, slot: u32) -> bool {
        self.preemption
            .must_wait(self.chunks.get(slot), self.in_flight())
    }

    /// Returns the chunks in flight, in the order in which they were requested.
    pub(super) fn in_flight(&self) -> impl Iterator<Item = &Chunk> {
        self.requests
            .iter()
            .map(|flight| self.chunks.get(flight.slot))
    }

    /// Returns the number of calls in flight with at least one chunk that no application waits for.
    fn bulk_in_flight(&self) -> usize {
        let is_bulk = |flight: &InFlight| self.chunks.get(flight.slot).class != Some(Class::READER);
        self.requests
            .chunk_by(|a, b| a.call_id == b.call_id)
            .filter(|call| call.iter().any(is_bulk))
            .count()
    }

    fn is_in_grouped_call(&self, slot: u32) -> bool {
        self.requests
            .iter()
            .any(|flight| flight.slot == slot && flight.is_grouped)
    }

    /// Abandons the call of the chunk in `slot`, with all its chunks.
    fn abandon_call_of(&mut self, slot: u32, out: &mut VecDeque<PlannerAction>) {
        let call_id = self
            .requests
            .iter()
            .find(|flight| flight.slot == slot)
            .map(|flight| flight.call_id);
        let call_requests = self
            .requests
            .iter()
            .filter(|flight| Some(flight.call_id) == call_id);
        let slots: Vec<u32> = call_requests.map(|flight| flight.slot).collect();
        for slot in slots.into_iter().rev() {
            self.abandon(slot, out);
        }
    }

    /// Puts the chunk of a request back at the front of its queue. It no longer shares calls.
    pub(super) fn requeue(&mut self, request: RequestId) {
        if let Some(flight) = self.remove_request(|flight| flight.request == request) {
            self.chunks.get_mut(flight.slot).may_share_call = false;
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
        let chunk = self.chunks.get_mut(slot);
        match chunk.class {
            None => chunk.stage = Stage::Idle,
            Some(class) => {
                chunk.stage = Stage::Queued;
                push(&mut self.queues, class, slot);
            }
        }
    }

    fn retry_at(&mut self, slot: u32, due_at: Tick) {
        self.chunks.get_mut(slot).stage = Stage::Waiting(due_at);
        self.retries.insert((due_at, slot));
    }
}
