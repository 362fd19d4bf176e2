//! Maintenance jobs that cover a log and all its projects: garbage collection, scrub, index rebuild
//! and statistics.
//!
//! Jobs run one at a time while the drive stays online. The exception is a scrub, which can take
//! hours and lets other jobs run in the meantime.

use crate::{Drive, Purged, Usage};
use larder_core::{ChunkId, DrivePath, NodeId, ProjectNumber, Result, Timestamp, name, stop};
use larder_policy::Rate;
use larder_store::catalog::{Catalog, Counts};
use larder_store::kv_catalog::ReferencedSpace;
use larder_store::log::{self, LogStore};
use larder_store::{ChunkStore, KvCatalog, ProjectStore, Projects};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

pub use crate::maintenance_lock::MaintenanceLock;

/// Default read rate of a scrub, low enough that users do not notice it.
pub const SCRUB_RATE: Rate = Rate::mib_per_s(256);
/// Enough free space for a purge, a checkpoint and the drive's reserve.
pub const PURGE_WORKING_BYTES: u64 = 100 << 20;
/// Number of bytes between progress reports.
const PROGRESS_STEP_BYTES: u64 = 16 << 20;

/// Progress of a long job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TaskProgress {
    /// The name of the current step.
    pub step: String,
    /// Amount done.
    pub done: u64,
    /// Total amount; 0 if unknown.
    pub total: u64,
    /// True if the amounts are bytes.
    pub bytes: bool,
}

/// The result of a garbage collection.
#[derive(Clone, Debug)]
pub struct GcReport {
    /// The history purged before the collection.
    pub purged: Purged,
    /// The deleted chunks and segments.
    pub garbage: log::GcStats,
    /// The number of bytes by which the log became smaller.
    pub freed_bytes: u64,
}

impl GcReport {
    /// Records that the disk was too full to purge history. The store cannot report that, because
    /// the chunks of that history are still live.
    pub fn record_blocked_purge(&mut self) {
        self.garbage.shortfall_bytes = self.garbage.shortfall_bytes.max(PURGE_WORKING_BYTES);
    }
}

/// Usage counters before and after correction, summed over the affected projects. `None` if they
/// were correct.
pub type Correction = Option<(Counts, Counts)>;

/// A file that uses damaged chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFile {
    /// The project that contains the file.
    pub project: ProjectNumber,
    /// The file's path. The file may have been deleted.
    pub path: String,
}

/// The result of a scrub.
#[derive(Clone, Debug)]
pub struct ScrubReport {
    /// The store's scrub statistics.
    pub stats: log::ScrubStats,
    /// Number of damaged chunks repaired from devices. These are not included in the other counts.
    pub healed_chunks: usize,
    /// Number of damaged chunks.
    pub damaged_chunks: usize,
    /// The files that use the damaged chunks.
    pub damaged: Vec<DamagedFile>,
    /// Set if usage counters were wrong.
    pub recounted: Correction,
}

/// The result of a rebuild.
#[derive(Clone, Copy, Debug)]
pub struct RebuildReport {
    /// Chunks in the new index.
    pub chunks: u64,
    /// The duration of the rebuild.
    pub elapsed: Duration,
    /// Set if usage counters were wrong.
    pub recounted: Correction,
}

/// Where the space of a server went. The parts add up to the size of the data directory plus
/// `offloaded_bytes`.
#[derive(Clone, Debug, Default)]
pub struct SpaceReport {
    /// When the measurement began.
    pub measured_at: Timestamp,
    /// The bytes that files and uploads need.
    pub referenced: ReferencedSpace,
    /// The bytes of the log that nothing needs.
    pub garbage_bytes: u64,
    /// The bytes of metadata, and of everything in the data directory besides the log.
    pub overhead_bytes: u64,
    /// The bytes of the log that are only in the backup.
    pub offloaded_bytes: u64,
}

/// Runs maintenance jobs. Clones share the same state.
#[derive(Clone)]
pub struct Maintenance {
    /// The drive of the first project, or of a mirror.
    pub drive: Arc<Drive>,
    /// The log store, which holds all chunks and commits.
    pub store: Arc<LogStore>,
    /// The catalog of `drive`.
    pub catalog: Arc<KvCatalog>,
    /// All projects in the store. Garbage collection keeps the chunks that any of them references.
    pub projects: Arc<Projects<LogStore>>,
    /// Lets one job run at a time.
    pub lock: Arc<MaintenanceLock>,
}

/// Rate limits a job and reports its progress.
struct PacedJob<'a> {
    maintenance: &'a Maintenance,
    rate: Option<Rate>,
    started: Duration,
    progress: &'a dyn Fn(TaskProgress),
    label: &'static str,
    done_bytes: u64,
    reported_bytes: u64,
    total_bytes: u64,
}

impl PacedJob<'_> {
    fn step(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        if self.done_bytes - self.reported_bytes >= PROGRESS_STEP_BYTES {
            self.reported_bytes = self.done_bytes;
            let done = self.done_bytes;
            let total = self.total_bytes.max(self.done_bytes);
            (self.progress)(TaskProgress {
                step: self.label.into(),
                done,
                total,
                bytes: true,
            });
        }
        if let Some(rate) = self.rate {
            let due = Duration::from_secs_f64(self.done_bytes as f64 / rate.bytes_per_s() as f64);
            let elapsed = self.maintenance.now().saturating_sub(self.started);
            self.maintenance.lock.pause(due.saturating_sub(elapsed));
        }
    }
}

impl Maintenance {
    fn now(&self) -> Duration {
        self.drive.clock().monotonic()
    }

    fn pacer<'a>(
        &'a self,
        label: &'static str,
        rate: Option<Rate>,
        progress: &'a dyn Fn(TaskProgress),
    ) -> Result<PacedJob<'a>> {
        progress(TaskProgress {
            step: label.into(),
            ..TaskProgress::default()
        });
        let total_bytes = self.store.stats()?.log_bytes;
        let started = self.now();
        Ok(PacedJob {
            maintenance: self,
            rate,
            started,
            progress,
            label,
            done_bytes: 0,
            reported_bytes: 0,
            total_bytes,
        })
    }

    /// Purges old history of the drive, and then collects the garbage of all projects. With
    /// `accept_clock`, the clock is trusted even if it is far ahead of known time.
    pub fn collect_garbage(
        &self,
        accept_clock: bool,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<GcReport> {
        let _guard = self.lock.acquire();
        if accept_clock {
            self.drive.retention().accept_clock()?;
        }
        // Do not purge if part of the log is unreadable. A lost record may have restored something
        // that now appears deleted.
        self.store.check_complete()?;

        let stats_before = self.store.stats()?;
        let (purged, is_purge_blocked) = match self.drive.retention().purge_history() {
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "failed to purge history");
                (Purged::default(), true)
            }
            purged => (purged?, false),
        };
        self.projects.evict_hosted();

        let mut pacer = self.pacer("Collecting", None, progress)?;
        let mark = |live: log::MarkFn<'_>| self.projects.mark(|id| live(id));
        let garbage = self.store.collect(mark, &mut |bytes| pacer.step(bytes))?;
        match self.projects.forget_deleted_chunks() {
            // The next collection retries this.
            Err(error) if error.kind().is_full() => {
                tracing::debug!(%error, "failed to drop the records of deleted chunks")
            }
            forgotten => forgotten?,
        }

        if garbage.unreadable_pages > 0 {
            let pages = garbage.unreadable_pages;
            tracing::warn!(
                pages,
                "no chunks were deleted because some manifest pages are unreadable; run \
                 `larder admin scrub`"
            );
        }
        if garbage.shortfall_bytes > 0 {
            let shortfall_bytes = garbage.shortfall_bytes;
            tracing::warn!(shortfall_bytes, "disk full; segments not compacted");
        }

        let freed_bytes = stats_before
            .log_bytes
            .saturating_sub(self.store.stats()?.log_bytes);
        let mut report = GcReport {
            purged,
            garbage,
            freed_bytes,
        };
        if is_purge_blocked {
            report.record_blocked_purge();
        }
        Ok(report)
    }

    /// Waits until a write that found the disk full requests a garbage collection. Returns `false`
    /// once the process is shutting down.
    pub fn wait_for_disk_full(&self) -> bool {
        self.store.leases().shortage().wait_for_request()
    }

    /// Verifies every stored byte against its hash, reading no faster than `rate`. For each damaged
    /// chunk, calls `heal` with each project that uses the chunk until it is repaired.
    ///
    /// # Errors
    /// Index errors. Damage is reported in the result, not as an error.
    pub fn scrub(
        &self,
        rate: Option<Rate>,
        progress: &dyn Fn(TaskProgress),
        heal: &dyn Fn(ProjectNumber, &ChunkId),
    ) -> Result<ScrubReport> {
        self.scrub_from(log::ScrubStart::BEGINNING, rate, progress, heal)
    }

    /// Like [`Maintenance::scrub`], but can resume an earlier scrub.
    pub fn scrub_from(
        &self,
        start: log::ScrubStart<'_>,
        rate: Option<Rate>,
        progress: &dyn Fn(TaskProgress),
        heal: &dyn Fn(ProjectNumber, &ChunkId),
    ) -> Result<ScrubReport> {
        let mut pacer = self.pacer("Scrubbing", rate, progress)?;
        let mut stats = self
            .store
            .scrub_from(start, &mut |bytes| pacer.step(bytes))?;
        self.find_absent_chunks(&mut stats)?;
        let mut nodes = self.nodes_using(&stats.damaged)?;

        let projects: BTreeSet<_> = nodes.iter().map(|(project, _)| *project).collect();
        for project in projects {
            // A damaged chunk counts as missing until it has been healed.
            for id in self.store.missing(&stats.damaged)? {
                stop::check()?;
                // Only ask the devices of a project that possesses the chunk, because devices must
                // not learn the chunk hashes of other projects.
                if self.projects.possesses(project, &id)? {
                    heal(project, &id);
                }
            }
        }

        let damaged = self.store.missing(&stats.damaged)?;
        let healed_chunks = stats.damaged.len() - damaged.len();
        stats.damaged = damaged;
        if healed_chunks > 0 {
            if stats.damaged.is_empty() && stats.missing_segments.is_some() {
                // Scrub again, because the store only stops reporting missing segments after a
                // scrub that finds no damage.
                stats = self.store.scrub(&mut |bytes| pacer.step(bytes))?;
            }
            nodes = self.nodes_using(&stats.damaged)?;
        }

        let _guard = self.lock.acquire();
        let recounted = self.recount()?;

        let damaged_chunks = stats.damaged.len();
        let damaged = nodes
            .into_iter()
            .map(|(project, id)| DamagedFile {
                project,
                path: self.display_path(project, id),
            })
            .collect();
        Ok(ScrubReport {
            stats,
            healed_chunks,
            damaged_chunks,
            damaged,
            recounted,
        })
    }

    /// Adds the chunks that files need, but whose records are gone from both the log and the index,
    /// to the damaged chunks of a scrub.
    fn find_absent_chunks(&self, stats: &mut log::ScrubStats) -> Result<()> {
        let _guard = self.lock.acquire();
        match self.projects.absent_chunks() {
            Ok(absent) => self.store.quarantine_absent(&absent)?,
            Err(error) => {
                stop::check()?;
                tracing::warn!(%error, "cannot check that all files have their chunks");
                stats.unreadable += 1;
            }
        }
        stats.damaged = self.store.quarantined()?;
        Ok(())
    }

    /// Returns the files that use chunks which are already known to be damaged. Verifies nothing.
    pub fn damaged_files(&self) -> Result<Vec<DamagedFile>> {
        let nodes = self.nodes_using(&self.store.quarantined()?)?;
        let file = |(project, id)| DamagedFile {
            project,
            path: self.display_path(project, id),
        };
        Ok(nodes.into_iter().map(file).collect())
    }

    /// Returns the nodes that use any of these chunks.
    fn nodes_using(&self, ids: &[ChunkId]) -> Result<Vec<(ProjectNumber, NodeId)>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let _guard = self.lock.acquire();
        let ids: HashSet<&ChunkId> = ids.iter().collect();
        self.catalog
            .find_referencing_nodes(&*self.store, |id| ids.contains(id))
    }

    /// Returns the path of a node, which may be deleted.
    fn display_path(&self, project: ProjectNumber, id: NodeId) -> String {
        if project != ProjectNumber::HOME {
            let catalog = self.projects.catalog(project, self.drive.now());
            let path = catalog.and_then(|catalog| newest_path(&*catalog, id));
            return path.map_or_else(|_| format!("node {id}"), |path| path.to_string());
        }
        if let Ok(path) = self.drive.path_of(id) {
            return path.to_string();
        }

        let node = self.drive.catalog().node(id).ok();
        match node.and_then(|node| node.name) {
            Some(name) => format!("{name} (deleted)"),
            None => format!("node {id}"),
        }
    }

    /// Rebuilds the index from the log. With `accept_loss`, proceeds even if the log contains less
    /// than the index. Reports its progress with [`stop::start_phase`].
    pub fn rebuild(&self, accept_loss: bool) -> Result<RebuildReport> {
        let _guard = self.lock.acquire();
        let started = self.now();
        if accept_loss {
            self.store.rebuild_accepting_loss()?;
        } else {
            self.store.rebuild()?;
        }
        stop::start_phase("Counting files", 0);
        let recounted = self.recount()?;
        let elapsed = self.now().saturating_sub(started);
        Ok(RebuildReport {
            chunks: self.store.stats()?.chunks,
            elapsed,
            recounted,
        })
    }

    /// Counts the nodes and bytes of each project again.
    fn recount(&self) -> Result<Correction> {
        let corrected = self.projects.recount(self.drive.now())?;
        if corrected.is_empty() {
            return Ok(None);
        }

        for (project, (before, after)) in &corrected {
            tracing::warn!(%project, ?before, ?after, "usage counters corrected");
        }
        let counts_by_project = corrected.into_iter().map(|(_, counts)| counts);
        let (before, after): (Vec<Counts>, Vec<Counts>) = counts_by_project.unzip();
        Ok(Some((before.into_iter().sum(), after.into_iter().sum())))
    }

    /// Measures where the space of a server went. This reads about as much as a garbage collection,
    /// but writes nothing and does not wait for other jobs. `superseded` has the result of
    /// [`History::superseded_files`](crate::History::superseded_files) for each project.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; errors of the store.
    pub fn measure_space(
        &self,
        deleted_projects: &HashSet<ProjectNumber>,
        superseded: &HashSet<(ProjectNumber, NodeId)>,
    ) -> Result<SpaceReport> {
        let measured_at = self.drive.now();
        let mut inventory = self.store.inventory()?;
        let referenced = self.catalog.referenced_space(
            &*self.store,
            deleted_projects,
            superseded,
            &mut |id| inventory.claim(id),
        )?;

        let referenced_bytes = referenced.current_bytes
            + referenced.version_bytes
            + referenced.deleted_bytes
            + referenced.upload_bytes;
        let log::Inventory {
            log_bytes,
            metadata_bytes,
            offloaded_bytes,
            disk_bytes,
            ..
        } = inventory;
        let garbage_bytes = log_bytes.saturating_sub(referenced_bytes + metadata_bytes);
        let overhead_bytes =
            (disk_bytes + offloaded_bytes).saturating_sub(referenced_bytes + garbage_bytes);
        Ok(SpaceReport {
            measured_at,
            referenced,
            garbage_bytes,
            overhead_bytes,
            offloaded_bytes,
        })
    }

    /// Returns the usage of all projects together, and of the log.
    pub fn stats(&self) -> Result<(Usage, log::StoreStats)> {
        let Counts {
            nodes,
            allocated_bytes,
        } = self.projects.counts()?;
        let available_bytes = self.drive.quota().free_bytes()?;
        Ok((
            Usage {
                used_bytes: allocated_bytes,
                available_bytes,
                nodes,
            },
            self.store.stats()?,
        ))
    }
}

/// Returns the path that a node had last, whether or not it is deleted.
fn newest_path(catalog: &dyn Catalog, id: NodeId) -> Result<DrivePath> {
    let mut names = Vec::new();
    let mut node = catalog.node(id)?;
    while node.id != NodeId::ROOT && names.len() < name::MAX_PATH_DEPTH {
        if let Some(name) = node.name {
            names.push(name);
        }
        node = catalog.node(node.parent)?;
    }
    names.reverse();
    Ok(names.into())
}
