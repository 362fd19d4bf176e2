//! Keeps the local copy of a server's files within its size limit.
//!
//! Only chunks that the server has, too, are evicted; unsent changes stay. One thread does this, in turn with
//! the maintenance jobs.

use crate::outbox::MirrorStore;
use larder_core::{ChunkId, DrivePath, Error, ErrorKind, MINUTE_NS, NodeId, NodeKind, Result};
use larder_drive::maintenance::{Maintenance, MaintenanceLock};
use larder_drive::{DeviceRules, Drive, Pinned, Stoppable, Subtree, Worker};
use larder_policy::rules::{Decision, Placement};
use larder_store::capacity::EvictionReason;
use larder_store::catalog::{CatalogFeed, Cursor};
use larder_store::log::{self, Evicted, EvictionTarget, LogStore};
use larder_store::{Capacity, CatalogChange, ChunkStore, KvCatalog};
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default limit is this fraction of the disk.
const SHARE_OF_DISK: u64 = 10;
/// Minimum of the default limit.
const LIMIT_MIN_BYTES: u64 = 1 << 30;
/// Maximum size of a segment, as a fraction of the limit: space in the segment that is being written cannot
/// be freed.
const SEGMENT_SHARE: u64 = 16;
/// Minimum size of a segment.
const SEGMENT_MIN_BYTES: u64 = 4 << 20;
/// The memtable of a device in bytes. While a device learns the names of a large project, it can have two
/// full ones.
const MEMTABLE_BYTES: usize = 12 << 20;
/// The block cache of a device's index in bytes: the blocks of some 30,000 files. The kernel caches the
/// others.
const INDEX_CACHE_BYTES: u64 = 8 << 20;
/// Interval at which the evictor checks whether data that had to stay may go now.
const CHECK: Duration = Duration::from_secs(1);
/// Maximum number of times that an eviction on a full disk waits for another maintenance job, each time for
/// [`CHECK`]. Writers wait for the eviction for 20 s, and then get an error.
const LOCK_WAITS_MAX: u32 = 15;
/// After each attempt, the checks pause for this many times its duration.
const CHECK_SHARE: u32 = 10;
/// If nothing else may go, local history is purged in steps: each keeps an eighth of the previous age.
const HISTORY_STEP: i64 = 8;
/// From this age on, the next step purges all history.
const HISTORY_MIN_NS: i64 = MINUTE_NS;
/// Maximum number of changes during an eviction that are examined one by one.
const CHANGED_MAX: usize = 10_000;

/// Returns the default size limit of a mirror's log in the directory `data`: a part of the disk.
pub fn default_limit_bytes(data: &Path) -> Result<u64> {
    let disk =
        rustix::fs::statvfs(data).map_err(|e| Error::io(format!("statvfs {}", data.display()), e.into()))?;
    Ok((disk.f_blocks.saturating_mul(disk.f_frsize) / SHARE_OF_DISK).max(LIMIT_MIN_BYTES))
}

/// Returns the settings of a log with this limit.
pub fn log_settings(limit_bytes: u64) -> log::LogSettings {
    let usual = log::LogSettings::default();
    let fitting = (limit_bytes / SEGMENT_SHARE).max(SEGMENT_MIN_BYTES);
    let segment_bytes = u32::try_from(fitting).unwrap_or(u32::MAX).min(usual.segment_bytes);
    log::LogSettings {
        segment_bytes,
        memtable_bytes: MEMTABLE_BYTES,
        index_cache_bytes: INDEX_CACHE_BYTES,
        is_cache: true,
        ..usual
    }
}

/// The result of dropping the local copy of some files.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Freed {
    /// Bytes that were dropped.
    pub freed_bytes: u64,
    /// Bytes that stay because other files use them.
    pub kept_bytes: u64,
    /// Files that rules keep on this device.
    pub pinned_files: u64,
    /// Files with changes that are not sent yet.
    #[serde(rename = "not_sent_files")]
    pub unsent_files: u64,
    /// Files that programs have open for writing.
    pub open_files: u64,
    /// Files that are being fetched.
    pub fetching_files: u64,
}

/// Evicts chunks in the background until it is stopped.
pub struct Evictor {
    evicting: Arc<EvictionTask>,
    worker: Worker<EvictionTask>,
}

struct EvictionTask {
    room: Arc<Capacity>,
    store: Arc<LogStore>,
    catalog: Arc<KvCatalog>,
    outbox: MirrorStore,
    drive: Arc<Drive>,
    lock: Arc<MaintenanceLock>,
    history_ns: i64,
}

/// The data that had to stay during the last eviction. If that is unchanged, another attempt is pointless.
#[derive(Clone, Debug, Default)]
struct ProtectedSet {
    queued: u64,
    requested: usize,
    in_use: HashSet<NodeId>,
    since: Cursor,
}

impl ProtectedSet {
    /// Returns true if the same data has to stay.
    fn is_same(&self, then: &Self) -> bool {
        (self.queued, self.requested, &self.in_use) == (then.queued, then.requested, &then.in_use)
    }
}

impl Evictor {
    /// Starts keeping a mirror within `room`. `jobs` are its maintenance jobs; history is kept for
    /// `history_ns` if there is space.
    pub fn start(room: Arc<Capacity>, jobs: &Maintenance, history_ns: i64) -> Result<Self> {
        let Maintenance { drive, store, catalog, lock, .. } = jobs.clone();
        let outbox = MirrorStore::new(catalog.clone());
        let evicting = Arc::new(EvictionTask { room, store, catalog, outbox, drive, lock, history_ns });
        let worker = Worker::spawn("larder-evict", &evicting, EvictionTask::run)?;
        Ok(Self { evicting, worker })
    }

    /// Drops the local copy of `path`, a file or all files in a folder. Keeps files that are pinned, not sent
    /// yet or in use. First asks the server whether it still has what this device has sent.
    ///
    /// # Errors
    /// `Denied` if the path is pinned; `Conflict` if the server may lack changes of this device; errors from
    /// the server and of the store.
    pub fn free(&self, path: &DrivePath) -> Result<Freed> {
        let drive = &*self.evicting.drive;
        let known = &*self.evicting.catalog;
        let (Some(placements), Some(fetch)) = (drive.placements(), drive.fetching()) else {
            return Ok(Freed::default());
        };
        let top = drive.resolve(path)?;
        let device_rules = placements.current();
        let decision = device_rules.decide(path, top.kind);
        if decision.placement == Placement::Pinned {
            return Err(pinned(&device_rules, path, decision));
        }
        // The only copy may be here: the server may have been restored from an older backup.
        if let Some(outbox) = drive.catalog().outbox() {
            outbox.verify_acknowledged().map_err(unconfirmed)?;
        }
        let mut chunks = HashMap::new();
        let mut freed = Freed::default();
        let [open, fetching]: [HashSet<NodeId>; 2] =
            [drive.files_in_use().writers(), fetch.unfinished()].map(|files| files.into_iter().collect());
        // The server's state is enough: a file that the server has not reported has no fetched chunks.
        Subtree { catalog: known, top, path: path.clone() }.each(
            |_| true,
            |at, node| {
                if !node.is_file() {
                    return Ok(());
                }
                if device_rules.decide(at, NodeKind::File).placement == Placement::Pinned {
                    freed.pinned_files += 1;
                } else if drive.is_unsent(node.id)? {
                    freed.unsent_files += 1;
                } else if open.contains(&node.id) {
                    freed.open_files += 1;
                } else if fetching.contains(&node.id) {
                    freed.fetching_files += 1;
                } else {
                    chunks.extend(fetch.resident_chunks(node.id)?);
                }
                Ok(())
            },
        )?;
        self.release(&chunks.keys().copied().collect::<HashSet<ChunkId>>())?;
        let ids: Vec<ChunkId> = chunks.keys().copied().collect();
        let gone = drive.chunks().missing(&ids)?;
        freed.freed_bytes = gone.iter().map(|id| chunks[id]).sum();
        freed.kept_bytes = chunks.values().sum::<u64>() - freed.freed_bytes;
        Ok(freed)
    }

    /// Drops those of `chunks` that the server has, too, and that are neither in use nor pinned.
    fn release(&self, chunks: &HashSet<ChunkId>) -> Result<()> {
        let evicting = &*self.evicting;
        let _guard = evicting.lock.acquire();
        let protected_set = evicting.protected_set()?;
        let mark = |live: log::Mark<'_>| evicting.mark(&protected_set, live);
        let go_on = || !evicting.room.has_ended();
        check(evicting.store.release(chunks, evicting.room.recent(), mark, &go_on)?)?;
        evicting.keep_pinned(&protected_set)
    }

    /// Stops the thread.
    pub fn end(&self) {
        self.worker.end();
    }
}

impl Stoppable for EvictionTask {
    fn stop(&self) {
        self.room.end();
    }
}

impl EvictionTask {
    fn run(&self) {
        let mut last = None;
        let mut rests_until = Instant::now();
        while let Some(reason) = self.room.next(CHECK) {
            let _span = tracing::debug_span!("evict").entered();
            let began = Instant::now();
            let outcome = self.store.log_bytes().and_then(|log_bytes| {
                if reason == EvictionReason::Idle
                    && (log_bytes <= self.room.limit_bytes() || began < rests_until)
                {
                    return Ok(());
                }
                let protected_set = self.protected_set()?;
                if reason != EvictionReason::Idle
                    || !last.as_ref().is_some_and(|last| protected_set.is_same(last))
                {
                    last = self.make_room(reason, &protected_set)?.then_some(protected_set);
                    rests_until = Instant::now() + began.elapsed() * CHECK_SHARE;
                }
                Ok(())
            });
            if let Err(error) = outcome {
                tracing::warn!(%error, "eviction failed");
                self.room.made(None);
                last = None;
                rests_until = Instant::now() + CHECK * CHECK_SHARE;
            }
        }
    }

    fn protected_set(&self) -> Result<ProtectedSet> {
        // The cursor comes first: later changes may be missing in the following reads.
        let since = self.catalog.now()?;
        let requested = self.drive.fetching().map(|fetch| fetch.unfinished()).unwrap_or_default();
        let queued = self.outbox.queue_state()?.len;
        let mut in_use = HashSet::from_iter(self.drive.files_in_use().writers());
        in_use.extend(requested.iter().copied());
        if let Some(placements) = self.drive.placements() {
            in_use.extend(placements.pinned(&*self.catalog)?);
        }
        Ok(ProtectedSet { queued, requested: requested.len(), in_use, since })
    }

    /// Frees space. Returns false if another maintenance job runs, on a full disk if that does not end soon.
    fn make_room(&self, reason: EvictionReason, protected_set: &ProtectedSet) -> Result<bool> {
        let is_full = matches!(reason, EvictionReason::DiskFull { .. });
        let mut guard = self.lock.acquire_within(Duration::ZERO);
        let mut waits = if is_full { LOCK_WAITS_MAX } else { 0 };
        while guard.is_none() && waits > 0 && !self.room.has_ended() {
            guard = self.lock.acquire_within(CHECK);
            waits -= 1;
        }
        let Some(_guard) = guard else {
            self.room.made(None);
            return Ok(false);
        };
        let before = self.store.log_bytes()?;
        let target = self.room.target(reason, before);
        let mut gone = self.evict(target, protected_set)?;
        let goal_bytes = if is_full { target.log_bytes } else { self.room.limit_bytes() };
        let is_short = || {
            let available_bytes = self.store.available_bytes()?.unwrap_or(u64::MAX);
            Ok::<bool, Error>(
                self.store.log_bytes()? > goal_bytes || available_bytes < target.available_bytes,
            )
        };
        let mut age_ns = self.history_ns;
        // The server has its own history, and what has to be sent stays. A file that is being fetched may
        // exceed the limit, but on a full disk it needs the space, too.
        let may_forget = is_full || protected_set.requested == 0;
        while may_forget && age_ns > 0 && is_short()? && !self.room.has_ended() {
            age_ns = if age_ns > HISTORY_MIN_NS { age_ns / HISTORY_STEP } else { 0 };
            if self.drive.retention().purge_history_older(age_ns)?.count > 0 {
                gone = self.evict(target, protected_set)?;
            }
        }
        let log_bytes = self.store.log_bytes()?;
        tracing::debug!(?gone, before, log_bytes, "evicted");
        // If nothing could be evicted, all remaining chunks have to stay, regardless of the estimate.
        let is_stuck = gone.collected.chunks == 0 && gone.collected.segments == 0;
        self.room.made(Some(if is_stuck { log_bytes } else { gone.left_bytes }));
        Ok(true)
    }

    fn evict(&self, target: EvictionTarget, protected_set: &ProtectedSet) -> Result<Evicted> {
        let go_on = || !self.room.has_ended();
        let mark = |live: log::Mark<'_>| self.mark(protected_set, live);
        let gone = check(self.store.evict(target, self.room.recent(), mark, &go_on)?)?;
        if gone.collected.chunks > 0 {
            self.keep_pinned(protected_set)?;
        }
        Ok(gone)
    }

    /// Fetches pinned files again that may have been evicted: those that were not protected, and those that
    /// changed since the protected files were listed.
    fn keep_pinned(&self, protected_set: &ProtectedSet) -> Result<()> {
        let (Some(placements), Some(fetch)) = (self.drive.placements(), self.drive.fetching()) else {
            return Ok(());
        };
        let Some(changed) = self.changed_since(&protected_set.since)? else {
            self.drive.subscribers().notify_records();
            return Ok(());
        };
        for id in placements.pinned(&*self.catalog)? {
            let was_kept = protected_set.in_use.contains(&id) && !changed.contains(&id);
            if !was_kept && !matches!(fetch.pin(id), Ok(Pinned::Here | Pinned::Coming)) {
                // The pinner checks all files, and fetches missing chunks.
                self.drive.subscribers().notify_records();
                return Ok(());
            }
        }
        Ok(())
    }

    /// Returns the nodes that got a name or new content since `cursor`, or `None` if there are too many.
    fn changed_since(&self, cursor: &Cursor) -> Result<Option<HashSet<NodeId>>> {
        let changes = match self.catalog.changes(cursor, CHANGED_MAX) {
            Ok((changes, _)) => changes,
            Err(error) if error.kind() == ErrorKind::Conflict => return Ok(None),
            Err(error) => return Err(error),
        };
        if changes.len() >= CHANGED_MAX {
            return Ok(None);
        }
        let node = |change: CatalogChange| match change {
            CatalogChange::Named { node, .. } | CatalogChange::Content(node) => Some(node),
            CatalogChange::Unnamed { .. }
            | CatalogChange::Attrs(_)
            | CatalogChange::Record { .. }
            | CatalogChange::Lock(_) => None,
        };
        Ok(Some(changes.into_iter().filter_map(node).collect()))
    }

    fn mark(&self, protected_set: &ProtectedSet, live: log::Mark<'_>) -> Result<u64> {
        let mut own = self.outbox.marked_nodes().collect::<Result<HashSet<NodeId>>>()?;
        own.extend(&protected_set.in_use);
        self.catalog.mark_own(&*self.store, &own, |id| live(id))
    }
}

/// Returns the error for a server that does not confirm that it has the files.
fn unconfirmed(error: Error) -> Error {
    Error::new(error.kind(), "nothing was freed, because the server has not confirmed that it has the files")
        .with_source(error)
        .advise("try again once this device is in sync with the server")
}

fn pinned(device_rules: &DeviceRules, path: &DrivePath, decision: Decision) -> Error {
    let rule = decision.rule.map_or_else(String::new, |rule| device_rules.rules.rules()[rule].to_string());
    Error::denied(format!(
        "{path} is kept on this device by the rule {rule:?}: `larder unpin` removes it, \
         `larder admin rules` lists all"
    ))
}

fn check(gone: Evicted) -> Result<Evicted> {
    match gone.collected.unread_pages {
        0 => Ok(gone),
        pages => {
            Err(Error::corrupt(format!("{pages} manifest pages cannot be read: run `larder admin scrub`")))
        }
    }
}
