//! The default backend: an append-only log, which is the source of truth, with an LSM tree as its index.
//!
//! A data directory belongs to one process. It contains:
//!
//! - `segments/`: the log
//! - `index/`: the index; if it is deleted, it is rebuilt from the log
//! - `segment-list`: the segments that must be there
//! - `superblock` and `lock`
//! - `copy-state`: what the [`copy`] in an object store contains, if there is one
//! - `reserve`: disk space that is released when the disk is full
//! - `staging/`: files that are being written; the code that puts files there also deletes them
//!
//! A write is appended to the log and then applied to a memtable. A checkpoint moves the memtable into the
//! index.
//!
//! See `docs/design/store.md` and `docs/decisions/0100-the-log-is-the-source-of-truth.md`.

mod admission;
mod appender;
mod bodies;
mod checkpoint;
mod codec;
mod copied;
pub mod copy;
mod disk;
mod engine;
mod feed;
mod feed_index;
mod format;
mod index;
mod io_trace;
mod log_kv;
mod maintenance;
mod record_reader;
mod recover;
mod reserve;
mod segments;
mod settings;
mod slot;
mod slot_cache;
mod stats;
mod tables;
mod verified_records;

pub use appender::SyncStats;
pub use disk::Disk;
pub use io_trace::{IoEvent, IoOperation, IoTrace};
pub use maintenance::access::Pace;
pub use maintenance::collect::Mark;
pub use maintenance::evict::{Evicted, EvictionTarget};
pub use settings::{LogParts, LogSettings};
pub use stats::{GcStats, ScrubStats, SegmentStats, Stats};

use crate::chunks::{ChunkStore, Fetched, Lease, Leases, Put, must_fit};
use crate::lru_clock::LruClock;
use bytes::Bytes;
use copied::CopiedLog;
use copy::{CopyParts, LogCopy, TailStore};
use disk::DataDirLock;
use engine::Engine;
use format::superblock::Version;
use larder_core::{ChunkId, Error, ErrorKind, Result, Timestamp};
use maintenance::access::Maintenance;
use maintenance::evict::EvictionScope;
use maintenance::{collect, evict, scrub};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

/// The most garbage collections that one write waits for: one may be running already, and the next one frees
/// the space that was released since it began.
const COLLECTIONS_MAX: usize = 2;

/// A store in a data directory: a chunk store, and through [`LogStore::kv`] the index of a catalog.
pub struct LogStore {
    engine: Arc<Engine>,
    checkpointer: Mutex<Option<JoinHandle<()>>>,
    copy: Option<LogCopy>,
    _lock: DataDirLock,
}

/// The key-value index of a [`LogStore`], for [`crate::KvCatalog`].
#[derive(Clone)]
pub struct LogKv(Arc<LogStore>);

impl LogStore {
    /// Opens the store in `folder`, or creates it.
    ///
    /// # Errors
    /// `Conflict` if another process has it open (the message has its process id), `Unsupported` if another
    /// version of the program wrote it, `Denied` if the encryption key is wrong, `Corrupt` if segments are
    /// missing and the index cannot replace them, and errors of the disk.
    pub fn open(folder: &Path, settings: LogSettings, parts: &LogParts) -> Result<Arc<Self>> {
        Self::open_with(Disk::new(folder.to_owned(), parts.trace.clone()), |disk| {
            if copy::has_copy(folder)
                || disk.superblock()?.is_some_and(|found| found.version == Version::Four)
            {
                return Err(Error::invalid("this drive has a copy, and opens only with it")
                    .advise("name the copy with --copy"));
            }
            Ok((Arc::new(open_engine(disk.clone(), settings, parts, None)?), None))
        })
    }

    /// Opens or creates a store with a copy. Without `tail`, that needs no network unless the index is lost.
    ///
    /// With `tail`, this takes the drive over: it claims the copy, fetches what the folder lacks, and stores
    /// a state. From then on, a commit is durable once the tail has it.
    ///
    /// # Errors
    /// Same as [`LogStore::open`]. `Unavailable` if a restore is not finished, or if there is a later owner.
    /// `Exists` if a take-over would overwrite a drive. Errors of [`LogCopy`] and of [`TailStore`].
    pub fn open_with_copy(
        folder: &Path,
        settings: LogSettings,
        parts: &LogParts,
        copy: CopyParts,
        tail: Option<Arc<dyn TailStore>>,
    ) -> Result<Arc<Self>> {
        Self::open_with(Disk::new(folder.to_owned(), parts.trace.clone()), |disk| {
            copy::open(disk, settings, parts, copy, tail).map(|(engine, copy)| (engine, Some(copy)))
        })
    }

    fn open_with(
        disk: Disk,
        open: impl FnOnce(&Disk) -> Result<(Arc<Engine>, Option<LogCopy>)>,
    ) -> Result<Arc<Self>> {
        let opened = disk.lock_root().and_then(|lock| Ok((lock, open(&disk)?)));
        // Only these errors have the path: later ones are also sent to clients, which must not see it.
        let (lock, (engine, copy)) = opened.map_err(|error| error.about(disk.root().display()))?;
        let thread = {
            let engine = engine.clone();
            std::thread::Builder::new().name("larder-index".into()).spawn(move || engine.checkpoint_loop())
        };
        let thread = thread.map_err(|e| Error::io("start the checkpoint thread", e))?;
        Ok(Arc::new(Self { engine, checkpointer: Mutex::new(Some(thread)), copy, _lock: lock }))
    }

    /// Returns the copy of the log, if there is one.
    pub fn copy(&self) -> Option<&LogCopy> {
        self.copy.as_ref()
    }

    /// With a tail, waits until it has every commit so far. An answer that is sent after this shows nothing
    /// that the next owner could lack. Without a tail, returns at once.
    ///
    /// # Errors
    /// `Unavailable` if there is another owner, or the tail cannot be reached.
    pub fn wait_stored(&self) -> Result<()> {
        self.engine.appender.shown_end().map_or(Ok(()), |end| self.engine.appender.wait_durable(end))
    }

    /// Returns true if [`LogStore::wait_stored`] has nothing to wait for. Does not block.
    pub fn is_stored(&self) -> bool {
        self.engine.appender.shown_end().is_none_or(|end| self.engine.appender.is_durable(end))
    }

    /// Returns the key-value index for a catalog on this store.
    pub fn kv(self: &Arc<Self>) -> LogKv {
        LogKv(self.clone())
    }

    /// Returns the leases on the chunks of this store.
    pub fn leases(&self) -> &Leases {
        &self.engine.leases
    }

    /// Requests a checkpoint if the last request from here is [`LogSettings::checkpoint_ns`] ago and there
    /// are changes to move. Does not wait. The caller owns the clock and should call this periodically.
    pub fn checkpoint_if_due(&self, now: Timestamp) {
        self.engine.checkpoint_if_due(now);
    }

    /// Moves all committed changes into the index.
    pub fn checkpoint(&self) -> Result<()> {
        self.engine.checkpoint()
    }

    /// Garbage collection: deletes every chunk that `mark` does not report and no lease protects, and then
    /// compacts sparse segments. Reads and writes continue meanwhile.
    ///
    /// `mark` reports the live chunks and returns the number of manifest pages that it could not read. If
    /// there are any, no chunk is deleted, because such a page may list it.
    ///
    /// # Errors
    /// Returns errors of [`LogStore::check_complete`] and of `mark`; then nothing was deleted. After an error
    /// of the disk, the work done so far remains.
    pub fn collect(&self, mark: impl FnOnce(Mark<'_>) -> Result<u64>, pace: Pace<'_>) -> Result<GcStats> {
        collect::collect(&Maintenance::begin_deleting(&self.engine)?, mark, pace)
    }

    /// Runs `store`, which needs `len` bytes. If the disk is full, waits for garbage collections as long as
    /// they may help, and runs it again.
    fn with_collections<T>(&self, len: u64, mut store: impl FnMut() -> Result<T>) -> Result<T> {
        let shortage = self.leases().shortage();
        for _ in 0..COLLECTIONS_MAX {
            // Read before the attempt, so that a collection that ends after it is not missed.
            let finished = shortage.finished();
            match store() {
                Err(error)
                    if error.kind() == ErrorKind::NoSpace && shortage.wait_for_collection(len, finished) => {}
                done => return done,
            }
        }
        store()
    }

    /// Returns how many more bytes of chunks fit: into the drive if it can evict, else on the disk.
    fn free_bytes(&self) -> Result<u64> {
        let of_drive = self.copy.as_ref().map(LogCopy::available_bytes).transpose()?.flatten();
        of_drive.map_or_else(|| self.engine.reserve.available_bytes(), Ok)
    }

    /// Returns the approximate length of the log in bytes. This is cheap.
    pub fn log_bytes(&self) -> Result<u64> {
        self.engine.log_bytes()
    }

    /// Returns the chunks that no lease protects; if there are more than `count_max`, those that were written
    /// last. Reads the whole index of chunks.
    pub fn newest_chunks(&self, count_max: usize) -> Result<Vec<ChunkId>> {
        let mut found = Vec::new();
        self.engine.each_slot(&[slot::CHUNK], |key, value| {
            let id = slot::chunk_of(&key)?;
            if let slot::Slot::Chunk(location) = slot::Slot::decode(&value)?
                && !self.leases().holds(&id)
            {
                found.push((std::cmp::Reverse(location.position), id));
            }
            if found.len() > 2 * count_max {
                keep_first(&mut found, count_max);
            }
            Ok(())
        })?;
        keep_first(&mut found, count_max);
        Ok(found.into_iter().map(|(_, id)| id).collect())
    }

    /// Evicts chunks that a server has too: deletes the least recently used chunks that `mark` does not
    /// report and no lease protects, and compacts, until `target` is reached or nothing more can be deleted.
    /// Stops between two segments if `go_on` returns false. Reads and writes continue meanwhile.
    ///
    /// # Errors
    /// Returns the same errors as [`LogStore::collect`].
    pub fn evict(
        &self,
        target: EvictionTarget,
        recent: &LruClock,
        mark: impl FnOnce(Mark<'_>) -> Result<u64>,
        go_on: &dyn Fn() -> bool,
    ) -> Result<Evicted> {
        evict::evict(
            &Maintenance::begin_deleting(&self.engine)?,
            EvictionScope::Oldest(target),
            recent,
            mark,
            go_on,
        )
    }

    /// Deletes the chunks in `chunks` that `mark` does not report and no lease protects, and compacts where
    /// that frees space.
    ///
    /// # Errors
    /// Returns the same errors as [`LogStore::collect`].
    pub fn release(
        &self,
        chunks: &HashSet<ChunkId>,
        recent: &LruClock,
        mark: impl FnOnce(Mark<'_>) -> Result<u64>,
        go_on: &dyn Fn() -> bool,
    ) -> Result<Evicted> {
        evict::evict(
            &Maintenance::begin_deleting(&self.engine)?,
            EvictionScope::Only(chunks),
            recent,
            mark,
            go_on,
        )
    }

    /// Checks that the index reflects every record that was ever in the log. Garbage collection must not rely
    /// on an incomplete index.
    ///
    /// # Errors
    /// `Corrupt` if the index was built from a log with damaged records; the message says what to do.
    pub fn check_complete(&self) -> Result<()> {
        self.engine.check_complete()
    }

    /// Reads and verifies every record. A damaged chunk is quarantined: reading it returns `Corrupt`, and
    /// putting it again repairs it. Metadata of damaged records is appended again from the index.
    ///
    /// # Errors
    /// Returns errors of the index. Read errors of the disk count as damage.
    pub fn scrub(&self, pace: Pace<'_>) -> Result<ScrubStats> {
        scrub::scrub(&mut Maintenance::begin(&self.engine), pace)
    }

    /// Builds a new index from the log, with the same content as the old one. Reads and writes continue
    /// meanwhile.
    ///
    /// # Errors
    /// `Corrupt` if the log has damaged records or lacks segments, because the current index may still have
    /// their content; and errors of the disk. After an error the old index stays in use.
    pub fn rebuild(&self) -> Result<()> {
        Maintenance::begin(&self.engine).rebuild(false)
    }

    /// Builds a new index from the readable part of the log and what the old index has of the rest. Accepts
    /// the loss of everything else: from then on the index counts as complete.
    pub fn rebuild_accepting_loss(&self) -> Result<()> {
        Maintenance::begin(&self.engine).rebuild(true)
    }

    /// Says which segments of the log are missing, or returns `None`. The store has opened without them,
    /// because its index is complete, but cannot read the chunks in them.
    pub fn missing_segments(&self) -> Option<String> {
        self.engine.segments.describe_missing()
    }

    /// Returns true if a chunk that a scrub has found damaged is neither repaired nor deleted.
    pub fn has_quarantined(&self) -> Result<bool> {
        Ok(!self.engine.keys(&[slot::QUARANTINED], None, 1)?.is_empty())
    }

    /// Returns statistics of the store. Reads the whole index.
    pub fn stats(&self) -> Result<Stats> {
        stats::stats(&self.engine)
    }

    /// Returns a hash of the index content. Stores with equal content have equal hashes, regardless of the
    /// history of their indexes.
    pub fn digest(&self) -> Result<[u8; 32]> {
        stats::digest(&self.engine)
    }

    /// Returns how often the log was synced since the store was opened.
    pub fn sync_stats(&self) -> SyncStats {
        self.engine.appender.sync_stats()
    }

    /// Returns true if the log was deleted or moved while it is in use. Another process may have a store in
    /// its place by now.
    pub fn was_deleted(&self) -> bool {
        self.engine.appender.check_in_place().is_err()
    }

    /// Returns true if the index had to be rebuilt when the store was opened.
    pub fn was_rebuilt(&self) -> bool {
        self.engine.rebuilt
    }

    /// Makes everything durable and closes the store, so that the next start has nothing to replay. Dropping
    /// the store does the same, but only logs errors.
    ///
    /// # Errors
    /// Returns errors of the disk, and `Internal` if the checkpointer panicked.
    pub fn close(&self) -> Result<()> {
        let Some(thread) = self.checkpointer.lock().take() else { return Ok(()) };
        self.leases().shortage().end();
        self.engine.work.lock().closing = true;
        self.engine.work_changed.notify_all();
        if thread.join().is_err() {
            return Err(Error::internal("checkpoint thread panicked"));
        }
        self.engine.appender.finish();
        match self.engine.close() {
            // Acknowledged changes are in the log, so a full disk must not prevent closing.
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "disk full; the next start replays the log");
                self.engine.appender.wait_durable(self.engine.appender.end())
            }
            done => done,
        }
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "store not closed properly; the next start replays the log");
        }
    }
}

impl ChunkStore for LogStore {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        self.copy.iter().try_for_each(|copy| copy.await_chunk(id))?;
        self.engine.chunk(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.engine.cached_chunk(id)
    }

    fn prefetch(&self, ids: &[ChunkId]) {
        self.engine.prefetch(ids);
        self.copy.iter().for_each(|copy| copy.prefetch(ids));
    }

    fn has_evicted(&self) -> bool {
        self.copy.as_ref().is_some_and(LogCopy::has_evicted)
    }

    fn fetch(&self, ids: &[ChunkId], then: Fetched) -> Option<Fetched> {
        match &self.copy {
            Some(copy) => copy.fetch(ids, then),
            None => Some(then),
        }
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<Put> {
        let len = body.len() as u64;
        self.copy.iter().try_for_each(|copy| copy.admit(len))?;
        let put = || self.engine.put_chunk(lease, id, body);
        let put = if lease.waits_for_space() { self.with_collections(len, put) } else { put() }?;
        lease.count(len);
        Ok(put)
    }

    fn put_all(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        let len: u64 = chunks.iter().map(|(_, body)| body.len() as u64).sum();
        self.copy.iter().try_for_each(|copy| copy.admit(len))?;
        let put = || self.engine.put_chunks(lease, chunks);
        let put = if lease.waits_for_space() { self.with_collections(len, put) } else { put() };
        put.map(|()| lease.count(len))
    }

    fn repair(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<()> {
        self.engine.replace_chunk(lease, id, body)
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let mut missing = Vec::new();
        for id in ids {
            if self.engine.location(id)?.is_none() {
                missing.push(*id);
            }
        }
        Ok(missing)
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        ids.iter()
            .map(|id| Ok(self.engine.location(id)?.map(|location| u64::from(location.raw_len))))
            .collect()
    }

    fn check_index(&self) -> Result<()> {
        self.engine.check_index()?;
        self.engine.appender.check_in_place()
    }

    fn sync(&self) -> Result<()> {
        self.engine.appender.wait_durable(self.engine.appender.end())
    }

    fn lease(&self) -> Lease {
        self.engine.leases.start()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        self.free_bytes().map(Some)
    }

    fn check_space(&self, len: u64) -> Result<()> {
        self.with_collections(len, || must_fit(len, self.free_bytes()?))
    }
}

/// Recovers the store in `disk`, which the caller has locked, and saves its index if that was rebuilt.
fn open_engine(
    disk: Disk,
    settings: LogSettings,
    parts: &LogParts,
    copy: Option<Arc<CopiedLog>>,
) -> Result<Engine> {
    let engine = recover::recover(disk, settings, parts, copy)?;
    match engine.rebuilt.then(|| engine.checkpoint()) {
        // A full disk must not prevent opening. The next start rebuilds the index again.
        Some(Err(error)) if error.kind().is_full() => tracing::warn!(%error, "rebuilt index not saved"),
        outcome => outcome.unwrap_or(Ok(()))?,
    }
    Ok(engine)
}

/// Keeps the `count` least items, in any order.
fn keep_first<T: Ord>(items: &mut Vec<T>, count: usize) {
    if items.len() > count {
        items.select_nth_unstable(count);
        items.truncate(count);
    }
}
