//! Carries out the calls that the planner starts: verifies each chunk, answers the reads that wait for it,
//! and stores it. Chunks that follow one another quickly are stored together, because that takes less time.

use super::scheduler::Call;
use super::{FetchReason, FetchState};
use crate::components::jitter;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, NodeId};
use larder_policy::Tick;
use larder_policy::plan::{PlannerEvent, RequestFailure, RequestId};
use larder_store::Lease;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Chunks that wait for the next one are stored once they have this many bytes together. With 256 KiB at a
/// time, the kernel takes 0.08 s more for each GiB.
const TOGETHER_BYTES: usize = 1 << 20;
/// The longest time between two chunks that follow one another quickly. Over a slower connection, storing
/// takes little of the time, and the planner has to learn when each chunk arrives.
const QUICK: Duration = Duration::from_millis(50);
/// The number of such chunks in a row before any of them waits. Until then, each is stored at once.
const QUICK_MIN: u32 = 16;

/// Chunks of a call that were passed to their readers, but are not stored yet.
#[derive(Default)]
struct UnstoredChunks {
    requests: Vec<RequestId>,
    chunks: Vec<(ChunkId, Bytes)>,
}

impl UnstoredChunks {
    fn bytes(&self) -> usize {
        self.chunks.iter().map(|(_, body)| body.len()).sum()
    }
}

impl FetchState {
    /// Requests the chunks of a call, and handles each as it arrives. The call goes on only when a chunk is
    /// stored or waits for the next ones, so each call holds at most [`TOGETHER_BYTES`] and one more chunk
    /// that are not stored yet.
    pub(super) fn run_call(&self, call: &Call) {
        let _span = tracing::debug_span!("fetch", node = %call.of, chunks = call.parts.len()).entered();
        let lease = self.source.is_stored(call.of).then(|| self.chunks.lease());
        let ids: Vec<ChunkId> = call.parts.iter().map(|(_, id)| *id).collect();
        let mut unstored = UnstoredChunks::default();
        let mut last_arrival = None;
        let mut take = |at: usize, body| {
            let Some(body) = self.verified(call, at, body) else { return Ok(()) };
            let (request, id) = call.parts[at];
            self.prefetch_buffer.insert_unstored(id, body.clone());
            self.hand_over(call.of, &id, &body, lease.is_some());
            unstored.requests.push(request);
            unstored.chunks.push((id, body));
            let is_quick = self.is_quick(&mut last_arrival);
            if !is_quick || lease.is_none() || unstored.bytes() >= TOGETHER_BYTES {
                self.store(call.of, lease.as_ref(), std::mem::take(&mut unstored));
            }
            Ok(())
        };
        let asked = if call.is_focused {
            self.fetch_slices(call, &ids, &mut take)
        } else {
            self.source.chunks(call.of, &ids, &call.cancel, &mut take)
        };
        self.store(call.of, lease.as_ref(), unstored);
        if call.is_focused {
            self.return_rest(call, asked);
        } else if let Err(error) = asked {
            self.fail_rest(&call.parts, &error);
        }
    }

    /// Records the arrival of a chunk. Returns true if the next one will probably follow quickly.
    fn is_quick(&self, last_arrival: &mut Option<Tick>) -> bool {
        let now = self.now();
        let Some(last) = last_arrival.replace(now) else { return false };
        if now.since(last) > QUICK {
            self.quick_chunks.store(0, Ordering::Relaxed);
            return false;
        }
        self.quick_chunks.fetch_add(1, Ordering::Relaxed) >= QUICK_MIN
    }

    /// Returns the body that the server sent for a part of a call. Reports a wrong or missing one as a
    /// failure.
    fn verified(&self, call: &Call, at: usize, body: Option<Bytes>) -> Option<Bytes> {
        let (request, id) = call.parts[at];
        let (failure, error) = match body {
            Some(body) if ChunkId::from_body(&body) == id => return Some(body),
            Some(_) => {
                let error = Error::corrupt(format!("the server sent wrong content for chunk {id}"));
                tracing::warn!(node = %call.of, %error, "received wrong content; retrying");
                (RequestFailure::WrongBody, error)
            }
            None => (RequestFailure::Refused(ErrorKind::Conflict), gone(&id)),
        };
        let mut scheduler = self.scheduler.lock();
        if scheduler.close(request) {
            let event = PlannerEvent::Failed(request, failure, jitter(self.random));
            scheduler.dispatch(self.now(), event);
        }
        self.pump(&mut scheduler, Some(&error));
        None
    }

    /// Stores chunks of file `of`, and reports each to the planner. Without a lease, they are not stored.
    fn store(&self, of: NodeId, lease: Option<&Lease>, unstored: UnstoredChunks) {
        let UnstoredChunks { requests, chunks } = unstored;
        let are_stored =
            chunks.len() > 1 && lease.is_some_and(|lease| self.chunks.put_all(lease, &chunks).is_ok());
        for (request, (id, body)) in requests.into_iter().zip(chunks) {
            // If not all could be stored, perhaps some can.
            let put = |lease| if are_stored { Ok(()) } else { self.chunks.put(lease, &id, &body).map(drop) };
            let stored = lease.map(put).transpose();
            self.prefetch_buffer.remove_unstored(&id);
            let (event, error) = match stored {
                Ok(Some(())) => (PlannerEvent::Arrived(request), None),
                Ok(None) => (PlannerEvent::NotStored(request, ErrorKind::Unsupported), None),
                Err(error) => {
                    tracing::warn!(node = %of, chunk = %id, %error, "storing a fetched chunk failed");
                    (PlannerEvent::NotStored(request, error.kind()), Some(error))
                }
            };
            let mut scheduler = self.scheduler.lock();
            // Reads that began while the chunk was being stored get it, too, even if storing it failed.
            scheduler.readers.arrived(&id, &body, self.latest());
            if scheduler.close(request) {
                scheduler.dispatch(self.now(), event);
            } else if matches!(event, PlannerEvent::Arrived(_)) {
                // The request was abandoned meanwhile. The chunk need not be requested again.
                scheduler.dispatch(self.now(), PlannerEvent::Stored(id));
            }
            self.pump(&mut scheduler, error.as_ref());
        }
    }

    /// Passes a verified chunk to its readers. If it `is_stored` next, later ones read it from there.
    fn hand_over(&self, of: NodeId, id: &ChunkId, body: &Bytes, is_stored: bool) {
        let mut scheduler = self.scheduler.lock();
        let reader = scheduler.readers.arrived(id, body, self.latest());
        let unread_bytes = match &reader {
            None => 0,
            Some(_) if is_stored => body.len(),
            Some(_) => usize::MAX,
        };
        self.prefetch_buffer.add(id, body, unread_bytes);
        let why = FetchReason::new(&scheduler.requested, of, reader.and_then(|reader| reader.program));
        self.causes.lock().note(of, why, body.len() as u64, self.clock.now());
        self.answer(&mut scheduler);
    }

    /// Fails the requests that a call had not completed when it ended.
    fn fail_rest(&self, parts: &[(RequestId, ChunkId)], error: &Error) {
        let failure = match error.kind() {
            ErrorKind::Unavailable if self.source.is_many() || error.is_elsewhere() => RequestFailure::Absent,
            ErrorKind::Unavailable
            | ErrorKind::RateLimited
            | ErrorKind::OutOfMemory
            | ErrorKind::Internal => RequestFailure::Unavailable { retry_after: error.retry_after() },
            ErrorKind::Corrupt => RequestFailure::WrongBody,
            kind => RequestFailure::Refused(kind),
        };
        // One jitter for all, so that they are retried together.
        let jitter = jitter(self.random);
        let now = self.now();
        let mut scheduler = self.scheduler.lock();
        let open = parts.iter().filter(|(request, _)| scheduler.close(*request));
        let open: Vec<_> = open.copied().collect();
        let is_away = error.is_elsewhere() && !self.source.is_many();
        for (request, id) in &open {
            tracing::debug!(chunk = %id, %error, "fetching a chunk failed");
            scheduler.readers.failed(id, is_away);
            scheduler.dispatch(now, PlannerEvent::Failed(*request, failure, jitter));
        }
        if !open.is_empty() && scheduler.outage.update(now, self.source.received()).lasts() {
            scheduler.give_up(now, Some(error), |_| true);
        }
        self.pump(&mut scheduler, Some(error));
    }
}

fn gone(id: &ChunkId) -> Error {
    Error::conflict(format!("the server no longer has chunk {id}: the file changed while it was being read"))
}
