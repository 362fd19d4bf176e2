//! Records which projects possess a chunk, because they stored it or copied a file with it.
//!
//! A project may refer only to chunks that it possesses. Otherwise, a member could read the files of other
//! projects by naming their chunks, or find out which contents they have.
//!
//! | key | value |
//! |---|---|
//! | `z` chunk:32 project:4 | empty; the project possesses the chunk |
//!
//! A chunk without keys belongs to `home`, so a server with one project has no keys. A project must always
//! find the chunks of its own files, also during concurrent changes:
//!
//! - Another project adds its key before it stores a chunk. If these are the first keys of a chunk that is
//!   stored already, it adds that of `home`, too.
//! - `home` stores a chunk, and then adds its key if there are others.
//! - The keys of a deleted chunk go only if no lease protects it.
//!
//! The log has all of this in the same order, so a crash at any point leaves a valid state.
//!
//! See `docs/decisions/0174-chunks-belong-to-projects.md`.

use crate::catalog::{PAGE, whole_pages};
use crate::chunks::{ChunkStore, Leases};
use crate::kv::{KeyValue, Kv, WriteBatch};
use larder_core::{ChunkId, Error, ErrorKind, ProjectNumber, Result};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const HOME: ProjectNumber = ProjectNumber::HOME;
/// The first byte of the keys.
const KIND: &[u8] = b"z";

/// The projects that possess the chunks of a store `C`, recorded in the index of the same server.
pub(super) struct Possession<C> {
    kv: Arc<dyn Kv>,
    chunks: Arc<C>,
    leases: Leases,
    /// False as long as no chunk has keys.
    is_used: AtomicBool,
    /// Held while keys are compared with the stored chunks, and changed.
    changing: Mutex<()>,
    /// The projects whose catalogs may refer to chunks that they do not possess.
    checked: RwLock<BTreeSet<ProjectNumber>>,
}

impl<C: ChunkStore> Possession<C> {
    /// Opens the records in `kv`, the index of the whole server.
    pub(super) fn open(kv: Arc<dyn Kv>, chunks: Arc<C>, leases: Leases) -> Result<Self> {
        let is_used = AtomicBool::new(!kv.scan(KIND, None, 1)?.is_empty());
        Ok(Self { kv, chunks, leases, is_used, changing: Mutex::new(()), checked: RwLock::default() })
    }

    /// Checks reads of `project` from now on.
    pub(super) fn check_reads(&self, project: ProjectNumber) {
        self.checked.write().insert(project);
    }

    /// Returns true if the catalog of `project` may refer to chunks that the project does not possess.
    pub(super) fn checks_reads(&self, project: ProjectNumber) -> bool {
        self.checked.read().contains(&project)
    }

    /// Returns true if `project` may read chunk `id`, provided that the chunk is stored. Only projects whose
    /// files list chunks that they may not possess need this check.
    pub(super) fn may_read(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        Ok(!self.checks_reads(project) || self.has(project, id)?)
    }

    /// Returns the chunks of all projects.
    pub(super) fn chunks(&self) -> &C {
        &self.chunks
    }

    /// Waits until the commit at `position` is durable, as [`ChunkStore::sync_to`] does.
    pub(super) fn sync_to(&self, position: u64) -> Result<()> {
        self.kv.wait_durable(position)
    }

    /// Returns true if `project` possesses every stored chunk, because there are no keys. Reads only a flag.
    pub(super) fn is_all_of(&self, project: ProjectNumber) -> bool {
        project == HOME && !self.is_used.load(Ordering::Acquire)
    }

    /// Returns true if `project` possesses chunk `id`, provided that the chunk is stored.
    pub(super) fn has(&self, project: ProjectNumber, id: &ChunkId) -> Result<bool> {
        if project == HOME {
            Ok(self.is_all_of(HOME) || self.first_of(id)?.is_none_or(|first| first == HOME))
        } else {
            Ok(self.kv.get(&key(id, project))?.is_some())
        }
    }

    /// Records that `project` possesses these chunks. Each of them must be protected by a lease, or be in a
    /// content of a project.
    ///
    /// # Errors
    /// `NoSpace` and other errors from the index.
    pub(super) fn add(&self, project: ProjectNumber, ids: &[ChunkId]) -> Result<()> {
        if self.is_all_of(project) {
            return Ok(());
        }
        // The flag is set before the search for stored chunks, and `home` reads it after it has stored a
        // chunk. So either `home` learns that there are keys, or the chunk is found here.
        self.is_used.store(true, Ordering::Release);
        let _changing = self.changing.lock();
        let mut added = BTreeSet::new();
        for id in ids {
            let first = self.first_of(id)?;
            let has_it = match first {
                Some(first) => first == project || project != HOME && self.has(project, id)?,
                None => project == HOME,
            };
            if has_it {
                continue;
            }
            if first.is_none() && self.is_stored(id)? {
                added.insert(key(id, HOME));
            }
            added.insert(key(id, project));
        }
        self.apply(added.into_iter().map(|key| (key, Some(Vec::new()))).collect())
    }

    /// Adds the keys that `project` lacks for chunks that its contents list. None are lacking unless the log
    /// was damaged.
    ///
    /// # Errors
    /// `NoSpace` and other errors from the index.
    pub(super) fn complete(&self, project: ProjectNumber, listed: &[ChunkId]) -> Result<()> {
        let mut unknown = Vec::new();
        for id in listed {
            if !self.has(project, id)? {
                unknown.push(*id);
            }
        }
        // The keys of a lost chunk would be deleted again.
        let lost: BTreeSet<ChunkId> = self.chunks.missing(&unknown)?.into_iter().collect();
        unknown.retain(|id| !lost.contains(id));
        if !unknown.is_empty() {
            let chunks = unknown.len();
            tracing::warn!(%project, chunks, "recording missing chunks of a project");
        }
        unknown.chunks(PAGE).try_for_each(|ids| self.add(project, ids))
    }

    /// Deletes the keys of chunks that were deleted.
    pub(super) fn forget_deleted(&self) -> Result<()> {
        let read = |last: Option<&KeyValue>| self.kv.scan(KIND, last.map(|(key, _)| key.as_slice()), PAGE);
        for page in whole_pages(read) {
            let mut ids = page?.iter().map(|(key, _)| Ok(parts(key)?.0)).collect::<Result<Vec<_>>>()?;
            ids.dedup();
            self.forget_missing(&self.chunks.missing(&ids)?)?;
        }
        Ok(())
    }

    /// Deletes the keys of those chunks in `ids` that are not stored, unless a writer is about to store them.
    fn forget_missing(&self, ids: &[ChunkId]) -> Result<()> {
        let _changing = self.changing.lock();
        let mut edits = Vec::new();
        for id in ids {
            // The lease is checked first, because a writer stores a chunk before its lease ends.
            if !self.leases.holds(id) && !self.is_stored(id)? {
                let keys = self.kv.scan(&keys_of(id), None, usize::MAX)?;
                edits.extend(keys.into_iter().map(|(key, _)| (key, None)));
            }
        }
        self.apply(edits)
    }

    /// Returns the first project with a key for chunk `id`: `home` if it has one, because its number is the
    /// lowest.
    fn first_of(&self, id: &ChunkId) -> Result<Option<ProjectNumber>> {
        let found = self.kv.scan(&keys_of(id), None, 1)?;
        found.first().map(|(key, _)| Ok(parts(key)?.1)).transpose()
    }

    /// Returns true if the store has chunk `id`, or if scrub has set it aside: storing it again repairs it
    /// for all projects.
    fn is_stored(&self, id: &ChunkId) -> Result<bool> {
        if self.chunks.missing(std::slice::from_ref(id))?.is_empty() {
            return Ok(true);
        }
        Ok(!self.chunks.get(id).is_err_and(|error| error.kind() == ErrorKind::NotFound))
    }

    fn apply(&self, edits: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Result<()> {
        if edits.is_empty() {
            return Ok(());
        }
        self.kv.apply(WriteBatch { edits, changes: Vec::new() }).map(drop)
    }
}

/// Returns the prefix of all keys of a chunk.
fn keys_of(id: &ChunkId) -> Vec<u8> {
    [KIND, &id.0].concat()
}

fn key(id: &ChunkId, project: ProjectNumber) -> Vec<u8> {
    [KIND, &id.0, &project.0.to_be_bytes()].concat()
}

/// Returns the chunk and the project in a key.
fn parts(key: &[u8]) -> Result<(ChunkId, ProjectNumber)> {
    let parts = key.strip_prefix(KIND).and_then(|rest| {
        let (id, number) = rest.split_first_chunk::<32>()?;
        Some((ChunkId(*id), ProjectNumber(u32::from_be_bytes(number.try_into().ok()?))))
    });
    parts.ok_or_else(|| Error::corrupt("invalid key of a project's chunk"))
}
