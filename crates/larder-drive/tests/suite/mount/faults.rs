//! An in-memory chunk store that can simulate a full disk, block writers, and count syncs.

use bytes::Bytes;
use larder_core::{ChunkId, Error, ErrorKind, Result};
use larder_store::memory::MemoryChunks;
use larder_store::{ChunkStore, Lease, PutOutcome};
use parking_lot::{Condvar, Mutex};
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

#[derive(Default)]
pub struct FaultyChunks {
    pub memory: MemoryChunks,
    pub full: AtomicBool,
    pub syncs: AtomicUsize,
    /// The number of chunk reads.
    pub gets: AtomicUsize,
    /// The number of chunks stored in batches through `put_all`.
    pub batched_puts: AtomicUsize,
    gate: Mutex<Gate>,
    changed: Condvar,
}

#[derive(Default)]
struct Gate {
    closed: bool,
    /// Names of the threads to block.
    blocked: HashSet<&'static str>,
    /// Names of the threads that are currently blocked.
    waiting: Vec<String>,
}

impl FaultyChunks {
    /// Blocks every thread that stores a chunk, until `open_gate` is called.
    pub fn close_gate(&self) {
        self.gate.lock().closed = true;
    }

    /// Returns once a thread is blocked in storing a chunk.
    pub fn wait_for_blocked_writer(&self) {
        let mut gate = self.gate.lock();
        while gate.waiting.is_empty() {
            self.changed.wait(&mut gate);
        }
    }

    /// Blocks the named thread when it stores a chunk.
    pub fn block_thread(&self, thread: &'static str) {
        self.gate.lock().blocked.insert(thread);
    }

    /// Waits until the named thread is blocked.
    pub fn wait_until_blocked(&self, thread: &str) {
        let mut gate = self.gate.lock();
        while !gate.waiting.iter().any(|name| name == thread) {
            self.changed.wait(&mut gate);
        }
    }

    /// Unblocks the named thread.
    pub fn release_thread(&self, thread: &str) {
        self.gate.lock().blocked.remove(thread);
        self.changed.notify_all();
    }

    pub fn open_gate(&self) {
        self.gate.lock().closed = false;
        self.changed.notify_all();
    }

    /// Returns the number of chunks and their size in bytes.
    pub fn size(&self) -> (usize, u64) {
        self.memory.size()
    }
}

impl ChunkStore for FaultyChunks {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.gets.fetch_add(1, Ordering::Relaxed);
        self.memory.get(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.memory.try_get(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.memory.read_ahead(ids);
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        let mut gate = self.gate.lock();
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        while gate.closed || gate.blocked.contains(thread.as_str()) {
            gate.waiting.push(thread.clone());
            self.changed.notify_all();
            self.changed.wait(&mut gate);
            gate.waiting.retain(|name| *name != thread);
        }
        drop(gate);
        if self.full.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::NoSpace, "the test store is full"));
        }
        self.memory.put(lease, id, body)
    }

    fn put_all(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        chunks
            .iter()
            .try_for_each(|(id, body)| self.put(lease, id, body).map(drop))?;
        self.batched_puts.fetch_add(chunks.len(), Ordering::Relaxed);
        Ok(())
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        self.memory.missing(ids)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        self.memory.lengths(ids)
    }

    fn sync(&self) -> Result<()> {
        self.syncs.fetch_add(1, Ordering::AcqRel);
        self.memory.sync()
    }

    fn lease(&self) -> Lease {
        self.memory.lease()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        Ok(self.full.load(Ordering::Acquire).then_some(0))
    }
}
