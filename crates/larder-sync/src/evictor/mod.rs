//! Keeps a device's cache, which all its projects share, within its size limit.
//!
//! `protection` decides what has to stay, `free` drops content at the user's request, and `usage`
//! measures the cache. Eviction never runs at the same time as a maintenance job.

mod free;
mod protection;
mod usage;

pub use free::{FreeReport, FreeTarget, SkippedProject};
pub use protection::CachedProject;
pub use usage::DiskUsage;

use larder_core::{Error, ErrorKind, NodeId, Result};
use larder_drive::maintenance::{Maintenance, MaintenanceLock};
use larder_drive::{Drive, PinOutcome, Stoppable, Worker};
use larder_store::capacity::EvictionReason;
use larder_store::catalog::{CatalogFeed, Cursor};
use larder_store::log::{self, EvictionStats, EvictionTarget, LogStore};
use larder_store::{Capacity, CatalogChange, Projects};
use parking_lot::Mutex;
use protection::ProtectedSet;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use usage::{Measurement, Revision};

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
/// After each attempt, periodic checks pause for this multiple of the attempt's duration.
const IDLE_FACTOR: u32 = 10;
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

/// Returns all projects in the cache. If it fails, nothing is evicted, because any chunk could
/// belong to an unsent change.
pub type CachedProjects = Box<dyn Fn() -> Result<Vec<CachedProject>> + Send + Sync>;

/// Evicts chunks in the background until it is stopped.
pub struct Evictor {
    task: Arc<EvictionTask>,
    worker: Worker<EvictionTask>,
    stored_projects: Arc<Projects<LogStore>>,
    last_usage: Mutex<Option<Measurement>>,
}

struct EvictionTask {
    capacity: Arc<Capacity>,
    store: Arc<LogStore>,
    projects: CachedProjects,
    lock: Arc<MaintenanceLock>,
}

/// A project as an eviction sees it.
struct ProjectSnapshot {
    project: CachedProject,
    protected: ProtectedSet,
    /// The position in the catalog's change feed just before `protected` was computed.
    cursor: Cursor,
}

impl Evictor {
    /// Starts a thread that keeps the store of `jobs` within `capacity`.
    pub fn start(
        capacity: Arc<Capacity>,
        jobs: &Maintenance,
        projects: CachedProjects,
    ) -> Result<Self> {
        let task = Arc::new(EvictionTask {
            capacity,
            store: jobs.store.clone(),
            projects,
            lock: jobs.lock.clone(),
        });
        let worker = Worker::spawn("larder-evict", &task, EvictionTask::run)?;
        Ok(Self {
            task,
            worker,
            stored_projects: jobs.projects.clone(),
            last_usage: Mutex::default(),
        })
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
    /// The state of the cache at the last check.
    revision: Option<Revision>,
    /// Until this time, only a writer's request starts an eviction.
    idle_until: Instant,
}

impl EvictionTask {
    fn run(&self) {
        let mut last = LastEviction {
            protected_sets: None,
            revision: None,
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

        // Listing the pinned files is too expensive for an idle device.
        let revision = Some(Revision::read(&self.store, &(self.projects)()?)?);
        if !is_requested && last.protected_sets.is_some() && revision == last.revision {
            return Ok(());
        }
        last.revision = revision;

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
    /// the recovery of files after a restore. On a full disk, waits for the other job
    /// to finish.
    fn free_space(&self, reason: EvictionReason, snapshots: &[ProjectSnapshot]) -> Result<bool> {
        let is_full = matches!(reason, EvictionReason::DiskFull { .. });
        if !self.may_evict(reason, snapshots) {
            self.capacity.finish_eviction(None);
            return Ok(false);
        }

        let mut guard = self.lock.acquire_timeout(Duration::ZERO);
        while guard.is_none() && is_full && !self.capacity.is_shut_down() {
            guard = self.lock.acquire_timeout(CHECK_INTERVAL);
        }
        let Some(_guard) = guard else {
            self.capacity.finish_eviction(None);
            return Ok(false);
        };

        // Pinned files do not count toward the limit. Otherwise, large pins would cause everything
        // else to be evicted as soon as it is fetched.
        let pinned_bytes = self.pinned_bytes(snapshots)?;
        let allowed_bytes = self.capacity.limit_bytes().saturating_add(pinned_bytes);
        let before = self.store.log_bytes()?;
        if reason == EvictionReason::Idle && before <= allowed_bytes {
            self.capacity.finish_eviction(Some(allowed_bytes));
            return Ok(true);
        }

        let mut target = self
            .capacity
            .target(reason, before.saturating_sub(pinned_bytes));
        target.log_bytes += pinned_bytes;
        let evicted = self.evict(reason, target, snapshots)?;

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
        self.capacity
            .finish_eviction(Some(remaining_bytes.max(allowed_bytes)));
        // `evict` stops early once `may_evict` turns false.
        let is_complete = self.may_evict(reason, snapshots);
        Ok(is_complete)
    }

    fn pinned_bytes(&self, snapshots: &[ProjectSnapshot]) -> Result<u64> {
        if snapshots
            .iter()
            .all(|snapshot| snapshot.protected.pinned.is_empty())
        {
            return Ok(0);
        }
        Ok(usage::measure(&self.store, snapshots)?.pinned_bytes)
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
        let mark_protected = |live: log::MarkFn<'_>| {
            for snapshot in snapshots {
                let catalog = &snapshot.project.catalog;
                catalog.mark_pages_of_cached_chunks(&*self.store, &mut *live)?;
            }
            self.mark_protected(snapshots, live)
        };
        let evicted = check_readable(self.store.evict(
            target,
            self.capacity.lru(),
            mark_protected,
            &should_continue,
        )?)?;
        if evicted.gc.chunks > 0 || evicted.gc.freed_bytes() > 0 {
            self.capacity.report_progress();
        }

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
        let cursor = project.catalog.latest_cursor()?;
        let protected = ProtectedSet::read(&project)?;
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
        self.protected.mark(&self.project, store, |id, _| live(id))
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
            let was_protected = self.protected.pinned.contains(&id) && !changed.contains(&id);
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
            | CatalogChange::Lock(_)
            | CatalogChange::Purged => None,
        };
        Ok(Some(changes.into_iter().filter_map(node).collect()))
    }
}

fn check_readable(evicted: EvictionStats) -> Result<EvictionStats> {
    match evicted.gc.unreadable_pages {
        0 => Ok(evicted),
        pages => Err(Error::corrupt(format!(
            "{pages} manifest pages cannot be read: run `larder admin scrub`"
        ))),
    }
}
