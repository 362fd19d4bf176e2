//! Sends the chunks of local files in requests of about a second each, so that progress is visible
//! on a slow line, and pausing a file loses little work.

use crate::local_transfers::{LocalTransfer, interrupted_error};
use crate::push::fitting_request_bytes;
use bytes::Bytes;
use larder_core::{ChunkId, Result, chunker};
use larder_device_proto::{Cancel, Origin};
use larder_policy::overtaking::SMALL_FILE_BYTES;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::io::ErrorKind::NotFound;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

/// If no more than this fits into a request, the line is slow, and requests take turns.
const SLOW_REQUEST_BYTES: usize = 1 << 20;
/// Requests grow by at most this factor, because a rate limit lets the first bytes pass at once.
const MAX_GROWTH: usize = 4;

/// One attempt to upload a file.
pub(super) struct OutgoingFile {
    pub(super) transfer: Arc<LocalTransfer>,
    path: PathBuf,
    size_bytes: u64,
    /// Set once a chunk has been left out.
    is_incomplete: AtomicBool,
}

impl OutgoingFile {
    pub(super) fn new(transfer: Arc<LocalTransfer>, path: PathBuf, size_bytes: u64) -> Self {
        transfer.set_done(0);
        Self {
            transfer,
            path,
            size_bytes,
            is_incomplete: AtomicBool::new(false),
        }
    }

    /// Fails if the file must not be committed, because it was paused, canceled or deleted.
    pub(super) fn check(&self) -> Result<()> {
        if self.is_incomplete.load(Ordering::Relaxed) {
            return Err(interrupted_error());
        }
        self.transfer.check()
    }

    fn admit(&self, request: Option<&Cancel>) -> Result<Cancel> {
        let is_deleted = self.size_bytes > SMALL_FILE_BYTES
            && self
                .path
                .symlink_metadata()
                .is_err_and(|e| e.kind() == NotFound);
        if is_deleted {
            return Err(interrupted_error());
        }
        self.transfer.admit_with(request)
    }
}

impl Drop for OutgoingFile {
    fn drop(&mut self) {
        self.transfer.set_queued();
    }
}

/// A chunk or manifest page of a file.
pub(super) struct OutgoingChunk {
    pub(super) id: ChunkId,
    pub(super) body: Bytes,
    pub(super) file: Arc<OutgoingFile>,
}

/// The state that concurrent uploads share.
pub(super) struct Uplink {
    /// The number of batches that share the sending threads.
    pub(super) batch_count: AtomicUsize,
    request_bytes: AtomicUsize,
    /// Held during a request on a slow line.
    turn: Mutex<()>,
}

impl Uplink {
    pub(super) fn new() -> Self {
        Self {
            batch_count: AtomicUsize::new(0),
            request_bytes: AtomicUsize::new(chunker::AVG_BYTES),
            turn: Mutex::default(),
        }
    }

    /// Sends the `chunks` that are `missing` from the server, and adds their size to `sent_bytes`.
    /// `report` receives byte counts once the server has the bytes.
    pub(super) fn send(
        &self,
        origin: &dyn Origin,
        mut chunks: Vec<OutgoingChunk>,
        mut missing: HashSet<ChunkId>,
        sent_bytes: &AtomicU64,
        report: &dyn Fn(u64),
    ) -> Result<()> {
        let mut sent = HashSet::new();
        loop {
            let mut done_bytes = 0;
            for chunk in chunks.extract_if(.., |chunk| !missing.contains(&chunk.id)) {
                let bytes = chunk.body.len() as u64;
                done_bytes += bytes;
                // A repeated chunk has crossed the network only once.
                if sent.remove(&chunk.id) {
                    sent_bytes.fetch_add(bytes, Ordering::Relaxed);
                    chunk.file.transfer.record_transferred(bytes);
                } else {
                    chunk.file.transfer.record_skipped(bytes);
                }
            }
            report(done_bytes);

            chunks.retain(|chunk| !chunk.file.is_incomplete.load(Ordering::Relaxed));
            if chunks.is_empty() {
                return Ok(());
            }
            sent = self.send_request(origin, &chunks)?;
            missing.retain(|id| !sent.contains(id));
        }
    }

    /// Sends as many of the first `chunks` as fit into a request, and returns their ids. Returns no
    /// ids if a pause aborts the request.
    fn send_request(
        &self,
        origin: &dyn Origin,
        chunks: &[OutgoingChunk],
    ) -> Result<HashSet<ChunkId>> {
        let turn = self.turn.lock();
        let max_bytes = self.request_bytes.load(Ordering::Relaxed);
        if max_bytes > SLOW_REQUEST_BYTES {
            drop(turn);
        }

        let mut request = None;
        let mut ids = HashSet::new();
        let mut bodies = Vec::new();
        let mut bytes = 0;
        for chunk in chunks {
            if bytes >= max_bytes {
                break;
            }
            let Ok(cancel) = chunk.file.admit(request.as_ref()) else {
                chunk.file.is_incomplete.store(true, Ordering::Relaxed);
                continue;
            };
            request = Some(cancel);
            if ids.insert(chunk.id) {
                bytes += chunk.body.len();
                bodies.push(chunk.body.clone());
            }
        }
        let Some(request) = request else {
            return Ok(ids);
        };

        let start = Instant::now();
        match origin.upload_cancelable(&bodies, &request) {
            Err(_) if request.is_cancelled() => return Ok(HashSet::new()),
            outcome => outcome?,
        }

        // A short request that was quick has mostly measured the round trip.
        let fitting_bytes = fitting_request_bytes(bytes, start.elapsed(), origin.min_round_trip());
        if bytes >= max_bytes || fitting_bytes < bytes {
            let next_bytes = fitting_bytes.min(max_bytes * MAX_GROWTH);
            self.request_bytes.store(next_bytes, Ordering::Relaxed);
        }
        Ok(ids)
    }
}
