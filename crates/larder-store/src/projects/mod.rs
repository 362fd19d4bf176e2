//! The projects of a server or a device. Each has its own catalog, and all share one store.
//!
//! This module does not check permissions, and knows nothing about project names or members.

mod chunks;
mod doubts;
mod possession;
mod possession_repair;
mod received;
mod release;

pub use received::ReceivedChunks;

pub(crate) use possession::only_adds_possession;

use crate::catalog::{
    Catalog, CatalogOverview, Commit, Counts, Durability, Expect, HostedContent, Op, PAGE_SIZE,
    RawTable,
};
use crate::chunks::{ChunkStore, Leases};
use crate::hosted_cache::HostedCache;
use crate::kv::{Kv, WriteBatch};
use crate::kv_catalog::KvCatalog;
use crate::kv_catalog::hosted::HostedKey;
use crate::project_kv::{ProjectKv, key_project, projects_prefix};
use chunks::ProjectChunks;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, ProjectNumber, Result, Timestamp};
use parking_lot::Mutex;
use possession::Possession;
use possession_repair::PossessionRepair;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// The catalogs and chunks of all projects of a server.
pub trait ProjectStore: Send + Sync {
    /// Returns a project's catalog, which is opened once and shared by all callers. If the project
    /// has no root folder, one is created with the time `at`, so callers must first check that the
    /// project exists.
    fn catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<dyn Catalog>>;

    /// Returns this project's view of the chunk store, in which [`ChunkStore::missing`] and
    /// [`ChunkStore::lengths`] see only the chunks that the project possesses. A project possesses
    /// the chunks stored through this view and those added with [`ChunkStore::possess`].
    fn chunks(&self, project: ProjectNumber) -> Arc<dyn ChunkStore>;

    /// Returns the cache for chunks fetched from host devices.
    fn hosted_cache(&self) -> Arc<HostedCache> {
        Arc::default()
    }

    /// From now on, restricts reads through [`ProjectStore::chunks`] to the chunks that this
    /// project possesses. Call this before the catalog references device-hosted content, because
    /// such content can list another project's chunks, which this project's members must not read.
    fn enable_read_checks(&self, _project: ProjectNumber) {}

    /// Checks that the log has not lost any records. Call this before permanently deleting a
    /// project, because a lost record may have restored a project that now appears deleted.
    ///
    /// # Errors
    /// `Corrupt` if a record was lost. The message explains how to recover.
    fn check_complete(&self) -> Result<()>;

    /// Deletes up to `limit` keys from the catalog of a permanently deleted project, and returns
    /// how many were deleted. A result of 0 means that none are left. Garbage collection then
    /// deletes the chunks that no other project uses.
    ///
    /// # Errors
    /// `Denied` for `home`; index errors.
    fn purge_project(&self, project: ProjectNumber, limit: usize) -> Result<usize>;
}

/// The open catalogs of projects other than `home`, at most one per project.
type OpenCatalogs = BTreeMap<ProjectNumber, Arc<KvCatalog>>;

/// A catalog's counts before and after a correction.
pub type CorrectedCounts = (Counts, Counts);

/// The projects of a server with the chunk store `C`.
pub struct Projects<C> {
    home: Arc<KvCatalog>,
    possession: Arc<Possession<C>>,
    open: Mutex<OpenCatalogs>,
    /// Projects that are being deleted: nothing may be stored for them any more.
    deleting: Mutex<BTreeSet<ProjectNumber>>,
    hosted_cache: Arc<HostedCache>,
    /// The device-hosted contents that were unreferenced during the last garbage collection.
    unreferenced: Mutex<HashSet<HostedKey>>,
    /// True on a device, where the projects other than `home` are mirrors.
    is_cache: bool,
}

impl<C: ChunkStore + 'static> Projects<C> {
    /// Opens all projects, given the catalog of `home`, whose index holds the keys of every
    /// project. `leases` must be the leases of `chunks`.
    pub fn open(home: Arc<KvCatalog>, chunks: Arc<C>, leases: Leases) -> Result<Self> {
        let possession = Arc::new(Possession::open(home.kv().clone(), chunks, leases)?);
        if HostedContent::any_exists(&*home)? {
            possession.enable_read_checks(ProjectNumber::HOME);
        }
        Ok(Self {
            home,
            possession,
            open: Mutex::default(),
            deleting: Mutex::default(),
            hosted_cache: Arc::default(),
            unreferenced: Mutex::default(),
            is_cache: false,
        })
    }

    /// Like [`Projects::open`], for a device. `own` holds only the device's settings. Every other
    /// catalog mirrors a project of a server, and may refer to chunks that the store lacks.
    pub fn open_cache(own: Arc<KvCatalog>, chunks: Arc<C>, leases: Leases) -> Result<Self> {
        Ok(Self {
            is_cache: true,
            ..Self::open(own, chunks, leases)?
        })
    }

    /// Returns the numbers of the projects besides `home`, without reading their catalogs.
    pub fn numbers(&self) -> Result<Vec<ProjectNumber>> {
        let prefix = projects_prefix(KvCatalog::TOTALS_KEY);
        let keys = self.home.kv().keys(&prefix, None, usize::MAX)?;
        keys.iter().map(|key| key_project(key)).collect()
    }

    /// Records that a project of a device has received these chunks, so that it possesses them.
    pub fn record_received(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        ids.chunks(PAGE_SIZE)
            .try_for_each(|ids| self.possession.record_received(project, ids))
    }

    /// Marks the chunks of all projects for garbage collection, like [`KvCatalog::mark`]. Also
    /// recreates any possession records that were lost to damage.
    ///
    /// # Errors
    /// Same as [`KvCatalog::mark`].
    pub fn mark(&self, mut mark_live: impl FnMut(&ChunkId)) -> Result<u64> {
        if self.is_cache {
            return self.mark_mirrors(mark_live);
        }

        let mut repair = PossessionRepair::new(&self.possession);
        let is_new = |key: &HostedKey| {
            // Only a project with read checks can have device-hosted content.
            let (project, _) = key;
            let is_checked = self.possession.checks_reads(*project);
            Ok::<_, Error>(is_checked && self.home.is_hosted(key)?)
        };
        let mut hosted = self.home.hosted_marks(&is_new)?;
        let unreadable = self.home.mark_by_project(
            self.possession.chunks(),
            &mut hosted,
            |project, id, is_possessed| {
                if is_possessed {
                    repair.add(project, id);
                }
                mark_live(id);
            },
        )?;
        repair.flush();
        self.delete_unreferenced_hosted(hosted.unreferenced())?;
        Ok(unreadable)
    }

    /// Marks each mirror separately, because each has an outbox. Repairs no possession records: a
    /// mirror possesses only the chunks that it has received.
    fn mark_mirrors(&self, mut mark_live: impl FnMut(&ChunkId)) -> Result<u64> {
        let mut unreadable = 0;
        for project in self.numbers()? {
            let kv = ProjectKv::new(self.home.kv().clone(), project);
            let catalog = KvCatalog::open_for_salvage(kv);
            unreadable += catalog.mark(self.possession.chunks(), &mut mark_live)?;
        }
        Ok(unreadable)
    }

    /// Returns the chunks that a project references and should possess, but that the store lacks.
    /// No garbage collection may run meanwhile. A mirror lacks no chunks, because it can fetch them.
    ///
    /// # Errors
    /// Same as [`KvCatalog::mark`].
    pub fn absent_chunks(&self) -> Result<Vec<ChunkId>> {
        if self.is_cache || self.home.is_mirror()? {
            return Ok(Vec::new());
        }

        let is_new = |key: &HostedKey| self.home.is_hosted(key);
        let mut hosted = self.home.hosted_marks(&is_new)?;
        let chunks = self.possession.chunks();
        let mut absent = BTreeSet::new();
        let mut outcome = Ok(());
        self.home
            .mark_by_project(chunks, &mut hosted, |_, id, is_possessed| {
                if is_possessed {
                    match chunks.missing(&[*id]) {
                        Ok(missing) => absent.extend(missing),
                        Err(error) => outcome = Err(error),
                    }
                }
            })?;
        outcome.map(|()| absent.into_iter().collect())
    }

    /// Deletes the records of the device-hosted contents in `unreferenced` that were also
    /// unreferenced in the previous collection. Two collections are required because a device
    /// reports content before committing it. A commit made after the catalog was scanned is
    /// detected by a change in [`HostedContent::last_referenced_at`].
    fn delete_unreferenced_hosted(
        &self,
        unreferenced: HashMap<HostedKey, Timestamp>,
    ) -> Result<()> {
        let previously_unreferenced = std::mem::replace(
            &mut *self.unreferenced.lock(),
            unreferenced.keys().copied().collect(),
        );
        let has_candidates = unreferenced
            .keys()
            .any(|key| previously_unreferenced.contains(key));
        if !has_candidates {
            return Ok(());
        }

        let mut to_delete = Vec::new();
        self.home.for_each_hosted(|key, value| {
            if previously_unreferenced.contains(&key)
                && let Some(at) = unreferenced.get(&key)
                && HostedContent::decode(value)?.last_referenced_at == *at
            {
                to_delete.push((key, value.to_vec(), *at));
            }
            Ok(())
        })?;

        for ((project, digest), value, at) in to_delete {
            let deleting = self.deleting.lock();
            if deleting.contains(&project) {
                continue;
            }

            let catalog = self.catalog(project, at)?;
            let table = RawTable::Hosted;
            let key = digest.to_vec();
            let preconditions = vec![Expect::Record(table, key.clone(), Some(value))];
            let ops = vec![Op::SetRecord {
                table,
                key,
                value: None,
            }];
            let commit = Commit {
                at,
                op_id: None,
                preconditions,
                ops,
                durability: Durability::Process,
            };

            match catalog.commit(commit) {
                // A commit has referenced the content in the meantime, or the disk is full.
                Err(error) if error.kind() == ErrorKind::Conflict || error.kind().is_full() => {}
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// Releases the older cached chunks of device-hosted content, so that the next garbage
    /// collection deletes them.
    pub fn evict_hosted(&self) {
        self.hosted_cache.evict();
    }

    /// Returns false if a project of a device has received no chunk.
    pub fn has_received_any(&self, project: ProjectNumber) -> Result<bool> {
        self.possession.has_received_any(project)
    }

    /// Returns true if a project possesses a chunk. The result is meaningful only if the chunk is
    /// stored or quarantined.
    pub fn possesses(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        self.possession.possesses(project, id)
    }

    /// Returns true if there is a project besides `home`.
    pub fn has_other_projects(&self) -> Result<bool> {
        Ok(!self.home.other_projects()?.is_empty())
    }

    /// Returns the size of all projects together.
    pub fn counts(&self) -> Result<Counts> {
        let others = self.home.other_projects()?;
        Ok(others
            .into_iter()
            .map(|(_, counts)| counts)
            .chain([self.home.counts()?])
            .sum())
    }

    /// Recounts the nodes and bytes of every project, like [`KvCatalog::recount`], and returns the
    /// projects whose counts were wrong. `at` is the current time.
    pub fn recount(&self, at: Timestamp) -> Result<Vec<(ProjectNumber, CorrectedCounts)>> {
        let mut corrected = Vec::new();
        if let Some(counts) = self.home.recount()? {
            corrected.push((ProjectNumber::HOME, counts));
        }
        for (project, _) in self.home.other_projects()? {
            let deleting = self.deleting.lock();
            if deleting.contains(&project) {
                continue;
            }
            if let Some(counts) = self.other_catalog(project, at)?.recount()? {
                corrected.push((project, counts));
            }
        }
        Ok(corrected)
    }

    /// Returns the catalog of a project other than `home`, opening it if necessary.
    pub fn other_catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<KvCatalog>> {
        let mut open = self.open.lock();
        if let Some(catalog) = open.get(&project) {
            return Ok(catalog.clone());
        }
        let root = self.home.node(NodeId::ROOT)?;
        let kv = ProjectKv::new(self.home.kv().clone(), project);
        let catalog = Arc::new(KvCatalog::open(kv, at, (root.uid, root.gid))?);
        open.insert(project, catalog.clone());
        Ok(catalog)
    }

    /// Deletes the possession records of chunks that garbage collection has deleted, and of those
    /// that only other projects still reference.
    pub fn forget_deleted_chunks(&self) -> Result<()> {
        self.possession.forget_deleted()?;
        if !self.is_cache {
            for project in [ProjectNumber::HOME].into_iter().chain(self.numbers()?) {
                self.possession.release_unreferenced(project)?;
            }
        }
        Ok(())
    }
}

impl<C: ChunkStore + 'static> ProjectStore for Projects<C> {
    fn catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<dyn Catalog>> {
        if project == ProjectNumber::HOME {
            return Ok(self.home.clone());
        }
        let catalog = self.other_catalog(project, at)?;
        Ok(catalog)
    }

    fn chunks(&self, project: ProjectNumber) -> Arc<dyn ChunkStore> {
        Arc::new(ProjectChunks {
            project,
            possession: self.possession.clone(),
        })
    }

    fn hosted_cache(&self) -> Arc<HostedCache> {
        self.hosted_cache.clone()
    }

    fn enable_read_checks(&self, project: ProjectNumber) {
        self.possession.enable_read_checks(project);
    }

    fn check_complete(&self) -> Result<()> {
        self.home.kv().check_complete()
    }

    fn purge_project(&self, project: ProjectNumber, limit: usize) -> Result<usize> {
        if project == ProjectNumber::HOME {
            return Err(Error::denied("the project `home` cannot be deleted"));
        }

        // Taking this lock waits for any running recount, which would otherwise write the totals
        // back.
        self.deleting.lock().insert(project);
        self.open.lock().remove(&project);

        let kv = ProjectKv::new(self.home.kv().clone(), project);
        let totals = KvCatalog::TOTALS_KEY;
        // Delete the totals first. Without them, the remaining keys are not mistaken for a project
        // after a restart.
        let mut keys = BTreeSet::new();
        if kv.get(totals)?.is_some() {
            keys.insert(totals.to_vec());
        }
        let found = kv.scan(&[], None, limit)?;
        let remaining = limit.saturating_sub(keys.len());
        keys.extend(
            found
                .into_iter()
                .map(|(key, _)| key)
                .filter(|key| key != totals)
                .take(remaining),
        );

        let count = keys.len();
        if count > 0 {
            let edits = keys.into_iter().map(|key| (key, None)).collect();
            kv.apply(WriteBatch::from_edits(edits))?;
        }
        Ok(count)
    }
}
