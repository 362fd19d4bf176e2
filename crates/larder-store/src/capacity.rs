//! Limits the size of a device's chunk cache, with backpressure for fetches.
//!
//! [`CapacityStore`] wraps a [`LogStore`]. It tracks chunk use and blocks fetches while the log is
//! too large. [`Capacity`] connects it to the evictor, which polls [`Capacity::next_request`] for
//! work and deletes chunks that the server also has. The limit applies to the whole log. The log
//! may exceed it by one eighth during an eviction, plus the size of any chunks that cannot be
//! evicted.

use crate::chunks::{ChunkStore, Lease, PutOutcome};
use crate::log::{EvictionTarget, LogStore};
use crate::lru_clock::LruClock;
use crate::projects::ReceivedChunks;
use crate::workers::WaitQueue;
use bytes::Bytes;
use larder_core::{ChunkId, Result, chunker};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An eviction shrinks the log to `limit / EVICTION_DIVISOR` bytes below the limit. While it runs,
/// fetches may exceed the limit by the same amount.
const EVICTION_DIVISOR: u64 = 8;
/// The maximum time that a fetched chunk waits for space. After that it is stored anyway.
const MAX_FETCH_WAIT: Duration = Duration::from_secs(2);
/// The maximum time that a local write waits for an eviction on a full disk.
const MAX_LOCAL_WAIT: Duration = Duration::from_secs(20);
/// The maximum number of evictions that one write waits for. Other writers may keep taking the freed
/// space.
const MAX_EVICTIONS_PER_WRITE: u32 = 16;
/// After an eviction that made no room, fetches fail without another one for this multiple of its
/// duration. Otherwise, playing a film on a disk full of pins would scan the index for each chunk.
const FUTILE_PAUSE_FACTOR: u32 = 10;

/// The reason why the evictor has to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionReason {
    /// The log exceeds its limit.
    OverLimit,
    /// The disk is full.
    DiskFull {
        /// Bytes of chunks that a writer wants to store.
        wanted_bytes: u64,
    },
    /// No request arrived before the timeout. The evictor may check whether anything has become
    /// evictable.
    Idle,
}

/// The capacity of a chunk cache, and the signals between its writers and the evictor.
pub struct Capacity {
    limit_bytes: u64,
    lru: LruClock,
    state: Mutex<CapacityState>,
    /// Wakes the evictor.
    requested: WaitQueue,
    /// Wakes the writers that wait for an eviction.
    changed: Condvar,
}

struct CapacityState {
    reason: Option<EvictionReason>,
    /// The log size in bytes above which writers wake the evictor.
    wake_threshold: u64,
    /// The log size in bytes above which fetches block.
    block_threshold: u64,
    /// The number of evictions started.
    evictions_started: u64,
    /// The value of `evictions_started` when an eviction last finished, successful or not.
    last_finished_eviction: u64,
    /// The number of calls to [`Capacity::report_progress`].
    fruitful_evictions: u64,
    /// See [`FUTILE_PAUSE_FACTOR`].
    futile_until: Option<Instant>,
    is_shut_down: bool,
}

impl Capacity {
    /// Creates the capacity for a log of `limit_bytes`.
    pub fn new(limit_bytes: u64) -> Self {
        let block_threshold = limit_bytes.saturating_add(limit_bytes / EVICTION_DIVISOR);
        let state = CapacityState {
            reason: None,
            wake_threshold: limit_bytes,
            block_threshold,
            evictions_started: 0,
            last_finished_eviction: 0,
            fruitful_evictions: 0,
            futile_until: None,
            is_shut_down: false,
        };
        let state = Mutex::new(state);
        Self {
            limit_bytes,
            lru: LruClock::default(),
            state,
            requested: WaitQueue::new(),
            changed: Condvar::new(),
        }
    }

    /// Returns the limit in bytes.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Returns the eviction target for a log of `log_bytes`.
    pub fn target(&self, reason: EvictionReason, log_bytes: u64) -> EvictionTarget {
        let target_bytes = self.limit_bytes - self.limit_bytes / EVICTION_DIVISOR;
        match reason {
            EvictionReason::DiskFull { wanted_bytes } => EvictionTarget {
                log_bytes: target_bytes.min(log_bytes - log_bytes / EVICTION_DIVISOR),
                available_bytes: wanted_bytes,
            },
            EvictionReason::OverLimit | EvictionReason::Idle => EvictionTarget {
                log_bytes: target_bytes,
                available_bytes: 0,
            },
        }
    }

    /// Returns true if a log of `log_bytes` is over its limit. If the last eviction could not get
    /// below the limit, the log must also have grown noticeably since then.
    pub fn needs_eviction(&self, log_bytes: u64) -> bool {
        log_bytes > self.state.lock().wake_threshold
    }

    /// Returns the LRU order of the chunks.
    pub fn lru(&self) -> &LruClock {
        &self.lru
    }

    /// Waits up to `timeout` for an eviction request from a writer. Returns
    /// [`EvictionReason::Idle`] on timeout, and `None` after [`Capacity::shut_down`].
    pub fn next_request(&self, timeout: Duration) -> Option<EvictionReason> {
        let mut state = self.state.lock();
        self.requested.wait_while_for(
            &mut state,
            |state| state.reason.is_none() && !state.is_shut_down,
            timeout,
        );
        let reason = state.reason.take().unwrap_or(EvictionReason::Idle);
        state.evictions_started += 1;
        if state.is_shut_down {
            None
        } else {
            Some(reason)
        }
    }

    /// Reports that the running eviction has deleted chunks or freed space, so that another eviction
    /// may help a writer that still lacks space.
    ///
    /// A writer cannot tell this from the size of the log. The log grows while the next eviction moves
    /// records, and chunks in the current segment free their space only one eviction later.
    pub fn report_progress(&self) {
        let mut state = self.state.lock();
        state.fruitful_evictions += 1;
        state.futile_until = None;
    }

    /// Reports a finished eviction and wakes the waiting writers.
    ///
    /// `remaining_bytes` is the log size after the eviction, excluding concurrent writes. Any
    /// excess over the limit could not be evicted, so the thresholds are raised accordingly. `None`
    /// means that the eviction failed, in which case fetches stop blocking. The thresholds are
    /// reset once a fetch finds the log within its limit.
    pub fn finish_eviction(&self, remaining_bytes: Option<u64>) {
        let mut state = self.state.lock();
        let floor = match remaining_bytes {
            Some(bytes) => bytes.max(self.limit_bytes),
            None => u64::MAX,
        };
        self.set_thresholds(&mut state, floor);
        state.last_finished_eviction = state.evictions_started;
        self.changed.notify_all();
    }

    /// Sets the thresholds for a log that eviction can shrink no further than `floor` bytes.
    /// `floor` is at least the limit.
    fn set_thresholds(&self, state: &mut CapacityState, floor: u64) {
        let slack = self.limit_bytes / EVICTION_DIVISOR;
        // If eviction cannot bring the log within its limit, leave some slack, so that each new
        // chunk does not trigger another full scan.
        state.wake_threshold = if floor > self.limit_bytes {
            floor.saturating_add(slack / 2)
        } else {
            floor
        };
        state.block_threshold = floor.saturating_add(slack);
    }

    /// Returns true after [`Capacity::shut_down`].
    pub fn is_shut_down(&self) -> bool {
        self.state.lock().is_shut_down
    }

    /// Shuts down eviction. Writers no longer block.
    pub fn shut_down(&self) {
        self.state.lock().is_shut_down = true;
        self.requested.notify_all();
        self.changed.notify_all();
    }

    /// Wakes the evictor if the log exceeds its limit, and blocks while the log is far above the
    /// limit.
    fn wait_for_capacity(&self, log_bytes: impl Fn() -> Result<u64>) -> Result<()> {
        let bytes = log_bytes()?;
        let mut state = self.state.lock();
        if bytes <= self.limit_bytes {
            // Garbage collection may have deleted chunks that the last eviction could not.
            self.set_thresholds(&mut state, self.limit_bytes);
        }
        if bytes <= state.wake_threshold || state.is_shut_down {
            return Ok(());
        }
        state.reason.get_or_insert(EvictionReason::OverLimit);
        self.requested.notify_all();
        let must_wait = |state: &mut CapacityState| {
            !state.is_shut_down && log_bytes().is_ok_and(|bytes| bytes > state.block_threshold)
        };
        self.changed
            .wait_while_for(&mut state, must_wait, MAX_FETCH_WAIT);
        Ok(())
    }

    /// Wakes the evictor because `wanted_bytes` of chunks do not fit on the disk. Returns the
    /// number of the eviction to wait for before retrying.
    pub fn request_space(&self, wanted_bytes: u64) -> u64 {
        let mut state = self.state.lock();
        let already_wanted = match state.reason {
            Some(EvictionReason::DiskFull { wanted_bytes }) => wanted_bytes,
            _ => 0,
        };
        state.reason = Some(EvictionReason::DiskFull {
            wanted_bytes: wanted_bytes.max(already_wanted),
        });
        self.requested.notify_all();
        // The caller must wait for the next eviction. An eviction that is already running may miss
        // chunks that were uploaded to the server, and so became evictable, after it started.
        state.evictions_started + 1
    }

    /// Returns true once the eviction with this number has finished, successfully or not.
    pub fn has_finished(&self, number: u64) -> bool {
        self.state.lock().last_finished_eviction >= number
    }

    /// Waits up to `max_wait` for eviction `number` to finish. Returns true if it did.
    fn wait_for_eviction(&self, number: u64, max_wait: Duration) -> bool {
        let mut state = self.state.lock();
        let is_pending = |state: &mut CapacityState| {
            state.last_finished_eviction < number && !state.is_shut_down
        };
        self.changed
            .wait_while_for(&mut state, is_pending, max_wait);
        state.last_finished_eviction >= number
    }
}

/// A chunk store with limited capacity.
pub struct CapacityStore {
    store: Arc<LogStore>,
    capacity: Arc<Capacity>,
    is_for_fetches: bool,
    received: Option<Arc<ReceivedChunks<LogStore>>>,
}

impl CapacityStore {
    /// Returns the store for reads and local writes. Locally written chunks exist nowhere else yet,
    /// so they may exceed the limit and use the reserve below the floor.
    pub fn for_local_writes(store: Arc<LogStore>, capacity: Arc<Capacity>) -> Self {
        Self {
            store,
            capacity,
            is_for_fetches: false,
            received: None,
        }
    }

    /// Returns the store for chunks that are fetched from the server.
    pub fn for_fetches(store: Arc<LogStore>, capacity: Arc<Capacity>) -> Self {
        Self {
            store,
            capacity,
            is_for_fetches: true,
            received: None,
        }
    }

    /// Reports every chunk that is stored through this store to `received`.
    pub fn reporting_to(self, received: Arc<ReceivedChunks<LogStore>>) -> Self {
        Self {
            received: Some(received),
            ..self
        }
    }

    fn record_received(&self, ids: &[ChunkId]) -> Result<()> {
        let received = self.received.as_ref();
        received.map_or(Ok(()), |received| received.add(ids))
    }

    /// Runs `write`, which stores `len` bytes. Fetched chunks have to stay above the floor.
    fn store_chunks<T>(&self, len: u64, write: impl Fn() -> Result<T>) -> Result<T> {
        if !self.is_for_fetches {
            return self.with_eviction(len, MAX_LOCAL_WAIT, write);
        }

        self.capacity.wait_for_capacity(|| self.store.log_bytes())?;
        self.with_eviction(len, MAX_FETCH_WAIT, || {
            self.store.check_space(len)?;
            write()
        })
    }

    /// Runs `write`, which needs `len` bytes of space. If the disk is full, waits up to `max_wait`
    /// for an eviction, and retries. Other writers may take the freed space first, so a single
    /// chunk keeps trying for as long as evictions make progress.
    fn with_eviction<T>(
        &self,
        len: u64,
        max_wait: Duration,
        write: impl Fn() -> Result<T>,
    ) -> Result<T> {
        let mut result = write();
        for _ in 0..MAX_EVICTIONS_PER_WRITE {
            let is_full = result.as_ref().is_err_and(|error| error.kind().is_full());
            if !is_full || !self.store.could_fit(len)? {
                break;
            }

            let started_at = Instant::now();
            let futile_until = self.capacity.state.lock().futile_until;
            if self.is_for_fetches && futile_until.is_some_and(|until| started_at < until) {
                break;
            }

            let fruitful_evictions = self.capacity.state.lock().fruitful_evictions;
            let eviction = self.capacity.request_space(len);
            if !self.capacity.wait_for_eviction(eviction, max_wait) {
                break;
            }

            // A large request may be hopeless even though much can be evicted.
            result = write();
            if result.is_ok() || len > chunker::MAX_BYTES as u64 {
                break;
            }
            let mut state = self.capacity.state.lock();
            if state.fruitful_evictions == fruitful_evictions {
                let pause = FUTILE_PAUSE_FACTOR * started_at.elapsed().min(MAX_FETCH_WAIT);
                state.futile_until = Some(Instant::now() + pause);
                break;
            }
        }
        result
    }
}

impl ChunkStore for CapacityStore {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.capacity.lru.touch(id);
        self.store.get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.capacity.lru.touch(id);
        self.store.try_get(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.store.read_ahead(ids);
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        self.capacity.lru.touch(id);
        let outcome = self.store_chunks(body.len() as u64, || self.store.put(lease, id, body))?;
        self.record_received(&[*id])?;
        Ok(outcome)
    }

    fn put_all(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        for (id, _) in chunks {
            self.capacity.lru.touch(id);
        }
        let len: u64 = chunks.iter().map(|(_, body)| body.len() as u64).sum();
        self.store_chunks(len, || self.store.put_all(lease, chunks))?;
        self.record_received(&Vec::from_iter(chunks.iter().map(|(id, _)| *id)))
    }

    fn is_foreign(&self, id: &ChunkId) -> Result<bool> {
        let received = self.received.as_ref();
        received.map_or(Ok(false), |received| received.is_foreign(id))
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        // A fetch skips chunks that are already stored and relies on them, so they count as used
        // from now on.
        if self.is_for_fetches {
            for id in ids {
                self.capacity.lru.touch(id);
            }
        }
        self.store.missing(ids)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        self.store.lengths(ids)
    }

    fn check_index(&self) -> Result<()> {
        self.store.check_index()
    }

    fn check_writable(&self) -> Result<()> {
        self.store.check_writable()
    }

    fn sync(&self) -> Result<()> {
        self.store.sync()
    }

    fn lease(&self) -> Lease {
        self.store.lease()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        self.store.available_bytes()
    }

    fn check_space(&self, len: u64) -> Result<()> {
        self.with_eviction(len, MAX_LOCAL_WAIT, || self.store.check_space(len))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_applies_again_once_the_log_is_within_it() {
        // Covers two cases: a failed eviction, and an eviction that could only shrink the log to
        // twice the limit.
        for remaining_bytes in [None, Some(1600)] {
            let capacity = Capacity::new(800);
            let fetch = |log_bytes| {
                capacity
                    .wait_for_capacity(|| Ok(log_bytes))
                    .expect("the wait succeeds");
                capacity.next_request(Duration::ZERO)
            };
            capacity.finish_eviction(remaining_bytes);
            assert_eq!(
                fetch(1600),
                Some(EvictionReason::Idle),
                "no request while nothing can be evicted"
            );
            assert_eq!(fetch(800), Some(EvictionReason::Idle));
            assert_eq!(fetch(801), Some(EvictionReason::OverLimit));
            assert_eq!(capacity.state.lock().block_threshold, 900);
        }
    }

    #[test]
    fn writer_waits_for_an_eviction_started_after_its_request() {
        let capacity = Capacity::new(800);
        capacity
            .wait_for_capacity(|| Ok(801))
            .expect("the wait succeeds");
        assert_eq!(
            capacity.next_request(Duration::ZERO),
            Some(EvictionReason::OverLimit)
        );
        let eviction = capacity.request_space(10);
        assert_eq!(
            capacity.request_space(5),
            eviction,
            "writers share an eviction"
        );
        capacity.finish_eviction(Some(801));
        assert!(
            !capacity.wait_for_eviction(eviction, Duration::ZERO),
            "only the earlier one has finished"
        );
        assert_eq!(
            capacity.next_request(Duration::ZERO),
            Some(EvictionReason::DiskFull { wanted_bytes: 10 })
        );
        assert!(!capacity.wait_for_eviction(eviction, Duration::ZERO));
        capacity.finish_eviction(Some(700));
        assert!(capacity.wait_for_eviction(eviction, Duration::ZERO));
    }
}
