//! Records which projects possess a chunk, meaning that they stored it or copied a file containing
//! it.
//!
//! A project may reference only chunks that it possesses. Otherwise a member could read other
//! projects' files by naming their chunks, or probe which content those projects have.
//!
//! | key | value |
//! |---|---|
//! | `z` chunk:32 project:4 | empty if the project possesses the chunk, or else `ADOPTED` |
//!
//! A chunk without keys belongs to `home`, so a single-project server needs no keys. A project must
//! always find the chunks of its own files, even during concurrent changes. These rules ensure
//! that:
//!
//! - A project other than `home` adds its key before it stores a chunk. If the chunk is already
//!   stored and has no keys yet, a key for `home` is added too.
//! - `home` stores a chunk first, and then adds its key if the chunk has other keys.
//! - The keys of a deleted chunk are removed only if no lease protects the chunk.
//! - A project that no longer references a chunk loses its key. If no other key remains, the chunk
//!   gets one for `NOBODY`.
//!
//! The log preserves this order, so a crash at any point leaves a valid state.
//!
//! See `docs/decisions/0174-chunk-possession.md`.

use super::doubts::{Doubt, Doubts};
use crate::catalog::{PAGE_SIZE, paginate_pages};
use crate::chunks::{ChunkStore, Leases};
use crate::kv::{KeyValue, Kv, WriteBatch};
use larder_core::{ChunkId, Error, ErrorKind, ProjectNumber, Result};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const HOME: ProjectNumber = ProjectNumber::HOME;
/// Possesses the chunks that would otherwise have no key, and thus belong to `home`.
const NOBODY: ProjectNumber = ProjectNumber(u32::MAX);
/// The first byte of the keys.
const PREFIX: &[u8] = b"z";
/// The value for a chunk that a project of a device may use, but does not possess.
const ADOPTED: &[u8] = b"a";

/// The projects that possess the chunks of a store `C`, recorded in the index of the same server.
pub(super) struct Possession<C> {
    kv: Arc<dyn Kv>,
    chunks: Arc<C>,
    leases: Leases,
    /// False as long as no chunk has keys.
    has_keys: AtomicBool,
    /// Held while keys are checked against the stored chunks and then updated.
    write_lock: Mutex<()>,
    /// The projects of a device that have received chunks. `None` until first needed.
    receivers: Mutex<Option<BTreeSet<ProjectNumber>>>,
    /// The projects whose catalogs may refer to chunks that they do not possess.
    read_checked_projects: RwLock<BTreeSet<ProjectNumber>>,
    doubts: Doubts,
}

impl<C: ChunkStore> Possession<C> {
    /// Opens the records in `kv`, the index of the whole server.
    pub(super) fn open(kv: Arc<dyn Kv>, chunks: Arc<C>, leases: Leases) -> Result<Self> {
        let has_keys = AtomicBool::new(!kv.scan(PREFIX, None, 1)?.is_empty());
        Ok(Self {
            kv,
            chunks,
            leases,
            has_keys,
            receivers: Mutex::default(),
            write_lock: Mutex::new(()),
            read_checked_projects: RwLock::default(),
            doubts: Doubts::default(),
        })
    }

    /// Enables possession checks on reads for `project`.
    pub(super) fn enable_read_checks(&self, project: ProjectNumber) {
        self.read_checked_projects.write().insert(project);
    }

    /// Returns true if the catalog of `project` may refer to chunks that the project does not
    /// possess.
    pub(super) fn checks_reads(&self, project: ProjectNumber) -> bool {
        self.read_checked_projects.read().contains(&project)
    }

    /// Returns true if `project` may read chunk `id`, provided that the chunk is stored. Only
    /// projects whose files list chunks that they may not possess need this check.
    pub(super) fn may_read(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        Ok(!self.checks_reads(project) || self.possesses(project, id)?)
    }

    /// Returns the chunks of all projects.
    pub(super) fn chunks(&self) -> &C {
        &self.chunks
    }

    /// Returns the index of the whole server.
    pub(super) fn kv(&self) -> &Arc<dyn Kv> {
        &self.kv
    }

    /// Returns which projects may possess chunks that they no longer reference.
    pub(super) fn doubts(&self) -> &Doubts {
        &self.doubts
    }

    /// Returns the leases of the writers in all projects.
    pub(super) fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Makes `home` look for keys from now on.
    pub(super) fn enable_keys(&self) {
        self.has_keys.store(true, Ordering::Release);
    }

    /// Waits until the commit at `position` is durable, as [`ChunkStore::sync_to`] does.
    pub(super) fn sync_to(&self, position: u64) -> Result<()> {
        self.kv.wait_durable(position)
    }

    /// Returns true if `project` possesses every stored chunk, because there are no keys. Reads
    /// only a flag.
    pub(super) fn possesses_all(&self, project: ProjectNumber) -> bool {
        project == HOME && !self.has_keys.load(Ordering::Acquire)
    }

    /// Returns true if `project` possesses chunk `id`, provided that the chunk is stored.
    pub(super) fn possesses(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        if project == HOME {
            Ok(self.possesses_all(HOME)
                || self.first_possessor(id)?.is_none_or(|first| first == HOME))
        } else {
            let value = self.kv.get(&key(id, project))?;
            Ok(value.is_some_and(|value| value != ADOPTED))
        }
    }

    /// Returns true if a project of a device possesses chunk `id`, or has adopted it.
    pub(super) fn has_key(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        Ok(self.kv.get(&key(id, project))?.is_some())
    }

    /// Lets a project of a device use those of `ids` that are stored, without possessing them.
    pub(super) fn adopt(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        let absent: BTreeSet<ChunkId> = self.chunks.missing(ids)?.into_iter().collect();
        let mut edits = BTreeMap::new();
        for id in ids.iter().filter(|id| !absent.contains(id)) {
            if !self.has_key(project, id)? {
                edits.insert(key(id, project), Some(ADOPTED.to_vec()));
            }
        }
        if !edits.is_empty() {
            self.enable_keys();
        }
        self.apply(edits.into_iter().collect())
    }

    /// Records that `project` possesses these chunks. Each chunk must be leased or referenced by
    /// some project.
    ///
    /// # Errors
    /// `NoSpace` and other index errors.
    pub(super) fn add(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        if self.possesses_all(project) {
            return Ok(());
        }

        // Set the flag before checking which chunks are stored. A writer for `home` reads the flag
        // after it has stored a chunk, so either that writer learns that there are keys, or its
        // chunk is found here.
        self.enable_keys();
        let _guard = self.write_lock.lock();
        self.doubts.of(project).dismiss(ids);

        let mut added = BTreeSet::new();
        for id in ids {
            let first = self.first_possessor(id)?;
            let is_possessed = match first {
                Some(first) => {
                    first == project || (project != HOME && self.possesses(project, id)?)
                }
                None => project == HOME,
            };
            if is_possessed {
                continue;
            }

            // A stored chunk without keys belongs to `home`, which now needs a key too.
            if first.is_none() && self.is_stored(id)? {
                added.insert(key(id, HOME));
            }
            added.insert(key(id, project));
        }

        let edits = added.into_iter().map(|key| (key, Some(Vec::new())));
        self.apply(edits.collect())
    }

    /// Calls `visit` with the chunks that `project` shares with others, in ascending order.
    pub(super) fn for_each_shared(
        &self,
        project: ProjectNumber,
        mut visit: impl FnMut(&[ChunkId]) -> Result<()>,
    ) -> Result<()> {
        // The keys of one chunk are adjacent.
        let mut previous: Option<(ChunkId, ProjectNumber)> = None;
        for page in paginate_pages(|last| self.read_page(last)) {
            let mut ids = Vec::new();
            for (key, _) in page? {
                let (id, possessor) = parse_key(&key)?;
                if let Some((previous_id, other)) = previous
                    && previous_id == id
                    && [other, possessor].contains(&project)
                {
                    ids.push(id);
                }
                previous = Some((id, possessor));
            }
            ids.dedup();
            visit(&ids)?;
        }
        Ok(())
    }

    /// Takes those of `ids` away from `project` that a scan has found to be unreferenced.
    pub(super) fn release(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        let doubts = self.doubts.of(project);
        let _guard = self.write_lock.lock();

        let mut released = Vec::new();
        let mut edits = BTreeMap::new();
        for id in ids {
            if doubts.get(id) != Some(Doubt::Unreferenced) || !self.possesses(project, id)? {
                continue;
            }
            let own_key = key(id, project);
            let keys = self.kv.keys(&key_prefix(id), None, 2)?;
            if keys.iter().all(|key| *key == own_key) {
                edits.insert(key(id, NOBODY), Some(Vec::new()));
            }
            edits.insert(own_key, None);
            released.push(*id);
        }

        self.apply(edits.into_iter().collect())?;
        doubts.dismiss(&released);
        Ok(())
    }

    /// Records that a project of a device has received these chunks. Unlike [`Possession::add`],
    /// this gives `home` no keys, because a device has no such project.
    pub(super) fn record_received(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        self.enable_keys();
        let edits = ids.iter().map(|id| (key(id, project), Some(Vec::new())));
        self.apply(edits.collect())?;

        if !ids.is_empty()
            && let Some(receivers) = &mut *self.receivers.lock()
        {
            receivers.insert(project);
        }
        Ok(())
    }

    /// Returns false if a project of a device has received no chunk. The first call reads all keys.
    pub(super) fn has_received_any(&self, project: ProjectNumber) -> Result<bool> {
        let mut receivers = self.receivers.lock();
        if let Some(receivers) = &*receivers {
            return Ok(receivers.contains(&project));
        }

        // `home` possesses chunks without having keys.
        let mut found = BTreeSet::from([HOME]);
        for page in paginate_pages(|last| self.read_page(last)) {
            for (key, _) in page? {
                found.insert(parse_key(&key)?.1);
            }
        }
        Ok(receivers.insert(found).contains(&project))
    }

    fn read_page(&self, last: Option<&KeyValue>) -> Result<Vec<KeyValue>> {
        self.kv
            .scan(PREFIX, last.map(|(key, _)| key.as_slice()), PAGE_SIZE)
    }

    /// Adds any missing keys for chunks that `project` references. Keys are missing only if the log
    /// was damaged.
    ///
    /// # Errors
    /// `NoSpace` and other index errors.
    pub(super) fn repair(&self, project: ProjectNumber, referenced: &[ChunkId]) -> Result<()> {
        let mut unrecorded = Vec::new();
        for id in referenced {
            if !self.possesses(project, id)? {
                unrecorded.push(*id);
            }
        }
        // Skip lost chunks, whose keys would only be deleted again.
        let lost: BTreeSet<ChunkId> = self.chunks.missing(&unrecorded)?.into_iter().collect();
        unrecorded.retain(|id| !lost.contains(id));
        if !unrecorded.is_empty() {
            let chunks = unrecorded.len();
            tracing::warn!(%project, chunks, "recording missing chunks of a project");
        }
        unrecorded
            .chunks(PAGE_SIZE)
            .try_for_each(|ids| self.add(project, ids))
    }

    /// Deletes the keys of chunks that were deleted.
    pub(super) fn forget_deleted(&self) -> Result<()> {
        for page in paginate_pages(|last| self.read_page(last)) {
            let mut ids = page?
                .iter()
                .map(|(key, _)| parse_key(key).map(|(id, _)| id))
                .collect::<Result<Vec<_>>>()?;
            ids.dedup();
            self.forget_missing(&self.chunks.missing(&ids)?)?;
        }
        Ok(())
    }

    /// Deletes the keys of those chunks in `ids` that are not stored, unless a writer is about to
    /// store them.
    fn forget_missing(&self, ids: &[ChunkId]) -> Result<()> {
        let _guard = self.write_lock.lock();
        let mut edits = Vec::new();
        for id in ids {
            // Check the lease first. A writer stores a chunk before its lease ends, so in this
            // order at least one of the checks sees a concurrent write.
            if !self.leases.protects(id) && !self.is_stored(id)? {
                let keys = self.kv.scan(&key_prefix(id), None, usize::MAX)?;
                edits.extend(keys.into_iter().map(|(key, _)| (key, None)));
            }
        }
        self.apply(edits)
    }

    /// Returns the lowest-numbered project with a key for chunk `id`, which is `home` if `home` has
    /// one.
    pub(super) fn first_possessor(&self, id: &ChunkId) -> Result<Option<ProjectNumber>> {
        let found = self.kv.scan(&key_prefix(id), None, 1)?;
        let Some((key, _)) = found.first() else {
            return Ok(None);
        };
        let (_, project) = parse_key(key)?;
        Ok(Some(project))
    }

    /// Returns true if chunk `id` is stored or quarantined. Quarantined chunks count because
    /// storing one again repairs it for all projects.
    pub(super) fn is_stored(&self, id: &ChunkId) -> Result<bool> {
        if self.chunks.missing(std::slice::from_ref(id))?.is_empty() {
            return Ok(true);
        }
        // A quarantined chunk is listed as missing, but reading it does not fail with `NotFound`.
        match self.chunks.get(id) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            _ => Ok(true),
        }
    }

    fn apply(&self, edits: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Result<()> {
        if edits.is_empty() {
            return Ok(());
        }
        self.kv
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .map(drop)
    }
}

/// Returns true if `batch` does nothing but record that projects possess chunks.
pub(crate) fn only_adds_possession(batch: &WriteBatch) -> bool {
    batch.changes.is_empty()
        && batch
            .edits
            .iter()
            .all(|(key, value)| key.starts_with(PREFIX) && value.is_some())
}

/// Returns the prefix of all keys of a chunk.
fn key_prefix(id: &ChunkId) -> Vec<u8> {
    [PREFIX, &id.0].concat()
}

fn key(id: &ChunkId, project: ProjectNumber) -> Vec<u8> {
    [PREFIX, &id.0, &project.0.to_be_bytes()].concat()
}

/// Returns the chunk and the project in a key.
fn parse_key(key: &[u8]) -> Result<(ChunkId, ProjectNumber)> {
    let parsed = key.strip_prefix(PREFIX).and_then(|rest| {
        let (id, number) = rest.split_first_chunk::<32>()?;
        Some((
            ChunkId(*id),
            ProjectNumber(u32::from_be_bytes(number.try_into().ok()?)),
        ))
    });
    parsed.ok_or_else(|| Error::corrupt("invalid possession key"))
}
