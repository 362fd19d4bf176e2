//! The projects of a server: each has a catalog of its own, and all share one store.
//!
//! Nothing here checks permissions, or knows the names and members of projects.

mod chunks;
mod listed_chunks;
mod possession;

use crate::catalog::{
    Catalog, CatalogOverview, Commit, Counts, Durability, Expect, HeldContent, Op, RawTable,
};
use crate::chunks::{ChunkStore, Leases};
use crate::held_cache::HeldCache;
use crate::kv::{Kv, WriteBatch};
use crate::kv_catalog::KvCatalog;
use crate::kv_catalog::held::HeldKey;
use crate::project_kv::ProjectKv;
use chunks::ProjectChunks;
use larder_core::{ChunkId, Error, ErrorKind, NodeId, ProjectNumber, Result, Timestamp};
use listed_chunks::ListedChunks;
use parking_lot::Mutex;
use possession::Possession;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// The catalogs and chunks of all projects of a server.
pub trait ProjectStore: Send + Sync {
    /// Returns the catalog of a project, which is opened once for all callers. A project without a root
    /// folder gets one at the time `at`, so callers must first make sure that the project exists.
    fn catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<dyn Catalog>>;

    /// Returns the chunks as this project may refer to them: [`ChunkStore::missing`] and
    /// [`ChunkStore::lengths`] know only those that it possesses. It possesses the chunks that were stored
    /// through this store, and those that [`ChunkStore::possess`] added.
    fn chunks(&self, project: ProjectNumber) -> Arc<dyn ChunkStore>;

    /// Returns the limit for chunks that are fetched from devices that hold contents of projects.
    fn held_cache(&self) -> Arc<HeldCache> {
        Arc::default()
    }

    /// Lets [`ProjectStore::chunks`] of this project return only the bodies of chunks that it possesses, from
    /// now on. Call it before the catalog refers to contents that only devices have: what such a content
    /// lists may be a chunk of other projects, which its members must not read.
    fn check_reads(&self, _project: ProjectNumber) {}

    /// Checks that the log lost no record. One that is lost may have restored a project that now seems
    /// deleted, so call this before a project is deleted for good.
    ///
    /// # Errors
    /// `Corrupt` if a record was lost; the message says what to do.
    fn check_complete(&self) -> Result<()>;

    /// Deletes up to `limit` keys from the catalog of a project that will never be used again, and returns
    /// how many; 0 means that none is left. Garbage collection then deletes the chunks that no other project
    /// has.
    ///
    /// # Errors
    /// `Denied` for `home`; errors from the index.
    fn forget(&self, project: ProjectNumber, limit: usize) -> Result<usize>;
}

/// The open catalogs of projects besides `home`. There are at most as many as projects.
type OpenCatalogs = BTreeMap<ProjectNumber, Arc<KvCatalog>>;

/// Counts of a catalog that were wrong, and those that replaced them.
pub type CorrectedCounts = (Counts, Counts);

/// The projects of a server with the chunk store `C`.
pub struct Projects<C> {
    home: Arc<KvCatalog>,
    possession: Arc<Possession<C>>,
    open: Mutex<OpenCatalogs>,
    /// Projects that are being deleted: nothing may be stored for them any more.
    forgotten: Mutex<BTreeSet<ProjectNumber>>,
    held_cache: Arc<HeldCache>,
    /// The held contents to which no catalog referred during the last garbage collection.
    unused: Mutex<HashSet<HeldKey>>,
}

impl<C: ChunkStore + 'static> Projects<C> {
    /// Opens the projects beside `home`, whose index has the keys of all of them. `leases` are those of
    /// `chunks`.
    pub fn open(home: Arc<KvCatalog>, chunks: Arc<C>, leases: Leases) -> Result<Self> {
        let possession = Arc::new(Possession::open(home.kv().clone(), chunks, leases)?);
        if HeldContent::is_any(&*home)? {
            possession.check_reads(ProjectNumber::HOME);
        }
        Ok(Self {
            home,
            possession,
            open: Mutex::default(),
            forgotten: Mutex::default(),
            held_cache: Arc::default(),
            unused: Mutex::default(),
        })
    }

    /// Marks the chunks of all projects for garbage collection, as [`KvCatalog::mark`] does. If damage has
    /// deleted the records that a project possesses the chunks of its contents, records them again.
    ///
    /// # Errors
    /// Returns the errors of [`KvCatalog::mark`].
    pub fn mark(&self, mut live: impl FnMut(&ChunkId)) -> Result<u64> {
        let mut listed = ListedChunks::new(&self.possession);
        let is_new = |key: &HeldKey| {
            let is_checked = self.possession.checks_reads(key.0);
            Ok::<_, Error>(is_checked && self.home.is_held(key)?)
        };
        let mut held = self.home.held_marks(&is_new)?;
        let unread =
            self.home.mark_by_project(self.possession.chunks(), &mut held, |project, id, is_own| {
                if is_own {
                    listed.add(project, id);
                }
                live(id);
            })?;
        listed.compare();
        self.forget_unused(held.unmet())?;
        Ok(unread)
    }

    /// Forgets the held contents to which no catalog refers: `unused`, if that was so during the last
    /// collection, too. A device reports a content before it commits to it. A commit that came after its
    /// catalog was read has changed [`HeldContent::at`].
    fn forget_unused(&self, unused: HashMap<HeldKey, Timestamp>) -> Result<()> {
        let before = std::mem::replace(&mut *self.unused.lock(), unused.keys().copied().collect());
        if !unused.keys().any(|key| before.contains(key)) {
            return Ok(());
        }
        let mut old = Vec::new();
        self.home.each_held(|key, value| {
            if before.contains(&key)
                && let Some(at) = unused.get(&key)
                && HeldContent::decode(value)?.at == *at
            {
                old.push((key, value.to_vec(), *at));
            }
            Ok(())
        })?;
        for ((project, digest), value, at) in old {
            let forgotten = self.forgotten.lock();
            if forgotten.contains(&project) {
                continue;
            }
            let catalog = self.catalog(project, at)?;
            let table = RawTable::Held;
            let key = digest.to_vec();
            let expect = vec![Expect::Record(table, key.clone(), Some(value))];
            let ops = vec![Op::SetRecord { table, key, value: None }];
            let commit = Commit { at, op_id: None, expect, ops, durability: Durability::Process };
            match catalog.commit(commit) {
                // A commit refers to it by now, or the disk is full.
                Err(error) if error.kind() == ErrorKind::Conflict || error.kind().is_full() => {}
                outcome => drop(outcome?),
            }
        }
        Ok(())
    }

    /// Gives up fetched chunks of held contents. The next garbage collection deletes them.
    pub fn evict_held(&self) {
        self.held_cache.evict();
    }

    /// Returns true if a project possesses a chunk that is stored or quarantined.
    pub fn possesses(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        self.possession.has(project, id)
    }

    /// Returns true if there is a project besides `home`.
    pub fn has_others(&self) -> Result<bool> {
        Ok(!self.home.other_projects()?.is_empty())
    }

    /// Returns the size of all projects together.
    pub fn counts(&self) -> Result<Counts> {
        let others = self.home.other_projects()?;
        Ok(others.into_iter().map(|(_, counts)| counts).chain([self.home.counts()?]).sum())
    }

    /// Counts the nodes and bytes of each project again, as [`KvCatalog::recount`] does. Returns the projects
    /// whose counts were wrong. `at` is the present time.
    pub fn recount(&self, at: Timestamp) -> Result<Vec<(ProjectNumber, CorrectedCounts)>> {
        let home = self.home.recount()?;
        let mut corrected = Vec::from_iter(home.map(|counts| (ProjectNumber::HOME, counts)));
        for (project, _) in self.home.other_projects()? {
            let forgotten = self.forgotten.lock();
            if !forgotten.contains(&project) {
                let counts = self.other(project, at)?.recount()?;
                corrected.extend(counts.map(|counts| (project, counts)));
            }
        }
        Ok(corrected)
    }

    /// Returns the catalog of a project besides `home`.
    fn other(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<KvCatalog>> {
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

    /// Forgets who possessed the chunks that a garbage collection has deleted.
    pub fn forget_deleted_chunks(&self) -> Result<()> {
        self.possession.forget_deleted()
    }
}

impl<C: ChunkStore + 'static> ProjectStore for Projects<C> {
    fn catalog(&self, project: ProjectNumber, at: Timestamp) -> Result<Arc<dyn Catalog>> {
        if project == ProjectNumber::HOME {
            return Ok(self.home.clone());
        }
        let catalog = self.other(project, at)?;
        Ok(catalog)
    }

    fn chunks(&self, project: ProjectNumber) -> Arc<dyn ChunkStore> {
        Arc::new(ProjectChunks { project, possession: self.possession.clone() })
    }

    fn held_cache(&self) -> Arc<HeldCache> {
        self.held_cache.clone()
    }

    fn check_reads(&self, project: ProjectNumber) {
        self.possession.check_reads(project);
    }

    fn check_complete(&self) -> Result<()> {
        self.home.kv().check_complete()
    }

    fn forget(&self, project: ProjectNumber, limit: usize) -> Result<usize> {
        if project == ProjectNumber::HOME {
            return Err(Error::denied("the project `home` cannot be deleted"));
        }
        // Waits for a recount, which would store its counts.
        self.forgotten.lock().insert(project);
        self.open.lock().remove(&project);
        let kv = ProjectKv::new(self.home.kv().clone(), project);
        let totals = KvCatalog::TOTALS;
        // Deleted first: without them, nothing takes the rest for a project after a restart.
        let mut keys: BTreeSet<Vec<u8>> = kv.get(totals)?.map(|_| totals.to_vec()).into_iter().collect();
        let found = kv.scan(&[], None, limit)?;
        let room = limit.saturating_sub(keys.len());
        keys.extend(found.into_iter().map(|(key, _)| key).filter(|key| key != totals).take(room));
        let count = keys.len();
        if count > 0 {
            let edits = keys.into_iter().map(|key| (key, None)).collect();
            kv.apply(WriteBatch { edits, changes: Vec::new() })?;
        }
        Ok(count)
    }
}
