//! The default backend: an append-only log, which is the source of truth, indexed by an LSM tree.
//!
//! A data directory is owned by one process at a time. It contains:
//!
//! - `segments/`: the log
//! - `index/`: the index, which is rebuilt from the log if deleted
//! - `segment-list`: the segments that are expected to exist
//! - `superblock` and `lock`
//! - `backup-state`: the contents of the backup in an object store, if any (see [`backup`])
//! - `backup-losses`: the objects that the backup is known to have lost, if any
//! - `backup-fetch`: exists while a restored drive is fetching its data back
//! - `floor`: the free space that a device leaves on its disk
//! - `reserve`: disk space that is released when the disk is full
//! - `staging/`: files being written, which are cleaned up by the code that creates them
//!
//! A write is appended to the log and then applied to a memtable. A checkpoint flushes the memtable
//! to the index.
//!
//! See `docs/design/store.md` and `docs/decisions/0100-the-log-is-the-source-of-truth.md`.

mod admission;
mod appender;
pub mod backup;
mod backup_format;
mod checkpoint;
mod chunk_io;
mod codec;
mod disk;
mod end_marks;
mod engine;
mod feed;
mod feed_index;
mod floor;
mod format;
mod index;
mod inventory;
mod io_trace;
mod log_kv;
mod maintenance;
mod memtable;
mod record_reader;
mod recover;
mod repair;
mod reserve;
mod segments;
mod settings;
mod slot;
mod slot_cache;
mod stats;
mod verified_records;

#[cfg(fuzzing)]
pub(crate) use {
    backup_format::manifest::fuzz_check as fuzz_manifest, codec::fuzz_check as fuzz_chunk,
    format::edits::fuzz_check as fuzz_edits, format::record::fuzz_check as fuzz_record,
    format::superblock::fuzz_check as fuzz_superblock, segments::fuzz_segment_list,
};

pub use appender::SyncStats;
pub use backup_format::fetch_cost_bytes;
pub use disk::Disk;
pub use floor::{Headroom, SpaceReservation, floor_bytes};
pub use inventory::Inventory;
pub use io_trace::{IoEvent, IoOperation, IoTrace, SimulatedSpace};
pub use maintenance::access::Throttle;
pub use maintenance::evict::{EvictionStats, EvictionTarget};
pub use maintenance::gc::MarkFn;
pub use maintenance::scrub::ScrubStart;
pub use settings::{LogDeps, LogSettings};
pub use stats::{GcStats, ScrubStats, SegmentStats, StoreStats};

use crate::chunks::{ChunkStore, FetchCallback, Lease, Leases, PutOutcome, check_fits};
use crate::lru_clock::LruClock;
use crate::workers;
use backup::{BackupDeps, LogBackup, TailStore};
use backup_format::RemoteLog;
use bytes::Bytes;
use disk::DataDirLock;
use engine::Engine;
use larder_core::{ChunkId, Error, ErrorKind, Result, Timestamp};
use maintenance::access::Maintenance;
use maintenance::evict::EvictionScope;
use maintenance::{evict, gc, scrub};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

/// The maximum number of garbage collections that one write waits for. It is two because a
/// collection may already be running, and space that was released after it began is only freed by
/// the next one.
const MAX_GC_WAITS: usize = 2;

/// A store in a data directory. It is a chunk store, and [`LogStore::kv`] provides the key-value
/// index for a catalog.
pub struct LogStore {
    engine: Arc<Engine>,
    checkpointer: Mutex<Option<JoinHandle<()>>>,
    backup: Option<LogBackup>,
    _lock: DataDirLock,
}

/// The key-value index of a [`LogStore`], for [`crate::KvCatalog`].
#[derive(Clone)]
pub struct LogKv(Arc<LogStore>);

impl LogStore {
    /// Opens or creates the store in `folder`.
    ///
    /// # Errors
    /// `Conflict` if another process has the store open (the message includes its process id);
    /// `Unsupported` if it was written by an incompatible version of Larder; `Denied` if the
    /// encryption key is wrong; `Corrupt` if segments are missing and the index cannot make up for
    /// them; disk errors.
    pub fn open(folder: &Path, settings: LogSettings, deps: &LogDeps) -> Result<Arc<Self>> {
        Self::open_with(Disk::new(folder.to_owned(), deps.trace.clone()), |disk| {
            if backup::has_backup(folder) {
                return Err(Error::invalid(
                    "this drive has a backup and cannot be opened without it",
                )
                .with_hint("specify the backup with --backup"));
            }
            open_without_backup(disk, settings, deps)
        })
    }

    /// Opens or creates a store with a backup. Without `tail`, this needs no network unless the
    /// index is lost.
    ///
    /// With `tail`, this server becomes the primary: it claims the backup, fetches whatever the
    /// directory lacks, and stores a backup manifest. From then on, a commit is durable only once
    /// it is in the WAL tail.
    ///
    /// # Errors
    /// Same as [`LogStore::open`]; `Unavailable` if a restore is unfinished or there is a newer
    /// primary; `Exists` if the failover would overwrite a drive; any error from [`LogBackup`] or
    /// [`TailStore`].
    pub fn open_with_backup(
        folder: &Path,
        settings: LogSettings,
        deps: &LogDeps,
        backup: BackupDeps,
        tail: Option<Arc<dyn TailStore>>,
    ) -> Result<Arc<Self>> {
        Self::open_with(Disk::new(folder.to_owned(), deps.trace.clone()), |disk| {
            backup::open(disk, settings, deps, backup, tail)
                .map(|(engine, backup)| (engine, Some(backup)))
        })
    }

    /// Opens the store in `folder` without writing to it, so `folder` may be a snapshot or a
    /// failing disk.
    ///
    /// The index is rebuilt in the empty folder `scratch`. Changes go there too, and are meant to
    /// be thrown away with it. Damaged and missing segments are skipped, and
    /// [`LogStore::check_complete`] reports them. Offloaded data is not fetched.
    ///
    /// # Errors
    /// Same as [`LogStore::open`], except for missing segments.
    pub fn open_read_only(folder: &Path, scratch: &Path, deps: &LogDeps) -> Result<Arc<Self>> {
        // Short segments keep the space reserved in `scratch` small.
        let settings = LogSettings {
            segment_bytes: 4 << 20,
            reserve_bytes: 0,
            ..LogSettings::default()
        };
        Self::open_with(
            Disk::overlay(folder.to_owned(), scratch.to_owned()),
            |disk| open_without_backup(disk, settings, deps),
        )
    }

    fn open_with(
        disk: Disk,
        open: impl FnOnce(&Disk) -> Result<(Arc<Engine>, Option<LogBackup>)>,
    ) -> Result<Arc<Self>> {
        let opened = disk.lock_root().and_then(|lock| Ok((lock, open(&disk)?)));
        // Add the directory's path only to errors from opening. Later errors are also sent to
        // clients, which must not see the path.
        let folder = disk.base().unwrap_or(disk.root());
        let (lock, (engine, backup)) = opened.map_err(|error| error.context(folder.display()))?;
        let thread = {
            let engine = engine.clone();
            workers::spawn("larder-index", move || engine.checkpoint_loop())
        };
        let thread = thread.map_err(|e| Error::io("start the checkpoint thread", e))?;
        Ok(Arc::new(Self {
            engine,
            checkpointer: Mutex::new(Some(thread)),
            backup,
            _lock: lock,
        }))
    }

    /// Returns the store's backup, if it has one.
    pub fn backup(&self) -> Option<&LogBackup> {
        self.backup.as_ref()
    }

    /// Waits until all commits so far are in the WAL tail. A response sent afterward reveals
    /// nothing that could be lost in a failover. Returns immediately if there is no WAL tail.
    ///
    /// # Errors
    /// `Unavailable` if another server has become primary or the WAL tail is unreachable.
    pub fn wait_replicated(&self) -> Result<()> {
        match self.engine.appender.committed_end() {
            Some(end) => self.engine.appender.wait_durable(end),
            None => Ok(()),
        }
    }

    /// Returns true if [`LogStore::wait_replicated`] has nothing to wait for. Does not block.
    pub fn is_replicated(&self) -> bool {
        self.engine
            .appender
            .committed_end()
            .is_none_or(|end| self.engine.appender.is_durable(end))
    }

    /// Returns the key-value index for a catalog on this store.
    pub fn kv(self: &Arc<Self>) -> LogKv {
        LogKv(self.clone())
    }

    /// Returns the leases on the chunks of this store.
    pub fn leases(&self) -> &Leases {
        &self.engine.leases
    }

    /// Requests a background checkpoint if there are changes to flush and
    /// [`LogSettings::checkpoint_interval_ns`] has passed since this method last requested one. The
    /// caller supplies the time and should call this periodically.
    pub fn checkpoint_if_due(&self, now: Timestamp) {
        self.engine.checkpoint_if_due(now);
    }

    /// Flushes all committed changes to the index.
    pub fn checkpoint(&self) -> Result<()> {
        self.engine.checkpoint()
    }

    /// Runs garbage collection: deletes every chunk that is neither reported by `mark` nor leased,
    /// then compacts sparse segments. Reads and writes continue concurrently.
    ///
    /// `mark` reports the live chunks and returns the number of manifest pages it could not read.
    /// If there are any, no chunks are deleted, because an unread page could reference any of them.
    ///
    /// # Errors
    /// Any error from [`LogStore::check_complete`] or `mark`, in which case nothing was deleted.
    /// After a disk error, the work done so far is kept.
    pub fn collect(
        &self,
        mark: impl FnOnce(MarkFn<'_>) -> Result<u64>,
        throttle: Throttle<'_>,
    ) -> Result<GcStats> {
        gc::collect(&Maintenance::begin_deleting(&self.engine)?, mark, throttle)
    }

    /// Runs `write`, which needs `len` bytes. If the disk is full, waits for garbage collection and
    /// retries, as long as a collection might help.
    fn retry_after_gc<T>(&self, len: u64, mut write: impl FnMut() -> Result<T>) -> Result<T> {
        let shortage = self.leases().shortage();
        for _ in 0..MAX_GC_WAITS {
            // Read the count before the attempt, so that a collection that finishes between the
            // attempt and the wait is not missed.
            let finished_collections = shortage.finished_collections();
            let error = match write() {
                Err(error) if error.kind() == ErrorKind::NoSpace => error,
                done => return done,
            };
            let should_retry = shortage.wait_for_collection(len, finished_collections);
            if !should_retry {
                return Err(error);
            }
        }
        write()
    }

    /// Finds out whether the disk or the backup is to blame for a chunk that cannot be read.
    fn handle_damaged_chunk(&self, id: &ChunkId, error: &Error) {
        // A quarantined chunk has no location, and has been accounted for already.
        if let Ok(Some(location)) = self.engine.location(id)
            && !self.is_offloaded(id)
        {
            tracing::warn!(chunk = %id, at = %location.position, %error, "chunk damaged");
            self.engine.disk.record_error();

            // A cache must count the chunk as missing, so that it is fetched again.
            if self.engine.settings.is_cache {
                let log = Maintenance::for_quarantine(&self.engine);
                if let Err(error) = log.quarantine(id, location, error) {
                    tracing::warn!(%error, chunk = %id, "damaged chunk not quarantined");
                }
            }
        }
        if let Some(backup) = &self.backup {
            backup.quarantine_lost_with(id);
        }
    }

    /// Returns how many more bytes of chunks fit. The limit is the drive's capacity if it can
    /// offload, and the free disk space otherwise.
    fn free_bytes(&self) -> Result<u64> {
        if let Some(backup) = &self.backup
            && let Some(drive_bytes) = backup.available_bytes()?
        {
            return Ok(drive_bytes);
        }
        self.engine.reserve.available_bytes()
    }

    /// Measures how close the disk is to the point at which new content stops.
    pub fn headroom(&self) -> Result<Headroom> {
        self.engine.reserve.headroom()
    }

    /// Returns an empty reservation, which counts against the [headroom](LogStore::headroom) of a
    /// cache.
    pub fn space_reservation(&self) -> SpaceReservation {
        self.engine.reserve.reservation()
    }

    /// Returns true unless `len` bytes would not even fit with the whole log evicted.
    pub fn could_fit(&self, len: u64) -> Result<bool> {
        Ok(self.free_bytes()?.saturating_add(self.log_bytes()?) >= len)
    }

    /// Returns the approximate length of the log in bytes. This is cheap.
    pub fn log_bytes(&self) -> Result<u64> {
        self.engine.log_bytes()
    }

    /// Returns up to `max_count` of the most recently written chunks that are not leased, and
    /// passes the leased chunks to `on_leased`. Scans the whole chunk index.
    pub fn newest_chunks(
        &self,
        max_count: usize,
        mut on_leased: impl FnMut(ChunkId),
    ) -> Result<Vec<ChunkId>> {
        let mut found = Vec::new();
        self.engine.for_each_slot(&[slot::CHUNK], |key, value| {
            let id = slot::parse_chunk_key(&key)?;
            if let slot::Slot::Chunk(location) = slot::Slot::decode(&value)? {
                if self.leases().protects(&id) {
                    on_leased(id);
                } else {
                    found.push((std::cmp::Reverse(location.position), id));
                }
            }
            if found.len() > max_count.saturating_mul(2) {
                keep_smallest(&mut found, max_count);
            }
            Ok(())
        })?;
        keep_smallest(&mut found, max_count);
        Ok(found.into_iter().map(|(_, id)| id).collect())
    }

    /// Evicts cached chunks that the server also has. Deletes the least recently used chunks that
    /// are neither reported by `mark` nor leased, and compacts, until `target` is reached or
    /// nothing more can be deleted. Stops between segments if `should_continue` returns false.
    /// Reads and writes continue concurrently.
    ///
    /// # Errors
    /// Same as [`LogStore::collect`].
    pub fn evict(
        &self,
        target: EvictionTarget,
        lru: &LruClock,
        mark: impl FnOnce(MarkFn<'_>) -> Result<u64>,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<EvictionStats> {
        evict::evict(
            &Maintenance::begin_deleting(&self.engine)?,
            EvictionScope::Oldest(target),
            lru,
            mark,
            should_continue,
        )
    }

    /// Deletes the chunks in `chunks` that `mark` does not report and no lease protects, and
    /// compacts where that frees space.
    ///
    /// # Errors
    /// Returns the same errors as [`LogStore::collect`].
    pub fn evict_chunks(
        &self,
        chunks: &HashSet<ChunkId>,
        lru: &LruClock,
        mark: impl FnOnce(MarkFn<'_>) -> Result<u64>,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<EvictionStats> {
        evict::evict(
            &Maintenance::begin_deleting(&self.engine)?,
            EvictionScope::Only(chunks),
            lru,
            mark,
            should_continue,
        )
    }

    /// Returns the space of deleted chunks and keys to the file system, by compacting every segment
    /// of which more than a tenth is unused. Stops between segments if `should_continue` returns
    /// false.
    ///
    /// # Errors
    /// `NoSpace` if the disk is too full to compact a segment; those of [`LogStore::collect`].
    pub fn shrink_log(&self, should_continue: &dyn Fn() -> bool) -> Result<()> {
        evict::shrink(&Maintenance::begin_deleting(&self.engine)?, should_continue)
    }

    /// Rewrites the whole index without its deleted entries, if the disk has room for that.
    pub fn shrink_index(&self) -> Result<()> {
        let log = Maintenance::begin(&self.engine);
        log.check_in_place()?;
        self.engine.checkpoint()?;
        self.engine.index()?.merge_all()
    }

    /// Calls `visit` with each stored chunk, and the bytes that it takes in the log.
    pub fn for_each_chunk(&self, mut visit: impl FnMut(&ChunkId, u64)) -> Result<()> {
        self.engine.for_each_slot(&[slot::CHUNK], |key, value| {
            if let slot::Slot::Chunk(location) = slot::Slot::decode(&value)? {
                visit(&slot::parse_chunk_key(&key)?, location.record_bytes());
            }
            Ok(())
        })
    }

    /// Checks that the index reflects every record that was ever in the log. Garbage collection
    /// must not rely on an incomplete index.
    ///
    /// # Errors
    /// `Corrupt` if the index was built from a log with damaged records; the message says what to
    /// do.
    pub fn check_complete(&self) -> Result<()> {
        self.engine.check_complete()
    }

    /// Reads and verifies every record, and repairs damage from the backup. A chunk that remains
    /// damaged is quarantined: reading it returns `Corrupt`, and putting it again repairs it. The
    /// metadata in damaged records is recovered from the index and appended again.
    ///
    /// # Errors
    /// Index errors; `Unavailable` if this thread's work is canceled. Disk read errors are counted
    /// as damage instead.
    pub fn scrub(&self, throttle: Throttle<'_>) -> Result<ScrubStats> {
        self.scrub_from(ScrubStart::BEGINNING, throttle)
    }

    /// Like [`LogStore::scrub`], but can resume an earlier scrub.
    pub fn scrub_from(&self, start: ScrubStart<'_>, throttle: Throttle<'_>) -> Result<ScrubStats> {
        // In a drive that does not offload, holes stand for a lost segment or an unfinished restore.
        // Whatever cannot be fetched now is counted as offloaded.
        if let Some(backup) = &self.backup
            && !backup.offloads()
            && let Err(error) = backup.fetch_back()
        {
            tracing::warn!(%error, "cannot fetch data back from the backup");
        }
        scrub::scrub(&mut Maintenance::begin(&self.engine), start, throttle)
    }

    /// Quarantines those of the chunks `ids` that the store lacks, although files need them. This
    /// happens if an index was built without their records.
    pub fn quarantine_absent(&self, ids: &[ChunkId]) -> Result<()> {
        let log = Maintenance::for_quarantine(&self.engine);
        ids.iter().try_for_each(|id| log.quarantine_absent(id))
    }

    /// Returns how often the disk has failed a request or returned damaged data since the last call,
    /// whether or not the damage could be repaired.
    pub fn take_disk_errors(&self) -> u64 {
        self.engine.disk.take_errors()
    }

    /// Builds a new index from the log, with the same content as the old one. Reads and writes
    /// continue meanwhile.
    ///
    /// # Errors
    /// `Corrupt` if the log has damaged records or lacks segments, because the current index may
    /// still have their content; and errors of the disk. After an error the old index stays in use.
    pub fn rebuild(&self) -> Result<()> {
        let accept_loss = false;
        Maintenance::begin(&self.engine).rebuild(accept_loss)
    }

    /// Builds a new index from the readable part of the log, plus whatever the old index has of the
    /// rest. Everything else is accepted as lost, and the index counts as complete from then on.
    pub fn rebuild_accepting_loss(&self) -> Result<()> {
        let accept_loss = true;
        Maintenance::begin(&self.engine).rebuild(accept_loss)
    }

    /// Describes the missing segments of the log, if any. The store could be opened without them
    /// because its index is complete, but their chunks are unreadable.
    pub fn missing_segments(&self) -> Option<String> {
        self.engine.segments.describe_missing()
    }

    /// Returns true if any chunk that a scrub found damaged has not been repaired or deleted yet.
    pub fn has_quarantined(&self) -> Result<bool> {
        Ok(!self.engine.keys(&[slot::QUARANTINED], None, 1)?.is_empty())
    }

    /// Returns the quarantined chunks.
    pub fn quarantined(&self) -> Result<Vec<ChunkId>> {
        let keys = self.engine.keys(&[slot::QUARANTINED], None, usize::MAX)?;
        keys.iter().map(|key| slot::parse_chunk_key(key)).collect()
    }

    /// Returns statistics of the store. Reads the whole index.
    pub fn stats(&self) -> Result<StoreStats> {
        stats::stats(&self.engine)
    }

    /// Returns the size of each chunk and of the data directory. Reads the whole index, and needs
    /// 16 bytes of memory per chunk.
    pub fn inventory(&self) -> Result<Inventory> {
        Inventory::read(&self.engine, self.offloaded_bytes()?)
    }

    /// Returns how many bytes of the log are only in the backup.
    pub fn offloaded_bytes(&self) -> Result<u64> {
        if !self.has_offloaded() {
            return Ok(0);
        }
        let segments = &self.engine.segments;
        let local_bytes = segments
            .numbers()
            .into_iter()
            .map(|number| segments.occupied_bytes(number))
            .sum();
        Ok(self.engine.log_bytes()?.saturating_sub(local_bytes))
    }

    /// Returns a hash of the index content. Stores with equal content have equal hashes, regardless
    /// of the history of their indexes.
    pub fn digest(&self) -> Result<[u8; 32]> {
        stats::digest(&self.engine)
    }

    /// Returns how often the log was synced since the store was opened.
    pub fn sync_stats(&self) -> SyncStats {
        self.engine.appender.sync_stats()
    }

    /// Returns true if the log was deleted or moved while in use. Another process may now have a
    /// store at the same path.
    pub fn was_deleted(&self) -> bool {
        self.engine.appender.check_in_place().is_err()
    }

    /// Returns true if the index had to be rebuilt when the store was opened.
    pub fn was_rebuilt(&self) -> bool {
        self.engine.rebuilt
    }

    /// Makes everything durable and closes the store, so that the next start has nothing to replay.
    /// Dropping the store does the same, but only logs errors.
    ///
    /// # Errors
    /// Disk errors; `Internal` if the checkpointer panicked.
    pub fn close(&self) -> Result<()> {
        let Some(thread) = self.checkpointer.lock().take() else {
            return Ok(());
        };
        self.leases().shortage().shut_down();
        self.engine.checkpointer.lock().closing = true;
        self.engine.checkpointer_changed.notify_all();
        if thread.join().is_err() {
            return Err(Error::internal("checkpoint thread panicked"));
        }
        self.engine.appender.close();
        match self.engine.close() {
            // Acknowledged changes are in the log, so a full disk must not prevent closing.
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "disk full; the next start replays the log");
                self.engine
                    .appender
                    .wait_durable(self.engine.appender.end())
            }
            done => done,
        }
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::warn!(%error, "store not closed cleanly; the next start replays the log");
        }
    }
}

impl ChunkStore for LogStore {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        if let Some(backup) = &self.backup {
            backup.wait_for_chunk(id)?;
        }

        let body = self.engine.get_chunk(id);
        if let Err(error) = &body
            && error.kind() == ErrorKind::Corrupt
        {
            self.handle_damaged_chunk(id, error);
        }
        body
    }

    fn is_compressed(&self, id: &ChunkId) -> bool {
        self.engine.compressed_location(id).is_some()
    }

    fn get_compressed(&self, id: &ChunkId) -> Result<Option<Bytes>> {
        if let Some(backup) = &self.backup {
            backup.wait_for_chunk(id)?;
        }
        self.engine.compressed_chunk(id)
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.engine.cached_chunk(id)
    }

    fn read_ahead(&self, ids: &[ChunkId]) {
        self.engine.read_ahead(ids);
        if let Some(backup) = &self.backup {
            backup.read_ahead(ids);
        }
    }

    fn has_offloaded(&self) -> bool {
        self.backup.as_ref().is_some_and(LogBackup::has_offloaded)
    }

    fn is_offloaded(&self, id: &ChunkId) -> bool {
        self.backup
            .as_ref()
            .is_some_and(|backup| backup.is_offloaded(id))
    }

    fn fetch(&self, ids: &[ChunkId], on_done: FetchCallback) -> Option<FetchCallback> {
        match &self.backup {
            Some(backup) => backup.fetch(ids, on_done),
            None => Some(on_done),
        }
    }

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        let len = body.len() as u64;
        if let Some(backup) = &self.backup {
            backup.admit(len)?;
        }

        let put = || self.engine.put_chunk(lease, id, body);
        let outcome = if lease.waits_for_space() {
            self.retry_after_gc(len, put)?
        } else {
            put()?
        };
        lease.add_bytes(len);
        Ok(outcome)
    }

    fn put_all(&self, lease: &Lease, chunks: &[(ChunkId, Bytes)]) -> Result<()> {
        let len: u64 = chunks.iter().map(|(_, body)| body.len() as u64).sum();
        if let Some(backup) = &self.backup {
            backup.admit(len)?;
        }

        let put = || self.engine.put_chunks(lease, chunks);
        if lease.waits_for_space() {
            self.retry_after_gc(len, put)?;
        } else {
            put()?;
        }
        lease.add_bytes(len);
        Ok(())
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
            .map(|id| {
                Ok(self
                    .engine
                    .location(id)?
                    .map(|location| u64::from(location.raw_len)))
            })
            .collect()
    }

    fn check_index(&self) -> Result<()> {
        self.engine.check_index()?;
        self.engine.appender.check_in_place()
    }

    fn check_writable(&self) -> Result<()> {
        self.engine.appender.lock().map(drop)
    }

    fn sync(&self) -> Result<()> {
        self.engine
            .appender
            .wait_durable(self.engine.appender.end())
    }

    fn lease(&self) -> Lease {
        self.engine.leases.start()
    }

    fn available_bytes(&self) -> Result<Option<u64>> {
        self.free_bytes().map(Some)
    }

    fn check_space(&self, len: u64) -> Result<()> {
        self.retry_after_gc(len, || {
            if let Some(backup) = &self.backup {
                backup.check_capacity(len)?;
            }
            check_fits(len, self.free_bytes()?)
        })?;
        // The caller may write a file of its own, as folder sync does.
        self.engine.reserve.expect_write(len);
        Ok(())
    }
}

fn open_without_backup(
    disk: &Disk,
    settings: LogSettings,
    deps: &LogDeps,
) -> Result<(Arc<Engine>, Option<LogBackup>)> {
    let engine = open_engine(disk.clone(), settings, deps, None)?;
    Ok((Arc::new(engine), None))
}

/// Recovers the store in `disk`, which the caller has locked, and persists the index if it was
/// rebuilt.
fn open_engine(
    disk: Disk,
    settings: LogSettings,
    deps: &LogDeps,
    backup: Option<Arc<RemoteLog>>,
) -> Result<Engine> {
    let engine = recover::recover(disk, settings, deps, backup)?;
    if engine.rebuilt {
        match engine.checkpoint() {
            // A full disk must not prevent opening. The next start rebuilds the index again.
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "rebuilt index not saved")
            }
            outcome => outcome?,
        }
    }
    if settings.is_cache {
        // Other programs may fill a laptop's disk before the first checkpoint.
        engine.reserve.replenish();
    }
    Ok(engine)
}

/// Keeps the `count` smallest items, in no particular order.
fn keep_smallest<T: Ord>(items: &mut Vec<T>, count: usize) {
    if items.len() > count {
        items.select_nth_unstable(count);
        items.truncate(count);
    }
}
