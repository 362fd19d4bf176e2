//! Maintenance jobs of a log with all projects in it: garbage collection, scrub, rebuild and statistics.
//!
//! One job runs at a time, while files are read and written. Only a scrub, which may take hours, lets others
//! run in between.

use crate::{Drive, Purged, Usage};
use larder_core::{ChunkId, DrivePath, NodeId, ProjectNumber, Result, name, stop};
use larder_policy::Rate;
use larder_store::catalog::{Catalog, Counts};
use larder_store::log::{self, LogStore};
use larder_store::{ChunkStore, KvCatalog, ProjectStore, Projects};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

pub use crate::maintenance_lock::MaintenanceLock;

/// Default read rate of a scrub, low enough that users do not notice it.
pub const SCRUB_RATE: Rate = Rate::mib_per_s(256);
/// Progress is reported each time after this many bytes.
const PROGRESS_STEP_BYTES: u64 = 16 << 20;

/// Progress of a long job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TaskProgress {
    /// Name of the current step.
    pub what: String,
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
    /// The history that was purged before.
    pub purged: Purged,
    /// The deleted chunks and segments.
    pub garbage: log::GcStats,
    /// The number of bytes by which the log became smaller.
    pub freed_bytes: u64,
}

/// Usage counters that were wrong: their values before and after the correction. Those of several projects
/// are added up.
pub type Correction = Option<(Counts, Counts)>;

/// A file that uses damaged chunks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedFile {
    /// Its project.
    pub project: ProjectNumber,
    /// Its path. The file may be deleted.
    pub path: String,
}

/// The result of a scrub.
#[derive(Clone, Debug)]
pub struct ScrubReport {
    /// The result of the store.
    pub found: log::ScrubStats,
    /// Number of damaged chunks that devices have replaced. They are not counted elsewhere.
    pub healed_chunks: usize,
    /// Number of damaged chunks.
    pub damaged_chunks: usize,
    /// The files that use them.
    pub damaged: Vec<DamagedFile>,
    /// Set if usage counters were wrong.
    pub recounted: Correction,
}

/// The result of a rebuild.
#[derive(Clone, Copy, Debug)]
pub struct Rebuilt {
    /// Chunks in the new index.
    pub chunks: u64,
    /// The duration of the rebuild.
    pub took: Duration,
    /// Set if usage counters were wrong.
    pub recounted: Correction,
}

/// Runs the maintenance jobs. Clones share everything.
#[derive(Clone)]
pub struct Maintenance {
    /// The drive of the first project, or of a mirror.
    pub drive: Arc<Drive>,
    /// Chunks and the log.
    pub store: Arc<LogStore>,
    /// Nodes and names of that drive.
    pub catalog: Arc<KvCatalog>,
    /// All projects in the store. Their chunks stay, too.
    pub projects: Arc<Projects<LogStore>>,
    /// Lets one job run at a time.
    pub lock: Arc<MaintenanceLock>,
}

/// Counts the bytes of a job, keeps it at its rate, and reports progress.
struct PacedJob<'a> {
    jobs: &'a Maintenance,
    rate: Option<Rate>,
    started: Duration,
    progress: &'a dyn Fn(TaskProgress),
    what: &'static str,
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
            (self.progress)(TaskProgress { what: self.what.into(), done, total, bytes: true });
        }
        if let Some(rate) = self.rate {
            let due = Duration::from_secs_f64(self.done_bytes as f64 / rate.bytes_per_s() as f64);
            self.jobs.lock.pause(due.saturating_sub(self.jobs.now().saturating_sub(self.started)));
        }
    }
}

impl Maintenance {
    fn now(&self) -> Duration {
        self.drive.clock().monotonic()
    }

    fn pacer<'a>(
        &'a self,
        what: &'static str,
        rate: Option<Rate>,
        progress: &'a dyn Fn(TaskProgress),
    ) -> Result<PacedJob<'a>> {
        progress(TaskProgress { what: what.into(), ..TaskProgress::default() });
        let total_bytes = self.store.stats()?.log_bytes;
        let started = self.now();
        Ok(PacedJob {
            jobs: self,
            rate,
            started,
            progress,
            what,
            done_bytes: 0,
            reported_bytes: 0,
            total_bytes,
        })
    }

    /// Purges old history of the drive, and then collects the garbage of all projects. With `accept_clock`,
    /// the clock is trusted even if it is far ahead of known time.
    pub fn collect(&self, accept_clock: bool, progress: &dyn Fn(TaskProgress)) -> Result<GcReport> {
        let _guard = self.lock.acquire();
        if accept_clock {
            self.drive.retention().accept_clock()?;
        }
        // This check must come before the purge, too: a record that cannot be read may have restored what now
        // seems deleted.
        self.store.check_complete()?;
        let before = self.store.stats()?;
        let purged = match self.drive.retention().purge_history() {
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "history not purged");
                Purged::default()
            }
            purged => purged?,
        };
        self.projects.evict_held();
        let mut pacer = self.pacer("Collecting", None, progress)?;
        let mark = |live: log::Mark<'_>| self.projects.mark(|id| live(id));
        let garbage = self.store.collect(mark, &mut |bytes| pacer.step(bytes))?;
        match self.projects.forget_deleted_chunks() {
            // The next collection does it.
            Err(error) if error.kind().is_full() => tracing::debug!(%error, "deleted chunks not forgotten"),
            forgotten => forgotten?,
        }
        if garbage.unread_pages > 0 {
            let pages = garbage.unread_pages;
            tracing::warn!(pages, "no chunk deleted: manifest pages unreadable; run `larder admin scrub`");
        }
        if garbage.lacking_bytes > 0 {
            let lacking_bytes = garbage.lacking_bytes;
            tracing::warn!(lacking_bytes, "disk full; segments not compacted");
        }
        let freed_bytes = before.log_bytes.saturating_sub(self.store.stats()?.log_bytes);
        Ok(GcReport { purged, garbage, freed_bytes })
    }

    /// Waits until a full disk requests a collection. Returns `false` once the process is shutting down.
    pub fn await_shortage(&self) -> bool {
        self.store.leases().shortage().wait()
    }

    /// Verifies every stored byte against its hash, at most at `rate`. Calls `heal` for each damaged chunk,
    /// with each project that uses it, until it is stored again.
    ///
    /// # Errors
    /// Errors of the index. Damage is part of the result, not an error.
    pub fn scrub(
        &self,
        rate: Option<Rate>,
        progress: &dyn Fn(TaskProgress),
        heal: &dyn Fn(ProjectNumber, &ChunkId),
    ) -> Result<ScrubReport> {
        let mut pacer = self.pacer("Scrubbing", rate, progress)?;
        let mut found = self.store.scrub(&mut |bytes| pacer.step(bytes))?;
        let mut nodes = self.referring(&found.damaged)?;
        for project in nodes.iter().map(|(project, _)| *project).collect::<BTreeSet<_>>() {
            for id in self.store.missing(&found.damaged)? {
                stop::check()?;
                // Devices must not learn the hashes of other projects.
                if self.projects.possesses(project, &id)? {
                    heal(project, &id);
                }
            }
        }
        let damaged = self.store.missing(&found.damaged)?;
        let healed_chunks = found.damaged.len() - damaged.len();
        found.damaged = damaged;
        if healed_chunks > 0 {
            if found.damaged.is_empty() && found.missing_segments.is_some() {
                // Only a scrub without damage gives up the missing segments.
                found = self.store.scrub(&mut |bytes| pacer.step(bytes))?;
            }
            nodes = self.referring(&found.damaged)?;
        }
        let _guard = self.lock.acquire();
        let recounted = self.recount()?;
        let damaged_chunks = found.damaged.len();
        let file = |(project, id)| DamagedFile { project, path: self.shown_path(project, id) };
        let damaged = nodes.into_iter().map(file).collect();
        Ok(ScrubReport { found, healed_chunks, damaged_chunks, damaged, recounted })
    }

    /// Returns the nodes that use any of these chunks.
    fn referring(&self, ids: &[ChunkId]) -> Result<Vec<(ProjectNumber, NodeId)>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let _guard = self.lock.acquire();
        let ids: HashSet<&ChunkId> = ids.iter().collect();
        self.catalog.referring(&*self.store, |id| ids.contains(id))
    }

    /// Returns the path of a node, which may be deleted.
    fn shown_path(&self, project: ProjectNumber, id: NodeId) -> String {
        if project != ProjectNumber::HOME {
            let catalog = self.projects.catalog(project, self.drive.now());
            let path = catalog.and_then(|catalog| newest_path(&*catalog, id));
            return path.map_or_else(|_| format!("node {id}"), |path| path.to_string());
        }
        match self.drive.path_of(id) {
            Ok(path) => path.to_string(),
            Err(_) => match self.drive.catalog().node(id).ok().and_then(|node| node.name) {
                Some(name) => format!("{name} (deleted)"),
                None => format!("node {id}"),
            },
        }
    }

    /// Rebuilds the index from the log; with `accept_loss` even if the log contains less than the index.
    pub fn rebuild(&self, accept_loss: bool, progress: &dyn Fn(TaskProgress)) -> Result<Rebuilt> {
        let _guard = self.lock.acquire();
        progress(TaskProgress { what: "Rebuilding the index".into(), ..TaskProgress::default() });
        let started = self.now();
        if accept_loss { self.store.rebuild_accepting_loss() } else { self.store.rebuild() }?;
        let recounted = self.recount()?;
        let took = self.now().saturating_sub(started);
        Ok(Rebuilt { chunks: self.store.stats()?.chunks, took, recounted })
    }

    /// Counts the nodes and bytes of each project again.
    fn recount(&self) -> Result<Correction> {
        let corrected = self.projects.recount(self.drive.now())?;
        for (project, (before, now)) in &corrected {
            tracing::warn!(%project, ?before, ?now, "usage counters corrected");
        }
        let all = corrected.into_iter().map(|(_, counts)| counts);
        let (before, now): (Vec<Counts>, Vec<Counts>) = all.unzip();
        Ok((!before.is_empty()).then(|| (before.into_iter().sum(), now.into_iter().sum())))
    }

    /// Returns the usage of all projects together, and of the log.
    pub fn stats(&self) -> Result<(Usage, log::Stats)> {
        let Counts { nodes, allocated_bytes } = self.projects.counts()?;
        let available_bytes = self.drive.quota().free_bytes()?;
        Ok((Usage { used_bytes: allocated_bytes, available_bytes, nodes }, self.store.stats()?))
    }
}

/// Returns the path that a node had last, whether or not it is deleted.
fn newest_path(catalog: &dyn Catalog, id: NodeId) -> Result<DrivePath> {
    let mut names = Vec::new();
    let mut node = catalog.node(id)?;
    while node.id != NodeId::ROOT && names.len() < name::DEPTH_MAX {
        names.extend(node.name);
        node = catalog.node(node.parent)?;
    }
    names.reverse();
    Ok(names.into())
}
