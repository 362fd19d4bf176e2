//! Keeps a device's local cache within its size limit.
//!
//! Only chunks that the server also has are evicted, so unsent changes are never lost. Eviction
//! runs on a single thread, and never at the same time as a maintenance job.

use crate::outbox::MirrorStore;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, MINUTE_NS, NodeId, NodeKind, Result};
use larder_drive::maintenance::{Maintenance, MaintenanceLock};
use larder_drive::{DeviceRules, Drive, PinOutcome, Stoppable, Subtree, Worker};
use larder_policy::selective_sync::{Decision, Placement};
use larder_store::capacity::EvictionReason;
use larder_store::catalog::{CatalogFeed, Cursor};
use larder_store::log::{self, EvictionStats, EvictionTarget, LogStore};
use larder_store::{Capacity, CatalogChange, ChunkStore, KvCatalog};
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default limit is the disk size divided by this number.
const DISK_DIVISOR: u64 = 10;
/// Lower bound for the default limit.
const MIN_LIMIT_BYTES: u64 = 1 << 30;
/// The size of a segment is at most the cache's size limit divided by this number, because space in
/// the active segment cannot be freed.
const SEGMENT_DIVISOR: u64 = 16;
/// Minimum size of a segment.
const MIN_SEGMENT_BYTES: u64 = 4 << 20;
/// Memtable size on a device, in bytes. Two full memtables can exist while a device crawls a large
/// project.
const MEMTABLE_BYTES: usize = 12 << 20;
/// Block cache size for a device's index, in bytes. This covers about 30,000 files, and the kernel
/// caches the rest.
const INDEX_CACHE_BYTES: u64 = 8 << 20;
/// How often the evictor checks whether protected data has become evictable.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many [`CHECK_INTERVAL`] intervals an eviction on a full disk waits for another maintenance
/// job to finish. Writers wait 20 s for the eviction before failing.
const MAX_LOCK_WAITS: u32 = 15;
/// After each attempt, periodic checks pause for this multiple of the attempt's duration.
const IDLE_FACTOR: u32 = 10;
/// If nothing else can be evicted, local history is purged in steps, each of which divides the
/// retention period by this number.
const HISTORY_DIVISOR: i64 = 8;
/// Once the retention period is this short, the next step purges all history.
const MIN_HISTORY_NS: i64 = MINUTE_NS;
/// Maximum number of concurrent changes that are examined individually after an eviction.
const MAX_TRACKED_CHANGES: usize = 10_000;

/// Returns the default size limit for a mirror's log in the directory `data`: a tenth of the disk,
/// and at least 1 GiB.
pub fn default_limit_bytes(data: &Path) -> Result<u64> {
    let disk = rustix::fs::statvfs(data)
        .map_err(|e| Error::io(format!("statvfs {}", data.display()), e.into()))?;
    Ok((disk.f_blocks.saturating_mul(disk.f_frsize) / DISK_DIVISOR).max(MIN_LIMIT_BYTES))
}

/// Returns log settings suited to a cache with the given size limit.
pub fn log_settings(limit_bytes: u64) -> log::LogSettings {
    let defaults = log::LogSettings::default();
    let proportional_bytes = (limit_bytes / SEGMENT_DIVISOR).max(MIN_SEGMENT_BYTES);
    let segment_bytes = u32::try_from(proportional_bytes)
        .unwrap_or(u32::MAX)
        .min(defaults.segment_bytes);
    log::LogSettings {
        segment_bytes,
        memtable_bytes: MEMTABLE_BYTES,
        index_cache_bytes: INDEX_CACHE_BYTES,
        is_cache: true,
        ..defaults
    }
}

/// The result of dropping the local copy of some files.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct FreeReport {
    /// Bytes that were dropped.
    pub freed_bytes: u64,
    /// Bytes that were kept because other files use them.
    pub kept_bytes: u64,
    /// Files skipped because a rule pins them to this device.
    pub pinned_files: u64,
    /// Files skipped because they have unsent changes.
    pub unsent_files: u64,
    /// Files skipped because they are open for writing.
    pub open_files: u64,
    /// Files skipped because they are being fetched.
    pub fetching_files: u64,
}

/// Evicts chunks in the background until it is stopped.
pub struct Evictor {
    task: Arc<EvictionTask>,
    worker: Worker<EvictionTask>,
}

struct EvictionTask {
    capacity: Arc<Capacity>,
    store: Arc<LogStore>,
    catalog: Arc<KvCatalog>,
    outbox: MirrorStore,
    drive: Arc<Drive>,
    lock: Arc<MaintenanceLock>,
    history_ns: i64,
}

/// The data that an eviction must not remove. If this data keeps the log above its limit, another
/// attempt is pointless until the set changes.
#[derive(Clone, Debug, Default)]
struct ProtectedSet {
    outbox_len: u64,
    fetching_count: usize,
    in_use: HashSet<NodeId>,
    /// The position in the catalog's change feed just before the set was computed.
    cursor: Cursor,
}

impl ProtectedSet {
    /// Returns true if both sets protect the same data.
    fn is_same(&self, other: &Self) -> bool {
        (self.outbox_len, self.fetching_count, &self.in_use)
            == (other.outbox_len, other.fetching_count, &other.in_use)
    }
}

impl Evictor {
    /// Starts a thread that keeps a mirror within the capacity `capacity`. `jobs` are the mirror's
    /// maintenance jobs. History is retained for `history_ns`, space permitting.
    pub fn start(capacity: Arc<Capacity>, jobs: &Maintenance, history_ns: i64) -> Result<Self> {
        let Maintenance {
            drive,
            store,
            catalog,
            lock,
            ..
        } = jobs.clone();
        let outbox = MirrorStore::new(catalog.clone());
        let task = Arc::new(EvictionTask {
            capacity,
            store,
            catalog,
            outbox,
            drive,
            lock,
            history_ns,
        });
        let worker = Worker::spawn("larder-evict", &task, EvictionTask::run)?;
        Ok(Self { task, worker })
    }

    /// Drops the local copy of the file at `path`, or of all files under the folder at `path`.
    /// Files that are pinned, unsent or in use are kept. Before dropping anything, this confirms
    /// that the server still has the changes that this device sent.
    ///
    /// # Errors
    /// `Denied` if the path is pinned, `Conflict` if the server may be missing changes from this
    /// device, or any error from the server or the store.
    pub fn free(&self, path: &DrivePath) -> Result<FreeReport> {
        let drive = &*self.task.drive;
        let local_catalog = &*self.task.catalog;
        let (Some(placements), Some(fetcher)) = (drive.placements(), drive.fetcher()) else {
            return Ok(FreeReport::default());
        };

        let root = drive.resolve(path)?;
        let device_rules = placements.current();
        let decision = device_rules.decide(path, root.kind);
        if decision.placement == Placement::Pinned {
            return Err(pinned_error(&device_rules, path, decision));
        }

        // The server may have been restored from an older backup, which would make this the only
        // copy.
        if let Some(outbox) = drive.catalog().outbox() {
            outbox.verify_acknowledged().map_err(unconfirmed_error)?;
        }

        let mut chunks = HashMap::new();
        let mut freed = FreeReport::default();
        let open: HashSet<NodeId> = drive.files_in_use().writers().into_iter().collect();
        let fetching: HashSet<NodeId> = fetcher.unfinished().into_iter().collect();

        // The local catalog lacks the files that the server has not listed yet, but those files
        // have no cached chunks to drop.
        let subtree = Subtree {
            catalog: local_catalog,
            root,
            path: path.clone(),
        };
        subtree.for_each_file(
            |_| true,
            |file_path, node| {
                if !node.is_file() {
                    return Ok(());
                }
                if device_rules.decide(file_path, NodeKind::File).placement == Placement::Pinned {
                    freed.pinned_files += 1;
                } else if drive.is_unsent(node.id)? {
                    freed.unsent_files += 1;
                } else if open.contains(&node.id) {
                    freed.open_files += 1;
                } else if fetching.contains(&node.id) {
                    freed.fetching_files += 1;
                } else {
                    chunks.extend(fetcher.resident_chunks(node.id)?);
                }
                Ok(())
            },
        )?;

        self.release(&chunks.keys().copied().collect::<HashSet<ChunkId>>())?;
        let ids: Vec<ChunkId> = chunks.keys().copied().collect();
        let dropped = drive.chunks().missing(&ids)?;
        freed.freed_bytes = dropped.iter().map(|id| chunks[id]).sum();
        freed.kept_bytes = chunks.values().sum::<u64>() - freed.freed_bytes;
        Ok(freed)
    }

    /// Drops the chunks in `chunks` that the server also has, unless they are in use or pinned.
    fn release(&self, chunks: &HashSet<ChunkId>) -> Result<()> {
        let task = &*self.task;
        let _guard = task.lock.acquire();
        let protected_set = task.protected_set()?;
        let mark = |live: log::MarkFn<'_>| task.mark_protected(&protected_set, live);
        let should_continue = || !task.capacity.is_shut_down();
        check_readable(task.store.evict_chunks(
            chunks,
            task.capacity.lru(),
            mark,
            &should_continue,
        )?)?;
        task.refetch_pinned(&protected_set)
    }

    /// Stops the thread.
    pub fn stop(&self) {
        self.worker.shut_down();
    }
}

impl Stoppable for EvictionTask {
    fn stop(&self) {
        self.capacity.shut_down();
    }
}

/// What the eviction thread remembers, to avoid scans that cannot free anything.
struct LastEviction {
    /// What the last eviction had to keep; `None` if it has to be repeated in any case.
    protected_set: Option<ProtectedSet>,
    /// Until this time, only a writer's request starts an eviction.
    idle_until: Instant,
}

impl EvictionTask {
    fn run(&self) {
        let mut last = LastEviction {
            protected_set: None,
            idle_until: Instant::now(),
        };

        while let Some(reason) = self.capacity.next_request(CHECK_INTERVAL) {
            let _span = tracing::debug_span!("evict").entered();
            if let Err(error) = self.evict_if_needed(reason, &mut last) {
                tracing::warn!(%error, "eviction failed");
                self.capacity.finish_eviction(None);
                last.protected_set = None;
                last.idle_until = Instant::now() + CHECK_INTERVAL * IDLE_FACTOR;
            }
        }
    }

    /// Evicts if a writer has asked for it, or if more may have become evictable since `last`.
    fn evict_if_needed(&self, reason: EvictionReason, last: &mut LastEviction) -> Result<()> {
        let start = Instant::now();
        let log_bytes = self.store.log_bytes()?;
        let is_requested = reason != EvictionReason::Idle;
        let is_due = log_bytes > self.capacity.limit_bytes() && start >= last.idle_until;
        if !is_requested && !is_due {
            return Ok(());
        }

        let protected_set = self.protected_set()?;
        let is_unchanged = last
            .protected_set
            .as_ref()
            .is_some_and(|last| protected_set.is_same(last));
        // An unchanged protected set is not enough to skip the eviction. A fetch checks the log's
        // size before it stores its chunks, so it can exceed the limit without making a request.
        if !is_requested && is_unchanged && !self.capacity.needs_eviction(log_bytes) {
            return Ok(());
        }

        let is_complete = self.free_space(reason, &protected_set)?;
        last.protected_set = is_complete.then_some(protected_set);
        last.idle_until = Instant::now() + start.elapsed() * IDLE_FACTOR;
        Ok(())
    }

    fn protected_set(&self) -> Result<ProtectedSet> {
        // Take the cursor first, so that it covers any changes that the reads below miss.
        let cursor = self.catalog.latest_cursor()?;
        let fetching = self
            .drive
            .fetcher()
            .map(|fetch| fetch.unfinished())
            .unwrap_or_default();
        let outbox_len = self.outbox.queue_state()?.len;

        let mut in_use = HashSet::from_iter(self.drive.files_in_use().writers());
        in_use.extend(fetching.iter().copied());
        if let Some(placements) = self.drive.placements() {
            in_use.extend(placements.pinned(&*self.catalog)?);
        }
        Ok(ProtectedSet {
            outbox_len,
            fetching_count: fetching.len(),
            in_use,
            cursor,
        })
    }

    /// Frees space. Returns false if the eviction has to wait for another maintenance job, or for
    /// the recovery of files after a restore. On a full disk, first waits a while for the other job
    /// to finish.
    fn free_space(&self, reason: EvictionReason, protected_set: &ProtectedSet) -> Result<bool> {
        let is_full = matches!(reason, EvictionReason::DiskFull { .. });
        if !self.may_evict(reason) {
            self.capacity.finish_eviction(None);
            return Ok(false);
        }

        let mut guard = self.lock.acquire_timeout(Duration::ZERO);
        let mut waits = if is_full { MAX_LOCK_WAITS } else { 0 };
        while guard.is_none() && waits > 0 && !self.capacity.is_shut_down() {
            guard = self.lock.acquire_timeout(CHECK_INTERVAL);
            waits -= 1;
        }
        let Some(_guard) = guard else {
            self.capacity.finish_eviction(None);
            return Ok(false);
        };

        let before = self.store.log_bytes()?;
        let target = self.capacity.target(reason, before);
        let mut evicted = self.evict(reason, target, protected_set)?;

        let goal_bytes = if is_full {
            target.log_bytes
        } else {
            self.capacity.limit_bytes()
        };
        let needs_more_space = || -> Result<bool> {
            let available_bytes = self.store.available_bytes()?.unwrap_or(u64::MAX);
            Ok(self.store.log_bytes()? > goal_bytes || available_bytes < target.available_bytes)
        };

        let mut age_ns = self.history_ns;
        // Local history is expendable, because the server has its own, and a purge keeps unsent
        // changes. A file that is being fetched is allowed to push the cache over its limit, so
        // during a fetch, history is purged only if the disk is full.
        let may_purge_history = is_full || protected_set.fetching_count == 0;
        while may_purge_history && age_ns > 0 && needs_more_space()? && self.may_evict(reason) {
            age_ns = if age_ns > MIN_HISTORY_NS {
                age_ns / HISTORY_DIVISOR
            } else {
                0
            };
            let purged = self.drive.retention().purge_history_older_than(age_ns)?;
            if purged.count > 0 {
                evicted = self.evict(reason, target, protected_set)?;
            }
        }

        let log_bytes = self.store.log_bytes()?;
        tracing::debug!(?evicted, before, log_bytes, "evicted");
        // `evicted.remaining_bytes` is only an estimate. If nothing could be evicted, the whole log
        // has to stay.
        let is_stuck = evicted.gc.chunks == 0 && evicted.gc.segments == 0;
        let remaining_bytes = if is_stuck {
            log_bytes
        } else {
            evicted.remaining_bytes
        };
        self.capacity.finish_eviction(Some(remaining_bytes));
        // `evict` stops early once `may_evict` turns false.
        let is_complete = self.may_evict(reason);
        Ok(is_complete)
    }

    /// Returns false after a shutdown, and while files are being recovered after a restore. A full
    /// disk cannot wait for the recovery, because the recovery needs some space too.
    fn may_evict(&self, reason: EvictionReason) -> bool {
        let is_recovering = self
            .drive
            .catalog()
            .outbox()
            .is_some_and(|outbox| outbox.is_recovering());
        let is_full = matches!(reason, EvictionReason::DiskFull { .. });
        let waits_for_recovery = is_recovering && !is_full;
        !self.capacity.is_shut_down() && !waits_for_recovery
    }

    fn evict(
        &self,
        reason: EvictionReason,
        target: EvictionTarget,
        protected_set: &ProtectedSet,
    ) -> Result<EvictionStats> {
        let should_continue = || self.may_evict(reason);
        let mark_protected = |live: log::MarkFn<'_>| self.mark_protected(protected_set, live);
        let evicted = check_readable(self.store.evict(
            target,
            self.capacity.lru(),
            mark_protected,
            &should_continue,
        )?)?;
        if evicted.gc.chunks > 0 {
            self.refetch_pinned(protected_set)?;
        }
        Ok(evicted)
    }

    /// Refetches the pinned files that may have been evicted: files that were not in the protected
    /// set, and files that changed after that set was computed.
    fn refetch_pinned(&self, protected_set: &ProtectedSet) -> Result<()> {
        let (Some(placements), Some(fetcher)) = (self.drive.placements(), self.drive.fetcher())
        else {
            return Ok(());
        };
        let Some(changed) = self.changed_since(&protected_set.cursor)? else {
            // Too much has changed, so wake the pinner, which checks all pinned files.
            self.drive.subscribers().notify_records();
            return Ok(());
        };

        for id in placements.pinned(&*self.catalog)? {
            let was_protected = protected_set.in_use.contains(&id) && !changed.contains(&id);
            if was_protected {
                continue;
            }
            let outcome = fetcher.pin(id);
            if !matches!(outcome, Ok(PinOutcome::Local | PinOutcome::Fetching)) {
                // Leave this file and the remaining files to the pinner.
                self.drive.subscribers().notify_records();
                return Ok(());
            }
        }
        Ok(())
    }

    /// Returns the nodes that got a name or new content since `cursor`, or `None` if there are too
    /// many.
    fn changed_since(&self, cursor: &Cursor) -> Result<Option<HashSet<NodeId>>> {
        let changes = match self.catalog.changes(cursor, MAX_TRACKED_CHANGES) {
            Ok((changes, _)) => changes,
            Err(error) if error.kind() == ErrorKind::Conflict => return Ok(None),
            Err(error) => return Err(error),
        };
        if changes.len() >= MAX_TRACKED_CHANGES {
            return Ok(None);
        }
        let node = |change: CatalogChange| match change {
            CatalogChange::Linked { node, .. } | CatalogChange::Content(node) => Some(node),
            CatalogChange::Unlinked { .. }
            | CatalogChange::Attrs(_)
            | CatalogChange::Record { .. }
            | CatalogChange::Lock(_) => None,
        };
        Ok(Some(changes.into_iter().filter_map(node).collect()))
    }

    fn mark_protected(&self, protected_set: &ProtectedSet, live: log::MarkFn<'_>) -> Result<u64> {
        let mut protected_nodes = self
            .outbox
            .dirty_nodes()
            .collect::<Result<HashSet<NodeId>>>()?;
        protected_nodes.extend(&protected_set.in_use);
        self.catalog
            .mark_mirror(&*self.store, &protected_nodes, |id| live(id))
    }
}

/// Returns the error used when the server cannot confirm that it has the files.
fn unconfirmed_error(error: Error) -> Error {
    Error::new(
        error.kind(),
        "nothing was freed, because the server has not confirmed that it has the files",
    )
    .with_source(error)
    .with_hint("try again once this device is in sync with the server")
}

fn pinned_error(device_rules: &DeviceRules, path: &DrivePath, decision: Decision) -> Error {
    let rule = decision.rule.map_or_else(String::new, |rule| {
        device_rules.rules.rules()[rule].to_string()
    });
    Error::denied(format!(
        "{path} is kept on this device by the rule {rule:?}: `larder unpin` removes it, \
         `larder rules` lists all"
    ))
}

fn check_readable(evicted: EvictionStats) -> Result<EvictionStats> {
    match evicted.gc.unreadable_pages {
        0 => Ok(evicted),
        pages => Err(Error::corrupt(format!(
            "{pages} manifest pages cannot be read: run `larder admin scrub`"
        ))),
    }
}
