//! Keeps a device's cache, which all its projects share, within its size limit.
//!
//! Only chunks that the server also has are evicted, so unsent changes are never lost. Eviction
//! runs on a single thread, and never at the same time as a maintenance job.

use crate::outbox::MirrorStore;
use crate::residency::find_even_if_hidden;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, MINUTE_NS, NodeId, NodeKind, Result};
use larder_drive::maintenance::{Maintenance, MaintenanceLock};
use larder_drive::{
    DeviceRules, Drive, Fetcher, PinOutcome, Placements, Stoppable, Subtree, Worker,
};
use larder_policy::selective_sync::{Decision, Placement};
use larder_store::capacity::EvictionReason;
use larder_store::catalog::{CatalogFeed, Cursor};
use larder_store::log::{self, EvictionStats, EvictionTarget, LogStore};
use larder_store::{Capacity, Catalog, CatalogChange, ChunkStore, KvCatalog};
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
/// While nothing is written to the cache, the interval doubles up to this limit.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);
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

/// A project whose chunks are in the cache.
#[derive(Clone)]
pub struct CachedProject {
    /// The project's mirror and outbox.
    pub catalog: Arc<KvCatalog>,
    /// The project's drive, or `None` while the project is not open.
    pub drive: Option<Arc<Drive>>,
    /// True if the server no longer has the project. None of its chunks are evicted.
    pub is_last_copy: bool,
}

/// Returns all projects in the cache. If it fails, nothing is evicted, because any chunk could
/// belong to an unsent change.
pub type CachedProjects = Box<dyn Fn() -> Result<Vec<CachedProject>> + Send + Sync>;

/// Evicts chunks in the background until it is stopped.
pub struct Evictor {
    task: Arc<EvictionTask>,
    worker: Worker<EvictionTask>,
}

struct EvictionTask {
    capacity: Arc<Capacity>,
    store: Arc<LogStore>,
    projects: CachedProjects,
    lock: Arc<MaintenanceLock>,
    history_ns: i64,
}

/// The data of one project that an eviction must not remove. If such data keeps the log above its
/// limit, another attempt is pointless until the set changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProtectedSet {
    outbox_len: u64,
    fetching_count: usize,
    in_use: HashSet<NodeId>,
    is_everything: bool,
}

/// A project as an eviction sees it.
struct ProjectSnapshot {
    project: CachedProject,
    protected: ProtectedSet,
    /// The position in the catalog's change feed just before `protected` was computed.
    cursor: Cursor,
}

impl Evictor {
    /// Starts a thread that keeps the store of `jobs` within `capacity`. History is retained for
    /// `history_ns`, space permitting.
    pub fn start(
        capacity: Arc<Capacity>,
        jobs: &Maintenance,
        projects: CachedProjects,
        history_ns: i64,
    ) -> Result<Self> {
        let task = Arc::new(EvictionTask {
            capacity,
            store: jobs.store.clone(),
            projects,
            lock: jobs.lock.clone(),
            history_ns,
        });
        let worker = Worker::spawn("larder-evict", &task, EvictionTask::run)?;
        Ok(Self { task, worker })
    }

    /// Drops the local copy of the file at `path`, or of all files under the folder at `path`.
    /// Files that are pinned, unsent or in use are kept. Before dropping anything, this confirms
    /// that the server still has the changes that this device sent. `local_catalog` is the
    /// unfiltered catalog of `drive`.
    ///
    /// # Errors
    /// `Denied` if the path is pinned, `Conflict` if the server may be missing changes from this
    /// device, or any error from the server or the store.
    pub fn free(
        &self,
        drive: &Drive,
        local_catalog: &dyn Catalog,
        path: &DrivePath,
    ) -> Result<FreeReport> {
        let (Some(placements), Some(fetcher)) = (drive.placements(), drive.fetcher()) else {
            return Ok(FreeReport::default());
        };

        let root = find_even_if_hidden(drive, local_catalog, path)?;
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
        let snapshots = task.snapshots()?;
        let mark = |live: log::MarkFn<'_>| task.mark_protected(&snapshots, live);
        let should_continue = || !task.capacity.is_shut_down();
        check_readable(task.store.evict_chunks(
            chunks,
            task.capacity.lru(),
            mark,
            &should_continue,
        )?)?;
        snapshots
            .iter()
            .try_for_each(ProjectSnapshot::refetch_pinned)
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
    protected_sets: Option<Vec<ProtectedSet>>,
    /// Until this time, only a writer's request starts an eviction.
    idle_until: Instant,
}

impl EvictionTask {
    fn run(&self) {
        let mut last = LastEviction {
            protected_sets: None,
            idle_until: Instant::now(),
        };

        let mut interval = CHECK_INTERVAL;
        let mut last_log_bytes = None;
        while let Some(reason) = self.capacity.next_request(interval) {
            let log_bytes = self.store.log_bytes().ok();
            interval = if reason == EvictionReason::Idle && log_bytes == last_log_bytes {
                MAX_CHECK_INTERVAL.min(2 * interval)
            } else {
                CHECK_INTERVAL
            };
            last_log_bytes = log_bytes;

            let _span = tracing::debug_span!("evict").entered();
            if let Err(error) = self.evict_if_needed(reason, &mut last) {
                tracing::warn!(%error, "eviction failed");
                self.capacity.finish_eviction(None);
                last.protected_sets = None;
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

        let snapshots = self.snapshots()?;
        let protected_sets: Vec<ProtectedSet> = snapshots
            .iter()
            .map(|snapshot| snapshot.protected.clone())
            .collect();
        let is_unchanged = last.protected_sets.as_ref() == Some(&protected_sets);
        // An unchanged protected set is not enough to skip the eviction. A fetch checks the log's
        // size before it stores its chunks, so it can exceed the limit without making a request.
        if !is_requested && is_unchanged && !self.capacity.needs_eviction(log_bytes) {
            return Ok(());
        }

        let is_complete = self.free_space(reason, &snapshots)?;
        last.protected_sets = is_complete.then_some(protected_sets);
        last.idle_until = Instant::now() + start.elapsed() * IDLE_FACTOR;
        Ok(())
    }

    fn snapshots(&self) -> Result<Vec<ProjectSnapshot>> {
        let projects = (self.projects)()?;
        projects.into_iter().map(ProjectSnapshot::take).collect()
    }

    /// Frees space. Returns false if the eviction has to wait for another maintenance job, or for
    /// the recovery of files after a restore. On a full disk, first waits a while for the other job
    /// to finish.
    fn free_space(&self, reason: EvictionReason, snapshots: &[ProjectSnapshot]) -> Result<bool> {
        let is_full = matches!(reason, EvictionReason::DiskFull { .. });
        if !self.may_evict(reason, snapshots) {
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
        let mut evicted = self.evict(reason, target, snapshots)?;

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
        let is_fetching = snapshots
            .iter()
            .any(|snapshot| snapshot.protected.fetching_count > 0);
        let may_purge_history = is_full || !is_fetching;
        while may_purge_history
            && age_ns > 0
            && needs_more_space()?
            && self.may_evict(reason, snapshots)
        {
            age_ns = if age_ns > MIN_HISTORY_NS {
                age_ns / HISTORY_DIVISOR
            } else {
                0
            };

            let mut purged_count = 0;
            for drive in snapshots
                .iter()
                .filter_map(ProjectSnapshot::expendable_drive)
            {
                purged_count += drive.retention().purge_history_older_than(age_ns)?.count;
            }
            if purged_count > 0 {
                evicted = self.evict(reason, target, snapshots)?;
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
        let is_complete = self.may_evict(reason, snapshots);
        Ok(is_complete)
    }

    /// Returns false after a shutdown, and while files are being recovered after a restore. A full
    /// disk cannot wait for the recovery, because the recovery needs some space too.
    fn may_evict(&self, reason: EvictionReason, snapshots: &[ProjectSnapshot]) -> bool {
        let is_recovering = snapshots
            .iter()
            .filter_map(|snapshot| snapshot.expendable_drive()?.catalog().outbox())
            .any(|outbox| outbox.is_recovering());
        let is_full = matches!(reason, EvictionReason::DiskFull { .. });
        let waits_for_recovery = is_recovering && !is_full;
        !self.capacity.is_shut_down() && !waits_for_recovery
    }

    fn evict(
        &self,
        reason: EvictionReason,
        target: EvictionTarget,
        snapshots: &[ProjectSnapshot],
    ) -> Result<EvictionStats> {
        let should_continue = || self.may_evict(reason, snapshots);
        let mark_protected = |live: log::MarkFn<'_>| self.mark_protected(snapshots, live);
        let evicted = check_readable(self.store.evict(
            target,
            self.capacity.lru(),
            mark_protected,
            &should_continue,
        )?)?;
        if evicted.gc.chunks > 0 {
            for snapshot in snapshots {
                snapshot.refetch_pinned()?;
            }
        }
        Ok(evicted)
    }

    /// Marks the chunks that must stay, and returns the number of unreadable manifest pages.
    fn mark_protected(&self, snapshots: &[ProjectSnapshot], live: log::MarkFn<'_>) -> Result<u64> {
        let mut unreadable_pages = 0;
        for snapshot in snapshots {
            unreadable_pages += snapshot.mark_protected(&self.store, live)?;
        }

        // A project that was added in the meantime may have finished a write before marking began.
        for project in (self.projects)()? {
            let is_known =
                |known: &ProjectSnapshot| Arc::ptr_eq(&known.project.catalog, &project.catalog);
            if !snapshots.iter().any(is_known) {
                let snapshot = ProjectSnapshot::take(project)?;
                unreadable_pages += snapshot.mark_protected(&self.store, live)?;
            }
        }
        Ok(unreadable_pages)
    }
}

impl ProjectSnapshot {
    fn take(project: CachedProject) -> Result<Self> {
        // Take the cursor first, so that it covers any changes that the reads below miss.
        let catalog = &*project.catalog;
        let cursor = catalog.latest_cursor()?;
        let mut protected = ProtectedSet {
            outbox_len: MirrorStore::new(project.catalog.clone()).queue_state()?.len,
            is_everything: project.is_last_copy,
            ..ProtectedSet::default()
        };

        let drive = project.drive.as_deref();
        if let Some(drive) = drive {
            let fetching = drive.fetcher().map(Fetcher::unfinished).unwrap_or_default();
            protected.fetching_count = fetching.len();
            protected.in_use.extend(fetching);
            protected.in_use.extend(drive.files_in_use().writers());
        }
        protected
            .in_use
            .extend(match drive.and_then(Drive::placements) {
                Some(placements) => placements.pinned(catalog)?,
                None => Placements::load(catalog)?.pinned(catalog)?,
            });

        Ok(Self {
            project,
            protected,
            cursor,
        })
    }

    /// Returns the project's drive, if it is open and its server still has the project.
    fn expendable_drive(&self) -> Option<&Drive> {
        if self.project.is_last_copy {
            return None;
        }
        self.project.drive.as_deref()
    }

    fn mark_protected(&self, store: &LogStore, live: log::MarkFn<'_>) -> Result<u64> {
        let catalog = &self.project.catalog;
        if self.protected.is_everything {
            return catalog.mark(store, |id| live(id));
        }

        let mut protected_nodes = MirrorStore::new(catalog.clone())
            .dirty_nodes()
            .collect::<Result<HashSet<NodeId>>>()?;
        protected_nodes.extend(&self.protected.in_use);
        catalog.mark_mirror(store, &protected_nodes, |id| live(id))
    }

    /// Refetches the pinned files that may have been evicted: files that were not in the protected
    /// set, and files that changed after that set was computed.
    fn refetch_pinned(&self) -> Result<()> {
        let Some(drive) = self.expendable_drive() else {
            return Ok(());
        };
        let (Some(placements), Some(fetcher)) = (drive.placements(), drive.fetcher()) else {
            return Ok(());
        };
        let Some(changed) = self.changed_nodes()? else {
            // Too much has changed, so wake the pinner, which checks all pinned files.
            drive.subscribers().notify_records();
            return Ok(());
        };

        for id in placements.pinned(&*self.project.catalog)? {
            let was_protected = self.protected.in_use.contains(&id) && !changed.contains(&id);
            if was_protected {
                continue;
            }
            let outcome = fetcher.pin(id);
            if !matches!(outcome, Ok(PinOutcome::Local | PinOutcome::Fetching)) {
                // Leave this file and the remaining files to the pinner.
                drive.subscribers().notify_records();
                return Ok(());
            }
        }
        Ok(())
    }

    /// Returns the nodes that got a name or new content since the snapshot, or `None` if there are
    /// too many.
    fn changed_nodes(&self) -> Result<Option<HashSet<NodeId>>> {
        let changes = match self
            .project
            .catalog
            .changes(&self.cursor, MAX_TRACKED_CHANGES)
        {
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
