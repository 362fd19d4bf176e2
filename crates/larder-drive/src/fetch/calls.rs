//! Executes the planner's fetch calls: verifies each chunk, completes the reads waiting for it, and
//! stores it. Chunks that arrive in quick succession are stored in batches, which is faster.
//!
//! An ordinary call asks for chunks of one file. A *shared* call covers small files and slices, and a
//! *focused* call asks peers instead of the server (see `focused_sync`).

use super::readers::Reader;
use super::requested_files::Phase;
use super::scheduler::{Call, Scheduler, SchedulerGuard};
use super::{FetchReason, FetchState, slices};
use crate::components::jitter;
use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, NodeId};
use larder_device_proto::FileChunk;
use larder_policy::Tick;
use larder_policy::plan::{PlannerEvent, RequestFailure, RequestId};
use larder_store::Lease;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Batch size in bytes at which buffered chunks are stored. A smaller size of 256 KiB costs 0.08 s
/// more kernel time per GiB.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum gap between chunks for batching to apply. On a slower connection, storing is a small
/// share of the time, and the planner needs to see each arrival.
const MAX_BATCHING_GAP: Duration = Duration::from_millis(50);
/// Number of consecutive chunks that must arrive in quick succession before batching starts. Until
/// then, each chunk is stored immediately.
const MIN_QUICK_CHUNKS: u32 = 16;

/// Chunks of a call that were passed to their readers, but are not stored yet.
#[derive(Default)]
struct UnstoredChunks {
    /// The request and the file of each chunk.
    requests: Vec<(RequestId, NodeId)>,
    chunks: Vec<(ChunkId, Bytes)>,
}

impl UnstoredChunks {
    fn bytes(&self) -> usize {
        self.chunks.iter().map(|(_, body)| body.len()).sum()
    }
}

impl FetchState {
    /// Requests the chunks of a call and handles each as it arrives. Receiving pauses while chunks
    /// are being stored, so a call never holds more unstored data than [`BATCH_BYTES`] plus one
    /// chunk.
    pub(super) fn run_call(&self, call: &Call) {
        let _span = tracing::debug_span!("fetch", node = %call.file, chunks = call.requests.len())
            .entered();
        let should_store = self.source.should_store(call.file);
        let lease = if should_store {
            Some(self.chunks.lease())
        } else {
            None
        };
        let ids: Vec<ChunkId> = call.requests.iter().map(|(_, chunk)| chunk.id).collect();

        let mut unstored = UnstoredChunks::default();
        let mut last_arrival = None;
        let started_at = self.now();
        let mut received_bytes = 0;
        let mut on_chunk = |index: usize, body| {
            let Some(body) = self.verify(call, index, body) else {
                return Ok(());
            };
            let (request, FileChunk { node, id, .. }) = call.requests[index];
            received_bytes += body.len() as u64;
            if let Some(slice) = call.slices.get(&request) {
                self.deliver_slice(request, node, slices::key(slice), &body);
                return Ok(());
            }
            if call.is_prefetch {
                let is_held = self.hold_prefetched(call.requests[index], &body);
                if is_held {
                    return Ok(());
                }
            }

            self.fetch_buffer.insert_unstored(id, body.clone());
            self.deliver(node, &id, &body, should_store);
            unstored.requests.push((request, node));
            unstored.chunks.push((id, body));

            // Shared calls and prefetches are never batched. Their chunks can be so small that a
            // batch would take seconds to fill, even if they arrive in quick succession.
            let is_quick = if call.is_shared || call.is_prefetch {
                false
            } else {
                self.expects_quick_arrival(&mut last_arrival)
            };
            let can_batch_more = is_quick && should_store && unstored.bytes() < BATCH_BYTES;
            if !can_batch_more {
                self.store(lease.as_ref(), std::mem::take(&mut unstored));
            }
            Ok(())
        };

        let result = if call.is_focused {
            self.fetch_slices(call, &ids, &mut on_chunk)
        } else if call.is_shared
            && let Some(server) = &self.server
        {
            let wanted: Vec<FileChunk> = call.requests.iter().map(|(_, chunk)| *chunk).collect();
            server.file_chunks(&wanted, &call.cancel, &mut on_chunk)
        } else {
            self.source
                .chunks(call.file, &ids, &call.cancel, &mut on_chunk)
        };
        self.store(lease.as_ref(), unstored);

        match result {
            Err(error) if call.is_focused => {
                tracing::debug!(%error, "focused sync failed");
                self.requeue_remaining(call);
            }
            Err(error) => self.fail_remaining(call, &error),
            Ok(()) if call.is_focused => self.requeue_remaining(call),
            Ok(()) => {
                let estimate = &mut self.scheduler.lock().bandwidth_delay;
                estimate.record_call(started_at, self.now(), received_bytes);
            }
        }
    }

    /// Passes a verified slice to the waiting reads, and keeps it in memory for later ones.
    fn deliver_slice(&self, request: RequestId, file: NodeId, key: ChunkId, data: &Bytes) {
        let mut scheduler = self.scheduler.lock();
        self.fetch_buffer.add_slice(&key, data);
        self.prefetch_queue.schedule_expiry();

        let deadline = self.read_deadline();
        let reader = scheduler.readers.deliver(&key, data, deadline);
        let expected_reader = scheduler.prefetches.deliver(&key, data, deadline);
        self.record_arrival(&mut scheduler, file, reader.or(expected_reader), data);
        self.finish_request(&mut scheduler, request, key);
    }

    /// Reports a chunk or slice that is kept in memory to the planner.
    fn finish_request(&self, scheduler: &mut SchedulerGuard<'_>, request: RequestId, id: ChunkId) {
        let was_in_flight = scheduler.close_request(request);
        let event = if was_in_flight {
            PlannerEvent::Arrived(request)
        } else {
            PlannerEvent::Stored(id)
        };
        scheduler.dispatch(self.now(), event);
        self.pump(scheduler);
    }

    /// Keeps a prefetched chunk in memory instead of storing it. Returns false if the chunk has
    /// turned out to be needed since it was requested.
    fn hold_prefetched(&self, (request, chunk): (RequestId, FileChunk), body: &Bytes) -> bool {
        let mut scheduler = self.scheduler.lock();
        if scheduler.planner.is_needed(&chunk.id) {
            self.fetch_buffer.count_awaited_prefetch(body.len());
            return false;
        }

        self.fetch_buffer.add_prefetched(&chunk.id, body);
        let reader = scheduler
            .prefetches
            .deliver(&chunk.id, body, self.read_deadline());
        self.record_arrival(&mut scheduler, chunk.node, reader, body);
        self.finish_request(&mut scheduler, request, chunk.id);
        self.prefetch_queue.record_arrival();
        true
    }

    /// Records the arrival of a chunk. Returns true if the next one will probably follow quickly.
    fn expects_quick_arrival(&self, last_arrival: &mut Option<Tick>) -> bool {
        let now = self.now();
        let Some(last) = last_arrival.replace(now) else {
            return false;
        };
        if now.since(last) > MAX_BATCHING_GAP {
            self.quick_arrivals.store(0, Ordering::Relaxed);
            return false;
        }
        let earlier_arrivals = self.quick_arrivals.fetch_add(1, Ordering::Relaxed);
        earlier_arrivals >= MIN_QUICK_CHUNKS
    }

    /// Verifies the chunk body received for entry `index` of a call. Reports a corrupt or missing
    /// body to the planner as a failure.
    fn verify(&self, call: &Call, index: usize, body: Option<Bytes>) -> Option<Bytes> {
        let (request, FileChunk { node, id, .. }) = call.requests[index];
        let (failure, error) = match body {
            Some(body) => {
                let verified = match call.slices.get(&request) {
                    Some(slice) => slice.verify(&body),
                    None => (ChunkId::from_body(&body) == id).then_some(body),
                };
                if verified.is_some() {
                    return verified;
                }

                let error = Error::corrupt(format!("the server sent wrong content for chunk {id}"));
                tracing::warn!(%node, %error, "received wrong content; retrying");
                (RequestFailure::HashMismatch, error)
            }
            None if call.is_shared => {
                self.requeue_absent(call, request, node);
                return None;
            }
            None => (
                RequestFailure::Rejected(ErrorKind::Conflict),
                chunk_gone_error(&id),
            ),
        };

        let mut scheduler = self.scheduler.lock();
        let was_in_flight = scheduler.close_request(request);
        if was_in_flight {
            let event = PlannerEvent::Failed(request, failure, jitter(self.random));
            scheduler.dispatch(self.now(), event);
        }
        self.pump_with_cause(&mut scheduler, Some(&error));
        None
    }

    /// Stores chunks, and reports each to the planner. If `lease` is `None`, the chunks
    /// are reported as not stored.
    fn store(&self, lease: Option<&Lease>, unstored: UnstoredChunks) {
        let UnstoredChunks { requests, chunks } = unstored;
        let is_batch_stored = match lease {
            Some(lease) if chunks.len() > 1 => self.chunks.put_all(lease, &chunks).is_ok(),
            _ => false,
        };

        for ((request, file), (id, body)) in requests.into_iter().zip(chunks) {
            // If the batch failed, try each chunk individually.
            let is_stored = match lease {
                None => Ok(false),
                Some(_) if is_batch_stored => Ok(true),
                Some(lease) => self.chunks.put(lease, &id, &body).map(|_| true),
            };
            self.fetch_buffer.remove_unstored(&id);

            let (event, error) = match is_stored {
                Ok(true) => (PlannerEvent::Arrived(request), None),
                Ok(false) => (
                    PlannerEvent::NotStored(request, ErrorKind::Unsupported),
                    None,
                ),
                Err(error) => {
                    tracing::warn!(
                        node = %file,
                        chunk = %id,
                        %error,
                        "failed to store a fetched chunk"
                    );
                    (PlannerEvent::NotStored(request, error.kind()), Some(error))
                }
            };

            let mut scheduler = self.scheduler.lock();
            // Deliver the chunk again, for reads that began while it was being stored, even if
            // storing it failed.
            scheduler.readers.deliver(&id, &body, self.read_deadline());
            if matches!(event, PlannerEvent::Arrived(_)) {
                let has_recovered = scheduler.requested.record_progress(file, self.now());
                if has_recovered {
                    self.feed_task.wake();
                }
            }

            let was_in_flight = scheduler.close_request(request);
            if was_in_flight {
                scheduler.dispatch(self.now(), event);
            } else if matches!(event, PlannerEvent::Arrived(_)) {
                // The request was abandoned meanwhile. The chunk need not be requested again.
                scheduler.dispatch(self.now(), PlannerEvent::Stored(id));
            }
            self.pump_with_cause(&mut scheduler, error.as_ref());
        }
    }

    /// Passes a verified chunk to the waiting readers. If `will_be_stored`, the chunk is about to
    /// be stored, and later readers get it from the store.
    fn deliver(&self, file: NodeId, id: &ChunkId, body: &Bytes, will_be_stored: bool) {
        let mut scheduler = self.scheduler.lock();
        let reader = scheduler.readers.deliver(id, body, self.read_deadline());
        let unread_bytes = match &reader {
            None => 0,
            Some(_) if will_be_stored => body.len(),
            // The buffer has the only copy, so keep the chunk until it is evicted for space.
            Some(_) => usize::MAX,
        };
        self.fetch_buffer.add(id, body, unread_bytes);
        self.record_arrival(&mut scheduler, file, reader, body);
        self.run_callbacks(&mut scheduler);
    }

    /// Attributes a chunk of `file` to the program that reads it, or else to the file's request.
    fn record_arrival(
        &self,
        scheduler: &mut Scheduler,
        file: NodeId,
        reader: Option<Reader>,
        body: &Bytes,
    ) {
        let bytes = body.len() as u64;
        if let Some(reader) = &reader {
            scheduler.downloads.record(reader, bytes, self.now());
            self.documents.detector.lock().record_wait(self.now(), file);
        }

        let process = reader.and_then(|reader| reader.process);
        let reason = FetchReason::new(&scheduler.requested, file, process);
        self.causes
            .lock()
            .record(file, reason, bytes, self.clock.now());
    }

    /// Requeues a chunk that the server left out of a shared call. The chunk may be on another
    /// device, where only a call for its file alone will find it. Prefetches of the file are
    /// canceled, because they are not worth such a call.
    fn requeue_absent(&self, call: &Call, request: RequestId, file: NodeId) {
        let mut scheduler = self.scheduler.lock();
        for event in scheduler.prefetches.cancel(|reader| reader.file == file) {
            scheduler.dispatch(self.now(), event);
        }
        self.requeue(&mut scheduler, call, request);
        self.pump(&mut scheduler);
    }

    /// Hands the requests that a call did not satisfy back to the planner, which requests them file
    /// by file.
    fn requeue_remaining(&self, call: &Call) {
        let mut scheduler = self.scheduler.lock();
        // Iterate in reverse, because each request goes to the front of the queue.
        for (request, _) in call.requests.iter().rev() {
            self.requeue(&mut scheduler, call, *request);
        }
        self.pump(&mut scheduler);
    }

    /// Hands an unsatisfied request back to the planner. If it was for a slice, its reads start
    /// again with whole chunks, which peers and host devices can send too.
    fn requeue(&self, scheduler: &mut Scheduler, call: &Call, request: RequestId) {
        let was_in_flight = scheduler.close_request(request);
        if !was_in_flight {
            return;
        }
        scheduler.dispatch(self.now(), PlannerEvent::Requeued(request));

        let Some(key) = call.slices.get(&request).map(slices::key) else {
            return;
        };
        let mut jobs = scheduler.readers.take_jobs_for(&key);
        jobs.extend(scheduler.prefetches.take_jobs_for(&key));
        for (job, read) in jobs {
            scheduler.cancel(self.now(), job);
            if let Some(mut read) = read {
                scheduler.slices.unsliceable_file = Some(read.reader.file);
                slices::replace_with_chunks(&mut read.chunks, std::mem::take(&mut read.slices));
                self.begin_read(scheduler, read);
            }
        }
    }

    /// Fails the requests that had not been satisfied yet when their call failed.
    fn fail_remaining(&self, call: &Call, error: &Error) {
        let failure = match error.kind() {
            ErrorKind::Unavailable if !self.is_device() || error.is_hosted_elsewhere() => {
                RequestFailure::HostUnreachable
            }
            ErrorKind::Unavailable
            | ErrorKind::RateLimited
            | ErrorKind::OutOfMemory
            | ErrorKind::Internal => RequestFailure::Unavailable {
                retry_after: error.retry_after(),
            },
            // The error may concern only one of the files.
            _ if call.is_shared => return self.requeue_remaining(call),
            ErrorKind::Corrupt => RequestFailure::HashMismatch,
            kind => RequestFailure::Rejected(kind),
        };

        // Use the same jitter for all requests, so that they are retried together.
        let jitter = jitter(self.random);
        let now = self.now();
        let mut scheduler = self.scheduler.lock();
        let mut unsatisfied = Vec::new();
        for &(request, chunk) in &call.requests {
            let was_in_flight = scheduler.close_request(request);
            if was_in_flight {
                unsatisfied.push((request, chunk));
            }
        }

        let is_unreachable = error.is_hosted_elsewhere() && self.is_device();
        for (request, FileChunk { id, .. }) in &unsatisfied {
            tracing::debug!(chunk = %id, %error, "failed to fetch a chunk");
            let key = call.slices.get(request).map_or(*id, slices::key);
            scheduler.readers.record_failure(&key, is_unreachable);
            scheduler.dispatch(now, PlannerEvent::Failed(*request, failure, jitter));
        }

        if !unsatisfied.is_empty() {
            self.record_failed_call(&mut scheduler, call, failure, error);
            let is_outage = scheduler.outage.update(now, self.received()).is_active();
            if is_outage {
                scheduler.fail_reads(now, Some(error), |_| true);
            }
        }
        self.pump_with_cause(&mut scheduler, Some(error));
    }

    /// Tells a device's requested files about an error that the planner would retry silently.
    fn record_failed_call(
        &self,
        scheduler: &mut Scheduler,
        call: &Call,
        failure: RequestFailure,
        error: &Error,
    ) {
        let is_online = self.is_device() && scheduler.requested.obstacles.is_connected();
        if !is_online || error.is_held() || scheduler.requested.unfinished_count() == 0 {
            return;
        }

        let now = self.now();
        let phase = scheduler.requested.get(call.file).map(|file| &file.phase);
        match (failure, phase) {
            // The host may be away for days, and its files must not fill the planner meanwhile.
            (RequestFailure::HostUnreachable, Some(&Phase::Transferring { job, .. }))
                if !call.is_shared =>
            {
                scheduler.cancel(now, job);
                scheduler.requested.fail(call.file, error.into(), now);
                self.feed_task.wake();
            }
            (RequestFailure::HostUnreachable | RequestFailure::Unavailable { .. }, _) => {
                scheduler.requested.obstacles.record_transient(error, now);
            }
            _ => {}
        }
    }
}

fn chunk_gone_error(id: &ChunkId) -> Error {
    Error::conflict(format!(
        "the server no longer has chunk {id}: the file changed while it was being read"
    ))
}
