//! The in-memory backend: for tests, and the simplest reference implementation of the storage
//! traits.

mod projects;

pub use projects::MemoryProjects;

use crate::catalog::{CatalogChange, Cursor};
use crate::chunks::{ChunkStore, Lease, Leases, PutOutcome};
use crate::kv::{KeyValue, Kv, WriteBatch};
use bytes::Bytes;
use larder_core::{ChunkId, Error, ProjectNumber, Result};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;

/// A chunk store in memory.
#[derive(Default)]
pub struct MemoryChunks {
    bodies: RwLock<HashMap<ChunkId, Bytes>>,
    leases: Leases,
}

impl MemoryChunks {
    /// Returns the number of chunks and the total size of their bodies in bytes.
    pub fn size(&self) -> (usize, u64) {
        let bodies = self.bodies.read();
        (
            bodies.len(),
            bodies.values().map(|body| body.len() as u64).sum(),
        )
    }

    /// Deletes every chunk for which `is_live` returns false and that no lease protects.
    pub fn sweep(&self, is_live: impl Fn(&ChunkId) -> bool) {
        self.bodies
            .write()
            .retain(|id, _| is_live(id) || self.leases.protects(id));
    }

    /// Returns the leases on these chunks.
    pub fn leases(&self) -> &Leases {
        &self.leases
    }
}

impl ChunkStore for MemoryChunks {
    fn get(&self, id: &ChunkId) -> Result<Bytes> {
        let body = self.bodies.read().get(id).cloned();
        body.ok_or_else(|| Error::not_found(format!("chunk {id} not found")))
    }

    fn try_get(&self, id: &ChunkId) -> Option<Bytes> {
        self.get(id).ok()
    }

    fn read_ahead(&self, _ids: &[ChunkId]) {}

    fn put(&self, lease: &Lease, id: &ChunkId, body: &[u8]) -> Result<PutOutcome> {
        lease.protect(id);
        let mut bodies = self.bodies.write();
        if bodies.contains_key(id) {
            return Ok(PutOutcome::Duplicate);
        }
        bodies.insert(*id, Bytes::copy_from_slice(body));
        Ok(PutOutcome::New {
            stored_bytes: body.len() as u64,
        })
    }

    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>> {
        let bodies = self.bodies.read();
        Ok(ids
            .iter()
            .filter(|id| !bodies.contains_key(id))
            .copied()
            .collect())
    }

    fn lengths(&self, ids: &[ChunkId]) -> Result<Vec<Option<u64>>> {
        let bodies = self.bodies.read();
        Ok(ids
            .iter()
            .map(|id| bodies.get(id).map(|body| body.len() as u64))
            .collect())
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn lease(&self) -> Lease {
        self.leases.start()
    }
}

/// A key-value index in memory.
#[derive(Default)]
pub struct MemoryKv(RwLock<MemoryPairs>);

#[derive(Default)]
struct MemoryPairs {
    pairs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The changes of all projects. A cursor is an index into it.
    feed: Vec<(ProjectNumber, CatalogChange)>,
    batch_count: u64,
}

impl Kv for MemoryKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.0.read().pairs.get(key).cloned())
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        let start = after.map_or(Bound::Included(prefix), Bound::Excluded);
        let inner = self.0.read();
        let pairs = inner.pairs.range::<[u8], _>((start, Bound::Unbounded));
        Ok(pairs
            .take_while(|(k, _)| k.starts_with(prefix))
            .take(limit)
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect())
    }

    fn apply(&self, batch: WriteBatch) -> Result<u64> {
        self.apply_for(ProjectNumber::HOME, batch)
    }

    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        let inner = &mut *self.0.write();
        for (key, value) in batch.edits {
            match value {
                Some(value) => inner.pairs.insert(key, value),
                None => inner.pairs.remove(&key),
            };
        }
        inner
            .feed
            .extend(batch.changes.into_iter().map(|change| (project, change)));
        inner.batch_count += 1;
        Ok(inner.batch_count)
    }

    fn wait_durable(&self, _position: u64) -> Result<()> {
        Ok(())
    }

    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        self.changes_for(ProjectNumber::HOME, after, limit)
    }

    fn changes_for(
        &self,
        project: ProjectNumber,
        after: &Cursor,
        limit: usize,
    ) -> Result<(Vec<CatalogChange>, Cursor)> {
        let inner = self.0.read();
        let malformed = |_| Error::invalid("malformed change feed cursor");
        let from = match after.0.as_slice() {
            [] => 0,
            bytes => bytes
                .try_into()
                .map(u64::from_be_bytes)
                .map_err(malformed)? as usize,
        };
        let rest = inner
            .feed
            .get(from..)
            .ok_or_else(|| Error::conflict("cursor belongs to another store"))?;

        let mut changes = Vec::new();
        let mut end = from;
        for (change_project, change) in rest {
            if changes.len() == limit {
                break;
            }
            end += 1;
            if *change_project == project {
                changes.push(change.clone());
            }
        }
        Ok((changes, Cursor((end as u64).to_be_bytes().to_vec())))
    }

    fn latest_cursor(&self) -> Cursor {
        Cursor((self.0.read().feed.len() as u64).to_be_bytes().to_vec())
    }
}
